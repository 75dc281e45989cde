//! Takes the output of tasks into their streams.

use std::sync::Arc;

use ids::Seq;
use machine::Read as _;
use proto::{api::SavedResult, peer};

use super::Matching;
use crate::{StreamWriter, TaskId, TextKind, streams::saved_calls};

impl Matching {
    /// Appends to the stream of a task, unless its lease has ended.
    pub(crate) fn output(&self, output: &peer::TaskOutput) {
        let Some(id) = output.id.as_ref().and_then(TaskId::from_message) else { return };
        let Some((writer, since)) = self.stream_writer(id) else { return };
        if !output.text.is_empty() {
            writer.write(TextKind::Output, &output.text);
        }
        for piece in &output.answers {
            writer.write_answer(piece, since);
        }
    }

    /// Ends the text of the answers in these results. It must precede their events, or a reader would get them twice.
    pub(super) fn end_answers(&self, id: TaskId, results: &[SavedResult]) {
        for call in saved_calls(results) {
            let Some((writer, _)) = self.stream_writer(id) else { return };
            writer.end_answer(call);
        }
    }

    /// The writer of a leased task, and the number of its session's next event.
    fn stream_writer(&self, id: TaskId) -> Option<(Arc<StreamWriter>, Seq)> {
        let group = self.groups.get(&id.session.shard()).filter(|group| group.is_hosted())?;
        let since = group.latest().session(id.session)?.next_seq;
        let mut state = self.state.lock();
        let leased =
            state.leased.get_mut(&(id.session, id.step)).filter(|leased| leased.dispatch == id.dispatch)?;
        let writer = leased.output.get_or_insert_with(|| Arc::new(self.streams.writer(id, since)));
        Some((Arc::clone(writer), since))
    }
}
