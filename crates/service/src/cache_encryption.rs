//! Encrypts what the nodes share in Redis.
//!
//! Nodes have different data keys, but the same master key. So a value is a line with a ring of its writer, wrapped by
//! the master key, followed by the sealed bytes. A reader unwraps each ring once.
//!
//! - **Invariant:** nothing is stored unencrypted, and nothing unencrypted is found.

use std::{
    collections::HashMap,
    path::Path,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use keyring::{Masters, Ring, Wrapped};
use providers::{SharedFuture, SharedStore, SharedValue};
use tokio::{
    sync::{Semaphore, watch},
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

/// Time after which a node makes a new ring, and thus follows a rotation of the master key.
const RENEW_AFTER: Duration = Duration::from_secs(3_600);
/// Time after which the master key is asked again for what it has failed to do.
const RETRY_AFTER: Duration = Duration::from_secs(30);
/// How long a lookup waits for the master key. A ring that takes longer serves later lookups.
const UNWRAP_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of rings that are remembered.
const RINGS_MAX: usize = 4_096;
/// Maximum size of a wrapped ring in bytes.
const WRAPPED_BYTES_MAX: usize = 2_048;

/// A ring, and its wrapped form as JSON.
type OwnRing = Option<(Arc<Ring>, Vec<u8>)>;
/// A ring, or when it could not be unwrapped.
type Unwrapped = Result<Arc<Ring>, Instant>;

/// A [`SharedStore`] that encrypts the values of another one.
#[derive(Debug)]
pub struct EncryptedStore {
    store: Arc<dyn SharedStore>,
    own: watch::Receiver<OwnRing>,
    rings: Arc<Rings>,
    /// One ring is unwrapped at a time, so that whatever Redis has cannot flood a key service.
    turn: Arc<Semaphore>,
    _renewal: JoinSet<()>,
}

/// The rings of values that were found.
#[derive(Debug)]
struct Rings {
    masters: Masters,
    /// By their wrapped form.
    known: Mutex<HashMap<Vec<u8>, Unwrapped>>,
}

impl EncryptedStore {
    /// Makes its first ring in the background, and stores nothing until then. Must be called within a Tokio runtime.
    #[must_use]
    pub fn start(store: Arc<dyn SharedStore>, masters: Masters) -> Self {
        let ((sender, own), mut renewal) = (watch::channel(None), JoinSet::new());
        renewal.spawn(renew(masters.clone(), sender));
        let rings = Arc::new(Rings { masters, known: Mutex::default() });
        Self { store, own, rings, turn: Arc::new(Semaphore::new(1)), _renewal: renewal }
    }

    async fn ring(&self, wrapped: &[u8]) -> Option<Arc<Ring>> {
        if let Some(known) = self.rings.get(wrapped) {
            return known.ok();
        }
        let turn = Arc::clone(&self.turn).acquire_owned().await.ok()?;
        let (rings, wrapped) = (Arc::clone(&self.rings), wrapped.to_vec());
        // In a task, which goes on if the lookup gives up.
        let learning = tokio::spawn(async move {
            let ring = rings.learn(wrapped).await;
            drop(turn);
            ring
        });
        learning.await.ok()?
    }
}

impl Rings {
    fn get(&self, wrapped: &[u8]) -> Option<Unwrapped> {
        let known = self.known.lock().unwrap_or_else(PoisonError::into_inner).get(wrapped).cloned();
        known.filter(|known| !matches!(known, Err(at) if at.elapsed() >= RETRY_AFTER))
    }

    async fn learn(&self, json: Vec<u8>) -> Option<Arc<Ring>> {
        // Another lookup may have had its turn meanwhile.
        if let Some(known) = self.get(&json) {
            return known.ok();
        }
        let wrapped: Wrapped = serde_json::from_slice(&json).ok()?;
        let ring = Ring::from_wrapped(Path::new(""), &self.masters, wrapped).await.map_err(|error| {
            tracing::warn!(%error, "cannot decrypt shared answers; ignoring them");
            Instant::now()
        });
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if known.len() >= RINGS_MAX {
            known.clear();
        }
        known.insert(json, ring.clone());
        ring.ok()
    }
}

async fn renew(masters: Masters, own: watch::Sender<OwnRing>) {
    loop {
        let pause = match Ring::unstored(&masters).await {
            Ok(ring) => {
                let json = serde_json::to_vec(&ring.wrapped());
                own.send_replace(json.ok().map(|json| (ring, json)));
                RENEW_AFTER
            }
            Err(error) => {
                tracing::warn!(%error, "cannot make a key for shared answers; retrying");
                RETRY_AFTER
            }
        };
        sleep(pause).await;
    }
}

/// Keeps the values apart from those of nodes that do not encrypt yet.
fn encrypted_key(key: &str) -> String {
    format!("{key}:encrypted")
}

impl SharedStore for EncryptedStore {
    fn find<'a>(&'a self, key: &'a str) -> SharedFuture<'a> {
        Box::pin(async move {
            let key = encrypted_key(key);
            let SharedValue { bytes, expires_in } = self.store.find(&key).await?;
            let end = bytes.iter().take(WRAPPED_BYTES_MAX).position(|byte| *byte == b'\n')?;
            let (wrapped, sealed) = (&bytes[..end], &bytes[end + 1..]);
            // The ring may be that of a node's directory, copied from a backup. Such a one can accept plaintext.
            keyring::key_id(sealed)?;
            let ring = timeout(UNWRAP_TIMEOUT, self.ring(wrapped)).await.ok()??;
            match ring.open(key.as_bytes(), sealed) {
                Ok(value) => Some(SharedValue { bytes: value.into_owned(), expires_in }),
                Err(error) => {
                    tracing::warn!(key, %error, "ignoring a shared answer that is damaged");
                    None
                }
            }
        })
    }

    fn store(&self, key: String, value: Vec<u8>, expires_in: Duration) {
        let own = self.own.borrow().clone();
        let Some((ring, mut bytes)) = own else { return };
        let key = encrypted_key(&key);
        bytes.push(b'\n');
        bytes.extend(ring.sealer().seal(key.as_bytes(), &value));
        self.store.store(key, bytes, expires_in);
    }
}

#[cfg(test)]
mod tests {
    use keyring::MasterFile;

    use super::*;

    #[derive(Debug, Default)]
    struct Values(Mutex<HashMap<String, Vec<u8>>>);

    impl SharedStore for Values {
        fn find<'a>(&'a self, key: &'a str) -> SharedFuture<'a> {
            let bytes = self.0.lock().unwrap().get(key).cloned();
            Box::pin(async move { bytes.map(|bytes| SharedValue { bytes, expires_in: RENEW_AFTER }) })
        }

        fn store(&self, key: String, value: Vec<u8>, _: Duration) {
            self.0.lock().unwrap().insert(key, value);
        }
    }

    fn masters(path: &Path) -> Masters {
        let file = MasterFile::new(path);
        file.add_key().unwrap();
        Masters::new(vec![Arc::new(file)])
    }

    async fn node(values: &Arc<Values>, masters: &Masters) -> EncryptedStore {
        let mut node = EncryptedStore::start(Arc::<Values>::clone(values), masters.clone());
        node.own.changed().await.unwrap();
        node
    }

    #[tokio::test(start_paused = true)]
    async fn only_nodes_with_the_master_key_share_values_and_only_unchanged_ones() {
        let (temp, values) = (tempfile::tempdir().unwrap(), Arc::<Values>::default());
        let (shared, other) = (masters(&temp.path().join("shared")), masters(&temp.path().join("other")));
        let (writer, reader) = (node(&values, &shared).await, node(&values, &shared).await);
        writer.store("a".to_owned(), b"canary".to_vec(), RENEW_AFTER);
        assert_eq!(reader.find("a").await.unwrap().bytes, b"canary");
        assert_eq!(node(&values, &other).await.find("a").await, None);

        let stored = values.find("a:encrypted").await.unwrap().bytes;
        assert!(!String::from_utf8_lossy(&stored).contains("canary"));
        values.store(encrypted_key("b"), stored.clone(), RENEW_AFTER);
        assert_eq!(reader.find("b").await, None, "it belongs to another key");
        for at in 0..stored.len() {
            let mut changed = stored.clone();
            changed[at] ^= 1;
            values.store(encrypted_key("a"), changed, RENEW_AFTER);
            assert_eq!(reader.find("a").await, None, "byte {at}");
        }

        let lenient = Ring::create(&temp.path().join("state"), &shared, true, 0).await.unwrap();
        let plain = format!("{}\nplain", serde_json::to_string(&lenient.wrapped()).unwrap());
        values.store(encrypted_key("a"), plain.into_bytes(), RENEW_AFTER);
        assert_eq!(reader.find("a").await, None, "it is not encrypted");
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_follows_a_rotation_of_the_master_key() {
        let (temp, values) = (tempfile::tempdir().unwrap(), Arc::<Values>::default());
        let path = temp.path().join("master");
        let mut node = node(&values, &masters(&path)).await;
        node.store("old".to_owned(), b"1".to_vec(), RENEW_AFTER);
        let id = MasterFile::new(&path).add_key().unwrap();
        node.own.changed().await.unwrap();
        node.store("new".to_owned(), b"2".to_vec(), RENEW_AFTER);
        assert!(String::from_utf8_lossy(&values.find("new:encrypted").await.unwrap().bytes).contains(&id));
        assert_eq!(node.find("old").await.unwrap().bytes, b"1");
    }
}
