//! What a node keeps when it leaves a cluster that cannot follow its owner, and begins anew in the same directory.
//!
//! | below `set-aside/` | contents |
//! |---|---|
//! | `saving/` | the orphans while they are written, a file per tenant |
//! | `marked` | the [`Rejoin`] once it is decided: the next start moves everything |
//! | `moved` | the same file from then on, until the node belongs to the new cluster |
//! | `NAME/data/` | the former data directory; only the latest one keeps its databases |
//! | `NAME/orphans/` | the orphans, until an operator deletes them |
//!
//! The data directory itself is never renamed, because it may be a mount point.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use ids::RegionId;

use crate::{
    Error,
    directory::{LOCK_FILE, SET_ASIDE_DIRECTORY, lock, make_private, replace, sync_directory},
};

const SAVING: &str = "saving";
const MARKED: &str = "marked";
const MOVED: &str = "moved";
const DATA: &str = "data";
const ORPHANS: &str = "orphans";
const DATABASES: [&str; 2] = ["log", "state"];
/// How many characters of a tenant's name appear in the name of its file.
const TENANT_CHARS_MAX: usize = 40;

/// The decision of a node to leave its cluster for a new copy of the same sessions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejoin {
    /// When it was made, in seconds since 1970.
    pub at: u64,
    /// The cluster that the node leaves.
    pub cluster: u128,
    /// The region of its sessions.
    pub region: RegionId,
    /// Whether this node has saved the orphans and makes the copy. The others join it.
    pub is_founder: bool,
    /// Peer addresses of the other nodes.
    pub members: Vec<String>,
}

impl Rejoin {
    fn to_text(&self) -> String {
        let Self { at, cluster, region, is_founder, members } = self;
        format!("{at} {cluster:032x} {} {is_founder} {}\n", region.0, members.join(" "))
    }

    fn parse(text: &str) -> Option<Self> {
        let mut words = text.split_whitespace();
        Some(Self {
            at: words.next()?.parse().ok()?,
            cluster: u128::from_str_radix(words.next()?, 16).ok()?,
            region: RegionId(words.next()?.parse().ok()?),
            is_founder: words.next()?.parse().ok()?,
            members: words.map(str::to_owned).collect(),
        })
    }
}

/// The part of a data directory that outlasts the node's cluster.
#[derive(Debug, Clone)]
pub struct SetAside {
    data: PathBuf,
    root: PathBuf,
}

impl SetAside {
    /// That of a data directory. Neither has to exist.
    #[must_use]
    pub fn new(data_directory: &Path) -> Self {
        Self { data: data_directory.to_owned(), root: data_directory.join(SET_ASIDE_DIRECTORY) }
    }

    /// An empty directory for the orphans. They count as saved once [`SetAside::mark`] has followed.
    ///
    /// # Errors
    ///
    /// It cannot be created.
    pub fn begin_saving(&self) -> Result<PathBuf, Error> {
        let saving = self.root.join(SAVING);
        remove_directory(&saving)?;
        make_private(&saving).map_err(Error::io(&saving))?;
        Ok(saving)
    }

    /// Records the decision, which the next start carries out. The files of the orphans must have been synced.
    ///
    /// # Errors
    ///
    /// The write fails.
    pub fn mark(&self, rejoin: &Rejoin) -> Result<(), Error> {
        make_private(&self.root).map_err(Error::io(&self.root))?;
        let saving = self.root.join(SAVING);
        // A node that is not the founder may have been it before, and have left an attempt unfinished.
        if rejoin.is_founder {
            sync_directory(&saving)?
        } else {
            remove_directory(&saving)?
        }
        sync_directory(&self.root)?;
        replace(&self.root.join(MARKED), rejoin.to_text().as_bytes())?;
        sync_directory(&self.root)?;
        sync_directory(&self.data)
    }

    /// Carries out a recorded decision, so that the data directory is new. Returns the decision until
    /// [`SetAside::finish`] is called. If this is interrupted, it can be repeated.
    ///
    /// # Errors
    ///
    /// The directory is in use, or a file cannot be read or moved.
    pub fn resume(&self) -> Result<Option<Rejoin>, Error> {
        if self.root.join(MARKED).exists() {
            let _lock = lock(&self.data)?;
            // Under the lock, because another process may have carried it out meanwhile.
            if let Some(rejoin) = self.read(MARKED)? {
                self.move_all(&self.root.join(format!("{:012}-{:032x}", rejoin.at, rejoin.cluster)))?;
                rename(&self.root.join(MARKED), &self.root.join(MOVED))?;
                sync_directory(&self.root)?;
            }
        }
        self.read(MOVED)
    }

