//! Saves that outlive the run of their handler, because their calls of models must count.

use std::time::Duration;

use hashbrown::HashMap;
use proto::api::{ModelUsage, Part, Save, SavedResult};
use tokio::time::Instant;

/// How long a node may take to answer. One of release 0.4 never does.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// A call counts once for each position among the results of its task. No saved result gets this far.
const FIRST_POSITION: u32 = 1 << 31;

#[derive(Default)]
pub(super) struct LateSaves {
    tasks: HashMap<String, Late>,
    /// What the connection has yet to send.
    pub(super) unsent: Vec<Save>,
}

/// The saves of a task. An answer does not say which one it is for.
struct Late {
    saves: Vec<Save>,
    unanswered: usize,
    sent_at: Instant,
}

impl LateSaves {
    /// Keeps what is left of a run: the save that is on its way, and the usage that no save has had.
    pub(super) fn keep(&mut self, task: &str, sent: Option<Save>, unsent: Vec<ModelUsage>) {
        let mut saves = Vec::from_iter(sent.filter(|save| usages(save).next().is_some()));
        if !unsent.is_empty() {
            // The cluster refuses parts without results, and counts their calls.
            let part = |usage| Some(Part { usage: Some(usage), ..Part::default() });
            let results =
                unsent.into_iter().map(|usage| SavedResult { part: part(usage), ..Default::default() });
            let save = Save {
                task: task.to_owned(),
                after: FIRST_POSITION,
                results: results.collect(),
                ..Save::default()
            };
            self.unsent.push(save.clone());
            saves.push(save);
        }
        if !saves.is_empty() {
            self.tasks
                .insert(task.to_owned(), Late { unanswered: saves.len(), saves, sent_at: Instant::now() });
        }
    }

    pub(super) fn note_answer(&mut self, task: &str) {
        let Some(late) = self.tasks.get_mut(task) else { return };
        late.unanswered -= 1;
        if late.unanswered == 0 {
            self.tasks.remove(task);
        }
    }

    /// Has all sent again, on a new connection.
    pub(super) fn repeat(&mut self) {
        self.unsent.clear();
        for late in self.tasks.values_mut() {
            (late.unanswered, late.sent_at) = (late.saves.len(), Instant::now());
            self.unsent.extend_from_slice(&late.saves);
        }
    }

    /// Gives up those that the current connection has not answered in time.
    pub(super) fn expire(&mut self) {
        self.tasks.retain(|_, late| late.sent_at.elapsed() < ANSWER_TIMEOUT);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }
}

/// What the parts of a save have used.
pub(super) fn usages(save: &Save) -> impl Iterator<Item = &ModelUsage> {
    save.results.iter().filter_map(|result| result.part.as_ref()?.usage.as_ref())
}
