//! The archive of ended sessions, in a directory or an object store.
//!
//! A session is one file, `sessions/tenant=<name>/<last two digits of its id>/<id>.jsonl.gz`. Its name follows from
//! the session alone, so writing it again replaces it, and reading it needs no index. The comment in its gzip header
//! names the session's history. If a restored cluster gives the same id another history, that becomes
//! `<id>.2.jsonl.gz`, and so on. An encrypted file has the same name, and a header of its own.
//!
//! - **Invariant:** a file is never replaced by one with another history.

mod encryption;
mod file;

use std::{sync::Arc, time::Duration};

use futures_util::TryStreamExt as _;
use ids::{Digest, SessionId, Timestamp};
use keyring::Masters;
use object_store::{ObjectMeta, path::Path as Key};
use percent_encoding::percent_decode_str;

pub use self::file::{Reader, Writer};
use self::{encryption::Keys, file::read_head};
use crate::{Store, bucket::Bucket, with_root_cause};

const ROOT: &str = "sessions";
const TENANT: &str = "tenant=";
const EXTENSION: &str = ".jsonl.gz";

/// Why the archive cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The location cannot be used.
    #[error("cannot open the archive {location}: {reason}")]
    Open {
        /// The given location.
        location: String,
        /// What is wrong with it.
        reason: String,
    },
    /// A store operation failed. The library's error is no `source`: it quotes its causes, which would be repeated.
    #[error("archive: {}", with_root_cause(.0))]
    Store(object_store::Error),
    /// A store operation took too long.
    #[error("the archive did not answer within {0:?}")]
    Silent(Duration),
    /// A master key is missing, wrong or out of reach.
    #[error("{0}")]
    Key(String),
    /// A file does not have what was written.
    #[error("{path} in the archive is damaged: {reason}")]
    Damaged {
        /// The file.
        path: String,
        /// What is wrong with it.
        reason: String,
    },
}

/// A file of the archive, as a listing shows it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry {
    /// The tenant of the session.
    pub tenant: String,
    /// The session.
    pub id: SessionId,
    /// Which history of the session it is, counted from 1.
    pub version: u32,
    /// When the file was written, by the clock of the store.
    pub archived_at: Timestamp,
    /// Compressed size.
    pub bytes: u64,
}

/// An archive of sessions.
#[derive(Debug, Clone)]
pub struct Archive {
    bucket: Arc<Bucket>,
    location: String,
    keys: Arc<Keys>,
}

impl Archive {
    /// Opens `s3://bucket/prefix` as [`Store::open`] does, or a directory that exists.
    ///
    /// # Errors
    ///
    /// The location is invalid, or the directory is missing.
    pub async fn open(location: &str) -> Result<Self, Error> {
        check_directory(location).await?;
        let store = Store::open(location).map_err(|error| {
            let reason = match error {
                crate::Error::InvalidLocation { reason, .. } => {
                    format!("{reason}; expected a directory or s3://bucket/prefix")
                }
                crate::Error::Settings(reason) => reason,
                error => error.to_string(),
            };
            Error::Open { location: location.to_owned(), reason }
        })?;
        Ok(Self::in_store(&store, location))
    }

    pub(crate) fn in_store(store: &Store, location: &str) -> Self {
        Self { bucket: Arc::clone(&store.bucket), location: location.to_owned(), keys: Arc::default() }
    }

    /// Reads encrypted files with these master keys. If there are any, new files are encrypted under a new key, which
    /// is wrapped by the first, and for each recipient.
    #[must_use]
    pub fn with_keys(self, masters: Masters, recipients: Vec<Masters>) -> Self {
        Self { keys: Arc::new(Keys::new(masters, recipients)), ..self }
    }

    /// Checks that the directory is still there. Asks no object store.
    ///
    /// # Errors
    ///
    /// The directory is missing.
    pub async fn check(&self) -> Result<(), Error> {
        check_directory(&self.location).await
    }

    /// Begins to write a session. `head` is the digest of its last event, which stands for its whole history.
    ///
    /// # Errors
    ///
    /// A store operation or a master key fails.
    pub async fn create(&self, tenant: &str, id: SessionId, head: Digest) -> Result<Writer, Error> {
        let (head, mut version) = (head.to_string(), 1);
        let key = loop {
            let key = key(tenant, id, version);
            if read_head(self.bucket.objects(), &key).await?.is_none_or(|found| found == head.as_bytes()) {
                break key;
            }
            version += 1;
        };
        // Also if the file is there: its writer may have been killed before it was durable.
        Writer::new(Arc::clone(&self.bucket), key, &head, Arc::clone(&self.keys)).await
    }

