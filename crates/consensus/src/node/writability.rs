//! Stops writes before the disk is full and while storage fails, and finds out when only a restart resumes them.
//!
//! The log database is reopened after any error. The state cannot be, because its recent rows are only in memory. And
//! `RocksDB` clears no error of a flush or a compaction, other than a full disk once that has room for a memtable.

use std::time::Duration;

use storage::Directory;
use tokio::{sync::watch, time::Instant};

use super::{
    disk::Watcher,
    replicas::is_transient,
    stop::{Severity, Shortage, Stop},
};
use crate::{Group, group::leadership};

/// The shortest and the longest pause between two checks.
const PAUSE_MIN: Duration = Duration::from_millis(25);
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// No node uses up its disk faster than this, counting the flushes that its writes call for.
const BYTES_PER_MILLISECOND_MAX: u64 = 2 << 20;
/// The most that one compaction writes before it deletes its input.
const COMPACTION_BYTES_MAX: u64 = 256 << 20;
/// Limits the shares of a large reserve that are named below.
const MARGIN_BYTES_MAX: u64 = 64 << 20;
/// What a flush writes beside its rows.
const FLUSH_OVERHEAD_BYTES: u64 = 256 << 10;

/// How long the cause of an error has to be gone before a restart.
const RESTART_DELAY: Duration = Duration::from_secs(1);
/// That for a full disk, from which `RocksDB` tries to recover every five seconds.
const RESTART_DELAY_NO_SPACE: Duration = Duration::from_secs(12);
/// How long a node runs before it restarts itself a second time in a row.
const RESTART_INTERVAL: Duration = Duration::from_secs(20);
/// Exists from the decision to restart until the next start.
const RESTARTED_FILE: &str = "restarted";

/// The space on a disk, and what the databases will need of it without any further write. All in bytes.
#[derive(Debug, Clone, Copy)]
struct Space {
    free: u64,
    /// See [`crate::NodeOptions::free_bytes_min`].
    reserve: u64,
    unflushed_state: u64,
    unflushed_log: u64,
    tables: u64,
}

impl Space {
    fn measure(watcher: &Watcher) -> std::io::Result<Self> {
        // Before the free space, so that the bytes of a flush that ends meanwhile are not missed.
        let (unflushed_state, unflushed_log) =
            (watcher.state.unflushed_bytes(), watcher.log.unflushed_bytes());
        Ok(Self {
            free: storage::free_bytes(&watcher.path)?,
            reserve: watcher.free_bytes_min,
            unflushed_state,
            unflushed_log,
            tables: watcher.state.table_bytes() + watcher.log.table_bytes(),
        })
    }

    /// The free space below which nothing is written. What is left is enough for a restart.
    fn floor(&self) -> u64 {
        self.unflushed_state + self.unflushed_log + (self.reserve / 4).min(MARGIN_BYTES_MAX)
    }

    /// The free space that all writes need. To resume they need a little more, or they would stop again at once.
    fn needed(&self, is_stopped: bool) -> u64 {
        let margin = if is_stopped { (self.reserve / 16).min(MARGIN_BYTES_MAX) } else { 0 };
        let pending = self.unflushed_state + self.unflushed_log + self.tables.min(COMPACTION_BYTES_MAX);
        self.reserve.saturating_add(pending + margin)
    }

    fn shortage(&self, is_stopped: bool) -> Option<(Severity, Shortage)> {
        let severity = if self.free < self.floor() { Severity::Halted } else { Severity::Full };
        let can_flush = self.free > self.unflushed_state + FLUSH_OVERHEAD_BYTES;
        let shortage = if can_flush { Shortage::Relievable } else { Shortage::Exhausted };
        (self.free < self.needed(is_stopped)).then_some((severity, shortage))
    }

    /// A pause in which writes cannot get far into the reserve.
    fn pause(&self) -> Duration {
        let room = self.free.saturating_sub(self.needed(false));
        Duration::from_millis(room / BYTES_PER_MILLISECOND_MAX).clamp(PAUSE_MIN, PAUSE_MAX)
    }
}

/// The result of one check.
struct Check {
    stop: Option<Stop>,
    /// If an error has outlasted its cause, how long it gets to clear by itself.
    restart_delay: Option<Duration>,
    pause: Duration,
}

/// An error that stays until a restart, and how long to wait before that. `None` if the data is at fault.
fn lasting_error(watcher: &Watcher) -> Option<(String, Option<Duration>)> {
    if let Err(error) = watcher.state.check_writable() {
        let delay = if error.is_no_space() { RESTART_DELAY_NO_SPACE } else { RESTART_DELAY };
        return Some((error.to_string(), error.is_io().then_some(delay)));
    }
    let mut errors = watcher.groups.values().filter_map(Group::storage_error);
    errors.find(|error| is_transient(error)).map(|error| (error, Some(RESTART_DELAY)))
}

