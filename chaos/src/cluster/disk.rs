//! Disk faults.

use std::time::Duration;

use anyhow::Context as _;
use rand::{RngExt as _, rngs::StdRng};
use testkit::Cluster;

use super::{Fault, faults::pause};
use crate::{disk::Disk, testbed::Shared};

fn with<T>(testbed: &Shared, node: usize, act: impl FnOnce(&mut Disk) -> T) -> anyhow::Result<T> {
    let mut testbed = testbed.lock();
    let disk = testbed.disks.as_mut().and_then(|disks| disks.get_mut(&node));
    Ok(act(disk.with_context(|| format!("node {node} has no private disk"))?))
}

pub(super) async fn inject(
    cluster: &mut Cluster,
    fault: Fault,
    leader: usize,
    random: &mut StdRng,
    testbed: &Shared,
) -> anyhow::Result<()> {
    let members = cluster.members();
    let any = members[random.random_range(0..members.len())];
    match fault {
        Fault::DiskFull => {
            let before = with(testbed, any, |disk| disk.hits())?;
            with(testbed, any, |disk| disk.fill(true))?;
            pause(random, 1_000..4_000).await;
            with(testbed, any, |disk| disk.fill(false))?;
            let hits = with(testbed, any, |disk| disk.hits())? - before;
            anyhow::ensure!(hits > 0, "node {any} wrote nothing while its disk was full");
            cluster.until_writable(any).await
        }
        Fault::PowerCut => {
            cluster.kill(any)?;
            with(testbed, any, Disk::cut)?;
            pause(random, 100..2_000).await;
            cluster.restart(any).await
        }
        Fault::PowerCutAll => {
            for node in &members {
                cluster.kill(*node)?;
            }
            let mut lost = 0;
            for node in &members {
                lost += with(testbed, *node, Disk::cut)?;
            }
            anyhow::ensure!(
                lost > 0,
                "the power cut lost no data: does the node sync every write immediately?"
            );
            for node in &members {
                cluster.spawn(*node)?;
            }
            Ok(())
        }
        _ => {
            let sync = Duration::from_millis(random.random_range(200..800));
            let before = with(testbed, leader, |disk| disk.hits())?;
            with(testbed, leader, |disk| disk.slow(sync))?;
            pause(random, 2_000..5_000).await;
            with(testbed, leader, |disk| disk.slow(Duration::ZERO))?;
            let hits = with(testbed, leader, |disk| disk.hits())? - before;
            anyhow::ensure!(hits > 0, "node {leader} synced nothing while its disk was slow");
            Ok(())
        }
    }
}
