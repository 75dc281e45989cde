//! Commands: requests in the log.

use alloc::{boxed::Box, string::String, sync::Arc, vec::Vec};

use ids::{Digest, Epoch, Position, Seq, SessionId, StepId, Timestamp};

use crate::{
    Admission, AlertState, Call, Chunk, Definition, Durability, History, ImportStage, MemoryUpdate,
    OwnershipRow, PauseReason, QueueLimit, ResolveStep, ScheduleUpdate, SessionLimits, TenantBudget,
    UncleanEnd, Value,
};

/// A command and the shard time at which it applies.
#[derive(Debug, Clone, PartialEq)]
pub struct Input {
    /// Stamped by the proposer from the shard's clock; never earlier than the previous entry's time.
    pub now: Timestamp,
    /// The command.
    pub command: Command,
}

/// A request to a shard.
#[derive(Debug, Clone, PartialEq)]
pub enum Command {
    /// Stores a definition, so that sessions of this shard can use it.
    PutDefinition(Arc<Definition>),
    /// Gives a definition a name. Names live in the catalog of shard 0.
    ///
    /// Since feature level 4, the definition [`WorkflowRow::DELETED`](crate::WorkflowRow::DELETED) deletes it.
    ApplyWorkflow {
        /// Owning tenant.
        tenant: String,
        /// The name.
        name: String,
        /// The definition, which must already be stored.
        definition: Digest,
        /// How it relates to the other regions; since feature level 4. Without it, the revision stays as it is.
        revision: Option<Revision>,
    },
    /// Marks definitions that nothing references; since feature level 3. Those already marked and not referenced
    /// since are removed.
    Unreferenced {
        /// The definitions: at most [`crate::limits::UNREFERENCED_PER_COMMAND`].
        definitions: Vec<Digest>,
        /// Position at which the whole shard was scanned for references.
        at: Position,
    },
    /// Starts a session.
    StartSession(Arc<StartSession>),
    /// Records which shard has the start of an idempotency key, unless one is recorded; since feature level 5. The
    /// outcome is `Started` with the session of the first claim.
    ClaimKey {
        /// Owning tenant.
        tenant: String,
        /// The key.
        key: String,
        /// A session of the shard to which the start will go.
        session: SessionId,
    },
    /// Adds the usage of calls that were stopped to a session, even one that has ended; since feature level 5.
    CountStopped {
        /// The session.
        session: SessionId,
        /// The step that made the calls.
        step: StepId,
        /// The calls, with their charges.
        calls: Vec<Call>,
    },
    /// Records the outcome of a step's work.
    ResolveStep(ResolveStep),
    /// Raises the fencing token of steps whose work may have been lost with an earlier leader.
    Redispatch(Vec<(SessionId, StepId)>),
    /// Raises the fencing token of steps that their leader gives back itself, so that no call of theirs is lost.
    /// Releases before feature level 5 read it as `Redispatch`.
    GiveBack(Vec<(SessionId, StepId)>),
    /// Lists the steps that a node was evaluating when it ended uncleanly; since feature level 3. A step fails
    /// after [`crate::limits::SUSPICIONS_MAX`] such ends.
    Suspect {
        /// The run of the node that ended.
        end: UncleanEnd,
        /// The steps.
        steps: Vec<(SessionId, StepId)>,
    },
    /// Sends a session a named value.
    Signal {
        /// The session.
        session: SessionId,
        /// The signal's name.
        name: String,
        /// Its value.
        payload: Value,
        /// Minted at the edge; repeating an id succeeds without further effect.
        id: u128,
    },
    /// Decides a step that waits for approval.
    Approve {
        /// The session.
        session: SessionId,
        /// The step; `None` selects the only one that waits.
        step: Option<StepId>,
        /// The decision.
        approval: Approval,
    },
    /// Cancels a session.
    Cancel {
        /// The session.
        session: SessionId,
        /// Why.
        reason: String,
    },
    /// Re-runs the failed steps of a failed session.
    Retry {
        /// The session.
        session: SessionId,
    },
    /// Pauses a session and its descendants until it is resumed; since feature level 4. For a budget that the leader
    /// keeps: a session's own limits need no command.
    Pause {
        /// The session.
        session: SessionId,
        /// Why.
        reason: PauseReason,
    },
    /// Lets a paused session go on; since feature level 4. Since level 5, also one that has failed at a limit.
    Resume(Box<Resume>),
    /// Like `Retry`, but the session goes on with another workflow; since feature level 4.
    Correct {
        /// The session.
        session: SessionId,
        /// The corrected workflow, which must already be stored.
        definition: Digest,
        /// Its version, if it has a name; otherwise 0. Ignored below feature level 5.
        version: u32,
    },
    /// Advances an import that is too large for `ImportSession`; since feature level 4.
    Import {
        /// The new session, which exists only after the last stage.
        session: SessionId,
        /// Owning tenant.
        tenant: String,
        /// The stage. It may be repeated.
        stage: Arc<ImportStage>,
        /// The version of the session's workflow, or 0. Only that of the last stage counts, since feature level 5.
        version: u32,
    },
    /// Removes a session that has ended, with everything about it; since feature level 3.
    Delete {
        /// The session.
        session: SessionId,
    },
    /// Sets whether sessions wait for the archive when their retention is over; since feature level 4. To turn that
    /// off, repeat the command until the shard's row says so: each removes some of the sessions that wait.
    SetArchiving(bool),
    /// Removes sessions that the archive has, as [`crate::expired_sessions`] lists them; since feature level 4. At most
    /// [`crate::limits::ARCHIVED_PER_COMMAND`].
    Archived(Vec<(Timestamp, SessionId)>),
    /// Recreates a session from another one's events and continues it from there; since feature level 2.
    ImportSession {
        /// Minted at the edge, so that a repeated import is recognized.
        session: SessionId,
        /// Owning tenant.
        tenant: String,
        /// History of the other session.
        history: Arc<History>,
        /// What must have the state of the new one before anybody learns of it.
        durability: Durability,
        /// The version of its workflow; 0 for none. Ignored below feature level 5.
        version: u32,
    },
    /// Applies a command about a session once, however often it is sent; since feature level 3. A different
    /// request under the same key is refused.
    Once {
        /// The session.
        session: SessionId,
        /// Idempotency key and fingerprint of the request: [`crate::request_id`].
        id: u128,
        /// The command; `None` if the request is carried out elsewhere and this only claims its key.
        command: Option<Box<Command>>,
    },
    /// Applies a command if the region holds the name that it uses; since feature level 5.
    Named {
        /// The name, which belongs to this shard.
        name: Box<crate::Name>,
        /// The command.
        command: Box<Command>,
    },
    /// Updates the markers or the pointers of names; since feature level 5.
    Names(Box<crate::NameUpdate>),
    /// Fires the timers that are due.
    FireTimers,
    /// Consistency check: every replica records the digest of its rows at this position. A replica stops if its
    /// digest at an earlier mark differs from the majority's. Changes no session rows.
    CheckDigest {
        /// Position of an earlier mark, and the digest that most replicas recorded there.
        agreed: Option<(Position, u128)>,
    },
    /// Makes all answers that are in the cache now unusable; since feature level 3.
    ClearCache {
        /// Whose answers; `None` for those of all tenants.
        tenant: Option<String>,
    },
    /// Updates agent memory; since feature level 3.
    Memory {
        /// Owning tenant.
        tenant: String,
        /// Name of the namespace.
        namespace: String,
        /// The update.
        update: MemoryUpdate,
    },
    /// Deletes a conversation, if it exists; since feature level 4.
    DeleteConversation {
        /// Owning tenant.
        tenant: String,
        /// Its name.
        name: String,
        /// Its id, so that a repetition spares a later conversation of that name.
        id: u64,
    },
    /// Updates a schedule; since feature level 3.
    Schedule {
        /// Owning tenant.
        tenant: String,
        /// Its name.
        name: String,
        /// The update.
        update: ScheduleUpdate,
    },
    /// Sets how many tasks of a queue may run at once; since feature level 3.
    LimitQueue {
        /// Owning tenant.
        tenant: String,
        /// Name of the queue.
        queue: String,
        /// `None` removes the limit.
        limit: Option<QueueLimit>,
    },
    /// Sets what a tenant may spend in a month; since feature level 4. Budgets live in shard 0.
    LimitTenant {
        /// The tenant.
        tenant: String,
        /// `None` removes the budget.
        budget: Option<TenantBudget>,
    },
    /// Lets some of the sessions go on that a tenant's budget has paused; since feature level 4. The leader repeats it
    /// while the budget has room and [`crate::paused_tenants`] names the tenant.
    ResumeTenant {
        /// The tenant.
        tenant: String,
    },
    /// Updates a tenant; since feature level 4. Tenants live in shard 0.
    Tenant {
        /// The tenant.
        tenant: String,
        /// The update.
        update: crate::TenantUpdate,
    },
    /// Makes the shard keep tallies; since feature level 4. The leader repeats it until they are complete.
    Tally,
    /// Raises the feature level in effect; never lowers it. Repeating it continues to build the inbox.
    Finalize {
        /// Feature level that every node of the cluster supports.
        machine_version: u32,
    },
    /// Makes a cluster the owner of the shard, which takes its commands; since feature level 3. The command is alone in
    /// its entry, which is the first of a new epoch.
    BeginEpoch {
        /// Id of the cluster.
        owner: u128,
        /// Number of the epoch, which must be later than the present one; 0 for the next one.
        epoch: Epoch,
        /// What the shard remembers of the change; since feature level 4.
        succession: Option<Box<crate::Succession>>,
    },
    /// Records a version of workers, or pins a session to one; since feature level 5.
    Versions(Box<crate::VersionUpdate>),
    /// Scores a session, even one that has ended, or notes what a trial has found; since feature level 5.
    Review {
        /// The session.
        session: SessionId,
        /// The update.
        update: Box<crate::ReviewUpdate>,
    },
    /// Sets whether `geo` sessions go on without waiting for another cluster; since feature level 3.
    SetDegraded(bool),
    /// Sets whether an operator has drained a location of the shard's clusters; since feature level 5.
    SetDrained {
        /// Where the cluster runs.
        location: String,
        /// Whether it is drained.
        is_drained: bool,
    },
    /// Records who owns the shards of other clusters, whose witness this one is; since feature level 3.
    RecordOwnership {
        /// Name of these clusters.
        of: String,
        /// The record.
        ownership: OwnershipRow,
    },
    /// Records at a witness what regions use of the limits of tenants; since feature level 5.
    RecordRegionUse(Vec<crate::RegionUse>),
    /// Changes the tokens; since feature level 4. They live in shard 0.
    Token(crate::TokenUpdate),
    /// Changes what all regions have in common; since feature level 5. That lives in shard 0.
    World(Box<crate::world::WorldUpdate>),
    /// Stores a chunk for the commands that will refer to it; since feature level 4. Unless a session comes to hold it,
    /// it is removed [`crate::limits::CHUNK_GRACE_MS`] after the last such command.
    PutChunk(Chunk),
    /// Changes the audit log; since feature level 4. It lives in shard 0.
    Audit(Box<crate::AuditUpdate>),
    /// Updates the ledger; since feature level 5.
    Ledger(Box<crate::ledger::LedgerUpdate>),
    /// Updates an alert. Alerts live in shard 0.
    Alert {
        /// The rule's name.
        name: String,
        /// The update.
        change: AlertChange,
    },
}

