//! Commands.

use std::sync::Arc;

use ids::{Dispatch, Epoch, Position, Seq, SessionId, StepId, Timestamp};
use machine::{
    Approval, Command, Decision, Pause, QueueLimit, Resolution, ResolveStep, Revision, StartSession, TaskWait,
};

use super::{
    admission, alert,
    approval::{decode_approver, encode_approver},
    audit, chunk,
    common::{
        self, digest, durability, failure, idempotency, labels, limits, report, saved_result, session, step,
        to_digest, to_durability, to_failure, to_idempotency, to_labels, to_limits, to_ownership, to_report,
        to_saved_result, to_session, to_step, to_step_option, to_u16, to_u128, to_unclean_end, unclean_end,
    },
    conversation, definition, history, import, ledger, memory, missing, review, schedule, spend, tenant,
    tenure, token, tree, waits,
};
use proto::{
    envelope::Error,
    storage::{self, Empty, approve, command::Kind, resolve_step},
};

#[expect(clippy::too_many_lines, reason = "an arm for every command")]
pub(super) fn encode(command: &Command) -> storage::Command {
    let kind = match command {
        Command::PutDefinition(put) => Kind::PutDefinition(Box::new(definition::encode(put))),
        Command::ApplyWorkflow { tenant, name, definition, revision } => {
            Kind::ApplyWorkflow(storage::ApplyWorkflow {
                tenant: tenant.clone(),
                name: name.clone(),
                definition: digest(*definition),
                revision: revision.map(encode_revision),
            })
        }
        Command::StartSession(start) => Kind::StartSession(Box::new(encode_start(start))),
        Command::ClaimKey { tenant, key, session: id } => Kind::ClaimKey(storage::ClaimKey {
            tenant: tenant.clone(),
            key: key.clone(),
            session: session(*id),
        }),
        Command::CountStopped { session: id, step: caller, calls } => {
            Kind::CountStopped(storage::CountStopped {
                session: session(*id),
                step: Some(step(*caller)),
                calls: calls.iter().map(common::call).collect(),
            })
        }
        Command::ResolveStep(resolve) => Kind::ResolveStep(encode_resolve(resolve)),
        Command::Redispatch(steps) | Command::GiveBack(steps) => Kind::Redispatch(storage::Redispatch {
            steps: steps.iter().map(encode_step).collect(),
            is_given_back: matches!(command, Command::GiveBack(_)),
        }),
        Command::Unreferenced { definitions, at } => Kind::Unreferenced(storage::Unreferenced {
            definitions: definitions.iter().map(|&definition| digest(definition)).collect(),
            at: at.0,
        }),
        Command::Suspect { end, steps } => Kind::Suspect(storage::Suspect {
            end: Some(unclean_end(*end)),
            steps: steps.iter().map(encode_step).collect(),
        }),
        Command::Signal { session: id, name, payload, id: signal } => Kind::Signal(storage::Signal {
            session: session(*id),
            name: name.clone(),
            payload: payload.clone(),
            id: signal.to_be_bytes().to_vec().into(),
        }),
        Command::Approve { session: id, step: of, approval } => Kind::Approve(storage::Approve {
            session: session(*id),
            step: of.map(step),
            by: approval.by.clone(),
            approver: approval.approver.as_deref().map(encode_approver),
            question: approval.question.map(|seq| seq.0),
            decision: Some(match &approval.decision {
                Decision::Approve => approve::Decision::Approve(Empty {}),
                Decision::Edit(value) => approve::Decision::Edit(value.clone()),
                Decision::Reject { reason } => approve::Decision::Reject(reason.clone()),
            }),
        }),
        Command::Cancel { session: id, reason } => {
            Kind::Cancel(storage::Cancel { session: session(*id), reason: reason.clone() })
        }
        Command::Retry { session: id } => Kind::Retry(session(*id)),
        Command::Pause { session: id, reason } => Kind::PauseSession(storage::PauseSession {
            session: session(*id),
            reason: Some(tree::encode_reason(reason)),
        }),
        Command::Resume(resume) => Kind::ResumeSession(tree::encode_resume(resume)),
        Command::Correct { session: id, definition, version } => Kind::Correct(storage::Correct {
            session: session(*id),
            definition: digest(*definition),
            version: *version,
        }),
        Command::Import { session: id, tenant, stage, version } => {
            Kind::ImportStage(Box::new(import::encode_stage(*id, tenant, stage, *version)))
        }
        Command::Delete { session: id } => Kind::Delete(session(*id)),
        Command::ImportSession { session: id, tenant, history: of, durability: needed, version } => {
            Kind::ImportSession(Box::new(storage::ImportSession {
                session: session(*id),
                tenant: tenant.clone(),
                history: Some(history::encode(of)),
                durability: durability(*needed),
                version: *version,
            }))
        }
        Command::Once { session: id, id: request, command } => Kind::Once(Box::new(storage::Once {
            session: session(*id),
            id: request.to_be_bytes().to_vec().into(),
            command: command.as_deref().map(|command| Box::new(encode(command))),
        })),
        Command::SetArchiving(archives) => Kind::SetArchiving(*archives),
        Command::Archived(sessions) => Kind::Archived(encode_archived(sessions)),
        Command::PutChunk(put) => Kind::PutChunk(chunk::encode(put)),
        Command::DeleteConversation { tenant, name, id } => {
            Kind::DeleteConversation(storage::DeleteConversation {
                tenant: tenant.clone(),
                name: name.clone(),
                id: *id,
            })
        }
        Command::FireTimers => Kind::FireTimers(Empty {}),
        Command::CheckDigest { agreed } => Kind::CheckDigest(storage::CheckDigest {
            position: agreed.map(|(position, _)| position.0),
            digest: agreed.map(|(_, digest)| digest.to_be_bytes().to_vec().into()).unwrap_or_default(),
        }),
        Command::LimitQueue { tenant, queue, limit } => Kind::LimitQueue(storage::LimitQueue {
            tenant: tenant.clone(),
            queue: queue.clone(),
            limit: limit.map(|limit| limit.tasks),
            per_ms: limit.map_or(0, |limit| limit.per_ms),
        }),
        Command::LimitTenant { tenant, budget } => Kind::LimitTenant(storage::LimitTenant {
            tenant: tenant.clone(),
            budget: budget.map(spend::encode_budget),
        }),
        Command::ResumeTenant { tenant } => Kind::ResumeTenant(tenant.clone()),
        Command::Tenant { tenant: name, update } => Kind::UpdateTenant(tenant::encode_update(name, update)),
        Command::Ledger(update) => Kind::UpdateLedger(ledger::encode_update(update)),
        Command::World(update) => Kind::UpdateWorld(super::world::encode_update(update)),
        Command::Names(update) => Kind::UpdateNames(super::names::encode_update(update)),
        Command::Named { name, command } => Kind::Named(Box::new(storage::Named {
            name: Some(super::encode_name(name)),
            command: Some(Box::new(encode(command))),
        })),
        Command::Tally => Kind::Tally(Empty {}),
        Command::Audit(update) => Kind::UpdateAudit(Box::new(audit::encode_update(update))),
        Command::ClearCache { tenant } => Kind::ClearCache(storage::ClearCache { tenant: tenant.clone() }),
        Command::Memory { tenant, namespace, update } => Kind::UpdateMemory(storage::UpdateMemory {
            tenant: tenant.clone(),
            namespace: namespace.clone(),
            update: Some(memory::encode_update(update)),
        }),
        Command::Schedule { tenant, name, update } => {
            Kind::UpdateSchedule(Box::new(storage::UpdateSchedule {
                tenant: tenant.clone(),
                name: name.clone(),
                update: Some(schedule::encode_update(update)),
            }))
        }
        Command::Finalize { machine_version } => Kind::Finalize(*machine_version),
        Command::BeginEpoch { owner, epoch, succession } => Kind::BeginEpoch(storage::BeginEpoch {
            owner: owner.to_be_bytes().to_vec().into(),
            epoch: epoch.0,
            succession: succession.as_deref().map(tenure::encode_succession),
        }),
        Command::Token(update) => Kind::UpdateToken(token::encode_update(update)),
        Command::SetDrained { location, is_drained: true } => Kind::Drain(location.clone()),
        Command::SetDrained { location, is_drained: false } => Kind::Undrain(location.clone()),
        Command::Versions(update) => Kind::UpdateVersions(crate::versions::encode_update(update)),
        Command::Review { session, update } => Kind::UpdateReview(review::encode_update(*session, update)),
        Command::SetDegraded(degraded) => Kind::SetDegraded(*degraded),
        Command::RecordRegionUse(uses) => Kind::RecordRegionUse(crate::region_use::encode_command(uses)),
        Command::RecordOwnership { of, ownership } => Kind::RecordOwnership(storage::RecordOwnership {
            of: of.clone(),
            ownership: Some(common::ownership(*ownership)),
        }),
        Command::Alert { name, change } => {
            Kind::Alert(storage::Alert { name: name.clone(), change: Some(alert::encode_change(change)) })
        }
    };
    storage::Command { kind: Some(kind) }
}

