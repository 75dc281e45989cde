//! Resumes sessions that have paused or failed at a limit.

use api::{ApiError, Result, error};
use ids::{Seq, SessionId};
use machine::{Command, FailureClass, Feature, Read as _, Resume, SessionLimits, SessionRow};

use super::Steering;
use crate::session_store::{Request, checked, read_owned};

/// The limits that can be raised, by their names in the API.
fn amounts(limits: &SessionLimits) -> [(&'static str, u64); 5] {
    [
        ("steps", limits.steps.into()),
        ("iterations", limits.iterations.into()),
        ("tokens", limits.tokens),
        ("cost_microusd", limits.cost_microusd),
        ("duration_ms", limits.duration_ms),
    ]
}

/// The limits of a session, with those of its keys if one of them has stopped it. Only 0 or not matters.
fn raisable(row: &SessionRow) -> SessionLimits {
    let mut limits = row.limits;
    for budget in row.admission.budgets.iter().filter(|_| row.is_stopped_by_key()) {
        limits.tokens = limits.tokens.max(budget.limits.tokens);
        limits.cost_microusd = limits.cost_microusd.max(budget.limits.cost_microusd);
    }
    limits
}

impl Steering {
    /// Lets a session go on that is paused or has failed at a limit, with `raise` added to its limits. `pause` names
    /// the event of the pause or the failure that is meant.
    pub async fn resume(
        &self,
        tenant: &str,
        id: SessionId,
        (raise, pause): (SessionLimits, Option<u64>),
        key: Option<&str>,
    ) -> Result<()> {
        let group = self.store.check_owner(tenant, id).await?;
        let numbers = amounts(&raise).map(|(_, amount)| amount.to_string()).join(" ");
        let named = pause.map(|pause| pause.to_string()).unwrap_or_default();
        let parts = ["resume", &numbers, &named];
        let request = Request { tenant, key, parts: &parts };
        self.shards.read(group).await?;
        let (row, _) = read_owned(group, tenant, id)?;
        let has_failed = row.error.as_ref().is_some_and(|error| error.failure.class == FailureClass::Limit);
        // A copy has one more event behind its failure.
        let present = checked(&group.session_view(id), |view| {
            let ends = |seq: &Seq| view.event(id, *seq).is_some_and(|event| event.data.ends_session());
            let failure = || (0..row.next_seq.0).rev().map(Seq).find(ends);
            Ok(row.paused().map(|paused| paused.event).or_else(|| has_failed.then(failure).flatten()))
        })?;
        // What is added does not matter for the budget of the tenant or the parent: the machine says whom to ask.
        let is_own = row
            .paused()
            .is_none_or(|paused| !paused.reason.is_tenant_budget() && !paused.reason.is_inherited());
        let mut _reservation = None;
        if let Some(present) = present
            && is_own
            && !request.was_applied_in(group, id)?
        {
            self.check_raise(&raise, raisable(&row), row.extended_ms)?;
            // The raise of a key shows in no limit of the session.
            let was_resumed = row.tree.as_ref().is_some_and(|tree| tree.first_limits.is_some());
            let raises_key_again =
                row.is_stopped_by_key() && was_resumed && raise != SessionLimits::default();
            if pause.is_none() && (row.was_raised() || raises_key_again) {
                let detail = format!(
                    "the limits of session {id} have been raised before: to raise them again, name the pause {present}"
                );
                return Err(ApiError::new(error::ALREADY_DECIDED, detail));
            }
            if has_failed {
                self.shards
                    .check_level(group, Feature::RaisedRetries.level(), "resuming a failed session needs")
                    .await?;
                _reservation = Some(self.quotas.admit_session(tenant).await?);
            }
        }
        let _admitted = self.admit(group, id, &request)?;
        // A decision that has no number is meant for the pause of now, even if its command is delayed.
        let pause = pause.map(Seq).or(present);
        let resume = Resume { session: id, pause, raise, by: tenant.into() };
        let lock = if has_failed { self.take_lock(tenant, id, &request).await? } else { None };
        let Err(refused) = self
            .store
            .propose_once_with(group, id, &request, (lock, Command::Resume(Box::new(resume))))
            .await
        else {
            return Ok(());
        };
        let row = self.store.try_row_of(id)?;
        let was_resumed =
            row.is_some_and(|row| row.tree.as_ref().is_some_and(|tree| tree.first_limits.is_some()));
        if refused.code == error::NOT_PAUSED && was_resumed {
            let detail =
                format!("session {id} has already been resumed; nothing more was added to its limits");
            return Err(ApiError::new(error::ALREADY_DECIDED, detail));
        }
        Err(refused)
    }

    fn check_raise(&self, raise: &SessionLimits, limits: SessionLimits, extended_ms: u64) -> Result<()> {
        let mut pairs = amounts(raise).into_iter().zip(amounts(&limits));
        if let Some(((name, _), _)) = pairs.find(|&((_, amount), (_, limit))| amount > 0 && limit == 0) {
            return Err(ApiError::invalid(format!("raise.{name}: the session has no such limit")));
        }
        if raise.duration_ms > 0 {
            let duration_ms =
                limits.duration_ms.saturating_sub(extended_ms).saturating_add(raise.duration_ms);
            self.capacity.bounded(SessionLimits { duration_ms, ..limits })?;
        }
        Ok(())
    }
}
