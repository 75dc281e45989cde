//! Disk maintenance: stops writes while the disk is full, flushes the state, and records the clock's anchor and
//! the ends of the logs.

use std::{
    collections::{BTreeMap, VecDeque},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use ids::ShardId;
use storage::{Directory, LogDb, StateDb};
use tokio::sync::watch;

use crate::{
    Clock, Group, Groups,
    clock::Anchor,
    group::leadership,
    mutants::{self, Mutant},
    raft::LogStore,
};

/// How often free disk space is checked and the clock's anchor written.
const WATCH_INTERVAL: Duration = Duration::from_millis(500);
/// Approximate bytes of flushed entries that are kept for followers that are behind, per shard and for all together.
/// Entries with chunks are so large that their number alone would keep a second copy of much of the state.
const SHARD_LOG_BYTES_KEPT: u64 = 128 << 20;
const NODE_LOG_BYTES_KEPT: u64 = 1 << 30;
const ANCHOR_FILE: &str = "clock";
const LOG_ENDS_FILE: &str = "log-ends";
const LOG_WINDOW_FILE: &str = "log-window";

/// The state that the disk's background tasks share.
#[derive(Clone)]
pub(crate) struct Watcher {
    pub(crate) path: PathBuf,
    pub(crate) free_bytes_min: u64,
    pub(crate) flush_interval: Duration,
    pub(crate) log_entries_kept: u64,
    pub(crate) log_bytes_kept: Option<u64>,
    pub(crate) groups: Groups,
    pub(crate) log: Arc<LogDb>,
    pub(crate) state: Arc<StateDb>,
}

impl Watcher {
    /// The number of this node among the members of its cluster.
    fn replica(&self) -> Option<usize> {
        let group = self.groups.values().next()?;
        group.members().into_keys().position(|node| node == group.node())
    }

    /// Why this directory must never be used again, even after a restart, if so.
    fn quarantine_reason(&self) -> Option<String> {
        self.groups.all_known().find_map(Group::quarantine_reason)
    }
}

pub(crate) fn read_anchor(path: &Path, clock: &dyn Clock) -> Option<Anchor> {
    let anchor = Anchor::from_line(&std::fs::read_to_string(path.join(ANCHOR_FILE)).ok()?)?;
    let (trusted, wall) = (anchor.trusted(clock), clock.wall());
    if trusted.0.abs_diff(wall.0) > 500_000 {
        let jump_ms = i128::from(wall.as_millis()) - i128::from(trusted.as_millis());
        tracing::warn!(%jump_ms, "wall clock jumped while the node was down; shard clocks follow gradually");
    }
    Some(anchor)
}

/// The last entry of each shard's log that is known to be durable, stored as text: a line `shard index` per shard,
/// and a checksum.
///
/// `RocksDB` takes a damaged record in its write-ahead log for the torn end that a power cut leaves, and drops
/// everything after it. Only a separate record can show that entries were lost this way.
struct LogEnds(BTreeMap<ShardId, u64>);

impl LogEnds {
    fn capture(groups: &Groups) -> Self {
        Self(groups.all_known().filter_map(|group| Some((group.shard(), group.durable_end()?))).collect())
    }

    fn to_text(&self) -> String {
        let lines: String = self.0.iter().map(|(shard, index)| format!("{} {index}\n", shard.0)).collect();
        format!("{lines}{:08x}\n", storage::row_checksum(0, b"", lines.as_bytes()))
    }

    fn from_text(text: &str) -> Option<Self> {
        let (lines, sum) = text.strip_suffix('\n')?.rsplit_once('\n')?;
        let lines = format!("{lines}\n");
        if u32::from_str_radix(sum, 16).ok()? != storage::row_checksum(0, b"", lines.as_bytes()) {
            return None;
        }
        let ends = lines.lines().map(|line| {
            let (shard, index) = line.split_once(' ')?;
            Some((ShardId(shard.parse().ok()?), index.parse().ok()?))
        });
        ends.collect::<Option<_>>().map(Self)
    }
}

/// The last entry that the log of a shard is known to have held.
pub(crate) fn known_log_end(path: &Path, shard: ShardId) -> Option<u64> {
    LogEnds::from_text(&std::fs::read_to_string(path.join(LOG_ENDS_FILE)).ok()?)?.0.get(&shard).copied()
}

/// Refuses a log that ends before an entry that it is known to have held. One whose end is unreadable passes: Raft
/// fails to start on it.
pub(crate) fn check_log_end(
    known: Option<u64>,
    shard: ShardId,
    log: &LogStore,
) -> Result<(), storage::Error> {
    let (Some(known), Ok(last)) = (known, log.last_index()) else { return Ok(()) };
    if last.is_none_or(|last| last < known) {
        let found = last.map_or_else(|| "is empty".to_owned(), |last| format!("ends with entry {last}"));
        return Err(storage::Error::Corrupt {
            place: format!("log of shard {shard}"),
            reason: format!("it {found}, but entry {known} was on disk before"),
        });
    }
    Ok(())
}

/// Stops writes while the disk is full or failing, records the clock's anchor and the ends of the logs, and
/// quarantines a directory that must never be used again.
pub(crate) async fn watch(watcher: Watcher, clock: Arc<dyn Clock>, stop: watch::Sender<Option<String>>) {
    let mut tick = tokio::time::interval(WATCH_INTERVAL);
    let mut quarantined = false;
    loop {
        tick.tick().await;
        if !quarantined && let Some(reason) = watcher.quarantine_reason() {
            match Directory::quarantine(&watcher.path, &reason) {
                Ok(()) => quarantined = true,
                Err(error) => {
                    tracing::error!(%error, reason, "cannot quarantine the data directory; retrying")
                }
            }
        }
        let path = watcher.path.clone();
        let line = Anchor::take(clock.as_ref()).to_line();
        let ends = LogEnds::capture(&watcher.groups).to_text();
        let free = tokio::task::spawn_blocking(move || {
            // A lost or torn file counts as absent.
            let _ = std::fs::write(path.join(ANCHOR_FILE), line);
            let _ = std::fs::write(path.join(LOG_ENDS_FILE), ends);
            storage::free_bytes(&path)
        });
        let reason = match free.await {
            Ok(Ok(free)) if free < watcher.free_bytes_min => Some(format!(
                "the disk of {} has {free} bytes free; writes resume above {}",
                watcher.path.display(),
                watcher.free_bytes_min
            )),
            Ok(Err(error)) => Some(format!("{}: {error}", watcher.path.display())),
            _ => watcher.log.failing().or_else(|| watcher.groups.values().find_map(Group::write_error)),
        };
        stop.send_if_modified(|before| {
            if *before == reason {
                return false;
            }
            match &reason {
                Some(reason) => {
                    tracing::error!(%reason, "stopped writes");
                    // A node that cannot write must not lead if another can.
                    let groups = watcher.groups.clone();
                    tokio::spawn(async move { leadership::transfer_all(&groups).await });
                }
                None => tracing::info!("resumed writes"),
            }
            *before = reason;
            true
        });
    }
}

/// Keeps the newest part of all logs for a standby: up to a number of bytes, in whatever shards they are.
struct LogWindow {
    bytes_kept: u64,
    path: PathBuf,
    /// Bytes written before this start of the node.
    before: u64,
    /// How many bytes had been written when the shards had applied these entries.
    samples: VecDeque<(u64, BTreeMap<ShardId, u64>)>,
}

impl LogWindow {
    /// Continues where the last start of the node ended. Without a readable file, the logs are kept for longer.
    fn open(bytes_kept: u64, path: PathBuf) -> Self {
        let samples = std::fs::read_to_string(&path).ok().and_then(|text| Self::parse(&text));
        let samples = samples.unwrap_or_default();
        let before = samples.back().map_or(0, |(written, _)| *written);
        Self { bytes_kept, path, before, samples }
    }

    /// Reads a line for each sample: the number of bytes, then `shard=index` for every shard.
    fn parse(text: &str) -> Option<VecDeque<(u64, BTreeMap<ShardId, u64>)>> {
        let line = |line: &str| {
            let mut words = line.split(' ');
            let written = words.next()?.parse().ok()?;
            let applied = words.map(|word| {
                let (shard, index) = word.split_once('=')?;
                Some((ShardId(shard.parse().ok()?), index.parse().ok()?))
            });
            Some((written, applied.collect::<Option<_>>()?))
        };
        text.lines().map(line).collect()
    }

    fn to_text(&self) -> String {
        let line = |(written, applied): &(u64, BTreeMap<ShardId, u64>)| {
            let shards: String = applied.iter().map(|(shard, index)| format!(" {shard}={index}")).collect();
            format!("{written}{shards}\n")
        };
        self.samples.iter().map(line).collect()
    }

    /// Records what is applied. Returns the entries up to which the logs may be purged, if there is something new.
    fn advance(&mut self, written: u64, applied: BTreeMap<ShardId, u64>) -> Option<BTreeMap<ShardId, u64>> {
        let written = self.before + written;
        // A few dozen samples are exact enough.
        if self.samples.back().is_some_and(|(last, _)| last + self.bytes_kept / 64 > written) {
            return None;
        }
        self.samples.push_back((written, applied));
        let mut purged = None;
        while self.samples.front().is_some_and(|(at, _)| at + self.bytes_kept < written) {
            purged = self.samples.pop_front().map(|(_, applied)| applied);
        }
        if let Err(error) = std::fs::write(&self.path, self.to_text()) {
            tracing::debug!(%error, "cannot record which part of the log is kept");
        }
        purged
    }
}

/// Flushes the state of all shards at once, then lets Raft purge each log up to what was applied before the flush.
pub(crate) async fn flush_loop(watcher: Watcher) {
    let mut window =
        watcher.log_bytes_kept.map(|bytes| LogWindow::open(bytes, watcher.path.join(LOG_WINDOW_FILE)));
    let mut tick = tokio::time::interval(Duration::from_secs(1));
    let (mut last, mut replica) = (tokio::time::Instant::now(), 0);
    loop {
        tick.tick().await;
        if last.elapsed() < watcher.flush_interval && watcher.state.unflushed_bytes() < storage::flush_bytes()
        {
            continue;
        }
        last = tokio::time::Instant::now();
        let captured: Vec<_> = watcher.groups.all_known().map(|group| (group, group.capture())).collect();
        let bytes_kept =
            SHARD_LOG_BYTES_KEPT.min(NODE_LOG_BYTES_KEPT / watcher.groups.hosted().count().max(1) as u64);
        let state = Arc::clone(&watcher.state);
        let number = watcher.replica().unwrap_or(replica);
        let is_new = std::mem::replace(&mut replica, number) != number;
        let flush = move || {
            if is_new {
                state.stagger_compactions(number)?;
            }
            if mutants::is_on(Mutant::PurgeTooFar) { Ok(()) } else { state.flush() }
        };
        match tokio::task::spawn_blocking(flush).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                tracing::warn!(%error, "cannot flush the state; keeping the log");
                continue;
            }
            Err(_) => continue,
        }
        let mut flushed = BTreeMap::new();
        for (group, captured) in captured {
            if let Some(id) = captured.applied.id {
                let kept = group.entries_within(watcher.log_entries_kept, bytes_kept);
                let upto = id.index().saturating_sub(kept);
                flushed.insert(group.shard(), upto);
                captured.flushed().await;
                // Raft itself purges only by the number of entries. If its snapshot is late, the next round catches up.
                if window.is_none() && kept < watcher.log_entries_kept && upto > 0 {
                    group.purge_log(upto).await;
                }
            }
        }
        let written = watcher.log.written_bytes();
        let purged = window.as_mut().and_then(|window| window.advance(written, flushed)).unwrap_or_default();
        for (shard, upto) in purged.into_iter().filter(|(_, upto)| *upto > 0) {
            if let Some(group) = watcher.groups.get(&shard) {
                group.purge_log(upto).await;
            }
        }
    }
}

/// Frees the disk space of removed rows. Apart from the flushes, which must not wait for its compactions.
pub(crate) async fn reclaim_loop(watcher: Watcher) {
    loop {
        tokio::time::sleep(watcher.flush_interval).await;
        let state = Arc::clone(&watcher.state);
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || state.reclaim()).await {
            tracing::warn!(%error, "cannot free the space of removed rows; retrying");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_are_kept_up_to_a_number_of_bytes_across_restarts() {
        let temp = tempfile::tempdir().unwrap();
        let open = || LogWindow::open(100, temp.path().join("window"));
        let at = |index| BTreeMap::from([(ShardId(0), index), (ShardId(3), 7)]);
        let mut window = open();
        assert_eq!(window.advance(40, at(4)), None);
        assert_eq!(window.advance(80, at(8)), None);
        assert_eq!(window.advance(80, at(9)), None, "nothing was written");
        let mut window = open();
        assert_eq!(window.advance(60, at(14)), None);
        assert_eq!(window.advance(120, at(20)), Some(at(8)));
        assert_eq!(window.advance(150, at(23)), None);
    }
}
