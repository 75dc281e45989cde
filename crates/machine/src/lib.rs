//! Deterministic state machine of a shard: commands in; events, effects and outcomes out.
//!
//! [`apply`] is total and synchronous: a refused command is an [`Outcome`] too, identical on every replica. Time
//! and random numbers arrive inside the command. Values (inputs, outputs, items) are JSON text that the machine
//! stores and references but never parses. Whatever needs parsing (templates, conditions, a model's answer) is
//! evaluated by the leader and arrives as data.
//!
//! - A **command** is a request in the log, an **event** a stored fact about one session, an **effect** work for
//!   the outside world, an **outcome** the reply.
//! - **Invariant:** a refused command changes nothing.
//! - **Invariant:** a session follows from its own events, whatever its parent and its children did.
//! - **Invariant:** after every command, the effects emitted minus those resolved equal [`pending_effects`], so a
//!   new leader finds all its work in the tables.
//! - **Invariant:** completing a step touches `O(1 + successors made ready)` rows, whatever the size of its
//!   session. Failures, approvals and cancellations also scan its pending steps; `Retry`, `Correct` and
//!   `ImportSession` visit all of it.
//! - **Not here:** I/O, clocks, randomness, serialization formats, hash maps, threads.
//!
//! An assertion that failed here would fail on every replica, and again at each start. So invariants about sessions are
//! debug assertions, which all tests run with. `storage` and `consensus` assert in release builds too, because a
//! violation there stops only one replica.
//!
//! `apply.rs` passes each command to its file: those about a session are in `session/`, and the kinds of step in
//! `steps/`. `row/` and `tables.rs` define all that is stored, and [`ledger`] counts what happens. The golden scripts
//! in `testdata/` and the random commands of `tests/it/properties.rs` check the invariants.

#![cfg_attr(not(test), no_std)]

extern crate alloc;

mod alert;
mod alignment;
mod apply;
mod approval;
mod audit;
mod cache;
mod catalog;
mod chunk;
mod command;
mod conversation;
mod definition;
mod drained;
mod event;
mod feature;
mod hash;
mod history;
mod inbox;
mod key_budget;
pub mod ledger;
pub mod limits;
mod lineage;
mod memory;
mod names;
mod origin;
mod outcome;
mod ownership;
mod part;
mod queue;
mod region_use;
mod report;
mod resolution;
mod review;
mod row;
mod schedule;
mod session;
mod sketch;
mod spend;
mod staging;
mod steps;
mod tables;
mod tally;
mod tenant;
mod token;
mod trial;
mod updates;
mod versions;
mod waits;
pub mod world;

