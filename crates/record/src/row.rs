//! Rows of the state database.

use std::sync::Arc;

use ids::{Attempt, Dispatch, Epoch, NamespaceId, Position, ScopeId, Seq, Timestamp};
use machine::{
    IdempotencyRow, Key, MemoryChangeRow, PendingRow, QueueLimit, Row, SessionError, SessionRow,
    SessionStatus, SessionUsage, ShardRow, UnreferencedRow, WorkflowRow, WorkflowVersion,
};
use prost::Message;

use super::{
    admission, alert, audit, chunk,
    common::{
        self, digest, durability, failure, idempotency, labels, limits, optional_u128, session, step,
        to_digest, to_durability, to_failure, to_idempotency, to_labels, to_limits, to_optional_u128,
        to_ownership, to_session, to_step_option, to_usage, usage,
    },
    conversation, definition, event, import, ledger, memory, missing, schedule, spend, steps, tenant, tenure,
    token, tree,
};
use proto::{
    envelope::{self, Error, Kind},
    storage::{self, Empty},
};

pub(super) fn encode(row: &Row, out: &mut Vec<u8>) {
    match row {
        Row::Shard(row) => seal(
            out,
            &storage::ShardRow {
                position: row.position.0,
                now: row.now.0,
                epoch: row.epoch.0,
                machine_version: row.machine_version,
                namespaces: row.namespaces,
                begin: row.begin.0,
                chain: optional_u128(row.chain),
                owner: optional_u128(row.owner),
                degraded: row.degraded,
                limited_at: row.limited_at.0,
                origin: optional_u128(row.origin),
                founded_at: row.founded_at.0,
                first_start_at: row.first_start_at.0,
                archives: row.archives,
                conversations: row.conversations,
                imports: row.imports,
                chunks: row.chunks,
                chunk_bytes: row.chunk_bytes,
                restores: row.restores,
            },
        ),
        Row::Definition(row) => seal(out, &definition::encode(row)),
        Row::Workflow(row) => seal(out, &encode_workflow(row)),
        Row::Session(row) => seal(out, &encode_session(row)),
        Row::Scope(row) => seal(out, &steps::encode_scope(row)),
        Row::Step(row) => seal(out, &steps::encode_step(row)),
        Row::Item(value) => seal(out, &storage::Items { items: vec![value.clone()] }),
        Row::Event(row, hash) => seal(out, &event::encode(row, *hash)),
        Row::Pending(row) => seal(
            out,
            &storage::PendingRow {
                attempt: row.attempt.0,
                dispatch: row.dispatch.0,
                work: row.work,
                external: row.external,
            },
        ),
        Row::Idempotency(row) => seal(
            out,
            &storage::IdempotencyRow { session: session(row.session), fingerprint: digest(row.fingerprint) },
        ),
        Row::Sketch(sketch) => seal(out, &storage::SketchRow { bits: optional_u128(sketch.0) }),
        Row::Alert(row) => seal(out, &alert::encode_row(row)),
        Row::Unreferenced(row) => seal(out, &storage::UnreferencedRow { since: row.since.0 }),
        Row::QueueLimit(limit) => {
            seal(out, &storage::QueueLimitRow { limit: limit.tasks, per_ms: limit.per_ms })
        }
        Row::CacheCleared(at) => seal(out, &storage::CacheClearedRow { at: at.0 }),
        Row::NamespaceName(id) => seal(out, &storage::NamespaceNameRow { id: id.0 }),
        Row::Namespace(row) => seal(out, &memory::encode_namespace(row)),
        Row::Memory(row) => seal(out, &memory::encode_row(row)),
        Row::MemoryChange(row) => {
            seal(out, &storage::MemoryChangeRow { key: row.key.clone(), removed: row.removed });
        }
        Row::MemoryUsage(row) => seal(out, &memory::encode_usage(row)),
        Row::Ownership(row) => seal(out, &common::ownership(**row)),
        Row::RegionUse(regions) => seal(out, &crate::region_use::encode_row(regions)),
        Row::Versions(known) => seal(out, &crate::versions::encode_row(known)),
        Row::Tenures(tenures) => seal(out, &tenure::encode_row(tenures)),
        Row::Schedule(row) => seal(out, &schedule::encode_row(row)),
        Row::Queued(row) => seal(out, &admission::encode_queued(*row)),
        Row::Lock(row) => seal(out, &admission::encode_lock(**row)),
        Row::Conversation(row) => seal(out, &conversation::encode_row(row)),
        Row::Exchange(row) => seal(out, &conversation::encode_exchange_row(row)),
        Row::Token(row) => seal(out, &token::encode_row(row)),
        Row::AuditHead(head) => seal(out, &audit::encode_head(head)),
        Row::AuditSent(cursor) => seal(out, &audit::encode_cursor(cursor)),
        Row::Audit(row) => seal(out, &audit::encode_row(row)),
        Row::Holding(bytes) => seal(out, &storage::HoldingRow { bytes: *bytes }),
        Row::Chunk(row) => seal(out, &chunk::encode(row)),
        Row::ChunkHolders(row) => seal(out, &chunk::encode_holders(row)),
        Row::Import(row) => seal(out, &import::encode_row(row)),
        Row::TenantBudget(budget) => seal(out, &spend::encode_budget(*budget)),
        Row::Spend(spent) => seal(out, &usage(*spent)),
        Row::KeySpend(row) => seal(out, &crate::key_budget::encode_row(row)),
        Row::LedgerHead(head) => seal(out, &ledger::encode_head(head)),
        Row::LedgerSource(row) => seal(out, &ledger::encode_source(*row)),
        Row::Cell(row) => seal(out, &ledger::encode_cell_row(row)),
        Row::Outage(from, counts) => seal(out, &storage::OutageRow { began_at: from.0, counts: *counts }),
        Row::BilledCall(row) => seal(out, &ledger::encode_call(row)),
        Row::Tenant(row) => seal(out, &tenant::encode_row(row)),
        Row::Tally(tally) => seal(out, &tenant::encode_tally(*tally)),
        Row::TallyCursor(cursor) => seal(out, &tenant::encode_cursor(cursor)),
        Row::World(row) => out.extend_from_slice(&super::world::encode_row(row)),
        Row::Marker(marker) => seal(out, &super::names::encode_marker(marker)),
        Row::Pointer(pointer) => seal(out, &super::names::encode_pointer(*pointer)),
        Row::Directory(stamp) => seal(out, &super::names::encode_stamp(**stamp)),
        Row::Present => seal(out, &Empty {}),
    }
}

