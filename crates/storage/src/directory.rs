//! The data directory of a node: its lock and its identity.

use std::{
    fs::{self, DirBuilder, File, OpenOptions, Permissions, TryLockError},
    io::{self, Write as _},
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
};

use ids::{NodeId, RegionId, ShardId};
use proto::envelope::{self, Kind};
use record::raft::NodeIdentity;

use crate::{Error, descriptors::check_spare_files};

/// Layout version of a data directory.
const LAYOUT: u32 = 1;
/// That of an encrypted one, which earlier releases would take for damaged. Newer layouts are rejected.
const LAYOUT_ENCRYPTED: u32 = 2;
const LAYOUT_FILE: &str = "LAYOUT";
pub(crate) const LOCK_FILE: &str = "LOCK";
const IDENTITY_FILE: &str = "identity";
/// Counts how often the directory was opened.
const STARTS_FILE: &str = "starts";
/// Exists for a moment, to try out the disk.
const PROBE_FILE: &str = "probe";
/// Exists until the node is a member of all shards.
const JOINING_FILE: &str = "joining";

/// Exists until a new directory has all the state that it begins with.
const INCOMPLETE_FILE: &str = "incomplete";
/// What an interrupted attempt to fill a directory may have left beside that.
const FILLED: [&str; 6] = ["state", "log", LOCK_FILE, IDENTITY_FILE, "identity.new", "LAYOUT.new"];

/// Exists in a quarantined directory, and contains the reason.
const QUARANTINED_FILE: &str = "condemned";

/// Followed by the number of a shard. Exists while its replica may lack votes or entries, and contains the reason.
const REPAIR_PREFIX: &str = "repair-";

/// Holds what earlier nodes in this directory have left. It says nothing about the present one.
pub(crate) const SET_ASIDE_DIRECTORY: &str = "set-aside";

/// Owner of a data directory, written once when the directory is created.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// Cluster id.
    pub cluster: u128,
    /// Node id.
    pub node: NodeId,
    /// Region of the node.
    pub region: RegionId,
    /// Number of shards in the cluster.
    pub shards: u16,
    /// Whether the node joined an existing cluster; otherwise it founded the cluster.
    pub joined: bool,
}

/// A data directory, locked for this process until it is dropped.
#[derive(Debug)]
pub struct Directory {
    path: PathBuf,
    identity: Identity,
    starts: u64,
    _lock: File,
}