const _: () = assert!(size_of::<Command>() <= 160, "commands are moved often; box what is large");

impl Command {
    /// The command within [`Command::Named`], or else this one.
    #[must_use]
    pub fn without_name(&self) -> &Self {
        if let Self::Named { command, .. } = self { command } else { self }
    }
}

/// An update of an alert.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AlertChange {
    /// The rule's condition holds.
    Breached {
        /// How long the condition must hold before the alert fires, in milliseconds.
        hold_ms: u64,
        /// Human-readable measurement.
        value: String,
    },
    /// The rule's condition does not hold.
    Cleared,
    /// The notification for a state of the alert was sent.
    Notified {
        /// The state.
        state: AlertState,
        /// When the condition began to hold, which identifies the alert.
        since: Timestamp,
    },
}

/// Starts a session.
#[derive(Debug, Clone, PartialEq)]
pub struct StartSession {
    /// Minted at the edge, so that a repeated start is recognized.
    pub session: SessionId,
    /// Owning tenant.
    pub tenant: String,
    /// Workflow name as requested.
    pub workflow: String,
    /// Version of the workflow, if it has a name; otherwise 0. Ignored below feature level 5.
    pub version: u32,
    /// Definition that the session is pinned to.
    pub definition: Digest,
    /// Its input.
    pub input: Value,
    /// Searchable labels.
    pub labels: Vec<(String, String)>,
    /// Tightens the limits of the definition.
    pub limits: SessionLimits,
    /// Where a write must be stored before it is acknowledged.
    pub durability: Durability,
    /// Idempotency key, if the client sent one.
    pub idempotency: Option<Idempotency>,
    /// When it may begin. Below feature level 3, at once.
    pub admission: Admission,
}