#[expect(clippy::too_many_lines, reason = "an arm for every table")]
pub(super) fn decode(key: &Key, bytes: &[u8]) -> Result<Row, Error> {
    Ok(match key {
        Key::Shard => Row::Shard(Box::new(decode_shard(&unseal(bytes)?)?)),
        Key::Definition(_) => Row::Definition(Arc::new(definition::decode(unseal(bytes)?)?)),
        Key::Workflow(..) => Row::Workflow(Box::new(decode_workflow(&unseal(bytes)?)?)),
        Key::Session(_) => Row::Session(Arc::new(decode_session(unseal(bytes)?)?)),
        Key::Scope(..) => Row::Scope(steps::decode_scope(&unseal(bytes)?)?),
        Key::Step(..) => Row::Step(Box::new(steps::decode_step(&unseal(bytes)?)?)),
        Key::Item(..) => {
            let items: storage::Items = unseal(bytes)?;
            Row::Item(items.items.into_iter().next().ok_or_else(|| missing("an item"))?)
        }
        Key::Event(..) => {
            let (event, hash) = event::decode(unseal(bytes)?)?;
            Row::Event(Arc::new(event), hash)
        }
        Key::Pending(..) => {
            let row: storage::PendingRow = unseal(bytes)?;
            Row::Pending(PendingRow {
                attempt: Attempt(row.attempt),
                dispatch: Dispatch(row.dispatch),
                work: row.work,
                external: row.external,
            })
        }
        Key::Idempotency(..) => {
            let row: storage::IdempotencyRow = unseal(bytes)?;
            Row::Idempotency(Box::new(IdempotencyRow {
                session: to_session(&row.session)?,
                fingerprint: to_digest(&row.fingerprint)?,
            }))
        }
        Key::ByTenant(..) => match to_optional_u128(&unseal::<storage::SketchRow>(bytes)?.bits)? {
            0 => Row::Present,
            bits => Row::Sketch(machine::Sketch(bits)),
        },
        Key::Alert(_) => Row::Alert(Box::new(alert::decode_row(unseal(bytes)?)?)),
        Key::Unreferenced(_) => {
            let row: storage::UnreferencedRow = unseal(bytes)?;
            Row::Unreferenced(UnreferencedRow { since: Position(row.since) })
        }
        Key::QueueLimit(..) => {
            let row: storage::QueueLimitRow = unseal(bytes)?;
            Row::QueueLimit(QueueLimit { tasks: row.limit, per_ms: row.per_ms })
        }
        Key::CacheCleared(_) => {
            let row: storage::CacheClearedRow = unseal(bytes)?;
            Row::CacheCleared(Position(row.at))
        }
        Key::NamespaceName(..) => {
            let row: storage::NamespaceNameRow = unseal(bytes)?;
            Row::NamespaceName(NamespaceId(row.id))
        }
        Key::Namespace(_) => Row::Namespace(Box::new(memory::decode_namespace(unseal(bytes)?)?)),
        Key::Memory(..) => Row::Memory(Box::new(memory::decode_row(unseal(bytes)?)?)),
        Key::MemoryChange(..) => {
            let row: storage::MemoryChangeRow = unseal(bytes)?;
            Row::MemoryChange(MemoryChangeRow { key: row.key, removed: row.removed })
        }
        Key::MemoryUsage(..) => Row::MemoryUsage(memory::decode_usage(unseal(bytes)?)),
        Key::Ownership(_) => Row::Ownership(Box::new(to_ownership(&unseal(bytes)?)?)),
        Key::RegionUse(..) => Row::RegionUse(crate::region_use::decode_row(unseal(bytes)?)?),
        Key::Versions(_) => Row::Versions(crate::versions::decode_row(unseal(bytes)?)),
        Key::Tenures => Row::Tenures(tenure::decode_row(unseal(bytes)?)?),
        Key::Schedule(..) => Row::Schedule(Box::new(schedule::decode_row(unseal(bytes)?)?)),
        Key::Queued(_) => Row::Queued(admission::decode_queued(unseal(bytes)?)),
        Key::Lock(..) => Row::Lock(Box::new(admission::decode_lock(&unseal(bytes)?)?)),
        Key::Conversation(..) => Row::Conversation(Box::new(conversation::decode_row(&unseal(bytes)?)?)),
        Key::Exchange(..) => Row::Exchange(Box::new(conversation::decode_exchange_row(unseal(bytes)?)?)),
        Key::Token(_) => Row::Token(Box::new(token::decode_row(unseal(bytes)?)?)),
        Key::AuditHead => Row::AuditHead(Box::new(audit::decode_head(unseal(bytes)?)?)),
        Key::AuditSent => Row::AuditSent(Box::new(audit::decode_cursor(unseal(bytes)?)?)),
        Key::Audit(_) => Row::Audit(Box::new(audit::decode_row(unseal(bytes)?)?)),
        Key::Holding(..) => Row::Holding(unseal::<storage::HoldingRow>(bytes)?.bytes),
        Key::Chunk(_) => Row::Chunk(chunk::decode(unseal(bytes)?)?),
        Key::ChunkHolders(_) => Row::ChunkHolders(chunk::decode_holders(unseal(bytes)?)),
        Key::Import(_) => Row::Import(Box::new(import::decode_row(unseal(bytes)?)?)),
        Key::TenantBudget(_) => Row::TenantBudget(spend::decode_budget(unseal(bytes)?)),
        Key::Spend(..) => Row::Spend(to_usage(Some(unseal(bytes)?))),
        Key::KeySpend(..) => Row::KeySpend(Box::new(crate::key_budget::decode_row(unseal(bytes)?))),
        Key::LedgerHead => Row::LedgerHead(Arc::new(ledger::decode_head(unseal(bytes)?)?)),
        Key::LedgerSource(_) => Row::LedgerSource(ledger::decode_source(unseal(bytes)?)),
        Key::OpenCell(..) | Key::Cell(..) => Row::Cell(Arc::new(ledger::decode_cell_row(unseal(bytes)?)?)),
        Key::Outage(_) => {
            let storage::OutageRow { began_at, counts } = unseal(bytes)?;
            Row::Outage(Timestamp(began_at), counts)
        }
        Key::BilledCall(..) => Row::BilledCall(Box::new(ledger::decode_call(unseal(bytes)?)?)),
        Key::Tenant(_) => Row::Tenant(Box::new(tenant::decode_row(unseal(bytes)?)?)),
        Key::Tally(_) => Row::Tally(tenant::decode_tally(unseal(bytes)?)),
        Key::TallyCursor => Row::TallyCursor(Box::new(tenant::decode_cursor(unseal(bytes)?)?)),
        Key::World(key) => super::world::decode_row(key, bytes)?.into(),
        Key::Marker(_) => Row::Marker(Box::new(super::names::decode_marker(unseal(bytes)?))),
        Key::Pointer(_) => Row::Pointer(super::names::decode_pointer(unseal(bytes)?)?),
        Key::Directory(_) => Row::Directory(Box::new(super::names::decode_stamp(&unseal(bytes)?)?)),
        Key::Staged(_, inner) => decode(inner, bytes)?,
        Key::Listener(..)
        | Key::AuditId(_)
        | Key::MarkerReview(..)
        | Key::ChunkTimer(..)
        | Key::ConversationTimer(..)
        | Key::IdempotencyTimer(..)
        | Key::Signal(..)
        | Key::SignalId(..)
        | Key::Timer(..)
        | Key::MemoryRequest(..)
        | Key::MemoryTimer(..)
        | Key::ScheduleSlot(..)
        | Key::LockPlace(..)
        | Key::TenantToken(..)
        | Key::Expired(..)
        | Key::TenantPause(..)
        | Key::KeyPause(_)
        | Key::KeySpendTimer(..)
        | Key::Pinned(..)
        | Key::InboxCursor(..)
        | Key::Inbox(..) => {
            unseal::<Empty>(bytes)?;
            Row::Present
        }
    })
}

