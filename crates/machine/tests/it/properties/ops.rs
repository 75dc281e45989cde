//! Random operations, which become commands once the state is known.

use ids::{RegionId, SessionId, ShardId, Timestamp};
use machine::{
    Admission, Chunk, Command, ConversationRow, Exchange, IfLocked, Lock, MemoryPolicy, MemoryRequest,
    MemoryUpdate, NewMemory, Priority, Reply, Resolution, Value, conversation_lock, split_value,
};
use proptest::prelude::*;

/// The name of the only conversation.
pub(super) const CONVERSATION: &str = "c";

#[derive(Debug, Clone)]
pub(super) enum Op {
    /// Session, workflow, idempotency key (0 means none), and when it may begin.
    Start(u8, usize, u8, u8),
    /// Resolves the n-th piece of pending work, with the current fencing token or a `stale` one.
    Resolve {
        nth: usize,
        how: u8,
        stale: bool,
    },
    Redispatch(usize),
    Suspect(usize, u8),
    Signal(u8, u8),
    Approve(u8, u8),
    Cancel(u8),
    Retry(u8),
    Delete(u8),
    /// Session, key, and the request made under the key: a decision or a signal.
    Once(u8, u8, u8),
    Alert(u8, u8),
    /// Namespace, record, and how to update it.
    Memory(u8, u8, u8),
    /// Schedule, how to update it, and the session that a slot starts.
    Schedule(u8, u8, u8),
    Put(usize),
    /// Stores the chunk of a value of [`chunked`].
    Chunk(u8),
    /// Names the present conversation, or the one before it.
    DeleteConversation {
        stale: bool,
    },
    /// Scans for unreferenced definitions.
    Scan,
    /// Submits the result of the last scan, which may be outdated.
    Unreferenced,
    Advance(u16),
    Tick,
}

pub(super) fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        2 => (0u8..6, 0usize..6, 0u8..4, 0u8..20)
            .prop_map(|(id, workflow, key, admission)| Op::Start(id, workflow, key, admission)),
        12 => (0usize..20, any::<u8>(), prop::bool::weighted(0.1))
            .prop_map(|(nth, how, stale)| Op::Resolve { nth, how, stale }),
        1 => (0usize..20).prop_map(Op::Redispatch),
        1 => (0usize..20, 0u8..4).prop_map(|(nth, end)| Op::Suspect(nth, end)),
        2 => (0u8..6, 0u8..8).prop_map(|(id, signal)| Op::Signal(id, signal)),
        2 => (0u8..6, 0u8..3).prop_map(|(id, decision)| Op::Approve(id, decision)),
        1 => (0u8..6).prop_map(Op::Cancel),
        1 => (0u8..6).prop_map(Op::Retry),
        1 => (0u8..6).prop_map(Op::Delete),
        1 => (0u8..6, 0u8..2, 0u8..4).prop_map(|(id, key, signal)| Op::Once(id, key, signal)),
        1 => (0u8..3, 0u8..3).prop_map(|(alert, change)| Op::Alert(alert, change)),
        2 => (0u8..2, 0u8..4, 0u8..12).prop_map(|(namespace, record, how)| Op::Memory(namespace, record, how)),
        2 => (0u8..2, 0u8..12, 0u8..6).prop_map(|(name, how, id)| Op::Schedule(name, how, id)),
        1 => (0usize..6).prop_map(Op::Put),
        2 => (0u8..2).prop_map(Op::Chunk),
        1 => any::<bool>().prop_map(|stale| Op::DeleteConversation { stale }),
        1 => Just(Op::Scan),
        1 => Just(Op::Unreferenced),
        2 => Just(Op::Tick),
        3 => (1u16..2000).prop_map(Op::Advance),
    ]
}

/// Some sessions may begin at once. The others share two locks or a conversation, or are delayed, or both.
pub(super) fn admission(now: Timestamp, how: u8) -> Admission {
    let if_locked = match how {
        1 => IfLocked::Refuse,
        4 | 6 => IfLocked::Replace,
        5 | 7 => IfLocked::ReplaceQueued,
        _ => IfLocked::Wait,
    };
    let hold_ms = if how % 4 == 2 { 700 } else { 0 };
    let lock = |key: &str| Lock { key: key.into(), limit: 1 + u32::from(how % 3), if_locked, hold_ms };
    Admission {
        priority: Priority::ALL[usize::from(how % 5)],
        not_before: (how % 4 == 3).then(|| now.plus_millis(u64::from(how) * 50)),
        delay_ms: if how % 7 == 5 { u64::from(how) * 40 } else { 0 },
        lock: match how {
            0..6 => Some(lock("a")),
            6..8 => Some(lock("b")),
            15.. => Some(lock(&conversation_lock(CONVERSATION))),
            _ => None,
        },
        fairness_key: String::new(),
        budgets: Vec::new(),
        trial: None,
        fairness_weight: None,
    }
}

pub(super) fn session(id: u8) -> SessionId {
    SessionId::new(RegionId(0), ShardId(0), id.into())
}

pub(super) fn memory_update(request: u128, record: u8, how: u8) -> MemoryUpdate {
    // One in three repeats an earlier request.
    let id = if how.is_multiple_of(3) { request } else { u128::from(how) << 8 | u128::from(record) };
    let request = MemoryRequest { id, repeatable_ms: u64::from(how) * 300 };
    match how {
        0 => MemoryUpdate::Delete,
        1 | 2 => MemoryUpdate::Configure(MemoryPolicy {
            short_term_ms: u64::from(record) * 900,
            long_term_ms: 3_000,
            retention_ms: u64::from(how - 1) * 2_000,
            ..MemoryPolicy::default()
        }),
        3..6 => {
            let if_version = (how == 5).then_some(record.into());
            MemoryUpdate::Remove { request, keys: vec![record.to_string(), "0".into()], if_version }
        }
        _ => {
            let new = |key: u8| NewMemory {
                key: key.to_string(),
                content: "x".repeat(how.into()),
                metadata: Value::from_static(b"{}"),
                importance: u16::from(how) * 50,
                weight: 1_000,
                long_term: how.is_multiple_of(2),
                ttl_ms: u64::from(how % 4) * 500,
                expires_at: None,
                if_version: (how == 11).then_some(key.into()),
            };
            MemoryUpdate::Write { request, records: vec![new(record), new(how % 4)] }
        }
    }
}

/// The reply of a leader that has read this conversation, or the one before it.
pub(super) fn reply(read: &ConversationRow, how: u8) -> Resolution {
    let value = |least: u8| if how > least { chunked(how / 8) } else { Value::from_static(b"8") };
    Resolution::Replied(Box::new(Reply {
        output: value(230),
        exchange: Exchange { question: value(120), answer: value(180), tokens: 1 },
        conversation: read.id.saturating_sub(u64::from(how.is_multiple_of(7))),
        context_from: u64::from(how % 5),
        retention_ms: u64::from(how) * 20,
        notes: machine::Notes { state: how.is_multiple_of(3).then(|| "{}".into()), summary: None },
    }))
}

fn chunk_text(number: u8) -> Value {
    format!("\"{:064}\"", number % 2).into()
}

/// One of two manifests. Its chunk may not be stored.
pub(super) fn chunked(number: u8) -> Value {
    split_value(&chunk_text(number)).0
}

pub(super) fn put_chunk(number: u8) -> Command {
    Command::PutChunk(Chunk::new(chunk_text(number)))
}
