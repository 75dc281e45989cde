//! Backup store: a directory or an object store.

use std::{
    collections::{HashMap, HashSet},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use consensus::Throttle;
use futures_util::{Stream, TryStreamExt as _};
use object_store::{
    ObjectStore, ObjectStoreExt as _, WriteMultipart,
    aws::{AmazonS3Builder, Checksum},
    local::LocalFileSystem,
    path::Path as Key,
    prefix::PrefixStore,
};
use sha2::{Digest as _, Sha256};
use tokio::io::AsyncWriteExt as _;

use crate::{
    Error, Signature, SigningKey,
    bucket::{Bucket, is_locked, is_protected},
    layout::{self, BEGUN, MANIFEST},
    manifest::{FORMAT, File, Manifest},
    s3,
    upload::{self, Staged, Upload},
};

/// Age at which an unfinished backup counts as abandoned.
const ABANDONED_AFTER_SECONDS: i64 = 24 * 60 * 60;

/// A store of backups.
#[derive(Debug, Clone)]
pub struct Store {
    pub(crate) bucket: Arc<Bucket>,
    /// The directory, if the store is one on this machine.
    directory: Option<PathBuf>,
    transferred: Arc<AtomicU64>,
    /// Limits downloads.
    pace: Option<Arc<Throttle>>,
    /// Signs the manifests that are written.
    signing_key: Option<SigningKey>,
}

impl Store {
    /// Opens a store: a directory, which is created if missing, or `s3://bucket/prefix`.
    ///
    /// The credentials, endpoint and region of an object store come from the usual environment variables
    /// (`AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY`, `AWS_ENDPOINT`, `AWS_REGION`, `AWS_ALLOW_HTTP`).
    ///
    /// # Errors
    ///
    /// The location is invalid, or cannot be used.
    pub fn open(place: &str) -> Result<Self, Error> {
        let invalid = |reason: String| Error::InvalidLocation { url: place.to_owned(), reason };
        if let Some(rest) = place.strip_prefix("s3://") {
            let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
            if bucket.is_empty() {
                return Err(invalid("the bucket has no name".into()));
            }
            return Self::in_bucket(AmazonS3Builder::from_env(), bucket, prefix);
        }
        if place.contains("://") && !place.starts_with("file://") {
            return Err(invalid("unsupported URL scheme".into()));
        }
        let path = Path::new(place.strip_prefix("file://").unwrap_or(place));
        std::fs::create_dir_all(path).map_err(|error| invalid(error.to_string()))?;
        let local = LocalFileSystem::new_with_prefix(path).map_err(|error| invalid(error.to_string()))?;
        Ok(Self::new(Bucket::new(Arc::new(local.with_fsync(true)), None), Some(path.to_owned())))
    }

    pub(crate) fn in_bucket(settings: AmazonS3Builder, bucket: &str, prefix: &str) -> Result<Self, Error> {
        let open = |settings| -> Result<Arc<dyn ObjectStore>, Error> {
            Ok(Arc::new(PrefixStore::new(s3::open(settings, bucket).map_err(Error::Settings)?, prefix)))
        };
        let checked = open(settings.clone().with_checksum_algorithm(Checksum::SHA256))?;
        Ok(Self::new(Bucket::new(open(settings)?, Some(checked)), None))
    }

    fn new(bucket: Bucket, directory: Option<PathBuf>) -> Self {
        Self {
            bucket: Arc::new(bucket),
            directory,
            transferred: Arc::default(),
            pace: None,
            signing_key: None,
        }
    }

    /// Limits the rate at which files are downloaded.
    #[must_use]
    pub fn paced(self, pace: Throttle) -> Self {
        Self { pace: Some(Arc::new(pace)), ..self }
    }

    /// Signs the manifests of new backups, if there is a key.
    #[must_use]
    pub fn signing(self, signing_key: Option<SigningKey>) -> Self {
        Self { signing_key, ..self }
    }

    /// Writes an object and deletes it again, as making and pruning backups does, unless a lock keeps it.
    ///
    /// # Errors
    ///
    /// A store operation fails.
    pub async fn check_writable(&self) -> Result<(), Error> {
        // All nodes check at the same time.
        let path = format!("doctor-{:016x}", rand::random::<u64>());
        self.bucket.put(&Key::from(path.as_str()), vec![0_u8].into()).await?;
        match self.bucket.objects().delete(&Key::from(path)).await {
            Err(error) if !is_locked(&error) => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Number of bytes uploaded and downloaded so far.
    #[must_use]
    pub fn transferred_bytes(&self) -> u64 {
        self.transferred.load(Ordering::Relaxed)
    }

    /// Ids of all backups, complete or not, oldest first.
    pub(crate) async fn ids(&self) -> Result<Vec<String>, Error> {
        let listed = self.bucket.objects().list_with_delimiter(Some(&Key::from("backups"))).await?;
        let names = listed.common_prefixes.iter().filter_map(Key::filename);
        let mut ids: Vec<String> =
            names.filter(|name| layout::is_backup_id(name)).map(str::to_owned).collect();
        ids.sort();
        Ok(ids)
    }

    /// Manifests of all complete backups, oldest first.
    ///
    /// # Errors
    ///
    /// A store operation fails, or a manifest cannot be read.
    pub async fn manifests(&self) -> Result<Vec<Manifest>, Error> {
        let mut manifests = Vec::new();
        for id in self.ids().await? {
            match self.manifest(&id).await {
                Ok(manifest) => manifests.push(manifest),
                // An unfinished backup.
                Err(Error::NoBackup(_)) => {}
                Err(error) => return Err(error),
            }
        }
        manifests.sort_by(|a, b| a.id.cmp(&b.id));
        Ok(manifests)
    }

    /// Reads the manifest of a backup.
    ///
    /// # Errors
    ///
    /// No backup has this id, it was written by a newer version, or its manifest cannot be read.
    pub async fn manifest(&self, id: &str) -> Result<Manifest, Error> {
        let path = manifest_path(id);
        let read = match self.bucket.objects().get(&Key::from(path.as_str())).await {
            Ok(read) => read.bytes().await?,
            Err(object_store::Error::NotFound { .. }) => return Err(Error::NoBackup(id.to_owned())),
            Err(error) => return Err(error.into()),
        };
        let damaged = |error: serde_json::Error| Error::Damaged { path, reason: error.to_string() };
        let value: serde_json::Value = serde_json::from_slice(&read).map_err(damaged)?;
        let found =
            value["format"].as_u64().and_then(|format| u32::try_from(format).ok()).unwrap_or_default();
        if found > FORMAT {
            return Err(Error::Newer { id: id.to_owned(), found, known: FORMAT });
        }
        let signature = match value.get("signature") {
            None => Signature::Missing,
            // Otherwise a copy of an old manifest could pass for the newest.
            Some(_) if value["id"] != id => Signature::Invalid,
            Some(_) => Signature::of(&read),
        };
        let manifest: Manifest = serde_json::from_value(value)
            .map_err(|error| Error::Damaged { path: manifest_path(id), reason: error.to_string() })?;
        Ok(Manifest { signature, ..manifest })
    }

    /// Manifest of the newest complete backup of a [series](Manifest::series).
    ///
    /// # Errors
    ///
    /// A store operation fails, or the manifest cannot be read.
    pub async fn newest(&self, series: &str) -> Result<Option<Manifest>, Error> {
        let mut ids = self.ids().await?;
        while let Some(id) = ids.pop() {
            match self.manifest(&id).await {
                // An unfinished backup.
                Err(Error::NoBackup(_)) => {}
                Ok(manifest) if manifest.series() != series => {}
                found => return found.map(Some),
            }
        }
        Ok(None)
    }

    /// Checksums of the shared files that are named by a manifest and present in the store, by path and length.
    pub(crate) async fn known_files(&self) -> Result<HashMap<(String, u64), String>, Error> {
        let mut manifests = self.manifests().await?;
        if let Some(signer) = self.signing_key.as_ref().map(SigningKey::signer) {
            // Whoever can write to the store could otherwise get the checksum of a file of their own signed.
            manifests.retain(|manifest| manifest.signature.signer() == Some(&signer));
        }
        let files = manifests.into_iter().flat_map(|manifest| manifest.files).filter(|file| file.shared);
        let present = self.files().await?;
        let known = files.map(|file| ((file.path, file.bytes), file.sha256));
        Ok(known.filter(|(at, _)| present.contains(at)).collect())
    }

    /// Paths and lengths of all complete files where backups have theirs, without manifests and markers.
    pub(crate) async fn files(&self) -> Result<HashSet<(String, u64)>, Error> {
        let mut files = HashSet::new();
        for below in ["files", "backups"] {
            let mut listed = self.bucket.objects().list(Some(&Key::from(below)));
            while let Some(of) = listed.try_next().await? {
                if ![MANIFEST, BEGUN].contains(&of.location.filename().unwrap_or_default()) {
                    files.insert((of.location.to_string(), of.size));
                }
            }
        }
        Ok(files)
    }

    /// Marks a backup as being written: until [`Store::end`], no files are deleted.
    pub(crate) async fn begin(&self, id: &str) -> Result<(), Error> {
        self.bucket.put(&Key::from(begun_path(id)), Vec::new().into()).await?;
        Ok(())
    }

    pub(crate) async fn end(&self, id: &str) -> Result<(), Error> {
        self.delete(&begun_path(id)).await.map(drop)
    }

    /// The time of the store's newest manifest or marker by its own clock, in seconds since 1970; `None` while a backup
    /// is being written. Removes the markers of abandoned backups.
    pub(crate) async fn time_if_idle(&self) -> Result<Option<i64>, Error> {
        let (mut now, mut begun, mut finished) = (0, Vec::new(), HashSet::new());
        let mut listed = self.bucket.objects().list(Some(&Key::from("backups")));
        while let Some(of) = listed.try_next().await? {
            let (path, at) = (of.location.to_string(), of.last_modified.timestamp());
            if layout::is_in_backup(&path, BEGUN) {
                begun.push((path, at));
            } else if layout::is_in_backup(&path, MANIFEST) {
                finished.insert(path.replace(MANIFEST, BEGUN));
            } else {
                continue;
            }
            now = now.max(at);
        }
        // A lock may keep the marker of a backup that has its manifest, and the manifest protects the files.
        for (path, at) in begun.into_iter().filter(|(path, _)| !finished.contains(path)) {
            if now - at < ABANDONED_AFTER_SECONDS {
                return Ok(None);
            }
            self.delete(&path).await?;
        }
        Ok(Some(now))
    }

    /// Removes the temporary files of abandoned uploads to a directory, which no listing shows.
    ///
    /// An object store keeps the parts of an incomplete upload until a lifecycle rule of the bucket removes them. The
    /// client library cannot list them.
    pub(crate) async fn remove_staged(&self, now: i64) -> Result<(), Error> {
        match &self.directory {
            Some(directory) => upload::remove_staged(directory, now - ABANDONED_AFTER_SECONDS).await,
            None => Ok(()),
        }
    }

    pub(crate) async fn write_manifest(&self, manifest: &Manifest) -> Result<(), Error> {
        let path = manifest_path(&manifest.id);
        let mut text = serde_json::to_string_pretty(manifest)
            .map_err(|error| Error::Damaged { path: path.clone(), reason: error.to_string() })?;
        if let Some(key) = &self.signing_key {
            text = key.sign(&text);
        }
        self.bucket.put(&Key::from(path), text.into_bytes().into()).await?;
        Ok(())
    }

    /// Uploads a file, and returns its length and checksum. The file appears only when it is complete.
    pub(crate) async fn write(
        &self,
        path: &str,
        mut bytes: impl Stream<Item = Result<Bytes, Error>> + Unpin,
        pace: &Throttle,
    ) -> Result<(u64, String), Error> {
        let mut upload = match &self.directory {
            Some(directory) => Upload::File(Staged::create(directory, path).await?),
            None => {
                let upload = self.bucket.objects().put_multipart(&Key::from(path)).await?;
                Upload::Object(WriteMultipart::new(upload))
            }
        };
        match self.copy(&mut upload, &mut bytes, pace).await {
            Ok(copied) => upload.finish().await.map(|()| copied),
            Err(error) => {
                // The first error says more than a failed cleanup.
                let _ = upload.abort().await;
                Err(error)
            }
        }
    }

    /// The length and the checksum of a file, if the store has it with exactly these bytes.
    pub(crate) async fn find(
        &self,
        path: &str,
        bytes: impl Stream<Item = Result<Bytes, Error>> + Unpin,
    ) -> Result<Option<(u64, String)>, Error> {
        let Ok(stored) = self.bucket.objects().get(&Key::from(path)).await else { return Ok(None) };
        let stored = measure(stored.into_stream().map_err(Error::Store)).await?;
        Ok((stored == measure(bytes).await?).then_some(stored))
    }

    /// Copies a stream into an upload, and returns its length and checksum.
    async fn copy(
        &self,
        upload: &mut Upload,
        bytes: &mut (impl Stream<Item = Result<Bytes, Error>> + Unpin),
        pace: &Throttle,
    ) -> Result<(u64, String), Error> {
        let (mut length, mut sha256) = (0, Sha256::new());
        while let Some(part) = bytes.try_next().await? {
            length += part.len() as u64;
            self.transferred.fetch_add(part.len() as u64, Ordering::Relaxed);
            sha256.update(&part);
            // Throttled, because uploads share the disk and the network with client requests.
            pace.take(part.len()).await;
            upload.put(part).await?;
        }
        Ok((length, hex::encode(sha256.finalize())))
    }

    /// Downloads a file into a new local one, and verifies its checksum.
    pub(crate) async fn fetch(&self, file: &File, to: &Path) -> Result<(), Error> {
        let mut parts = self.bucket.objects().get(&Key::from(file.path.as_str())).await?.into_stream();
        let mut target = tokio::fs::File::create_new(to).await.map_err(Error::io(to.display()))?;
        let mut sha256 = Sha256::new();
        while let Some(part) = parts.try_next().await? {
            if let Some(pace) = &self.pace {
                pace.take(part.len()).await;
            }
            sha256.update(&part);
            self.transferred.fetch_add(part.len() as u64, Ordering::Relaxed);
            target.write_all(&part).await.map_err(Error::io(to.display()))?;
        }
        // Only this reports a failure of the last write; `sync_all` does not.
        target.flush().await.map_err(Error::io(to.display()))?;
        target.sync_all().await.map_err(Error::io(to.display()))?;
        check_sum(file, &sha256.finalize())
    }

    /// Downloads a small file into memory, and verifies its checksum.
    pub(crate) async fn read(&self, file: &File, bytes_max: u64) -> Result<Bytes, Error> {
        let found = self.bucket.objects().get(&Key::from(file.path.as_str())).await?;
        if found.meta.size > bytes_max {
            let reason = format!("it has {} bytes, expected {}", found.meta.size, file.bytes);
            return Err(Error::Damaged { path: file.path.clone(), reason });
        }
        let bytes = found.bytes().await?;
        check_sum(file, &Sha256::digest(&bytes))?;
        Ok(bytes)
    }

    pub(crate) async fn delete_manifest(&self, id: &str) -> Result<bool, Error> {
        self.delete(&manifest_path(id)).await
    }

    /// Returns whether the object is gone. The store may keep it until a retention has passed.
    pub(crate) async fn delete(&self, path: &str) -> Result<bool, Error> {
        match self.bucket.objects().delete(&Key::from(path)).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(true),
            Err(error) if is_protected(&error) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}

/// The length and the checksum of a stream.
async fn measure(
    mut bytes: impl Stream<Item = Result<Bytes, Error>> + Unpin,
) -> Result<(u64, String), Error> {
    let (mut length, mut sha256) = (0, Sha256::new());
    while let Some(part) = bytes.try_next().await? {
        length += part.len() as u64;
        sha256.update(&part);
    }
    Ok((length, hex::encode(sha256.finalize())))
}

fn check_sum(file: &File, sha256: &[u8]) -> Result<(), Error> {
    let found = hex::encode(sha256);
    if found != file.sha256 {
        let reason = format!("its SHA-256 is {found}, expected {}", file.sha256);
        return Err(Error::Damaged { path: file.path.clone(), reason });
    }
    Ok(())
}

fn manifest_path(id: &str) -> String {
    format!("backups/{id}/{MANIFEST}")
}

fn begun_path(id: &str) -> String {
    format!("backups/{id}/{BEGUN}")
}
