//! Answers that providers gave earlier, used again for identical requests.
//!
//! An answer is found by a digest of everything that it depends on: the provider, the model, and the whole content of
//! the request. It is stored only after the caller has accepted it (see [`PendingEntry::keep`]). While one caller
//! waits for a provider, others with the same request wait for its answer.
//!
//! Behind the answers in memory there may be a [`SharedStore`] with those of all nodes.

mod key;

use std::{
    borrow::Cow,
    collections::{HashMap, hash_map::Entry},
    fmt,
    pin::Pin,
    sync::Arc,
    time::Duration,
};

use ids::Digest;
use parking_lot::Mutex;
use quick_cache::{DefaultHashBuilder, OptionsBuilder, Weighter, sync, sync::DefaultLifecycle};
use serde::{Deserialize, Serialize};
use tokio::{sync::watch, time::Instant};

use self::key::json;
pub(crate) use self::key::key;
use crate::{Completion, router::before};

/// Approximate memory of an answer besides its texts, in bytes.
const ENTRY_BYTES: u64 = 512;
/// Expected size of an answer, from which the cache's own tables are sized.
const TYPICAL_BYTES: u64 = 4096;
/// Maximum number of parts of the cache, each with a lock of its own.
const PARTS_MAX: usize = 16;

/// What the keys of shared answers begin with. The number changes with the format of [`SharedAnswer`].
const SHARED_PREFIX: &str = "orchestra:answer:1";

/// Values that nodes share, such as in Redis. They may be lost at any moment.
pub trait SharedStore: fmt::Debug + Send + Sync + 'static {
    /// Looks for a value. Gives up within milliseconds if the store does not respond.
    fn find<'a>(&'a self, key: &'a str) -> SharedFuture<'a>;

    /// Stores a value in the background.
    fn store(&self, key: String, value: Vec<u8>, expires_in: Duration);
}

/// The future of a lookup in a [`SharedStore`].
pub type SharedFuture<'a> = Pin<Box<dyn Future<Output = Option<SharedValue>> + Send + 'a>>;

/// A value in a [`SharedStore`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SharedValue {
    /// The value.
    pub bytes: Vec<u8>,
    /// How long the store will keep it.
    pub expires_in: Duration,
}

/// How a request may use the cache.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reuse {
    /// Answers are only found under the scope under which they were stored. It separates tenants, and changes when
    /// the cache is cleared.
    pub scope: String,
    /// Maximum age of an answer.
    pub max_age: Duration,
    /// Whether an earlier answer may be used. If not, the provider is asked, and its answer replaces the earlier one.
    pub read: bool,
    /// Whether somebody counts on the cache, so that a missing answer matters. Passed on to the observer.
    pub expected: bool,
}

/// Size of the cache. By default it is off.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CacheOptions {
    /// Maximum memory in bytes. 0 turns the cache off.
    pub bytes: u64,
    /// Maximum size of an answer in bytes. Larger ones are not stored.
    pub answer_bytes_max: u64,
    /// Time after which an answer expires in the shared store at the latest.
    pub shared_max_age: Option<Duration>,
}

/// State of the cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CacheStatus {
    /// Number of stored answers, some of which may be too old to be used.
    pub answers: u64,
    /// Their memory in bytes.
    pub bytes: u64,
    /// Maximum memory in bytes.
    pub bytes_max: u64,
}

/// Answers in the memory of this process.
#[derive(Debug)]
pub(crate) struct Cache {
    memory: sync::Cache<Digest, Arc<Stored>, Size>,
    shared: Option<Arc<dyn SharedStore>>,
    answer_bytes_max: u64,
    shared_max_age: Option<Duration>,
    /// Requests that wait for a provider. The receivers learn of their end when the sender is dropped.
    in_flight: Mutex<HashMap<Digest, watch::Sender<()>>>,
}

#[derive(Debug)]
struct Stored {
    completion: Completion,
    /// Approximate memory that it takes.
    bytes: u64,
    at: Instant,
    /// Its age at that time, if it came from the shared store.
    age_before: Duration,
}

/// The value of an answer in the shared store, as JSON.
#[derive(Debug, Serialize, Deserialize)]
struct SharedAnswer<'a> {
    /// Its own key. If a client mixed up responses, one tenant would get the answers of another.
    key: Cow<'a, str>,
    /// How long it was stored for, from which its age follows without comparing clocks.
    max_age_ms: u64,
    completion: Cow<'a, Completion>,
}

#[derive(Debug, Clone)]
struct Size;

impl Weighter<Digest, Arc<Stored>> for Size {
    fn weight(&self, _: &Digest, stored: &Arc<Stored>) -> u64 {
        stored.bytes
    }
}

