//! Enforces `[capacity]`: whether there is room for another session.

use std::{
    num::{NonZeroU32, NonZeroU64},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use api::{ApiError, error};
use consensus::Node;
use engine::{FILES, FileLimit};
use ids::{SessionId, StepId};
use machine::{Key, Read, SessionLimits};
use parking_lot::Mutex;
use tokio::time::Instant;
use workflow::payload::Payload;

/// Cache lifetimes of the session count and of the measured disk usage. Sessions admitted meanwhile are added.
const COUNT_TTL: Duration = Duration::from_secs(1);
const DISK_TTL: Duration = Duration::from_secs(10);
/// Cache lifetime of the age of the oldest session.
const AGE_TTL: Duration = Duration::from_secs(10);
/// Retry delay for refused requests.
const RETRY_AFTER_MS: u64 = 1_000;
/// Rows per scan.
const PAGE: usize = 1_024;
const MIB: u64 = 1 << 20;
const MINUTE_MS: u64 = 60_000;

/// The limits of a node. Each is unlimited if not set.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// Sessions in the cluster that have not ended.
    pub sessions: Option<NonZeroU32>,
    /// Duration of a session.
    pub minutes: Option<NonZeroU32>,
    /// Memory of the process.
    pub memory_mib: Option<NonZeroU64>,
    /// Size of the data directory.
    pub disk_mib: Option<NonZeroU64>,
}

/// Capacity limits, with cached measurements.
#[derive(Debug)]
pub struct Capacity {
    limits: Options,
    data: PathBuf,
    sessions: Mutex<Option<(Instant, u64)>>,
    disk: Mutex<Option<(Instant, u64)>>,
    minutes: Mutex<Option<(Instant, u64)>>,
    files: Arc<FileLimit>,
}

/// Usage of one limited resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usage {
    /// Name of the resource, as in error messages.
    pub name: &'static str,
    /// The amount in use.
    pub used: u64,
    /// The amount at which new sessions are refused, or the most that a single session may have.
    pub limit: u64,
}

impl Capacity {
    /// Limits for the node with this data directory. The engines share the limit on `files`.
    pub fn new(limits: &Options, files: Arc<FileLimit>, data: &Path) -> Self {
        let (sessions, disk, minutes) = (Mutex::default(), Mutex::default(), Mutex::default());
        Self { limits: limits.clone(), data: data.to_owned(), sessions, disk, minutes, files }
    }

    /// Checks the files in the input of a new session.
    ///
    /// # Errors
    ///
    /// There are too many.
    pub(crate) fn check_files(&self, input: &Payload) -> Result<(), ApiError> {
        let Some(files) = input.list_len(FILES) else { return Ok(()) };
        let refused =
            |detail: String| ApiError::new(error::CAPACITY_EXCEEDED, format!("input.{FILES}: {detail}"));
        self.files.check(files).map_err(refused)
    }

    /// Reserves room for another session.
    ///
    /// # Errors
    ///
    /// A limit is reached.
    pub(crate) fn admit(&self, node: &Node) -> Result<(), ApiError> {
        if let Some(full) = self.shared_usage(node).into_iter().find(|usage| usage.used >= usage.limit) {
            let Usage { name, used, limit } = full;
            let detail = format!("{used} {name}; the limit in [capacity] is {limit}");
            let retry_after_ms = Some(RETRY_AFTER_MS);
            return Err(ApiError { code: error::CAPACITY_EXCEEDED, detail, retry_after_ms });
        }
        if let Some((_, sessions)) = self.sessions.lock().as_mut() {
            *sessions += 1;
        }
        Ok(())
    }

    /// Caps the limits of an imported or forked session, whose original may have been allowed more.
    pub(crate) fn capped(&self, mut limits: SessionLimits) -> SessionLimits {
        if let Some(minutes) = self.limits.minutes {
            let longest = u64::from(minutes.get()) * MINUTE_MS;
            let original = Some(limits.duration_ms).filter(|original| *original > 0);
            limits.duration_ms = original.map_or(longest, |original| original.min(longest));
        }
        limits
    }

    /// Applies the maximum duration to the limits of a new session, which may ask for less.
    ///
    /// # Errors
    ///
    /// The session asks for more than the maximum.
    pub(crate) fn bounded(&self, mut limits: SessionLimits) -> Result<SessionLimits, ApiError> {
        let Some(minutes) = self.limits.minutes else { return Ok(limits) };
        let longest = u64::from(minutes.get()) * MINUTE_MS;
        match limits.duration_ms {
            0 => limits.duration_ms = longest,
            requested if requested > longest => {
                let detail = format!(
                    "the session requests {requested} ms; the limit in [capacity] is {minutes} minutes"
                );
                return Err(ApiError::new(error::CAPACITY_EXCEEDED, detail));
            }
            _ => {}
        }
        Ok(limits)
    }

    /// Current usage of every limited resource.
    pub(crate) fn usage(&self, node: &Node) -> Vec<Usage> {
        let minutes = self.limits.minutes.map(|limit| {
            let used = cached(&self.minutes, AGE_TTL, || oldest_age(node).as_secs() / 60);
            Usage { name: "minutes of the oldest session", used, limit: limit.get().into() }
        });
        let files = self.files.usage().map(|(used, limit)| Usage { name: "files in a session", used, limit });
        self.shared_usage(node).into_iter().chain(minutes).chain(files).collect()
    }

