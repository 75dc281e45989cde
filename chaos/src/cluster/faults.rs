//! The faults of a run, and their injection.

use std::{collections::BTreeMap, time::Duration};

use anyhow::Context as _;
use providers::simulated::{self, Outage};
use rand::{
    RngExt as _, SeedableRng as _,
    rngs::StdRng,
    seq::{IndexedRandom as _, SliceRandom as _},
};
use serde::Deserialize;
use testkit::{Cluster, wait_until};
use tokio::time::Instant;

use super::{Options, disk, judge, load::Load, network, redis, releases::Releases, workers};
use crate::{
    crash::counts,
    testbed::{CERTIFICATE_VALID, Shared},
};

/// Shards of the clusters under test.
pub(super) const SHARDS: u16 = 4;

/// Timeout for a node to be refused by its peers.
const REFUSED_TIMEOUT: Duration = Duration::from_secs(30);
/// Log text of a refused expired certificate.
const EXPIRED: &str = "certificate expired";

/// A fault or planned change that the cluster must recover from by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fault {
    /// SIGKILL the leader of a shard, then restart it.
    KillLeader,
    /// SIGKILL a follower of a shard, then restart it.
    KillFollower,
    /// SIGSTOP the leader of a shard, for longer than an election takes.
    PauseLeader,
    /// SIGSTOP a follower of a shard.
    PauseFollower,
    /// SIGTERM a node, which first transfers its leadership to other nodes, then restart it.
    Drain,
    /// Transfer the leadership of a shard.
    Transfer,
    /// Add a node and remove another one; the cluster keeps its size.
    Replace,
    /// Restart every node with SIGTERM, one after another.
    RollingRestart,
    /// SIGKILL all nodes at once, then restart them.
    KillAll,
    /// A node loses its disk while the up-to-date nodes are briefly down and only lagging ones are up. It is
    /// removed and rejoins with an empty disk.
    LostDisk,
    /// A node loses its disk and restarts with the option to found a cluster. It must rejoin the cluster of
    /// its peers instead.
    FounderLost,
    /// SIGKILL the only node that a worker knows from its configuration, and restart it once the worker has done
    /// its next task.
    WorkersNode,
    /// Isolate the leader of a shard, together with a minority of the nodes.
    IsolateLeader,
    /// Split the nodes into two halves.
    Halves,
    /// Split the nodes into two halves; one node reaches both.
    Bridge,
    /// The leader of a shard can send but not receive.
    DeafLeader,
    /// The leader of a shard can receive but not send.
    MuteLeader,
    /// Cut the link between the leader of a shard and one follower; both reach the others.
    CutPair,
    /// Delay every packet by 20 to 90 ms and lose one in 200.
    SlowNetwork,
    /// Lose one packet in 20, duplicate and reorder some, and limit links to 4 MiB per second.
    LossyNetwork,
    /// Fill the disk of a node, then free it again.
    DiskFull,
    /// Cut the power of a node, which loses or tears its unsynced writes, then restart it.
    PowerCut,
    /// Cut the power of all nodes at once, then restart them.
    PowerCutAll,
    /// Delay every sync of a shard's leader by 200 to 800 ms.
    SlowDisk,
    /// Shift the wall clock of a node by 10 s to 2 h, forward or back, and later reset it.
    ClockJump,
    /// The vendor rejects all calls or never responds.
    VendorOutage,
    /// SIGSTOP Redis, for 5 s or now and then for 30 s.
    RedisHangs,
    /// SIGKILL Redis, then start an empty one at the same address.
    RedisRestarts,
    /// Remove all keys from Redis.
    RedisFlushed,
    /// Redis evicts keys to stay below its memory limit.
    RedisEvicts,
    /// Redis takes up to 100 ms for every command.
    RedisSlow,
    /// One node cannot reach Redis.
    RedisCut,
    /// Redis has no memory left, and refuses writes.
    RedisFull,
    /// Restart a node with an expired certificate. Its peers refuse it until the certificate is renewed.
    CertificateExpired,
    /// Restart a node with SIGTERM into the other release: the previous one, which all nodes start with, or this
    /// one. In the end all nodes run this one, and its feature level is finalized.
    OtherRelease,
    /// SIGKILL everything in a region, and restart it once other regions have taken its sessions over.
    KillRegion,
    /// The same, but an operator makes a standby the owner instead of waiting for it.
    KillRegionByHand,
    /// SIGSTOP everything in a region until other regions have taken its sessions over.
    PauseRegion,
    /// The same for its nodes, whose boot clocks stand still meanwhile, as in a paused virtual machine.
    FreezeRegion,
    /// SIGKILL everything in one of three regions, and in another one 3 s later. The second one comes back first.
    KillTwoRegions,
    /// SIGKILL the leader of the witness, then restart it.
    KillWitnessLeader,
    /// Cut a region off from all others until they have taken its sessions over. Clients still reach it.
    IsolateRegion,
    /// Cut the link between two regions; both reach the witness.
    CutRegions,
    /// One region does not receive what another one sends.
    MuteRegion,
    /// Delay every packet between regions by at least 70 ms and lose one in 20.
    LossyRegions,
    /// SIGKILL a router, then restart it.
    KillRouter,
    /// SIGKILL the leader of a shard in the cluster that owns it and in a standby at once, then restart them.
    KillBothEnds,
    /// Fill the disk of a standby, then free it.
    StandbyDiskFull,
    /// Restart the nodes of a region with another release, and move sessions there and away. Then restart them with
    /// this one.
    UpgradeRegion,
    /// Hand a region's sessions over to a standby, as for maintenance.
    HandOver,
}