/// Blocks on the disk.
fn check(watcher: &Watcher, is_stopped: bool) -> Check {
    let halted = |reason| Stop { reason, severity: Severity::Halted, shortage: None };
    let path = watcher.path.display();
    let space = match Space::measure(watcher) {
        Ok(space) => space,
        Err(error) => {
            return Check {
                stop: Some(halted(format!("{path}: {error}"))),
                restart_delay: None,
                pause: PAUSE_MAX,
            };
        }
    };
    let (lasting, delay) = lasting_error(watcher).unzip();
    let can_restart =
        || space.free >= space.floor() && Directory::check_writable(&watcher.path.join("state")).is_ok();
    let restart_delay = delay.flatten().filter(|_| can_restart());
    let error = lasting
        .or_else(|| watcher.log.failing())
        .or_else(|| watcher.flush_error.lock().clone())
        .or_else(|| watcher.groups.values().find_map(Group::write_error));
    let stop = match space.shortage(is_stopped) {
        Some((severity, shortage)) => Some(Stop {
            reason: format!(
                "the disk of {path} has {} bytes free; writes resume above {}",
                space.free,
                space.needed(true)
            ),
            severity: if error.is_some() { Severity::Halted } else { severity },
            shortage: Some(shortage),
        }),
        None => error.map(halted),
    };
    Check { stop, restart_delay, pause: space.pause() }
}

/// Publishes why writes are stopped, for as long as the node runs.
pub(crate) async fn watch(watcher: Watcher, published: watch::Sender<Option<Stop>>) {
    let marker = watcher.path.join(RESTARTED_FILE);
    let has_restarted = std::fs::remove_file(&marker).is_ok();
    let earliest_restart = Instant::now() + if has_restarted { RESTART_INTERVAL } else { Duration::ZERO };
    let (mut severity, mut recoverable_since) = (None, None);
    loop {
        let (checked, is_stopped) = (watcher.clone(), severity.is_some());
        let Ok(Check { mut stop, restart_delay, pause }) =
            tokio::task::spawn_blocking(move || check(&checked, is_stopped)).await
        else {
            tokio::time::sleep(PAUSE_MAX).await;
            continue;
        };
        let now = Instant::now();
        recoverable_since = restart_delay.map(|_| recoverable_since.unwrap_or(now));
        if let (Some(stop), Some(since), Some(delay)) = (&mut stop, recoverable_since, restart_delay)
            && now >= earliest_restart.max(since + delay)
        {
            stop.severity = Severity::Stuck;
            // Without it, the next restart only comes sooner.
            let _ = std::fs::write(&marker, "");
        }
        let before = std::mem::replace(&mut severity, stop.as_ref().map(|stop| stop.severity));
        published.send_replace(stop.clone());
        match stop {
            _ if before == severity => {}
            Some(Stop { reason, severity, .. }) => {
                tracing::error!(%reason, ?severity, "stopped writes");
                // A node that cannot write must not lead if another can.
                let groups = watcher.groups.clone();
                tokio::spawn(async move { leadership::transfer_all(&groups).await });
            }
            None => tracing::info!("resumed writes"),
        }
        tokio::time::sleep(pause).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn space(free_mib: u64, unflushed_mib: u64, tables_mib: u64) -> Space {
        let (free, unflushed, tables) = (free_mib << 20, unflushed_mib << 20, tables_mib << 20);
        Space { free, reserve: 64 << 20, unflushed_state: unflushed, unflushed_log: unflushed, tables }
    }

    #[test]
    fn pending_flushes_and_a_compaction_leave_the_reserve_alone() {
        let full = Some((Severity::Full, Shortage::Relievable));
        assert_eq!(space(64, 0, 0).shortage(false), None);
        assert_eq!(space(120, 30, 0).shortage(false), full);
        assert_eq!(space(120, 0, 60).shortage(false), full);
        assert_eq!(space(320, 0, 1 << 20).shortage(false), None, "a large database is compacted in parts");
        assert_eq!(space(65, 0, 0).shortage(true), full, "writes would stop again at once");
    }

    #[test]
    fn the_last_of_the_reserve_is_kept_for_a_restart() {
        assert_eq!(space(70, 30, 0).shortage(true), Some((Severity::Halted, Shortage::Relievable)));
        assert_eq!(space(20, 30, 0).shortage(true), Some((Severity::Halted, Shortage::Exhausted)));
    }
}