/// An earlier answer.
#[derive(Debug)]
pub(crate) struct Hit {
    pub(crate) completion: Completion,
    pub(crate) age: Duration,
    /// Whether it came from the shared store.
    pub(crate) is_shared: bool,
}

/// Reserves a cache key while its answer is fetched. Identical requests that wait for it go on when this is dropped.
#[derive(Debug)]
pub struct PendingEntry {
    cache: Arc<Cache>,
    key: Digest,
    max_age: Duration,
    /// Whether identical requests find this one in [`Cache::in_flight`].
    is_registered: bool,
}

impl PendingEntry {
    /// Stores the provider's answer. It must be known to be usable, because identical requests will get it too.
    pub fn keep(self, completion: Completion) {
        let len = len(&completion);
        if len > self.cache.answer_bytes_max {
            return;
        }
        if let Some(shared) = &self.cache.shared {
            let key = shared_key(self.key);
            let max_age = self.cache.shared_max_age.map_or(self.max_age, |limit| limit.min(self.max_age));
            let max_age_ms = u64::try_from(max_age.as_millis()).unwrap_or(u64::MAX);
            let answer =
                SharedAnswer { key: Cow::Borrowed(&key), max_age_ms, completion: Cow::Borrowed(&completion) };
            // Fails only for maps whose keys are no strings.
            if let Ok(value) = serde_json::to_vec(&answer) {
                shared.store(key, value, Duration::from_millis(max_age_ms));
            }
        }
        let stored =
            Stored { completion, bytes: len + ENTRY_BYTES, at: Instant::now(), age_before: Duration::ZERO };
        self.cache.memory.insert(self.key, Arc::new(stored));
    }
}

impl Drop for PendingEntry {
    fn drop(&mut self) {
        if self.is_registered {
            self.cache.in_flight.lock().remove(&self.key);
        }
    }
}

impl Cache {
    /// Returns `None` for a cache without memory.
    pub(crate) fn new(options: CacheOptions, shared: Option<Arc<dyn SharedStore>>) -> Option<Arc<Self>> {
        let CacheOptions { bytes, answer_bytes_max, shared_max_age } = options;
        let count = |size: u64| usize::try_from(bytes / size.max(1)).unwrap_or(usize::MAX);
        // A part must have room for several of the largest answers, or it would refuse them.
        let parts = count(answer_bytes_max.saturating_mul(8)).clamp(1, PARTS_MAX);
        let mut sizes = OptionsBuilder::new();
        sizes.shards(parts).estimated_items_capacity(count(TYPICAL_BYTES)).weight_capacity(bytes);
        // Fails only if a size is not set.
        let sizes = sizes.build().ok().filter(|_| bytes > 0)?;
        let (hashes, lifecycle) = (DefaultHashBuilder::default(), DefaultLifecycle::default());
        let memory = sync::Cache::with_options(sizes, Size, hashes, lifecycle);
        Some(Arc::new(Self { memory, shared, answer_bytes_max, shared_max_age, in_flight: Mutex::default() }))
    }

    pub(crate) fn status(&self) -> CacheStatus {
        let Self { memory, .. } = self;
        CacheStatus { answers: memory.len() as u64, bytes: memory.weight(), bytes_max: memory.capacity() }
    }

    /// Looks for an answer to a request. If an identical request waits for a provider, waits for its end first, for up
    /// to half of the time until the deadline. If there is no answer then, all those that waited ask the provider.
    pub(crate) async fn find(
        self: &Arc<Self>,
        key: Digest,
        reuse: &Reuse,
        deadline: Option<Instant>,
    ) -> Result<Hit, PendingEntry> {
        let max_age = reuse.max_age;
        let pending = |is_registered| PendingEntry { cache: Arc::clone(self), key, max_age, is_registered };
        if !reuse.read {
            return Err(pending(false));
        }
        if let Some(hit) = self.get(key, max_age) {
            return Ok(hit);
        }
        let ended = match self.in_flight.lock().entry(key) {
            Entry::Vacant(entry) => {
                // Another request may have ended since.
                if let Some(hit) = self.get(key, max_age) {
                    return Ok(hit);
                }
                entry.insert(watch::Sender::new(()));
                None
            }
            Entry::Occupied(entry) => Some(entry.get().subscribe()),
        };
        let Some(mut ended) = ended else {
            // Dropped after the answer is in memory, where those that wait for it look.
            let pending = pending(true);
            return self.get_shared(key, max_age).await.ok_or(pending);
        };
        let now = Instant::now();
        let until = deadline.map(|deadline| now + deadline.saturating_duration_since(now) / 2);
        // Nothing is ever sent: this ends when the sender is dropped, or when the time is up.
        let _ = before(until, ended.changed()).await;
        self.get(key, max_age).ok_or_else(|| pending(false))
    }

