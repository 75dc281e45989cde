//! A value of every kind that is sent. A new command does not compile until it is added here.

use std::{collections::BTreeMap, sync::Arc};

use ids::{
    Digest, Dispatch, Epoch, NodeId, Position, RegionId, ScopeId, Seq, SessionId, ShardId, StartNumber,
    StepId, Timestamp,
};
use machine::{
    Admission, AlertChange, AlertState, Approval, Backoff, Block, Call, Case, Command, Decision, Definition,
    Durability, Failure, FailureClass, History, Idempotency, Node, NodeKind, OnFailure, Outcome,
    OwnershipRow, Pause, Recover, Refusal, Report, Resolution, ResolveStep, Retry, SessionLimits,
    StartSession, TaskWait, TokenDetails, UncleanEnd, Usage, Wait,
};

use crate::{
    admission, chunks,
    events::{cached, events, saved_results},
    imports, memory, schedules,
};

pub(crate) fn session() -> SessionId {
    SessionId::new(RegionId(1), ShardId(2), 0x0102_0304_0506)
}

pub(crate) fn step() -> StepId {
    StepId::new(ScopeId(3), 4)
}

pub(crate) fn failure(class: FailureClass) -> Failure {
    Failure::new(class, "code", "message")
}

pub(crate) fn usage() -> Usage {
    Usage { tokens_in: 5, tokens_out: 6, cost_microusd: 7 }
}

pub(crate) fn report() -> Report {
    let call =
        |failure| Call { provider: "p".into(), model: "m".into(), latency_ms: 8, failure, ..Call::default() };
    Report {
        provider: "p".into(),
        model: "m".into(),
        usage: usage(),
        calls: vec![call(Some(failure(FailureClass::Limit))), call(None)],
        simulated: true,
        token_details: TokenDetails::default(),
        cached: None,
        transcript: None,
        counted_keys: Vec::new(),
    }
}

pub(crate) fn limits() -> SessionLimits {
    SessionLimits {
        steps: 9,
        tokens: 10,
        cost_microusd: 11,
        iterations: 12,
        duration_ms: 13,
        ..SessionLimits::default()
    }
}

pub(crate) fn idempotency() -> Idempotency {
    Idempotency { lock_key: "lock".into(), key: "key".into(), fingerprint: Digest([14; 32]) }
}

pub(crate) fn definition() -> Definition {
    let retry =
        |backoff| Retry { attempts_max: 3, backoff, delay_ms: 15, delay_max_ms: 16, jitter_permille: 17 };
    let kinds = [
        (NodeKind::Work, Backoff::Constant),
        (NodeKind::Task { queue: "q".into() }, Backoff::Linear),
        (NodeKind::Branch { cases: vec![Case { block: 1 }], otherwise: Some(2) }, Backoff::Exponential),
        (NodeKind::Fork { branches: vec![("b".into(), 1)] }, Backoff::Constant),
        (NodeKind::Map { block: 1, parallel: 18, on_failure: OnFailure::Continue }, Backoff::Constant),
        (NodeKind::Map { block: 1, parallel: 1, on_failure: OnFailure::Fail }, Backoff::Constant),
        (
            NodeKind::Loop { block: 1, iterations_max: 19, fail_when_exhausted: true, repairs: false },
            Backoff::Constant,
        ),
        (NodeKind::Wait(Wait::Timer { for_ms: 20 }), Backoff::Constant),
        (NodeKind::Wait(Wait::Signal { name: "s".into(), timeout_ms: 21 }), Backoff::Constant),
        (NodeKind::Wait(Wait::Approval { subject: Some(1), by: None, timeout_ms: 22 }), Backoff::Constant),
    ];
    let node = |(kind, backoff)| Node {
        role: None,
        name: "n".into(),
        block: 0,
        after: vec![1],
        next: vec![2],
        conditional: true,
        retry: retry(backoff),
        recover: Some(Recover { block: 1, attempts_max: 2 }),
        timeout_ms: 23,
        kind,
        spec: "{}".into(),
    };
    Definition {
        hash: Digest([24; 32]),
        name: "w".into(),
        source: "name: w".into(),
        blocks: vec![Block { nodes: vec![0, 1] }],
        nodes: kinds.into_iter().map(node).collect(),
        limits: limits(),
        retention_ms: 25,
        level_min: 0,
    }
}