    /// Usage of the resources that all sessions share. Only these can leave no room for another one.
    fn shared_usage(&self, node: &Node) -> Vec<Usage> {
        let Options { sessions, memory_mib, disk_mib, .. } = &self.limits;
        let sessions = sessions.map(|limit| {
            let limit = u64::from(limit.get());
            let used = cached(&self.sessions, COUNT_TTL, || count_sessions(node, limit));
            Usage { name: "sessions that have not ended", used, limit }
        });
        let memory = memory_mib.and_then(|limit| {
            let used = memory_bytes()? / MIB;
            Some(Usage { name: "MiB of memory", used, limit: limit.get() })
        });
        let disk = disk_mib.map(|limit| {
            let used = cached(&self.disk, DISK_TTL, || bytes_below(&self.data)) / MIB;
            Usage { name: "MiB on the disk", used, limit: limit.get() }
        });
        sessions.into_iter().chain(memory).chain(disk).collect()
    }
}

/// Resident memory of the process in bytes, if the system reports it.
pub fn memory_bytes() -> Option<u64> {
    let statm = procfs::process::Process::myself().ok()?.statm().ok()?;
    Some(statm.resident * procfs::page_size())
}

/// Returns the cached value, or measures again if it is too old.
fn cached(cache: &Mutex<Option<(Instant, u64)>>, ttl: Duration, measure: impl FnOnce() -> u64) -> u64 {
    let mut cache = cache.lock();
    match *cache {
        Some((at, value)) if at.elapsed() < ttl => value,
        _ => {
            let value = measure();
            *cache = Some((Instant::now(), value));
            value
        }
    }
}

/// Counts the sessions that have not ended, up to `limit`: those with pending steps, and those that have not begun.
/// This node has a replica of every shard.
fn count_sessions(node: &Node, limit: u64) -> u64 {
    let pending = |id| Key::Pending(id, StepId::default());
    let after_pending = Key::Listener(SessionId::default(), String::new(), StepId::default());
    let after_queued = Key::Lock(String::new(), String::new());
    let mut count = 0;
    for group in node.groups().values() {
        let view = group.view();
        count += count_rows(&view, pending, &after_pending, limit.saturating_sub(count));
        count += count_rows(&view, Key::Queued, &after_queued, limit.saturating_sub(count));
    }
    count.min(limit)
}

/// For how long the oldest session with pending steps has run. Ids begin with the time, unless clients choose them, so
/// the first page of each shard is enough.
fn oldest_age(node: &Node) -> Duration {
    let first = Key::Pending(SessionId::default(), StepId::default());
    let end = Key::Listener(SessionId::default(), String::new(), StepId::default());
    let now = node.clock().wall();
    let mut began_at = now;
    for group in node.groups().values() {
        let view = group.view();
        for (key, _) in view.scan(&first, &end, PAGE) {
            let Key::Pending(session, _) = key else { continue };
            began_at = view.session(session).map_or(began_at, |row| row.began_at().min(began_at));
        }
    }
    now.since(began_at)
}

/// Counts the sessions that have rows in a table, up to about `limit`.
fn count_rows(view: &impl Read, first: impl Fn(SessionId) -> Key, end: &Key, limit: u64) -> u64 {
    let (mut count, mut next) = (0, SessionId::default());
    while count < limit {
        let rows = view.scan(&first(next), end, PAGE);
        let is_last = rows.len() < PAGE;
        for (key, _) in rows {
            let (Key::Pending(session, _) | Key::Queued(session)) = key else { continue };
            if session >= next {
                count += 1;
                next = session.successor();
            }
        }
        if is_last {
            break;
        }
    }
    count
}

/// Total size of all files below a directory, in bytes. Skips files that are removed meanwhile.
fn bytes_below(directory: &Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(directory) else { return 0 };
    let bytes = |entry: std::fs::DirEntry| match entry.metadata() {
        // The copy of a backup would double the usage, and starts would be refused during every verification.
        Ok(_) if entry.file_name() == crate::backups::SCRATCH_DIRECTORY => 0,
        Ok(of) if of.is_dir() => bytes_below(&entry.path()),
        Ok(of) => of.len(),
        Err(_) => 0,
    };
    entries.flatten().map(bytes).sum()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic fails the test")]

    use super::*;

    #[test]
    fn capacity_limits_the_duration_of_sessions() {
        let limits = Options { minutes: NonZeroU32::new(2), ..Options::default() };
        let capacity = Capacity::new(&limits, Arc::default(), Path::new("."));
        let of = |duration_ms| capacity.bounded(SessionLimits { duration_ms, ..SessionLimits::default() });
        assert_eq!(of(0).unwrap().duration_ms, 120_000);
        assert_eq!(of(5_000).unwrap().duration_ms, 5_000);
        let refused = of(120_001).unwrap_err();
        assert_eq!((refused.code.name, refused.retry_after_ms), ("capacity_exceeded", None));
        let capped = |capacity: &Capacity, duration_ms| {
            capacity.capped(SessionLimits { duration_ms, ..SessionLimits::default() }).duration_ms
        };
        assert_eq!([0, 5_000, 120_001].map(|ms| capped(&capacity, ms)), [120_000, 5_000, 120_000]);
        let unlimited = Capacity::new(&Options::default(), Arc::default(), Path::new("."));
        assert_eq!([0, 120_001].map(|ms| capped(&unlimited, ms)), [0, 120_001]);
        assert_eq!(unlimited.bounded(SessionLimits::default()).unwrap().duration_ms, 0);
    }

    #[test]
    fn disk_usage_includes_subdirectories() {
        let temp = tempfile::tempdir().unwrap();
        std::fs::create_dir(temp.path().join("below")).unwrap();
        std::fs::write(temp.path().join("a"), [0; 1_000]).unwrap();
        std::fs::write(temp.path().join("below/b"), [0; 500]).unwrap();
        assert_eq!(bytes_below(temp.path()), 1_500);
    }
}
