//! `regions drill`: moves each region's sessions away and back under a load, and judges the waits and the loss.

use std::{
    cell::{Cell, RefCell},
    process::ExitCode,
    time::Duration,
};

use anyhow::{Context as _, bail, ensure};
use api::{
    REGION_HEADER,
    router::{FAIL_OVER, FailOverQuery, LIST_REGIONS, RegionList, RegionStatus},
    sessions::{self, CancelRequest, SignalRequest, StartRequest},
    standby::{self, CopyState, Promote},
};
use futures_util::{
    StreamExt as _,
    future::{join, join_all},
    stream,
};
use machine::Feature;
use serde::Serialize;
use serde_json::json;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::{
    Remote,
    client::{Call, Client, Problem, random_key},
    commands::node::stop_signal,
    output::{Format, json as print_json, line, note, table, text, warn},
};

/// The longest time without service that a change of owner may cause.
const TARGET_MS: u128 = 5_000;
const CLIENTS: usize = 2;
/// Pause of a client between two sessions. Shorter times without service can go unnoticed.
const PACE: Duration = Duration::from_millis(100);
/// How long the load runs before, between and after the moves.
const HOLD: Duration = Duration::from_secs(1);
/// How long a move may take, and a session to end.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout of one attempt of a request. A router retries for 20 seconds by itself.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(25);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const REQUESTS_AT_ONCE: usize = 8;

#[derive(Serialize)]
struct Report {
    passed: bool,
    target_ms: u128,
    regions: Vec<Outcome>,
}

/// What the clients of one region have seen.
#[derive(Serialize)]
struct Outcome {
    region: String,
    /// Where its sessions were owned before and after.
    from: String,
    /// Where they were owned in between.
    to: String,
    /// The longest time that a request has waited during the move away.
    away_ms: u128,
    /// The same during the move back.
    back_ms: u128,
    /// Number of sessions whose start was acknowledged.
    sessions: usize,
    /// Those that are gone, or lack a signal that was acknowledged.
    lost: usize,
    passed: bool,
}

pub(super) async fn drill(remote: &Remote) -> anyhow::Result<ExitCode> {
    let client = remote.client()?;
    let status = client.call(&LIST_REGIONS).send().await.context("the drill needs the URL of a router")?.body;
    let mut drills = Vec::new();
    for region in chosen(&status, client.region()).context("nothing was moved")? {
        drills.push(Drill::new(&client, region).context("nothing was moved")?);
    }
    let (stop, mut regions) = (stop_signal()?, Vec::new());
    for drill in &drills {
        let outcome = Box::pin(drill.run(&stop)).await;
        drill.clean_up().await;
        regions.push(outcome.with_context(|| format!("the drill of {} has failed", drill.region))?);
        ensure!(
            !stop.is_cancelled(),
            "the drill was interrupted; all sessions are owned where they were before"
        );
    }
    let report = Report { passed: regions.iter().all(|region| region.passed), target_ms: TARGET_MS, regions };
    match remote.output {
        Format::Json => print_json(&report),
        Format::Table | Format::Markdown => print_report(&report),
    }
    Ok(ExitCode::from(if report.passed { 0 } else { 4 }))
}

/// All regions, or the one with a name. Fails unless the world could survive a loss now.
fn chosen<'a>(status: &'a RegionList, name: Option<&str>) -> anyhow::Result<Vec<&'a RegionStatus>> {
    ensure!(status.problems.is_empty(), "first solve these problems:\n  {}", status.problems.join("\n  "));
    let is_chosen = |region: &&RegionStatus| name.is_none_or(|name| region.name == name);
    let regions: Vec<_> = status.regions.iter().filter(is_chosen).collect();
    ensure!(!regions.is_empty(), "--region: there is no such region; `regions status` lists them");
    Ok(regions)
}

