//! The limit on the files of a session.

use std::{collections::VecDeque, num::NonZeroU32, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

/// The name of the input, and of the map, whose items are files. The workflow `code` has both.
pub const FILES: &str = "files";
/// How long the files of a session count as usage. An alert needs some minutes to fire.
const PEAK_TTL: Duration = Duration::from_secs(15 * 60);

/// How many files a session may receive or write, and how close recent sessions have come to that.
#[derive(Debug, Default)]
pub struct FileLimit {
    limit: Option<NonZeroU32>,
    /// Recent counts that no later one has reached, so the largest comes first.
    peaks: Mutex<VecDeque<(Instant, u64)>>,
}

impl FileLimit {
    /// Allows any number of files if there is no `limit`.
    #[must_use]
    pub fn new(limit: Option<NonZeroU32>) -> Self {
        Self { limit, peaks: Mutex::default() }
    }

    /// Checks the number of files of a session, and records it as usage. Too many count as a full limit.
    ///
    /// # Errors
    ///
    /// There are too many.
    pub fn check(&self, files: usize) -> Result<(), String> {
        let Some(limit) = self.limit.map(|limit| u64::from(limit.get())) else { return Ok(()) };
        let (used, mut peaks) = (limit.min(files as u64), self.peaks.lock());
        while peaks.back().is_some_and(|(_, peak)| *peak <= used) {
            peaks.pop_back();
        }
        peaks.push_back((Instant::now(), used));
        if files as u64 > limit {
            return Err(format!("{files} files in a session; the limit in [capacity] is {limit}"));
        }
        Ok(())
    }

    /// The most files of a recent session, and the limit. `None` without a limit.
    #[must_use]
    pub fn usage(&self) -> Option<(u64, u64)> {
        let limit = u64::from(self.limit?.get());
        let mut peaks = self.peaks.lock();
        peaks.retain(|(at, _)| at.elapsed() < PEAK_TTL);
        Some((peaks.front().map_or(0, |(_, peak)| *peak), limit))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_usage_of_files_is_the_most_of_a_recent_session() {
        let files = FileLimit::new(NonZeroU32::new(10));
        assert_eq!(files.check(10), Ok(()));
        assert!(files.check(11).unwrap_err().starts_with("11 files"));
        tokio::time::advance(PEAK_TTL / 2).await;
        assert_eq!((files.check(9), files.check(2)), (Ok(()), Ok(())));
        for used in [10, 9, 0] {
            assert_eq!(files.usage(), Some((used, 10)));
            tokio::time::advance(PEAK_TTL / 2).await;
        }
        let unlimited = FileLimit::default();
        assert_eq!((unlimited.check(usize::MAX), unlimited.usage()), (Ok(()), None));
    }
}
