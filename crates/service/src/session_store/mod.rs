//! What all parts of the API of sessions share: finding a tenant's session in its shard, proposing a command about it
//! once, and waiting until it is durable.

mod durable;
pub(crate) mod fingerprint;
mod requests;

use std::sync::Arc;

use api::{ApiError, Result, error};
use consensus::Group;
use ids::{SessionId, StepId};
use machine::{Definition, Key, Read, SessionRow};

pub(crate) use self::{
    durable::{DEGRADED, report_durability},
    requests::Request,
};
use crate::{errors, shards::Shards};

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
    /// A session's row, as of this replica.
    pub fn row_of(&self, session: SessionId) -> Option<Arc<SessionRow>> {
        self.shards.group_of(session).ok()?.latest().session(session)
    }

    /// The shard of a session, if the tenant owns that session.
    pub(crate) async fn check_owner(&self, tenant: &str, id: SessionId) -> Result<&Group> {
        let group = self.shards.group_of(id)?;
        if owned(&group.latest(), tenant, id).is_err() {
            // This replica may lag behind: catch up, then look again.
            self.shards.read(group).await?;
        }
        let view = group.latest();
        let found = owned(&view, tenant, id);
        view.check().map_err(errors::storage)?;
        found.map(|_| group)
    }
}

/// A session and its definition, if the tenant owns it.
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

/// The steps of a session that have not ended, as many as fit into a response.
pub(crate) fn pending(view: &impl Read, id: SessionId) -> Vec<StepId> {
    let from = Key::Pending(id, StepId::default());
    let to = Key::Pending(id.successor(), StepId::default());
    let rows = view.scan(&from, &to, STEPS_MAX).into_iter();
    rows.filter_map(|(key, _)| match key {
        Key::Pending(_, step) => Some(step),
        _ => None,
    })
    .collect()
}
