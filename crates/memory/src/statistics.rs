//! What the searches of this node have taken.

use parking_lot::Mutex;
use tokio::time::Instant;

/// The searches of this node since it started, and its indexes.
#[derive(Debug, Clone, Copy, Default)]
pub struct Statistics {
    /// Number of searches that have ended, in whichever way.
    pub searches: u64,
    /// Their total duration in seconds, including the time for vectors.
    pub search_seconds: f64,
    /// Memory of the indexes that this node keeps, in bytes.
    pub index_bytes: u64,
}

/// Counts a search when it is dropped.
pub(crate) struct RunningSearch<'a> {
    statistics: &'a Mutex<Statistics>,
    began: Instant,
}

impl<'a> RunningSearch<'a> {
    pub(crate) fn begin(statistics: &'a Mutex<Statistics>) -> Self {
        Self { statistics, began: Instant::now() }
    }
}

impl Drop for RunningSearch<'_> {
    fn drop(&mut self) {
        let mut statistics = self.statistics.lock();
        statistics.searches += 1;
        statistics.search_seconds += self.began.elapsed().as_secs_f64();
    }
}
