//! Decides when followers learn of commits.
//!
//! openraft follows every entry with a request that only says that it is committed, which doubles the messages of a
//! busy shard. Such a request waits here for a moment, and is dropped if another one follows, which says the same.
//!
//! Unless there is a standby, followers also learn of commits at most once per interval. So they apply several entries
//! at once, while the code and the rows are in the processor's caches. That is always safe: a follower may know less
//! than its leader. A forwarded command or read, or a setting that all nodes act on, ends this for a while, from the
//! next request on. Event streams and waits for the end of a session do not.

use std::{pin::pin, time::Duration};

use futures_util::{Stream, StreamExt as _, stream};
use openraft::{LogIdOptionExt as _, raft::AppendEntriesRequest};
use tokio::{sync::watch, time::Instant};

use super::{LogId, Types};

/// How long a request without entries waits for the next one.
const DELAY: Duration = Duration::from_millis(2);
/// Interval at which followers that may lag learn of commits.
const INTERVAL: Duration = Duration::from_millis(25);
/// After a node has waited for an entry, the next one is likely to. So this many further entries are not held back.
const EXPEDITED_ENTRIES: u64 = 64;

type Request = AppendEntriesRequest<Types>;

/// What a shard's leader knows about the urgency of its commits.
#[derive(Debug, Clone)]
pub(crate) struct Commits {
    /// The index after the last entry that another node has waited for; 0 if none has.
    awaited: watch::Sender<u64>,
    may_lag: bool,
}

impl Commits {
    /// `may_lag` says whether followers may learn of commits at intervals.
    pub(crate) fn new(may_lag: bool) -> Self {
        Self { awaited: watch::Sender::new(0), may_lag }
    }

    /// Records that another node needs the entry at `index` soon, for example because it waits until it is applied.
    pub(crate) fn expedite(&self, index: u64) {
        self.awaited.send_if_modified(|next| {
            let is_later = index >= *next;
            *next = (*next).max(index + 1);
            is_later
        });
    }

    /// Passes on the requests to a follower, without the commits that can wait.
    pub(super) fn coalesce<S>(&self, requests: S) -> impl Stream<Item = Request> + use<S>
    where
        S: Stream<Item = Request> + Unpin,
    {
        let (awaited, may_lag) = (self.awaited.subscribe(), self.may_lag);
        let follower = Follower { awaited, may_lag, commit: None, due: Instant::now() };
        stream::unfold((follower, requests.fuse()), |(mut follower, mut requests)| async move {
            Some((follower.next(&mut requests).await?, (follower, requests)))
        })
    }
}

/// What a follower has been told.
struct Follower {
    awaited: watch::Receiver<u64>,
    may_lag: bool,
    /// The last commit that it was sent.
    commit: Option<LogId>,
    /// When it is sent the next one at the earliest, unless a node waits for that.
    due: Instant,
}

impl Follower {
    async fn next(&mut self, requests: &mut (impl Stream<Item = Request> + Unpin)) -> Option<Request> {
        let mut request = requests.next().await?;
        let sent = self.commit.next_index();
        let mut delay = pin!(tokio::time::sleep_until(self.due.max(Instant::now() + DELAY)));
        while request.entries.is_empty() {
            tokio::select! {
                biased;
                next = requests.next() => match next {
                    Some(next) => request = next,
                    None => break,
                },
                _ = self.awaited.wait_for(|awaited| *awaited > sent) => break,
                () = &mut delay => break,
            }
        }
        let (now, awaited) = (Instant::now(), *self.awaited.borrow());
        // Only then is it certain that a later request makes up for what this one leaves out.
        let has_uncommitted = request.entries.last().map(|entry| entry.log_id) > request.leader_commit;
        if has_uncommitted && now < self.due && awaited <= sent {
            request.leader_commit = self.commit;
        } else if request.leader_commit > self.commit {
            self.commit = request.leader_commit;
            let is_expedited = awaited > 0 && self.commit.next_index() < awaited + EXPEDITED_ENTRIES;
            self.due = if self.may_lag && !is_expedited { now + INTERVAL } else { now };
        }
        Some(request)
    }
}

