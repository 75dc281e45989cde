//! Tables: typed keys and rows, backed by RocksDB on a node and by a `BTreeMap` in tests.

mod in_memory;
mod observation;

use alloc::{boxed::Box, string::String, sync::Arc, vec::Vec};
use core::ops::Range;

use ids::{Digest, NamespaceId, Position, ScopeId, Seq, SessionId, StepId, Timestamp};

pub use self::{
    in_memory::MemoryTables,
    observation::{Observation, ObservedSession},
};
use crate::{
    AlertRow, Chunk, ChunkHoldersRow, Definition, Event, IdempotencyRow, ImportRow, LockRow, MemoryChangeRow,
    MemoryRow, MemoryUsageRow, Month, NamespaceRow, OwnershipRow, PendingRow, QueueLimit, QueuedRow,
    ScheduleRow, ScopeRow, SessionRow, ShardRow, StepRow, TenantBudget, UnreferencedRow, Usage, Value,
    WorkflowRow,
    chunk::manifest,
    ledger::{self, Detail, Span},
};

/// A key of a table. Keys sort in the same order as their stored bytes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Key {
    /// The shard's own row.
    Shard,
    /// A definition by its digest.
    Definition(Digest),
    /// A workflow, by tenant and name.
    Workflow(String, String),
    /// A session.
    Session(SessionId),
    /// One activation of a block.
    Scope(SessionId, ScopeId),
    /// A step.
    Step(SessionId, StepId),
    /// An item of a map's list.
    Item(SessionId, StepId, u32),
    /// An event.
    Event(SessionId, Seq),
    /// A step with something pending.
    Pending(SessionId, StepId),
    /// A step waiting for a signal of this name.
    Listener(SessionId, String, StepId),
    /// A buffered signal that no step has consumed yet. Under a reserved name, the event with the reply to an update or
    /// with a published value.
    Signal(SessionId, String, Seq),
    /// The id of a signal or of a repeatable request, for deduplication.
    SignalId(SessionId, u128),
    /// A used idempotency key: tenant, lock key, key.
    Idempotency(String, String, String),
    /// A timer.
    Timer(Timestamp, SessionId, TimerKind),
    /// Index of a tenant's sessions, newest first: tenant, `u64::MAX − created_at`, session.
    ByTenant(String, u64, SessionId),
    /// An alert, by the name of its rule.
    Alert(String),
    /// Mark on a definition that nothing references, by its digest; since feature level 3.
    Unreferenced(Digest),
    /// When the answers of a tenant were last cleared from the cache; empty for all tenants. Since feature level 3.
    CacheCleared(String),
    /// A namespace of agent memory, by tenant and name. This and the following exist since feature level 3.
    NamespaceName(String, String),
    /// A namespace of agent memory.
    Namespace(NamespaceId),
    /// A record of agent memory, by the key that its author chose.
    Memory(NamespaceId, String),
    /// The latest change of a record, by the number of the change in its namespace.
    MemoryChange(NamespaceId, u64),
    /// The id of a request that updated a namespace, for deduplication.
    MemoryRequest(NamespaceId, u128),
    /// A timer of a namespace.
    MemoryTimer(Timestamp, NamespaceId, MemoryTimerKind),
    /// What happened in a namespace within an hour, by the number of hours since 1970.
    MemoryUsage(NamespaceId, u64),
    /// Who owns the shards of the clusters of this name. Since feature level 3.
    Ownership(String),
    /// A schedule, by tenant and name. Since feature level 3.
    Schedule(String, String),
    /// The next slot of a schedule, with its tenant and name. Since feature level 3.
    ScheduleSlot(Timestamp, String, String),
    /// A session that has not begun. This and the following exist since feature level 3.
    Queued(SessionId),
    /// A lock, by tenant and key.
    Lock(String, String),
    /// A session that waits for a lock, by the tenant and key of the lock and by its place: the earliest goes first.
    LockPlace(String, String, Timestamp, SessionId),
    /// The limit of a queue, by tenant and name.
    QueueLimit(String, String),
    /// The first pending step that has not been examined for the inbox. This and the following exist since feature
    /// level 4.
    InboxCursor(SessionId, StepId),
    /// A step that waits for approval, or a paused session, by its tenant and the time since when.
    Inbox(String, Timestamp, SessionId, StepId),
    /// A session that waits for the archive, by the end of its retention.
    Expired(Timestamp, SessionId),
    /// A chunk that a session holds.
    Holding(SessionId, Digest),
    /// A chunk of large values, by the digest of its text.
    Chunk(Digest),
    /// What keeps a chunk.
    ChunkHolders(Digest),
    /// When a chunk is removed, unless it has holders.
    ChunkTimer(Timestamp, Digest),
    /// An import in stages, by its new session.
    Import(SessionId),
    /// A row of such an import, which gets the inner key with the last stage. That key is never staged itself.
    Staged(SessionId, Box<Key>),
    /// The budget of a tenant. Scans rely on the order of this and the next two.
    TenantBudget(String),
    /// A session that its tenant's budget has paused, by the tenant and the time since when.
    TenantPause(String, Timestamp, SessionId),
    /// What a tenant has spent in this shard within a month.
    Spend(Month, String),
    /// A conversation, by tenant and name.
    Conversation(String, String),
    /// An exchange, by the id of its conversation and its number.
    Exchange(u64, u64),
    /// When a conversation is removed: its id, the first exchange that is left, its tenant and its name.
    ConversationTimer(Timestamp, u64, u64, String, String),
    /// When a [`Key::Idempotency`] is removed whose session is not in this shard. Since feature level 5.
    IdempotencyTimer(Timestamp, Box<[String; 3]>),
    /// The ledger's own row. This and the following exist since feature level 5, and scans rely on their order.
    LedgerHead,
    /// A source of measurements from outside the log.
    LedgerSource(u128),
    /// A cell that is not folded yet, by its minute, its tenant and the hash of its series.
    OpenCell(u64, String, u128),
    /// A folded cell, by its span, its slot, its detail, its tenant and the hash of its series.
    Cell(Span, u64, Detail, String, u128),
    /// An outage, by its end.
    Outage(Timestamp),
    /// A call of a model, by its month and the fields of its [`ledger::CallCursor`].
    BilledCall(Month, String, Timestamp, u128, u64),
    /// A session that the budget of a key has paused. This and the next two exist since feature level 5, and scans rely
    /// on their order.
    KeyPause(SessionId),
    /// What a budget key has spent in this shard, by tenant and key.
    KeySpend(String, String),
    /// When that may have expired.
    KeySpendTimer(Timestamp, String, String),
    /// A token. Scans rely on the order of this and the next.
    Token(crate::TokenId),
    /// Index of a tenant's tokens.
    TenantToken(String, crate::TokenId),
    /// The quotas and the status of a tenant. Scans rely on the order of this and the next two.
    Tenant(String),
    /// What a tenant has in this shard.
    Tally(String),
    /// How far the tallies are complete. Without it, the shard keeps none.
    TallyCursor,
    /// What all regions have in common. Since feature level 5.
    World(crate::world::WorldKey),
    /// The versions of a tenant's workers. This and the next exist since feature level 5.
    Versions(String),
    /// A session that has not ended, by its tenant, a queue and the version that it is pinned to for that.
    Pinned(Box<[String; 3]>, SessionId),
    /// The ends of the audit log.
    AuditHead,
    /// How far the HTTPS sink of the audit log has got.
    AuditSent,
    /// A row of the audit log, by its number. Scans rely on the order of this and the next.
    Audit(u64),
    /// The id of an entry of the audit log, for deduplication.
    AuditId(u128),
    /// What regions use of a limited resource, by its month and its name. Since feature level 5.
    RegionUse(Month, String),
    /// What the region knows about a name. This and the next three exist since feature level 5.
    Marker(Box<crate::Name>),
    /// When the leader looks at a marker.
    MarkerReview(Timestamp, Box<crate::Name>),
    /// Where a name lives of which this region is the directory, by the name's id.
    Pointer(u128),
    /// That the directory has all pointers of a kind.
    Directory(crate::NameKind),
    /// The latest owners of the shard.
    Tenures,
}