pub use alert::{AlertRow, AlertState};
pub use apply::{apply, pending_effects};
pub use approval::{ApprovalRule, Approver, approvers};
pub use audit::{
    AuditCursor, AuditHead, AuditLink, AuditRow, AuditUpdate, audit_head, audit_row, audit_rows, audit_sent,
};
pub use cache::cache_cleared;
pub use catalog::DefinitionSearch;
pub use chunk::{
    Chunk, ChunkHoldersRow,
    check::check_chunks,
    chunk_digest,
    manifest::{chunk_digests, is_chunked, split_manifest, value_len},
    split::{Split, split_value},
};
pub use command::{
    AlertChange, Approval, ChildStart, Command, Decision, Idempotency, Input, Resume, Revision, StartSession,
};
pub use conversation::{
    ConversationRow, Exchange, ExchangeRow, Notes, Reply, conversation_lock, read_conversation,
    read_exchange, read_notes,
};
pub use definition::{
    Backoff, Block, Case, Definition, Invalid, Node, NodeKind, OnFailure, Recover, Retry, SessionLimits, Wait,
};
pub use drained::drained;
pub use event::{Event, EventData, Failure, FailureClass};
pub use feature::{Feature, MACHINE_VERSION, MACHINE_VERSION_FIRST, MACHINE_VERSION_MIN};
pub use hash::hash;
pub use history::{History, HistoryHead, HistoryPart, ImportRow, ImportStage};
pub use inbox::{InboxEntry, inbox, is_inbox_incomplete};
pub use key_budget::{
    KeyBudget, KeyLimits, KeySpend, KeySpendRow, SpendSlice, paused_by_keys, read_key_spend,
};
pub use lineage::{Discontinuity, Lineage, Link};
pub use memory::{
    namespace,
    update::{MemoryPolicy, MemoryRequest, MemoryUpdate, NewMemory, NewVector},
};
pub use names::{
    CLAIM_REVIEW_MS, Claim, Marker, NAME_IDLE_MS, Name, NameKind, NameUpdate, Pointer, Standing,
    directory_stamp, due_claims, due_markers, holds_name, read_marker, read_pointer,
};
pub use outcome::{Effect, Outcome, Output, Refusal, Work};
pub use ownership::{MoveCause, OwnershipRow, Succession, Tenure, tenures};
pub use part::{Part, PartItem};
pub use queue::{QueueLimit, queue_limits};
pub use region_use::RegionUse;
pub use report::{CachedAnswer, Call, Charge, Pricing, Report, TokenDetails, Usage, excerpt};
pub use resolution::{Pause, Resolution, ResolveStep, SavedResult, TaskWait};
pub use review::{Finding, Review, ReviewUpdate, Score};
pub use row::{
    Durability, Embedding, IdempotencyRow, MemoryChangeRow, MemoryRow, MemoryUsageRow, NamespaceRow,
    OutputRef, PendingRow, ScopeKind, ScopeRow, SessionError, SessionRow, SessionStatus, SessionUsage,
    ShardRow, StepDetail, StepRow, StepStatus, UncleanEnd, UnreferencedRow, WorkflowRow, WorkflowVersion,
};
pub use row::{EffectKeys, OnExceeded, Parent, PauseReason, Paused, Tree};
pub use schedule::{Fired, Schedule, ScheduleRow, ScheduleSlot, ScheduleUpdate, SlotAction, due_schedules};
pub use session::{
    admission::{Admission, IfLocked, Lock, LockRow, Priority, QueuedRow},
    aside::{OpenApproval, open_approvals, open_turns, unfinished_turns},
    chain::{chain, event_digest},
    correct::Corrections,
    dead_letters::old_dead_letters,
    expiry::expired_sessions,
    once::request_id,
    replay::{limits_at_start, replay},
    retry::repeated_by_retry,
};
pub use sketch::{Sketch, Term};
pub use spend::{
    Month, RESUMED_PER_COMMAND, TenantBudget, paused_tenants, tenant_budget, tenant_spend,
    tenants_with_budget, tenants_with_spend,
};
pub use steps::child_of;
pub use tables::{
    Key, MemoryTables, MemoryTimerKind, Observation, ObservedSession, Read, Row, Tables, TimerKind,
    rows_in_pages,
};
pub use tally::{TALLIED_PER_COMMAND, Tally, TallyCursor, read_tally, tally_cursor, tenants_with_tally};
pub use tenant::{
    Quota, QuotaLimits, TenantRow, TenantStatus, TenantUpdate, read_tenant, tenant_ranges, tenant_rows,
};
pub use token::{TOKENS_PER_TENANT_MAX, Token, TokenId, TokenRow, TokenUpdate, read_token, read_tokens};
pub use trial::{TRIAL_LABEL, Trial};
pub use updates::{
    UpdateReply, is_reserved_signal, published, read_update_reply, update_name, update_signal,
};
pub use versions::{KnownVersion, VersionPin, VersionUpdate, known_versions, pinned_sessions};
pub use waits::{NewWait, OpenWait, Opening, WaitKind};

/// JSON text, stored but never parsed by the machine, or the manifest of a large one: see [`is_chunked`].
pub type Value = bytes::Bytes;