#[cfg(test)]
mod tests {
    use openraft::{EntryPayload, entry::RaftEntry as _, vote::leader_id_adv::LeaderId};
    use tokio::sync::mpsc;

    use super::*;
    use crate::raft::{Entry, Vote};

    /// A request that commits `committed`, with or without the entry after it.
    fn request(committed: u64, has_entry: bool) -> Request {
        let id = |index| LogId::new(LeaderId { term: 1, node_id: 7 }, index);
        Request {
            vote: Vote::new_committed(1, 7),
            prev_log_id: Some(id(committed)),
            entries: has_entry
                .then(|| Entry::new(id(committed + 1), EntryPayload::Blank))
                .into_iter()
                .collect(),
            leader_commit: Some(id(committed)),
        }
    }

    /// The commit of a request that was sent, its number of entries, and its delay.
    type Sent = (u64, usize, Duration);

    /// Returns functions that queue a request, and that receive the next one.
    fn follower(
        commits: &Commits,
    ) -> (impl Fn(u64, bool) + use<>, impl AsyncFnMut() -> Option<Sent> + use<>) {
        let (sender, mut receiver) = mpsc::unbounded_channel();
        let mut sent =
            Box::pin(commits.coalesce(stream::poll_fn(move |context| receiver.poll_recv(context))));
        let next = async move || {
            let since = Instant::now();
            let request = sent.next().await?;
            Some((request.leader_commit?.index(), request.entries.len(), since.elapsed()))
        };
        (move |committed, has_entry| sender.send(request(committed, has_entry)).unwrap(), next)
    }

    #[tokio::test(start_paused = true)]
    async fn commits_are_sent_at_intervals_unless_nodes_wait_for_them() {
        let commits = Commits::new(true);
        let (send, mut next) = follower(&commits);

        send(1, true);
        assert_eq!(next().await, Some((1, 1, Duration::ZERO)));
        send(2, false);
        send(2, true);
        assert_eq!(
            next().await,
            Some((1, 1, Duration::ZERO)),
            "the entry does not wait, but the commit does"
        );
        send(3, false);
        assert_eq!(next().await, Some((3, 0, INTERVAL)));
        tokio::time::advance(INTERVAL).await;
        send(4, true);
        assert_eq!(next().await, Some((4, 1, Duration::ZERO)), "the interval is over");

        commits.expedite(5);
        for committed in [5, 6, 5 + EXPEDITED_ENTRIES] {
            send(committed, true);
            assert_eq!(next().await, Some((committed, 1, Duration::ZERO)), "a node has waited recently");
        }
        send(100, false);
        assert_eq!(next().await, Some((100, 0, INTERVAL)), "that was long ago");
        tokio::time::advance(INTERVAL).await;
        send(101, false);
        assert_eq!(next().await, Some((101, 0, DELAY)), "the shard has been quiet");
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_that_catches_up_learns_of_every_commit() {
        let commits = Commits::new(true);
        let behind = |index, commit| Request {
            leader_commit: request(commit, false).leader_commit,
            ..request(index, true)
        };
        let sent = commits.coalesce(stream::iter([behind(1, 8), behind(2, 9)]));
        let sent = sent.map(|request| request.leader_commit.index()).collect::<Vec<_>>();
        assert_eq!(sent.await, [Some(8), Some(9)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_commit_waits_for_the_next_entry_unless_a_node_waits_for_it() {
        let commits = Commits::new(false);
        let (send, mut next) = follower(&commits);

        send(1, false);
        send(1, true);
        assert_eq!(next().await, Some((1, 1, Duration::ZERO)), "the entry replaces the commit");
        send(2, false);
        assert_eq!(next().await, Some((2, 0, DELAY)), "nothing follows");
        send(3, false);
        commits.expedite(3);
        assert_eq!(next().await, Some((3, 0, Duration::ZERO)), "a node waits for it");
        send(4, false);
        assert_eq!(next().await, Some((4, 0, DELAY)), "that node has what it waited for");
        send(5, false);
        drop(send);
        assert_eq!(next().await, Some((5, 0, Duration::ZERO)), "the last request is not lost");
        assert_eq!(next().await, None);
    }
}