impl Directory {
    /// Opens the directory, or creates it with `new` as its identity.
    ///
    /// The caller must check that an existing identity is the expected one.
    ///
    /// # Errors
    ///
    /// The directory is in use by another process, quarantined, foreign, written by a newer version, or
    /// cannot be read or written.
    pub fn open(path: &Path, new: &Identity) -> Result<Self, Error> {
        // First, so that a foreign directory keeps its permissions.
        let is_new = !path.exists() || Self::check_layout(path)?;
        make_private(path).map_err(Error::io(path))?;
        let lock = lock(path)?;
        let marker = path.join(QUARANTINED_FILE);
        match fs::read_to_string(&marker) {
            Ok(reason) => return Err(Error::Quarantined { path: path.to_owned(), reason }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(Error::io(&marker)(error)),
        }
        if is_new && path.join(INCOMPLETE_FILE).exists() {
            let reason = "a copy into it was interrupted: repeat that, or delete the directory".to_owned();
            return Err(Error::Foreign { path: path.to_owned(), reason });
        }
        let identity_path = path.join(IDENTITY_FILE);
        let identity = if identity_path.exists() {
            read_identity(&identity_path)?
        } else if is_new {
            if new.joined {
                write_synced(&path.join(JOINING_FILE), b"")?;
            }
            replace(&identity_path, &seal(new))?;
            new.clone()
        } else {
            let reason = "it has a layout file but no identity file".to_owned();
            return Err(Error::Foreign { path: path.to_owned(), reason });
        };
        if is_new {
            // This also completes a first start that was interrupted between writing the two files.
            replace(&path.join(LAYOUT_FILE), format!("{LAYOUT}\n").as_bytes())?;
            sync_directory(path)?;
        }
        let starts = count_start(&path.join(STARTS_FILE))?;
        sync_directory(path)?;
        Ok(Self { path: path.to_owned(), identity, starts, _lock: lock })
    }

    /// Quarantines a directory: no process opens it again.
    ///
    /// # Errors
    ///
    /// The write fails.
    pub fn quarantine(path: &Path, reason: &str) -> Result<(), Error> {
        write_synced(&path.join(QUARANTINED_FILE), reason.as_bytes())?;
        sync_directory(path)
    }

    /// Checks that the process has files to spare, and can write to the disk of a directory.
    ///
    /// # Errors
    ///
    /// It cannot.
    pub fn check_writable(path: &Path) -> Result<(), Error> {
        check_spare_files(path)?;
        let probe = path.join(PROBE_FILE);
        write_synced(&probe, b"probe")?;
        fs::remove_file(&probe).map_err(Error::io(&probe))
    }

    /// Begins to fill a new directory with state, which [`Directory::adopt`] completes. Removes what an interrupted
    /// attempt has left. Returns `false` if the directory holds anything else.
    ///
    /// # Errors
    ///
    /// A file cannot be written or removed.
    pub fn begin_filling(path: &Path) -> Result<bool, Error> {
        let marker = path.join(INCOMPLETE_FILE);
        let is_retry = is_incomplete(path) && !path.join(LAYOUT_FILE).exists();
        let entries = if path.exists() { Some(fs::read_dir(path).map_err(Error::io(path))?) } else { None };
        let mut leftovers = Vec::new();
        for entry in entries.into_iter().flatten() {
            let entry = entry.map_err(Error::io(path))?;
            let name = entry.file_name();
            if name == SET_ASIDE_DIRECTORY || (is_retry && name == INCOMPLETE_FILE) {
                continue;
            }
            if !is_retry || !FILLED.iter().any(|filled| name == *filled) {
                return Ok(false);
            }
            leftovers.push(entry);
        }
        for entry in leftovers {
            let left = entry.path();
            let is_directory = entry.file_type().map_err(Error::io(&left))?.is_dir();
            let removed = if is_directory { fs::remove_dir_all(&left) } else { fs::remove_file(&left) };
            removed.map_err(Error::io(&left))?;
        }
        make_private(path).map_err(Error::io(path))?;
        write_synced(&marker, b"")?;
        sync_directory(path)?;
        Ok(true)
    }

    /// Removes what an interrupted attempt to fill a directory has left, so that it is new again.
    ///
    /// # Errors
    ///
    /// A file cannot be written or removed.
    pub fn abandon_filling(path: &Path) -> Result<(), Error> {
        let marker = path.join(INCOMPLETE_FILE);
        if marker.exists() && !path.join(LAYOUT_FILE).exists() && Self::begin_filling(path)? {
            fs::remove_file(&marker).map_err(Error::io(&marker))?;
            sync_directory(path)?;
        }
        Ok(())
    }

    /// Turns a directory that already holds the databases into a data directory with this `identity`.
    ///
    /// # Errors
    ///
    /// It is already a data directory, or the write fails.
    pub fn adopt(path: &Path, identity: &Identity) -> Result<(), Error> {
        let (identity_path, layout_path) = (path.join(IDENTITY_FILE), path.join(LAYOUT_FILE));
        if layout_path.exists() || identity_path.exists() {
            let reason = "it is already the data directory of a node".to_owned();
            return Err(Error::Foreign { path: path.to_owned(), reason });
        }
        replace(&identity_path, &seal(identity))?;
        let layout = if keyring::Wrapped::is_in(&path.join("state")) { LAYOUT_ENCRYPTED } else { LAYOUT };
        replace(&layout_path, format!("{layout}\n").as_bytes())?;
        sync_directory(path)?;
        // The layout file shows that the directory is complete, so this one may be left behind.
        let _ = fs::remove_file(path.join(INCOMPLETE_FILE));
        Ok(())
    }

    /// Records that a directory is encrypted: after its ring is stored, and before any value is sealed.
    ///
    /// # Errors
    ///
    /// The write fails.
    pub fn mark_encrypted(path: &Path) -> Result<(), Error> {
        if Self::is_encrypted(path) {
            return Ok(());
        }
        replace(&path.join(LAYOUT_FILE), format!("{LAYOUT_ENCRYPTED}\n").as_bytes())?;
        sync_directory(path)
    }

    /// Whether a directory may hold sealed values.
    #[must_use]
    pub fn is_encrypted(path: &Path) -> bool {
        fs::read_to_string(path.join(LAYOUT_FILE))
            .is_ok_and(|text| text.trim().parse::<u32>() == Ok(LAYOUT_ENCRYPTED))
    }

    /// Whether the directory is new. One left by an interrupted first start counts as new.
    fn check_layout(path: &Path) -> Result<bool, Error> {
        let layout_path = path.join(LAYOUT_FILE);
        if !layout_path.exists() {
            if is_incomplete(path) {
                return Ok(true);
            }
            let known = [
                LOCK_FILE,
                IDENTITY_FILE,
                JOINING_FILE,
                STARTS_FILE,
                SET_ASIDE_DIRECTORY,
                "pid",
                "identity.new",
                "LAYOUT.new",
                "starts.new",
            ];
            for entry in fs::read_dir(path).map_err(Error::io(path))? {
                let name = entry.map_err(Error::io(path))?.file_name();
                if !known.iter().any(|known| name == *known) {
                    let reason = format!("it has no {LAYOUT_FILE} file, but contains {}", name.display());
                    return Err(Error::Foreign { path: path.to_owned(), reason });
                }
            }
            return Ok(true);
        }
        let text = fs::read_to_string(&layout_path).map_err(Error::io(&layout_path))?;
        let found = text.trim().parse().map_err(|_| Error::Foreign {
            path: path.to_owned(),
            reason: format!("its {LAYOUT_FILE} file does not contain a number"),
        })?;
        if found > LAYOUT_ENCRYPTED {
            return Err(Error::Newer { path: path.to_owned(), found, known: LAYOUT_ENCRYPTED });
        }
        Ok(false)
    }

    /// Whether a directory has no identity yet.
    ///
    /// # Errors
    ///
    /// The directory is foreign, written by a newer version, or cannot be read.
    pub fn is_new(path: &Path) -> Result<bool, Error> {
        if !path.exists() {
            return Ok(true);
        }
        Ok(Self::check_layout(path)? && !path.join(IDENTITY_FILE).exists())
    }

    /// The identity of a directory, if it has one. Takes no lock.
    ///
    /// # Errors
    ///
    /// It cannot be read.
    pub fn identity_at(path: &Path) -> Result<Option<Identity>, Error> {
        let file = path.join(IDENTITY_FILE);
        file.exists().then(|| read_identity(&file)).transpose()
    }

    /// Whether the node has yet to become a member of all shards.
    #[must_use]
    pub fn is_joining(&self) -> bool {
        self.path.join(JOINING_FILE).exists()
    }

    /// Records that the node is a member of all shards.
    ///
    /// # Errors
    ///
    /// The change cannot be written.
    pub fn finish_joining(&self) -> Result<(), Error> {
        let path = self.path.join(JOINING_FILE);
        fs::remove_file(&path).map_err(Error::io(&path))?;
        sync_directory(&self.path)
    }

    fn repair_path(&self, shard: ShardId) -> PathBuf {
        self.path.join(format!("{REPAIR_PREFIX}{}", shard.0))
    }

    /// Records that a replica may lack votes or entries that it has confirmed.
    ///
    /// # Errors
    ///
    /// The write fails.
    pub fn begin_repair(&self, shard: ShardId, reason: &str) -> Result<(), Error> {
        replace(&self.repair_path(shard), reason.as_bytes())?;
        sync_directory(&self.path)
    }

    /// The reason of a repair that has begun and not finished.
    ///
    /// # Errors
    ///
    /// The read fails.
    pub fn repair_reason(&self, shard: ShardId) -> Result<Option<String>, Error> {
        let path = self.repair_path(shard);
        match fs::read(&path) {
            Ok(reason) => Ok(Some(String::from_utf8_lossy(&reason).into_owned())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(Error::io(&path)(error)),
        }
    }

    /// Records that a replica is complete again. Safe to repeat.
    ///
    /// # Errors
    ///
    /// The change cannot be written.
    pub fn finish_repair(&self, shard: ShardId) -> Result<(), Error> {
        let path = self.repair_path(shard);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(Error::io(&path)(error)),
            _ => sync_directory(&self.path),
        }
    }

    /// How often the directory was opened, including this time.
    #[must_use]
    pub fn starts(&self) -> u64 {
        self.starts
    }

    /// Path of the directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Owner of the directory.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.identity
    }
}

