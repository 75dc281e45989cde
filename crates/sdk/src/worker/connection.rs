//! Connections of a worker to the cluster, one after the other, and its tasks, which outlive them.

use std::{future::Future, mem::take, panic::AssertUnwindSafe, sync::Arc, time::Duration};

use backon::{BackoffBuilder as _, ExponentialBuilder};
use futures_util::{FutureExt as _, StreamExt as _, stream};
use hashbrown::{HashMap, HashSet};
use parking_lot::Mutex;
use proto::{
    api::{
        Fetch, Fetched, FromWorker, Heartbeat, Hello, Leaving, Outcome, Save, Saved, TaskFailure, ToWorker,
        Welcome, from_worker, outcome, to_worker, worker_service_client::WorkerServiceClient,
    },
    pieces::{self, Joiner, PIECE_BYTES_MAX},
};
use serde_json::Value;
use tokio::{
    sync::{mpsc, oneshot},
    task::AbortHandle,
    time::Instant,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Streaming, transport::Endpoint};

use super::{
    Error, Failure, HandlerMessage, Identity, Options, Task,
    bearer::Bearer,
    cache::{self, Cache},
    driver::Parts,
    endpoint::endpoint,
    late::LateSaves,
};
use crate::token::authorization;

/// The pauses between attempts to connect, before their jitter.
const BACKOFF: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_millis(50))
    .with_max_delay(BACKOFF_MAX)
    .without_max_times();
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// Capacity of the queue of outgoing messages.
const OUTGOING_LEN: usize = 1024;
/// Maximum size of a task's output as JSON, in bytes. The cluster accepts no more.
pub(super) const OUTPUT_BYTES_MAX: usize = pieces::VALUE_BYTES_MAX;
/// Minimum interval between log messages about the same unreachable endpoint.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// A running worker. It lives as long as its tasks, and has one connection at a time.
pub(super) struct Worker<H> {
    options: Options,
    identity: Identity,
    bearer: Bearer,
    instance: String,
    handler: Arc<H>,
    /// With the run of its handler, once a task has all its saved results.
    running: HashMap<String, (AbortHandle, Option<Arc<Parts>>)>,
    unrecorded: HashMap<String, Outcome>,
    /// Results that are not saved yet, by task.
    unsaved: HashMap<String, (Save, oneshot::Sender<Option<TaskFailure>>)>,
    /// Requests for saved results that are not answered yet, by task.
    unfetched: HashMap<String, (Fetch, oneshot::Sender<Fetched>)>,
    late: LateSaves,
    cache: Arc<Mutex<Cache>>,
    /// The long message that is arriving.
    joiner: Joiner,
    sender: mpsc::Sender<HandlerMessage>,
    messages: mpsc::Receiver<HandlerMessage>,
    /// Whether the worker was asked to stop.
    pub(super) leaving: bool,
    /// Nodes from the options.
    configured: Vec<Endpoint>,
    /// All known nodes: those from the options, and those that the cluster announced.
    endpoints: Vec<Endpoint>,
    /// When each unreachable node was last logged.
    unreachable: HashMap<String, Instant>,
}

/// How a connection ended.
enum End {
    /// In order: the node asked the worker to connect to another one, or all work is done.
    Closed,
    /// It broke, or was never established.
    Broken,
}

