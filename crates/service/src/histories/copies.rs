//! Which copies of a session may be made, where they go, and what they inherit.

use api::{ApiError, Result, error};
use consensus::Group;
use ids::{Digest, Seq, SessionId};
use machine::{EventData, Feature, Lock, Read, SessionRow, SessionStatus, conversation_lock, hash};

use super::Histories;
use crate::names::shard_row;

impl Histories {
    /// The id of a history's import. It follows from the history, so that a second import finds the first.
    pub(super) fn import_id(
        &self,
        tenant: &str,
        origin: SessionId,
        last: Digest,
        lock: Option<&Lock>,
    ) -> SessionId {
        self.derived_id(&[tenant, "import", &origin.to_string(), &last.to_string()], tenant, lock)
    }

    /// The id that follows from a request, so that a repetition makes the same session. It is in the lock's shard.
    pub(super) fn derived_id(&self, request: &[&str], tenant: &str, lock: Option<&Lock>) -> SessionId {
        let unique = hash(request);
        let shard = self.shards.shard_of(lock.map_or(unique, |lock| hash(&[tenant, &lock.key])));
        SessionId::new(self.shards.node().identity().region, shard, unique)
    }

    /// A new id for a fork. The shard of its source has its lock, its definition and its chunks.
    pub(super) fn mint_id_beside(&self, source: SessionId) -> SessionId {
        SessionId::mint(source.region(), source.shard(), self.shards.node().clock().wall(), rand::random())
    }

    /// Refuses an import that would do the work of a session in this cluster a second time. `last` is the digest of
    /// the history's last event.
    pub(super) async fn check_original(&self, tenant: &str, origin: SessionId, last: Digest) -> Result<()> {
        let Ok(group) = self.shards.group_of(origin) else { return Ok(()) };
        self.shards.read(group).await?;
        let Some(row) = self.store.try_row_of(origin)?.filter(|row| row.tenant == tenant) else {
            return Ok(());
        };
        let detail = match row.status {
            SessionStatus::Failed | SessionStatus::Canceled => return Ok(()),
            SessionStatus::Completed if row.head == last => return Ok(()),
            SessionStatus::Completed => "has completed it since: leave it out of the import",
            _ => "goes on with it: leave it out of the import, or cancel it first",
        };
        Err(ApiError::new(error::CONFLICT, format!("this cluster has session {origin} too, and {detail}")))
    }

    /// The workflow version of a copy with this definition: that of its original, if this cluster has it. Otherwise 0.
    pub(super) async fn copy_version(
        &self,
        tenant: &str,
        origin: SessionId,
        definition: Digest,
    ) -> Result<u32> {
        let Ok(group) = self.shards.group_of(origin) else { return Ok(0) };
        self.shards.read(group).await?;
        let original =
            self.store.try_row_of(origin)?.filter(|row| row.tenant == tenant && row.definition == definition);
        Ok(original.map_or(0, |row| row.account.version))
    }
}

/// Refuses to copy a session with these labels if it is a trial, because the copy would be none.
pub(super) fn check_no_trial(labels: &[(String, String)]) -> Result<()> {
    if labels.iter().all(|(key, _)| key != machine::TRIAL_LABEL) {
        return Ok(());
    }
    let detail =
        "the session is a trial, and its copy would call tools for real: start another trial instead";
    Err(ApiError::new(error::CONFLICT, detail))
}

/// The lock that a copy takes, of the one that its original has. It has no part in the original's conversation.
pub(super) fn inherited(lock: Option<Lock>) -> Option<Lock> {
    lock.filter(|lock| !lock.key.starts_with(&conversation_lock("")))
}

/// The lock of a copy, unless a node of the previous release may apply its import, and would not take it.
pub(super) fn supported(group: &Group, lock: Option<Lock>) -> Result<Option<Lock>> {
    let is_supported = shard_row(group)?.has(Feature::LastingEffects);
    Ok(lock.filter(|_| is_supported))
}

/// Refuses a fork after event `at` that the session's rows do not allow.
pub(super) fn check_fork(
    view: &impl Read,
    (id, row): (SessionId, &SessionRow),
    at: Option<Seq>,
) -> Result<()> {
    let has_numbered_keys = row.keys.as_ref().is_none_or(|keys| keys.numbered_scopes > 0);
    let latest = Seq(row.next_seq.0.saturating_sub(1));
    let at = at.unwrap_or(latest);
    let may_repeat = has_numbered_keys && (at < latest || !row.status.is_ended());
    let may_lack_items = row.corrections.is_some() || has_numbered_keys;
    if !may_repeat && (at >= latest || !may_lack_items) {
        return Ok(());
    }
    let mut maps = std::collections::BTreeSet::new();
    for event in (0..row.next_seq.0).filter_map(|seq| view.event(id, Seq(seq))) {
        let (seq, is_copied) = (event.seq, event.seq <= at);
        let reason = match event.data {
            EventData::ApprovalDecided { decision, .. }
                if is_copied && has_numbered_keys && decision != "reject" =>
            {
                format!(
                    "the session began before feature level 5, so a fork could repeat what event {seq} has approved \
                     under new keys: fork it from before that event, or once it has ended"
                )
            }
            EventData::MapExpanded { .. } if is_copied => {
                maps.insert(event.step);
                continue;
            }
            EventData::MapExpanded { .. } if maps.contains(&event.step) => format!(
                "a map has started over with event {seq}, and its earlier items are gone: fork the session from \
                 there on, or from before the map"
            ),
            _ => continue,
        };
        return Err(ApiError::new(error::CONFLICT, reason));
    }
    Ok(())
}