fn print_report(Report { passed, target_ms, regions }: &Report) {
    let rows = regions.iter().map(|outcome| {
        [
            text(&outcome.region),
            text(if outcome.passed { "passed" } else { "FAILED" }),
            text(&format!("{} to {}", outcome.from, outcome.to)),
            outcome.away_ms.to_string(),
            outcome.back_ms.to_string(),
            outcome.sessions.to_string(),
            outcome.lost.to_string(),
        ]
    });
    table(&["region", "verdict", "moved", "no service (ms)", "moving back (ms)", "sessions", "lost"], rows);
    let verdict = if *passed { "passed" } else { "FAILED" };
    line(format!("{verdict}: the targets are at most {target_ms} ms without service, and no loss"));
}

/// A session whose start was acknowledged.
struct Probe {
    id: String,
    /// The idempotency key of its start and of its signal, and the payload of that.
    key: String,
}

/// The drill of one region.
struct Drill<'a> {
    client: &'a Client,
    region: &'a str,
    from: &'a str,
    to: &'a str,
    probes: RefCell<Vec<Probe>>,
    /// The longest wait for a request that has ended since this was last taken.
    longest_wait: Cell<Duration>,
    /// Number of requests that have been answered.
    answers: Cell<usize>,
    /// Set by the moves when they are over, and by a client that fails.
    has_ended: Cell<bool>,
}

impl<'a> Drill<'a> {
    /// Chooses the standby that is least behind.
    fn new(client: &'a Client, status: &'a RegionStatus) -> anyhow::Result<Self> {
        let region = &status.name;
        let from = status.owner.as_deref().filter(|_| status.acting > 0);
        let standbys =
            status.copies.iter().filter(|copy| copy.state == CopyState::FOLLOWING && !copy.drained);
        let to = standbys.min_by_key(|copy| copy.behind_ms).and_then(|copy| copy.location.as_deref());
        let (from, to) = from.zip(to).with_context(|| {
            format!(
                "{region} has no owner with a standby that follows it; choose another region with --region"
            )
        })?;
        Ok(Self {
            client,
            region,
            from,
            to,
            probes: RefCell::default(),
            longest_wait: Cell::default(),
            answers: Cell::new(0),
            has_ended: Cell::new(false),
        })
    }

    async fn run(&self, stop: &CancellationToken) -> anyhow::Result<Outcome> {
        // A token that may not run sessions there fails before anything has moved.
        self.probe().await.context("cannot run a session")?;
        let promote = Promote { automatic: self.would_return().await?, ..Promote::default() };
        let clients = join_all((0..CLIENTS).map(|_| self.probe_until_ended()));
        let moves = async {
            let moved = self.move_away_and_back(&promote, stop).await;
            self.has_ended.set(true);
            moved
        };
        let (moved, clients) = join(moves, clients).await;
        let away_ms = moved?.as_millis();
        let back_ms = self.longest_wait.take().as_millis();
        clients.into_iter().collect::<anyhow::Result<()>>().context("a request has failed")?;
        let lost = self.count_lost().await?;
        let sessions = self.probes.borrow().len();
        let (region, from, to) = (self.region.to_owned(), self.from.to_owned(), self.to.to_owned());
        let passed = lost == 0 && away_ms.max(back_ms) <= TARGET_MS;
        Ok(Outcome { region, from, to, away_ms, back_ms, sessions, lost, passed })
    }

    /// Whether the sessions go back to their own region by themselves, which they do unless an operator has moved them
    /// out of it. The drill must not change that, even if it is killed between its moves.
    async fn would_return(&self) -> anyhow::Result<bool> {
        let standby = self.in_region(self.client.call(&standby::GET)).send_with_retries().await?.body;
        let is_automatic =
            standby.moves.first().is_some_and(|last| matches!(&*last.reason, "failover" | "automatic"));
        Ok((self.from == self.region || is_automatic) && self.client.may_have(Feature::World).await)
    }

