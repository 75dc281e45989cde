//! Watchers of single sessions. A commit wakes only those of its own sessions, however many others there are.

use std::{collections::BTreeMap, sync::Arc};

use ids::{Seq, SessionId};
use parking_lot::Mutex;
use tokio::sync::watch;

/// The watched sessions of a shard.
#[derive(Debug, Default)]
pub(super) struct Watchers(Mutex<BTreeMap<SessionId, Watched>>);

#[derive(Debug, Default)]
struct Watched {
    next: watch::Sender<Seq>,
    /// Unlike the channel's own count, this one changes under the lock.
    watchers: usize,
}

impl Watchers {
    pub(super) fn watch(self: &Arc<Self>, session: SessionId) -> SessionWatch {
        let mut sessions = self.0.lock();
        let watched = sessions.entry(session).or_default();
        watched.watchers += 1;
        SessionWatch { watchers: Arc::clone(self), session, next: watched.next.subscribe() }
    }

    /// Announces that a session has the events before `next`.
    pub(super) fn notify(&self, session: SessionId, next: Seq) {
        if let Some(watched) = self.0.lock().get(&session) {
            watched.next.send_replace(next);
        }
    }
}

/// A subscription to the commits of one session. Events that arrive in a snapshot are not announced.
#[derive(Debug)]
pub struct SessionWatch {
    watchers: Arc<Watchers>,
    session: SessionId,
    next: watch::Receiver<Seq>,
}

impl SessionWatch {
    /// Waits for a commit after which the session has the event `seq`. That includes commits since the last call, or
    /// since the subscription. Cancel safe.
    pub async fn appended(&mut self, seq: Seq) {
        // The sender lives as long as any watch of the session.
        while self.next.changed().await.is_ok() && *self.next.borrow_and_update() <= seq {}
    }
}

impl Drop for SessionWatch {
    fn drop(&mut self) {
        let mut sessions = self.watchers.0.lock();
        let Some(watched) = sessions.get_mut(&self.session) else { return };
        watched.watchers -= 1;
        if watched.watchers == 0 {
            sessions.remove(&self.session);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn only_new_events_of_the_session_end_the_wait() {
        let (watchers, session) = (Arc::new(Watchers::default()), SessionId::default());
        let mut watch = watchers.watch(session);
        watchers.notify(session.successor(), Seq(9));
        assert!(!watch.next.has_changed().unwrap(), "another session woke the watcher");
        for (next, is_new) in [(3, false), (4, true)] {
            watchers.notify(session, Seq(next));
            assert_eq!(watch.appended(Seq(3)).now_or_never().is_some(), is_new, "{next}");
        }
        // Otherwise a stream would spin while its events wait for another region.
        assert_eq!(watch.appended(Seq(3)).now_or_never(), None);
    }

    #[test]
    fn a_session_is_watched_until_its_last_watcher_leaves() {
        let (watchers, session) = (Arc::new(Watchers::default()), SessionId::default());
        let (first, mut second) = (watchers.watch(session), watchers.watch(session));
        drop(first);
        assert_eq!(second.appended(Seq(0)).now_or_never(), None);
        watchers.notify(session, Seq(1));
        assert_eq!(second.appended(Seq(0)).now_or_never(), Some(()));
        drop(second);
        assert!(watchers.0.lock().is_empty());
    }
}
