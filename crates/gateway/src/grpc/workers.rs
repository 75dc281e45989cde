//! The connections of workers outside the cluster.

use std::{
    collections::BTreeSet,
    pin::{Pin, pin},
    sync::{Arc, Weak},
    time::Duration,
};

use ::api::error::{self, ApiError};
use auth::Principal;
use consensus::{Group, Node};
use edge::inbox::{Inbox, Memory};
use futures_util::{Stream, StreamExt as _, stream};
use headroom::Use;
use machine::{MACHINE_VERSION, Read as _, limits};
use offload::offload;
use prost::Message as _;
use proto::{
    api::{
        self, FromWorker, from_worker, outcome::Result as Reported, to_worker::Message,
        worker_service_server::WorkerService,
    },
    batches,
    pieces::{self, PIECE_BYTES_MAX},
};
use tokio::{
    sync::mpsc,
    time::{Instant, Interval, interval_at},
};
use tonic::{Request, Response, Status, Streaming};
use workers::{Connection, Hello, TaskId, TaskResult, ToWorker};

use super::Service;
use crate::state::Gateway;

/// Maximum concurrent tasks per worker.
const CAPACITY_MAX: u32 = 10_000;
const PROGRESS_BYTES_MAX: usize = 1024;
/// Maximum messages sent together.
const BATCH_MAX: usize = 256;
/// Interval at which the list of nodes is checked for changes.
const ENDPOINTS_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum tasks that a connecting worker may report: those in flight, and as many with outcomes that are not
/// acknowledged yet.
const REPORTED_TASKS_MAX: usize = 2 * CAPACITY_MAX as usize;

#[tonic::async_trait]
impl WorkerService for Service {
    type WorkStream = Pin<Box<dyn Stream<Item = Result<api::ToWorker, Status>> + Send>>;

    async fn work(
        &self,
        request: Request<Streaming<FromWorker>>,
    ) -> Result<Response<Self::WorkStream>, Status> {
        let caller = Arc::clone(self.caller(&request)?);
        let mut incoming = request.into_inner();
        let Some(FromWorker { message: Some(from_worker::Message::Hello(hello)) }) =
            incoming.message().await?
        else {
            return Err(ApiError::invalid("the first message of a worker must be its hello").into());
        };
        let (takes_large, takes_batches, takes_trials) = (hello.large_values, hello.batches, hello.trials);
        until_shards_known(&hello, &self.gateway.node).await?;
        let version = hello.version.clone();
        let mut hello = check(caller.tenant.clone(), hello, &self.gateway.node)?;
        hello.queues.iter().try_for_each(|queue| caller.require_queue(queue))?;
        if !caller.grant.serves_all() {
            let check = |queue: &str| caller.require_queue(queue);
            self.gateway.queues.check_held(&caller.tenant, &hello.tasks, check).await?;
        }
        let _turn = self.gateway.quotas.admit_worker(&hello.tenant, &hello.instance).await?;
        hello.version = self.gateway.queues.register_version(&hello.tenant, &hello.queues, version).await?;
        let pool = self.gateway.queues.workers().pool();
        let capacity = hello.capacity;
        let Some((connection, orders)) = pool.connect(hello) else {
            let detail = "the node is stopping; connect to another one";
            return Err(ApiError::new(error::UNAVAILABLE, detail).into());
        };
        let ms = |span: Duration| u32::try_from(span.as_millis()).unwrap_or(u32::MAX);
        let timeouts = pool.timeouts();
        let endpoints = endpoints(&self.gateway);
        let welcome = api::Welcome {
            lease_ms: ms(timeouts.lease),
            reconnect_ms: ms(timeouts.reconnect),
            endpoints: endpoints.clone(),
            large_values: true,
            batches: true,
            versions: true,
        };
        // The stream of orders ends with the worker's stream, and vice versa.
        let (alive, ended) = mpsc::channel::<()>(1);
        let connection = Arc::new(connection);
        let old_worker = (!takes_large).then(|| Arc::downgrade(&connection));
        let without_trials = (!takes_trials).then(|| Arc::downgrade(&connection));
        tokio::spawn(listen(
            incoming,
            Sender { connection, capacity, caller: Arc::clone(&caller) },
            alive,
            self.gateway.stopping.clone(),
        ));
        let outgoing = Outgoing {
            gateway: Arc::clone(&self.gateway),
            old_worker,
            without_trials,
            takes_batches,
            feature_level: 0,
            orders,
            ended,
            endpoints,
            refresh: interval_at(Instant::now() + ENDPOINTS_INTERVAL, ENDPOINTS_INTERVAL),
        };
        Ok(Response::new(Box::pin(outgoing.into_stream(welcome, caller))))
    }
}

