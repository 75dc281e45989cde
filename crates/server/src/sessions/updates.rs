//! Waiting for the next events of a session.

use std::time::Duration;

use consensus::SessionWatch;
use ids::{Seq, SessionId};
use tokio::sync::watch;

use super::{Result, Sessions};

/// How long a stream waits before it checks for events anyway. Those that arrive in a snapshot wake nobody.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);

/// A subscription to the updates of a session.
#[derive(Debug)]
pub(crate) struct Updates(SessionWatch);

impl Sessions {
    pub(crate) fn watch(&self, session: SessionId) -> Result<Updates> {
        Ok(Updates(self.group_of(session)?.effects().watch(session)))
    }
}

impl Updates {
    /// Returns when the event `next` may exist, or the node is stopping.
    pub(crate) async fn wait(&mut self, next: Seq, mut stopping: watch::Receiver<bool>) {
        tokio::select! {
            () = self.0.appended(next) => {}
            () = tokio::time::sleep(RECHECK_INTERVAL) => {}
            _ = stopping.wait_for(|stopping| *stopping) => {}
        }
    }
}
