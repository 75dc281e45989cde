//! Lets the commit index travel with the next entry.
//!
//! openraft follows every entry with a request that only says that it is committed, which doubles the messages of a
//! busy shard. Such a request waits here for a moment, and is dropped if another one follows, which says the same.

use std::{pin::pin, time::Duration};

use futures_util::{Stream, StreamExt as _, stream};
use openraft::{LogIdOptionExt as _, raft::AppendEntriesRequest};
use tokio::sync::watch;

use super::Types;

/// How long a request without entries waits for the next one. Followers apply entries this much later at most.
const DELAY: Duration = Duration::from_millis(2);

type Request = AppendEntriesRequest<Types>;

/// The entries that other nodes wait for to answer a request. Their commit is not delayed.
#[derive(Debug, Clone, Default)]
pub(crate) struct Awaited(watch::Sender<u64>);

impl Awaited {
    /// Records that another node is about to wait until it has applied the entry at `index`.
    pub(crate) fn add(&self, index: u64) {
        self.0.send_if_modified(|next| {
            let is_later = index >= *next;
            *next = (*next).max(index + 1);
            is_later
        });
    }

    /// Drops the requests without entries that are soon followed by another one.
    pub(super) fn coalesce<S>(&self, requests: S) -> impl Stream<Item = Request> + use<S>
    where
        S: Stream<Item = Request> + Unpin,
    {
        stream::unfold(
            (requests.fuse(), self.0.subscribe(), 0),
            |(mut requests, mut awaited, sent)| async move {
                let mut request = requests.next().await?;
                let mut delay = pin!(tokio::time::sleep(DELAY));
                while request.entries.is_empty() {
                    tokio::select! {
                        biased;
                        next = requests.next() => match next {
                            Some(next) => request = next,
                            None => break,
                        },
                        _ = awaited.wait_for(|awaited| *awaited > sent) => break,
                        () = &mut delay => break,
                    }
                }
                let sent = request.leader_commit.next_index();
                Some((request, (requests, awaited, sent)))
            },
        )
    }
}

#[cfg(test)]
mod tests {
    use openraft::{EntryPayload, entry::RaftEntry as _, vote::leader_id_adv::LeaderId};
    use tokio::{sync::mpsc, time::Instant};

    use super::*;
    use crate::raft::{Entry, LogId, Vote};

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

    #[tokio::test(start_paused = true)]
    async fn a_commit_waits_for_the_next_entry_unless_a_node_waits_for_it() {
        let (awaited, (sender, mut receiver)) = (Awaited::default(), mpsc::unbounded_channel());
        let mut sent = pin!(awaited.coalesce(stream::poll_fn(move |context| receiver.poll_recv(context))));
        let mut next = async || {
            let since = Instant::now();
            let request = sent.next().await?;
            Some((request.leader_commit?.index(), request.entries.len(), since.elapsed()))
        };
        let send = |committed, has_entry| sender.send(request(committed, has_entry)).unwrap();

        send(1, false);
        send(1, true);
        assert_eq!(next().await, Some((1, 1, Duration::ZERO)), "the entry replaces the commit");
        send(2, false);
        assert_eq!(next().await, Some((2, 0, DELAY)), "nothing follows");
        send(3, false);
        awaited.add(3);
        assert_eq!(next().await, Some((3, 0, Duration::ZERO)), "a node waits for it");
        send(4, false);
        assert_eq!(next().await, Some((4, 0, DELAY)), "that node has what it waited for");
        send(5, false);
        drop(sender);
        assert_eq!(next().await, Some((5, 0, Duration::ZERO)), "the last request is not lost");
        assert_eq!(next().await, None);
    }
}