impl Key {
    /// The details of a session, in key order: the rows of which it keeps any number until it is removed.
    ///
    /// Its holdings are not among them, because whoever deletes one must also release its chunk.
    #[must_use]
    pub fn details(session: SessionId) -> [Range<Self>; 6] {
        let range = |first: fn(SessionId) -> Self| first(session)..first(session.successor());
        [
            range(|id| Self::Scope(id, ScopeId(0))),
            range(|id| Self::Step(id, StepId::default())),
            range(|id| Self::Item(id, StepId::default(), 0)),
            range(|id| Self::Event(id, Seq(0))),
            range(|id| Self::Signal(id, String::new(), Seq(0))),
            range(|id| Self::SignalId(id, 0)),
        ]
    }

    /// The session that has this key among its [`Key::details`] or its holdings.
    #[must_use]
    pub fn detail_of(&self) -> Option<SessionId> {
        match self {
            Self::Scope(id, _)
            | Self::Step(id, _)
            | Self::Item(id, ..)
            | Self::Event(id, _)
            | Self::Signal(id, ..)
            | Self::Holding(id, _)
            | Self::SignalId(id, _) => Some(*id),
            _ => None,
        }
    }
}

/// What a timer of a namespace is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MemoryTimerKind {
    /// A record expires, or it is no longer necessary to know that one was removed. Names the change.
    Change(u64),
    /// A request will not be repeated any more.
    Request(u128),
    /// More rows of a deleted namespace are to be removed.
    Deleted,
}