fn resolve(resolution: Resolution, report: Option<Report>) -> Command {
    Command::ResolveStep(ResolveStep {
        session: session(),
        step: step(),
        dispatch: Dispatch(26),
        started_at: Timestamp(27),
        resolution,
        report: report.map(Box::new),
    })
}

/// Starts a session.
pub(crate) fn start() -> StartSession {
    StartSession {
        version: 0,
        session: session(),
        tenant: "t".into(),
        workflow: "w".into(),
        definition: Digest([24; 32]),
        input: "{}".into(),
        labels: vec![("a".into(), "b".into())],
        limits: limits(),
        durability: Durability::Geo,
        idempotency: Some(idempotency()),
        admission: Admission::default(),
    }
}

fn resolutions() -> [Resolution; 8] {
    [
        Resolution::Completed("1".into()),
        Resolution::Failed {
            failure: failure(FailureClass::Transient),
            random: 28,
            pause: Pause { wait_ms: 29, untried: true },
        },
        Resolution::Skipped,
        Resolution::Entered,
        Resolution::Chosen(Some(1)),
        Resolution::Chosen(None),
        Resolution::Items(vec!["1".into(), "2".into()]),
        Resolution::Again(true),
    ]
}

pub(crate) fn commands() -> Vec<(String, Command)> {
    let decisions = [Decision::Approve, Decision::Edit("2".into()), Decision::Reject { reason: "no".into() }];
    let changes = [
        AlertChange::Breached { hold_ms: 30, value: "31".into() },
        AlertChange::Cleared,
        AlertChange::Notified { state: AlertState::Firing, since: Timestamp(32) },
    ];
    let mut all = vec![
        Command::PutDefinition(Arc::new(definition())),
        Command::ApplyWorkflow {
            tenant: "t".into(),
            name: "w".into(),
            definition: Digest([24; 32]),
            revision: None,
        },
        Command::StartSession(Arc::new(StartSession {
            durability: Durability::Local,
            idempotency: None,
            ..start()
        })),
        Command::StartSession(start().into()),
        Command::Redispatch(vec![(session(), step())]),
        Command::Signal { session: session(), name: "s".into(), payload: "3".into(), id: 33 },
        Command::Cancel { session: session(), reason: "enough".into() },
        Command::Retry { session: session() },
        import(Durability::Local),
        Command::FireTimers,
        Command::CheckDigest { agreed: Some((Position(34), 35)) },
        Command::CheckDigest { agreed: None },
        Command::Finalize { machine_version: 2 },
    ];
    all.extend(resolutions().into_iter().map(|of| resolve(of, Some(report()))));
    all.push(resolve(Resolution::Skipped, None));
    all.extend(decisions.into_iter().map(|decision| Command::Approve {
        session: session(),
        step: Some(step()),
        approval: Approval { decision, by: "t".into(), approver: None, question: None },
    }));
    all.extend(changes.into_iter().map(|change| Command::Alert { name: "a".into(), change }));
    all.push(Command::Suspect { end: end(), steps: vec![(session(), step())] });
    all.push(Command::Unreferenced { definitions: vec![Digest([96; 32])], at: Position(97) });
    all.push(Command::Retry { session: session() }.once(session(), 106, 107));
    all.push(Command::Once { session: session(), id: 108, command: None });
    let token_details = TokenDetails { cached: 102, cache_written: 103, reasoning: 104, estimated: true };
    all.push(resolve(Resolution::Skipped, Some(Report { token_details, ..report() })));
    all.push(Command::PutDefinition(Arc::new(Definition { nodes: vec![agent()], ..definition() })));
    all.push(resolve(Resolution::Called { answer: "{}".into(), calls: vec![0, 1] }, Some(report())));
    all.push(resolve(Resolution::Saved { after: 195, results: saved_results() }, None));
    let wait = TaskWait { name: "nap".into(), signal: Some("wake up".into()), for_ms: 196 };
    all.push(resolve(Resolution::Suspended(wait), None));
    all.push(resolve(Resolution::Renewed("203".into()), None));
    all.push(resolve(Resolution::Skipped, Some(Report { cached: cached(), ..report() })));
    all.extend([Some("t".into()), None].map(|tenant| Command::ClearCache { tenant }));
    all.extend(memory::updates().map(|update| Command::Memory {
        tenant: "t".into(),
        namespace: "n".into(),
        update,
    }));
    let memory = Node { kind: NodeKind::Memory, ..agent() };
    all.push(Command::PutDefinition(Arc::new(Definition { nodes: vec![memory], ..definition() })));
    all.push(import(Durability::Geo));
    all.push(Command::BeginEpoch { owner: 145, epoch: Epoch(146), succession: None });
    all.push(Command::RecordOwnership { of: "o".into(), ownership: ownership() });
    all.extend(schedules::updates().into_iter().map(|update| Command::Schedule {
        tenant: "t".into(),
        name: "s".into(),
        update,
    }));
    all.extend(admission::commands());
    all.push(Command::Delete { session: session() });
    all.extend([true, false].map(Command::SetDegraded));
    all.extend([true, false].map(|is_drained| Command::SetDrained { location: "eu".into(), is_drained }));
    all.extend([machine::Revision::New(305), machine::Revision::Copy(0)].map(|revision| {
        Command::ApplyWorkflow {
            tenant: "t".into(),
            name: "w".into(),
            definition: Digest([24; 32]),
            revision: Some(revision),
        }
    }));
    all.extend([Command::SetArchiving(true), Command::Archived(vec![(Timestamp(306), session())])]);
    all.extend(chunks::chunks().map(Command::PutChunk));
    all.push(resolve(Resolution::Skipped, Some(Report { transcript: Some("{}".into()), ..report() })));
    all.extend(crate::trees::commands(&definition()));
    let call = Node { kind: NodeKind::Call, ..agent() };
    all.push(Command::PutDefinition(Arc::new(Definition { nodes: vec![call], ..definition() })));
    all.extend(imports::commands());
    all.extend(crate::tokens::commands());
    all.extend(crate::names::commands());
    all.extend(crate::state::commands());
    all.extend(crate::spend::commands());
    all.extend(crate::audit::commands());
    all.extend(crate::conversations::commands(session()));
    all.extend(crate::tenants::commands());
    all.extend(crate::ledger::commands());
    all.into_iter().map(|command| (command_name(&command).to_owned(), command)).collect()
}

