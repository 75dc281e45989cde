//! All limits of the machine. A request that exceeds one is refused up front, naming the limit.

/// Nodes per workflow. Node numbers are 16 bits wide.
pub const NODES_MAX: usize = 10_000;

/// Nesting depth of blocks. Bounds the walk from a failed step to the container that tolerates the failure.
pub const NESTING_MAX: usize = 16;

/// Bytes of a value that a command or row holds itself. Below feature level 4, no value is larger.
pub const VALUE_BYTES_MAX: usize = 256 * 1024;

/// Bytes of JSON text per value, since feature level 4: an input, an output, a signal's payload, a map's list of items.
pub const LARGE_VALUE_BYTES_MAX: usize = 64 << 20;

/// Bytes that a session may store, unless its limits say otherwise. Since feature level 4.
pub const SESSION_BYTES_DEFAULT: u64 = 1 << 30;

/// Bytes of text per chunk of a large value.
pub const CHUNK_BYTES_MAX: usize = 256 * 1024;

/// How long a chunk waits for a session to hold it, in milliseconds: an hour.
pub const CHUNK_GRACE_MS: u64 = 3_600_000;

/// Timers of chunks fired per command. Removing a chunk reads its bytes.
pub const CHUNK_TIMERS_PER_COMMAND: usize = 16;

/// Bytes of a map's items in their stored form, since feature level 4: each is a short text or a manifest.
pub const STORED_ITEMS_BYTES_MAX: usize = 1 << 20;

/// Items per map. They all arrive in one command.
pub const MAP_ITEMS_MAX: usize = 10_000;

/// Items in flight at once per map.
pub const MAP_PARALLEL_MAX: u16 = 256;

/// Steps of a session that may be unfinished at once. Nested maps multiply them. The compiler checks this.
pub const WIDTH_MAX: u64 = 100_000;

/// Steps that a session may start, unless its limits say otherwise. Since feature level 5.
pub const SESSION_STEPS_DEFAULT: u32 = 1_000_000;

/// Iterations per loop.
pub const LOOP_ITERATIONS_MAX: u32 = 10_000;

/// Model turns of an agent with tools, including the one that answers. Since feature level 4.
pub const TURNS_MAX: u16 = 1_000;

/// The same below feature level 4.
pub const TURNS_MAX_LEVEL_3: u16 = 500;

/// Bytes of a turn with tool calls, including the reasoning that goes back to the model.
pub const TURN_BYTES_MAX: usize = 1 << 20;

/// Tool calls per turn.
pub const CALLS_MAX: usize = 32;

/// Bytes of all results that a task has saved, below feature level 4.
pub const SAVED_BYTES_MAX: usize = 1 << 20;
/// Maximum number of things that a task waits for at once.
pub const WAITS_MAX: usize = 1_000;
/// Maximum size of the input of a part, and of the data of its failure, in bytes.
pub const PART_DETAIL_BYTES_MAX: usize = 64 * 1024;
/// Maximum size of the items of a part together, in bytes. As much as the turn of a workflow's agent.
pub const PART_ITEMS_BYTES_MAX: usize = TURN_BYTES_MAX;

/// Bytes per name: of a workflow, a step, a signal, a label's key, a tenant.
pub const NAME_BYTES_MAX: usize = 128;

/// Labels per session.
pub const LABELS_MAX: usize = 32;

/// People that one approval can ask for.
pub const APPROVERS_MAX: u16 = 10;
/// Bytes of the subject, the role and the credential of an approver together.
pub const APPROVER_BYTES_MAX: usize = 2 << 10;

/// Buffered signals per session, not yet consumed by a step.
pub const BUFFERED_SIGNALS_MAX: u32 = 1_000;

/// Bytes of the name of an update or of a published value.
pub const UPDATE_NAME_BYTES_MAX: usize = 64;
/// Names that a session may publish.
pub const PUBLISHED_MAX: usize = 64;
/// Bytes of a published value.
pub const PUBLISHED_BYTES_MAX: usize = 64 * 1024;
/// Names of the scores of a session.
pub const SCORES_MAX: usize = 16;
/// Bytes of the comment on a score, and of what a finding has of a call's arguments.
pub const COMMENT_BYTES_MAX: usize = 512;
/// Trials that are kept of one session.
pub const TRIALS_MAX: usize = 256;
/// Queues and live tools that a trial names.
pub const TRIAL_NAMES_MAX: usize = 32;
/// Findings that a trial keeps.
pub const FINDINGS_MAX: usize = 32;

/// Timers fired per command. Bounds the cost of one log entry.
pub const TIMERS_PER_COMMAND: usize = 256;

/// Steps per `Redispatch` or `Suspect` command.
pub const REDISPATCH_PER_COMMAND: usize = 1_024;

/// Definitions per `Unreferenced` command.
pub const UNREFERENCED_PER_COMMAND: usize = 256;
/// Number of versions of a named workflow that are kept.
pub const WORKFLOW_VERSIONS_MAX: usize = 20;

/// Records per update of agent memory.
pub const MEMORIES_PER_COMMAND: usize = 64;

/// Bytes per update of agent memory.
pub const MEMORY_UPDATE_BYTES_MAX: usize = 1 << 20;

/// Bytes of the key of a memory record.
pub const MEMORY_KEY_BYTES_MAX: usize = 256;

/// Bytes of the content of a memory record.
pub const MEMORY_CONTENT_BYTES_MAX: usize = 64 * 1024;

/// Bytes of the metadata of a memory record.
pub const MEMORY_METADATA_BYTES_MAX: usize = 8 * 1024;

/// Bytes of the vector of a memory record: 4,096 dimensions.
pub const MEMORY_VECTOR_BYTES_MAX: usize = 16 * 1024;

