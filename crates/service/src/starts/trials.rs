//! Starts trials. `machine/src/trial.rs` says what those are.

use std::sync::Arc;

use api::{
    ApiError, Result, error,
    sessions::{RecordedTools, TrialRequest},
};
use ids::{Seq, SessionId, ShardId, TRACE_LABEL};
use machine::{
    Admission, Command, Definition, Feature, NodeKind, OnExceeded, Outcome, Priority, Read, SessionLimits,
    SessionRow, SessionStatus, StartSession, TRIAL_LABEL, Trial, hash, known_versions, limits,
    read_conversation,
};
use tokio::task::block_in_place;
use workflow::payload::Payload;

use super::{Started, Starts};
use crate::{
    errors,
    session_store::{checked, read_owned},
    workflows::{Release, WorkflowRef},
};

/// How long a trial may take unless its start says so, in milliseconds. Its workers may never come.
const DURATION_MS_DEFAULT: u64 = 3_600_000;

impl Starts {
    /// Starts a trial of a session, or finds the one that the same request has started.
    pub async fn start_trial(
        &self,
        tenant: &str,
        original: SessionId,
        request: TrialRequest,
        key: Option<&str>,
    ) -> Result<Started> {
        let limits = self.capacity.capped(check(&request)?);
        let group = self.store.check_owner(tenant, original).await?;
        self.shards.check_level(group, Feature::Trials.level(), "a trial needs").await?;
        self.shards.read(group).await?;
        let (region, shard) = (original.region(), original.shard());
        let mut id = SessionId::mint(region, shard, self.shards.node().clock().wall(), rand::random());
        if let Some(key) = key {
            let text = serde_json::to_string(&request).unwrap_or_default();
            self.store.claim(tenant, original, key, &["trial", &text]).await?;
            id = SessionId::new(region, shard, hash(&[tenant, "trial", key, &original.to_string()]));
            if self.store.try_row_of(id)?.is_some_and(|row| row.tenant == tenant) {
                return self.respond_to_copy(group, id, false).await;
            }
        }
        self.check_tried_version(tenant, &request).await?;
        let (row, recorded) = read_owned(group, tenant, original)?;
        let (release, definition) = Box::pin(self.tried(tenant, (&row, recorded), &request)).await?;
        let inputs = &self.workflows.declared(&definition).inputs;
        let input = block_in_place(|| {
            let input = checked(&group.latest(), |view| input_of(view, (original, &row)))?;
            let unfit =
                |why| ApiError::invalid(format!("the input of {original} does not fit the workflow: {why}"));
            inputs.complete_payload(input).map(Payload::into_text).map_err(unfit)
        })?;
        let TrialRequest { queues, version, tools, live, evaluation, .. } = request;
        let trial = Trial {
            original,
            conversation: row.conversation().unwrap_or_default().to_owned(),
            queues,
            version: version.unwrap_or_default(),
            live,
            matches_by_name: tools == RecordedTools::ByName,
        };
        let start = StartSession {
            session: id,
            tenant: tenant.into(),
            workflow: release.name,
            version: release.version,
            definition: definition.hash,
            input,
            labels: labels(&row, evaluation.unwrap_or_else(|| id.to_string())),
            limits,
            durability: row.durability,
            idempotency: None,
            // Real tasks get the workers first.
            admission: Admission {
                priority: Priority::Low,
                trial: Some(Arc::new(trial)),
                ..Admission::default()
            },
        };
        let _admitted = self.overload.admit_copy(group, tenant, id).map_err(errors::propose)?;
        let _reservation = self.admit(tenant, row.durability).await?;
        match Box::pin(self.propose_start(group, definition, Command::StartSession(Arc::new(start)))).await? {
            Outcome::Started { session, created } => self.respond_to_copy(group, session, created).await,
            _ => Err(ApiError::new(error::INTERNAL, "unexpected outcome of a start")),
        }
    }

    /// Refuses a version that no worker has had, for which the trial would wait until its time is over.
    async fn check_tried_version(&self, tenant: &str, request: &TrialRequest) -> Result<()> {
        let Some(version) = &request.version else { return Ok(()) };
        let catalog = self.shards.group(ShardId(0))?;
        self.shards.read(catalog).await?;
        let known = checked(&catalog.latest(), |view| Ok(known_versions(view, tenant)))?;
        for queue in &request.queues {
            if !known.iter().any(|of| of.queue == *queue && of.version == *version) {
                return Err(ApiError::invalid(format!(
                    "version: no worker of the queue `{queue}` has had {version:?}; start one, or name another"
                )));
            }
        }
        Ok(())
    }

