//! Several regions in an emulated network: who owns their sessions, and the faults of their links, clocks and disks.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::{PoisonError, atomic::Ordering},
    time::Duration,
};

use anyhow::Context as _;
use futures_util::future::join_all;
use reqwest::Client;
use serde_json::{Value, json};
use testkit::{Cluster, ScriptedVendor, WithLogs as _, client, copy_directory, free_address, wait_until};
use tokio::time::Instant;

use super::{
    plan::{Plan, use_quic},
    stall::Clocks,
};
use crate::{
    api::Api,
    cluster::agents::teller,
    launcher::{Deployment, Disks, Holder, NAMES, Router},
    net::{Host, Link, Network},
};

/// The link from one region to another.
const WAN: Link = Link {
    cut: false,
    delay: Duration::from_millis(35),
    jitter: Duration::from_millis(10),
    loss: 0.005,
    duplicate: 0.0,
    reorder: 0.0,
    rate: 0,
    queue: Duration::ZERO,
};
/// Timeout for another region to take the sessions of a lost one over.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for every region to have an owner and standbys again. Some may have to be copied again.
pub(super) const WHOLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout of a call to a node or a router, which waits for a takeover itself.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Time in which routers ask every node for its role.
const ROUTERS_LEARN: Duration = Duration::from_secs(2);

pub(super) struct World {
    network: Network,
    pub(super) http: Client,
    /// The CA of the nodes, if the regions connect with QUIC.
    pub(super) ca: Option<Vec<u8>>,
    /// The region of each host; the witness may have one in a further place.
    hosts: Vec<(Host, usize)>,
    pub(super) deployment: Deployment,
    disks: Disks,
    clocks: Clocks,
    _vendor: ScriptedVendor,
    /// Sessions that only a replaced owner had, in that state.
    pub(super) orphans: BTreeSet<String>,
}

/// Sets the links between the regions. `shape` gets the region of the sender and that of the recipient.
fn link(network: &Network, hosts: &[(Host, usize)], shape: impl Fn(usize, usize) -> Link) {
    for (from, source) in hosts {
        for (to, target) in hosts.iter().filter(|(_, target)| target != source) {
            network.switch().set(*from, *to, shape(*source, *target));
        }
    }
}

impl World {
    /// Starts two or three regions, which connect with QUIC for even seeds, and with TCP for odd ones. See
    /// [`Plan::layout`] for `nodes`. Returns `Ok(None)` where the machine does not support it.
    pub(super) async fn start(
        directory: &Path,
        regions: usize,
        nodes: usize,
        seed: u64,
    ) -> anyhow::Result<Option<Self>> {
        let Some(network) = Network::start(seed)? else { return Ok(None) };
        let vendor = teller::start((network.local_address(), free_address()?.port()).into()).await?;
        let config = format!("{}{}", vendor.config(), teller::SETTINGS);
        let clocks = Clocks::new(directory)?;
        let mut plan = Plan { network, hosts: Vec::new(), disks: Disks::default(), clocks };
        let mut layout = plan.layout(&config, regions, nodes)?;
        let ca = seed.is_multiple_of(2).then(|| use_quic(&mut layout, directory)).transpose()?;
        link(&plan.network, &plan.hosts, |_, _| WAN);
        let deployment = layout.start(directory).await?;
        let Plan { network, hosts, disks, clocks } = plan;
        let http = client(Some(network.token()), ca.as_deref())?.timeout(CALL_TIMEOUT).build()?;
        let orphans = BTreeSet::new();
        let mut world =
            Self { network, http, ca, hosts, deployment, disks, clocks, _vendor: vendor, orphans };
        let answered = wait_until("all routers to answer", WHOLE_TIMEOUT, async || {
            let answers =
                world.urls().into_iter().map(|url| world.http.get(format!("{url}/v1/regions")).send());
            join_all(answers).await.iter().all(Result::is_ok).then_some(())
        });
        answered.await.with_logs(|| {
            world.deployment.routers.iter().map(Router::log_tail).collect::<Vec<_>>().join("\n\n")
        })?;
        world.until_whole(false).await?;
        Ok(Some(world))
    }

    /// URLs of the routers.
    pub(super) fn urls(&self) -> Vec<String> {
        self.deployment.routers.iter().map(Router::url).collect()
    }

    /// Clients of the routers.
    pub(super) fn apis(&self) -> anyhow::Result<Vec<Api>> {
        self.urls().iter().map(|url| Api::with_token(url, Some(self.token()))).collect()
    }

    pub(super) fn token(&self) -> &str {
        self.network.token()
    }

