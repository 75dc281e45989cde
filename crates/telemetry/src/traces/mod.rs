//! Trace export over OTLP: one trace per session, derived from its events.
//!
//! The leader of a session's shard exports spans for what it applies: one for the session, one for each piece of
//! work and for how long it waited to be started, one for each provider call, and two for each commit: from the
//! proposal until a majority has it (`quorum`), and from then until it is applied (`apply`). The node that a
//! client talks to exports the span of the request. Span ids are computed ([`ids::TraceContext`]), so that the
//! spans of different nodes form one trace, whoever leads.

mod content;
mod descriptions;
mod encode;
mod export;
mod grpc;
mod http;
mod options;
mod queue;
mod span;

use std::{
    collections::{BTreeMap, HashMap},
    fmt,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use consensus::Clock;
use ids::{Digest, SessionId, ShardId, StepId, TRACE_LABEL, Timestamp, TraceContext};
use machine::{Event, EventData, Failure, Node, NodeKind, ObservedSession, Report, SessionRow};
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
use parking_lot::{Mutex, RwLock};
use providers::Redactor;
use tokio::runtime::Handle;
use workflow::Spec;

pub use self::options::{ClientFlag, SpanNames, TraceExport, TraceProtocol};
use self::{content::Content, descriptions::Descriptions, export::Exporter, queue::Queue, span::Span};
pub use crate::gen_ai::TracedProvider;
use crate::{
    attribute::Value,
    gen_ai::{self, ModelCall, Request},
    metrics::Metrics,
};

/// Kinds of spans besides those of steps. Span ids are derived from them.
const REQUEST: u64 = 1;
const QUORUM: u64 = 2;
const CALL: u64 = 3;
const APPLY: u64 = 4;
const DISPATCH: u64 = 5;
/// Maximum number of nodes whose requests are cached.
const REQUESTS_MAX: usize = 8_192;
/// How long a node that stops waits for the export of its last spans.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// Exports spans to an OTLP receiver.
pub struct Traces {
    queue: Queue,
    names: SpanNames,
    /// Share of traces to export, as an upper bound for the last 56 bits of their ids.
    sampled_below: u64,
    client_flag: ClientFlag,
    /// Removes secrets from the content of model calls; `None` if that is not exported.
    content: Option<Redactor>,
    /// What the nodes of recent workflows ask of models, by definition and node.
    requests: Mutex<HashMap<(Digest, u16), Request>>,
    descriptions: Descriptions,
    providers: BTreeMap<String, TracedProvider>,
    started: OnceLock<Started>,
}

/// State that exists once the node runs.
struct Started {
    /// A shard is added when it is first applied, because shards are appended while the node runs.
    shards: RwLock<BTreeMap<ShardId, Arc<Replica>>>,
    clock: Arc<dyn Clock>,
}

impl Started {
    fn replica(&self, shard: ShardId) -> Arc<Replica> {
        let known = self.shards.read().get(&shard).cloned();
        known.unwrap_or_else(|| Arc::clone(self.shards.write().entry(shard).or_default()))
    }
}

/// A shard's replica on this node.
#[derive(Default)]
struct Replica {
    /// When it began to apply the current entries, in microseconds since 1970.
    applying: AtomicU64,
    /// The last commit exported: its session, and when it was proposed.
    last_commit: Mutex<Option<(SessionId, Timestamp)>>,
}

impl fmt::Debug for Traces {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Traces").finish_non_exhaustive()
    }
}

