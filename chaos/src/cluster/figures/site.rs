//! The clusters of a run, and the faults that hit them.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, ensure};
use futures_util::future::join_all;
use serde_json::{Value, json};
use testkit::{Cluster, binary, wait_until};
use tokio::{process::Command, sync::watch, time::sleep};

use super::{
    counters::Counters,
    downtime::{Period, TICK, now},
};
use crate::{launcher::KnownHosts, standbys::until_copied};

pub(super) const SHARDS: u16 = 2;
/// The tenant of the administrator, who sees the figures of all.
pub(super) const ADMIN: &str = "default";
pub(super) const TENANTS: [&str; 2] = ["shop", "bank"];
const NODES: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(60);
/// How long a cluster is kept from committing.
const OUTAGE: Duration = TICK.saturating_mul(2);
/// How long a single node is away. The others elect a leader meanwhile.
const ABSENCE: Duration = Duration::from_millis(1_500);
const DISK_FREE_MIN: &str = "disk_free_min_mib = 1\n";
const SNAPSHOT_INSTALLED: &str = "installed snapshot";

/// A fault or a planned change, after which all figures must be right.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// SIGKILL the leader of shard 0.
    KillNode,
    /// SIGKILL all nodes.
    KillAll,
    /// SIGTERM the leader of shard 0.
    Restart,
    /// SIGKILL all nodes but the leader of shard 0.
    LoseQuorum,
    /// SIGSTOP the leader of shard 0.
    Pause,
    /// Every node finds its disk too full.
    StopWrites,
    /// A new node gets a snapshot, and the leader of shard 0 is removed.
    Replace,
    /// The cluster is lost after a backup, from which a single node is restored.
    Restore,
    /// The restored cluster gets a standby, and hands its sessions over to that.
    Move,
    /// SIGKILL the owner, and force its standby to take over.
    Takeover,
}

impl Fault {
    /// Whether it waits for the calls in flight.
    pub(super) fn is_planned(self) -> bool {
        matches!(self, Self::Restart | Self::Replace | Self::Move)
    }

    /// Whether it loses what is committed just before it.
    pub(super) fn loses_writes(self) -> bool {
        matches!(self, Self::Restore | Self::Takeover)
    }
}

pub(super) fn token(tenant: &str) -> String {
    format!("a-token-for-figures-of-the-tenant-{tenant}")
}

/// Runs the command line as a tenant, and returns its output. A report that misses an objective exits with 4.
pub(super) async fn orchestra(url: &str, tenant: &str, arguments: &[&str]) -> anyhow::Result<String> {
    let mut command = Command::new(binary()?);
    command.args(arguments).env("ORCHESTRA_URL", url).env("ORCHESTRA_TOKEN", token(tenant));
    let output = command.kill_on_drop(true).output().await?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(
        matches!(output.status.code(), Some(0 | 4)),
        "orchestra {}: {}",
        arguments.join(" "),
        error.trim()
    );
    Ok(String::from_utf8(output.stdout)?)
}

/// Free ports for nodes that know the tokens of all tenants.
fn hosts(directory: &Path, count: usize) -> anyhow::Result<KnownHosts> {
    let mut hosts = KnownHosts::on_loopback(directory, count)?;
    hosts.token = Some(token(ADMIN));
    for host in &mut hosts.nodes {
        let tenants = TENANTS.into_iter().chain([ADMIN]);
        host.env.extend(tenants.map(|tenant| (format!("TOKEN_{tenant}"), token(tenant))));
    }
    Ok(hosts)
}

/// The configuration of a node, which ends within `[node]`. Its log is so short that a new node needs a snapshot.
fn node_config(vendors: &str) -> String {
    let mut config = format!("[log]\nlevel = \"warn,consensus::net::snapshots=info\"\n{vendors}");
    for tenant in TENANTS.into_iter().chain([ADMIN]) {
        let is_admin = tenant == ADMIN;
        config +=
            &format!("[[tokens]]\ntenant = {tenant:?}\ntoken_env = \"TOKEN_{tenant}\"\nadmin = {is_admin}\n");
    }
    format!(
        "{config}[sla]\nlabels = [\"team\"]\n\
         [node]\nshards = {SHARDS}\nflush_seconds = 1\nlog_entries_kept = 20\ndrain_seconds = 3\n{DISK_FREE_MIN}"
    )
}

