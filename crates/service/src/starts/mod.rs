//! Starting sessions, and waiting for their end.
//!
//! A start gets a shard (`shard_choice.rs`), is admitted (`admission.rs`), claims its names for the region
//! (`region.rs`), and is proposed so that it takes effect once (`idempotency.rs`).
//!
//! It ends here as a command, which `consensus/src/group/batcher.rs` puts into a log entry.

mod admission;
mod begin;
mod declared;
mod ended;
mod fingerprint;
mod gate;
mod idempotency;
mod key_budget;
mod overload;
mod region;
mod response;
mod shard_choice;
mod trials;
mod turns;
mod types;

use std::sync::Arc;

use api::{ApiError, Result, error};
use consensus::Group;
use engine::StepGate;
use futures_util::future::try_join;
use ids::{SessionId, TRACE_LABEL};
use machine::{
    Command, Definition, Durability, IdempotencyRow, Outcome, Read as _, Refusal, StartSession, limits,
};
use offload::offload;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::watch;

pub(crate) use self::{admission::check_budget, gate::Gate, overload::Overload, turns::Turns};
pub use self::{
    begin::{Begin, BeginFields},
    types::{Start, Started},
};
use self::{ended::Waiters, types::Committed};
use crate::{
    approvals::approvers,
    capacity::Capacity,
    large_values::{LargeValues, check_size},
    names::{KeyHome, Names},
    quotas::Quotas,
    session_store::SessionStore,
    shards::Shards,
    slot_keys::is_slot,
    waits::WaitLimit,
    workflows::{Release, WorkflowRef, Workflows},
};

/// Starts the tenants' sessions. Starts that wait are woken by the tasks of [`Self::watch_ended`].
pub struct Starts {
    pub(crate) shards: Shards,
    /// Finds the regions of locks, conversations, namespaces and idempotency keys.
    pub names: Names,
    pub(crate) store: SessionStore,
    pub(crate) workflows: Arc<Workflows>,
    pub(crate) capacity: Arc<Capacity>,
    pub(crate) overload: Overload,
    pub(crate) quotas: Arc<Quotas>,
    pub(crate) large_values: LargeValues,
    /// Counts the sessions that are started through this node.
    pub(crate) started: Counter,
    pub(crate) turns: Turns,
    pub(crate) waiters: Arc<Waiters>,
    pub(crate) wait_limit: WaitLimit,
    pub(crate) stopping: watch::Receiver<bool>,
    /// The engines use it for as long as it is kept here.
    pub(crate) _gate: Arc<dyn StepGate>,
}

impl Starts {
    /// Starts a session, and waits up to `wait_ms` for its end. Every protocol starts sessions through this.
    ///
    /// `on_commit` gets the id before the wait, so that a request that fails later still belongs to the trace.
    pub async fn start_and_wait(
        &self,
        tenant: &str,
        mut start: Start,
        wait_ms: u64,
        on_commit: impl FnOnce(SessionId),
    ) -> Result<Started> {
        if start.idempotency_key.as_ref().is_some_and(|key| is_slot(key, &start.labels)) {
            return Err(ApiError::invalid(
                "idempotency key: it belongs to the slot of a schedule; choose another one",
            ));
        }
        let permit = (wait_ms > 0).then(|| self.wait_limit.acquire(tenant)).transpose()?;
        let committed = match self.start(tenant, &mut start).await {
            Ok(committed) => committed,
            Err(refusal) => return Err(Box::pin(self.unless_key_elsewhere(tenant, &start, refusal)).await),
        };
        // The request may hold the source of a workflow, and the wait may take an hour.
        drop(start);
        on_commit(committed.id);
        self.count(&committed);
        if permit.is_none() {
            return Ok(self.response(committed));
        }
        self.respond_at_end(committed, wait_ms, permit).await
    }

    /// Starts a session of a schedule. Unlike a client, that may use the key of a slot, which passes an overload.
    pub(crate) async fn start_for_schedule(&self, tenant: &str, mut start: Start) -> Result<SessionId> {
        match self.start(tenant, &mut start).await {
            Ok(committed) => {
                self.count(&committed);
                Ok(committed.id)
            }
            Err(refusal) => Err(Box::pin(self.unless_key_elsewhere(tenant, &start, refusal)).await),
        }
    }

    /// Starts a session, or finds the one that the same request started.
    ///
    /// What few starts need is boxed here and in the callees, because the future is copied several times.
    async fn start(&self, tenant: &str, start: &mut Start) -> Result<Committed> {
        let home = match &start.idempotency_key {
            Some(key) => Some(self.names.key_home(tenant, key).await?),
            None => None,
        };
        let is_remote = |home: KeyHome| self.shards.group(home.shard).is_ok_and(|group| !group.is_hosted());
        if home.is_some_and(|home| home.is_complete && is_remote(home)) {
            return Box::pin(self.start_unless_used(tenant, start, home)).await;
        }
        match self.used_key(tenant, start, home)? {
            Some(used) => Box::pin(self.start_again(tenant, used, start)).await,
            None => self.start_new(tenant, start, home).await,
        }
    }

    /// Looks for the key of a start only if that is refused, which saves a round trip. Its home shard lets no second
    /// session start.
    async fn start_unless_used(
        &self,
        tenant: &str,
        start: &mut Start,
        home: Option<KeyHome>,
    ) -> Result<Committed> {
        let input = start.input.clone();
        match self.start_new(tenant, start, home).await {
            Err(refusal) if refusal.code != error::UNAVAILABLE => {
                let used = self.used_key(tenant, start, home)?.ok_or(refusal)?;
                start.input = input;
                self.start_again(tenant, used, start).await
            }
            result => result,
        }
    }