impl Fault {
    /// Whether this is a planned change, announced to clients in advance: no call may fail.
    #[must_use]
    pub fn is_planned(self) -> bool {
        matches!(
            self,
            Self::Drain | Self::Transfer | Self::RollingRestart | Self::OtherRelease | Self::HandOver
        )
    }

    /// Whether it needs several regions.
    #[must_use]
    pub fn is_of_regions(self) -> bool {
        (Self::KillRegion..=Self::HandOver).contains(&self)
    }

    /// Whether it needs a private network.
    #[must_use]
    pub fn is_of_network(self) -> bool {
        (Self::IsolateLeader..=Self::LossyNetwork).contains(&self) || self == Self::RedisCut
    }

    /// Whether it needs private disks.
    #[must_use]
    pub fn is_of_disk(self) -> bool {
        (Self::DiskFull..=Self::SlowDisk).contains(&self)
    }

    /// Whether it needs a Redis for the nodes.
    #[must_use]
    pub fn is_of_redis(self) -> bool {
        (Self::RedisHangs..=Self::RedisFull).contains(&self)
    }
}

/// Injects faults one after another. Returns how often each kind was injected.
pub(super) async fn inject(
    cluster: &mut Cluster,
    load: &Load,
    options: &Options,
    testbed: &Shared,
    vendor: &simulated::Server,
) -> anyhow::Result<BTreeMap<Fault, usize>> {
    let mut random = StdRng::seed_from_u64(options.seed);
    let mut fired = BTreeMap::new();
    let requested = Duration::from_secs(options.seconds);
    let until = Instant::now() + requested;
    let mut releases = testbed.lock().previous.clone().map(Releases::new);
    let (kinds, (least, most)) = (&options.scenario.faults, options.scenario.rest_ms);
    for number in 0.. {
        // Slow machines get up to twice the time to reach the required number of operations.
        let over = Instant::now().checked_duration_since(until);
        let is_enough = over.is_some_and(|over| judge::has_enough(load, options) || over >= requested);
        if number >= options.faults && is_enough {
            break;
        }
        // First every kind in order, then random ones.
        let fault = match kinds.get(number) {
            Some(fault) => *fault,
            None => *kinds.choose(&mut random).unwrap_or(&Fault::KillLeader),
        };
        pause(&mut random, least..most).await;
        let from = load.history.now();
        let injected = match (&mut releases, fault) {
            (Some(releases), Fault::OtherRelease) => releases.switch(cluster, &mut random, load).await,
            (_, Fault::VendorOutage) => vendor_outage(vendor, &mut random).await,
            (_, fault) if fault.is_of_redis() => redis::inject(cluster, testbed, fault, &mut random).await,
            _ => inject_one(cluster, fault, &mut random, load, testbed).await,
        };
        load.record_fault(fault, from);
        injected.with_context(|| format!("fault {}: {fault:?}", number + 1))?;
        *fired.entry(fault).or_insert(0) += 1;
    }
    if let Some(releases) = releases {
        let from = load.history.now();
        releases.finalize(cluster, load).await.context("finalize the upgrade")?;
        load.record_fault(Fault::OtherRelease, from);
    }
    Ok(fired)
}

