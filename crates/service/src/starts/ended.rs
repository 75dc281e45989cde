//! Waiting for sessions to end: one listener per shard, however many clients wait.

use std::{sync::Arc, time::Duration};

use api::{ApiError, Result, error};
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

use super::Starts;
use crate::errors;

/// How often the status of a session is checked in addition to updates.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Waiting requests, by session.
#[derive(Debug, Default)]
pub(crate) struct Waiters {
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

    fn wait(&self, session: SessionId) -> Waiter<'_> {
        let (sender, end) = oneshot::channel();
        self.waiting.lock().entry(session).or_default().push(sender);
        Waiter { waiters: self, session, end }
    }
}

/// A request's entry in [`Waiters`]. Dropping it removes the entry.
struct Waiter<'a> {
    waiters: &'a Waiters,
    session: SessionId,
    end: oneshot::Receiver<()>,
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        // Waking it has removed the entry.
        if self.end.is_terminated() {
            return;
        }
        self.end.close();
        let mut waiting = self.waiters.waiting.lock();
        if let Some(senders) = waiting.get_mut(&self.session) {
            senders.retain(|waiter| !waiter.is_closed());
            if senders.is_empty() {
                waiting.remove(&self.session);
            }
        }
    }
}

impl Starts {
    /// Counts the sessions that end, and wakes their waiters.
    pub fn watch_ended(&self, ended: &Counter) -> Vec<JoinHandle<()>> {
        let groups = self.shards.node().groups().values();
        groups.map(|group| tokio::spawn(listen(group, Arc::clone(&self.waiters), ended.clone()))).collect()
    }

    /// Waits for a session that has started to end, and returns its status. The wait ends early after `timeout`, or if
    /// the node is stopping.
    pub(super) async fn wait_ended(&self, id: SessionId, timeout: Duration) -> Result<SessionStatus> {
        let group = self.shards.group_of(id)?;
        let status = || {
            let view = group.latest();
            let row = view.session(id);
            view.check().map_err(errors::storage)?;
            match row {
                Some(row) => Ok(row.status),
                // This replica has stopped, perhaps before it applied the start.
                None if group.leadership().has_changed().is_err() => Ok(SessionStatus::Running),
                // A short retention can remove it right after its end.
                None => Err(ApiError::not_found(format!("session {id} any more"))),
            }
        };
        let deadline = Instant::now() + timeout;
        let status = loop {
            // Register before checking the status, so that no end is missed.
            let mut waiter = self.waiters.wait(id);
            let (before, now) = (status()?, Instant::now());
            if before.is_ended() || now >= deadline {
                break before;
            }
            // Whatever ends this, check again: `wake_all` may have dropped the sender, and an end that arrives in a
            // snapshot wakes nobody.
            let _ = tokio::time::timeout_at(deadline.min(now + RECHECK_INTERVAL), &mut waiter.end).await;
            let after = status()?;
            if after.is_ended() || *self.stopping.borrow() {
                break after;
            }
        };
        match self.store.until_durable(id).await {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_that_give_up_leave_no_entry() {
        let (waiters, session) = (Waiters::default(), SessionId::default());
        let (first, second) = (waiters.wait(session), waiters.wait(session));
        drop(first);
        assert_eq!(waiters.waiting.lock()[&session].len(), 1);
        drop(second);
        assert!(waiters.waiting.lock().is_empty());
    }
}