/// What a timer is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TimerKind {
    /// The session reaches its time limit.
    Deadline,
    /// A step's next attempt, the end of its wait, or its timeout.
    Step(StepId),
    /// The ended session reaches the end of its retention.
    Retention,
    /// The queued session may begin, or ask for its lock. Since feature level 3.
    Start,
    /// The ended session gives up its lock. Since feature level 3.
    Unlock,
    /// The session follows a change of its parent or child that was too large for one command. Since feature level 4.
    Notice,
}

/// A row of the table that its key names. Large ones are boxed, because rows are moved often; those that
/// every step reads are shared.
#[derive(Debug, Clone, PartialEq)]
pub enum Row {
    /// Of [`Key::Shard`].
    Shard(Box<ShardRow>),
    /// Of [`Key::Definition`].
    Definition(Arc<Definition>),
    /// Of [`Key::Workflow`].
    Workflow(Box<WorkflowRow>),
    /// Of [`Key::Session`].
    Session(Arc<SessionRow>),
    /// Of [`Key::Scope`].
    Scope(ScopeRow),
    /// Of [`Key::Step`].
    Step(Box<StepRow>),
    /// Of [`Key::Item`].
    Item(Value),
    /// Of [`Key::Event`]: the event and its digest.
    Event(Arc<Event>, Digest),
    /// Of [`Key::Pending`].
    Pending(PendingRow),
    /// Of [`Key::Idempotency`].
    Idempotency(Box<IdempotencyRow>),
    /// Of [`Key::ByTenant`], since feature level 4.
    Sketch(crate::Sketch),
    /// Of [`Key::Alert`].
    Alert(Box<AlertRow>),
    /// Of [`Key::Unreferenced`].
    Unreferenced(UnreferencedRow),
    /// Of [`Key::CacheCleared`]: the position of the command.
    CacheCleared(Position),
    /// Of [`Key::NamespaceName`].
    NamespaceName(NamespaceId),
    /// Of [`Key::Namespace`].
    Namespace(Box<NamespaceRow>),
    /// Of [`Key::Memory`].
    Memory(Box<MemoryRow>),
    /// Of [`Key::MemoryChange`].
    MemoryChange(MemoryChangeRow),
    /// Of [`Key::MemoryUsage`].
    MemoryUsage(MemoryUsageRow),
    /// Of [`Key::Ownership`].
    Ownership(Box<OwnershipRow>),
    /// Of [`Key::RegionUse`].
    RegionUse(Vec<(ids::RegionId, u64)>),
    /// Of [`Key::Tenures`].
    Tenures(Vec<crate::Tenure>),
    /// Of [`Key::Schedule`].
    Schedule(Box<ScheduleRow>),
    /// Of [`Key::Queued`].
    Queued(QueuedRow),
    /// Of [`Key::Lock`].
    Lock(Box<LockRow>),
    /// Of [`Key::QueueLimit`].
    QueueLimit(QueueLimit),
    /// Of [`Key::Conversation`].
    Conversation(Box<crate::ConversationRow>),
    /// Of [`Key::Exchange`].
    Exchange(Box<crate::ExchangeRow>),
    /// Of [`Key::Token`].
    Token(Box<crate::TokenRow>),
    /// Of [`Key::Versions`].
    Versions(Vec<crate::KnownVersion>),
    /// Of [`Key::AuditHead`].
    AuditHead(Box<crate::AuditHead>),
    /// Of [`Key::AuditSent`].
    AuditSent(Box<crate::AuditCursor>),
    /// Of [`Key::Audit`].
    Audit(Box<crate::AuditRow>),
    /// Of [`Key::Holding`]: the bytes of the chunk that count against the session's limit.
    Holding(u32),
    /// Of [`Key::Chunk`].
    Chunk(Chunk),
    /// Of [`Key::ChunkHolders`].
    ChunkHolders(ChunkHoldersRow),
    /// Of [`Key::Import`].
    Import(Box<ImportRow>),
    /// Of [`Key::TenantBudget`].
    TenantBudget(TenantBudget),
    /// Of [`Key::Spend`].
    Spend(Usage),
    /// Of [`Key::KeySpend`].
    KeySpend(Box<crate::KeySpendRow>),
    /// Of [`Key::LedgerHead`].
    LedgerHead(Arc<ledger::Head>),
    /// Of [`Key::LedgerSource`].
    LedgerSource(ledger::SourceRow),
    /// Of [`Key::OpenCell`] and [`Key::Cell`].
    Cell(Arc<ledger::CellRow>),
    /// Of [`Key::Outage`]: its beginning, and whether it is downtime.
    Outage(Timestamp, bool),
    /// Of [`Key::BilledCall`].
    BilledCall(Box<ledger::BilledCall>),
    /// Of [`Key::Tenant`].
    Tenant(Box<crate::TenantRow>),
    /// Of [`Key::Tally`].
    Tally(crate::Tally),
    /// Of [`Key::TallyCursor`].
    TallyCursor(Box<crate::TallyCursor>),
    /// Of [`Key::World`].
    World(Box<crate::world::WorldRow>),
    /// Of [`Key::Marker`].
    Marker(Box<crate::Marker>),
    /// Of [`Key::Pointer`].
    Pointer(crate::Pointer),
    /// Of [`Key::Directory`]: the stamp.
    Directory(Box<u128>),
    /// Of keys that carry all their information themselves.
    Present,
}