fn partner_table(partner: &KnownHosts) -> String {
    format!("[partner]\nurls = {:?}\ntoken_env = \"TOKEN_{ADMIN}\"\n", partner.grpc_urls())
}

/// The cluster that owns the sessions, and what its faults have done to it. Dropping it kills all nodes.
pub(super) struct Site {
    pub(super) owner: Cluster,
    standby: Option<Cluster>,
    /// The hosts of the restored cluster and of its standby.
    later_hosts: [KnownHosts; 2],
    directory: PathBuf,
    config: String,
    /// A client with the administrator's token.
    pub(super) http: reqwest::Client,
    /// The nodes that clients use.
    pub(super) rotation: watch::Sender<Vec<String>>,
    pub(super) counters: Counters,
    /// Periods in which nothing could commit.
    pub(super) outages: Vec<Period>,
    /// Periods whose commits may have been lost afterwards, and their ticks with them.
    pub(super) forgotten: Vec<Period>,
}

impl Site {
    /// `vendors` are the tables of the vendors.
    pub(super) async fn start(directory: &Path, vendors: &str) -> anyhow::Result<Self> {
        let (config, first) = (node_config(vendors), Box::new(hosts(directory, NODES + 1)?));
        let owner = Box::pin(Cluster::start_on(first, &directory.join("first"), NODES, &config)).await?;
        Ok(Self {
            rotation: watch::Sender::new(owner.urls()),
            owner,
            standby: None,
            later_hosts: [hosts(directory, 1)?, hosts(directory, 1)?],
            directory: directory.to_owned(),
            config,
            http: testkit::client(Some(&token(ADMIN)), None)?.timeout(TIMEOUT).build()?,
            counters: Counters::default(),
            outages: Vec::new(),
            forgotten: Vec::new(),
        })
    }

    pub(super) fn snapshots_installed(&self) -> usize {
        self.owner.count_in_logs(SNAPSHOT_INSTALLED)
    }

    pub(super) async fn metrics(&self, url: &str) -> anyhow::Result<String> {
        Ok(self.http.get(format!("{url}/metrics")).send().await?.error_for_status()?.text().await?)
    }

    /// Injects a fault, and waits until the cluster has recovered.
    pub(super) async fn inject(&mut self, fault: Fault) -> anyhow::Result<()> {
        let (leader, members) = (self.owner.until_leader(0).await?, self.owner.members());
        match fault {
            Fault::KillNode => {
                self.kill(&[leader]).await?;
                sleep(ABSENCE).await;
                self.spawn(&[leader])?;
            }
            Fault::KillAll | Fault::LoseQuorum => {
                let is_killed = |node: &usize| fault == Fault::KillAll || *node != leader;
                let killed: Vec<usize> = members.into_iter().filter(is_killed).collect();
                self.kill(&killed).await?;
                self.stay_down().await;
                self.spawn(&killed)?;
            }
            Fault::Restart => {
                self.keep_counters(&[leader]).await;
                let code = self.owner.stop(leader).await?;
                ensure!(code == Some(0), "a drained node exited with code {code:?}");
                self.spawn(&[leader])?;
            }
            Fault::Pause => {
                self.owner.pause(leader)?;
                sleep(ABSENCE).await;
                self.owner.resume(leader)?;
            }
            Fault::StopWrites => self.stop_writes(&members).await?,
            Fault::Replace => self.replace(leader).await?,
            Fault::Restore => Box::pin(self.restore(&members)).await?,
            Fault::Move => {
                let [owner, standby] = &self.later_hosts;
                let config = format!("{}standby = true\n{}", self.config, partner_table(owner));
                self.standby = Some(standby.start(&self.directory.join("standby"), &config).await?);
                self.until_copied().await?;
                self.promote(false).await?;
            }
            Fault::Takeover => {
                let copied = now();
                self.until_copied().await?;
                self.kill(&members).await?;
                self.forgotten.push(copied..now());
                self.stay_down().await;
                self.promote(true).await?;
            }
        }
        self.rotation.send_replace(self.owner.urls());
        self.owner.until_healthy().await
    }

    async fn keep_counters(&mut self, nodes: &[usize]) {
        let urls: Vec<String> = nodes.iter().map(|node| self.owner.url(*node)).collect();
        let scraped = join_all(urls.iter().map(|url| self.metrics(url))).await;
        for (url, metrics) in urls.iter().zip(scraped) {
            // Without them, the node is only taken to have counted less than it has.
            self.counters.keep(url, &metrics.unwrap_or_default());
        }
    }