/// gRPC addresses of all nodes of the cluster, which are the members of shard 0.
fn endpoints(gateway: &Gateway) -> Vec<String> {
    let members = gateway.node.groups().values().take(1).flat_map(Group::members);
    let all: BTreeSet<String> =
        members.map(|(_, of)| of.member.grpc).filter(|grpc| !grpc.is_empty()).collect();
    all.into_iter().collect()
}

/// A node that has just started may not know the appended shard of a task that the worker holds.
async fn until_shards_known(hello: &api::Hello, node: &Node) -> Result<(), ApiError> {
    let is_unknown = |task: TaskId| {
        task.session.region() == node.identity().region && node.groups().get(&task.session.shard()).is_none()
    };
    if hello.in_hand.iter().take(REPORTED_TASKS_MAX).filter_map(|id| id.parse().ok()).any(is_unknown) {
        let read = Box::pin(node.read_all()).await;
        read.map_err(|error| ApiError::new(error::UNAVAILABLE, error.to_string()))?;
    }
    Ok(())
}

fn check(tenant: String, hello: api::Hello, node: &Node) -> Result<Hello, ApiError> {
    let name_ok = |name: &str| !name.is_empty() && name.len() <= limits::NAME_BYTES_MAX;
    if !name_ok(&hello.name) || !hello.queues.iter().all(|queue| name_ok(queue)) {
        let detail = format!("names of workers and queues must have 1 to {} bytes", limits::NAME_BYTES_MAX);
        return Err(ApiError::invalid(detail));
    }
    if hello.queues.is_empty() || hello.queues.len() > 64 {
        return Err(ApiError::invalid("a worker must serve 1 to 64 queues"));
    }
    if !(8..=64).contains(&hello.instance.len()) {
        return Err(ApiError::invalid("instance: expected 8 to 64 random characters, chosen once per run"));
    }
    if !(1..=CAPACITY_MAX).contains(&hello.capacity) {
        return Err(ApiError::invalid(format!("capacity must be 1 to {CAPACITY_MAX}")));
    }
    if hello.in_hand.len() > REPORTED_TASKS_MAX {
        let detail = format!("a worker may report at most {REPORTED_TASKS_MAX} unfinished tasks");
        return Err(ApiError::invalid(detail));
    }
    let tasks = hello.in_hand.iter().map(|id| parse(id, node)).collect::<Result<_, _>>()?;
    let api::Hello { name, instance, queues, capacity, .. } = hello;
    Ok(Hello { tenant: tenant.into(), name: name.into(), instance, queues, capacity, tasks, version: None })
}

fn parse(id: &str, node: &Node) -> Result<TaskId, ApiError> {
    let here = node.identity();
    let task: Option<TaskId> = id.parse().ok();
    // No leader of this cluster could ever confirm a task of another cluster.
    let is_ours =
        |of: &TaskId| of.session.region() == here.region && node.groups().get(&of.session.shard()).is_some();
    let task = task.filter(is_ours);
    task.ok_or_else(|| ApiError::invalid(format!("{id:?} is not the id of a task of this cluster")))
}

/// Reads a worker's messages until it disconnects or the node stops.
async fn listen(
    incoming: Streaming<FromWorker>,
    sender: Sender,
    _alive: mpsc::Sender<()>,
    mut stopping: tokio::sync::watch::Receiver<bool>,
) {
    // Outside the loop, so that it does not register again for every message.
    let mut stopped = pin!(async { drop(stopping.wait_for(|stopping| *stopping).await) });
    let mut inbox = Inbox::new(incoming, headroom::pool(Use::Requests), &sender.caller.tenant);
    loop {
        let message = tokio::select! {
            message = inbox.next() => message,
            () = &mut stopped => return,
        };
        let Ok(Some((message, memory))) = message else { return };
        if batches::from_worker(message).try_for_each(|message| sender.handle(message, &memory)).is_none() {
            return;
        }
    }
}