const _: () = assert!(size_of::<Key>() <= 80 && size_of::<Row>() <= 56, "keys and rows are moved often");

/// Read access to the tables. Reads through a batch see its earlier writes.
///
/// An implementation backed by a disk keeps its first error and returns `None` from then on. Its owner must check
/// for that error before using anything read or written.
pub trait Read {
    /// The row of a key.
    fn get(&self, key: &Key) -> Option<Row>;

    /// Up to `limit` rows in key order, from `from` (inclusive) to `to` (exclusive).
    fn scan(&self, from: &Key, to: &Key, limit: usize) -> Vec<(Key, Row)>;

    // Typed reads. A row of the wrong type is a bug in the implementation, and reads as absent.

    /// A session.
    fn session(&self, id: SessionId) -> Option<Arc<SessionRow>> {
        match self.get(&Key::Session(id)) {
            Some(Row::Session(row)) => Some(row),
            _ => None,
        }
    }

    /// A definition.
    fn definition(&self, hash: Digest) -> Option<Arc<Definition>> {
        match self.get(&Key::Definition(hash)) {
            Some(Row::Definition(definition)) => Some(definition),
            _ => None,
        }
    }

    /// One activation of a block.
    fn scope(&self, session: SessionId, scope: ScopeId) -> Option<ScopeRow> {
        match self.get(&Key::Scope(session, scope)) {
            Some(Row::Scope(row)) => Some(row),
            _ => None,
        }
    }

    /// A step.
    fn step(&self, session: SessionId, step: StepId) -> Option<StepRow> {
        match self.get(&Key::Step(session, step)) {
            Some(Row::Step(row)) => Some(*row),
            _ => None,
        }
    }

