//! What all clients share: their way to the routers, and counts of what they have done.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use anyhow::{Context as _, ensure};
use ids::SessionId;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use reqwest::Client;
use serde_json::Value;
use testkit::history::{Action, History, Outcome};
use tokio::time::sleep;
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint};

use super::{
    call::{Answer, Call, text},
    hosts::Access,
    wait::{POLL, until},
};
use crate::launcher::NAMES;

/// Timeout of one attempt of a call.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(8);

/// The state of the clients. They name a router by the number of its region, and these numbers wrap around.
pub(super) struct Load {
    pub(super) http: Client,
    pub(super) access: Access,
    /// Every attempt of a call.
    pub(super) history: History,
    /// The hosts that are down. Clients avoid their routers, as a load balancer would.
    pub(super) down: RefCell<BTreeSet<usize>>,
    /// False while the world has the feature level of the previous release.
    pub(super) is_finalized: Cell<bool>,
    pub(super) has_stopped: Cell<bool>,
    random: RefCell<StdRng>,
    counts: RefCell<BTreeMap<&'static str, u64>>,
}

/// The region in the id of a session.
pub(super) fn region_of(id: &str) -> anyhow::Result<usize> {
    let number = id.parse::<SessionId>().map_err(|error| anyhow::anyhow!("{id}: {error}"))?.region().0;
    let region = usize::from(number).checked_sub(1).filter(|region| *region < NAMES.len());
    region.with_context(|| format!("{id} is of no region"))
}

impl Load {
    pub(super) fn new(access: Access, seed: u64) -> anyhow::Result<Self> {
        Ok(Self {
            http: testkit::client(Some(&access.token), Some(&access.ca))?.no_proxy().build()?,
            access,
            history: History::default(),
            down: RefCell::default(),
            is_finalized: Cell::new(true),
            has_stopped: Cell::new(false),
            random: RefCell::new(StdRng::seed_from_u64(!seed)),
            counts: RefCell::default(),
        })
    }

    /// Numbers from 0 on, until the load stops.
    pub(super) fn rounds(&self) -> impl Iterator<Item = usize> {
        (0..).take_while(|_| !self.has_stopped.get())
    }

    /// The pause of a client between two rounds.
    pub(super) async fn pause(&self) {
        let pause_ms = self.random.borrow_mut().random_range(500..2_000);
        sleep(Duration::from_millis(pause_ms)).await;
    }

    /// Tosses a coin.
    pub(super) fn toss(&self) -> bool {
        self.random.borrow_mut().random()
    }

    /// The URLs of all routers of a region.
    pub(super) fn routers_of(&self, region: usize) -> &[String] {
        let nodes = self.access.routers.len() / NAMES.len();
        &self.access.routers[region * nodes..][..nodes]
    }

    /// The regions that have a router which is up.
    pub(super) fn live_routers(&self) -> Vec<usize> {
        let is_live = |region: &usize| self.routers_of(*region).iter().any(|url| url == self.url(*region));
        (0..NAMES.len()).filter(is_live).collect()
    }

    /// The host that a client of `router` uses now: the first of that region that is up, or else of the next one.
    pub(super) fn choose(&self, router: usize) -> usize {
        let count = self.access.routers.len();
        let first = router % NAMES.len() * count / NAMES.len();
        let mut hosts = (first..first + count).map(|host| host % count);
        hosts.find(|host| !self.down.borrow().contains(host)).unwrap_or(first)
    }

    pub(super) fn url(&self, router: usize) -> &str {
        &self.access.routers[self.choose(router)]
    }

