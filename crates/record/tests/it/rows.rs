//! A row of every kind that is stored. A new one does not compile until it is added here.

use std::sync::Arc;

use ids::{Attempt, Digest, Dispatch, Epoch, Position, ScopeId, Seq, Timestamp};
use machine::{
    Admission, AlertRow, AlertState, Durability, FailureClass, IdempotencyRow, Key, MoveCause, OutputRef,
    PendingRow, Row, ScopeKind, ScopeRow, SessionError, SessionRow, SessionStatus, SessionUsage, ShardRow,
    StepDetail, StepRow, StepStatus, Succession, Tenure, UnreferencedRow, WorkflowRow,
};

use crate::{
    admission, chunks,
    events::{events, newer_events},
    imports, memory, schedules,
    values::{definition, end, failure, idempotency, limits, ownership, session, step, usage},
};

#[expect(clippy::too_many_lines, reason = "a value of every row")]
pub(crate) fn rows() -> Vec<(String, Key, Row)> {
    let session_row = SessionRow {
        keys: None,
        first_approval: None,
        pins: Vec::new(),
        review: None,
        account: machine::ledger::Account::default(),
        stopped: machine::Usage::default(),
        tenant: "t".into(),
        workflow: "w".into(),
        definition: Digest([24; 32]),
        status: SessionStatus::Failed,
        created_at: Timestamp(49),
        updated_at: Timestamp(50),
        ended_at: Some(Timestamp(51)),
        next_seq: Seq(52),
        head: Digest([53; 32]),
        next_scope: ScopeId(54),
        usage: SessionUsage { steps: 55, iterations: 56, models: usage(), ..SessionUsage::default() },
        limits: limits(),
        active: 57,
        waiting: 58,
        buffered_signals: 59,
        error: Some(Box::new(SessionError { step: Some(step()), failure: failure(FailureClass::Permanent) })),
        labels: vec![("a".into(), "b".into())],
        durability: Durability::Local,
        idempotency: Some(idempotency().into()),
        admission: Admission::default(),
        admitted_at: None,
        extended_ms: 0,
        tree: None,
        corrections: None,
    };
    let scope = |kind| ScopeRow { parent: Some(step()), block: 60, kind, open: 61, failed: Some(Seq(62)) };
    let step_row = |status, output, detail| StepRow {
        interrupted: StepDetail::None,
        renewals: 0,
        recovering_since: None,
        status,
        attempt: Attempt(63),
        dispatch: Dispatch(64),
        ready_at: Timestamp(65),
        started_at: Some(Timestamp(66)),
        ended_at: Some(Timestamp(67)),
        remaining: 68,
        output,
        failed: Some(Seq(69)),
        timer: Some(Timestamp(70)),
        detail,
        suspicions: Vec::new(),
        waits: Vec::new(),
    };
    let alert = |state| AlertRow {
        state,
        since: Timestamp(71),
        fired_at: Some(Timestamp(72)),
        resolved_at: Some(Timestamp(73)),
        value: "74".into(),
        notified: true,
    };
    let (id, first) = (session(), ScopeId(75));
    let mut all = vec![
        (
            Key::Shard,
            Row::Shard(Box::new(ShardRow {
                position: Position(76),
                now: Timestamp(77),
                epoch: Epoch(78),
                machine_version: 2,
                ..ShardRow::default()
            })),
        ),
        (Key::Definition(Digest([24; 32])), Row::Definition(Arc::new(definition()))),
        (
            Key::Workflow("t".into(), "w".into()),
            Row::Workflow(Box::new(WorkflowRow {
                definition: Digest([24; 32]),
                version: 79,
                applied_at: Timestamp(80),
                revision: 0,
                earlier: None,
            })),
        ),
        (Key::Item(id, step(), 81), Row::Item("8".into())),
        (
            Key::Pending(id, step()),
            Row::Pending(PendingRow {
                attempt: Attempt(82),
                dispatch: Dispatch(83),
                work: true,
                external: true,
            }),
        ),
        (
            Key::Idempotency("t".into(), "lock".into(), "key".into()),
            Row::Idempotency(Box::new(IdempotencyRow { session: id, fingerprint: Digest([14; 32]) })),
        ),
        (Key::ByTenant("t".into(), 84, id), Row::Present),
    ];
    let statuses = [
        SessionStatus::Running,
        SessionStatus::Waiting,
        SessionStatus::Completed,
        SessionStatus::Failed,
        SessionStatus::Canceled,
    ];
    all.extend(statuses.into_iter().map(|status| {
        (Key::Session(id), Row::Session(Arc::new(SessionRow { status, ..session_row.clone() })))
    }));
    let kinds = [
        ScopeKind::Root,
        ScopeKind::Case,
        ScopeKind::Branch(1),
        ScopeKind::Item(2),
        ScopeKind::Iteration(3),
        ScopeKind::Recovery(4),
    ];
    all.extend(kinds.into_iter().map(|kind| (Key::Scope(id, first), Row::Scope(scope(kind)))));
    let steps = [
        (StepStatus::Blocked, OutputRef::None, StepDetail::None),
        (StepStatus::Ready, OutputRef::Event(Seq(85)), StepDetail::None),
        (StepStatus::Backoff, OutputRef::Scope(first), StepDetail::None),
        (StepStatus::Waiting, OutputRef::Branches { first }, StepDetail::None),
        (
            StepStatus::Running,
            OutputRef::Items { first, count: 86 },
            StepDetail::Scopes { first, count: 87, started: 88, open: 89, failed: 90 },
        ),
        (
            StepStatus::Completed,
            OutputRef::None,
            StepDetail::Iteration { iteration: 91, scope: first, previous: Some(ScopeId(92)) },
        ),
        (StepStatus::Skipped, OutputRef::None, StepDetail::Recovery { recovery: 93, scope: first }),
        (StepStatus::Failed, OutputRef::None, StepDetail::None),
        (StepStatus::Canceled, OutputRef::None, StepDetail::None),
    ];
    all.extend(steps.into_iter().map(|(status, output, detail)| {
        (Key::Step(id, step()), Row::Step(Box::new(step_row(status, output, detail))))
    }));
    let states = [AlertState::Pending, AlertState::Firing, AlertState::Resolved];
    all.extend(states.into_iter().map(|state| (Key::Alert("a".into()), Row::Alert(Box::new(alert(state))))));
    all.extend(
        events()
            .into_iter()
            .map(|event| (Key::Event(id, event.seq), Row::Event(Arc::new(event), Digest([94; 32])))),
    );
    let suspected = StepRow {
        suspicions: vec![end(), end()],
        ..step_row(StepStatus::Ready, OutputRef::None, StepDetail::None)
    };
    all.push((Key::Step(id, step()), Row::Step(Box::new(suspected))));
    all.extend(
        newer_events()
            .into_iter()
            .map(|event| (Key::Event(id, event.seq), Row::Event(Arc::new(event), Digest([95; 32])))),
    );
    let detail =
        StepDetail::Turn { turn: 116, answered: Seq(117), first, count: 118, started: 119, open: 120 };
    let turn = step_row(StepStatus::Running, OutputRef::None, detail);
    all.push((Key::Step(id, step()), Row::Step(Box::new(turn))));
    let detail = StepDetail::Saved { results: 197, bytes: 198, last: Seq(199) };
    let suspended = step_row(StepStatus::Waiting, OutputRef::None, detail);
    all.push((Key::Step(id, step()), Row::Step(Box::new(suspended))));
    all.push((Key::Scope(id, first), Row::Scope(scope(ScopeKind::Call { turn: 121, place: 122 }))));
    let unreferenced = UnreferencedRow { since: Position(98) };
    all.push((Key::Unreferenced(Digest([96; 32])), Row::Unreferenced(unreferenced)));
    all.push((Key::CacheCleared("t".into()), Row::CacheCleared(Position(125))));
    all.push((Key::Ownership("o".into()), Row::Ownership(Box::new(ownership()))));
    let alone = machine::OwnershipRow { alone: Some(163), is_short: true, ..ownership() };
    all.push((Key::Ownership("p".into()), Row::Ownership(Box::new(alone))));
    all.push((
        Key::Shard,
        Row::Shard(Box::new(ShardRow { degraded: true, limited_at: Position(202), ..ShardRow::default() })),
    ));
    let aged = ShardRow {
        origin: 301,
        founded_at: Timestamp(302),
        first_start_at: Timestamp(303),
        ..ShardRow::default()
    };
    all.push((Key::Shard, Row::Shard(Box::new(aged))));
    all.push((Key::Shard, Row::Shard(Box::new(ShardRow { archives: true, ..ShardRow::default() }))));
    let revised = WorkflowRow {
        definition: Digest([24; 32]),
        version: 1,
        applied_at: Timestamp(80),
        revision: 304,
        earlier: None,
    };
    all.push((Key::Workflow("t".into(), "w".into()), Row::Workflow(Box::new(revised.clone()))));
    all.extend(memory::rows());
    all.extend(schedules::rows());
    all.extend(admission::rows(&session_row));
    all.extend(chunks::rows(session(), &session_row));
    all.extend(crate::trees::rows(
        &session_row,
        &step_row(StepStatus::Waiting, OutputRef::None, StepDetail::None),
    ));
    all.extend(imports::rows(&session_row));
    all.extend(crate::tokens::rows());
    all.extend(crate::names::rows());
    all.extend(crate::state::rows());
    all.extend(crate::spend::rows());
    all.extend(crate::audit::rows());
    all.extend(crate::conversations::rows(session()));
    all.extend(crate::tenants::rows(session()));
    all.push((Key::ByTenant("t".into(), 84, id), Row::Sketch(machine::Sketch(701))));
    let earlier =
        machine::WorkflowVersion { definition: Digest([70; 32]), version: 702, applied_at: Timestamp(703) };
    let versioned = WorkflowRow { earlier: Some([earlier].into()), ..revised };
    all.push((Key::Workflow("t".into(), "w".into()), Row::Workflow(Box::new(versioned))));
    let tenures =
        [MoveCause::Unknown, MoveCause::Handover, MoveCause::Forced, MoveCause::Failover].map(|cause| {
            let succession = Succession { location: "eu".into(), cause };
            Tenure { since: Timestamp(704), epoch: Epoch(705), owner: 706, succession, drained: Vec::new() }
        });
    all.push((Key::Tenures, Row::Tenures(tenures.into())));
    all.extend(crate::ledger::rows(
        &session_row,
        step_row(StepStatus::Running, OutputRef::None, StepDetail::None),
    ));
    let named = |(key, row): (Key, Row)| {
        let name = match &row {
            Row::Shard(_) => "Shard".to_owned(),
            Row::Definition(_) => "Definition".to_owned(),
            Row::Workflow(_) => "Workflow".to_owned(),
            Row::Session(row) => format!("Session {}", row.status.name()),
            Row::Scope(row) => format!("Scope {:?}", row.kind),
            Row::Step(row) => format!("Step {}", row.status.name()),
            Row::Item(_) => "Item".to_owned(),
            Row::Event(event, _) => format!("Event {}", event.data.kind()),
            Row::Sketch(_) => "Sketch".to_owned(),
            Row::Pending(_) => "Pending".to_owned(),
            Row::Idempotency(_) => "Idempotency".to_owned(),
            Row::Alert(row) => format!("Alert {:?}", row.state),
            Row::Unreferenced(_) => "Unreferenced".to_owned(),
            Row::CacheCleared(_) => "CacheCleared".to_owned(),
            Row::NamespaceName(_) => "NamespaceName".to_owned(),
            Row::Namespace(_) => "Namespace".to_owned(),
            Row::Memory(_) => "Memory".to_owned(),
            Row::MemoryChange(_) => "MemoryChange".to_owned(),
            Row::MemoryUsage(_) => "MemoryUsage".to_owned(),
            Row::Ownership(_) => "Ownership".to_owned(),
            Row::RegionUse(_) => "RegionUse".to_owned(),
            Row::Versions(_) => "Versions".to_owned(),
            Row::KeySpend(_) => "KeySpend".to_owned(),
            Row::Tenures(_) => "Tenures".to_owned(),
            Row::Schedule(_) => "Schedule".to_owned(),
            Row::Queued(_) => "Queued".to_owned(),
            Row::Lock(_) => "Lock".to_owned(),
            Row::QueueLimit(_) => "QueueLimit".to_owned(),
            Row::Conversation(_) => "Conversation".to_owned(),
            Row::Exchange(_) => "Exchange".to_owned(),
            Row::Token(_) => "Token".to_owned(),
            Row::AuditHead(_) => "AuditHead".to_owned(),
            Row::AuditSent(_) => "AuditSent".to_owned(),
            Row::Audit(_) => "Audit".to_owned(),
            Row::Holding(_) => "Holding".to_owned(),
            Row::Chunk(_) => "Chunk".to_owned(),
            Row::ChunkHolders(_) => "ChunkHolders".to_owned(),
            Row::Import(_) => "Import".to_owned(),
            Row::TenantBudget(_) => "TenantBudget".to_owned(),
            Row::Spend(_) => "Spend".to_owned(),
            Row::LedgerHead(_) => "LedgerHead".to_owned(),
            Row::LedgerSource(_) => "LedgerSource".to_owned(),
            Row::Cell(_) => "Cell".to_owned(),
            Row::Outage(..) => "Outage".to_owned(),
            Row::BilledCall(_) => "BilledCall".to_owned(),
            Row::Tenant(_) => "Tenant".to_owned(),
            Row::Tally(_) => "Tally".to_owned(),
            Row::TallyCursor(_) => "TallyCursor".to_owned(),
            Row::World(_) => "World".to_owned(),
            Row::Marker(_) => "Marker".to_owned(),
            Row::Pointer(_) => "Pointer".to_owned(),
            Row::Directory(_) => "Directory".to_owned(),
            Row::Present => "Present".to_owned(),
        };
        (name, key, row)
    };
    all.into_iter().map(named).collect()
}