    async fn kill(&mut self, nodes: &[usize]) -> anyhow::Result<()> {
        self.keep_counters(nodes).await;
        nodes.iter().try_for_each(|node| self.owner.kill(*node))
    }

    fn spawn(&mut self, nodes: &[usize]) -> anyhow::Result<()> {
        nodes.iter().try_for_each(|node| self.owner.spawn(*node))
    }

    /// Lets an outage last, and records it.
    async fn stay_down(&mut self) {
        let since = now();
        sleep(OUTAGE).await;
        self.outages.push(since..now());
    }

    async fn restart_with(&mut self, nodes: &[usize], config: &str) -> anyhow::Result<()> {
        self.kill(nodes).await?;
        nodes.iter().for_each(|node| self.owner.set_config(*node, config));
        self.spawn(nodes)
    }

    async fn until_statuses(&self, what: &str, holds: impl Fn(&Value) -> bool) -> anyhow::Result<()> {
        for node in self.owner.members() {
            wait_until(what, TIMEOUT, async || self.owner.status(node).await.ok().filter(&holds)).await?;
        }
        Ok(())
    }

    async fn stop_writes(&mut self, members: &[usize]) -> anyhow::Result<()> {
        let usual = self.config.clone();
        self.restart_with(members, &usual.replace(DISK_FREE_MIN, "disk_free_min_mib = 100000000\n")).await?;
        self.until_statuses("writes to stop", |status| !status["writes_stopped"].is_null()).await?;
        self.stay_down().await;
        self.restart_with(members, &usual).await
    }

    async fn replace(&mut self, old: usize) -> anyhow::Result<()> {
        let removed = self.owner.url(old);
        self.rotation.send_modify(|urls| urls.retain(|url| *url != removed));
        let is_purged = |status: &Value| {
            (0..SHARDS).all(|shard| status["shards"][shard.to_string()]["log_from"].as_u64() > Some(10))
        };
        self.until_statuses("the logs to be purged", is_purged).await?;
        let before = self.snapshots_installed();
        self.owner.add().await?;
        self.owner.until_healthy().await?;
        ensure!(self.snapshots_installed() > before, "the new node has installed no snapshot");
        self.owner.remove(old).await?;
        self.owner.kill(old)
    }

    async fn restore(&mut self, members: &[usize]) -> anyhow::Result<()> {
        let (directory, url) = (self.directory.join("restored"), self.owner.url(members[0]));
        let [store, data] = ["store", "node-0/data"].map(|name| directory.join(name).display().to_string());
        std::fs::create_dir_all(&directory)?;
        let copied = now();
        orchestra(&url, ADMIN, &["backup", "create", "--to", &store]).await?;
        self.kill(members).await?;
        // A restored cluster cannot know how long its original went on, so it may or may not list an outage.
        self.forgotten.push(copied..now());
        orchestra(&url, ADMIN, &["backup", "restore", "--from", &store, "--data-dir", &data]).await?;
        let [restored, standby] = &self.later_hosts;
        self.owner =
            restored.start(&directory, &format!("{}{}", self.config, partner_table(standby))).await?;
        Ok(())
    }

    async fn until_copied(&self) -> anyhow::Result<()> {
        let standby = self.standby.as_ref().context("there is no standby")?;
        until_copied(&self.http, &[self.owner.urls(), standby.urls()].concat(), TIMEOUT).await
    }

    /// Swaps the owner and its standby.
    async fn promote(&mut self, force: bool) -> anyhow::Result<()> {
        let standby = self.standby.as_mut().context("there is no standby")?;
        let (url, mut refusal) = (format!("{}/v1/standby/promote", standby.url(0)), String::new());
        // A new standby may have yet to hear from its owner.
        let promoted = wait_until("the standby to take over", TIMEOUT, async || {
            let response = self.http.post(&url).json(&json!({"force": force})).send().await.ok()?;
            let is_success = response.status().is_success();
            refusal = response.text().await.unwrap_or_default();
            is_success.then_some(())
        });
        promoted.await.with_context(|| refusal)?;
        std::mem::swap(&mut self.owner, standby);
        Ok(())
    }
}