    /// The gRPC endpoint of the router on a host.
    pub(super) fn endpoint(&self, host: usize) -> anyhow::Result<Endpoint> {
        let tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(&self.access.ca));
        Ok(Endpoint::from_shared(self.access.routers[host].clone())?.tls_config(tls)?)
    }

    /// Runs `work`, and gives it up if a host goes down.
    pub(super) async fn while_up<T>(
        &self,
        host: usize,
        work: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<T> {
        let lost = async {
            while !self.down.borrow().contains(&host) {
                sleep(POLL).await;
            }
        };
        tokio::select! {
            done = work => done,
            () = lost => anyhow::bail!("its router is down"),
        }
    }

    /// A single attempt of a call. It fails unless the response is final.
    pub(super) async fn attempt(&self, router: usize, call: &Call) -> anyhow::Result<Answer> {
        let (host, called, to) = (self.choose(router), self.history.now(), call.to_string());
        let request = call.request(&self.http, &self.access.routers[host]).timeout(CALL_TIMEOUT);
        let exchange = async {
            let response = request.send().await?;
            let (status, text) = (response.status().as_u16(), response.text().await?);
            ensure!(status < 500 && ![421, 429].contains(&status), "{status} {text}");
            let body = serde_json::from_str(&text).unwrap_or(Value::String(text));
            Ok(Answer { to: to.clone(), status, body, is_repeated: false })
        };
        let answer = self.while_up(host, Box::pin(exchange)).await;
        let outcome = match &answer {
            Ok(answer) => Outcome::Ok(vec![answer.status.into()]),
            Err(error) => Outcome::Unknown(format!("{error:#}")),
        };
        let action = if call.is_read() { Action::Read } else { Action::Start(to.clone()) };
        self.history.record(host as u64, &to, action, called, outcome);
        answer
    }

    /// Repeats a call until the response is final, each time at the next router.
    pub(super) async fn ask(&self, router: usize, call: &Call) -> anyhow::Result<Answer> {
        let mut attempts = 0;
        let answer = until(&format!("an answer to {call}"), async || {
            attempts += 1;
            self.attempt(router + attempts - 1, call).await
        })
        .await?;
        Ok(Answer { is_repeated: attempts > 1, ..answer })
    }

    /// Like [`Load::ask`], for a call that must succeed. Returns the body.
    pub(super) async fn must(&self, router: usize, call: &Call) -> anyhow::Result<Value> {
        self.ask(router, call).await?.ok()
    }

    pub(super) async fn get(&self, router: usize, path: &str) -> anyhow::Result<Value> {
        self.must(router, &Call::get(path)).await
    }

    /// Starts a session, and returns its id.
    pub(super) async fn start(&self, router: usize, start: &Call) -> anyhow::Result<String> {
        text(&self.must(router, start).await?, "/id")
    }

    /// Waits until a session that was acknowledged fulfils a condition, and returns it.
    pub(super) async fn until_session(
        &self,
        router: usize,
        read: &Call,
        is_reached: impl Fn(&Value) -> bool,
    ) -> anyhow::Result<Value> {
        let what = format!("the session at {read} to go on");
        let answer = until(&what, async || {
            let answer = self.ask(router, read).await?;
            ensure!(!answer.is_success() || is_reached(&answer.body), "{answer}");
            Ok(answer)
        });
        answer.await?.ok().context("an acknowledged session is lost")
    }

    pub(super) async fn until_ended(&self, router: usize, read: &Call) -> anyhow::Result<Value> {
        self.until_session(router, read, |session| !session["ended_at"].is_null()).await
    }

    /// Waits until a session has completed, and returns it.
    pub(super) async fn until_completed(&self, router: usize, id: &str) -> anyhow::Result<Value> {
        let session = self.until_ended(router, &Call::session(id)).await?;
        ensure!(session["status"] == "completed", "{id} has not completed: {session}");
        Ok(session)
    }

    /// Starts a session, waits until it has completed, and returns it.
    pub(super) async fn complete(&self, router: usize, start: Call) -> anyhow::Result<Value> {
        self.until_completed(router, &self.start(router, &start.waiting()).await?).await
    }

    /// Counts a success of the given kind.
    pub(super) fn record(&self, kind: &'static str) {
        *self.counts.borrow_mut().entry(kind).or_default() += 1;
    }

    pub(super) fn count(&self, kind: &str) -> u64 {
        self.counts.borrow().get(kind).copied().unwrap_or_default()
    }

    /// All counts, in one line.
    pub(super) fn summary(&self) -> String {
        let counts = self.counts.borrow();
        counts.iter().map(|(kind, count)| format!("{kind} {count}")).collect::<Vec<_>>().join(", ")
    }
}