    /// The workflow of a trial.
    async fn tried(
        &self,
        tenant: &str,
        (row, recorded): (&SessionRow, Arc<Definition>),
        request: &TrialRequest,
    ) -> Result<(Release, Arc<Definition>)> {
        let was_on_queue = recorded.source == workflow::task(&recorded.name);
        let asked = match (&request.workflow, &request.workflow_source, &request.queues[..]) {
            (Some(name), ..) => Some(WorkflowRef::Name(name.clone())),
            (_, Some(source), _) => Some(WorkflowRef::Source(source.clone())),
            (_, _, [queue]) if was_on_queue => Some(WorkflowRef::Source(workflow::task(queue))),
            _ => None,
        };
        let (release, definition) = match &asked {
            Some(asked) => self.workflows.definition(tenant, asked).await?,
            None => (Release { name: row.workflow.clone(), version: row.account.version }, recorded),
        };
        self.workflows.check_policy(tenant, &definition)?;
        let kinds = || definition.nodes.iter().map(|node| &node.kind);
        let is_tried = |kind: &NodeKind| match kind {
            NodeKind::Task { queue } => request.queues.contains(queue),
            kind => *kind == NodeKind::Child,
        };
        // The other queues may be those of children.
        if !request.queues.is_empty() && !kinds().any(is_tried) {
            let detail = format!(
                "queues: the workflow {} has no task for any of them; send a workflow that has one",
                definition.name
            );
            return Err(ApiError::invalid(detail));
        }
        let has_only_tasks = kinds().all(|kind| matches!(kind, NodeKind::Task { .. }));
        if request.queues.is_empty() && request.live.is_empty() && has_only_tasks {
            let detail =
                "queues: the workflow has only tasks, so nothing would run; name the queue of the handler";
            return Err(ApiError::invalid(detail));
        }
        Ok((release, definition))
    }
}

/// Checks a request, and returns the limits of its trial.
fn check(request: &TrialRequest) -> Result<SessionLimits> {
    if request.workflow.is_some() && request.workflow_source.is_some() {
        return Err(ApiError::invalid("expected at most one of `workflow` and `workflow_source`"));
    }
    if request.version.is_some() && request.queues.is_empty() {
        return Err(ApiError::invalid("version: it needs `queues`, whose workers have it"));
    }
    let mut names =
        request.queues.iter().chain(&request.live).chain(&request.version).chain(&request.evaluation);
    if let Some(name) = names.find(|name| !(1..=limits::NAME_BYTES_MAX).contains(&name.len())) {
        let detail =
            format!("expected names of 1 to {} bytes; found one of {}", limits::NAME_BYTES_MAX, name.len());
        return Err(ApiError::invalid(detail));
    }
    let mut limits = request.budget.as_ref().map(|budget| budget.limits()).transpose()?.unwrap_or_default();
    if limits.on_exceeded == Some(OnExceeded::Pause) || limits.decide_within_ms > 0 {
        return Err(ApiError::invalid(
            "budget: a trial does not pause; leave out `on_exceeded` and `decide_within_ms`",
        ));
    }
    if limits.duration_ms == 0 {
        limits.duration_ms = DURATION_MS_DEFAULT;
    }
    Ok(limits)
}

/// The input of a session of which a trial can be made.
fn input_of(view: &impl Read, (id, row): (SessionId, &SessionRow)) -> Result<Payload> {
    let conflict = |what: String| Err(ApiError::new(error::CONFLICT, format!("session {id} {what}")));
    if let Some(trial) = row.trial() {
        return conflict(format!("is a trial itself: try its original, {}", trial.original));
    }
    let Some(ended_at) = row.ended_at.filter(|_| row.status.is_ended()) else {
        return conflict("has not ended, and so has not recorded all its results".to_owned());
    };
    if let Some(name) = row.conversation().filter(|_| row.status == SessionStatus::Completed)
        && read_conversation(view, &row.tenant, name).is_none_or(|kept| kept.created_at > ended_at)
    {
        return conflict(format!("was a turn of the conversation {name:?}, which has been removed"));
    }
    let input = view.value(id, Seq(0)).and_then(|stored| view.content(&stored));
    let input = input.ok_or_else(|| ApiError::not_found(format!("session {id}")))?;
    Payload::read(input).map_err(|error| ApiError::from_json("input", &error))
}

/// The original's own labels, and the one of its evaluation.
fn labels(original: &SessionRow, evaluation: String) -> Vec<(String, String)> {
    let own = original.labels.iter().filter(|(key, _)| key != TRACE_LABEL && !key.starts_with("orchestra."));
    own.take(limits::LABELS_MAX - 1).cloned().chain([(TRIAL_LABEL.to_owned(), evaluation)]).collect()
}