fn encode_workflow(row: &WorkflowRow) -> storage::WorkflowRow {
    let encode = |WorkflowVersion { definition, version, applied_at }| storage::WorkflowVersion {
        definition: digest(definition),
        version,
        applied_at: applied_at.0,
    };
    storage::WorkflowRow {
        definition: digest(row.definition),
        version: row.version,
        applied_at: row.applied_at.0,
        revision: row.revision,
        earlier: row.versions().skip(1).map(encode).collect(),
    }
}

fn decode_workflow(row: &storage::WorkflowRow) -> Result<WorkflowRow, Error> {
    let decode = |earlier: &storage::WorkflowVersion| {
        let (version, applied_at) = (earlier.version, Timestamp(earlier.applied_at));
        Ok(WorkflowVersion { definition: to_digest(&earlier.definition)?, version, applied_at })
    };
    let earlier: Arc<[_]> = row.earlier.iter().map(decode).collect::<Result<_, Error>>()?;
    Ok(WorkflowRow {
        definition: to_digest(&row.definition)?,
        version: row.version,
        applied_at: Timestamp(row.applied_at),
        revision: row.revision,
        earlier: Some(earlier).filter(|earlier| !earlier.is_empty()),
    })
}

fn decode_shard(row: &storage::ShardRow) -> Result<ShardRow, Error> {
    Ok(ShardRow {
        position: Position(row.position),
        now: Timestamp(row.now),
        epoch: Epoch(row.epoch),
        machine_version: row.machine_version,
        namespaces: row.namespaces,
        begin: Position(row.begin),
        chain: to_optional_u128(&row.chain)?,
        owner: to_optional_u128(&row.owner)?,
        degraded: row.degraded,
        limited_at: Position(row.limited_at),
        origin: to_optional_u128(&row.origin)?,
        founded_at: Timestamp(row.founded_at),
        first_start_at: Timestamp(row.first_start_at),
        archives: row.archives,
        conversations: row.conversations,
        imports: row.imports,
        chunks: row.chunks,
        chunk_bytes: row.chunk_bytes,
        restores: row.restores,
    })
}

