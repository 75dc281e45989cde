//! The faults. Each fails if it has had no effect, or if the nodes do not recover from it.

use std::{cell::RefCell, fs, path::Path, time::Duration};

use anyhow::{Context as _, ensure};
use futures_util::FutureExt as _;
use rand::{RngExt as _, rngs::StdRng};
use reqwest::Client;
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};
use serde_json::{Value, json};
use testkit::{
    Cluster, Heavy, HeavyLoads, SendAdmitted as _, SmallDisk, StartAnswer, ended_sessions_of, sessions_of,
};
use tokio::time::Instant;

use super::{
    flood::{Answers, Flood, check_ends},
    readiness::{PROBE, is_ready, probe},
};
use crate::{api::Api, noise};

/// Sessions that cost a node much more than their start, so that a few clients overload it.
const COSTLY: &str = "pressure-costly";
const COSTLY_STEPS: usize = 20;
/// Sessions of one step, with the default retention and with a short one.
const KEPT: &str = "pressure-kept";
const BRIEF: &str = "pressure-brief";
const RETENTION: &str = "12s";
/// What is left of a disk for the sessions that fill it, and for the node's reserve.
const ROOM_BYTES: u64 = 160 << 20;
/// Beside that, a node keeps as much space for a compaction as its tables take, up to this.
const COMPACTION_BYTES_MAX: u64 = 256 << 20;
/// A node flushes its state after 64 MiB at the latest.
const FLUSH_BYTES: usize = 96 << 20;
/// Standard input and output take up this many, so the node can open nothing.
const FILES: u64 = 3;
/// For how long the vendor and the site hold back their answers to large work, and for how long that work runs.
const HOLD: Duration = Duration::from_secs(4);
const LARGE_WORK: Duration = Duration::from_secs(6);
/// For how long a fault lasts once it has had its effect.
const LINGER: Duration = Duration::from_secs(2);
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(90);
const POLL: Duration = Duration::from_millis(200);

#[derive(Debug, Clone, Copy)]
pub(super) enum Fault {
    /// More starts than the nodes can complete.
    Starts,
    /// One of the [`Heavy`] loads. Consecutive seeds take them in turn.
    LargeWork,
    /// A node can open no file while it has to flush.
    NoFiles,
    /// Sessions fill the disks, and only their expiry makes room again.
    FullDisk,
}

impl Fault {
    pub(super) const ALL: [Self; 4] = [Self::Starts, Self::LargeWork, Self::NoFiles, Self::FullDisk];
}

/// The nodes of a run, with their surroundings.
pub(super) struct Site<'a> {
    cluster: &'a Cluster,
    disks: &'a [SmallDisk],
    heavy: &'a HeavyLoads,
    seed: u64,
    http: Client,
    urls: Vec<String>,
}

impl<'a> Site<'a> {
    pub(super) fn new(
        cluster: &'a Cluster,
        disks: &'a [SmallDisk],
        heavy: &'a HeavyLoads,
        seed: u64,
    ) -> anyhow::Result<Self> {
        Ok(Self { cluster, disks, heavy, seed, http: client()?, urls: cluster.urls() })
    }

    pub(super) async fn apply_workflows(&self) -> anyhow::Result<()> {
        let step = |number| json!({"id": format!("s{number}"), "value": format!("input + {number}")});
        let one_step = json!([{"id": "one", "value": "1"}]);
        for workflow in [
            json!({"name": COSTLY, "steps": Vec::from_iter((0..COSTLY_STEPS).map(step))}),
            json!({"name": PROBE, "steps": one_step}),
            json!({"name": KEPT, "steps": one_step}),
            json!({"name": BRIEF, "retention": RETENTION, "steps": one_step}),
        ] {
            Api::new(&self.urls[0])?.post("/v1/workflows", &workflow).await?;
        }
        Ok(())
    }

    /// Returns the fault's effect, for the verdict.
    pub(super) async fn inject(&self, fault: Fault, random: &mut StdRng) -> anyhow::Result<String> {
        let node = random.random_range(0..self.urls.len());
        match fault {
            Fault::Starts => self.flood_with_starts(random.random_range(24..64)).boxed_local().await,
            Fault::LargeWork => self.flood_with_large_work(node).boxed_local().await,
            Fault::NoFiles => self.deny_files(node, random.random_range(2..=4) << 20).boxed_local().await,
            // Values that are stored in their rows, or in chunks.
            Fault::FullDisk => {
                self.fill_disks(if random.random() { 200 << 10 } else { 1 << 20 }).boxed_local().await
            }
        }
    }