/// Whether a directory has the marker of an attempt to fill it, and not somebody else's file of that name.
fn is_incomplete(path: &Path) -> bool {
    fs::symlink_metadata(path.join(INCOMPLETE_FILE)).is_ok_and(|found| found.is_file() && found.len() == 0)
}

/// Locks a data directory until the file is dropped.
pub(crate) fn lock(path: &Path) -> Result<File, Error> {
    let lock_path = path.join(LOCK_FILE);
    let lock = OpenOptions::new().create(true).truncate(false).write(true).open(&lock_path);
    let lock = lock.map_err(Error::io(&lock_path))?;
    match lock.try_lock() {
        Ok(()) => Ok(lock),
        Err(TryLockError::WouldBlock) => Err(Error::InUse(path.to_owned())),
        Err(TryLockError::Error(source)) => Err(Error::Io { path: lock_path, source }),
    }
}

fn seal(identity: &Identity) -> Vec<u8> {
    let message = NodeIdentity {
        cluster: identity.cluster.to_be_bytes().to_vec().into(),
        node: identity.node.0,
        region: identity.region.0.into(),
        shards: identity.shards.into(),
        joined: identity.joined,
    };
    envelope::seal(Kind::NodeIdentity, &message).to_vec()
}

fn read_identity(path: &Path) -> Result<Identity, Error> {
    let bytes = fs::read(path).map_err(Error::io(path))?;
    let corrupt = |reason: String| Error::corrupt(path.display().to_string(), reason);
    let message: NodeIdentity =
        envelope::unseal(Kind::NodeIdentity, &bytes).map_err(|error| corrupt(error.to_string()))?;
    let narrow =
        |number: u32| u16::try_from(number).map_err(|_| corrupt(format!("{number} is out of range")));
    Ok(Identity {
        cluster: message
            .cluster
            .as_ref()
            .try_into()
            .map(u128::from_be_bytes)
            .map_err(|_| corrupt("the cluster id is not 16 bytes long".to_owned()))?,
        node: NodeId(message.node),
        region: RegionId(narrow(message.region)?),
        shards: narrow(message.shards)?,
        joined: message.joined,
    })
}

