//! Faults of Redis, which no session may notice.

use std::{net::SocketAddr, time::Duration};

use anyhow::Context as _;
use rand::{RngExt as _, rngs::StdRng, seq::IndexedRandom as _};
use serde::Deserialize;
use testkit::{Cluster, RedisServer, wait_until};

use super::{
    faults::{Fault, pause},
    network,
};
use crate::{net::Network, testbed::Shared};

/// Timeout for the nodes to store an answer.
const STORED_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for a replica to join, and for a Sentinel to name a new master.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(60);

/// How the Redis of the nodes is set up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RedisKind {
    /// A single server.
    #[default]
    Server,
    /// A master and a replica, of which a Sentinel makes the next master.
    Sentinel,
    /// A cluster of three servers without replicas.
    Cluster,
}

/// The Redis of the nodes.
pub(crate) struct Redis {
    kind: RedisKind,
    servers: Vec<RedisServer>,
    sentinel: Option<RedisServer>,
    has_vector_sets: bool,
}

impl Redis {
    /// Starts one that the nodes reach at this address, or on this machine if it has several servers.
    pub(super) async fn start(kind: RedisKind, address: SocketAddr) -> anyhow::Result<Self> {
        anyhow::ensure!(
            kind == RedisKind::Server || address.ip().is_loopback(),
            "network faults and several Redis servers cannot be combined in one cluster"
        );
        let servers = match kind {
            RedisKind::Cluster => RedisServer::start_cluster(3).await?,
            RedisKind::Server | RedisKind::Sentinel => vec![start_server(address, None).await?],
        };
        let mut redis = Self::of(kind, servers)?;
        if kind == RedisKind::Sentinel {
            redis.sentinel = Some(RedisServer::start_sentinel(&redis.servers[0]).await?);
            redis.add_replica(testkit::free_address()?).await?;
        }
        Ok(redis)
    }

    fn of(kind: RedisKind, servers: Vec<RedisServer>) -> anyhow::Result<Self> {
        let has_vector_sets = !servers[0].run(&["COMMAND", "INFO", "VADD"])?.is_empty();
        Ok(Self { kind, servers, sentinel: None, has_vector_sets })
    }

    /// What a run cannot test with this Redis, for its report.
    pub(super) fn not_run(&self) -> Option<String> {
        (!self.has_vector_sets).then(|| "RedisVectorSets".to_owned())
    }

    /// For the configuration of the nodes.
    pub(super) fn url(&self) -> String {
        let addresses: Vec<String> = self.servers.iter().map(|server| server.address().to_string()).collect();
        match &self.sentinel {
            Some(sentinel) => format!("redis+sentinel://{}/main", sentinel.address()),
            None if self.kind == RedisKind::Cluster => format!("redis+cluster://{}", addresses.join(",")),
            None => format!("redis://{}", addresses[0]),
        }
    }

    /// The servers that accept writes.
    fn masters(&self) -> Vec<&RedisServer> {
        let Some(sentinel) = &self.sentinel else { return self.servers.iter().collect() };
        // It answers with two lines: host and port.
        let named = sentinel.run(&["SENTINEL", "get-master-addr-by-name", "main"]).unwrap_or_default();
        let named = named.replace('\n', ":");
        self.servers.iter().filter(|server| server.address().to_string() == named).collect()
    }

    async fn add_replica(&mut self, address: SocketAddr) -> anyhow::Result<()> {
        let master = self.masters().first().map(|server| server.address());
        let replica = start_server(address, Some(master.context("the Sentinel names no master")?)).await?;
        let joined = async || {
            let is_synced = replica.run(&["INFO", "replication"]).ok()?.contains("master_link_status:up");
            let sentinel = self.sentinel.as_ref()?.run(&["SENTINEL", "replicas", "main"]).ok()?;
            (is_synced && sentinel.contains(&address.to_string())).then_some(())
        };
        wait_until("the replica to join", FAILOVER_TIMEOUT, joined).await?;
        self.servers.push(replica);
        Ok(())
    }

    /// Kills a master, and starts an empty server at its address.
    async fn restart(&mut self, random: &mut StdRng) -> anyhow::Result<()> {
        anyhow::ensure!(self.kind != RedisKind::Cluster, "a server of a cluster would not find back into it");
        let address = self.masters().first().context("Redis has no master")?.address();
        self.servers.retain(|server| server.address() != address);
        pause(random, 500..4_000).await;
        if self.kind == RedisKind::Server {
            self.servers.push(start_server(address, None).await?);
            return Ok(());
        }
        let replaced = async || (!self.masters().is_empty()).then_some(());
        wait_until("a new master", FAILOVER_TIMEOUT, replaced).await?;
        self.add_replica(address).await
    }

