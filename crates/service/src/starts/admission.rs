//! Whether there is room for a new session: the node's load and capacity, its tenant's quotas, and its budget.

use api::{ApiError, Result};
use engine::Admitted;
use machine::{Definition, Durability, OnExceeded, SessionLimits, StartSession};

use super::{Start, Starts};
use crate::{errors, names::KeyHome, quotas::Reservation};

impl Starts {
    /// Reserves room for the session of a start. A repeated start needs none, as its session exists.
    pub(super) async fn admit_start(
        &self,
        (start, home): (&Start, Option<KeyHome>),
        prepared: &StartSession,
        definition: &Definition,
    ) -> Result<Option<(Option<Admitted>, Reservation)>> {
        let (tenant, group) = (&prepared.tenant, self.shards.group(prepared.session.shard())?);
        // First, as it costs least, and a quota may ask other nodes.
        let room = match self.overload.admit(group, prepared, Some(definition)) {
            Ok(admitted) => self.admit(tenant, prepared.durability).await.map(|room| (admitted, room)),
            Err(overloaded) => Err(errors::propose(overloaded)),
        };
        match room {
            Err(refused) if !self.is_retry(tenant, start, home)? => Err(refused),
            admitted => Ok(admitted.ok()),
        }
    }

    /// Reserves room for a new session within the quotas of its tenant and the capacity of the node.
    pub(crate) async fn admit(&self, tenant: &str, durability: Durability) -> Result<Reservation> {
        let reservation = self.quotas.admit_session(tenant).await?;
        self.capacity.admit(self.shards.node())?;
        self.store.check_durability(durability)?;
        Ok(reservation)
    }
}

/// Checks what a client's budget says about reaching a limit.
pub(crate) fn check_budget(limits: SessionLimits, definition: &Definition) -> Result<()> {
    let policy = limits.on_exceeded.or(definition.limits.on_exceeded);
    if limits.decide_within_ms > 0 && policy != Some(OnExceeded::Pause) {
        return Err(ApiError::invalid("budget.decide_within_ms: it needs `on_exceeded` to be `pause`"));
    }
    Ok(())
}