fn encode_archived(sessions: &[(Timestamp, SessionId)]) -> storage::Archived {
    let entry =
        |&(at, id): &(Timestamp, SessionId)| storage::archived::Session { expired_at: at.0, id: session(id) };
    storage::Archived { sessions: sessions.iter().map(entry).collect() }
}

fn decode_archived(archived: &storage::Archived) -> Result<Vec<(Timestamp, SessionId)>, Error> {
    archived.sessions.iter().map(|entry| Ok((Timestamp(entry.expired_at), to_session(&entry.id)?))).collect()
}

fn encode_step((id, of): &(SessionId, StepId)) -> storage::redispatch::Step {
    storage::redispatch::Step { session: session(*id), step: Some(step(*of)) }
}

fn decode_steps(steps: Vec<storage::redispatch::Step>) -> Result<Vec<(SessionId, StepId)>, Error> {
    let steps = steps.into_iter();
    steps
        .map(|of| Ok((to_session(&of.session)?, to_step(of.step.ok_or_else(|| missing("a step"))?)?)))
        .collect()
}

pub(super) fn encode_start(start: &StartSession) -> storage::StartSession {
    storage::StartSession {
        session: session(start.session),
        tenant: start.tenant.clone(),
        workflow: start.workflow.clone(),
        version: start.version,
        definition: digest(start.definition),
        input: start.input.clone(),
        labels: labels(&start.labels),
        limits: Some(limits(&start.limits)),
        durability: durability(start.durability),
        idempotency: start.idempotency.as_ref().map(idempotency),
        admission: admission::encode(&start.admission),
    }
}