fn import(durability: Durability) -> Command {
    let history = Arc::new(history());
    Command::ImportSession { session: session(), tenant: "t".into(), history, durability, version: 0 }
}

pub(crate) fn ownership() -> OwnershipRow {
    OwnershipRow { owner: 160, epoch: Epoch(161), begun: Epoch(162), alone: None, is_short: false }
}

fn command_name(command: &Command) -> &'static str {
    match command {
        Command::PutDefinition(_) => "PutDefinition",
        Command::ApplyWorkflow { .. } => "ApplyWorkflow",
        Command::StartSession(_) => "StartSession",
        Command::ClaimKey { .. } => "ClaimKey",
        Command::CountStopped { .. } => "CountStopped",
        Command::ResolveStep(_) => "ResolveStep",
        Command::Redispatch(_) | Command::GiveBack(_) => "Redispatch",
        Command::Suspect { .. } => "Suspect",
        Command::Unreferenced { .. } => "Unreferenced",
        Command::Signal { .. } => "Signal",
        Command::Approve { .. } => "Approve",
        Command::Cancel { .. } => "Cancel",
        Command::Retry { .. } => "Retry",
        Command::Pause { .. } => "Pause",
        Command::Resume(_) => "Resume",
        Command::Correct { .. } => "Correct",
        Command::Import { .. } => "Import",
        Command::Delete { .. } => "Delete",
        Command::SetArchiving(_) => "SetArchiving",
        Command::Archived(_) => "Archived",
        Command::PutChunk(_) => "PutChunk",
        Command::Once { .. } => "Once",
        Command::ImportSession { .. } => "ImportSession",
        Command::FireTimers => "FireTimers",
        Command::CheckDigest { .. } => "CheckDigest",
        Command::Finalize { .. } => "Finalize",
        Command::BeginEpoch { .. } => "BeginEpoch",
        Command::SetDegraded(_) => "SetDegraded",
        Command::SetDrained { .. } => "SetDrained",
        Command::RecordOwnership { .. } => "RecordOwnership",
        Command::LimitQueue { .. } => "LimitQueue",
        Command::Token(_) => "Token",
        Command::Versions(_) => "Versions",
        Command::Review { .. } => "Review",
        Command::Named { .. } => "Named",
        Command::Names(_) => "Names",
        Command::World(_) => "World",
        Command::RecordRegionUse(_) => "RecordRegionUse",
        Command::LimitTenant { .. } => "LimitTenant",
        Command::ResumeTenant { .. } => "ResumeTenant",
        Command::Tenant { .. } => "Tenant",
        Command::Tally => "Tally",
        Command::Audit(_) => "Audit",
        Command::ClearCache { .. } => "ClearCache",
        Command::Memory { .. } => "Memory",
        Command::DeleteConversation { .. } => "DeleteConversation",
        Command::Schedule { .. } => "Schedule",
        Command::Ledger(_) => "Ledger",
        Command::Alert { .. } => "Alert",
    }
}