/// Starts the child of a step. Its tenant, durability and priority are those of its parent.
#[derive(Debug, Clone, PartialEq)]
pub struct ChildStart {
    /// Minted by the leader, in the parent's shard.
    pub session: SessionId,
    /// Workflow name.
    pub workflow: String,
    /// Version of the workflow, if it has a name; otherwise 0. Ignored below feature level 5.
    pub version: u32,
    /// Definition that the child is pinned to, which must already be stored.
    pub definition: Digest,
    /// Its input.
    pub input: Value,
    /// Searchable labels.
    pub labels: Vec<(String, String)>,
    /// The `branch` of its [`EffectKeys`](crate::EffectKeys); 0 before feature level 5.
    pub branch: u128,
    /// The budget that its workflow declares, beside those of its parent. Since feature level 5.
    pub budget: Option<crate::KeyBudget>,
}

/// A person's decision that a paused session goes on.
#[derive(Debug, Clone, PartialEq)]
pub struct Resume {
    /// The session.
    pub session: SessionId,
    /// The event that began the pause that is meant, or that failed the session; `None` for the present one.
    pub pause: Option<Seq>,
    /// What is added to each of its limits.
    pub raise: SessionLimits,
    /// Who decided, as identified at the edge.
    pub by: String,
}

/// Identifies repetitions of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Idempotency {
    /// Scope of the key within the tenant; empty since feature level 5.
    pub lock_key: String,
    /// The key.
    pub key: String,
    /// SHA-256 over the request. A different request under the same key is refused.
    pub fingerprint: Digest,
}

/// The revision with which a router applies a workflow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Revision {
    /// A client has applied it. That always takes effect, with this revision or, if a clock was ahead, a higher one.
    New(u64),
    /// Another region has it with this revision. That takes effect only if the workflow is missing or older here.
    Copy(u64),
}

/// A person's decision and who made it.
#[derive(Debug, Clone, PartialEq)]
pub struct Approval {
    /// What was decided.
    pub decision: Decision,
    /// The tenant that decided.
    pub by: String,
    /// The person, unless the node authenticates nobody. Since feature level 4.
    pub approver: Option<Box<crate::Approver>>,
    /// For a task, the event that opened the question. Since feature level 4.
    pub question: Option<Seq>,
}

/// What was decided.
#[derive(Debug, Clone, PartialEq)]
pub enum Decision {
    /// Continue with the value that was shown.
    Approve,
    /// Continue with this value instead.
    Edit(Value),
    /// Fail the step.
    Reject {
        /// Why.
        reason: String,
    },
}
