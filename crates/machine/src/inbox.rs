//! The inbox: an index of the steps that wait for a person, by tenant and oldest first.
//!
//! The index exists since feature level 4. Steps that waited before are added a bounded number at a time, by the
//! `Finalize` that enables it and by its repetitions. Until they are in it, readers find them among the pending steps.

use alloc::{collections::BTreeSet, format, string::String, vec::Vec};

use ids::{ScopeId, SessionId, StepId, Timestamp};

use crate::{Key, NodeKind, PendingRow, Read, Row, StepStatus, Tables, Wait};

/// Number of pending steps that one command examines.
const STEPS_PER_COMMAND: usize = 1_024;

/// A step that waits for approval, or a paused session. Entries are ordered as the inbox lists them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct InboxEntry {
    /// When it began to wait.
    pub since: Timestamp,
    /// Its session.
    pub session: SessionId,
    /// The step, or [`Self::PAUSE`].
    pub step: StepId,
}

impl InboxEntry {
    /// In place of a step: the session is paused, and waits for a decision about its budget.
    pub const PAUSE: StepId = StepId { scope: ScopeId(999_999_999), node: 0 };

    pub(crate) fn key(self, tenant: String) -> Key {
        Key::Inbox(tenant, self.since, self.session, self.step)
    }
}

/// A position among the pending steps of all sessions.
type Cursor = (SessionId, StepId);

/// The first `limit` steps of a tenant that wait for approval and follow `after`.
pub fn inbox(tables: &impl Read, tenant: &str, after: Option<InboxEntry>, limit: usize) -> Vec<InboxEntry> {
    let from = after.unwrap_or_default().key(tenant.into());
    let indexed = tables.scan(&from, &InboxEntry::default().key(format!("{tenant}\0")), limit + 1);
    let indexed = indexed.into_iter().filter_map(|(key, _)| match key {
        Key::Inbox(_, since, session, step) => Some(InboxEntry { since, session, step }),
        _ => None,
    });
    let mut entries: BTreeSet<InboxEntry> = indexed.collect();
    let mut next = if tables.shard().has_level_4() { cursor(tables) } else { Some(Cursor::default()) };
    while let Some(from) = next {
        let found;
        (found, next) = approvals(tables, from);
        entries.extend(found.into_iter().filter(|(owner, _)| owner == tenant).map(|(_, entry)| entry));
    }
    entries.into_iter().filter(|entry| Some(*entry) > after).take(limit).collect()
}

/// Whether the leader has to repeat `Finalize`, because some steps that wait may not be in the index yet.
pub fn is_inbox_incomplete(tables: &impl Read) -> bool {
    cursor(tables).is_some()
}

/// Adds the next steps that waited before there was an index. `is_new` if this command has enabled it.
pub(crate) fn fill(tables: &mut impl Tables, is_new: bool) {
    let from = match cursor(tables) {
        Some((session, step)) => {
            tables.delete(&Key::InboxCursor(session, step));
            (session, step)
        }
        None if is_new => Cursor::default(),
        None => return,
    };
    let (found, next) = approvals(tables, from);
    for (tenant, entry) in found {
        tables.put(entry.key(tenant), Row::Present);
    }
    if let Some((session, step)) = next {
        tables.put(Key::InboxCursor(session, step), Row::Present);
    }
}

/// The first pending step that has not been examined for the index.
fn cursor(tables: &impl Read) -> Option<Cursor> {
    let from = Key::InboxCursor(SessionId::default(), StepId::default());
    match tables.scan(&from, &InboxEntry::default().key(String::new()), 1).pop()? {
        (Key::InboxCursor(session, step), _) => Some((session, step)),
        _ => None,
    }
}

/// The approvals among the next pending steps, with their tenants, and where further pending steps begin.
fn approvals(tables: &impl Read, (session, step): Cursor) -> (Vec<(String, InboxEntry)>, Option<Cursor>) {
    let end = Key::Listener(SessionId::default(), String::new(), StepId::default());
    let mut rows = tables.scan(&Key::Pending(session, step), &end, STEPS_PER_COMMAND + 1);
    let next = match rows.split_off(rows.len().min(STEPS_PER_COMMAND)).pop() {
        Some((Key::Pending(session, step), _)) => Some((session, step)),
        _ => None,
    };
    let found = rows.into_iter().filter_map(|row| {
        let (Key::Pending(session, step), Row::Pending(PendingRow { work: false, .. })) = row else {
            return None;
        };
        let owner = tables.session(session)?;
        let definition = tables.definition(owner.definition)?;
        let NodeKind::Wait(Wait::Approval { .. }) = definition.node(step.node).kind else { return None };
        let row = tables.step(session, step).filter(|row| row.status == StepStatus::Waiting)?;
        Some((owner.tenant.clone(), InboxEntry { since: row.ready_at, session, step }))
    });
    (found.collect(), next)
}
