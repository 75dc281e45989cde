//! The data keys of a directory. The newest seals, and all open.
//!
//! A ring is wrapped as a whole, so nobody without the master key can change any of it. Its bytes are
//! `format u8 | has plaintext u8`, and for each key `id u32 | seconds since 1970 u64 | secret 32`.

use std::{
    borrow::Cow,
    fmt,
    ops::Deref,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::RwLock;
use zeroize::Zeroizing;

use crate::{
    Error, KEY_LEN, Key, KeyId, Masters, OpenError, RING_FILES, Secret, Wrapped, key_id, new_secret,
};

/// Maximum number of keys in a ring.
pub const KEYS_MAX: usize = 16;
const FORMAT: u8 = 1;
const ENTRY_LEN: usize = 4 + 8 + KEY_LEN;

#[derive(Clone)]
struct Entry {
    id: KeyId,
    created_at: u64,
    secret: Zeroizing<[u8; KEY_LEN]>,
}

/// What is stored. It has at least one key, and the newest is last.
#[derive(Clone)]
struct Contents {
    has_plaintext: bool,
    entries: Vec<Entry>,
}

impl Contents {
    fn encode(&self) -> Secret {
        let mut bytes = Zeroizing::new(Vec::with_capacity(2 + self.entries.len() * ENTRY_LEN));
        bytes.extend_from_slice(&[FORMAT, u8::from(self.has_plaintext)]);
        for Entry { id, created_at, secret } in &self.entries {
            bytes.extend_from_slice(&id.to_be_bytes());
            bytes.extend_from_slice(&created_at.to_be_bytes());
            bytes.extend_from_slice(secret.as_slice());
        }
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let [FORMAT, has_plaintext, rest @ ..] = bytes else { return None };
        let entry = |bytes: &[u8]| {
            let (id, rest) = bytes.split_first_chunk::<4>()?;
            let (created_at, secret) = rest.split_first_chunk::<8>()?;
            Some(Entry {
                id: KeyId::from_be_bytes(*id),
                created_at: u64::from_be_bytes(*created_at),
                secret: Zeroizing::new(<[u8; KEY_LEN]>::try_from(secret).ok()?),
            })
        };
        let entries = rest.chunks(ENTRY_LEN).map(entry).collect::<Option<Vec<_>>>()?;
        (!entries.is_empty()).then_some(Self { has_plaintext: *has_plaintext != 0, entries })
    }
}

struct State {
    contents: Contents,
    wrapped: Wrapped,
    /// Every key that the ring has had in this process, the newest last. A reader may have fetched a value just before
    /// its key was retired.
    keys: Vec<Arc<Key>>,
}

impl State {
    fn add_keys(&mut self) {
        let known = self.keys.last().map(|key| key.id());
        let new = self.contents.entries.iter().filter(|entry| Some(entry.id) > known);
        self.keys.extend(new.map(|entry| Arc::new(Key::new(entry.id, &entry.secret))));
    }

    fn newest(&self) -> &Arc<Key> {
        &self.keys[self.keys.len() - 1]
    }
}

/// What a ring holds, without the secrets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listing {
    /// Id of the master key that wraps it.
    pub master: String,
    /// Whether values from before the first key may be left.
    pub has_plaintext: bool,
    /// The id of each key, and when it was made, in seconds since 1970. The newest is last.
    pub keys: Vec<(KeyId, u64)>,
}

/// The newest key of a ring. Keep it until what it has sealed is written: see [`Ring::is_sealing_with_old_key`].
#[derive(Debug)]
pub struct Sealer(Arc<Key>);

impl Deref for Sealer {
    type Target = Key;

    fn deref(&self) -> &Key {
        &self.0
    }
}

/// The data keys of a directory.
pub struct Ring {
    directory: PathBuf,
    masters: Masters,
    /// Whether values that are not sealed are accepted. Like a retired key, they are until the ring is loaded again.
    opens_plaintext: bool,
    state: RwLock<State>,
    changing: futures_util::lock::Mutex<()>,
}

