//! Trace export over OTLP: one trace per session, derived from its events.
//!
//! The leader of a session's shard exports spans for what it applies: one for the session, one for each piece of
//! work and for how long it waited to be started, one for each provider call, and two for each commit: from the
//! proposal until a majority has it (`quorum`), and from then until it is applied (`apply`). The node that a
//! client talks to exports the span of the request. Span ids are computed ([`ids::TraceContext`]), so that the
//! spans of different nodes form one trace, whoever leads.

mod encode;
mod export;
mod queue;

use std::{
    borrow::Cow,
    collections::{BTreeMap, HashMap},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use consensus::{Clock, Leadership, Observer};
use ids::{Digest, NodeId, SessionId, ShardId, StepId, TRACE_LABEL, Timestamp, TraceContext};
use machine::{Definition, Event, EventData, Failure, Observation, ObservedSession, Report, SessionRow};
use opentelemetry::{KeyValue, trace::SpanKind};
use parking_lot::Mutex;
use storage::MetadataEntry;
use tokio::sync::watch;
use workflow::{Spec, Task};

use self::{export::Exporter, queue::Queue};
use crate::{
    config, gen_ai,
    metrics::{Commits, DroppedSpans},
    slos::Slos,
};

/// Kinds of spans besides those of steps. Span ids are derived from them.
const REQUEST: u64 = 1;
const QUORUM: u64 = 2;
const CALL: u64 = 3;
const APPLY: u64 = 4;
const DISPATCH: u64 = 5;
/// Maximum workflows whose node kinds are cached.
const KINDS_MAX: usize = 1_024;
/// How long a node that stops waits for the export of its last spans.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// Exports spans to an OTLP receiver.
pub(crate) struct Traces {
    queue: Queue,
    names: config::SpanNames,
    /// Share of traces to export, as an upper bound for the last 56 bits of their ids.
    sampled_below: u64,
    /// Kinds of the nodes of recent workflows.
    kinds: Mutex<HashMap<Digest, Arc<[Kind]>>>,
    started: OnceLock<Started>,
}

/// State that exists once the node runs.
struct Started {
    shards: BTreeMap<ShardId, Replica>,
    clock: Arc<dyn Clock>,
}

/// A shard's replica on this node.
struct Replica {
    leadership: watch::Receiver<Leadership>,
    /// When it began to apply the current entries, in microseconds since 1970.
    applying: AtomicU64,
    /// The last commit exported: its session, and when it was proposed.
    last_commit: Mutex<Option<(SessionId, Timestamp)>>,
}

/// What a node of a workflow does.
#[derive(Debug, Clone)]
enum Kind {
    Agent(String),
    Task(String),
    Other,
}

/// A span to export.
#[derive(Debug)]
struct Span {
    name: Cow<'static, str>,
    kind: SpanKind,
    context: TraceContext,
    parent: u64,
    from: Timestamp,
    to: Timestamp,
    attributes: Vec<KeyValue>,
    failed: Option<String>,
}

impl Span {
    /// A span for something inside this node, as a child of another span.
    fn within(
        parent: TraceContext,
        context: TraceContext,
        name: &'static str,
        (from, to): (Timestamp, Timestamp),
    ) -> Self {
        let (kind, parent) = (SpanKind::Internal, parent.span);
        Self { name: name.into(), kind, context, parent, from, to, attributes: Vec::new(), failed: None }
    }
}

impl std::fmt::Debug for Traces {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Traces").finish_non_exhaustive()
    }
}