/// A workflow node of feature level 3.
fn agent() -> Node {
    let tools = vec![("a".into(), 1), ("b".into(), 2)];
    let kind = NodeKind::Agent { tools, turns_max: 114, parallel: 115 };
    let Definition { nodes, .. } = definition();
    Node { kind, ..nodes[0].clone() }
}

pub(crate) fn end() -> UncleanEnd {
    UncleanEnd { node: NodeId(100), start: StartNumber(101) }
}

pub(crate) fn history() -> History {
    History {
        lock: None,
        budgets: Vec::new(),
        origin: session(),
        labels: vec![("a".into(), "b".into())],
        limits: limits(),
        events: events(),
        items: BTreeMap::from([(step(), vec!["7".into()])]),
    }
}

pub(crate) fn outcomes() -> Vec<(String, Outcome)> {
    let refusals = [
        Refusal::UnknownSession(session()),
        Refusal::UnknownDefinition(Digest([24; 32])),
        Refusal::InvalidDefinition,
        Refusal::KeyReused(session()),
        Refusal::IdReused(session()),
        Refusal::Stale { given: Dispatch(95), current: Dispatch(96) },
        Refusal::WrongResolution,
        Refusal::WrongPosition { given: Position(97), expected: Position(98) },
        Refusal::Ended(session()),
        Refusal::NotFailed(session()),
        Refusal::NotAwaitingApproval { waiting: 99 },
        Refusal::TooLarge { what: "input".into(), limit: 100 },
        Refusal::NotReplayable(Seq(101)),
        Refusal::SignalsFull,
        Refusal::Locked(session()),
        Refusal::OtherVersion { key: "k".into(), version: 158 },
        Refusal::NotEnded(session()),
        Refusal::ClaimedBy(RegionId(2)),
        Refusal::NameNotHeld,
        Refusal::NameInUse,
        Refusal::MissingChunk(Digest([24; 32])),
        Refusal::NotCorrectable { step: "a/b".into(), reason: "has completed".into() },
    ];
    let mut all = vec![
        ("Done".to_owned(), Outcome::Done),
        ("Started".to_owned(), Outcome::Started { session: session(), created: true }),
        ("Fired".to_owned(), Outcome::Fired { more: true }),
    ];
    all.extend(refusals.into_iter().chain(crate::trees::refusals()).map(|refusal| {
        let debug = format!("{refusal:?}");
        let name = debug.split([' ', '(']).next().unwrap_or_default().to_owned();
        (format!("Refused {name}"), Outcome::Refused(refusal))
    }));
    all
}