    fn move_all(&self, target: &Path) -> Result<(), Error> {
        let (data, saving) = (target.join(DATA), self.root.join(SAVING));
        make_private(&data).map_err(Error::io(&data))?;
        if !entries(&saving)?.is_empty() {
            rename(&saving, &target.join(ORPHANS))?;
        }
        remove_directory(&saving)?;
        for path in entries(&self.data)? {
            let stays = |name: &&std::ffi::OsStr| *name == SET_ASIDE_DIRECTORY || *name == LOCK_FILE;
            if let Some(name) = path.file_name().filter(|name| !stays(name)) {
                rename(&path, &data.join(name))?;
            }
        }
        for older in entries(&self.root)?.iter().filter(|older| older.as_path() != target && older.is_dir()) {
            DATABASES.iter().try_for_each(|name| remove_directory(&older.join(DATA).join(name)))?;
        }
        // A copy begins only in a directory without any files.
        let lock_path = self.data.join(LOCK_FILE);
        fs::remove_file(&lock_path).map_err(Error::io(&lock_path))?;
        [data.as_path(), target, self.root.as_path(), self.data.as_path()]
            .into_iter()
            .try_for_each(sync_directory)
    }

    fn read(&self, name: &str) -> Result<Option<Rejoin>, Error> {
        let path = self.root.join(name);
        let corrupt = || Error::corrupt(path.display().to_string(), "it does not name a cluster to leave");
        match fs::read_to_string(&path) {
            Ok(text) => Rejoin::parse(&text).map(Some).ok_or_else(corrupt),
            Err(error) if is_absent(&error) => Ok(None),
            Err(error) => Err(Error::io(&path)(error)),
        }
    }

    /// Forgets the decision, once the node belongs to the new cluster.
    ///
    /// # Errors
    ///
    /// The change cannot be written.
    pub fn finish(&self) -> Result<(), Error> {
        let path = self.root.join(MOVED);
        match fs::remove_file(&path) {
            Ok(()) => sync_directory(&self.root),
            Err(error) if is_absent(&error) => Ok(()),
            Err(error) => Err(Error::io(&path)(error)),
        }
    }

    /// The directories with saved orphans, oldest first.
    ///
    /// # Errors
    ///
    /// They cannot be listed.
    pub fn orphans(&self) -> Result<Vec<PathBuf>, Error> {
        let all = entries(&self.root)?.into_iter().map(|path| path.join(ORPHANS));
        Ok(all.filter(|path| path.is_dir()).collect())
    }

    /// The files of this name in the former data directories, oldest first.
    ///
    /// # Errors
    ///
    /// They cannot be listed.
    pub fn former_files(&self, name: &str) -> Result<Vec<PathBuf>, Error> {
        let all = entries(&self.root)?.into_iter().map(|path| path.join(DATA).join(name));
        Ok(all.filter(|path| path.is_file()).collect())
    }

    /// The former data directories that still have their databases.
    ///
    /// # Errors
    ///
    /// They cannot be listed.
    pub fn former_data(&self) -> Result<Vec<PathBuf>, Error> {
        let all = entries(&self.root)?.into_iter().map(|path| path.join(DATA));
        Ok(all.filter(|path| DATABASES.iter().all(|name| path.join(name).is_dir())).collect())
    }
}

/// The file with a tenant's orphans in one of their directories. The hash tells apart names that look alike there.
#[must_use]
pub fn orphans_file(directory: &Path, tenant: &str) -> PathBuf {
    let readable: String =
        tenant.chars().filter(char::is_ascii_alphanumeric).take(TENANT_CHARS_MAX).collect();
    directory.join(format!("{readable}-{:032x}.jsonl", machine::hash(&[tenant])))
}

fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