/// A connected worker, as the sender of messages.
struct Sender {
    connection: Arc<Connection>,
    /// That of its hello.
    capacity: u32,
    caller: Arc<Principal>,
}

impl Sender {
    /// Returns `None` if the message is malformed, which ends the connection.
    fn handle(&self, message: Option<from_worker::Message>, memory: &Memory) -> Option<()> {
        let connection = &self.connection;
        match message {
            Some(from_worker::Message::Outcome(outcome)) => {
                let id = outcome.task.parse().ok()?;
                let result = match outcome.result {
                    Some(Reported::OutputJson(output)) => TaskResult::Output(output.into()),
                    Some(Reported::Failure(of)) => {
                        TaskResult::Failed { code: of.code, message: of.message, permanent: of.permanent }
                    }
                    Some(Reported::Wait(wait)) => TaskResult::Waits(wait),
                    Some(Reported::Waits(waits)) => match self.check_children(&waits) {
                        Ok(()) => TaskResult::WaitsForAny(waits.into()),
                        Err(ApiError { code, detail, .. }) => {
                            TaskResult::Failed { code: code.name.into(), message: detail, permanent: true }
                        }
                    },
                    Some(Reported::RenewJson(input)) => TaskResult::Renews(input.into()),
                    None => TaskResult::Failed {
                        code: "no_result".into(),
                        message: "the outcome has neither an output nor a failure".into(),
                        permanent: true,
                    },
                };
                if let Some(memory) = memory {
                    connection.hold(id, Arc::clone(memory));
                }
                connection.finished(id, result);
            }
            Some(from_worker::Message::Progress(progress)) => {
                let id = progress.task.parse().ok()?;
                let mut text = progress.text;
                text.truncate(text.floor_char_boundary(PROGRESS_BYTES_MAX));
                connection.progress(id, text);
            }
            Some(from_worker::Message::Output(output)) => {
                let id = output.task.parse().ok()?;
                connection.output(id, &output.text, output.answers);
            }
            Some(from_worker::Message::Save(save)) => {
                let id = save.task.parse().ok()?;
                connection.save(id, save, memory.clone());
            }
            Some(from_worker::Message::Fetch(fetch)) => {
                let id = fetch.task.parse().ok()?;
                connection.fetch(id, fetch);
            }
            Some(from_worker::Message::Leaving(_)) => connection.leaving(),
            Some(from_worker::Message::Capacity(slots)) => {
                connection.set_capacity(slots.clamp(1, self.capacity))
            }
            // A piece, a second hello, or a message of a later version, is at least a sign of life.
            Some(
                from_worker::Message::Heartbeat(_)
                | from_worker::Message::Hello(_)
                | from_worker::Message::Batch(_)
                | from_worker::Message::Piece(_),
            )
            | None => {
                connection.keep_alive();
            }
        }
        Some(())
    }

    /// A worker may call the queues that it may serve. Any other child is a session that it starts.
    fn check_children(&self, waits: &api::TaskWaits) -> Result<(), ApiError> {
        for wait in &waits.waits {
            let Some(api::awaited::Event::Child(child)) = &wait.event else { continue };
            if child.queue.is_empty() {
                self.caller.require(::api::Right::SessionsStart)?;
            } else if !self.caller.grant.serves(&child.queue) {
                self.caller.require(::api::Right::SessionsStart)?;
                self.caller.require_queue_start(&child.queue)?;
            }
        }
        Ok(())
    }
}

/// The stream of messages to a worker.
struct Outgoing {
    gateway: Arc<Gateway>,
    /// The connection of a worker that understands neither pieces nor journals.
    old_worker: Option<Weak<Connection>>,
    /// The connection of a worker that would run the task of a trial for real.
    without_trials: Option<Weak<Connection>>,
    takes_batches: bool,
    /// The lowest of all key shards, when a task was last sent.
    feature_level: u32,
    orders: mpsc::Receiver<ToWorker>,
    ended: mpsc::Receiver<()>,
    /// Node addresses last sent to the worker.
    endpoints: Vec<String>,
    refresh: Interval,
}

