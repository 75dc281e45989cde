//! Benchmarks of agent memory: a node and its searches in this process, and vectors that cost nothing to make.

use std::{path::Path, sync::Arc, time::Duration};

use anyhow::Context as _;
use consensus::Node;
use ids::{ShardId, Timestamp};
use machine::{Command, Embedding, MemoryRequest, MemoryRow, MemoryUpdate, NewMemory, Outcome, limits};
use memory::{EmbedFuture, Embedder, Memory, Namespace, Query, SharedVectors};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use redis_tier::{Certificates, Options, Redis};
use testkit::{RedisServer, wait_until};

use crate::{drive, local};

const RECORDS: usize = 10_000;
const WORDS_PER_TEXT: usize = 30;
/// Size of the vocabulary.
const WORDS: usize = 5_000;
const VECTOR_LEN: usize = 384;
const MODEL: &str = "sums";
/// Number of searches whose results are compared.
const COMPARED: u64 = 200;
/// Seconds of a measurement.
const SECONDS: u64 = 3;

/// A text's vector is the sum of those of its words, which are random.
struct Sums(Vec<Vec<f32>>);

impl Sums {
    fn new() -> Self {
        let mut random = StdRng::seed_from_u64(1);
        Self((0..WORDS).map(|_| (0..VECTOR_LEN).map(|_| random.random_range(-1.0..1.0)).collect()).collect())
    }

    fn vector(&self, text: &str) -> Vec<f32> {
        let mut sum = vec![0.0; VECTOR_LEN];
        for word in text.split(' ').filter_map(|word| word.strip_prefix('w')?.parse::<usize>().ok()) {
            sum.iter_mut().zip(&self.0[word]).for_each(|(sum, number)| *sum += number);
        }
        sum
    }
}

impl Embedder for Sums {
    fn model(&self) -> &str {
        MODEL
    }

    fn embed<'a>(&'a self, _tenant: &'a str, texts: Vec<String>, _timeout: Duration) -> EmbedFuture<'a> {
        Box::pin(async move { Ok(texts.iter().map(|text| self.vector(text)).collect()) })
    }
}

/// A text in which some words are more frequent than others.
fn text(random: &mut StdRng) -> String {
    let word = |_| {
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, clippy::cast_precision_loss)]
        let number = (WORDS as f64 * random.random::<f64>().powi(2)) as usize;
        format!("w{number}")
    };
    (0..WORDS_PER_TEXT).map(word).collect::<Vec<_>>().join(" ")
}

/// The texts of the records that are searched.
fn texts() -> Vec<String> {
    let mut random = StdRng::seed_from_u64(2);
    (0..RECORDS).map(|_| text(&mut random)).collect()
}

/// Records that a node writes per second, for clients that write `at_once` at a time.
pub(crate) async fn writes(directory: &Path, clients: usize, at_once: usize) -> anyhow::Result<f64> {
    let temp = tempfile::tempdir_in(directory)?;
    let node = local::start_node(temp.path()).await?;
    let group = node.groups()[&ShardId(0)].clone();
    let call = move |client: usize, number: u64| {
        let group = group.clone();
        async move {
            let mut random = StdRng::seed_from_u64(number << 8 | client as u64);
            let record = |_| NewMemory {
                key: format!("{:032x}", random.random::<u128>()),
                content: text(&mut random),
                metadata: "{}".into(),
                importance: 0,
                weight: 1_000,
                long_term: false,
                ttl_ms: 0,
                expires_at: None,
                if_version: None,
            };
            let records = (0..at_once).map(record).collect();
            let request = MemoryRequest { id: rand::random(), repeatable_ms: 60_000 };
            propose(&group, MemoryUpdate::Write { request, records }).await
        }
    };
    let rate = drive::closed(clients, SECONDS, call).await?.per_second;
    node.stop().await;
    #[expect(clippy::cast_precision_loss, reason = "a small constant")]
    Ok(rate * at_once as f64)
}

async fn propose(group: &consensus::Group, update: MemoryUpdate) -> anyhow::Result<()> {
    let command = Command::Memory { tenant: "bench".into(), namespace: "bench".into(), update };
    match group.propose(command).await? {
        Outcome::Refused(refusal) => anyhow::bail!("the records were refused: {refusal:?}"),
        _ => Ok(()),
    }
}

/// A namespace with records and their vectors.
pub(crate) struct Filled {
    namespace: Namespace,
    /// Searches with all vectors in memory.
    exact: Arc<Memory>,
    /// Searches with the vectors in Redis.
    shared: Option<(Arc<Memory>, RedisServer)>,
    _node: Node,
    _temp: tempfile::TempDir,
}

