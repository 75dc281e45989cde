//! Waiting for sessions to end: one listener per shard, however many clients wait.

use std::{sync::Arc, time::Duration};

use consensus::Group;
use hashbrown::HashMap;
use ids::SessionId;
use machine::{Read as _, SessionStatus};
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use tokio::{
    sync::{broadcast::error::RecvError, oneshot},
    task::JoinHandle,
    time::Instant,
};

use super::{Result, Sessions};
use crate::error;

/// How often the status of a session is checked in addition to updates.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Waiting requests, by session.
#[derive(Debug, Default)]
pub(super) struct Waiters {
    waiting: Mutex<HashMap<SessionId, Vec<oneshot::Sender<()>>>>,
}

impl Waiters {
    fn wake(&self, session: SessionId) {
        let waiters = self.waiting.lock().remove(&session);
        for waiter in waiters.into_iter().flatten() {
            // The waiter may have given up.
            let _ = waiter.send(());
        }
    }

    /// Wakes all waiters after missed updates; each checks its session again.
    fn wake_all(&self) {
        self.waiting.lock().clear();
    }

    fn wait(&self, session: SessionId) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        let mut waiting = self.waiting.lock();
        let of_session = waiting.entry(session).or_default();
        of_session.retain(|waiter| !waiter.is_closed());
        of_session.push(sender);
        receiver
    }

    fn forget(&self, session: SessionId) {
        let mut waiting = self.waiting.lock();
        if let Some(of_session) = waiting.get_mut(&session) {
            of_session.retain(|waiter| !waiter.is_closed());
            if of_session.is_empty() {
                waiting.remove(&session);
            }
        }
    }
}

impl Sessions {
    /// Counts the sessions that end, and wakes their waiters.
    pub(crate) fn watch_ended(&self, ended: &Counter) -> Vec<JoinHandle<()>> {
        let groups = self.node().groups().values();
        groups.map(|group| tokio::spawn(listen(group, Arc::clone(&self.waiters), ended.clone()))).collect()
    }

    /// Waits for a session to end, at most for `timeout`, and returns its status. The session must exist.
    pub(crate) async fn wait_ended(&self, id: SessionId, timeout: Duration) -> Result<SessionStatus> {
        let group = self.group_of(id)?;
        let status = || group.latest().session(id).map_or(SessionStatus::Running, |row| row.status);
        let deadline = Instant::now() + timeout;
        let status = loop {
            // Register before checking the status, so that no end is missed.
            let end = self.waiters.wait(id);
            let (before, now) = (status(), Instant::now());
            if before.is_ended() || now >= deadline {
                drop(end);
                self.waiters.forget(id);
                break before;
            }
            // An error means that `wake_all` dropped the sender: check again either way. An end that arrives in a
            // snapshot wakes nobody.
            if let Ok(Ok(())) = tokio::time::timeout_at(deadline.min(now + RECHECK_INTERVAL), end).await
                && let Some(ended) = Some(status()).filter(|status| status.is_ended())
            {
                break ended;
            }
        };
        match self.until_durable(id).await {
            // Nobody may know yet that it has ended.
            Err(error) if error.code == error::NOT_COPIED => Ok(SessionStatus::Running),
            durable => durable.map(|_| status),
        }
    }
}

fn listen(group: &Group, waiters: Arc<Waiters>, ended: Counter) -> impl Future<Output = ()> + use<> {
    let mut sessions = group.effects().watch_ended();
    async move {
        loop {
            match sessions.recv().await {
                Ok(session) => {
                    ended.inc();
                    waiters.wake(session);
                }
                Err(RecvError::Lagged(_)) => waiters.wake_all(),
                Err(RecvError::Closed) => return,
            }
        }
    }
}
