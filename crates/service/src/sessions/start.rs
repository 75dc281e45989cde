//! Starting sessions.
//!
//! A start ends here as a command, which `consensus/src/group/batcher.rs` puts into a log entry.

use std::{sync::Arc, time::Duration};

use api::{ApiError, Result, error, sessions::WAIT_MS_MAX};
use bytes::Bytes;
use consensus::Group;
use ids::{Seq, SessionId, ShardId, TRACE_LABEL};
use machine::{
    Admission, Command, Definition, Durability, Feature, Idempotency, Key, NodeKind, Outcome, Read, Refusal,
    SessionRow, SessionStatus, StartSession, hash, limits,
};
use offload::offload;
use workflow::payload::Payload;

use super::{
    Sessions, approvers, fingerprint,
    types::{Committed, Start, Started},
};
use crate::{WaitPermit, errors, quotas::Reservation, workflows::WorkflowRef};

/// Waiting commands beyond which a shard led by this node gets no new sessions by preference.
const LOCAL_WAITING_MAX: usize = 256;

impl Sessions {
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
        let permit = (wait_ms > 0).then(|| self.wait_limit.acquire(tenant)).transpose()?;
        let committed = self.start(tenant, &mut start).await?;
        // The request may hold the source of a workflow, and the wait may take an hour.
        drop(start);
        on_commit(committed.id);
        self.count(&committed);
        if permit.is_none() {
            return Ok(self.response(committed));
        }
        self.respond_at_end(committed, wait_ms, permit).await
    }

    /// Waits up to `wait_ms` for the end of a session, and responds as its start would have.
    pub async fn wait(&self, tenant: &str, id: SessionId, wait_ms: u64) -> Result<Started> {
        let permit = self.wait_limit.acquire(tenant)?;
        let group = self.check_owner(tenant, id).await?;
        // A replica that lags could show the end of a session that has been retried since.
        self.shards.read(group).await?;
        let (row, _) = self.owned(&group.latest(), tenant, id)?;
        let (status, durability, copied) = (row.status, row.durability, self.until_durable(id).await?);
        let found = Committed { id, created: false, status, position: 0, durability, copied, warnings: None };
        self.respond_at_end(found, wait_ms, Some(permit)).await
    }

    async fn respond_at_end(
        &self,
        mut committed: Committed,
        wait_ms: u64,
        permit: Option<WaitPermit>,
    ) -> Result<Started> {
        let timeout = Duration::from_millis(wait_ms.min(WAIT_MS_MAX));
        committed.status = self.wait_ended(committed.id, timeout).await?;
        let is_completed = committed.status == SessionStatus::Completed;
        let output = is_completed.then(|| self.output(committed.id)).transpose()?;
        let has_error = committed.status.is_ended() && !is_completed;
        let row = has_error.then(|| self.row_of(committed.id)).flatten();
        let error = row.and_then(|row| Some(super::show::to_failure(&row.error.as_ref()?.failure).into()));
        Ok(Started { output, error, permit, ..self.response(committed) })
    }

    /// Counts a session once, however often its start is repeated.
    pub(super) fn count(&self, committed: &Committed) {
        if committed.created {
            self.started.inc();
        }
    }

    /// Builds the response to a start. Call it last: the shard may be degraded while the request waits.
    pub(super) fn response(&self, committed: Committed) -> Started {
        let durability = self.durability_of(&committed);
        let Committed { id, created, status, position, warnings, .. } = committed;
        Started {
            id,
            created,
            status,
            position,
            durability,
            output: None,
            error: None,
            warnings,
            permit: None,
        }
    }

    /// Starts a session, or finds the one that the same request started.
    ///
    /// What few starts need is boxed here and in the callees, because the future is copied several times.
    async fn start(&self, tenant: &str, start: &mut Start) -> Result<Committed> {
        if let Some(used) = self.used_key(tenant, start)? {
            let session = Box::pin(self.repeated(tenant, used, start)).await?;
            return Box::pin(self.committed(session, false, None)).await;
        }
        let (workflow, definition) = self.workflows.definition(tenant, &start.workflow).await?;
        if matches!(start.workflow, WorkflowRef::Source(_)) {
            self.workflows.check_policy(tenant, &definition)?;
        }
        // A built-in workflow has no misspelt roles, and its user may well leave some of them to `default`.
        let warnings = self
            .workflows
            .roles
            .check(&definition)
            .filter(|_| workflow::builtin(&workflow) != Some(definition.source.as_str()));
        let declared = self.declared_begin(&definition, start).await?;
        let lock = declared.as_ref().unwrap_or(&start.begin).lock_key();
        let has_declared_lock = lock != start.begin.lock_key();
        // The lock does not lead to the session of a repeated id if the workflow has changed since.
        let is_known = start.id.is_some_and(|id| self.row_of(id).is_some());
        let id = self.choose_id(tenant, start, if is_known && has_declared_lock { "" } else { lock })?;
        let group = self.shards.group(id.shard())?;
        if start.limits.has_policy() {
            Box::pin(self.check_policy(group, start.limits, &definition)).await?;
        }
        // What a child uses is known only when it starts, and then it cannot go to another region.
        if start.is_away
            && definition.nodes.iter().any(|node| matches!(node.kind, NodeKind::Memory | NodeKind::Child))
        {
            Box::pin(self.check_memory(group, tenant, start)).await?;
        }
        if start.is_away && has_declared_lock && !is_known {
            // The router then starts the session in the home region.
            return Err(ApiError::new(
                error::WRONG_REGION,
                "the workflow has a lock, which is in the home region",
            ));
        }
        let len = start.input.unparsed_len();
        let mut prepared = offload(len, || self.prepare(tenant, id, (workflow, &definition), start))?;
        self.check_size(group, "the input", prepared.input.len()).await?;
        prepared.admission = self.admission(group, declared.as_ref().unwrap_or(&start.begin)).await?;
        let input = prepared.input.clone();
        let reservation = match self.admit(tenant, prepared.durability) {
            Err(refused) if !self.is_retry(tenant, start) => return Err(refused),
            admitted => admitted.ok(),
        };
        let proposed = async {
            if let Some(key) = &start.idempotency_key {
                Box::pin(self.claim_key(tenant, key, id)).await?;
            }
            self.propose_start(group, definition, Command::StartSession(Arc::new(prepared))).await
        };
        let (session, created) = match proposed.await {
            Ok(Outcome::Started { session, created: false })
                if start.idempotency_key.is_some() && self.row_of(session).is_none() =>
            {
                return Err(super::start_keys::removed(session));
            }
            Ok(Outcome::Started { session, created }) => (session, created),
            Ok(_) => return Err(ApiError::new(error::INTERNAL, "unexpected outcome of a start")),
            Err(refused) => (Box::pin(self.find_started(tenant, id, (start, input), refused)).await?, false),
        };
        drop(reservation);
        self.committed(session, created, warnings).await
    }

    /// The id that a start has chosen, or a new one in the shard of its lock or its key.
    fn choose_id(&self, tenant: &str, start: &Start, lock: &str) -> Result<SessionId> {
        let identity = self.shards.node().identity();
        match start.id {
            Some(id) if id.region() != identity.region || id.shard().0 >= identity.shards => {
                Err(ApiError::invalid(format!("id: {id} does not belong to a shard of this region")))
            }
            // The ranges of its rows would be empty, so nothing could list or remove them.
            Some(id) if id.successor() == id => {
                Err(ApiError::invalid(format!("id: {id} is reserved; choose a lower one")))
            }
            Some(id) => self.check_lock_shard(tenant, id, lock).map(|()| id),
            None => {
                let shard = match (lock, &start.idempotency_key) {
                    (lock, _) if !lock.is_empty() => self.shards.shard_of(hash(&[tenant, lock])),
                    (_, Some(key)) => self.shard_of_key(tenant, key),
                    _ => self.pick_shard(),
                };
                Ok(SessionId::mint(identity.region, shard, self.shards.node().clock().wall(), rand::random()))
            }
        }
    }

    /// Waits until a session that has been started is as durable as it demands.
    async fn committed(
        &self,
        id: SessionId,
        created: bool,
        warnings: Option<Arc<[String]>>,
    ) -> Result<Committed> {
        let view = self.shards.group_of(id)?.latest();
        // A session with a short retention may be gone already.
        let (status, durability) = view
            .session(id)
            .map_or((SessionStatus::Running, Durability::Local), |row| (row.status, row.durability));
        let position = view.shard().position.0;
        view.check().map_err(errors::storage)?;
        drop(view);
        let copied = self.until_durable(id).await?;
        Ok(Committed { id, created, status, position, durability, copied, warnings })
    }

    /// Reserves room for a new session within the quotas of its tenant and the capacity of the node.
    pub(crate) fn admit(&self, tenant: &str, durability: Durability) -> Result<Reservation> {
        let reservation = self.quotas.admit_session(tenant)?;
        self.capacity.admit(self.shards.node())?;
        self.check_durability(durability)?;
        Ok(reservation)
    }

    /// Refuses a session that would not find the tenant's memory here, so that the router starts it in the home region.
    /// Release 0.3 kept memory in every region, and sessions go on using what it has left in theirs.
    async fn check_memory(&self, group: &Group, tenant: &str, start: &Start) -> Result<()> {
        self.shards.read(group).await?;
        let [from, to] = [tenant.to_owned(), format!("{tenant}\0")]
            .map(|tenant| Key::NamespaceName(tenant, String::new()));
        let has_old_memory = |group: &Group| {
            let view = group.latest();
            view.shard().founded_at.0 == 0 && !view.scan(&from, &to, 1).is_empty()
        };
        if self.is_retry(tenant, start) || self.shards.node().groups().values().any(has_old_memory) {
            return Ok(());
        }
        Err(ApiError::new(
            error::WRONG_REGION,
            "the workflow uses agent memory, which is in the home region, or has children, which may use it",
        ))
    }

    /// Refuses an id in another shard than that of the lock, where the session would not find the lock.
    fn check_lock_shard(&self, tenant: &str, id: SessionId, lock: &str) -> Result<()> {
        let shard = self.shards.shard_of(hash(&[tenant, lock]));
        if lock.is_empty() || id.shard() == shard {
            return Ok(());
        }
        let detail = format!("id: sessions with the lock key {lock:?} have ids of shard {shard}");
        Err(ApiError::new(error::INVALID_START, detail))
    }

    /// Builds the command that starts a session. Takes the input out of `start`.
    pub(crate) fn prepare(
        &self,
        tenant: &str,
        id: SessionId,
        (workflow, definition): (String, &Definition),
        start: &mut Start,
    ) -> Result<StartSession> {
        let declared = self.workflows.declared(definition);
        let input = declared.inputs.complete_payload(std::mem::take(&mut start.input));
        let input = input.map_err(|error| ApiError::invalid(error.to_string()))?;
        self.capacity.check_files(&input)?;
        let input = input.into_text();
        // In a copy: the labels of the starter and the trace are not part of the request's fingerprint.
        let mut labels: Vec<(String, String)> = start.labels.clone().into_iter().collect();
        labels.extend(approvers::starter_label(definition, start)?);
        if let Some(trace) = start.trace
            && labels.len() < limits::LABELS_MAX
            && !labels.iter().any(|(key, _)| key == TRACE_LABEL)
        {
            labels.push((TRACE_LABEL.to_owned(), trace.to_string()));
        }
        let is_scoped = !start.begin.lock_key().is_empty()
            && !self.shards.group(id.shard())?.latest().shard().has(Feature::LastingStartKeys);
        Ok(StartSession {
            session: id,
            tenant: tenant.into(),
            workflow,
            definition: definition.hash,
            limits: self.capacity.bounded(start.limits)?,
            durability: start.durability.unwrap_or(declared.durability),
            idempotency: start.idempotency_key.clone().map(|key| Idempotency {
                lock_key: if is_scoped { start.begin.lock_key().to_owned() } else { String::new() },
                key,
                fingerprint: fingerprint::start(&definition.hash, &input, start),
            }),
            input,
            labels,
            admission: Admission::default(),
        })
    }

    /// Picks a shard for a session that may be anywhere. Prefers one led by this node, so that the start and
    /// everything after it need no forwarding. If there is none, or all are busy, picks any shard of the region.
    fn pick_shard(&self) -> ShardId {
        let groups = self.shards.node().groups().iter();
        let local = groups.filter(|(_, group)| group.is_leader() && group.waiting() < LOCAL_WAITING_MAX);
        let local: Vec<ShardId> = local.map(|(shard, _)| *shard).collect();
        match local.len() {
            0 => self.shards.shard_of(rand::random()),
            count => local[rand::random_range(0..count)],
        }
    }

    pub(crate) async fn propose_start(
        &self,
        group: &Group,
        definition: Arc<Definition>,
        command: Command,
    ) -> Result<Outcome> {
        if group.latest().definition(definition.hash).is_some() {
            match self.shards.propose_any(group, command.clone()).await? {
                // The definition has been removed meanwhile, as nothing referred to it.
                Outcome::Refused(Refusal::UnknownDefinition(_)) => {}
                Outcome::Refused(refusal) => return Err(refusal.into()),
                outcome => return Ok(outcome),
            }
        }
        Box::pin(self.workflows.put(group, definition)).await?;
        Box::pin(self.shards.propose(group, command)).await
    }

    /// Finds the session that a refused request has started before, when the workflow's name stood for another
    /// definition. `input` has the defaults of the present one.
    async fn find_started(
        &self,
        tenant: &str,
        id: SessionId,
        (start, input): (&mut Start, Bytes),
        refused: ApiError,
    ) -> Result<SessionId> {
        if let Some(key) = start.idempotency_key.as_ref().filter(|_| refused.code == error::KEY_REUSED) {
            let used = self.refused_key(tenant, key, start).await?;
            let input = offload(input.len(), || Payload::read(input));
            start.input = input.map_err(|error| ApiError::from_json("input", &error))?;
            return self.repeated(tenant, used, start).await;
        }
        if refused.code != error::ID_REUSED {
            return Err(refused);
        }
        let group = self.shards.group(id.shard())?;
        let is_repeated = offload(input.len(), || {
            let WorkflowRef::Name(workflow) = &start.workflow else { return false };
            let view = group.latest();
            let is_same = |row: &Arc<SessionRow>| row.tenant == tenant && row.workflow == *workflow;
            let first = view.session(id).filter(is_same).and_then(|_| view.value(id, Seq(0)));
            start.idempotency_key.is_none()
                && first.is_some_and(|first| view.content(&first) == Some(input.clone()))
        });
        if is_repeated {
            return Ok(id);
        }
        self.until_all_durable(group).await?;
        Err(refused)
    }

    /// A session and its definition, if the tenant owns it.
    pub(super) fn owned(
        &self,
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

    /// Whether a request repeats one that started a session, as far as this replica knows. The session exists already,
    /// so quotas and capacity limits do not apply.
    fn is_retry(&self, tenant: &str, start: &Start) -> bool {
        match &start.idempotency_key {
            Some(_) => matches!(self.used_key(tenant, start), Ok(Some(_))),
            None => start.id.is_some_and(|id| self.row_of(id).is_some()),
        }
    }
}
