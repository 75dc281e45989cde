//! The cache of model answers: its state on every node, and how it is cleared and shared.

use std::{sync::Arc, time::Duration};

use api::{
    Result,
    cache::{CacheList, NodeCache, RedisStatus},
};
use ids::{NodeId, ShardId};
use machine::Command;
use proto::peer::{CacheState, Empty, RedisState, answer, question};
use providers::{Router, SharedFuture, SharedStore, SharedValue};
use redis_tier::Redis;

use crate::shards::Shards;

/// How often this node has used its cache since it started.
#[derive(Debug, Clone, Copy)]
pub struct CacheCounts {
    /// Requests that were answered from the cache.
    pub hits: u64,
    /// Requests for which it had no answer.
    pub misses: u64,
    /// Requests that wanted a new answer.
    pub bypassed: u64,
    /// Cost of the calls that were saved, in millionths of a US dollar.
    pub saved_microusd: u64,
    /// The hits that came from Redis.
    pub shared_hits: u64,
}

/// Reports on the cache of model answers, and clears it.
#[derive(Debug)]
pub struct Cache {
    shards: Shards,
    router: Arc<Router>,
    redis: Option<Arc<Redis>>,
}

impl Cache {
    /// The cache of `router`, which may share its answers in Redis.
    pub fn new(shards: Shards, router: Arc<Router>, redis: Option<Arc<Redis>>) -> Self {
        Self { shards, router, redis }
    }

    /// Stops the use of the answers that models have given so far: to a tenant, or to all.
    pub async fn clear(&self, tenant: Option<String>) -> Result<()> {
        let group = self.shards.group(ShardId(0))?;
        self.shards.propose(group, Command::ClearCache { tenant }).await.map(drop)
    }

    /// The cache of this node.
    pub fn local(&self, counts: CacheCounts) -> CacheState {
        let status = self.router.cache();
        CacheState {
            answers: status.map_or(0, |of| of.answers),
            bytes: status.map_or(0, |of| of.bytes),
            bytes_max: status.map_or(0, |of| of.bytes_max),
            hits: counts.hits,
            misses: counts.misses,
            bypassed: counts.bypassed,
            saved_microusd: counts.saved_microusd,
            shared_hits: counts.shared_hits,
            redis: self.redis.as_deref().map(|redis| {
                let status = redis.status();
                RedisState {
                    error: status.error.unwrap_or_default(),
                    version: status.info.version,
                    memory: status.info.memory,
                    memory_max: status.info.memory_max,
                    dropped: status.dropped,
                }
            }),
        }
    }

    /// The caches of all nodes that respond.
    pub async fn all(&self) -> CacheList {
        let peers = self.shards.node().peers();
        let responses = peers.ask_all(question::Body::Cache(Empty {})).await;
        let missing = peers.nodes().into_iter().filter(|node| !responses.contains_key(node));
        let nodes_missing = missing.map(|node| node.0).collect();
        let nodes = responses.into_iter().filter_map(|(node, response)| match response {
            answer::Body::Cache(state) => Some(node_cache(node, state)),
            _ => None,
        });
        CacheList { nodes: nodes.collect(), nodes_missing }
    }
}

fn node_cache(node: NodeId, state: CacheState) -> NodeCache {
    NodeCache {
        node: node.0,
        answers: state.answers,
        bytes: state.bytes,
        bytes_max: state.bytes_max,
        hits: state.hits,
        misses: state.misses,
        bypassed: state.bypassed,
        saved_microusd: state.saved_microusd,
        shared_hits: state.shared_hits,
        redis: state.redis.map(redis_status),
    }
}

fn redis_status(redis: RedisState) -> RedisStatus {
    let RedisState { error, version, memory, memory_max, dropped } = redis;
    let state = if error.is_empty() { "connected" } else { "unavailable" };
    let error = (!error.is_empty()).then_some(error);
    RedisStatus { state: state.into(), error, version, memory, memory_max, dropped }
}

/// Answers that the nodes share in Redis.
#[derive(Debug)]
pub struct SharedAnswers(pub Arc<Redis>);

impl SharedStore for SharedAnswers {
    fn find<'a>(&'a self, key: &'a str) -> SharedFuture<'a> {
        Box::pin(async move {
            let found = self.0.find(key).await?;
            Some(SharedValue { bytes: found.bytes, expires_in: found.expires_in })
        })
    }

    fn store(&self, key: String, value: Vec<u8>, expires_in: Duration) {
        self.0.store(key, value, expires_in);
    }
}