    /// Begins to read the lines of a session, as `orchestra export` writes them; `None` if the archive does not have
    /// it. Of several histories, this is the one that was archived last.
    ///
    /// # Errors
    ///
    /// A store operation fails, or the file needs a master key that is not given.
    pub async fn get(&self, tenant: &str, id: SessionId) -> Result<Option<Reader>, Error> {
        let mut last = None;
        for version in 1..=u32::MAX {
            let Some(file) = Reader::open(self.bucket.objects(), key(tenant, id, version)).await? else {
                break;
            };
            last = Some(file);
        }
        if let Some(file) = &mut last {
            file.unlock(&self.keys).await?;
        }
        Ok(last)
    }

    /// The files of one tenant or of all, by tenant and id. Reads none of them.
    ///
    /// # Errors
    ///
    /// A store operation fails.
    pub async fn list(&self, tenant: Option<&str>) -> Result<Vec<Entry>, Error> {
        let prefix = tenant.map_or_else(|| Key::from(ROOT), tenant_key);
        let (mut listed, mut entries) = (self.bucket.objects().list(Some(&prefix)), Vec::new());
        while let Some(object) = listed.try_next().await.map_err(Error::Store)? {
            entries.extend(entry(&object));
        }
        entries.sort_unstable();
        Ok(entries)
    }
}

/// A missing directory is never created: it may be on a disk that is not mounted, and sessions would be removed for
/// files that nobody looks for.
async fn check_directory(location: &str) -> Result<(), Error> {
    let path = location.strip_prefix("file://").unwrap_or(location);
    if path.contains("://") {
        return Ok(());
    }
    let reason = match tokio::fs::metadata(path).await {
        Ok(found) if found.is_dir() => return Ok(()),
        Ok(_) => "it is not a directory".to_owned(),
        Err(error) => format!("{error}; mount or create the directory"),
    };
    Err(Error::Open { location: location.to_owned(), reason })
}

/// The library escapes slashes and the like in each part of a key.
fn tenant_key(tenant: &str) -> Key {
    Key::from(ROOT).join(format!("{TENANT}{tenant}"))
}

fn key(tenant: &str, id: SessionId, version: u32) -> Key {
    let id = id.to_string();
    let name = if version == 1 { format!("{id}{EXTENSION}") } else { format!("{id}.{version}{EXTENSION}") };
    // The last digits are random, so they spread the files over 1,296 directories.
    tenant_key(tenant).join(&id[id.len() - 2..]).join(name)
}

/// The inverse of [`key`]; `None` for other files.
fn entry(object: &ObjectMeta) -> Option<Entry> {
    let path = object.location.to_string();
    let tenant = percent_decode_str(path.split('/').nth(1)?).decode_utf8().ok()?;
    let name = object.location.filename()?.strip_suffix(EXTENSION)?;
    let (id, version) = name.split_once('.').unwrap_or((name, "1"));
    Some(Entry {
        tenant: tenant.strip_prefix(TENANT)?.to_owned(),
        id: id.parse().ok()?,
        version: version.parse().ok()?,
        archived_at: Timestamp(u64::try_from(object.last_modified.timestamp_micros()).unwrap_or(0)),
        bytes: object.size,
    })
}

#[cfg(test)]
mod tests {
    use ids::{RegionId, ShardId};

    use super::*;

    fn session() -> SessionId {
        SessionId::new(RegionId(1), ShardId(2), 3)
    }

    async fn put(archive: &Archive, tenant: &str, history: u8, text: &str) {
        let mut file = archive.create(tenant, session(), Digest([history; 32])).await.unwrap();
        file.write(text.as_bytes()).await.unwrap();
        file.finish().await.unwrap();
    }

    async fn get(archive: &Archive, tenant: &str) -> Result<Option<String>, Error> {
        let Some(mut file) = archive.get(tenant, session()).await? else { return Ok(None) };
        let mut text = Vec::new();
        while let Some(piece) = file.next_piece().await? {
            text.extend(piece);
        }
        Ok(Some(String::from_utf8(text).unwrap()))
    }

    fn new_master(directory: &std::path::Path, name: &str) -> (Masters, String) {
        let file = keyring::MasterFile::new(directory.join(name));
        let id = file.add_key().unwrap();
        (Masters::new(vec![Arc::new(file)]), id)
    }

    #[tokio::test]
    async fn encrypted_files_need_a_master_key_and_follow_plain_ones() {
        let temp = tempfile::tempdir().unwrap();
        let plain = Archive::open(temp.path().to_str().unwrap()).await.unwrap();
        let [(own, id), (recipient, _), (wrong, _)] =
            ["own", "recipient", "wrong"].map(|name| new_master(temp.path(), name));
        let archive = plain.clone().with_keys(own, vec![recipient.clone()]);
        put(&plain, "t", 1, "first").await;
        assert_eq!(get(&archive, "t").await.unwrap().unwrap(), "first");
        put(&archive, "t", 2, "second").await;
        put(&archive, "t", 2, "second").await;
        assert_eq!(plain.list(None).await.unwrap().len(), 2);

        let reader = |masters| plain.clone().with_keys(masters, Vec::new());
        assert_eq!(get(&reader(recipient), "t").await.unwrap().unwrap(), "second");
        for masters in [wrong, Masters::default()] {
            let error = get(&reader(masters), "t").await.unwrap_err();
            assert!(matches!(error, Error::Key(_)) && error.to_string().contains(&id), "{error}");
        }
    }