/// Makes the vendor fail for a while; steps must outlast the outage.
async fn vendor_outage(vendor: &simulated::Server, random: &mut StdRng) -> anyhow::Result<()> {
    let failures = async || counts(vendor).await.map(|counts| counts.errors + counts.hangs);
    let before = failures().await?;
    vendor.set_outage(Some(if random.random_bool(0.5) { Outage::Refuses } else { Outage::Hangs }));
    pause(random, 2_000..6_000).await;
    vendor.set_outage(None);
    anyhow::ensure!(failures().await? > before, "no call reached the vendor during its outage");
    Ok(())
}

pub(super) async fn pause(random: &mut StdRng, range: std::ops::Range<u64>) {
    tokio::time::sleep(Duration::from_millis(random.random_range(range))).await;
}

async fn inject_one(
    cluster: &mut Cluster,
    fault: Fault,
    random: &mut StdRng,
    load: &Load,
    testbed: &Shared,
) -> anyhow::Result<()> {
    let shard = random.random_range(0..SHARDS);
    let members = cluster.members();
    let leader = cluster.until_leader(shard).await?;
    let followers: Vec<usize> = members.iter().copied().filter(|number| *number != leader).collect();
    let follower = *followers.choose(random).unwrap_or(&leader);
    match fault {
        Fault::KillLeader | Fault::KillFollower => {
            let target = if fault == Fault::KillLeader { leader } else { follower };
            cluster.kill(target)?;
            pause(random, 100..3_000).await;
            cluster.restart(target).await?;
        }
        Fault::PauseLeader | Fault::PauseFollower => {
            let target = if fault == Fault::PauseLeader { leader } else { follower };
            cluster.pause(target)?;
            pause(random, 1_000..4_000).await;
            cluster.resume(target)?;
        }
        Fault::Drain => {
            load.drain(cluster, leader).await;
            let code = cluster.stop(leader).await?;
            anyhow::ensure!(code == Some(0), "a drained node exited with code {code:?}");
            pause(random, 100..1_000).await;
            cluster.restart(leader).await?;
            load.include(cluster, leader);
        }
        Fault::Transfer => cluster.transfer(shard).await?,
        Fault::Replace => {
            let added = cluster.add().await?;
            load.include(cluster, added);
            load.drain(cluster, follower).await;
            cluster.remove(follower).await?;
            cluster.kill(follower)?;
        }
        Fault::RollingRestart => {
            for number in members {
                load.drain(cluster, number).await;
                let code = cluster.stop(number).await?;
                anyhow::ensure!(code == Some(0), "a drained node exited with code {code:?}");
                cluster.restart(number).await?;
                load.include(cluster, number);
                cluster.until_healthy().await?;
            }
        }
        Fault::LostDisk => lose_disk(cluster, leader, random, load).await?,
        Fault::FounderLost => lose_founder(cluster, follower, load).await?,
        Fault::WorkersNode => workers::kill_only_endpoint(cluster, leader, load).await?,
        Fault::CertificateExpired => {
            let target = if random.random_bool(0.5) { leader } else { follower };
            expire_certificate(cluster, target, random, load, testbed).await?;
        }
        Fault::KillAll => {
            for number in &members {
                cluster.kill(*number)?;
            }
            for number in &members {
                cluster.spawn(*number)?;
            }
        }
        fault if fault.is_of_disk() => disk::inject(cluster, fault, leader, random, testbed).await?,
        Fault::ClockJump => {
            let seconds = random.random_range(10..7_200) * if random.random_bool(0.5) { 1 } else { -1 };
            testbed.lock().set_clock(follower, seconds)?;
            // The jump has taken effect once the node reports its clock offset.
            cluster.until_clock_offset_is(follower, -1_000 * seconds).await?;
            pause(random, 500..3_000).await;
            testbed.lock().set_clock(follower, 0)?;
            cluster.until_clock_offset_is(follower, 0).await?;
        }
        _ => {
            let hits =
                |testbed: &Shared| testbed.lock().network.as_ref().map(network::hits).unwrap_or_default();
            let before = hits(testbed);
            if let Some(network) = &testbed.lock().network {
                network::inject(network, fault, &members, leader, random);
            }
            pause(random, 1_500..5_000).await;
            if let Some(network) = &testbed.lock().network {
                network.switch().heal();
            }
            anyhow::ensure!(hits(testbed) > before, "{fault:?} affected no packet");
        }
    }
    cluster.until_healthy().await
}

