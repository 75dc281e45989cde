//! Several regions on this machine: the clusters that hold their sessions, routers, and a witness.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::{PoisonError, atomic::Ordering},
    time::Duration,
};

use anyhow::Context as _;
use futures_util::future::{join_all, try_join, try_join_all};
use reqwest::Client;
use serde_json::{Value, json};
use testkit::{
    Cluster, NodeProcess, ScriptedVendor, WithLogs as _, client, copy_directory, free_address, wait_until,
};
use tokio::time::Instant;

use super::{
    plan::{Disks, NAMES, Plan, config_for_release},
    stall::Clocks,
};
use crate::{
    api::Api,
    cluster::agents::teller,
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

/// A cluster that holds the sessions of a region, as their owner or as a standby.
pub(super) struct Holder {
    /// The region of the sessions.
    pub(super) home: usize,
    /// The region that the nodes are in.
    pub(super) place: usize,
    pub(super) directory: PathBuf,
    pub(super) cluster: Cluster,
    /// The configurations for a new copy of the owner: of the first node, and of those that join it.
    pub(super) configs: [String; 2],
}

pub(super) struct Router {
    pub(super) directory: PathBuf,
    pub(super) address: SocketAddr,
    /// The command that runs the program on its host.
    pub(super) prefix: Vec<String>,
    pub(super) config: String,
    pub(super) process: Option<NodeProcess>,
}

impl Router {
    fn start(&mut self) -> anyhow::Result<()> {
        let started = NodeProcess::spawn_router(&self.directory, self.address, &self.prefix, &self.config)?;
        self.process = Some(started);
        Ok(())
    }
}

pub(super) struct World {
    network: Network,
    pub(super) http: Client,
    /// The CA of the nodes, if the regions connect with QUIC.
    pub(super) ca: Option<Vec<u8>>,
    /// The region of each host; the witness may have one in a further place.
    hosts: Vec<(Host, usize)>,
    pub(super) holders: Vec<Holder>,
    pub(super) witness: Cluster,
    routers: Vec<Router>,
    disks: Disks,
    clocks: Clocks,
    _vendor: ScriptedVendor,
    /// Sessions that only a replaced owner had, in that state.
    pub(super) orphans: BTreeSet<String>,
}

/// Sets the links between the regions. `of` gets the region of the sender and that of the recipient.
fn link(network: &Network, hosts: &[(Host, usize)], of: impl Fn(usize, usize) -> Link) {
    for (from, source) in hosts {
        for (to, target) in hosts.iter().filter(|(_, target)| target != source) {
            network.switch().set(*from, *to, of(*source, *target));
        }
    }
}

impl World {
    /// Starts two or three regions, which connect with QUIC for even seeds, and with TCP for odd ones. See
    /// [`Plan::new`] for `nodes`. Returns `Ok(None)` where the machine does not support it.
    pub(super) async fn start(
        directory: &Path,
        regions: usize,
        nodes: usize,
        seed: u64,
    ) -> anyhow::Result<Option<Self>> {
        let Some(network) = Network::start(seed)? else { return Ok(None) };
        let vendor = teller::start((network.local_address(), free_address()?.port()).into()).await?;
        let config = format!("{}{}", vendor.config(), teller::SETTINGS);
        let mut plan = Plan::new(network, Clocks::new(directory)?, config, regions, nodes)?;
        if seed.is_multiple_of(2) {
            plan.use_quic(directory)?;
        }
        let routers =
            (0..regions).map(|place| plan.router(directory, place)).collect::<anyhow::Result<_>>()?;
        link(&plan.network, &plan.hosts, |_, _| WAN);
        let owners = try_join_all((0..regions).map(|home| plan.start_holder(directory, home, home)));
        let (witness, mut holders) = try_join(plan.start_witness(directory), owners).await?;
        let pairs = (0..regions).flat_map(|home| (0..regions).map(move |place| (home, place)));
        let standbys = pairs.filter(|(home, place)| home != place);
        let standbys = standbys.map(|(home, place)| plan.start_holder(directory, home, place));
        holders.extend(try_join_all(standbys).await?);
        let Plan { network, hosts, disks, clocks, certificates, .. } = plan;
        let ca = certificates.map(|certificates| certificates.ca);
        let http = client(Some(network.token()), ca.as_deref())?.timeout(CALL_TIMEOUT).build()?;
        let orphans = BTreeSet::new();
        let mut world = Self {
            network,
            http,
            ca,
            hosts,
            holders,
            witness,
            routers,
            disks,
            clocks,
            _vendor: vendor,
            orphans,
        };
        world.routers.iter_mut().try_for_each(Router::start)?;
        let answered = wait_until("all routers to answer", WHOLE_TIMEOUT, async || {
            let answers =
                world.urls().into_iter().map(|url| world.http.get(format!("{url}/v1/regions")).send());
            join_all(answers).await.iter().all(Result::is_ok).then_some(())
        });
        answered.await.with_logs(|| {
            let logs = world.routers.iter().filter_map(|of| of.process.as_ref());
            logs.map(NodeProcess::log_tail).collect::<Vec<_>>().join("\n\n")
        })?;
        world.until_whole(false).await?;
        Ok(Some(world))
    }

    /// URLs of the routers.
    pub(super) fn urls(&self) -> Vec<String> {
        self.routers.iter().map(|router| format!("http://{}", router.address)).collect()
    }

    /// Clients of the routers.
    pub(super) fn apis(&self) -> anyhow::Result<Vec<Api>> {
        self.urls().iter().map(|url| Api::with_token(url, Some(self.token()))).collect()
    }

    pub(super) fn token(&self) -> &str {
        self.network.token()
    }

    pub(super) fn regions(&self) -> usize {
        self.routers.len()
    }

    fn link(&self, of: impl Fn(usize, usize) -> Link) {
        link(&self.network, &self.hosts, of);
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
        (0..self.holders.len()).filter(move |number| self.holders[*number].home == home)
    }

    /// What the nodes of a cluster say about its role, as far as they answer.
    pub(super) async fn statuses(&self, holder: usize) -> Vec<Value> {
        let urls = self.holders[holder].cluster.urls();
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
    pub(super) async fn owned_in(&self, place: usize) -> anyhow::Result<Vec<usize>> {
        let mut owned = Vec::new();
        for home in 0..self.regions() {
            if self.holders[self.until_owner(home).await?].place == place {
                owned.push(home);
            }
        }
        Ok(owned)
    }

    /// Whether a cluster in another region owns the sessions of `home`.
    async fn is_taken_over(&self, home: usize, from: usize) -> bool {
        let others = self.holders_of(home).filter(|holder| self.holders[*holder].place != from);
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
    pub(super) async fn check_replaced(&self, place: usize) -> anyhow::Result<()> {
        for (number, holder) in self.holders.iter().enumerate().filter(|(_, holder)| holder.place == place) {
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
        let url = format!("{}/v1/standby/promote", self.holders[holder].cluster.url(0));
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

    /// Calls this for each cluster with nodes in a region, and for each of these nodes.
    fn each_node(
        &mut self,
        place: usize,
        mut call: impl FnMut(&mut Cluster, usize) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        for holder in self.holders.iter_mut().filter(|holder| holder.place == place) {
            for node in holder.cluster.members() {
                call(&mut holder.cluster, node)?;
            }
        }
        call(&mut self.witness, place)
    }

    /// SIGKILLs everything in a region.
    pub(super) fn kill(&mut self, place: usize) -> anyhow::Result<()> {
        self.each_node(place, Cluster::kill)?;
        self.kill_router(place)
    }

    pub(super) fn restart(&mut self, place: usize) -> anyhow::Result<()> {
        self.each_node(place, Cluster::spawn)?;
        self.routers[place].start()
    }

    /// Restarts the nodes of a region, one after another, with another release or with the one under test.
    pub(super) async fn switch_release(
        &mut self,
        place: usize,
        program: Option<PathBuf>,
    ) -> anyhow::Result<()> {
        for Holder { cluster, directory, configs, .. } in
            self.holders.iter_mut().filter(|holder| holder.place == place)
        {
            *configs = configs.each_ref().map(|config| config_for_release(config, program.is_some()));
            for node in cluster.members() {
                let code = cluster.stop(node).await?;
                anyhow::ensure!(code == Some(0), "{}: node {node} exited with {code:?}", directory.display());
                let config = std::fs::read_to_string(directory.join(format!("node-{node}/config.toml")))?;
                cluster.set_config(node, &config_for_release(&config, program.is_some()));
                cluster.set_program(node, program.clone());
                cluster.restart(node).await?;
            }
        }
        Ok(())
    }

    /// Suspends everything in a region.
    pub(super) fn pause(&mut self, place: usize) -> anyhow::Result<()> {
        self.each_node(place, Cluster::pause)?;
        self.routers[place].process.as_ref().map_or(Ok(()), NodeProcess::pause)
    }

    pub(super) fn resume(&mut self, place: usize) -> anyhow::Result<()> {
        self.each_node(place, Cluster::resume)?;
        self.routers[place].process.as_ref().map_or(Ok(()), NodeProcess::resume)
    }

    /// Suspends the nodes of a region together with their clocks, until other regions own these sessions. Checks that
    /// the nodes notice it afterwards.
    pub(super) async fn freeze(&mut self, place: usize, homes: &[usize]) -> anyhow::Result<()> {
        let noticed = |world: &Self| -> Vec<usize> {
            let frozen = world.holders.iter().filter(|holder| holder.place == place);
            frozen.map(|holder| holder.cluster.count_in_logs("clock stood still")).collect()
        };
        let before = noticed(self);
        self.each_node(place, Cluster::pause)?;
        let paused = Instant::now();
        self.until_taken_over(homes, place).await?;
        // The routers learn of the new owners meanwhile. Otherwise the old ones might answer a few reads.
        tokio::time::sleep(ROUTERS_LEARN).await;
        // A signal takes a moment to stop a process, and no clock may run backwards.
        self.clocks.set_back(place, paused.elapsed().saturating_sub(Duration::from_secs(1)))?;
        self.each_node(place, Cluster::resume)?;
        wait_until("the nodes to notice that their clocks stood still", CALL_TIMEOUT, async || {
            noticed(self).iter().zip(&before).all(|(now, before)| now > before).then_some(())
        })
        .await
    }

    pub(super) fn kill_router(&mut self, place: usize) -> anyhow::Result<()> {
        self.routers[place].process.take().map_or(Ok(()), NodeProcess::kill)
    }

    pub(super) fn restart_router(&mut self, place: usize) -> anyhow::Result<()> {
        self.routers[place].start()
    }

    /// Fills the disk of the first node of a cluster, or frees it. Returns the number of writes refused so far.
    pub(super) fn fill_disk(&self, holder: usize, full: bool) -> anyhow::Result<u64> {
        let disks = self.disks.lock().unwrap_or_else(PoisonError::into_inner);
        let disk =
            disks.get(&self.holders[holder].directory.join("node-0")).context("the node has no disk")?;
        disk.fill(full);
        Ok(disk.hits())
    }

    /// The last lines of all logs.
    pub(super) fn log_tails(&self) -> String {
        let of_holder =
            |holder: &Holder| format!("=== {}\n{}", holder.directory.display(), holder.cluster.log_tails());
        self.holders.iter().map(of_holder).collect()
    }

    /// Ends all processes, and copies the contents of their disks to where they outlive the mounts.
    pub(super) fn keep_data(self) -> anyhow::Result<()> {
        drop((self.holders, self.witness, self.routers));
        for directory in self.disks.lock().unwrap_or_else(PoisonError::into_inner).keys() {
            copy_directory(&directory.join("data"), &directory.join("data-kept"))?;
        }
        Ok(())
    }
}