    /// Runs a command on all masters. Repeats it, because a Sentinel closes all connections of a server that it
    /// reconfigures.
    async fn run(&self, command: &[&str]) -> anyhow::Result<()> {
        let ran = async || self.masters().iter().try_for_each(|server| server.run(command).map(drop)).ok();
        wait_until(&format!("Redis to run {command:?}"), FAILOVER_TIMEOUT, ran).await
    }

    async fn inject(&mut self, fault: Fault, random: &mut StdRng) -> anyhow::Result<()> {
        let is_used = async || {
            let sizes = self.masters().into_iter().filter_map(|server| server.run(&["DBSIZE"]).ok());
            sizes.into_iter().any(|size| size != "0").then_some(())
        };
        wait_until("the nodes to store answers in Redis", STORED_TIMEOUT, is_used).await?;
        // Without vector sets, the nodes keep the vectors themselves.
        if self.has_vector_sets {
            let has_vectors = |server: &&RedisServer| {
                server.run(&["KEYS", "orchestra:vectors:*"]).is_ok_and(|keys| !keys.is_empty())
            };
            let is_filled = async || self.masters().iter().any(has_vectors).then_some(());
            wait_until("the nodes to store vectors in Redis", STORED_TIMEOUT, is_filled).await?;
        }
        match fault {
            Fault::RedisHangs => {
                let hung = self.masters().into_iter().next().context("Redis has no master")?;
                hung.pause()?;
                tokio::time::sleep(Duration::from_secs(if random.random_bool(0.2) { 30 } else { 5 })).await;
                hung.resume()?;
            }
            Fault::RedisRestarts => self.restart(random).await?,
            Fault::RedisSlow => {
                let masters = self.masters();
                for _ in 0..random.random_range(10..40) {
                    masters.iter().try_for_each(|server| server.pause())?;
                    pause(random, 80..100).await;
                    masters.iter().try_for_each(|server| server.resume())?;
                    pause(random, 5..20).await;
                }
            }
            Fault::RedisFull | Fault::RedisEvicts => {
                // An empty server uses about a megabyte.
                let (policy, limit) =
                    if fault == Fault::RedisFull { ("noeviction", "1") } else { ("allkeys-lru", "1500kb") };
                self.run(&["CONFIG", "SET", "maxmemory-policy", policy, "maxmemory", limit]).await?;
                pause(random, 500..4_000).await;
                self.run(&["CONFIG", "SET", "maxmemory", "0"]).await?;
            }
            _ => self.run(&["FLUSHALL"]).await?,
        }
        Ok(())
    }
}

async fn start_server(address: SocketAddr, master: Option<SocketAddr>) -> anyhow::Result<RedisServer> {
    let of = master.map(|master| format!("{} {}", master.ip(), master.port())).unwrap_or_default();
    let replica = if of.is_empty() { &[][..] } else { &["--replicaof", of.as_str()][..] };
    RedisServer::start_newest_at(address, &[&["--protected-mode", "no"], replica].concat()).await
}

/// Cuts one node off from Redis for a while.
async fn cut(cluster: &Cluster, testbed: &Shared, random: &mut StdRng) -> anyhow::Result<()> {
    let host = cluster.members().choose(random).copied().map(Network::host);
    let port = testbed.lock().redis.as_ref().map(|redis| redis.servers[0].address().port());
    let block = |blocked| {
        let testbed = testbed.lock();
        let network = testbed.network.as_ref()?;
        network.switch().block(blocked);
        Some(network::hits(network))
    };
    let before = block(host.zip(port));
    pause(random, 3_000..6_000).await;
    anyhow::ensure!(block(None) > before, "the node sent nothing to Redis");
    Ok(())
}

pub(super) async fn inject(
    cluster: &Cluster,
    testbed: &Shared,
    fault: Fault,
    random: &mut StdRng,
) -> anyhow::Result<()> {
    if fault == Fault::RedisCut {
        return cut(cluster, testbed, random).await;
    }
    let mut redis = testbed.lock().redis.take().context("the nodes have no Redis")?;
    let injected = redis.inject(fault, random).await;
    testbed.lock().redis = Some(redis);
    injected
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_redis_without_vector_sets_is_reported() {
        // Debian 12's has none.
        let of_system = RedisServer::start_at(testkit::free_address().unwrap(), &[]).await.unwrap();
        for server in [of_system].into_iter().chain(RedisServer::start_with_vectors().await.unwrap()) {
            let has_module = server.run(&["MODULE", "LIST"]).unwrap().contains("vectorset");
            let not_run = Redis::of(RedisKind::Server, vec![server]).unwrap().not_run();
            assert_eq!(not_run.as_deref(), (!has_module).then_some("RedisVectorSets"));
        }
    }
}