impl Traces {
    /// # Errors
    ///
    /// The receiver's URL or an environment variable is invalid, or the HTTP client cannot be built.
    pub(crate) fn new(config: &config::Traces, node: &str, dropped: &DroppedSpans) -> Result<Self, String> {
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "checked to be a share")]
        let sampled_below = (config.share * (1u64 << 56) as f64) as u64;
        let exporter = Exporter::new(config, node, dropped.because("export_failed"))?;
        Ok(Self {
            queue: Queue::start(exporter, dropped.because("queue_full")),
            names: config.span_names,
            sampled_below,
            kinds: Mutex::default(),
            started: OnceLock::new(),
        })
    }

    /// Starts exporting what this node applies as a leader.
    pub(crate) fn start(&self, node: &consensus::Node) {
        let replica =
            |leadership| Replica { leadership, applying: AtomicU64::new(0), last_commit: Mutex::default() };
        let shards =
            node.groups().iter().map(|(shard, group)| (*shard, replica(group.leadership()))).collect();
        // `start` is called once.
        let _ = self.started.set(Started { shards, clock: node.clock() });
    }

    /// Exports the remaining spans, and shuts down.
    pub(crate) async fn stop(&self) {
        if tokio::time::timeout(STOP_TIMEOUT, self.queue.stop()).await.is_err() {
            tracing::warn!("timed out exporting the last spans");
        }
    }

    /// Exports the span of an answered request about a session, with its status and whether the node failed.
    pub(crate) fn requested(
        &self,
        name: String,
        (session, given): (SessionId, Option<TraceContext>),
        (from, to): (Timestamp, Timestamp),
        ((attribute, status), failed): ((&'static str, i64), bool),
    ) {
        let root = TraceContext::of_session(session, given);
        if !self.is_sampled(root) {
            return;
        }
        let parent = given.map_or(root.span, |given| given.span);
        // Random, because many requests may be about one session.
        let context = root.child(REQUEST, &[from.0, random::any()]);
        let attributes =
            vec![KeyValue::new("orchestra.session", session.to_string()), KeyValue::new(attribute, status)];
        let failed = failed.then(|| status.to_string());
        self.queue.push(&Span {
            name: name.into(),
            kind: SpanKind::Server,
            context,
            parent,
            from,
            to,
            attributes,
            failed,
        });
    }

    /// Whether the spans of a trace are exported.
    fn is_sampled(&self, context: TraceContext) -> bool {
        #[allow(clippy::cast_possible_truncation, reason = "the last bits")]
        let place = context.trace as u64 & ((1 << 56) - 1);
        context.sampled && place < self.sampled_below
    }

    /// Records the time: what the shard applies next was committed before now.
    fn applying(&self, shard: ShardId) {
        let Some(started) = self.started.get() else { return };
        if let Some(replica) = started.shards.get(&shard) {
            replica.applying.store(started.clock.wall().0, Ordering::Relaxed);
        }
    }

    /// Exports the spans of an applied event, if this node leads the shard.
    fn applied(&self, session: &ObservedSession<'_>, event: &Event, dispatched_at: Option<Timestamp>) {
        let Some(started) = self.started.get() else { return };
        let Some(replica) = started.shards.get(&session.session.shard()) else { return };
        if !matches!(*replica.leadership.borrow(), Leadership::Here { .. }) {
            return;
        }
        let given = client_context(session.row);
        let root = TraceContext::of_session(session.session, given);
        if !self.is_sampled(root) {
            return;
        }
        let of_work = match (&event.data, event.step) {
            (
                EventData::StepCompleted { dispatch, started_at, report, attempt, .. }
                | EventData::ToolsCalled { dispatch, started_at, report, attempt, .. },
                Some(step),
            ) => Some((step, *dispatch, *started_at, (attempt.0, report.as_ref(), None))),
            (EventData::StepFailed { dispatch, started_at, report, attempt, failure, .. }, Some(step)) => {
                Some((step, *dispatch, *started_at, (attempt.0, report.as_ref(), Some(failure))))
            }
            _ => None,
        };
        let mut parent = root;
        if let Some((step, dispatch, started_at, what)) = of_work {
            parent = root.of_step(step, dispatch);
            if let Some(dispatched_at) = dispatched_at.filter(|dispatched_at| *dispatched_at < started_at) {
                self.queue.push(&Span::within(
                    root,
                    parent.child(DISPATCH, &[]),
                    "dispatch",
                    (dispatched_at, started_at),
                ));
            }
            self.work(session, (step, parent, root.span), (started_at, event.at), what);
        }
        self.commit(started, replica, (session.session, event), parent);
        if event.data.ends_session() {
            self.ended(session, event, (root, given));
        }
    }

    /// Exports the spans of a commit. It may contain several events of a session; the spans become children of
    /// what the first event is about.
    fn commit(
        &self,
        started: &Started,
        replica: &Replica,
        (session, event): (SessionId, &Event),
        parent: TraceContext,
    ) {
        let commit = Some((session, event.at));
        if std::mem::replace(&mut *replica.last_commit.lock(), commit) == commit {
            return;
        }
        let committed = Timestamp(replica.applying.load(Ordering::Relaxed)).max(event.at);
        let stages =
            [("quorum", QUORUM, (event.at, committed)), ("apply", APPLY, (committed, started.clock.wall()))];
        for (name, kind, time) in stages {
            let mut span = Span::within(parent, parent.child(kind, &[event.seq.0]), name, time);
            span.attributes.push(KeyValue::new("orchestra.event", event.data.kind()));
            self.queue.push(&span);
        }
    }

    /// Exports the span of the session as a whole.
    fn ended(
        &self,
        session: &ObservedSession<'_>,
        event: &Event,
        (root, given): (TraceContext, Option<TraceContext>),
    ) {
        let failed = match &event.data {
            EventData::SessionFailed { failure } => Some(failure.code.clone()),
            _ => None,
        };
        let mut attributes = vec![
            KeyValue::new("orchestra.session", session.session.to_string()),
            KeyValue::new("orchestra.workflow", session.row.workflow.clone()),
            KeyValue::new("orchestra.tenant", session.row.tenant.clone()),
            KeyValue::new("orchestra.outcome", event.data.kind()),
        ];
        attributes.extend(gen_ai::session_attributes(&session.row.workflow));
        self.queue.push(&Span {
            name: gen_ai::session_span_name(&session.row.workflow).into(),
            kind: SpanKind::Internal,
            context: root,
            parent: given.map_or(0, |given| given.span),
            from: session.row.created_at,
            to: event.at,
            attributes,
            failed,
        });
    }

    /// Exports the spans of a piece of work and of its provider calls.
    fn work(
        &self,
        session: &ObservedSession<'_>,
        (step, context, parent): (StepId, TraceContext, u64),
        (from, to): (Timestamp, Timestamp),
        (attempt, report, failure): (u32, Option<&Report>, Option<&Failure>),
    ) {
        let name = session.definition.nodes.get(usize::from(step.node)).map_or("", |node| node.name.as_str());
        let kind = self.kind(session.definition, step);
        let mut attributes = vec![
            KeyValue::new("orchestra.step", step.to_string()),
            KeyValue::new("orchestra.step.name", name.to_owned()),
            KeyValue::new("orchestra.attempt", i64::from(attempt)),
        ];
        let title = match (&kind, self.names) {
            (Kind::Task(queue), config::SpanNames::Oao) => {
                attributes.push(KeyValue::new("messaging.destination.name", queue.clone()));
                format!("oao.tool.{name}")
            }
            (_, config::SpanNames::Oao) => format!("oao.step.{}", step.node),
            (Kind::Task(queue), config::SpanNames::Orchestra) => {
                attributes.push(KeyValue::new("messaging.destination.name", queue.clone()));
                format!("task {name}")
            }
            (_, config::SpanNames::Orchestra) => format!("step {name}"),
        };
        let failed = failure.map(|failure| failure.code.clone());
        self.queue.push(&Span {
            name: title.into(),
            kind: SpanKind::Internal,
            context,
            parent,
            from,
            to,
            attributes,
            failed,
        });
        let Some(report) = report else { return };
        let role = if let Kind::Agent(role) = kind { role } else { String::new() };
        let mut begun = from;
        for (number, call) in (0..).zip(&report.calls) {
            let ended = begun.plus_millis(call.latency_ms);
            let last = call.failure.is_none();
            self.queue.push(&Span {
                name: format!("chat {}", call.model).into(),
                kind: SpanKind::Client,
                context: context.child(CALL, &[number]),
                parent: context.span,
                from: begun,
                to: ended,
                attributes: gen_ai::call_attributes(call, report, &role, last),
                failed: call.failure.as_ref().map(|failure| failure.code.clone()),
            });
            begun = ended;
        }
    }

    fn kind(&self, definition: &Definition, step: StepId) -> Kind {
        let mut known = self.kinds.lock();
        if !known.contains_key(&definition.hash) {
            if known.len() >= KINDS_MAX {
                known.clear();
            }
            let kind = |node: &machine::Node| match (&node.kind, Spec::parse(&node.spec)) {
                (machine::NodeKind::Task { queue }, _) => Kind::Task(queue.clone()),
                (_, Ok(Spec { task: Task::Agent(agent), .. })) => Kind::Agent(agent.role),
                _ => Kind::Other,
            };
            known.insert(definition.hash, definition.nodes.iter().map(kind).collect());
        }
        let kinds = known.get(&definition.hash);
        kinds.and_then(|kinds| kinds.get(usize::from(step.node))).cloned().unwrap_or(Kind::Other)
    }
}

/// Trace context that the client sent when it started the session.
pub(crate) fn client_context(row: &SessionRow) -> Option<TraceContext> {
    row.labels.iter().find(|(key, _)| key == TRACE_LABEL)?.1.parse().ok()
}

/// Forwards the observations of consensus to SLOs, traces and metrics.
#[derive(Debug)]
pub(crate) struct Telemetry {
    pub(crate) slos: Arc<Slos>,
    pub(crate) traces: Option<Arc<Traces>>,
    pub(crate) commits: Commits,
}

impl Observer for Telemetry {
    fn observe(&self, session: &ObservedSession<'_>, observation: Observation<'_>) {
        self.slos.observe(session, observation);
        if let (Some(traces), Observation::Appended { event, dispatched_at }) = (&self.traces, observation) {
            traces.applied(session, event, dispatched_at);
        }
    }

    fn applying(&self, shard: ShardId) {
        if let Some(traces) = &self.traces {
            traces.applying(shard);
        }
    }

    fn probed(&self, node: NodeId, answered: bool, at: Timestamp) {
        self.slos.probed(node, answered, at);
    }

    fn compared(&self, node: NodeId, equal: bool, at: Timestamp) {
        self.slos.compared(node, equal, at);
    }

    fn committed(&self, shard: ShardId, commands: usize, took: Duration) {
        self.commits.committed(shard, commands, took);
    }

    fn changes(&self, now: Timestamp) -> Vec<MetadataEntry> {
        self.slos.changes(now)
    }

    fn restore(&self, entries: Vec<MetadataEntry>) {
        self.slos.restore(entries);
    }
}