    fn in_region<'b, Q: Serialize, B: Serialize, O>(&self, call: Call<'b, Q, B, O>) -> Call<'b, Q, B, O> {
        let call = call.timeout(REQUEST_TIMEOUT);
        // With --region, every request has the header already.
        if self.client.region().is_some() { call } else { call.header(REGION_HEADER, self.region) }
    }

    /// Returns the longest wait during the move away. No move is given up halfway, so that its result is known.
    async fn move_away_and_back(
        &self,
        promote: &Promote,
        stop: &CancellationToken,
    ) -> anyhow::Result<Duration> {
        let Self { region, from, to, .. } = *self;
        self.hold(stop).await;
        self.longest_wait.take();
        if stop.is_cancelled() || self.has_ended.get() {
            return Ok(Duration::ZERO);
        }
        note(&format!("moving the sessions of {} to {}, and back to {}", text(region), text(to), text(from)));
        let away = self.move_to(to, promote).await;
        if away.is_ok() {
            self.hold(stop).await;
        }
        let waited = self.longest_wait.take();
        // Also after a failure, because that move may have happened all the same.
        match (away, self.move_to(from, promote).await) {
            (Ok(()), Ok(())) => {}
            (Err(error), Ok(())) => return Err(error),
            (_, Err(error)) if self.is_owned_in(from).await => return Err(error),
            (_, Err(error)) => bail!("{error:#}; run `orchestra regions failover {region} --to {from}`"),
        }
        self.hold(stop).await;
        Ok(waited)
    }

    /// Lets the load run for a while, and until the requests that were waiting have been answered.
    async fn hold(&self, stop: &CancellationToken) {
        let (began, wanted) = (Instant::now(), self.answers.get() + 4 * CLIENTS);
        let is_over = || began.elapsed() >= HOLD && self.answers.get() >= wanted;
        while !(is_over() || stop.is_cancelled() || self.has_ended.get()) {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Makes the cluster in `location` the owner, and waits until the world could survive a loss again.
    async fn move_to(&self, location: &str, promote: &Promote) -> anyhow::Result<()> {
        let (deadline, query) = (Instant::now() + TIMEOUT, FailOverQuery { to: Some(location.to_owned()) });
        let failover = self.client.call(&FAIL_OVER).path(self.region).query(&query).body(promote);
        let failed = || format!("cannot move the sessions to {location}");
        // An owner that has just handed over needs a moment to become a standby.
        while let Err(error) = failover.send_with_retries().await {
            if !has_code(&error, "conflict") || Instant::now() >= deadline {
                return Err(error.context(failed()));
            }
            sleep(POLL_INTERVAL).await;
        }
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let status = self.status().await?;
            if self.owner(&status) == Some(location) && status.problems.is_empty() {
                return Ok(());
            }
            let (owner, problems) = (text(&self.owner(&status)), status.problems.join("; "));
            ensure!(
                Instant::now() < deadline,
                "after the move to {location}, the owner is in {owner}: {problems}"
            );
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn status(&self) -> anyhow::Result<RegionList> {
        Ok(self.client.call(&LIST_REGIONS).timeout(REQUEST_TIMEOUT).send_with_retries().await?.body)
    }

    fn owner<'b>(&self, status: &'b RegionList) -> Option<&'b str> {
        status.regions.iter().find(|region| region.name == self.region && region.acting > 0)?.owner.as_deref()
    }

    async fn is_owned_in(&self, location: &str) -> bool {
        self.status().await.is_ok_and(|status| self.owner(&status) == Some(location))
    }

    async fn probe_until_ended(&self) -> anyhow::Result<()> {
        while !self.has_ended.get() {
            self.probe().await.inspect_err(|_| self.has_ended.set(true))?;
            sleep(PACE).await;
        }
        Ok(())
    }

    /// Starts a session, and sends it the signal that ends it. If the drill is killed, its sessions still go away.
    async fn probe(&self) -> anyhow::Result<()> {
        let step = json!({"id": "wait", "wait": {"signal": "go", "timeout": "10m"}});
        let workflow = json!({"name": "orchestra-drill", "retention": "1h", "steps": [step]});
        let (key, body) =
            (random_key(), StartRequest { workflow: Some(workflow), ..StartRequest::default() });
        let start = self.in_region(self.client.call(&sessions::START)).idempotency_key(&key).body(&body);
        let id = self.timed(start.send_with_retries()).await?.body.id.0.to_string();
        self.probes.borrow_mut().push(Probe { id: id.clone(), key: key.clone() });

        let body = SignalRequest { name: "go".to_owned(), payload: key.as_str().into() };
        let signal = self.client.call(&sessions::SIGNAL).path(id).idempotency_key(&key).body(&body);
        match self.timed(signal.timeout(REQUEST_TIMEOUT).send_with_retries()).await {
            // The session then counts as lost.
            Err(error) if !has_code(&error, "not_found") => Err(error),
            _ => Ok(()),
        }
    }

    async fn timed<T>(&self, request: impl Future<Output = T>) -> T {
        let began = Instant::now();
        let answer = request.await;
        self.longest_wait.update(|longest| longest.max(began.elapsed()));
        self.answers.update(|answers| answers + 1);
        answer
    }

    async fn count_lost(&self) -> anyhow::Result<usize> {
        let probes = self.probes.take();
        let deadline = Instant::now() + TIMEOUT;
        let reads = stream::iter(&probes).map(|probe| self.is_lost(probe, deadline));
        let found: Vec<anyhow::Result<bool>> = reads.buffer_unordered(REQUESTS_AT_ONCE).collect().await;
        self.probes.replace(probes);
        found.into_iter().map(|is_lost| is_lost.map(usize::from)).sum()
    }

    /// Whether a session is gone, or has not ended with the payload of its signal by `deadline`.
    async fn is_lost(&self, Probe { id, key }: &Probe, deadline: Instant) -> anyhow::Result<bool> {
        let read = self.client.call(&sessions::GET).path(id).timeout(REQUEST_TIMEOUT);
        loop {
            match read.send_with_retries().await {
                Ok(session) if session.body.output == key.as_str() => return Ok(false),
                Ok(_) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                Err(error) if !has_code(&error, "not_found") => return Err(error),
                _ => return Ok(true),
            }
        }
    }

    /// Deletes the sessions. Stops at the first failure, because each further one could take as long.
    async fn clean_up(&self) {
        let probes = self.probes.take();
        let mut deleted =
            stream::iter(&probes).map(|probe| self.delete(&probe.id)).buffer_unordered(REQUESTS_AT_ONCE);
        while let Some(result) = deleted.next().await {
            if let Err(error) = result {
                return warn(&format!(
                    "cannot delete the sessions of the drill, which expire by themselves: {error:#}"
                ));
            }
        }
    }

    async fn delete(&self, id: &str) -> anyhow::Result<()> {
        let delete = self.client.call(&sessions::DELETE).path(id).timeout(REQUEST_TIMEOUT);
        let mut deleted = delete.send_with_retries().await;
        // It still waits if its signal has failed.
        if deleted.as_ref().is_err_and(|error| has_code(error, "not_ended")) {
            let reason = CancelRequest { reason: "the drill has ended".to_owned() };
            let cancel =
                self.client.call(&sessions::CANCEL).path(id).idempotency_key(&random_key()).body(&reason);
            cancel.timeout(REQUEST_TIMEOUT).send_with_retries().await?;
            deleted = delete.send_with_retries().await;
        }
        match deleted {
            Err(error) if !has_code(&error, "not_found") => Err(error),
            _ => Ok(()),
        }
    }
}

fn has_code(error: &anyhow::Error, code: &str) -> bool {
    error.downcast_ref::<Problem>().is_some_and(|problem| problem.code == code)
}