    /// An event.
    fn event(&self, session: SessionId, seq: Seq) -> Option<Event> {
        match self.get(&Key::Event(session, seq)) {
            Some(Row::Event(event, _)) => Some(Arc::unwrap_or_clone(event)),
            _ => None,
        }
    }

    /// The value in an event, without a copy of the rest. It is in its stored form: see [`Read::content`].
    fn value(&self, session: SessionId, seq: Seq) -> Option<Value> {
        match self.get(&Key::Event(session, seq)) {
            Some(Row::Event(event, _)) => event.data.value().cloned(),
            _ => None,
        }
    }

    /// The text of a chunk.
    fn chunk(&self, digest: Digest) -> Option<Value> {
        match self.get(&Key::Chunk(digest)) {
            Some(Row::Chunk(chunk)) => Some(chunk.text()),
            _ => None,
        }
    }

    /// The whole JSON text of a stored value; `None` if a chunk is missing. May read and copy megabytes.
    fn content(&self, value: &Value) -> Option<Value> {
        manifest::content(self, value)
    }

    /// Passes the JSON text of a stored value to `sink` for as long as that returns true, in pieces that may end within
    /// a character. Returns whether the sink always did; `None` if a chunk is missing.
    fn write_content(&self, value: &Value, sink: &mut dyn FnMut(&[u8]) -> bool) -> Option<bool> {
        manifest::write_content(self, value, sink)
    }

    /// The shard's own row.
    fn shard(&self) -> ShardRow {
        match self.get(&Key::Shard) {
            Some(Row::Shard(row)) => *row,
            _ => ShardRow { machine_version: crate::MACHINE_VERSION_FIRST, ..ShardRow::default() },
        }
    }
}

/// The rows of a range in key order, read a page at a time.
pub(crate) fn rows(tables: &impl Read, keys: Range<Key>) -> impl Iterator<Item = (Key, Row)> {
    rows_in_pages(tables, keys, 512)
}

/// The rows of a range in key order. Each scan reads `page_rows` of them, and happens only when they are needed.
pub fn rows_in_pages(
    tables: &impl Read,
    keys: Range<Key>,
    page_rows: usize,
) -> impl Iterator<Item = (Key, Row)> {
    assert!(page_rows > 0, "a page has rows");
    let mut next = Some(keys.start);
    let pages = core::iter::from_fn(move || {
        let mut page = tables.scan(&next.take()?, &keys.end, page_rows + 1);
        if page.len() > page_rows {
            next = page.pop().map(|(key, _)| key);
        }
        Some(page)
    });
    pages.flatten()
}

/// Read and write access for the machine.
pub trait Tables: Read {
    /// Sets the row of a key.
    fn put(&mut self, key: Key, row: Row);
    /// Reads a row that the caller is about to put again. It may not be shared then, so that changing it copies
    /// nothing.
    fn take(&mut self, key: &Key) -> Option<Row> {
        self.get(key)
    }
    /// Removes a key.
    fn delete(&mut self, key: &Key);
    /// Removes the first `limit` rows of these ranges. Returns how many it removed.
    fn delete_ranges(&mut self, ranges: &[Range<Key>], limit: usize) -> usize {
        let mut left = limit;
        for range in ranges {
            if left == 0 {
                break;
            }
            for (key, _) in self.scan(&range.start, &range.end, left) {
                self.delete(&key);
                left -= 1;
            }
        }
        limit - left
    }
    /// Removes the first `limit` rows of [`Key::details`]. Returns how many it removed.
    fn delete_details(&mut self, session: SessionId, limit: usize) -> usize {
        self.delete_ranges(&Key::details(session), limit)
    }
    /// Declares that a key about to be put has no row yet, which saves the lookup. If it has one, that may be lost.
    fn expect_none(&mut self, key: &Key) {
        let _ = key;
    }
    /// Whether a session is being rebuilt from its events.
    fn is_replay(&self) -> bool {
        false
    }
    /// Reports an observation to metrics and traces. Must not influence what is applied. An event always comes with
    /// its session, and a measurement never does.
    fn observe(&mut self, session: Option<&ObservedSession<'_>>, observation: Observation<'_>) {
        let _ = (session, observation);
    }
}