/// Models whose vectors a memory record keeps. With two, nodes that use different models do not undo each other's work.
pub const MEMORY_MODELS_MAX: usize = 2;

/// Longest life of a memory record in milliseconds: about 100 years.
pub const MEMORY_LIFE_MS_MAX: u64 = 100 * 366 * 24 * 3_600_000;

/// As many changes as the commands of one entry can make in a namespace.
pub const MEMORY_CHANGES_PER_POSITION: u64 = 1 << 16;

/// How long a namespace remembers the removal of a record, for indexes that have not seen it, in milliseconds.
pub const MEMORY_REMOVAL_MS: u64 = 3_600_000;

/// How long a namespace keeps what happened in each hour, in hours: 90 days.
pub const MEMORY_USAGE_HOURS: u64 = 90 * 24;

/// How long a repeated update of agent memory can be recognized, in milliseconds: 7 days.
pub const MEMORY_REQUEST_MS: u64 = 7 * 24 * 3_600_000;

/// Schedules of a tenant in one shard.
pub const SCHEDULES_MAX: usize = 1_000;

/// Bytes of the input of a schedule's sessions.
pub const SCHEDULE_INPUT_BYTES_MAX: usize = 16 * 1024;

/// Sessions that may hold a lock at once.
pub const LOCK_HOLDERS_MAX: usize = 1_000;

/// Maximum number of queues with a limit, per tenant. Every node keeps them all in memory.
pub const QUEUE_LIMITS_MAX: usize = 256;

/// How long an ended session may hold its lock, in milliseconds since it began: a day.
pub const LOCK_HOLD_MS_MAX: u64 = 86_400_000;

/// Sessions that begin when another one frees their lock. Any others follow at once, in a command of their own.
pub const ADMISSIONS_PER_UPDATE: usize = 32;

/// What a level of priority is worth in waiting time, in milliseconds.
pub const PRIORITY_MS: u64 = 60_000;

/// Generations of children below a session that has no parent.
pub const CHILD_DEPTH_MAX: usize = 8;

/// Children that a session and its descendants may start together.
pub const DESCENDANTS_MAX: usize = 100_000;

/// Sessions that follow a change of their parent or child in the same command. Any others follow at once, in commands
/// of their own.
pub const NOTICES_PER_COMMAND: usize = TIMERS_PER_COMMAND;

/// How long a child that its parent needs is kept beyond its retention before that is checked again, in milliseconds.
pub const KEEP_CHILD_MS: u64 = 600_000;

/// Default time for a decision about a paused session: 7 days.
pub const DECIDE_MS_DEFAULT: u64 = 7 * 24 * 3600 * 1000;

/// Unclean node ends during a step's evaluation after which the step fails. Two may be a coincidence.
pub const SUSPICIONS_MAX: usize = 3;

/// Rows removed each time a session's retention timer fires.
pub const SWEEP_ROWS_PER_COMMAND: usize = 1_024;

/// Archived sessions that one command removes.
pub const ARCHIVED_PER_COMMAND: usize = 32;

/// Events of a session that one command imports or forks. Larger ones go in stages, since feature level 4.
pub const IMPORT_EVENTS_MAX: usize = 10_000;

/// Retries in the history of an imported or forked session. Replaying one visits every step.
pub const IMPORT_RETRIES_MAX: usize = 100;

/// Rows of an imported or forked session, since feature level 3. A single event can add thousands.
pub const IMPORT_ROWS_MAX: usize = 200_000;

/// Encoded bytes of an imported or forked session.
pub const IMPORT_BYTES_MAX: usize = 4 << 20;

/// Events in a part of a history, which one stage of an import replays at most.
pub const PART_EVENTS_MAX: usize = 1_024;

/// Bytes of values and items after which a part of a history ends.
pub const PART_BYTES: usize = 512 * 1024;

/// Chunks that one stage of an import takes hold of.
pub const PART_CHUNKS_MAX: usize = 256;

/// Rows that a stage of an import scans or writes before it leaves the rest of its events to the next stage.
pub const STAGE_ROWS: usize = 16_384;

/// How long an import waits for its next stage before it is removed, in milliseconds.
pub const IMPORT_IDLE_MS: u64 = 3_600_000;

/// Corrections of the workflow of a session. Its row names every earlier definition.
pub const CORRECTIONS_MAX: usize = 32;

/// Bytes of the name of a conversation. It is a part of the key of a lock.
pub const CONVERSATION_NAME_BYTES_MAX: usize = 100;
/// Bytes of the state of a conversation, of which each turn gets a copy.
pub const CONVERSATION_STATE_BYTES_MAX: usize = 256 << 10;
/// Default for how long a conversation is kept after its last exchange, in milliseconds: 30 days.
pub const CONVERSATION_RETENTION_MS_DEFAULT: u64 = 30 * 24 * 3_600_000;

/// Longest retry delay that a vendor can request, in milliseconds.
pub const PAUSE_MS_MAX: u32 = 3_600_000;

/// Bytes kept per error message.
pub const MESSAGE_BYTES_MAX: usize = 4 * 1024;

/// Default retention of ended sessions: 7 days.
pub const RETENTION_MS_DEFAULT: u64 = 7 * 24 * 3600 * 1000;
/// How long the idempotency key of a start is kept at least, from the end of its session, in milliseconds.
pub const START_KEY_KEPT_MS: u64 = 24 * 3600 * 1000;

const _: () = assert!(NODES_MAX <= u16::MAX as usize, "node numbers are 16 bits wide");
const _: () = assert!(MAP_PARALLEL_MAX as usize <= MAP_ITEMS_MAX, "MAP_PARALLEL_MAX exceeds MAP_ITEMS_MAX");