pub(super) fn decode_start(start: storage::StartSession) -> Result<StartSession, Error> {
    Ok(StartSession {
        session: to_session(&start.session)?,
        tenant: start.tenant,
        workflow: start.workflow,
        version: start.version,
        definition: to_digest(&start.definition)?,
        input: start.input,
        labels: to_labels(start.labels),
        limits: to_limits(start.limits),
        durability: to_durability(start.durability)?,
        idempotency: to_idempotency(start.idempotency)?,
        admission: admission::decode(start.admission)?,
    })
}

fn encode_resolve(resolve: &ResolveStep) -> storage::ResolveStep {
    use resolve_step::Resolution as Message;
    storage::ResolveStep {
        session: session(resolve.session),
        step: Some(step(resolve.step)),
        dispatch: resolve.dispatch.0,
        started_at: resolve.started_at.0,
        report: resolve.report.as_deref().map(report),
        resolution: Some(match &resolve.resolution {
            Resolution::Completed(value) => Message::Completed(value.clone()),
            Resolution::Failed { failure: why, random, pause } => Message::Failed(storage::FailedAttempt {
                failure: Some(failure(why)),
                random: u32::from(*random),
                wait_ms: pause.wait_ms,
                untried: pause.untried,
            }),
            Resolution::Skipped => Message::Skipped(Empty {}),
            Resolution::Entered => Message::Entered(Empty {}),
            Resolution::Chosen(case) => {
                Message::Chosen(storage::OptionalNumber { value: case.map(u32::from) })
            }
            Resolution::Items(items) => Message::Items(storage::Items { items: items.clone() }),
            Resolution::Again(again) => Message::Again(*again),
            Resolution::Called { answer, calls } => {
                Message::Called(storage::Called { answer: answer.clone(), calls: definition::wide(calls) })
            }
            Resolution::Saved { after, results } => Message::Saved(storage::SavedResults {
                after: *after,
                results: results.iter().map(saved_result).collect(),
            }),
            Resolution::Child(child) => Message::Child(tree::encode_child(child)),
            Resolution::Replied(reply) => Message::Replied(Box::new(conversation::encode_reply(reply))),
            Resolution::Renewed(input) => Message::Renewed(input.clone()),
            Resolution::Opened(opening) => Message::Opened(waits::encode_opening(opening)),
            Resolution::Waiting { closed } => {
                Message::Waiting(storage::TaskWaiting { previous: None, closed: closed.clone() })
            }
            Resolution::Suspended(TaskWait { name, signal, for_ms }) => {
                Message::Suspended(storage::TaskWait {
                    name: name.clone(),
                    signal: signal.clone(),
                    for_ms: *for_ms,
                })
            }
        }),
    }
}