impl<H, F> Worker<H>
where
    H: Fn(Task) -> F + Send + Sync + 'static,
    F: Future<Output = Result<Value, Failure>> + Send + 'static,
{
    pub(super) fn new(options: Options, identity: Identity, handler: H) -> Result<Self, Error> {
        let configured =
            options.endpoints.iter().map(|url| endpoint(url, &options, identity.certificate.as_ref()));
        let configured = configured.collect::<Result<Vec<_>, _>>()?;
        if configured.is_empty() {
            return Err(Error::Endpoint { endpoint: String::new() });
        }
        let (sender, messages) = mpsc::channel(options.capacity as usize + OUTGOING_LEN);
        let instance = format!("{:032x}", rand::random::<u128>());
        Ok(Self {
            bearer: Bearer::new(options.token.clone(), identity.token_source.clone()),
            options,
            identity,
            instance,
            handler: Arc::new(handler),
            running: HashMap::new(),
            unrecorded: HashMap::new(),
            unsaved: HashMap::new(),
            unfetched: HashMap::new(),
            late: LateSaves::default(),
            cache: Arc::default(),
            joiner: Joiner::default(),
            sender,
            messages,
            leaving: false,
            endpoints: configured.clone(),
            configured,
            unreachable: HashMap::new(),
        })
    }

    pub(super) async fn run(mut self, stop: impl Future<Output = ()>) -> Result<(), Error> {
        tokio::pin!(stop);
        let (mut backoff, mut next) = (BACKOFF.build(), rand::random_range(0..self.endpoints.len()));
        // A node may be lost at the moment when the worker takes leave of it. Without work left, no other is needed.
        while !self.is_finished() {
            let began = Instant::now();
            let endpoint = self.endpoints[next % self.endpoints.len()].clone();
            let end = self.connection(&endpoint, stop.as_mut()).await?;
            next = next.wrapping_add(1);
            match end {
                End::Closed => backoff = BACKOFF.build(),
                End::Broken => {
                    if began.elapsed() > BACKOFF_MAX {
                        backoff = BACKOFF.build();
                    }
                    let pause = backoff.next().unwrap_or(BACKOFF_MAX);
                    tokio::time::sleep(pause.mul_f64(rand::random_range(0.5..1.0))).await;
                }
            }
        }
        Ok(())
    }

    /// Runs one connection, from the handshake to its end.
    async fn connection(
        &mut self,
        endpoint: &Endpoint,
        mut stop: std::pin::Pin<&mut impl Future<Output = ()>>,
    ) -> Result<End, Error> {
        let (send, outgoing) = mpsc::channel(OUTGOING_LEN);
        let opened = tokio::select! {
            opened = self.open(endpoint, &send, outgoing) => opened?,
            () = stop.as_mut(), if !self.leaving => {
                self.leaving = true;
                return Ok(End::Closed);
            }
        };
        let Some((mut incoming, welcome)) = opened else { return Ok(End::Broken) };
        tracing::info!(endpoint = %endpoint.uri(), "connected");
        self.unreachable.clear();
        self.bearer.note_accepted();
        self.update_endpoints(endpoint, &welcome.endpoints);
        let lease = Duration::from_millis(u64::from(welcome.lease_ms).max(100));
        let outcomes = self.unrecorded.values().cloned().map(from_worker::Message::Outcome);
        let results = self.unsaved.values().map(|(save, _)| from_worker::Message::Save(save.clone()));
        let fetches = self.unfetched.values().map(|(fetch, _)| from_worker::Message::Fetch(fetch.clone()));
        let repeated: Vec<_> = outcomes.chain(results).chain(fetches).collect();
        self.joiner = Joiner::default();
        self.late.repeat();
        for repeated in repeated {
            if send.send(message(repeated)).await.is_err() {
                return Ok(End::Broken);
            }
        }
        if self.leaving && send.send(message(from_worker::Message::Leaving(Leaving {}))).await.is_err() {
            return Ok(End::Broken);
        }
        let mut heartbeat = tokio::time::interval(lease / 4);
        let mut batch = Vec::new();
        loop {
            while let Some(save) = self.late.unsent.pop() {
                if send.send(message(from_worker::Message::Save(save))).await.is_err() {
                    return Ok(End::Broken);
                }
            }
            if self.is_finished() {
                return Ok(End::Closed);
            }
            let outgoing = tokio::select! {
                first = incoming.message() => {
                    // Handle all that have arrived together, without polling the other branches for each.
                    let arrived = std::iter::from_fn(|| incoming.message().now_or_never());
                    let mut arrived = std::iter::once(first).chain(arrived).take(OUTGOING_LEN);
                    match arrived.find_map(|received| self.handle(endpoint, received)) {
                        Some(end) => return Ok(end),
                        None => continue,
                    }
                },
                Some(first) = self.messages.recv() => {
                    batch.push(first);
                    // Other handlers may be about to finish. Yield once per batch, so that their messages go out
                    // in the same packet.
                    tokio::task::yield_now().await;
                    while batch.len() < OUTGOING_LEN
                        && let Ok(next) = self.messages.try_recv()
                    {
                        batch.push(next);
                    }
                    // Keep all outcomes before the first is sent, because the connection may break while sending.
                    let outgoing = batch.drain(..).filter_map(|message| self.outgoing(message));
                    let outgoing: Vec<_> = outgoing.collect();
                    for outgoing in outgoing {
                        if send.send(message(outgoing)).await.is_err() {
                            return Ok(End::Broken);
                        }
                    }
                    continue;
                },
                _ = heartbeat.tick() => {
                    self.late.expire();
                    from_worker::Message::Heartbeat(Heartbeat {})
                }
                () = stop.as_mut(), if !self.leaving => {
                    self.leaving = true;
                    from_worker::Message::Leaving(Leaving {})
                }
            };
            if send.send(message(outgoing)).await.is_err() {
                return Ok(End::Broken);
            }
        }
    }

    /// Converts a handler's message for the cluster, and keeps outcomes until they are recorded.
    fn outgoing(&mut self, message: HandlerMessage) -> Option<from_worker::Message> {
        match message {
            HandlerMessage::Progress(progress) => Some(from_worker::Message::Progress(progress)),
            HandlerMessage::Output(parts) => parts.take_output(),
            HandlerMessage::Outcome(outcome) => {
                // Drop the outcome of a revoked task.
                let (id, (_, parts)) = self.running.remove_entry(&outcome.task)?;
                self.keep_usage(&id, parts);
                self.cache.lock().finish(&outcome);
                self.unrecorded.insert(id, outcome.clone());
                Some(from_worker::Message::Outcome(outcome))
            }
            HandlerMessage::Save(save, reply) => {
                self.running.get(&save.task)?.1.as_ref()?.note_sent(&save);
                self.unsaved.insert(save.task.clone(), (save.clone(), reply));
                Some(from_worker::Message::Save(save))
            }
            HandlerMessage::Fetch(fetch, reply) => {
                self.running.get(&fetch.task)?;
                self.unfetched.insert(fetch.task.clone(), (fetch.clone(), reply));
                Some(from_worker::Message::Fetch(fetch))
            }
            HandlerMessage::Loaded(task) => {
                self.running.get(&task.id)?;
                self.start(*task);
                None
            }
        }
    }

    /// Sees to it that the calls of models count which a run leaves behind.
    fn keep_usage(&mut self, task: &str, parts: Option<Arc<Parts>>) {
        let unsent = parts.map(|parts| take(&mut *parts.unsent_usage.lock())).unwrap_or_default();
        self.late.keep(task, self.unsaved.remove(task).map(|(save, _)| save), unsent);
    }

    /// Whether the worker was asked to stop and has nothing left to do or to report.
    fn is_finished(&self) -> bool {
        self.leaving && self.running.is_empty() && self.unrecorded.is_empty() && self.late.is_empty()
    }

    /// Updates the known nodes with the addresses that the cluster sent.
    fn update_endpoints(&mut self, connected: &Endpoint, addresses: &[String]) {
        let scheme = connected.uri().scheme_str().unwrap_or("http");
        let urls = addresses.iter().map(|address| format!("{scheme}://{address}"));
        // Ignore invalid addresses.
        let announced =
            urls.filter_map(|url| endpoint(&url, &self.options, self.identity.certificate.as_ref()).ok());
        let mut all = self.configured.clone();
        for endpoint in announced {
            if !all.iter().any(|known| known.uri().authority() == endpoint.uri().authority()) {
                all.push(endpoint);
            }
        }
        self.endpoints = all;
    }

    /// Logs that a node is unreachable, at most once per [`LOG_INTERVAL`].
    fn log_unreachable(&mut self, endpoint: &Endpoint, reason: &dyn std::error::Error) {
        let (uri, now) = (endpoint.uri().to_string(), Instant::now());
        if self.unreachable.get(&uri).is_some_and(|last| now - *last < LOG_INTERVAL) {
            return;
        }
        let mut root_cause = reason.to_string();
        let mut cause = reason.source();
        while let Some(error) = cause {
            root_cause = error.to_string();
            cause = error.source();
        }
        let endpoint = uri.trim_end_matches('/');
        tracing::warn!(%endpoint, reason = root_cause, "cannot connect; retrying");
        self.unreachable.insert(uri, now);
    }

    /// Connects and sends the hello. Returns the incoming messages and the welcome; `None` if there is no
    /// connection.
    async fn open(
        &mut self,
        endpoint: &Endpoint,
        send: &mpsc::Sender<FromWorker>,
        outgoing: mpsc::Receiver<FromWorker>,
    ) -> Result<Option<(Streaming<ToWorker>, Welcome)>, Error> {
        let token = self.bearer.token().await;
        let Ok(token) = token.inspect_err(|error| self.log_unreachable(endpoint, error)) else {
            return Ok(None);
        };
        let channel = match endpoint.connect().await {
            Ok(channel) => channel,
            Err(error) => {
                self.log_unreachable(endpoint, &error);
                return Ok(None);
            }
        };
        let tasks: HashSet<&String> = self.running.keys().chain(self.unrecorded.keys()).collect();
        let hello = Hello {
            name: self.options.name.clone(),
            instance: self.instance.clone(),
            queues: self.options.queues.clone(),
            capacity: self.options.capacity,
            in_hand: tasks.into_iter().cloned().collect(),
            large_values: true,
            version: self.identity.version.clone().unwrap_or_default(),
            // Tonic already writes the messages that are ready together.
            batches: false,
            // Its parts do not ask for recorded results.
            trials: false,
        };
        // The channel is empty, so this does not block.
        let _ = send.send(message(from_worker::Message::Hello(hello))).await;
        let split = |message: FromWorker| stream::iter(pieces::split(message, PIECE_BYTES_MAX));
        let mut request = tonic::Request::new(ReceiverStream::new(outgoing).flat_map(split));
        if let Some(token) = token {
            let value = authorization(&token)
                .ok_or_else(|| Error::Refused("the token is not a valid header value".into()))?;
            request.metadata_mut().insert("authorization", value);
        }
        let response = match WorkerServiceClient::new(channel).work(request).await {
            Ok(response) => response,
            Err(status) => {
                if self.bearer.is_final(&status).await {
                    return Err(Error::Refused(status.message().to_owned()));
                }
                self.log_unreachable(endpoint, &status);
                return Ok(None);
            }
        };
        let mut incoming = response.into_inner();
        match incoming.message().await {
            Ok(Some(ToWorker { message: Some(to_worker::Message::Welcome(welcome)) })) => {
                if self.identity.version.is_some() && !welcome.versions {
                    let status =
                        tonic::Status::failed_precondition("a worker with a version needs release 0.5");
                    self.log_unreachable(endpoint, &status);
                    return Ok(None);
                }
                Ok(Some((incoming, welcome)))
            }
            _ => Ok(None),
        }
    }

    /// Handles what a node has sent. Returns how the connection ends, if it does.
    fn handle(&mut self, endpoint: &Endpoint, received: tonic::Result<Option<ToWorker>>) -> Option<End> {
        let Some(Ok(received)) = received.ok().flatten().map(|received| self.joiner.join(received)) else {
            let (endpoint, running) = (endpoint.uri(), self.running.len());
            tracing::warn!(%endpoint, running, "connection lost; trying another node");
            return Some(End::Broken);
        };
        match received.message? {
            to_worker::Message::Task(task) => self.start(task),
            to_worker::Message::Fetched(fetched) => {
                let (_, reply) = self.unfetched.remove(&fetched.task)?;
                // Fails if the task has been revoked.
                let _ = reply.send(fetched);
            }
            to_worker::Message::Saved(Saved { task, refused, journal, .. }) => {
                self.late.note_answer(&task);
                if let Some((save, reply)) = self.unsaved.remove(&task) {
                    if let Some(journal) = journal {
                        self.cache.lock().append(save, journal);
                    }
                    // Fails if the handler no longer waits for the answer.
                    let _ = reply.send(refused);
                }
            }
            to_worker::Message::Recorded(id) | to_worker::Message::Revoked(id) => {
                self.unfetched.remove(&id);
                self.unrecorded.remove(&id);
                if let Some((task, parts)) = self.running.remove(&id) {
                    task.abort();
                    self.keep_usage(&id, parts);
                }
            }
            to_worker::Message::Leave(_) => return Some(End::Closed),
            to_worker::Message::Endpoints(all) => self.update_endpoints(endpoint, &all.endpoints),
            to_worker::Message::Welcome(_) | to_worker::Message::Piece(_) | to_worker::Message::Batch(_) => {}
        }
        None
    }

    fn start(&mut self, mut task: proto::api::Task) {
        let (id, handler) = (task.id.clone(), Arc::clone(&self.handler));
        if let Some(journal) = task.journal.take() {
            let load = cache::load(Box::new(task), journal, Arc::clone(&self.cache), self.sender.clone());
            self.running.insert(id, (tokio::spawn(load).abort_handle(), None));
            return;
        }
        let timeout = (task.timeout_ms > 0).then(|| Duration::from_millis(task.timeout_ms));
        let parts = Arc::new(Parts::new(id.clone(), task.saved, timeout, self.sender.clone()));
        let input_json = task.input_json;
        let mut task = Box::new(Task {
            id: task.id,
            session: task.session,
            step: task.step,
            queue: task.queue,
            attempt: task.attempt,
            input: Value::Null,
            idempotency_key: task.idempotency_key,
            traceparent: task.traceparent,
            timeout,
            memory_bytes: task.resources.map(|needs| needs.memory_bytes).filter(|bytes| *bytes > 0),
            millicpus: task.resources.map(|needs| needs.millicpus).filter(|millicpus| *millicpus > 0),
            parts: Arc::clone(&parts),
        });
        let run = Some(Arc::clone(&parts));
        let work = tokio::spawn(async move {
            // Boxed, or each future around it would hold copies of the task and of the handler's state.
            let handling = Box::pin(async move {
                // Here, because a large input would hold up the heartbeats of the connection.
                if !input_json.is_empty() {
                    task.input = serde_json::from_str(&input_json).map_err(|error| {
                        Failure::permanent("malformed_input", format!("the input cannot be read: {error}"))
                    })?;
                }
                drop(input_json);
                handler(*task).await
            });
            let handled = AssertUnwindSafe(parts.run(handling)).catch_unwind().await;
            let result = match handled {
                Ok(Err(given_back)) => given_back,
                // A value always serializes. `Value::to_string` is slower, as it writes through a formatter.
                Ok(Ok(Ok(output))) => match serde_json::to_string(&output).unwrap_or_default() {
                    output if output.len() > OUTPUT_BYTES_MAX => {
                        Failure::too_large("the output", output.len()).into_outcome()
                    }
                    output => outcome::Result::OutputJson(output),
                },
                Ok(Ok(Err(failure))) => failure.into_outcome(),
                Err(panic) => Failure::panicked(panic.as_ref()).into_outcome(),
            };
            parts.flush_output().await;
            // Fails only if the worker has ended.
            let outcome = Outcome { task: parts.task.clone(), result: Some(result) };
            let _ = parts.sender.send(HandlerMessage::Outcome(outcome)).await;
        });
        self.running.insert(id, (work.abort_handle(), run));
    }
}

impl<H> Drop for Worker<H> {
    fn drop(&mut self) {
        for (task, _) in self.running.values() {
            task.abort();
        }
    }
}

fn message(message: from_worker::Message) -> FromWorker {
    FromWorker { message: Some(message) }
}