fn seal(out: &mut Vec<u8>, message: &impl Message) {
    envelope::append(out, Kind::Row, message);
}

fn unseal<M: Message + Default>(bytes: &[u8]) -> Result<M, Error> {
    envelope::unseal(Kind::Row, bytes)
}

fn encode_session(row: &SessionRow) -> storage::SessionRow {
    storage::SessionRow {
        tenant: row.tenant.clone(),
        workflow: row.workflow.clone(),
        definition: digest(row.definition),
        status: match row.status {
            SessionStatus::Running => 0,
            SessionStatus::Waiting => 1,
            SessionStatus::Completed => 2,
            SessionStatus::Failed => 3,
            SessionStatus::Canceled => 4,
            SessionStatus::Queued => 5,
        },
        created_at: row.created_at.0,
        updated_at: row.updated_at.0,
        ended_at: row.ended_at.map(|at| at.0),
        next_seq: row.next_seq.0,
        head: digest(row.head),
        next_scope: row.next_scope.0,
        spent_steps: row.usage.steps,
        spent_iterations: row.usage.iterations,
        stored_bytes: row.usage.bytes,
        held_chunks: row.usage.chunks,
        spent_usage: Some(usage(row.usage.models)),
        limits: Some(limits(&row.limits)),
        active: row.active,
        waiting: row.waiting,
        buffered_signals: row.buffered_signals,
        error: row.error.as_ref().map(|error| storage::SessionError {
            step: error.step.map(step),
            failure: Some(failure(&error.failure)),
        }),
        labels: labels(&row.labels),
        durability: durability(row.durability),
        idempotency: row.idempotency.as_deref().map(idempotency),
        admission: admission::encode(&row.admission),
        corrections: row.corrections.as_deref().map(import::encode_corrections),
        admitted_at: row.admitted_at.map(|at| at.0),
        extended_ms: row.extended_ms,
        tree: row.tree.as_deref().map(tree::encode),
        keys: row.keys.as_deref().map(tree::encode_keys),
        first_approval: row.first_approval.map(|(first, _)| step(first)),
        first_approval_dispatch: row.first_approval.map_or(0, |(_, dispatch)| dispatch.0),
        stopped: (row.stopped != machine::Usage::default()).then(|| usage(row.stopped)),
        account: ledger::encode_account(&row.account),
        pins: row.pins.iter().map(crate::versions::encode_pin).collect(),
        review: row.review.as_deref().map(crate::review::encode),
    }
}