    fn get(&self, key: Digest, max_age: Duration) -> Option<Hit> {
        let stored = self.memory.get(&key)?;
        let age = stored.age_before + stored.at.elapsed();
        (age <= max_age).then(|| Hit { completion: stored.completion.clone(), age, is_shared: false })
    }

    /// Looks in the shared store, and keeps what it finds in memory.
    async fn get_shared(&self, key: Digest, max_age: Duration) -> Option<Hit> {
        let (shared, shared_key) = (self.shared.as_ref()?, shared_key(key));
        let SharedValue { bytes, expires_in } = shared.find(&shared_key).await?;
        let answer = serde_json::from_slice::<SharedAnswer<'_>>(&bytes);
        let answer = answer.ok().filter(|answer| answer.key == shared_key);
        let Some(SharedAnswer { max_age_ms, completion, .. }) = answer else {
            tracing::warn!(
                key = shared_key,
                "ignoring a shared answer that is damaged or belongs to another key"
            );
            return None;
        };
        let (age, completion) =
            (Duration::from_millis(max_age_ms).saturating_sub(expires_in), completion.into_owned());
        if age > max_age {
            return None;
        }
        let bytes = len(&completion) + ENTRY_BYTES;
        let stored = Stored { completion: completion.clone(), bytes, at: Instant::now(), age_before: age };
        self.memory.insert(key, Arc::new(stored));
        Some(Hit { completion, age, is_shared: true })
    }
}

fn shared_key(key: Digest) -> String {
    format!("{SHARED_PREFIX}:{key}")
}