    async fn start_again(&self, tenant: &str, used: IdempotencyRow, start: &mut Start) -> Result<Committed> {
        let session = self.repeated(tenant, used, start).await?;
        self.committed(session, false, None).await
    }

    /// Starts a session whose key, if it has one, is not known to be used. `home` is that of the key.
    async fn start_new(&self, tenant: &str, start: &mut Start, home: Option<KeyHome>) -> Result<Committed> {
        let (workflow, definition) = self.workflows.definition(tenant, &start.workflow).await?;
        if matches!(start.workflow, WorkflowRef::Source(_)) {
            self.workflows.check_policy(tenant, &definition)?;
        }
        // A built-in workflow has no misspelt roles, and its user may well leave some of them to `default`.
        let warnings =
            self.workflows.roles.check(&definition).filter(|_| !workflow::is_builtin(&definition.source));
        let declared = self.declared_begin(tenant, &definition, start).await?;
        let choice = self.choose_shard(tenant, (start, home), declared.as_ref())?;
        if declared.as_ref().unwrap_or(&start.begin).has_conversation {
            Box::pin(self.check_turn(&definition, choice.id)).await?;
        }
        if start.begin.budget_key.is_some() {
            let (group, level) = (self.shards.group_of(choice.id)?, machine::Feature::BudgetKeys.level());
            Box::pin(self.shards.check_level(group, level, "a budget key needs")).await?;
        }
        check_budget(start.limits, &definition)?;
        if start.is_outside_home_region {
            Box::pin(self.check_home(tenant, (start, home), &definition, choice)).await?;
        }
        let prepared = offload(start.input.unparsed_len(), || {
            self.prepare(tenant, choice.id, (workflow, &definition), declared.as_ref(), start).map(Arc::new)
        })?;
        check_size("the input", prepared.input.len())?;
        let (durability, admission) = (prepared.durability, &prepared.admission);
        let may_queue = admission.lock.is_some() || admission.not_before.is_some() || admission.delay_ms > 0;
        let (reservation, refusal) = match self.admit_start((start, home), &prepared, &definition).await {
            Ok(reservation) => (reservation, None),
            Err(refusal) => (None, Some(refusal)),
        };
        let (session, created) =
            self.start_once(tenant, (start, home), definition, (prepared, refusal)).await?;
        drop(reservation);
        if created
            && !may_queue
            && let Some(begun) = self.begun_elsewhere(session, durability)
        {
            return Ok(Committed { warnings, ..begun });
        }
        let Some(key) = self.claiming_shard(home, session).filter(|_| durability == Durability::Geo) else {
            return self.committed(session, created, warnings).await;
        };
        // Without the claim, a standby could start a second session for the key in another shard.
        let both =
            Box::pin(try_join(self.committed(session, created, warnings), self.shards.until_copied(key)));
        Ok(both.await?.0)
    }

    /// Builds the command that starts a session. Takes the input out of `start`.
    ///
    /// `begin` takes the place of `start.begin` if the workflow declares something.
    pub(crate) fn prepare(
        &self,
        tenant: &str,
        id: SessionId,
        (workflow, definition): (Release, &Definition),
        begin: Option<&Begin>,
        start: &mut Start,
    ) -> Result<StartSession> {
        let declared = self.workflows.declared(definition);
        let input = declared.inputs.complete_payload(std::mem::take(&mut start.input));
        let input = input.map_err(|error| ApiError::invalid(error.to_string()))?;
        self.capacity.check_files(&input)?;
        let input = input.into_text();
        // In a copy: the labels of the starter and the trace are not part of the request's fingerprint.
        let mut labels: Vec<(String, String)> = start.labels.clone().into_iter().collect();
        labels.extend(approvers::starter_label(definition, &start.labels, start.starter.as_deref())?);
        if let Some(trace) = start.trace
            && labels.len() < limits::LABELS_MAX
            && !labels.iter().any(|(key, _)| key == TRACE_LABEL)
        {
            labels.push((TRACE_LABEL.to_owned(), trace.to_string()));
        }
        let (begin, of_workflow) =
            (begin.unwrap_or(&start.begin), (declared.budget.as_ref(), definition.limits.on_exceeded));
        let (limits, budgets) =
            key_budget::split((&start.begin, start.limits), of_workflow, begin.budget_key.as_ref())?;
        Ok(StartSession {
            session: id,
            tenant: tenant.into(),
            workflow: workflow.name,
            version: workflow.version,
            definition: definition.hash,
            limits: self.capacity.bounded(limits)?,
            durability: self.store.durability(start.durability.or(declared.durability)),
            idempotency: self.idempotency(id, definition, &input, start)?,
            input,
            labels,
            admission: begin.admission(budgets),
        })
    }

    /// Proposes a command that starts a session, after its definition if the shard lacks that.
    pub(crate) async fn propose_start(
        &self,
        group: &Group,
        definition: Arc<Definition>,
        command: Command,
    ) -> Result<Outcome> {
        // Without a replica, looking would take as long as being refused.
        if !group.is_hosted() || group.latest().definition(definition.hash).is_some() {
            match self.shards.propose_any(group, command.clone()).await? {
                // The shard lacks the definition, or has removed it meanwhile as nothing referred to it.
                Outcome::Refused(Refusal::UnknownDefinition(_)) => {}
                Outcome::Refused(refusal) => return Err(refusal.into()),
                outcome => return Ok(outcome),
            }
        }
        Box::pin(self.workflows.put(group, definition)).await?;
        Box::pin(self.shards.propose(group, command)).await
    }
}