fn decode_session(row: storage::SessionRow) -> Result<SessionRow, Error> {
    let error = row.error.map(|error| {
        Ok::<_, Error>(SessionError {
            step: to_step_option(error.step)?,
            failure: to_failure(error.failure)?,
        })
    });
    Ok(SessionRow {
        tenant: row.tenant,
        workflow: row.workflow,
        definition: to_digest(&row.definition)?,
        status: match row.status {
            0 => SessionStatus::Running,
            1 => SessionStatus::Waiting,
            2 => SessionStatus::Completed,
            3 => SessionStatus::Failed,
            4 => SessionStatus::Canceled,
            5 => SessionStatus::Queued,
            _ => return Err(missing("a session's status")),
        },
        created_at: Timestamp(row.created_at),
        updated_at: Timestamp(row.updated_at),
        ended_at: row.ended_at.map(Timestamp),
        next_seq: Seq(row.next_seq),
        head: to_digest(&row.head)?,
        next_scope: ScopeId(row.next_scope),
        usage: SessionUsage {
            steps: row.spent_steps,
            iterations: row.spent_iterations,
            models: to_usage(row.spent_usage),
            bytes: row.stored_bytes,
            chunks: row.held_chunks,
        },
        limits: to_limits(row.limits),
        active: row.active,
        waiting: row.waiting,
        buffered_signals: row.buffered_signals,
        error: error.transpose()?.map(Box::new),
        labels: to_labels(row.labels),
        durability: to_durability(row.durability)?,
        idempotency: to_idempotency(row.idempotency)?.map(Arc::new),
        admission: admission::decode(row.admission)?,
        corrections: row.corrections.map(import::decode_corrections).transpose()?,
        admitted_at: row.admitted_at.map(Timestamp),
        extended_ms: row.extended_ms,
        tree: row.tree.map(|tree| tree::decode(*tree)).transpose()?,
        keys: row.keys.as_ref().map(tree::decode_keys).transpose()?,
        first_approval: to_step_option(row.first_approval)?
            .map(|first| (first, Dispatch(row.first_approval_dispatch))),
        stopped: to_usage(row.stopped),
        pins: row.pins.into_iter().map(crate::versions::decode_pin).collect(),
        review: row.review.map(|review| crate::review::decode(*review)).transpose()?.map(Arc::new),
        account: row.account.map(ledger::decode_account).unwrap_or_default(),
    })
}