/// Size of an answer's texts in bytes.
fn len(completion: &Completion) -> u64 {
    (completion.text.len() + completion.tool_calls.as_ref().map_or(0, |turn| json(turn).len())) as u64
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{ToolCall, Turn, Usage};

    const REUSE: Reuse =
        Reuse { scope: String::new(), max_age: Duration::from_secs(60), read: true, expected: true };

    fn cache(bytes: u64) -> Arc<Cache> {
        Cache::new(CacheOptions { bytes, answer_bytes_max: 8 << 10, shared_max_age: None }, None).unwrap()
    }

    fn answer(text: &str) -> Completion {
        Completion { text: text.into(), ..Completion::default() }
    }

    async fn text_of(cache: &Arc<Cache>, reuse: &Reuse) -> Option<String> {
        cache.find(Digest::default(), reuse, None).await.ok().map(|hit| hit.completion.text)
    }

    fn keep(pending: PendingEntry, text: &str) {
        pending.keep(answer(text));
    }

    #[tokio::test(start_paused = true)]
    async fn answers_are_used_until_they_are_too_old() {
        let cache = cache(1 << 20);
        let pending = cache.find(Digest::default(), &REUSE, None).await.unwrap_err();
        keep(pending, "first");
        assert_eq!(text_of(&cache, &REUSE).await.unwrap(), "first");
        tokio::time::advance(REUSE.max_age).await;
        assert_eq!(text_of(&cache, &REUSE).await.unwrap(), "first");
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(text_of(&cache, &REUSE).await, None);
    }

    #[tokio::test]
    async fn bypassing_the_cache_replaces_the_answer() {
        let cache = cache(1 << 20);
        keep(cache.find(Digest::default(), &REUSE, None).await.unwrap_err(), "old");
        let fresh = Reuse { read: false, ..REUSE };
        keep(cache.find(Digest::default(), &fresh, None).await.unwrap_err(), "new");
        assert_eq!(text_of(&cache, &REUSE).await.unwrap(), "new");
    }

    #[tokio::test]
    async fn large_answers_are_not_stored_and_memory_is_bounded() {
        let cache = cache(1 << 20);
        let large = "x".repeat((8 << 10) + 1);
        keep(cache.find(Digest::default(), &REUSE, None).await.unwrap_err(), &large);
        assert_eq!(text_of(&cache, &REUSE).await, None);
        for number in 0..1_000u16 {
            let mut key = Digest::default();
            key.0[..2].copy_from_slice(&number.to_be_bytes());
            keep(cache.find(key, &REUSE, None).await.unwrap_err(), &large[..4 << 10]);
        }
        let status = cache.status();
        assert!(status.answers > 100 && status.bytes <= 1 << 20, "{status:?}");
        // The text beside a tool call counts too.
        let turn = Turn { text: large, ..Turn::default() };
        let calls = Completion { tool_calls: Some(turn), ..answer("") };
        let reuse = Reuse { scope: "calls".into(), ..REUSE };
        cache.find(Digest([9; 32]), &reuse, None).await.unwrap_err().keep(calls);
        assert!(cache.find(Digest([9; 32]), &reuse, None).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn identical_requests_wait_for_the_first_one() {
        let cache = cache(1 << 20);
        let first = cache.find(Digest::default(), &REUSE, None).await.unwrap_err();
        let waiting: Vec<_> = (0..20)
            .map(|_| {
                let cache = Arc::clone(&cache);
                tokio::spawn(async move { text_of(&cache, &REUSE).await })
            })
            .collect();
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(waiting.iter().all(|task| !task.is_finished()));
        keep(first, "answer");
        for task in waiting {
            assert_eq!(task.await.unwrap().unwrap(), "answer");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn requests_do_not_wait_for_one_another_after_a_failure() {
        let cache = cache(1 << 20);
        let first = cache.find(Digest::default(), &REUSE, None).await.unwrap_err();
        let other = Arc::clone(&cache);
        let ask = move || {
            let cache = Arc::clone(&other);
            tokio::spawn(async move { cache.find(Digest::default(), &REUSE, None).await.unwrap_err() })
        };
        let waiting = [ask(), ask()];
        tokio::time::sleep(Duration::from_secs(1)).await;
        drop(first);
        let [one, two] = waiting;
        // Both hold a pending entry at the same time.
        let vacancies = (one.await.unwrap(), two.await.unwrap());
        drop(vacancies);
        // A request that hangs leaves the others time to ask the provider themselves.
        let started = Instant::now();
        let deadline = Some(started + Duration::from_secs(10));
        let _hangs = cache.find(Digest::default(), &REUSE, deadline).await.unwrap_err();
        assert!(cache.find(Digest::default(), &REUSE, deadline).await.is_err());
        assert_eq!(started.elapsed(), Duration::from_secs(5));
    }

    /// A store in memory. Its values expire as those in Redis do.
    #[derive(Debug, Default)]
    struct Store(Mutex<HashMap<String, (Vec<u8>, Instant)>>);

    impl SharedStore for Store {
        fn find<'a>(&'a self, key: &'a str) -> SharedFuture<'a> {
            let found = self.0.lock().get(key).map(|(bytes, until)| SharedValue {
                bytes: bytes.clone(),
                expires_in: until.saturating_duration_since(Instant::now()),
            });
            Box::pin(async { found.filter(|found| !found.expires_in.is_zero()) })
        }

        fn store(&self, key: String, value: Vec<u8>, expires_in: Duration) {
            self.0.lock().insert(key, (value, Instant::now() + expires_in));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn nodes_share_answers_and_their_age() {
        let store = Arc::<Store>::default();
        let node = || {
            let options = CacheOptions { bytes: 1 << 20, answer_bytes_max: 8 << 10, shared_max_age: None };
            Cache::new(options, Some(Arc::clone(&store) as _)).unwrap()
        };
        let (one, two) = (node(), node());
        let call =
            ToolCall { id: "1".into(), tool: "t".into(), arguments: "{}".into(), vendor_data: json!(5) };
        let turn = Turn { calls: vec![call], origin: "vendor".into(), ..Turn::default() };
        let usage = Usage { tokens_in: 7, ..Usage::default() };
        let called = Completion { tool_calls: Some(turn), usage, ..answer("") };
        one.find(Digest::default(), &REUSE, None).await.unwrap_err().keep(called.clone());

        tokio::time::advance(REUSE.max_age / 2).await;
        let hit = two.find(Digest::default(), &REUSE, None).await.unwrap();
        assert_eq!((hit.completion, hit.age, hit.is_shared), (called, REUSE.max_age / 2, true));
        // From memory now, where it becomes too old at the same time.
        tokio::time::advance(REUSE.max_age / 2).await;
        let hit = two.find(Digest::default(), &REUSE, None).await.unwrap();
        assert_eq!((hit.age, hit.is_shared), (REUSE.max_age, false));
        tokio::time::advance(Duration::from_secs(1)).await;
        assert!(two.find(Digest::default(), &REUSE, None).await.is_err());
    }

    #[tokio::test]
    async fn shared_answers_of_another_key_are_not_used() {
        let store = Arc::<Store>::default();
        let options = CacheOptions { bytes: 1 << 20, answer_bytes_max: 8 << 10, shared_max_age: None };
        let cache = Cache::new(options, Some(Arc::clone(&store) as _)).unwrap();
        keep(cache.find(Digest::default(), &REUSE, None).await.unwrap_err(), "secret of a tenant");
        let stored = store.0.lock()[&shared_key(Digest::default())].clone();
        let (other, damaged) = (Digest([1; 32]), Digest([2; 32]));
        store.0.lock().insert(shared_key(other), stored.clone());
        store.0.lock().insert(shared_key(damaged), (b"{}".to_vec(), stored.1));
        assert!(cache.find(other, &REUSE, None).await.is_err());
        assert!(cache.find(damaged, &REUSE, None).await.is_err());
    }
}