impl Traces {
    /// Prepares the export of the node with this name.
    ///
    /// # Errors
    ///
    /// The client of the receiver cannot be built.
    pub fn new(
        config: &TraceExport,
        node: &str,
        metrics: &Metrics,
        redactor: &Redactor,
    ) -> Result<Self, String> {
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "checked to be a share")]
        let sampled_below = (config.share * (1u64 << 56) as f64) as u64;
        let exporter = Exporter::new(config, node, metrics.dropped_spans.because("export_failed"))?;
        Ok(Self {
            queue: Queue::start(exporter, metrics.dropped_spans.because("queue_full")),
            names: config.span_names,
            sampled_below,
            client_flag: config.client_flag,
            content: config.content.then(|| redactor.clone()),
            requests: Mutex::default(),
            descriptions: Descriptions::new(Handle::current()),
            providers: BTreeMap::new(),
            started: OnceLock::new(),
        })
    }

    /// Lets the spans of model calls describe the configured providers, which are given by name.
    #[must_use]
    pub fn with_providers(self, providers: BTreeMap<String, TracedProvider>) -> Self {
        Self { providers, ..self }
    }

    /// Starts exporting what this node applies as a leader.
    pub fn start(&self, node: &consensus::Node) {
        // `start` is called once.
        let _ = self.started.set(Started { shards: RwLock::default(), clock: node.clock() });
    }

    /// Exports the remaining spans, and shuts down.
    pub async fn stop(&self) {
        if tokio::time::timeout(STOP_TIMEOUT, self.queue.stop()).await.is_err() {
            tracing::warn!("timed out exporting the last spans");
        }
    }

    /// Exports the span of an answered request about a session, with its status and whether the node failed.
    pub fn requested(
        &self,
        name: &[&str],
        (session, given): (SessionId, Option<TraceContext>),
        (from, to): (Timestamp, Timestamp),
        ((attribute, status), failed): ((&'static str, i64), bool),
    ) {
        let root = TraceContext::of_session(session, given);
        if !self.is_sampled(root, given) {
            return;
        }
        let parent = given.map_or(root.span, |given| given.span);
        // Random, because many requests may be about one session.
        let context = root.child(REQUEST, &[from.0, rand::random()]);
        let failed = failed.then(|| status.to_string());
        self.push(&Span {
            name,
            kind: SpanKind::Server,
            context,
            parent,
            from,
            to,
            attributes: &[("orchestra.session", Value::Id(&session)), (attribute, Value::Number(status))],
            failed: failed.as_deref(),
        });
    }

    /// Exports a span that may have failed. If so, the code of its failure becomes an attribute.
    fn push(&self, span: &Span<'_>) {
        let Some(code) = span.failed else { return self.queue.push(span) };
        let mut attributes = span.attributes.to_vec();
        attributes.push(gen_ai::error_type(code));
        self.queue.push(&Span { attributes: &attributes, ..*span });
    }

    /// Whether the spans of a trace are exported.
    fn is_sampled(&self, context: TraceContext, given: Option<TraceContext>) -> bool {
        #[allow(clippy::cast_possible_truncation, reason = "the last bits")]
        let place = context.trace as u64 & ((1 << 56) - 1);
        match (self.client_flag, given) {
            (ClientFlag::Decides, Some(given)) => given.sampled,
            (ClientFlag::Ignored, _) => place < self.sampled_below,
            _ => context.sampled && place < self.sampled_below,
        }
    }

    /// Records the time: what the shard applies next was committed before now.
    pub(crate) fn applying(&self, shard: ShardId) {
        let Some(started) = self.started.get() else { return };
        started.replica(shard).applying.store(started.clock.wall().0, Ordering::Relaxed);
    }

    /// Exports the spans of an event that this node has applied as the leader of its shard.
    pub(crate) fn applied(
        &self,
        session: &ObservedSession<'_>,
        event: &Event,
        dispatched_at: Option<Timestamp>,
    ) {
        let Some(started) = self.started.get() else { return };
        let given = client_context(session.row);
        let root = TraceContext::of_session(session.session, given);
        if !self.is_sampled(root, given) {
            return;
        }
        let of_work = match (&event.data, event.step) {
            (
                EventData::StepCompleted { dispatch, started_at, report, attempt, .. }
                | EventData::ToolsCalled { dispatch, started_at, report, attempt, .. },
                Some(step),
            ) => Some((step, *dispatch, *started_at, (attempt.0, report.as_deref(), None))),
            (EventData::StepFailed { dispatch, started_at, report, attempt, failure, .. }, Some(step)) => {
                Some((step, *dispatch, *started_at, (attempt.0, report.as_deref(), Some(failure))))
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
                    &["dispatch"],
                    (dispatched_at, started_at),
                ));
            }
            self.work(session, (step, parent, root), (started_at, event), what);
        }
        self.commit(started, &started.replica(session.session.shard()), (session.session, event), parent);
        // Also at the end, for the next session: another node may have led at the start.
        if matches!(event.data, EventData::SessionStarted { .. }) || event.data.ends_session() {
            self.descriptions.prefetch(session.definition);
        }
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
        let stages = [
            (&["quorum"], QUORUM, (event.at, committed)),
            (&["apply"], APPLY, (committed, started.clock.wall())),
        ];
        let attributes = &[("orchestra.event", Value::Text(event.data.kind()))];
        for (name, kind, time) in stages {
            let span = Span::within(parent, parent.child(kind, &[event.seq.0]), name, time);
            self.queue.push(&Span { attributes, ..span });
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
            EventData::SessionFailed { failure } => Some(failure.code.as_str()),
            _ => None,
        };
        let workflow = &session.row.workflow;
        let description = self.descriptions.get(session.definition);
        let mut attributes = vec![
            ("orchestra.session", Value::Id(&session.session)),
            ("orchestra.workflow", Value::Text(workflow)),
            ("orchestra.tenant", Value::Text(&session.row.tenant)),
            ("orchestra.outcome", Value::Text(event.data.kind())),
        ];
        attributes.extend(gen_ai::session_attributes(
            workflow,
            description.as_deref(),
            session.row.conversation(),
        ));
        self.push(&Span {
            name: &[gen_ai::INVOKE_WORKFLOW, " ", workflow],
            kind: SpanKind::Internal,
            context: root,
            parent: given.map_or(0, |given| given.span),
            from: session.row.created_at,
            to: event.at,
            attributes: &attributes,
            failed,
        });
    }

    /// Exports the spans of a piece of work and of its provider calls.
    fn work(
        &self,
        session: &ObservedSession<'_>,
        (step, context, parent): (StepId, TraceContext, TraceContext),
        (from, event): (Timestamp, &Event),
        (attempt, report, failure): (u32, Option<&Report>, Option<&Failure>),
    ) {
        let Some(node) = session.definition.nodes.get(usize::from(step.node)) else { return };
        let queue = if let NodeKind::Task { queue } = &node.kind { Some(queue.as_str()) } else { None };
        let mut number = itoa::Buffer::new();
        let name = match (self.names, queue) {
            (SpanNames::Orchestra, Some(_)) => ["task ", &node.name],
            (SpanNames::Orchestra, None) => ["step ", &node.name],
            (SpanNames::Oao, Some(_)) => ["oao.tool.", &node.name],
            (SpanNames::Oao, None) => ["oao.step.", number.format(step.node)],
        };
        let of_task = [
            ("orchestra.step", Value::Id(&step)),
            ("orchestra.step.name", Value::Text(&node.name)),
            ("orchestra.attempt", Value::Number(attempt.into())),
            ("messaging.destination.name", Value::Text(queue.unwrap_or_default())),
        ];
        let [of_step @ .., _destination] = &of_task;
        self.push(&Span {
            attributes: if queue.is_some() { &of_task } else { of_step },
            failed: failure.map(|failure| failure.code.as_str()),
            ..Span::within(parent, context, &name, (from, event.at))
        });
        if let Some(report) = report.filter(|report| !report.calls.is_empty()) {
            let request = self.request((session.definition.hash, step.node), node);
            self.calls(
                context,
                (from, &event.data),
                report,
                (&request, node.role.as_deref(), session.row.conversation()),
            );
        }
    }

    /// Exports the spans of a step's provider calls, which were made one after the other.
    fn calls(
        &self,
        step: TraceContext,
        (mut from, event): (Timestamp, &EventData),
        report: &Report,
        (request, role, conversation): (&Request, Option<&str>, Option<&str>),
    ) {
        let content = self.content.as_ref().and_then(|redactor| Content::of(event, redactor));
        let last = report.calls.iter().rposition(gen_ai::has_request);
        for (number, call) in report.calls.iter().enumerate() {
            let to = from.plus_millis(call.latency_ms);
            let provider = self.providers.get(&call.provider);
            let outcome = (last == Some(number)).then_some(event);
            let described = ModelCall { call, report, request, role, conversation, provider, outcome };
            let mut attributes = described.attributes();
            if let Some(content) = content.as_ref().filter(|_| gen_ai::has_request(call)) {
                attributes.extend(content.attributes(last == Some(number)));
            }
            self.push(&Span {
                name: &[described.operation(), " ", &call.model],
                kind: SpanKind::Client,
                context: step.child(CALL, &[number as u64]),
                parent: step.span,
                from,
                to,
                attributes: &attributes,
                failed: call.failure.as_ref().map(|failure| failure.code.as_str()),
            });
            from = to;
        }
    }

    /// What a node asks of models.
    fn request(&self, key: (Digest, u16), node: &Node) -> Request {
        let mut requests = self.requests.lock();
        if requests.len() >= REQUESTS_MAX {
            requests.clear();
        }
        let parse = || Spec::parse(&node.spec).map_or(Request::Reported, |spec| Request::new(spec.task));
        requests.entry(key).or_insert_with(parse).clone()
    }
}

/// Trace context that the client sent when it started the session.
pub fn client_context(row: &SessionRow) -> Option<TraceContext> {
    row.labels.iter().find(|(key, _)| key == TRACE_LABEL)?.1.parse().ok()
}