    pub(super) fn regions(&self) -> usize {
        self.deployment.routers.len()
    }

    fn link(&self, shape: impl Fn(usize, usize) -> Link) {
        link(&self.network, &self.hosts, shape);
    }

    /// Cuts the links between some regions.
    pub(super) fn cut(&self, is_cut: impl Fn(usize, usize) -> bool) {
        self.link(|from, to| Link { cut: is_cut(from, to), ..WAN });
    }

    /// Removes the faults of all links.
    pub(super) fn heal(&self) {
        self.link(|_, _| WAN);
    }

    /// Makes the links between regions slow, and loses one packet in 20.
    pub(super) fn disturb(&self) {
        self.link(|_, _| Link { delay: 2 * WAN.delay, jitter: 3 * WAN.jitter, loss: 0.05, ..WAN });
    }

    /// Number of packets that cut links have dropped.
    pub(super) fn packets_cut(&self) -> u64 {
        self.network.switch().counts.cut.load(Ordering::Relaxed)
    }

    /// The clusters that hold the sessions of a region.
    pub(super) fn holders_of(&self, home: usize) -> impl Iterator<Item = usize> {
        (0..self.deployment.holders.len())
            .filter(move |number| self.deployment.holders[*number].region == home)
    }

    /// What the nodes of a cluster say about its role, as far as they answer.
    pub(super) async fn statuses(&self, holder: usize) -> Vec<Value> {
        let urls = self.deployment.holders[holder].cluster.urls();
        let statuses = urls.iter().map(|url| async move {
            self.http.get(format!("{url}/v1/standby")).send().await.ok()?.json().await.ok()
        });
        join_all(statuses).await.into_iter().flatten().collect()
    }

    /// Whether a node of a cluster acts as owner of the sessions.
    async fn owns(&self, holder: usize) -> bool {
        self.statuses(holder).await.iter().any(|status| status["role"] == "owner")
    }

    /// The cluster that owns the sessions of a region, if there is exactly one.
    pub(super) async fn owner(&self, home: usize) -> Option<usize> {
        let mut owners = Vec::new();
        for holder in self.holders_of(home) {
            if self.owns(holder).await {
                owners.push(holder);
            }
        }
        if let [owner] = owners[..] { Some(owner) } else { None }
    }

    /// Waits for it. After a cut, an owner may pause until the witness has answered it again.
    pub(super) async fn until_owner(&self, home: usize) -> anyhow::Result<usize> {
        let what = format!("the sessions of {} to have one owner", NAMES[home]);
        wait_until(&what, CALL_TIMEOUT, async || self.owner(home).await).await
    }

    /// A cluster that is a standby for the sessions of a region.
    pub(super) async fn standby(&self, home: usize) -> anyhow::Result<usize> {
        let owner = self.until_owner(home).await?;
        self.holders_of(home).find(|holder| *holder != owner).context("the sessions have no standby")
    }

    /// The regions whose sessions are owned by a cluster in this region.
    pub(super) async fn owned_in(&self, location: usize) -> anyhow::Result<Vec<usize>> {
        let mut owned = Vec::new();
        for home in 0..self.regions() {
            if self.deployment.holders[self.until_owner(home).await?].location == location {
                owned.push(home);
            }
        }
        Ok(owned)
    }

    /// Whether a cluster in another region owns the sessions of `home`.
    async fn is_taken_over(&self, home: usize, from: usize) -> bool {
        let others = self.holders_of(home).filter(|holder| self.deployment.holders[*holder].location != from);
        join_all(others.map(|holder| self.owns(holder))).await.contains(&true)
    }

    /// Waits until clusters in other regions own these sessions.
    pub(super) async fn until_taken_over(&self, homes: &[usize], from: usize) -> anyhow::Result<()> {
        for home in homes {
            let what = format!("another region to own the sessions of {}", NAMES[*home]);
            let taken = wait_until(&what, TAKEOVER_TIMEOUT, async || {
                self.is_taken_over(*home, from).await.then_some(())
            });
            taken.await?;
        }
        Ok(())
    }

    /// Checks that no cluster in a region acts as owner, once others have taken over.
    pub(super) async fn check_replaced(&self, location: usize) -> anyhow::Result<()> {
        for (number, holder) in
            self.deployment.holders.iter().enumerate().filter(|(_, holder)| holder.location == location)
        {
            let directory = holder.directory.display();
            anyhow::ensure!(
                !self.owns(number).await,
                "{directory}: still acts as owner after its replacement"
            );
        }
        Ok(())
    }