impl Outgoing {
    fn into_stream(
        self,
        welcome: api::Welcome,
        caller: Arc<Principal>,
    ) -> impl Stream<Item = Result<api::ToWorker, Status>> {
        let whole_max = if self.old_worker.is_some() { usize::MAX } else { PIECE_BYTES_MAX };
        let groups = stream::unfold(self, |mut outgoing| async move {
            Some((batches::to_worker(outgoing.next().await?, outgoing.takes_batches), outgoing))
        });
        let welcome = api::ToWorker { message: Some(Message::Welcome(welcome)) };
        let messages = stream::iter([welcome]).chain(groups.flat_map(stream::iter));
        let split = move |message: api::ToWorker| {
            let len = message.encoded_len();
            // A large task has had room until it became a message, which stays until its last piece is sent.
            let memory = (len > whole_max).then(|| {
                let mut memory = headroom::pool(Use::Responses).lease(&caller.tenant);
                memory.overdraw(len);
                memory
            });
            stream::iter(offload(len, || pieces::split(message, whole_max))).inspect(move |_| {
                let _held = &memory;
            })
        };
        messages.flat_map(split).map(Ok)
    }

    /// The next messages, which are sent together.
    async fn next(&mut self) -> Option<Vec<Message>> {
        loop {
            let first = tokio::select! {
                order = self.orders.recv() => order?,
                _ = self.ended.recv() => return None,
                _ = self.refresh.tick() => {
                    let endpoints = endpoints(&self.gateway);
                    if self.endpoints != endpoints {
                        self.endpoints.clone_from(&endpoints);
                        return Some(vec![Message::Endpoints(api::Endpoints { endpoints })]);
                    }
                    continue;
                }
            };
            // One order is usually followed by more from the same commit. Yielding once per batch, not once per
            // message, lets other tasks run, and what they add goes out in the same packet.
            tokio::task::yield_now().await;
            if self.feature_level < MACHINE_VERSION {
                // A shard that is being appended has no level yet, and then gets that of the others.
                let node = &self.gateway.node;
                let key_shards = node.groups().values().take(node.identity().shards.into());
                let levels = key_shards.map(|group| group.latest().shard().machine_version);
                self.feature_level = levels.min().unwrap_or(0);
            }
            let mut batch = Vec::with_capacity(BATCH_MAX.min(1 + self.orders.len()));
            let mut next = Some(first);
            while let Some(mut order) = next {
                // A page or a large task counts as unsent only until it is in a batch, so none may follow it there.
                let is_last = match &order {
                    ToWorker::Fetched(..) => true,
                    ToWorker::Task(task) if task.is_large() => true,
                    _ => batch.len() + 1 >= BATCH_MAX,
                };
                let is_sent = match (&mut order, &self.old_worker) {
                    (ToWorker::Task(task), _) if task.is_trial && self.without_trials.is_some() => {
                        self.without_trials.as_ref()?.upgrade()?.finished(task.id, refusal_of_trial());
                        false
                    }
                    (ToWorker::Task(task), Some(worker)) => {
                        let connection = worker.upgrade()?;
                        connection.complete(task).await
                    }
                    _ => true,
                };
                batch.extend(is_sent.then(|| to_message(order, self.feature_level)));
                next = if is_last { None } else { self.orders.try_recv().ok() };
            }
            return Some(batch);
        }
    }
}

fn refusal_of_trial() -> TaskResult {
    let message = "this worker takes no trials, in which its code outside of parts would run for real: if that code \
                   changes nothing, give the `Worker` of Python or TypeScript the option `trials`";
    TaskResult::Failed { code: error::NOT_SUPPORTED.name.into(), message: message.into(), permanent: true }
}

fn to_message(order: ToWorker, feature_level: u32) -> Message {
    match order {
        ToWorker::Task(assignment) => offload(assignment.input.len(), || {
            Message::Task(api::Task { feature_level, ..(*assignment).into() })
        }),
        ToWorker::Fetched(fetched, _) => Message::Fetched(*fetched),
        ToWorker::Recorded(id) => Message::Recorded(id.text()),
        ToWorker::Saved(saved) => Message::Saved(saved),
        ToWorker::Revoked(id) => Message::Revoked(id.text()),
        ToWorker::Leave => Message::Leave(api::Leave {}),
    }
}
