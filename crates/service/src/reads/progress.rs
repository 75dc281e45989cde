//! What workers report about their running tasks. Only the leader has it, in memory.

use api::sessions::{Progress, SessionPage};
use futures_util::future::join_all;
use machine::SessionStatus;
use workers::Running;

use super::Reads;

/// Maximum number of requests to leaders in flight for one list.
const ASKED_AT_ONCE: usize = 32;

/// The report of the task that started last, among those that have reported.
pub(super) fn latest(running: &[Running]) -> Option<Progress> {
    let reported = running.iter().filter(|work| !work.progress.is_empty());
    reported.max_by_key(|work| work.started_at).map(|work| parse(&work.progress))
}

/// The percentage is part of the text, so that any command can report one on standard error.
fn parse(text: &str) -> Progress {
    let split = text.split_once('%').and_then(|(number, rest)| Some((number.trim().parse().ok()?, rest)));
    match split {
        Some((percent @ 0..=100, message)) => {
            Progress { percent: Some(percent), message: message.trim().into() }
        }
        _ => Progress { percent: None, message: text.into() },
    }
}

impl Reads {
    /// Asks the leaders for the progress of the running sessions of a page.
    pub async fn add_progress(&self, page: &mut SessionPage) {
        for few in page.sessions.chunks_mut(ASKED_AT_ONCE) {
            let running = few.iter_mut().filter(|session| *session.status == SessionStatus::Running);
            join_all(
                running.map(
                    |session| async move { session.progress = latest(&self.running(*session.id).await) },
                ),
            )
            .await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_leading_percentage_is_a_number() {
        for (text, percent, message) in [
            ("40% indexing", Some(40), "indexing"),
            (" 100 %", Some(100), ""),
            ("150% of the quota", None, "150% of the quota"),
            ("disk 40% full", None, "disk 40% full"),
        ] {
            let progress = parse(text);
            assert_eq!((progress.percent, progress.message.as_str()), (percent, message));
        }
    }
}