/// Checks that the node does not found a second cluster, which would report ready and accept the same idempotency
/// keys for other sessions.
async fn lose_founder(cluster: &mut Cluster, lost: usize, load: &Load) -> anyhow::Result<()> {
    let others: Vec<usize> = cluster.members().into_iter().filter(|node| *node != lost).collect();
    let other = *others.first().context("a single-node cluster has no peers")?;
    let before = cluster.status(other).await?["cluster"].clone();
    load.exclude(cluster, lost);
    cluster.kill(lost)?;
    cluster.wipe(lost)?;
    cluster.set_join(lost, others.iter().map(|node| cluster.peer(*node)).collect());
    cluster.set_env(lost, "ORCHESTRA_FOUND", "true");
    cluster.spawn(lost)?;
    cluster.remove_by_name(lost).await?;
    cluster.until_healthy().await?;
    let after = cluster.status(lost).await?["cluster"].clone();
    anyhow::ensure!(after == before, "a wiped node founded cluster {after} instead of joining {before}");
    load.include(cluster, lost);
    Ok(())
}

async fn expire_certificate(
    cluster: &mut Cluster,
    target: usize,
    random: &mut StdRng,
    load: &Load,
    testbed: &Shared,
) -> anyhow::Result<()> {
    let refusals = |cluster: &Cluster| cluster.count_in_logs(EXPIRED);
    load.exclude(cluster, target);
    testbed.lock().certify(target, Duration::ZERO)?;
    // Certificates have a resolution of one second: this one stays valid until the second ends.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let before = refusals(cluster);
    // Restart the node: established connections continue, only new ones are refused.
    cluster.kill(target)?;
    cluster.spawn(target)?;
    wait_until("peers to refuse an expired certificate", REFUSED_TIMEOUT, async || {
        (refusals(cluster) > before).then_some(())
    })
    .await?;
    pause(random, 500..2_000).await;
    testbed.lock().certify(target, CERTIFICATE_VALID)?;
    cluster.until_healthy().await?;
    load.include(cluster, target);
    Ok(())
}

async fn lose_disk(
    cluster: &mut Cluster,
    leader: usize,
    random: &mut StdRng,
    load: &Load,
) -> anyhow::Result<()> {
    let members = cluster.members();
    let mut others: Vec<usize> = members.iter().copied().filter(|node| *node != leader).collect();
    others.shuffle(random);
    // These nodes lag behind: they miss the latest acknowledged entries.
    let lagging = others.split_off(others.len() - (members.len() - 1) / 2);
    let lost = *others.first().context("a single-node cluster cannot lose a disk")?;
    for node in &lagging {
        cluster.pause(*node)?;
    }
    pause(random, 500..1_500).await;
    for node in others.iter().chain([&leader]) {
        load.exclude(cluster, *node);
        cluster.kill(*node)?;
    }
    for node in &lagging {
        cluster.resume(*node)?;
    }
    cluster.wipe(lost)?;
    let seeds = members.iter().filter(|node| **node != lost).map(|node| cluster.peer(*node)).collect();
    cluster.set_join(lost, seeds);
    cluster.spawn(lost)?;
    pause(random, 2_000..4_000).await;
    for node in others.iter().skip(1).chain([&leader]) {
        cluster.spawn(*node)?;
    }
    // Remove the node's old identity by name, so that the new one can join under that name.
    cluster.remove_by_name(lost).await?;
    for node in others.iter().chain([&leader]) {
        load.include(cluster, *node);
    }
    Ok(())
}
