//! Connects a worker to the owners of all regions that it serves, and follows them when they change.
//!
//! A worker serves the region of its router, and every region that is owned in that location. To each owner the relay
//! is an ordinary worker, which reconnects with its tasks after a takeover. The real worker notices nothing of that.

mod ledger;
mod link;

use std::{collections::HashMap, sync::Arc, time::Duration};

use api::ApiError;
use edge::inbox::{Inbox, Memory};
use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use headroom::Use;
use ids::{RegionId, SessionId};
use offload::offload;
use prost::Message as _;
use proto::{
    api::{
        FromWorker, Hello, Leave, Leaving, ToWorker, Welcome, from_worker, to_worker,
        worker_service_server::WorkerService,
    },
    batches,
    pieces::{self, PIECE_BYTES_MAX},
};
use tokio::{
    sync::mpsc,
    time::{Instant, Interval, MissedTickBehavior},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status, Streaming};

use self::{
    ledger::Ledger,
    link::{Event, Link},
};
use crate::{
    callers::{Account, Caller},
    changes,
    forward::RETRY_TIMEOUT,
    regions::Region,
    state::Shared,
};

/// How often the links are compared with the owners of the regions.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Number of messages that may wait in a channel, besides those for each task.
const SPARE_MESSAGES: usize = 1_024;
/// Maximum number of messages that a worker gets together.
const BATCH_MAX: usize = 256;

/// The gRPC service of workers at a router.
pub(crate) struct Workers(pub(crate) Arc<Shared>);

#[tonic::async_trait]
impl WorkerService for Workers {
    type WorkStream = BoxStream<'static, Result<ToWorker, Status>>;

    async fn work(
        &self,
        request: Request<Streaming<FromWorker>>,
    ) -> Result<Response<Self::WorkStream>, Status> {
        let (router, (metadata, _, mut incoming)) = (&self.0, request.into_parts());
        let headers = metadata.into_headers();
        let (caller, named) = (router.callers.get(&headers), router.topology.named(&headers)?);
        changes::learn_regions(router, &caller).await;
        let connect = async {
            let Some(FromWorker { message: Some(from_worker::Message::Hello(hello)) }) =
                incoming.message().await?
            else {
                return Err(Status::from(ApiError::invalid(
                    "the first message of a worker must be its hello",
                )));
            };
            let mut relay = Relay::new(Arc::clone(router), caller, named.map(|region| region.number), hello);
            let welcome = relay.until_welcome().await?;
            Ok((relay, welcome))
        };
        let connected = tokio::time::timeout(RETRY_TIMEOUT, connect).await;
        let (relay, welcome) = connected.map_err(|_| Status::unavailable("no region takes workers"))??;
        let (sender, outgoing) = mpsc::channel(SPARE_MESSAGES);
        let whole_max = if relay.hello.large_values { PIECE_BYTES_MAX } else { usize::MAX };
        let takes_batches = relay.hello.batches;
        let first = ToWorker { message: Some(to_worker::Message::Welcome(welcome.clone())) };
        tokio::spawn(relay.run(welcome.lease_ms, incoming, sender));
        let split = move |message: ToWorker| {
            stream::iter(offload(message.encoded_len(), || pieces::split(message, whole_max)))
        };
        let groups = ReceiverStream::new(outgoing).ready_chunks(if takes_batches { BATCH_MAX } else { 1 });
        let messages = groups.flat_map(move |group: Vec<(to_worker::Message, Memory)>| {
            let (group, memory): (Vec<_>, Vec<_>) = group.into_iter().unzip();
            // The closure is dropped after the last piece has been sent.
            stream::iter(batches::to_worker(group, takes_batches)).inspect(move |_| {
                let _held = &memory;
            })
        });
        Ok(Response::new(stream::iter([first]).chain(messages).flat_map(split).map(Ok).boxed()))
    }
}

struct Relay {
    router: Arc<Shared>,
    caller: Arc<Caller>,
    /// The only region to serve, if the worker names one.
    named: Option<RegionId>,
    /// Without the tasks, which are in the ledger.
    hello: Hello,
    ledger: Ledger,
    links: HashMap<RegionId, Link>,
    events: (mpsc::Sender<Event>, mpsc::Receiver<Event>),
    checks: Interval,
    /// Messages for the worker.
    outbox: Vec<to_worker::Message>,
    is_leaving: bool,
}

/// The id of a task begins with that of its session.
fn region_of_task(id: &str) -> Option<RegionId> {
    Some(id.split('/').next()?.parse::<SessionId>().ok()?.region())
}

