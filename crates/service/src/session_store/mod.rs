//! What all parts of the API of sessions share: finding a tenant's session in its shard, proposing a command about it
//! once, and waiting until it is durable.

mod durable;
pub(crate) mod fingerprint;
mod requests;
mod rows;

use std::sync::Arc;

use api::{ApiError, Result, error};
use consensus::Group;
use ids::{SessionId, StepId};
use machine::{Definition, Key, Read, SessionRow};

pub(crate) use self::{
    durable::{DEGRADED, report_durability},
    requests::Request,
    rows::{Rows, SessionRows, checked, prefetch_for},
};
use crate::shards::Shards;

/// Maximum steps in a response.
pub(crate) const STEPS_MAX: usize = 1_000;

/// The sessions in the shards of a node. Cheap to clone.
#[derive(Debug, Clone)]
pub struct SessionStore {
    pub(crate) shards: Shards,
    /// Whether three clusters and a witness hold the sessions, which allows `geo` at every feature level.
    pub(crate) has_geo: bool,
}

impl SessionStore {
    /// A session's row, where it does no harm to take one that cannot be read for one that does not exist.
    pub fn row_of(&self, session: SessionId) -> Option<Arc<SessionRow>> {
        self.shards.group_of(session).ok()?.latest().session(session)
    }

    /// A session's row, without catching up first. `None` if this cluster has no such session.
    ///
    /// # Errors
    ///
    /// Its shard cannot be read.
    pub fn try_row_of(&self, session: SessionId) -> Result<Option<Arc<SessionRow>>> {
        match self.shards.group_of(session) {
            Ok(group) => checked(&group.latest(), |rows| Ok(rows.session(session))),
            Err(unknown) if unknown.code == error::NOT_FOUND => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    /// A session's row, which may be behind, if the tenant owns that session.
    ///
    /// # Errors
    ///
    /// It does not, or the shard cannot be read.
    pub async fn owned_row(&self, tenant: &str, id: SessionId) -> Result<Arc<SessionRow>> {
        let group = self.check_owner(tenant, id).await?;
        read_owned(group, tenant, id).map(|(row, _)| row)
    }

    /// The shard of a session, if the tenant owns that session.
    pub(crate) async fn check_owner(&self, tenant: &str, id: SessionId) -> Result<&Group> {
        let group = self.shards.group_of(id)?;
        if self.try_row_of(id)?.is_some_and(|row| row.tenant == tenant) {
            return Ok(group);
        }
        // The replica may lag behind: catch up, then look again.
        self.shards.read(group).await?;
        read_owned(group, tenant, id).map(|_| group)
    }
}

/// Like [`owned`], from the latest rows. Fails if the shard cannot be read.
pub(crate) fn read_owned(
    group: &Group,
    tenant: &str,
    id: SessionId,
) -> Result<(Arc<SessionRow>, Arc<Definition>)> {
    checked(&group.latest(), |rows| owned(rows, tenant, id))
}

/// A session and its definition, if the tenant owns it. The error means nothing until the rows have been [`checked`].
pub(crate) fn owned(
    view: &impl Read,
    tenant: &str,
    id: SessionId,
) -> Result<(Arc<SessionRow>, Arc<Definition>)> {
    let row = view.session(id).filter(|row| row.tenant == tenant);
    let row = row.ok_or_else(|| ApiError::not_found(format!("session {id}")))?;
    let definition = view
        .definition(row.definition)
        .ok_or_else(|| ApiError::new(error::INTERNAL, "the session's definition is missing"))?;
    Ok((row, definition))
}

/// The first `limit` steps of a session that have not ended, beginning with `from`.
pub(crate) fn pending(view: &impl Read, id: SessionId, from: StepId, limit: usize) -> Vec<StepId> {
    let from = Key::Pending(id, from);
    let to = Key::Pending(id.successor(), StepId::default());
    let rows = view.scan(&from, &to, limit).into_iter();
    rows.filter_map(|(key, _)| match key {
        Key::Pending(_, step) => Some(step),
        _ => None,
    })
    .collect()
}