impl Ring {
    /// Makes a ring with one key, and stores it in a directory that has none. `has_plaintext` says that the directory
    /// has values already. `now` is in seconds since 1970.
    ///
    /// # Errors
    ///
    /// The directory has a ring, or the master key or a write fails.
    pub async fn create(
        directory: &Path,
        masters: &Masters,
        has_plaintext: bool,
        now: u64,
    ) -> Result<Arc<Self>, Error> {
        if Wrapped::is_in(directory) {
            return Err(Error::io(directory.join(RING_FILES[0]))(std::io::ErrorKind::AlreadyExists.into()));
        }
        let entries = vec![Entry { id: 1, created_at: now, secret: new_secret() }];
        let contents = Contents { has_plaintext, entries };
        let wrapped = masters.wrap(&contents.encode()).await?;
        std::fs::create_dir_all(directory).map_err(Error::io(directory))?;
        wrapped.save(directory)?;
        Ok(Self::new(directory, masters, contents, wrapped))
    }

    /// Makes a ring with one key and no directory, for data that carries its [`Ring::wrapped`] form along. It is not to
    /// be changed.
    ///
    /// # Errors
    ///
    /// The master key fails.
    pub async fn unstored(masters: &Masters) -> Result<Arc<Self>, Error> {
        let entries = vec![Entry { id: 1, created_at: 0, secret: new_secret() }];
        let contents = Contents { has_plaintext: false, entries };
        let wrapped = masters.wrap(&contents.encode()).await?;
        Ok(Self::new(Path::new(""), masters, contents, wrapped))
    }

    /// The ring of a directory; `None` if it has none. Writes nothing.
    ///
    /// # Errors
    ///
    /// Its master key is not among `masters`, or both files are damaged.
    pub async fn load(directory: &Path, masters: &Masters) -> Result<Option<Arc<Self>>, Error> {
        let mut failure = None;
        for name in RING_FILES {
            let loaded = match Wrapped::read(&directory.join(name)) {
                Ok(None) => continue,
                Ok(Some(wrapped)) => Self::from_wrapped(directory, masters, wrapped).await,
                Err(error) => Err(error),
            };
            match loaded {
                Ok(ring) => return Ok(Some(ring)),
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        failure.map_or(Ok(None), Err)
    }

    /// Unwraps a ring that was kept elsewhere. Writes nothing, until a change is stored in `directory`.
    ///
    /// # Errors
    ///
    /// Its master key is not among `masters`, or it is not a ring.
    pub async fn from_wrapped(
        directory: &Path,
        masters: &Masters,
        wrapped: Wrapped,
    ) -> Result<Arc<Self>, Error> {
        let contents = Contents::decode(&masters.unwrap(&wrapped).await?).ok_or_else(|| Error::Damaged {
            path: directory.join(RING_FILES[0]),
            reason: "it does not hold data keys in a format that this release knows".to_owned(),
        })?;
        Ok(Self::new(directory, masters, contents, wrapped))
    }

    fn new(directory: &Path, masters: &Masters, contents: Contents, wrapped: Wrapped) -> Arc<Self> {
        let opens_plaintext = contents.has_plaintext;
        let mut state = State { contents, wrapped, keys: Vec::new() };
        state.add_keys();
        Arc::new(Self {
            directory: directory.to_owned(),
            masters: masters.clone(),
            opens_plaintext,
            state: RwLock::new(state),
            changing: futures_util::lock::Mutex::new(()),
        })
    }

    /// The master keys that it was loaded with.
    #[must_use]
    pub fn masters(&self) -> &Masters {
        &self.masters
    }

    /// The key to seal with.
    #[must_use]
    pub fn sealer(&self) -> Sealer {
        Sealer(Arc::clone(self.state.read().newest()))
    }

    /// Id of the key to seal with.
    #[must_use]
    pub fn current(&self) -> KeyId {
        self.state.read().newest().id()
    }

    /// Whether a [`Sealer`] from before the last rotation still exists.
    #[must_use]
    pub fn is_sealing_with_old_key(&self) -> bool {
        self.state.read().keys.iter().rev().skip(1).any(|key| Arc::strong_count(key) > 1)
    }

    /// Opens a value with the key that it names. One that is not sealed is returned as it is, but only if the ring was
    /// loaded while such values were left.
    ///
    /// # Errors
    ///
    /// No key of this ring has sealed the value with this context.
    pub fn open<'a>(&self, context: &[u8], value: &'a [u8]) -> Result<Cow<'a, [u8]>, OpenError> {
        let Some(id) = key_id(value) else {
            return if self.opens_plaintext { Ok(Cow::Borrowed(value)) } else { Err(OpenError::NotSealed) };
        };
        let state = self.state.read();
        let key = state.keys.iter().rev().find(|key| key.id() == id).ok_or(OpenError::UnknownKey(id))?;
        key.open(context, value).map(Cow::Owned)
    }