#[expect(clippy::too_many_lines, reason = "an arm for every command")]
pub(super) fn decode(command: storage::Command) -> Result<Command, Error> {
    Ok(match command.kind.ok_or_else(|| missing("a command"))? {
        Kind::PutDefinition(put) => Command::PutDefinition(Arc::new(definition::decode(*put)?)),
        Kind::ApplyWorkflow(apply) => Command::ApplyWorkflow {
            tenant: apply.tenant,
            name: apply.name,
            definition: to_digest(&apply.definition)?,
            revision: apply.revision.map(decode_revision),
        },
        Kind::StartSession(start) => Command::StartSession(Arc::new(decode_start(*start)?)),
        Kind::ClaimKey(storage::ClaimKey { tenant, key, session }) => {
            Command::ClaimKey { tenant, key, session: to_session(&session)? }
        }
        Kind::CountStopped(storage::CountStopped { session, step, calls }) => Command::CountStopped {
            session: to_session(&session)?,
            step: to_step(step.ok_or_else(|| missing("a step"))?)?,
            calls: common::to_calls(calls)?,
        },
        Kind::ResolveStep(resolve) => Command::ResolveStep(decode_resolve(resolve)?),
        Kind::Redispatch(of) if of.is_given_back => Command::GiveBack(decode_steps(of.steps)?),
        Kind::Redispatch(redispatch) => Command::Redispatch(decode_steps(redispatch.steps)?),
        Kind::Unreferenced(found) => Command::Unreferenced {
            definitions: found.definitions.iter().map(|bytes| to_digest(bytes)).collect::<Result<_, _>>()?,
            at: Position(found.at),
        },
        Kind::Suspect(suspect) => Command::Suspect {
            end: to_unclean_end(suspect.end.ok_or_else(|| missing("an unclean end"))?),
            steps: decode_steps(suspect.steps)?,
        },
        Kind::Signal(signal) => Command::Signal {
            session: to_session(&signal.session)?,
            name: signal.name,
            payload: signal.payload,
            id: to_u128(&signal.id)?,
        },
        Kind::Approve(approve) => Command::Approve {
            session: to_session(&approve.session)?,
            step: to_step_option(approve.step)?,
            approval: Approval {
                by: approve.by,
                approver: approve.approver.map(|of| decode_approver(*of)),
                question: approve.question.map(Seq),
                decision: match approve.decision.ok_or_else(|| missing("a decision"))? {
                    approve::Decision::Approve(_) => Decision::Approve,
                    approve::Decision::Edit(value) => Decision::Edit(value),
                    approve::Decision::Reject(reason) => Decision::Reject { reason },
                },
            },
        },
        Kind::Cancel(cancel) => {
            Command::Cancel { session: to_session(&cancel.session)?, reason: cancel.reason }
        }
        Kind::Retry(session) => Command::Retry { session: to_session(&session)? },
        Kind::PauseSession(pause) => Command::Pause {
            session: to_session(&pause.session)?,
            reason: tree::decode_reason(pause.reason)?,
        },
        Kind::ResumeSession(resume) => Command::Resume(tree::decode_resume(resume)?),
        Kind::Correct(of) => Command::Correct {
            session: to_session(&of.session)?,
            definition: to_digest(&of.definition)?,
            version: of.version,
        },
        Kind::ImportStage(stage) => import::decode_stage(*stage)?,
        Kind::Delete(session) => Command::Delete { session: to_session(&session)? },
        Kind::ImportSession(import) => Command::ImportSession {
            session: to_session(&import.session)?,
            tenant: import.tenant,
            history: Arc::new(history::decode(import.history.ok_or_else(|| missing("a history"))?)?),
            durability: to_durability(import.durability)?,
            version: import.version,
        },
        Kind::Once(once) => Command::Once {
            session: to_session(&once.session)?,
            id: to_u128(&once.id)?,
            command: once.command.map(|command| decode(*command).map(Box::new)).transpose()?,
        },
        Kind::PutChunk(put) => Command::PutChunk(chunk::decode(put)?),
        Kind::DeleteConversation(storage::DeleteConversation { tenant, name, id }) => {
            Command::DeleteConversation { tenant, name, id }
        }
        Kind::FireTimers(_) => Command::FireTimers,
        Kind::CheckDigest(of) => Command::CheckDigest {
            agreed: match of.position {
                Some(position) => Some((Position(position), to_u128(&of.digest)?)),
                None => None,
            },
        },
        Kind::LimitQueue(of) => Command::LimitQueue {
            tenant: of.tenant,
            queue: of.queue,
            limit: of.limit.map(|tasks| QueueLimit { tasks, per_ms: of.per_ms }),
        },
        Kind::UpdateToken(update) => Command::Token(token::decode_update(update)?),
        Kind::LimitTenant(limit) => {
            Command::LimitTenant { tenant: limit.tenant, budget: limit.budget.map(spend::decode_budget) }
        }
        Kind::ResumeTenant(tenant) => Command::ResumeTenant { tenant },
        Kind::UpdateTenant(update) => tenant::decode_update(update)?,
        Kind::UpdateLedger(update) => Command::Ledger(Box::new(ledger::decode_update(update)?)),
        Kind::UpdateWorld(update) => super::world::decode_update(update)?.into(),
        Kind::UpdateNames(update) => Command::Names(Box::new(super::names::decode_update(update)?)),
        Kind::Named(named) => Command::Named {
            name: Box::new(super::decode_name(named.name)?),
            command: Box::new(decode(*named.command.ok_or_else(|| missing("a command"))?)?),
        },
        Kind::Tally(_) => Command::Tally,
        Kind::UpdateAudit(update) => Command::Audit(Box::new(audit::decode_update(*update)?)),
        Kind::ClearCache(clear) => Command::ClearCache { tenant: clear.tenant },
        Kind::UpdateMemory(of) => Command::Memory {
            tenant: of.tenant,
            namespace: of.namespace,
            update: memory::decode_update(of.update.ok_or_else(|| missing("an update of agent memory"))?)?,
        },
        Kind::UpdateSchedule(of) => Command::Schedule {
            tenant: of.tenant,
            name: of.name,
            update: schedule::decode_update(of.update.ok_or_else(|| missing("an update of a schedule"))?)?,
        },
        Kind::Finalize(machine_version) => Command::Finalize { machine_version },
        Kind::BeginEpoch(of) => Command::BeginEpoch {
            owner: to_u128(&of.owner)?,
            epoch: Epoch(of.epoch),
            succession: of.succession.map(tenure::decode_succession).map(Box::new),
        },
        Kind::Drain(location) => Command::SetDrained { location, is_drained: true },
        Kind::Undrain(location) => Command::SetDrained { location, is_drained: false },
        Kind::UpdateVersions(update) => Command::Versions(Box::new(crate::versions::decode_update(update)?)),
        Kind::UpdateReview(update) => review::decode_update(update)?,
        Kind::SetDegraded(degraded) => Command::SetDegraded(degraded),
        Kind::SetArchiving(archives) => Command::SetArchiving(archives),
        Kind::Archived(archived) => Command::Archived(decode_archived(&archived)?),
        Kind::RecordRegionUse(uses) => Command::RecordRegionUse(crate::region_use::decode_command(uses)?),
        Kind::RecordOwnership(record) => Command::RecordOwnership {
            of: record.of,
            ownership: to_ownership(&record.ownership.ok_or_else(|| missing("an ownership"))?)?,
        },
        Kind::Alert(of) => Command::Alert {
            name: of.name,
            change: alert::decode_change(of.change.ok_or_else(|| missing("an alert change"))?)?,
        },
    })
}

