//! Replaces a data key when it is due, moves all values to the newest one, and destroys the others.
//!
//! Plaintext is treated like a key that is older than all.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, mpsc},
    time::Duration,
};

use backon::{BackoffBuilder as _, ExponentialBuilder};
use keyring::{KeyId, Ring};
use storage::{LogDb, LogOptions, Pace, Rewrite, StateDb, Work};

use super::{Keys, Options, Progress, seconds};
use crate::{Clock, backup::OPTIONS};

/// How often the age of the key is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The pause doubles up to this while attempts fail, because each may read all values.
const PAUSE_MAX: Duration = Duration::from_secs(3_600);
/// Pause while a reader or a writer has to finish.
const WAIT: Duration = Duration::from_millis(100);
/// How many times faster values are read than rewritten.
const READ_FACTOR: u64 = 8;
/// How many times faster tables are compacted than values are rewritten.
const COMPACT_FACTOR: u64 = 2;
/// How often values are rewritten in one attempt. Those of a snapshot that is being received have to wait for it.
const ROUNDS_MAX: usize = 3;
/// Options for the log of a directory that was set aside.
const LOG: LogOptions = LogOptions { tail_bytes: 1 << 20, queue_len: 64, batch_bytes: 1 << 20, sync: true };

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Storage(#[from] storage::Error),
    #[error(transparent)]
    Keys(#[from] keyring::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("rewriting the state needs {} MiB of free disk space, but there are {}", .needed >> 20, .free >> 20)]
    NoRoom { needed: u64, free: u64 },
    #[error("{0} values could not be rewritten yet")]
    Left(u64),
}

/// The task of an encrypted node. Aborting it interrupts its work.
#[derive(Clone)]
pub(crate) struct Rewriter {
    pub(crate) keys: Arc<Keys>,
    pub(crate) options: Options,
    pub(crate) path: PathBuf,
    pub(crate) free_bytes_min: u64,
    pub(crate) state: Arc<StateDb>,
    pub(crate) log: Arc<LogDb>,
    pub(crate) clock: Arc<dyn Clock>,
}

impl Rewriter {
    pub(crate) async fn run(self) {
        let interval = self.options.rotate_every.map_or(CHECK_INTERVAL, |every| every.min(CHECK_INTERVAL));
        let backoff = ExponentialBuilder::new()
            .with_min_delay(2 * interval)
            .with_max_delay(PAUSE_MAX)
            .without_max_times();
        let mut pauses = backoff.build();
        loop {
            let problem = self.attempt().await;
            *self.keys.progress.lock() = Progress { values: None, problem: problem.clone() };
            let pause = if let Some(problem) = problem {
                tracing::warn!(problem, "cannot move all values to a new data key; retrying");
                pauses.next().unwrap_or(PAUSE_MAX)
            } else {
                pauses = backoff.build();
                interval
            };
            let _ = tokio::time::timeout(pause, self.keys.rotated.notified()).await;
        }
    }

    /// Does all that is due. Returns the first problem.
    async fn attempt(&self) -> Option<String> {
        let mut problems = Vec::new();
        if let Err(error) = self.rotate_if_due().await {
            // Going on makes room in a ring that is full.
            problems.push(error.to_string());
        }
        if let Err(error) = self.retire_old_keys(None, &self.keys.ring).await {
            problems.push(error.to_string());
        }
        for (path, ring) in &self.keys.former {
            if let Err(error) = self.retire_old_keys(Some(path.clone()), ring).await {
                problems.push(format!("{}: {error}", path.display()));
            }
        }
        problems.into_iter().next()
    }

    async fn rotate_if_due(&self) -> Result<(), keyring::Error> {
        let created_at = self.keys.ring.listing().keys.last().map_or(0, |(_, at)| *at);
        let age = Duration::from_secs(seconds(self.clock.as_ref()).saturating_sub(created_at));
        if self.options.rotate_every.is_some_and(|every| age >= every) {
            self.keys.rotate_data_key(self.clock.as_ref()).await?;
        }
        Ok(())
    }

    /// Leaves only the newest key in the ring of the node's own data, or of a `former` data directory.
    async fn retire_old_keys(&self, former: Option<PathBuf>, ring: &Arc<Ring>) -> Result<(), Error> {
        let listing = ring.listing();
        let Some((key, _)) = listing.keys.last().copied() else { return Ok(()) };
        if !listing.has_plaintext && listing.keys.len() == 1 {
            return Ok(());
        }
        while ring.is_sealing_with_old_key() {
            tokio::time::sleep(WAIT).await;
        }
        // Dropped with this future, which ends every pause of the thread.
        let (_running, stopped) = mpsc::channel::<()>();
        let busy = Arc::clone(&self.keys.busy).lock_owned().await;
        let (rewriter, moved) = (self.clone(), Arc::clone(ring));
        let work = move || {
            let result = rewriter.move_directory(former.as_deref(), &moved, key, &stopped);
            drop(rewriter);
            drop(busy);
            result
        };
        tokio::task::spawn_blocking(work).await.map_err(io::Error::other)??;
        ring.retire_before(key).await?;
        tracing::info!(key, "all values have the newest data key, and older ones are destroyed");
        Ok(())
    }

    fn move_directory(
        &self,
        former: Option<&Path>,
        ring: &Arc<Ring>,
        key: KeyId,
        stopped: &mpsc::Receiver<()>,
    ) -> Result<(), Error> {
        let mut pace = |work: Work| {
            let pause = self.record(work);
            stopped.recv_timeout(pause) == Err(mpsc::RecvTimeoutError::Timeout)
        };
        match former {
            None => self.move_values(&self.state, &self.log, key, &mut pace)?,
            Some(path) => {
                let state = StateDb::open_with(&path.join("state"), OPTIONS, Some(Arc::clone(ring)))?;
                let log = LogDb::open_with(&path.join("log"), LOG, Some(Arc::clone(ring)))?;
                self.move_values(&state, &log, key, &mut pace)?;
            }
        }
        if !ring.listing().has_plaintext {
            return Ok(());
        }
        // Checkpoints are links to the files that have just been replaced. A backup that is reading one fails.
        match std::fs::remove_dir_all(former.unwrap_or(&self.path).join("checkpoints")) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Records work, and returns the pause that keeps it within the rate.
    fn record(&self, work: Work) -> Duration {
        let cost = match work {
            Work::Waiting => return WAIT,
            Work::Read(bytes) => bytes / READ_FACTOR,
            Work::Compacted(bytes) => bytes / COMPACT_FACTOR,
            Work::Rewritten { values, bytes } => {
                let mut progress = self.keys.progress.lock();
                progress.values = progress.values.map(|(all, old)| (all, old.saturating_sub(values)));
                bytes
            }
        };
        Duration::from_micros(cost.saturating_mul(1_000_000) / self.options.rewrite_bytes_per_second.max(1))
    }

    /// Succeeds once no file of the two databases has a value that needs a key before `key`.
    fn move_values(&self, state: &StateDb, log: &LogDb, key: KeyId, pace: Pace<'_>) -> Result<(), Error> {
        let mut rounds = 0;
        loop {
            // Only a count that finds nothing allows a key to be destroyed.
            let (rows, entries) = (state.count(key, pace)?, log.count(key, pace)?);
            let old = rows.old + entries.old;
            self.keys.progress.lock().values = Some((rows.values + entries.values, old));
            if old == 0 {
                break;
            }
            if rounds == ROUNDS_MAX {
                return Err(Error::Left(old));
            }
            if rounds == 0 {
                // Until compactions catch up, both versions of a value are on the disk.
                let (needed, free) =
                    (state.disk_bytes() + self.free_bytes_min, storage::free_bytes(&self.path)?);
                if free < needed {
                    return Err(Error::NoRoom { needed, free });
                }
            }
            rounds += 1;
            state.rewrite(key, pace)?;
            log.rewrite(key, pace)?;
        }
        state.purge(pace)?;
        Ok(log.purge(pace)?)
    }
}
