//! Waiting for the next events of a session.

use std::time::Duration;

use consensus::SessionUpdate;
use ids::{Seq, SessionId};
use tokio::sync::{broadcast, watch};

use super::{Result, Sessions};

/// How long a stream waits before it checks for events anyway. Those that arrive in a snapshot wake nobody.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);

/// A subscription to the updates of a session.
#[derive(Debug)]
pub(crate) struct Updates {
    session: SessionId,
    of_shard: broadcast::Receiver<SessionUpdate>,
}

impl Sessions {
    pub(crate) fn watch(&self, session: SessionId) -> Result<Updates> {
        Ok(Updates { session, of_shard: self.group_of(session)?.effects().watch() })
    }
}

impl Updates {
    /// Returns when the event `next` may exist, or the node is stopping.
    pub(crate) async fn wait(&mut self, next: Seq, mut stopping: watch::Receiver<bool>) {
        let is_other = |update: SessionUpdate| update.session != self.session || update.next <= next;
        // An error means that updates were missed.
        let more = async { while self.of_shard.recv().await.is_ok_and(is_other) {} };
        tokio::select! {
            () = more => {}
            () = tokio::time::sleep(RECHECK_INTERVAL) => {}
            _ = stopping.wait_for(|stopping| *stopping) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_new_events_of_the_session_end_the_wait() {
        let ((sender, of_shard), (_stop, stopping)) = (broadcast::channel(4), watch::channel(false));
        let session = SessionId::default();
        let mut updates = Updates { session, of_shard };
        for (session, next, is_new) in
            [(session.successor(), 9, false), (session, 3, false), (session, 4, true)]
        {
            sender.send(SessionUpdate { session, next: Seq(next) }).unwrap();
            assert_eq!(updates.wait(Seq(3), stopping.clone()).now_or_never().is_some(), is_new, "{next}");
        }
    }
}