/// Increments and returns the number of starts. The file is replaced atomically.
fn count_start(path: &Path) -> Result<u64, Error> {
    let before = match fs::read_to_string(path) {
        Ok(text) => text.trim().parse().map_err(|_| {
            Error::corrupt(path.display().to_string(), format!("{text:?} is not a start count"))
        })?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
        Err(error) => return Err(Error::io(path)(error)),
    };
    let starts = before + 1;
    replace(path, format!("{starts}\n").as_bytes())?;
    Ok(starts)
}

/// Replaces a file atomically: a crash leaves either the old content or the new.
pub(crate) fn replace(path: &Path, bytes: &[u8]) -> Result<(), Error> {
    let temporary = path.with_extension("new");
    write_synced(&temporary, bytes)?;
    fs::rename(&temporary, path).map_err(Error::io(path))
}

/// Creates a directory that only this user can access, or restricts an existing one.
pub(crate) fn make_private(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    if fs::metadata(path)?.mode() & 0o077 != 0 {
        fs::set_permissions(path, Permissions::from_mode(0o700))?;
    }
    Ok(())
}

fn write_synced(path: &Path, bytes: &[u8]) -> Result<(), Error> {
    let mut file = File::create(path).map_err(Error::io(path))?;
    file.write_all(bytes).and_then(|()| file.sync_all()).map_err(Error::io(path))
}

pub(crate) fn sync_directory(path: &Path) -> Result<(), Error> {
    File::open(path).and_then(|directory| directory.sync_all()).map_err(Error::io(path))
}