    /// Makes a standby the owner of a region's sessions instead of the cluster in `from`, through the router of
    /// `through`.
    pub(super) async fn failover(
        &self,
        home: usize,
        (from, through): (usize, usize),
        force: bool,
    ) -> anyhow::Result<()> {
        let url = format!("{}/v1/regions/{}/failover", self.urls()[through], NAMES[home]);
        let mut refusal = String::new();
        let moved = wait_until("a standby to take over", TAKEOVER_TIMEOUT, async || {
            match self.http.post(&url).json(&json!({"force": force})).send().await {
                Ok(response) if response.status().is_success() => return Some(()),
                Ok(response) => refusal = response.text().await.unwrap_or_default(),
                Err(error) => refusal = error.to_string(),
            }
            // It may have taken effect all the same. Repeated, it would move the sessions back.
            self.is_taken_over(home, from).await.then_some(())
        });
        moved.await.with_context(|| refusal)
    }

    /// Makes a standby the owner of the sessions that it holds.
    pub(super) async fn promote(&self, holder: usize) -> anyhow::Result<()> {
        let url = format!("{}/v1/standby/promote", self.deployment.holders[holder].cluster.url(0));
        let mut refusal = String::new();
        let promoted = wait_until("a standby to become the owner", TAKEOVER_TIMEOUT, async || {
            match self.http.post(&url).json(&json!({"force": false})).send().await {
                Ok(response) if response.status().is_success() => return Some(()),
                Ok(response) => refusal = response.text().await.unwrap_or_default(),
                Err(error) => refusal = error.to_string(),
            }
            None
        });
        promoted.await.with_context(|| refusal)
    }

    /// Restarts the nodes of a region, one after another, with another release or with the one under test.
    pub(super) async fn switch_release(
        &mut self,
        location: usize,
        program: Option<PathBuf>,
    ) -> anyhow::Result<()> {
        for Holder { cluster, directory, .. } in
            self.deployment.holders.iter_mut().filter(|holder| holder.location == location)
        {
            for node in cluster.members() {
                let code = cluster.stop(node).await?;
                anyhow::ensure!(code == Some(0), "{}: node {node} exited with {code:?}", directory.display());
                cluster.set_program(node, program.clone());
                cluster.restart(node).await?;
            }
        }
        Ok(())
    }

    /// Suspends the nodes of a region together with their clocks, until other regions own these sessions. Checks that
    /// the nodes notice it afterwards.
    pub(super) async fn freeze(&mut self, location: usize, homes: &[usize]) -> anyhow::Result<()> {
        let noticed = |world: &Self| -> Vec<usize> {
            let frozen = world.deployment.holders.iter().filter(|holder| holder.location == location);
            frozen.map(|holder| holder.cluster.count_in_logs("clock stood still")).collect()
        };
        let before = noticed(self);
        self.deployment.each_node(location, Cluster::pause)?;
        let paused = Instant::now();
        self.until_taken_over(homes, location).await?;
        // The routers learn of the new owners meanwhile. Otherwise the old ones might answer a few reads.
        tokio::time::sleep(ROUTERS_LEARN).await;
        // A signal takes a moment to stop a process, and no clock may run backwards.
        self.clocks.set_back(location, paused.elapsed().saturating_sub(Duration::from_secs(1)))?;
        self.deployment.each_node(location, Cluster::resume)?;
        wait_until("the nodes to notice that their clocks stood still", CALL_TIMEOUT, async || {
            noticed(self).iter().zip(&before).all(|(now, before)| now > before).then_some(())
        })
        .await
    }

    /// Fills the disk of the first node of a cluster, or frees it. Returns the number of writes refused so far.
    pub(super) fn fill_disk(&self, holder: usize, full: bool) -> anyhow::Result<u64> {
        let disks = self.disks.lock().unwrap_or_else(PoisonError::into_inner);
        let disk = disks
            .get(&self.deployment.holders[holder].directory.join("node-0"))
            .context("the node has no disk")?;
        disk.fill(full);
        Ok(disk.hits())
    }

    /// The last lines of all logs.
    pub(super) fn log_tails(&self) -> String {
        let tails =
            |holder: &Holder| format!("=== {}\n{}", holder.directory.display(), holder.cluster.log_tails());
        self.deployment.holders.iter().map(tails).collect()
    }

    /// Ends all processes, and copies the contents of their disks to where they outlive the mounts.
    pub(super) fn keep_data(self) -> anyhow::Result<()> {
        drop(self.deployment);
        for directory in self.disks.lock().unwrap_or_else(PoisonError::into_inner).keys() {
            copy_directory(&directory.join("data"), &directory.join("data-kept"))?;
        }
        Ok(())
    }
}