    async fn flood_with_starts(&self, clients: usize) -> anyhow::Result<String> {
        let flood = Flood { http: &self.http, urls: &self.urls, clients, workflow: COSTLY, linger: LINGER };
        let answers = flood.run(|_| json!(1), |answers| Ok(answers.overloaded > 0)).await?;
        self.check(&flood, &answers).await?;
        Ok(answers.to_string())
    }

    /// The work would take minutes, so it is canceled after its peak of memory.
    async fn flood_with_large_work(&self, node: usize) -> anyhow::Result<String> {
        let load = Heavy::ALL[usize::try_from(self.seed % Heavy::ALL.len() as u64)?];
        let (http, url, accepted) = (&self.http, self.urls[node].as_str(), RefCell::default());
        let until = Instant::now() + LARGE_WORK;
        // On a slow machine, even the first of many large uploads may take longer.
        let has_lasted = async {
            tokio::time::sleep_until(until).await;
            let first = async || {
                sessions_of(http, url, Heavy::WORKFLOW).await?.pop_first().context("none has started")
            };
            eventually(first).await.map(drop)
        };
        let ended = tokio::select! {
            ended = self.heavy.run(load, (http, url), HOLD, &accepted).boxed_local() => ended,
            ended = has_lasted => ended,
        };
        ended.with_context(|| format!("{load:?}"))?;
        tokio::time::sleep_until(until).await;
        let listed = eventually(async || {
            let listed = sessions_of(http, url, Heavy::WORKFLOW).await?;
            let running: Vec<_> =
                listed.iter().filter(|(_, session)| session["ended_at"].is_null()).collect();
            for (id, _) in &running {
                // The session may end first. The next list tells.
                http.post(format!("{url}/v1/sessions/{id}/cancel")).send_admitted().await?.bytes().await?;
            }
            ensure!(running.is_empty(), "{} canceled sessions of {load:?} have not ended", running.len());
            ensure!(!listed.is_empty(), "no session of {load:?} has started");
            Ok(listed)
        });
        let listed = listed.await?;
        check_ends(&accepted.into_inner(), &listed, &["completed", "canceled"])?;
        self.until_recovered().await?;
        Ok(format!("{load:?}, {} sessions", listed.len()))
    }

    async fn deny_files(&self, node: usize, input_bytes: usize) -> anyhow::Result<String> {
        let pid = fs::read_to_string(self.cluster.directory(node).join("data/pid"))?;
        let pid = Some(Pid::from_raw(pid.trim().parse()?).context("the node has no process id")?);
        // The starts need a connection from before the fault.
        let (http, urls) = (client()?, &self.urls[node..=node]);
        is_ready(&http, &urls[0]).await?;
        let flood = Flood { http: &http, urls, clients: 1, workflow: KEPT, linger: LINGER };
        let lacks = || self.cluster.count_in_logs("Too many open files");
        let lacks_before = lacks();
        // The node has inherited its hard limit from this process.
        let none = Rlimit { current: Some(FILES), ..getrlimit(Resource::Nofile) };
        let usual = prlimit(pid, Resource::Nofile, none).context("limit the node's files")?;
        // The start that meets the lack may get no answer, and its client then finds no new connection.
        let is_flush_due = |answers: &Answers| {
            Ok(answers.stopped + answers.unknown.len() > 0
                || answers.accepted.len() * input_bytes >= FLUSH_BYTES)
        };
        let answers =
            flood.run(|number| noise::text(self.seed, number, input_bytes).into(), is_flush_due).await;
        prlimit(pid, Resource::Nofile, usual).context("restore the node's limit of files")?;
        let answers = answers?;
        ensure!(lacks() > lacks_before, "node-{node} has logged no lack of files: {answers}");
        self.check(&flood, &answers).await?;
        // A node whose storage stays broken can accept starts for a while, but it cannot flush for a checkpoint.
        let api = Api::with_timeout(&urls[0], CALL_TIMEOUT)?;
        let checkpoint = eventually(async || api.post("/v1/backups", &json!({})).await).await?;
        api.delete(&format!(
            "/v1/backups/{}",
            checkpoint["id"].as_str().context("the checkpoint has no id")?
        ))
        .await?;
        Ok(format!("node-{node}, {answers}"))
    }