impl Filled {
    /// Also fills a Redis with the vectors, if one with vector sets is installed.
    pub(crate) async fn start(directory: &Path) -> anyhow::Result<Self> {
        let temp = tempfile::tempdir_in(directory)?;
        let node = local::start_node(temp.path()).await?;
        let group = node.groups()[&ShardId(0)].clone();
        let embedder = Arc::new(Sums::new());
        let texts: Vec<(usize, String)> = texts().into_iter().enumerate().collect();
        for texts in texts.chunks(limits::MEMORIES_PER_COMMAND) {
            let record = |(number, content): &(usize, String)| {
                let vector: Vec<u8> =
                    embedder.vector(content).into_iter().flat_map(f32::to_le_bytes).collect();
                let row = MemoryRow {
                    change: 0,
                    version: 0,
                    written_at: Timestamp::default(),
                    expires_at: None,
                    importance: 0,
                    content: content.clone(),
                    metadata: "{}".into(),
                    embeddings: vec![Embedding { model: MODEL.into(), vector: vector.into() }],
                };
                (number.to_string(), row)
            };
            propose(&group, MemoryUpdate::Copy { records: texts.iter().map(record).collect() }).await?;
        }
        let namespace = Namespace { group, tenant: "bench".into(), name: "bench".into() };
        let memory = |shared| Arc::new(Memory::new(1 << 30, Some(Arc::clone(&embedder) as _), shared));
        let shared = match RedisServer::start_with_vectors().await? {
            Some(server) => {
                let location = format!("redis://{}", server.address()).parse()?;
                let (timeout, certificates) = (Duration::from_secs(1), Certificates::default());
                let redis = Arc::new(Redis::start(Options { location, timeout, certificates }));
                let memory = memory(Some(SharedVectors { redis, cluster: 1, above: 0 }));
                wait_until("the vectors to be in Redis", Duration::from_secs(120), async || {
                    memory.search(&namespace, query(0)).await.ok()?;
                    let set = server.run(&["KEYS", "orchestra:vectors:*"]).ok()?;
                    let len: usize = server.run(&["VCARD", &set]).ok()?.parse().ok()?;
                    (len > RECORDS).then_some(())
                })
                .await?;
                Some((memory, server))
            }
            None => None,
        };
        Ok(Self { namespace, exact: memory(None), shared, _node: node, _temp: temp })
    }

    pub(crate) fn has_redis(&self) -> bool {
        self.shared.is_some()
    }

    async fn run(&self, with_redis: bool, clients: usize) -> anyhow::Result<drive::LoadStats> {
        let shared = self.shared.as_ref().filter(|_| with_redis).map(|(memory, _)| memory);
        let (memory, namespace) = (Arc::clone(shared.unwrap_or(&self.exact)), self.namespace.clone());
        let call = move |client: usize, number: u64| {
            let (memory, namespace) = (Arc::clone(&memory), namespace.clone());
            async move {
                let found = memory.search(&namespace, query(number << 8 | client as u64)).await?;
                anyhow::ensure!(found.degraded.is_none() && found.matches.len() == 10, "{found:?}");
                Ok(())
            }
        };
        drive::closed(clients, SECONDS, call).await
    }

    /// The median duration of a search with one client, in milliseconds.
    pub(crate) async fn search_p50(&self, with_redis: bool) -> anyhow::Result<f64> {
        Ok(self.run(with_redis, 1).await?.percentile_ms(50.0))
    }

    /// Searches per second.
    pub(crate) async fn searches(&self, clients: usize) -> anyhow::Result<f64> {
        Ok(self.run(false, clients).await?.per_second)
    }

    /// The share of the ten best records that a search with vectors in Redis finds.
    pub(crate) async fn share_found(&self) -> anyhow::Result<f64> {
        let (shared, _) = self.shared.as_ref().context("there is no Redis with vector sets")?;
        let (mut best, mut both) = (0u32, 0u32);
        for number in 0..COMPARED {
            let exact = self.exact.search(&self.namespace, query(number)).await?.matches;
            let found = shared.search(&self.namespace, query(number)).await?.matches;
            best += u32::try_from(exact.len())?;
            let is_found = |of: &&memory::Match| found.iter().any(|found| found.key == of.key);
            both += u32::try_from(exact.iter().filter(is_found).count())?;
        }
        Ok(f64::from(both) / f64::from(best))
    }
}

fn query(number: u64) -> Query {
    Query { text: text(&mut StdRng::seed_from_u64(!number)), ..Query::default() }
}
