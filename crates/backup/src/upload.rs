//! Uploads of files to a store.

use std::{
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use object_store::WriteMultipart;
use tokio::{fs, io::AsyncWriteExt as _};

use crate::{Error, layout};

/// Number of bytes written to a file in a directory between two syncs.
///
/// A single sync at the end would delay other users of the disk, such as the log of a node.
const SYNC_BYTES: usize = 1 << 20;
/// Parts of an object that are uploaded concurrently.
const PARTS_AT_ONCE: usize = 4;

/// Separates the name of a temporary file from its random suffix.
const STAGED: char = '#';

/// An upload in progress. The file appears in the store only when it is complete.
pub(crate) enum Upload {
    /// To an object store.
    Object(WriteMultipart),
    /// To a directory on this machine.
    File(Staged),
}

impl Upload {
    pub(crate) async fn put(&mut self, part: Bytes) -> Result<(), Error> {
        match self {
            Self::Object(upload) => {
                upload.wait_for_capacity(PARTS_AT_ONCE).await?;
                upload.put(part);
                Ok(())
            }
            Self::File(staged) => staged.put(&part).await.map_err(Error::io(staged.to.display())),
        }
    }

    pub(crate) async fn finish(self) -> Result<(), Error> {
        match self {
            Self::Object(upload) => upload.finish().await.map(drop).map_err(Error::from),
            Self::File(staged) => {
                let to = staged.to.clone();
                staged.finish().await.map_err(Error::io(to.display()))
            }
        }
    }

    pub(crate) async fn abort(self) -> Result<(), Error> {
        match self {
            Self::Object(upload) => upload.abort().await.map_err(Error::from),
            Self::File(staged) => fs::remove_file(&staged.at).await.map_err(Error::io(staged.at.display())),
        }
    }
}

/// A temporary file beside its destination, renamed when it is complete.
pub(crate) struct Staged {
    file: fs::File,
    at: PathBuf,
    to: PathBuf,
    unsynced: usize,
}

impl Staged {
    /// Creates a temporary file for `path` below an existing directory.
    pub(crate) async fn create(directory: &Path, path: &str) -> Result<Self, Error> {
        let to = directory.join(path);
        let created = async {
            let below = to.parent().unwrap_or(directory);
            fs::create_dir_all(below).await?;
            // Sync all directories that may be new, up to the store's own.
            for made in below.ancestors().take_while(|made| made.starts_with(directory)) {
                fs::File::open(made).await?.sync_all().await?;
            }
            // The suffix marks the file as temporary. Its random number separates concurrent writers of the same
            // file.
            let at = PathBuf::from(format!("{}{STAGED}{}", to.display(), rand::random::<u32>()));
            let file = fs::File::create_new(&at).await?;
            io::Result::Ok(Self { file, at, to: to.clone(), unsynced: 0 })
        };
        created.await.map_err(Error::io(to.display()))
    }

    async fn put(&mut self, part: &[u8]) -> io::Result<()> {
        self.file.write_all(part).await?;
        self.unsynced += part.len();
        if self.unsynced >= SYNC_BYTES {
            self.unsynced = 0;
            self.file.flush().await?;
            self.file.sync_data().await?;
        }
        Ok(())
    }

    async fn finish(mut self) -> io::Result<()> {
        let published = self.publish().await;
        if published.is_err() {
            // The first error says more than a failed cleanup.
            let _ = fs::remove_file(&self.at).await;
        }
        published
    }

    async fn publish(&mut self) -> io::Result<()> {
        self.file.flush().await?;
        self.file.sync_all().await?;
        fs::rename(&self.at, &self.to).await?;
        match self.to.parent() {
            Some(below) => fs::File::open(below).await?.sync_all().await,
            None => Ok(()),
        }
    }
}

/// Removes temporary files that were last written before a given time, in seconds since 1970.
pub(crate) async fn remove_staged(directory: &Path, before: i64) -> Result<(), Error> {
    let mut below: Vec<PathBuf> = ["files", "backups"].map(|name| directory.join(name)).into();
    while let Some(path) = below.pop() {
        match remove_staged_in(directory, &path, before, &mut below).await {
            // Nothing was ever written there, or another process has cleaned it up.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            removed => removed.map_err(Error::io(path.display()))?,
        }
    }
    Ok(())
}

async fn remove_staged_in(
    store: &Path,
    path: &Path,
    before: i64,
    below: &mut Vec<PathBuf>,
) -> io::Result<()> {
    let mut entries = fs::read_dir(path).await?;
    while let Some(entry) = entries.next_entry().await? {
        let path = entry.path();
        let is_staged = path.strip_prefix(store).ok().and_then(Path::to_str).is_some_and(layout::is_staged);
        if entry.file_type().await?.is_dir() {
            below.push(path);
        } else if is_staged && entry.metadata().await?.mtime() < before {
            fs::remove_file(path).await?;
        }
    }
    Ok(())
}