    /// What is stored now, without the secrets.
    #[must_use]
    pub fn listing(&self) -> Listing {
        let state = self.state.read();
        Listing {
            master: state.wrapped.master.clone(),
            has_plaintext: state.contents.has_plaintext,
            keys: state.contents.entries.iter().map(|entry| (entry.id, entry.created_at)).collect(),
        }
    }

    /// The ring as it is stored. Every change makes this another value.
    #[must_use]
    pub fn wrapped(&self) -> Wrapped {
        self.state.read().wrapped.clone()
    }

    /// The ring, wrapped by the first of other master keys.
    ///
    /// # Errors
    ///
    /// That master key fails.
    pub async fn wrap_for(&self, masters: &Masters) -> Result<Wrapped, Error> {
        let secret = self.state.read().contents.encode();
        masters.wrap(&secret).await
    }

    /// Adds a key, which seals from now on. `now` is in seconds since 1970.
    ///
    /// # Errors
    ///
    /// The ring is full, or the master key or a write fails. The former key then stays in use.
    pub async fn rotate(&self, now: u64) -> Result<(), Error> {
        let add = |contents: &mut Contents| {
            if contents.entries.len() >= KEYS_MAX {
                return Err(Error::Full(contents.entries.len()));
            }
            let id = contents.entries.last().map_or(1, |newest| newest.id + 1);
            contents.entries.push(Entry { id, created_at: now, secret: new_secret() });
            Ok(())
        };
        self.change(add).await
    }

    /// Destroys the keys before this one, and records that no plaintext is left. No stored value may still need them.
    ///
    /// # Errors
    ///
    /// The master key or a write fails.
    pub async fn retire_before(&self, id: KeyId) -> Result<(), Error> {
        let first_kept = id.min(self.current());
        let retire = |contents: &mut Contents| {
            contents.has_plaintext = false;
            contents.entries.retain(|entry| entry.id >= first_kept);
            Ok(())
        };
        self.change(retire).await
    }

    /// Stores the ring anew, wrapped by what is now the current master key.
    ///
    /// # Errors
    ///
    /// The master key or a write fails.
    pub async fn rewrap(&self) -> Result<(), Error> {
        self.change(|_| Ok(())).await
    }

    async fn change(&self, edit: impl FnOnce(&mut Contents) -> Result<(), Error>) -> Result<(), Error> {
        let _changing = self.changing.lock().await;
        let mut contents = self.state.read().contents.clone();
        edit(&mut contents)?;
        let wrapped = self.masters.wrap(&contents.encode()).await?;
        // Nothing is awaited from here on, so a caller that gives up cannot leave the files ahead of the memory.
        wrapped.save(&self.directory)?;
        let mut state = self.state.write();
        state.contents = contents;
        state.wrapped = wrapped;
        state.add_keys();
        Ok(())
    }
}

impl fmt::Debug for Ring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ring").field("directory", &self.directory).finish_non_exhaustive()
    }
}
