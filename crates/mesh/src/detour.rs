//! The two ways to the owner of a region: straight to it, and through one of its standbys.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use tonic::{Status, transport::Endpoint};

use crate::{Bearer, Nodes, is_silence};

/// Asks a standby to pass a question on to its owner.
pub const DETOUR_HEADER: &str = "orchestra-detour";

/// Both have the same nodes. They remember apart which one has answered, so that a detour ends once the link is back.
#[derive(Debug)]
pub(crate) struct Ways {
    pub(crate) direct: Nodes,
    pub(crate) detour: Nodes,
    /// Whether the last answer came by the detour, which the next question then takes without waiting.
    is_detoured: AtomicBool,
}

impl Ways {
    pub(crate) fn new(endpoints: &[Endpoint], token: Option<Bearer>) -> Self {
        let (direct, detour) = (Nodes::new(endpoints, token.clone()), Nodes::new(endpoints, token));
        Self { direct, detour, is_detoured: AtomicBool::new(false) }
    }

    /// Begins the `detour` if the `direct` call has taken `patience`. That one decides when to give up.
    pub(crate) async fn first_answer<T>(
        &self,
        direct: impl Future<Output = Result<T, Status>>,
        patience: Duration,
        detour: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let detour = async {
            if !self.is_detoured.load(Ordering::Relaxed) {
                tokio::time::sleep(patience).await;
            }
            Some(detour.await).filter(|answer| !answer.as_ref().is_err_and(is_silence))
        };
        let (answer, is_detoured) = tokio::select! {
            biased;
            answer = direct => (answer, false),
            Some(answer) = detour => (answer, true),
        };
        self.is_detoured.store(is_detoured, Ordering::Relaxed);
        answer
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_detour_is_taken_only_while_the_direct_way_is_silent() {
        let ways = Ways::new(&[], None);
        let way = async |name: &'static str, seconds: u64, answers: bool| {
            sleep(Duration::from_secs(seconds)).await;
            if answers { Ok(name) } else { Err(Status::unavailable(name)) }
        };
        for (has_link, has_detour, expected) in [
            (true, true, (Some("direct"), 1)),
            (false, true, (Some("detour"), 5)),
            (false, true, (Some("detour"), 2)),
            (true, true, (Some("direct"), 1)),
            (false, false, (None, 12)),
        ] {
            let (began, direct) = (Instant::now(), way("direct", if has_link { 1 } else { 12 }, has_link));
            let answer =
                ways.first_answer(direct, Duration::from_secs(3), way("detour", 2, has_detour)).await;
            assert_eq!((answer.ok(), began.elapsed().as_secs()), expected);
        }
    }
}
