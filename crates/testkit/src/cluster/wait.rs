//! Waiting until a cluster is in some state.

use std::time::Duration;

use serde_json::Value;

use super::{Cluster, TIMEOUT};
use crate::{WithLogs as _, wait_until};

/// Timeout for a healthy shard to have a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// The position of each shard in a response of `/v1/standby`. A standby has everything if its positions equal those of
/// the owner.
#[must_use]
pub fn positions(status: &Value) -> Option<Vec<u64>> {
    status["shards"].as_array()?.iter().map(|shard| shard["position"].as_u64()).collect()
}

impl Cluster {
    /// Waits until every member reports a leader for every shard, with all members as its voters.
    ///
    /// # Errors
    ///
    /// It takes too long; the error includes the ends of the logs.
    pub async fn until_healthy(&self) -> anyhow::Result<()> {
        let members = self.members();
        let healthy = wait_until("every shard to have a leader and all voters", TIMEOUT, async || {
            for number in &members {
                let status = self.status(*number).await.ok()?;
                for (_, shard) in status["shards"].as_object()? {
                    let voters = shard["voters"].as_array()?.len();
                    if shard["leader"].is_null() || voters != members.len() {
                        return None;
                    }
                }
            }
            Some(())
        });
        healthy.await.with_logs(|| self.log_tails())
    }

    /// Waits until a shard has a leader that is a running member, and returns it. Even a cluster without faults has
    /// none now and then, such as during a leadership transfer or while a standby installs a copy of the shard.
    ///
    /// # Errors
    ///
    /// It takes too long; the error includes the ends of the logs.
    pub async fn until_leader(&self, shard: u16) -> anyhow::Result<usize> {
        let (running, what) = (self.running(), format!("a leader of shard {shard}"));
        let leader = async || self.leader(shard).await.filter(|leader| running.contains(leader));
        wait_until(&what, LEADER_TIMEOUT, leader).await.with_logs(|| self.log_tails())
    }

    /// Waits until a node reports its peers' clocks to be `ms` ahead of its own, within one second.
    ///
    /// # Errors
    ///
    /// It takes too long; the error includes the ends of the logs.
    pub async fn until_clock_offset_is(&self, number: usize, ms: i64) -> anyhow::Result<()> {
        let reported = wait_until("the node to report the expected clock offset", TIMEOUT, async || {
            let offset = self.status(number).await.ok()?["clock_offset_ms"].as_i64()?;
            (offset.abs_diff(ms) < 1_000).then_some(())
        });
        reported.await.with_logs(|| self.log_tails())
    }

    /// Waits until every shard is led by its preferred node: shard *n* by voter *n* modulo the voter count, by id.
    /// From then on, leadership does not move by itself.
    ///
    /// # Errors
    ///
    /// It takes too long; the error includes the ends of the logs.
    pub async fn until_balanced(&self) -> anyhow::Result<()> {
        let balanced = wait_until("every shard to be led by its preferred node", TIMEOUT, async || {
            let status = self.status(*self.running().first()?).await.ok()?;
            let is_preferred = |(number, shard): (&String, &Value)| {
                let voters = shard["voters"].as_array()?;
                let preferred = voters.get(number.parse::<usize>().ok()? % self.members().len())?;
                (voters.len() == self.members().len() && shard["leader"] == *preferred).then_some(())
            };
            status["shards"].as_object()?.iter().map(is_preferred).collect::<Option<()>>()
        });
        balanced.await.with_logs(|| self.log_tails())
    }

    /// Waits until a node accepts writes again.
    ///
    /// # Errors
    ///
    /// It takes too long; the error includes the ends of the logs.
    pub async fn until_writable(&self, number: usize) -> anyhow::Result<()> {
        let writable = wait_until("the node to accept writes", TIMEOUT, async || {
            self.status(number).await.ok()?["writes_stopped"].is_null().then_some(())
        });
        writable.await.with_logs(|| self.log_tails())
    }
}