    #[tokio::test]
    async fn an_encrypted_file_that_is_changed_cut_or_moved_is_an_error() {
        let temp = tempfile::tempdir().unwrap();
        let archive = Archive::open(temp.path().to_str().unwrap()).await.unwrap();
        let archive = archive.with_keys(new_master(temp.path(), "master").0, Vec::new());
        put(&archive, "a", 1, "of a").await;
        put(&archive, "b", 1, "of b").await;
        let path = |tenant| temp.path().join(key(tenant, session(), 1).to_string());
        let file = std::fs::read(path("a")).unwrap();
        let mut wrong = vec![std::fs::read(path("b")).unwrap(), [file.as_slice(), &[0]].concat()];
        // The first line only chooses the version of a new file.
        for at in file.iter().position(|byte| *byte == b'\n').unwrap()..file.len() {
            let mut changed = file.clone();
            changed[at] ^= 1;
            wrong.extend([changed, file[..at].to_vec()]);
        }
        for (number, bytes) in wrong.iter().enumerate() {
            std::fs::write(path("a"), bytes).unwrap();
            assert!(get(&archive, "a").await.is_err(), "case {number}");
        }
    }

    #[tokio::test]
    async fn a_large_session_is_uploaded_in_parts_and_appears_only_when_it_is_complete() {
        let temp = tempfile::tempdir().unwrap();
        let archive = Archive::open(temp.path().to_str().unwrap()).await.unwrap();
        // Printable text that hardly compresses.
        let mut state = 1_u64;
        let next = |_| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            char::from(b' ' + state.to_be_bytes()[0] % 95)
        };
        let text: String = (0..7 << 20).map(next).collect();
        let encrypted = archive.clone().with_keys(new_master(temp.path(), "master").0, Vec::new());
        for (tenant, archive) in [("plain", archive), ("encrypted", encrypted)] {
            let mut file = archive.create(tenant, session(), Digest([1; 32])).await.unwrap();
            file.write(text.as_bytes()).await.unwrap();
            assert_eq!(get(&archive, tenant).await.unwrap(), None);
            file.finish().await.unwrap();
            assert!(archive.list(Some(tenant)).await.unwrap()[0].bytes > 5 << 20);
            assert!(
                get(&archive, tenant).await.unwrap().as_ref() == Some(&text),
                "{tenant}: the text differs"
            );
        }
    }

    #[tokio::test]
    async fn a_history_is_stored_once_and_never_replaced_by_another() {
        let temp = tempfile::tempdir().unwrap();
        let archive = Archive::open(temp.path().to_str().unwrap()).await.unwrap();
        for (history, text) in [(1, "first"), (1, "first"), (2, "second"), (1, "first"), (2, "second")] {
            put(&archive, "t", history, text).await;
        }
        let versions: Vec<u32> =
            archive.list(None).await.unwrap().iter().map(|entry| entry.version).collect();
        assert_eq!(versions, [1, 2]);
        assert_eq!(get(&archive, "t").await.unwrap().unwrap(), "second");
    }

    #[tokio::test]
    async fn tenants_stay_apart_whatever_their_names() {
        let temp = tempfile::tempdir().unwrap();
        let archive = Archive::open(temp.path().to_str().unwrap()).await.unwrap();
        let tenants = ["", "..", "a", "a/b", "a%2Fb", "ab", "Müller & Söhne #1"];
        for tenant in tenants {
            put(&archive, tenant, 1, tenant).await;
        }
        for tenant in tenants {
            assert_eq!(get(&archive, tenant).await.unwrap().unwrap(), tenant);
            let listed = archive.list(Some(tenant)).await.unwrap();
            assert_eq!(listed.iter().map(|entry| entry.tenant.as_str()).collect::<Vec<_>>(), [tenant]);
        }
        assert_eq!(get(&archive, "b").await.unwrap(), None);
    }

    #[tokio::test]
    async fn damaged_files_and_missing_directories_are_errors() {
        let temp = tempfile::tempdir().unwrap();
        let archive = Archive::open(temp.path().to_str().unwrap()).await.unwrap();
        put(&archive, "t", 1, "text").await;
        let path = temp.path().join(key("t", session(), 1).to_string());
        let file = std::fs::read(&path).unwrap();
        std::fs::write(&path, &file[..file.len() - 1]).unwrap();
        assert!(matches!(get(&archive, "t").await, Err(Error::Damaged { .. })));

        let missing = temp.path().join("unmounted");
        assert!(matches!(Archive::open(missing.to_str().unwrap()).await, Err(Error::Open { .. })));
        assert!(!missing.exists());
    }
}