/// The contents of a directory by name; none if it does not exist.
fn entries(directory: &Path) -> Result<Vec<PathBuf>, Error> {
    let listed = match fs::read_dir(directory) {
        Err(error) if is_absent(&error) => return Ok(Vec::new()),
        listed => listed.map_err(Error::io(directory))?,
    };
    let paths: io::Result<Vec<PathBuf>> = listed.map(|entry| entry.map(|entry| entry.path())).collect();
    let mut paths = paths.map_err(Error::io(directory))?;
    paths.sort();
    Ok(paths)
}

fn rename(from: &Path, to: &Path) -> Result<(), Error> {
    fs::rename(from, to).map_err(Error::io(from))
}

fn remove_directory(path: &Path) -> Result<(), Error> {
    match fs::remove_dir_all(path) {
        Err(error) if is_absent(&error) => Ok(()),
        removed => removed.map_err(Error::io(path)),
    }
}

#[cfg(test)]
mod tests {
    use ids::NodeId;

    use super::*;
    use crate::{Directory, Identity};

    /// Runs a node of a cluster in the directory, which saves an orphan and decides to leave.
    fn marked(path: &Path, cluster: u128) -> (Directory, Rejoin) {
        let identity = Identity { cluster, node: NodeId(1), region: RegionId(2), shards: 1, joined: false };
        let directory = Directory::open(path, &identity).unwrap();
        assert_eq!(directory.identity(), &identity);
        for name in DATABASES {
            fs::create_dir(path.join(name)).unwrap();
            fs::write(path.join(name).join("rows"), name).unwrap();
        }
        let set_aside = SetAside::new(path);
        fs::write(orphans_file(&set_aside.begin_saving().unwrap(), "a/b"), cluster.to_string()).unwrap();
        let members = vec!["b:1".to_owned(), "[::1]:2".to_owned()];
        let rejoin = Rejoin { at: 5, cluster, region: RegionId(2), is_founder: true, members };
        set_aside.mark(&rejoin).unwrap();
        (directory, rejoin)
    }

    #[test]
    fn an_interrupted_move_is_completed_and_a_running_node_is_left_alone() {
        let temp = tempfile::tempdir().unwrap();
        let (path, set_aside) = (temp.path(), SetAside::new(temp.path()));
        let (directory, rejoin) = marked(path, 7);
        assert!(matches!(set_aside.resume(), Err(Error::InUse(_))));
        drop(directory);

        let data = path.join(format!("set-aside/000000000005-{:032x}/data", 7));
        fs::create_dir_all(&data).unwrap();
        for name in ["LAYOUT", "log"] {
            fs::rename(path.join(name), data.join(name)).unwrap();
        }
        assert_eq!(set_aside.resume().unwrap().as_ref(), Some(&rejoin));
        assert!(DATABASES.iter().all(|name| data.join(name).join("rows").exists()));
        assert!(Directory::is_new(path).unwrap());

        // Neither a copy nor its repetition takes the place of what was set aside.
        assert!(Directory::begin_filling(path).unwrap());
        fs::write(path.join("state"), "half").unwrap();
        assert_eq!(set_aside.resume().unwrap(), Some(rejoin));
        Directory::abandon_filling(path).unwrap();
        assert_eq!(entries(path).unwrap(), [path.join("set-aside")]);
        assert_eq!(fs::read_to_string(data.join("state/rows")).unwrap(), "state");
        set_aside.finish().unwrap();
        assert_eq!(set_aside.resume().unwrap(), None);
    }

    #[test]
    fn all_orphans_are_kept_but_only_the_latest_databases() {
        let temp = tempfile::tempdir().unwrap();
        let set_aside = SetAside::new(temp.path());
        for cluster in [7, 8] {
            drop(marked(temp.path(), cluster));
            set_aside.resume().unwrap();
        }
        // This attempt never reaches its decision.
        fs::write(orphans_file(&set_aside.begin_saving().unwrap(), "a/b"), "9").unwrap();
        let kept = set_aside.orphans().unwrap().into_iter().map(|directory| {
            let has_state = directory.with_file_name(DATA).join("state").exists();
            assert!(!orphans_file(&directory, "ab").exists());
            (fs::read_to_string(orphans_file(&directory, "a/b")).unwrap(), has_state)
        });
        assert_eq!(kept.collect::<Vec<_>>(), [("7".to_owned(), false), ("8".to_owned(), true)]);
    }
}