impl Relay {
    fn new(router: Arc<Shared>, caller: Arc<Caller>, named: Option<RegionId>, mut hello: Hello) -> Self {
        let (mut ledger, mut outbox) = (Ledger::new(hello.capacity), Vec::new());
        for id in std::mem::take(&mut hello.in_hand) {
            match region_of_task(&id).filter(|region| router.scope(&caller).contains(*region)) {
                Some(region) => ledger.adopt(id, region),
                None => outbox.push(to_worker::Message::Revoked(id)),
            }
        }
        let mut checks = tokio::time::interval(CHECK_INTERVAL);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (links, events) = (HashMap::new(), mpsc::channel(SPARE_MESSAGES));
        Self { router, caller, named, hello, ledger, links, events, checks, outbox, is_leaving: false }
    }

    /// Waits until a region has accepted the worker, or has refused it for good.
    async fn until_welcome(&mut self) -> Result<Welcome, Status> {
        loop {
            tokio::select! {
                _ = self.checks.tick() => self.follow_owners(),
                Some(event) = self.events.1.recv() => match event.message {
                    // A worker that knew the nodes would stay with them.
                    Ok(to_worker::Message::Welcome(welcome)) => {
                        return Ok(Welcome { endpoints: Vec::new(), batches: true, ..welcome });
                    }
                    _ => self.handle_node(event)?,
                },
            }
        }
    }

    /// Relays messages until the worker disconnects or falls silent, a node refuses it, or the router stops.
    async fn run(
        mut self,
        lease_ms: u32,
        incoming: Streaming<FromWorker>,
        worker: mpsc::Sender<(to_worker::Message, Memory)>,
    ) {
        let lease = Duration::from_millis(lease_ms.into());
        let (mut heard_at, mut stopping) = (Instant::now(), self.router.stopping.clone());
        // Not the memory of requests, which a router keeps while they wait for these results.
        let mut inbox =
            Inbox::new(incoming, headroom::pool(Use::Results), &Account::from(&*self.caller).name());
        loop {
            while !self.is_leaving
                && let Some(task) = self.ledger.next()
            {
                self.outbox.push(to_worker::Message::Task(task));
            }
            self.divide_capacity();
            for message in std::mem::take(&mut self.outbox) {
                let memory = match &message {
                    to_worker::Message::Task(task) => self.ledger.hold(&task.id, None),
                    to_worker::Message::Fetched(fetched) => self.ledger.hold(&fetched.task, None),
                    _ => None,
                };
                if worker.send_timeout((message, memory), lease).await.is_err() {
                    return;
                }
            }
            tokio::select! {
                received = inbox.next() => {
                    let Ok(Some((received, memory))) = received else { return };
                    heard_at = Instant::now();
                    offload(memory.as_ref().map_or(0, |memory| memory.bytes()), || {
                        batches::from_worker(received).for_each(|message| self.handle_worker(message, &memory));
                    });
                }
                // The worker learns the reason of a refusal when it connects again.
                Some(event) = self.events.1.recv() => if self.handle_node(event).is_err() { return },
                _ = self.checks.tick() => match heard_at.elapsed() {
                    silence if silence > lease => return,
                    // A new link would renew the lease of a worker that may be dead.
                    silence if silence > lease / 2 => {}
                    _ => self.follow_owners(),
                },
                _ = stopping.changed() => {
                    let _ = worker.try_send((to_worker::Message::Leave(Leave {}), None));
                    return;
                }
            }
        }
    }

    /// Whether the worker takes new tasks of a region.
    fn serves(&self, region: &Region) -> bool {
        let (scope, here) = (self.router.scope(&self.caller), &self.router.topology.here);
        match self.named {
            _ if self.is_leaving => false,
            Some(named) => region.number == named,
            // The tenant has no tasks in this location, so its worker is meant for the regions that it has.
            None if !scope.contains(here.number) => scope.contains(region.number),
            None => {
                scope.contains(region.number)
                    && (region.number == here.number || region.is_owned_in(&here.name))
            }
        }
    }

    /// Keeps a link to every region that the worker serves, or of which it still has tasks.
    fn follow_owners(&mut self) {
        for region in &Arc::clone(&self.router).topology.regions {
            let (serves, has_tasks) = (self.serves(region), self.ledger.has_tasks(region.number));
            let is_needed = serves || has_tasks;
            if self.links.get(&region.number).is_some_and(|link| !is_needed || link.is_leaving && serves) {
                self.links.remove(&region.number);
            }
            if is_needed
                && !self.links.contains_key(&region.number)
                && let Some(node) = region.acting()
            {
                self.open(region, node);
            }
            if let Some(link) = self.links.get_mut(&region.number).filter(|link| !serves && !link.is_leaving)
            {
                link.is_leaving = true;
                self.send(region.number, from_worker::Message::Leaving(Leaving {}));
            }
        }
    }

    fn open(&mut self, region: &Arc<Region>, node: usize) {
        let (in_hand, unanswered) = self.ledger.resume(region.number);
        let queue_len = SPARE_MESSAGES + 2 * (in_hand.len() + self.hello.capacity as usize);
        let mut link =
            Link::open((&self.router, &self.caller), (region, node), queue_len, self.events.0.clone());
        link.capacity = self.hello.capacity;
        self.links.insert(region.number, link);
        self.send(
            region.number,
            from_worker::Message::Hello(Hello { in_hand, batches: false, ..self.hello.clone() }),
        );
        unanswered.into_iter().for_each(|message| self.send(region.number, message));
    }

