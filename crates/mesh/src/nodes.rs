//! Calls whichever of several nodes can answer.

use std::{
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use tokio::time::{Instant, sleep_until};
use tonic::{
    Code, Request, Response, Status,
    transport::{Channel, Endpoint},
};

use crate::token::{Bearer, authorized};

/// Pause once all nodes have been tried.
const ROUND_PAUSE: Duration = Duration::from_millis(100);

/// How long a caller waits.
#[derive(Debug, Clone, Copy)]
pub struct Patience {
    /// For one node, before the next is asked as well.
    pub next_after: Duration,
    /// In all.
    pub timeout: Duration,
}

/// Nodes of which any may be able to answer.
#[derive(Debug)]
pub struct Nodes {
    channels: Vec<Channel>,
    token: Option<Bearer>,
    /// The one to ask first.
    preferred: AtomicUsize,
}

impl Nodes {
    /// Connects when there is something to send. Until one has answered, the nodes are tried in this order.
    #[must_use]
    pub fn new(endpoints: &[Endpoint], token: Option<Bearer>) -> Self {
        let channels = endpoints.iter().map(Endpoint::connect_lazy).collect();
        Self { channels, token, preferred: AtomicUsize::new(0) }
    }

    /// Sends a message until a node answers or refuses it.
    ///
    /// # Errors
    ///
    /// The refusal, or why the nodes have not answered.
    pub async fn call<M: Clone, T, F: Future<Output = Result<Response<T>, Status>>>(
        &self,
        message: M,
        patience: Patience,
        call: impl Fn(Channel, Request<M>) -> F,
    ) -> Result<T, Status> {
        let send =
            |node: usize| call(self.channels[node].clone(), authorized(message.clone(), self.token.as_ref()));
        first_answer(self.channels.len(), &self.preferred, patience, send).await.map(Response::into_inner)
    }
}

async fn first_answer<T, F: Future<Output = Result<T, Status>>>(
    count: usize,
    preferred: &AtomicUsize,
    patience: Patience,
    send: impl Fn(usize) -> F,
) -> Result<T, Status> {
    let (first, deadline) = (preferred.load(Ordering::Relaxed), Instant::now() + patience.timeout);
    let (mut calls, mut is_asked, mut failures) = (FuturesUnordered::new(), vec![false; count], Vec::new());
    let (mut turns, mut next_at) = (0, Instant::now());
    loop {
        tokio::select! {
            biased;
            Some((node, answer)) = calls.next() => match answer {
                Err(status) if is_silence(&status) => {
                    failures.push(status);
                    is_asked[node] = false;
                    next_at = Instant::now() + if turns % count == 0 { ROUND_PAUSE } else { Duration::ZERO };
                }
                answer => {
                    preferred.store(node, Ordering::Relaxed);
                    return answer;
                }
            },
            () = sleep_until(deadline) => {
                // Otherwise, every call might run out of time at the same silent nodes.
                preferred.store((first + turns) % count.max(1), Ordering::Relaxed);
                if !calls.is_empty() {
                    failures.push(Status::deadline_exceeded("it does not answer"));
                }
                return Err(summarize(&failures));
            }
            () = sleep_until(next_at), if calls.len() < count => {
                let node = (first + turns) % count;
                turns += 1;
                if !std::mem::replace(&mut is_asked[node], true) {
                    let call = send(node);
                    calls.push(async move { (node, call.await) });
                    next_at = Instant::now() + patience.next_after;
                }
            }
        }
    }
}

/// One error for the failures of several nodes: the first refusal, or else all distinct reasons.
#[must_use]
pub fn summarize(failures: &[Status]) -> Status {
    let mut reasons = Vec::new();
    for status in failures {
        if !is_silence(status) {
            return status.clone();
        }
        if !reasons.contains(&status.message()) {
            reasons.push(status.message());
        }
    }
    Status::unavailable(if reasons.is_empty() { "it has no known nodes".into() } else { reasons.join("; ") })
}

/// Whether nobody has answered. A refusal, such as of the token, is an answer.
#[must_use]
pub fn is_silence(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded | Code::Unknown | Code::Cancelled)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENCE: Patience =
        Patience { next_after: Duration::from_secs(1), timeout: Duration::from_secs(5) };

    /// Asks nodes that are frozen (`f`), down (`d`), refusing (`r`) or well. Also returns the seconds that it took.
    async fn ask(nodes: &str, preferred: &AtomicUsize) -> (Result<usize, String>, u64) {
        let send = |node: usize| async move {
            match nodes.as_bytes()[node] {
                b'f' => std::future::pending().await,
                b'd' => Err(Status::unavailable("it is down")),
                b'r' => Err(Status::permission_denied("wrong token")),
                _ => Ok(node),
            }
        };
        let began = Instant::now();
        let answer = first_answer(nodes.len(), preferred, PATIENCE, send).await;
        (answer.map_err(|status| status.message().to_owned()), began.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_passes_silent_nodes_and_the_next_one_goes_straight_to_the_one_that_answered() {
        let preferred = AtomicUsize::new(0);
        assert_eq!(ask("dfdw", &preferred).await, (Ok(3), 1));
        assert_eq!(ask("fffw", &preferred).await, (Ok(3), 0));
        assert_eq!(ask("rwwd", &preferred).await, (Err("wrong token".into()), 0));
        assert_eq!(ask("dfdd", &preferred).await, (Err("it is down; it does not answer".into()), 5));
        assert_eq!(ask("", &preferred).await, (Err("it has no known nodes".into()), 5));
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_that_has_run_out_of_time_leaves_the_next_one_other_nodes() {
        let preferred = AtomicUsize::new(0);
        assert_eq!(ask("ffffffw", &preferred).await, (Err("it does not answer".into()), 5));
        assert_eq!(ask("ffffffw", &preferred).await, (Ok(6), 1));
    }
}