fn decode_resolve(resolve: storage::ResolveStep) -> Result<ResolveStep, Error> {
    use resolve_step::Resolution as Message;
    Ok(ResolveStep {
        session: to_session(&resolve.session)?,
        step: to_step(resolve.step.ok_or_else(|| missing("a step"))?)?,
        dispatch: Dispatch(resolve.dispatch),
        started_at: Timestamp(resolve.started_at),
        report: to_report(resolve.report)?,
        resolution: match resolve.resolution.ok_or_else(|| missing("a resolution"))? {
            Message::Completed(value) => Resolution::Completed(value),
            Message::Failed(failed) => Resolution::Failed {
                failure: to_failure(failed.failure)?,
                random: to_u16(failed.random)?,
                pause: Pause { wait_ms: failed.wait_ms, untried: failed.untried },
            },
            Message::Skipped(_) => Resolution::Skipped,
            Message::Entered(_) => Resolution::Entered,
            Message::Chosen(case) => Resolution::Chosen(case.value.map(to_u16).transpose()?),
            Message::Items(items) => Resolution::Items(items.items),
            Message::Again(again) => Resolution::Again(again),
            Message::Called(called) => {
                Resolution::Called { answer: called.answer, calls: definition::narrow(&called.calls)? }
            }
            Message::Saved(of) => Resolution::Saved {
                after: of.after,
                results: of
                    .results
                    .into_iter()
                    .map(|result| to_saved_result(Some(result)))
                    .collect::<Result<_, _>>()?,
            },
            Message::Child(child) => Resolution::Child(tree::decode_child(*child)?),
            Message::Replied(reply) => Resolution::Replied(Box::new(conversation::decode_reply(*reply)?)),
            Message::Renewed(input) => Resolution::Renewed(input),
            Message::Opened(opening) => Resolution::Opened(waits::decode_opening(*opening)?),
            Message::Waiting(of) => Resolution::Waiting { closed: of.closed },
            Message::Suspended(of) => {
                Resolution::Suspended(TaskWait { name: of.name, signal: of.signal, for_ms: of.for_ms })
            }
        },
    })
}

fn encode_revision(revision: Revision) -> storage::apply_workflow::Revision {
    match revision {
        Revision::New(revision) => storage::apply_workflow::Revision::NewRevision(revision),
        Revision::Copy(revision) => storage::apply_workflow::Revision::CopyRevision(revision),
    }
}

fn decode_revision(revision: storage::apply_workflow::Revision) -> Revision {
    match revision {
        storage::apply_workflow::Revision::NewRevision(revision) => Revision::New(revision),
        storage::apply_workflow::Revision::CopyRevision(revision) => Revision::Copy(revision),
    }
}
