//! The sessions that a restore or a recovery may have set back.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
};

use ids::{SessionId, ShardId, StepId};
use keyring::Ring;
use machine::{Key, Read};
use serde::{Deserialize, Serialize};
use storage::{StateDb, StateOptions};

/// Rows read at a time.
const PAGE_LEN: usize = 1_024;

/// A session whose owner should learn of a restore or a recovery.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AffectedSession {
    /// Its id.
    pub id: String,
    /// Its tenant.
    pub tenant: String,
    /// The name of its workflow.
    pub workflow: String,
    /// Its status in the new cluster.
    pub status: String,
    /// Its labels.
    pub labels: BTreeMap<String, String>,
    /// Whether it has changes that the old cluster may not have committed.
    pub undecided: bool,
}

/// Lists the unfinished sessions in the data directory of a node that has not started yet, and those of `undecided`
/// that exist. Blocks the thread.
///
/// # Errors
///
/// The state cannot be read.
pub fn affected_sessions(
    data_directory: &Path,
    shards: u16,
    undecided: &BTreeSet<SessionId>,
    ring: Option<Arc<Ring>>,
) -> Result<Vec<AffectedSession>, storage::Error> {
    let options = StateOptions { block_cache_bytes: 32 << 20, cached_rows: 16 };
    let state = StateDb::open_read_only_with(&data_directory.join("state"), options, ring)?;
    let mut affected = Vec::new();
    for shard in (0..shards).map(ShardId) {
        let view = state.view(shard);
        let mut ids: BTreeSet<SessionId> =
            undecided.iter().copied().filter(|id| id.shard() == shard).collect();
        // An unfinished session has a pending step or is queued, so the far more numerous ended ones are not read.
        let after_pending = Key::Listener(SessionId::default(), String::new(), StepId::default());
        collect(&view, |id| Key::Pending(id, StepId::default()), &after_pending, &mut ids);
        collect(&view, Key::Queued, &Key::Lock(String::new(), String::new()), &mut ids);
        affected.extend(ids.into_iter().filter_map(|id| {
            let row = view.session(id)?;
            Some(AffectedSession {
                id: id.to_string(),
                tenant: row.tenant.clone(),
                workflow: row.workflow.clone(),
                status: row.status.name().to_owned(),
                labels: row.labels.iter().cloned().collect(),
                undecided: undecided.contains(&id),
            })
        }));
        view.check()?;
    }
    Ok(affected)
}

/// Adds the sessions that have rows in a table. `first` makes the first key of a session there.
fn collect(view: &impl Read, first: fn(SessionId) -> Key, end: &Key, ids: &mut BTreeSet<SessionId>) {
    let mut from = SessionId::default();
    loop {
        let page = view.scan(&first(from), end, PAGE_LEN);
        let is_last = page.len() < PAGE_LEN;
        for (key, _) in page {
            let (Key::Pending(id, _) | Key::Queued(id)) = key else { return };
            ids.insert(id);
            from = id.successor();
        }
        if is_last {
            return;
        }
    }
}