    async fn fill_disks(&self, input_bytes: usize) -> anyhow::Result<String> {
        // Again after every start, because the nodes still free space that earlier faults have taken.
        let shrink = || {
            self.disks.iter().enumerate().try_for_each(|(node, disk)| {
                let tables = table_bytes(&self.cluster.directory(node).join("data"));
                disk.leave_at_most(ROOM_BYTES + tables.min(COMPACTION_BYTES_MAX))
            })
        };
        shrink()?;
        let flood = Flood { http: &self.http, urls: &self.urls, clients: 6, workflow: BRIEF, linger: LINGER };
        let input = |number| Value::from(noise::text(!self.seed, number, input_bytes));
        let is_full = |answers: &Answers| Ok(answers.stopped > 0 || shrink().map(|()| false)?);
        let answers = flood.run(input, is_full).await?;
        self.check_refusals(&flood, &answers)?;
        let expired = eventually(async || {
            let left = sessions_of(&self.http, &self.urls[0], BRIEF).await?.len();
            ensure!(left == 0, "{left} sessions with a retention of {RETENTION} are still stored: {answers}");
            Ok(())
        });
        expired.await?;
        self.until_recovered().await?;
        self.disks.iter().try_for_each(SmallDisk::free)?;
        Ok(format!("values of {} KiB, {answers}", input_bytes >> 10))
    }

    fn check_refusals(&self, flood: &Flood<'_>, answers: &Answers) -> anyhow::Result<()> {
        if self.urls.len() == 1 { answers.check_refusals(flood.clients) } else { Ok(()) }
    }

    /// Checks the answers to a flood, the recovery from it, and that its sessions complete.
    async fn check(&self, flood: &Flood<'_>, answers: &Answers) -> anyhow::Result<()> {
        self.check_refusals(flood, answers)?;
        self.until_recovered().await?;
        let listed = ended_sessions_of(&self.http, &self.urls[0], flood.workflow, RECOVERY_TIMEOUT).await?;
        check_ends(&answers.accepted, &listed, &["completed"])
    }

    /// How often each node has started. One that replaces its own process does not exit.
    pub(super) async fn starts(&self) -> anyhow::Result<Vec<u64>> {
        let mut starts = Vec::new();
        for node in self.cluster.members() {
            starts.push(
                self.cluster.status(node).await?["starts"].as_u64().context("the status has no starts")?,
            );
        }
        Ok(starts)
    }

    async fn until_recovered(&self) -> anyhow::Result<()> {
        for url in &self.urls {
            let recovered = eventually(async || {
                let answer = probe(&self.http, url).await?;
                ensure!(matches!(answer, StartAnswer::Accepted(_)), "a start gets {answer:?}");
                ensure!(is_ready(&self.http, url).await?, "it is not ready");
                Ok(())
            });
            recovered.await.with_context(|| format!("{url} has not recovered in {RECOVERY_TIMEOUT:?}"))?;
        }
        Ok(())
    }
}

/// The size of the tables of all databases in a node's data. Files come and go meanwhile.
fn table_bytes(data: &Path) -> u64 {
    let entries = |directory: &Path| fs::read_dir(directory).into_iter().flatten().flatten();
    let files = entries(data).flat_map(|database| entries(&database.path()));
    let tables = files.filter(|file| file.path().extension().is_some_and(|extension| extension == "sst"));
    tables.filter_map(|table| table.metadata().ok()).map(|table| table.len()).sum()
}

fn client() -> anyhow::Result<Client> {
    Ok(Client::builder().timeout(CALL_TIMEOUT).build()?)
}

/// Repeats a check until it passes, or returns its last error.
async fn eventually<T>(check: impl AsyncFn() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let until = Instant::now() + RECOVERY_TIMEOUT;
    loop {
        match Box::pin(check()).await {
            Err(_) if Instant::now() < until => tokio::time::sleep(POLL).await,
            checked => return checked,
        }
    }
}