    /// Sends a message to a region, if it is connected. The ledger has what a later link must repeat.
    fn send(&mut self, region: RegionId, message: from_worker::Message) {
        if self.links.get(&region).is_some_and(|link| !link.send(message)) {
            self.links.remove(&region);
        }
    }

    /// Tells each region how many slots the others leave it.
    fn divide_capacity(&mut self) {
        let count = self.links.values().filter(|link| !link.is_leaving).count();
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        self.links.retain(|region, link| {
            let share = self.ledger.share(*region, count);
            let is_known = link.is_leaving || std::mem::replace(&mut link.capacity, share) == share;
            is_known || link.send(from_worker::Message::Capacity(share))
        });
    }

    fn handle_worker(&mut self, message: Option<from_worker::Message>, memory: &Memory) {
        use from_worker::Message;
        let region = match &message {
            Some(Message::Progress(progress)) => self.ledger.region(&progress.task),
            // Output is dropped rather than fill a link, which would end it.
            Some(Message::Output(output)) => self
                .ledger
                .region(&output.task)
                .filter(|region| self.links.get(region).is_some_and(Link::has_room)),
            Some(
                Message::Save(proto::api::Save { task, .. }) | Message::Fetch(proto::api::Fetch { task, .. }),
            ) => {
                self.ledger.set_unanswered(task, message.clone());
                // The save of a revoked task may have calls of models to count.
                self.ledger.region(task).or_else(|| region_of_task(task))
            }
            Some(Message::Outcome(outcome)) => self.ledger.finish(outcome).or_else(|| {
                // It was revoked meanwhile, or its outcome is known.
                self.outbox.push(to_worker::Message::Recorded(outcome.task.clone()));
                None
            }),
            Some(Message::Leaving(_)) => {
                self.is_leaving = true;
                return self.follow_owners();
            }
            Some(Message::Capacity(capacity)) => {
                return self.ledger.set_capacity((*capacity).min(self.hello.capacity));
            }
            Some(Message::Heartbeat(_) | Message::Hello(_) | Message::Piece(_) | Message::Batch(_))
            | None => {
                return self.links.retain(|_, link| link.send(Message::Heartbeat(proto::api::Heartbeat {})));
            }
        };
        if let Some(
            Message::Save(proto::api::Save { task, .. }) | Message::Outcome(proto::api::Outcome { task, .. }),
        ) = &message
            && memory.is_some()
        {
            self.ledger.hold(task, memory.clone());
        }
        if let Some((region, message)) = region.zip(message) {
            self.send(region, message);
        }
    }

    /// Handles a message of a node, or the end of its link. Fails if it refuses the worker for good.
    fn handle_node(&mut self, Event { region, link, message, memory }: Event) -> Result<(), Status> {
        use to_worker::Message;
        // A task that came over an earlier link is handed out again, since no later one presents it.
        if self.links.get(&region).is_none_or(|current| current.id != link) {
            return Ok(());
        }
        match message {
            Ok(Message::Task(task)) => {
                let large = memory.is_some().then(|| task.id.clone());
                self.ledger.receive(task, region);
                if let Some(id) = large {
                    self.ledger.hold(&id, memory);
                }
            }
            Ok(Message::Recorded(id)) if self.ledger.remove(&id) => self.outbox.push(Message::Recorded(id)),
            Ok(Message::Revoked(id)) if self.ledger.remove(&id) => self.outbox.push(Message::Revoked(id)),
            Ok(Message::Saved(saved)) => {
                self.ledger.set_unanswered(&saved.task, None);
                self.ledger.hold(&saved.task, None);
                self.outbox.push(Message::Saved(saved));
            }
            Ok(Message::Fetched(fetched)) => {
                self.ledger.set_unanswered(&fetched.task, None);
                self.ledger.hold(&fetched.task, memory);
                self.outbox.push(Message::Fetched(fetched));
            }
            // A node of release 0.4 would give the worker the sessions of any version.
            Ok(Message::Welcome(welcome)) if !welcome.versions && !self.hello.version.is_empty() => {
                self.links.remove(&region);
            }
            Ok(_) => {}
            Err(status) => {
                use Code::{InvalidArgument, PermissionDenied, Unauthenticated, Unimplemented};
                self.links.remove(&region);
                if [InvalidArgument, PermissionDenied, Unauthenticated, Unimplemented]
                    .contains(&status.code())
                {
                    return Err(status);
                }
                tracing::debug!(
                    region = region.0,
                    reason = status.message(),
                    "a worker has lost its node; retrying"
                );
            }
        }
        Ok(())
    }
}
