//! Streams of the events of a session, whatever the protocol.

use std::{sync::Arc, time::Duration};

use api::{ApiError, Result, error, events::Event};
use consensus::SessionWatch;
use futures_util::{Stream, TryStreamExt as _, stream};
use ids::{Seq, SessionId};

use super::Streams;
use crate::{reads::PageSize, waits::WaitPermit};

/// How long a stream waits before it checks for events anyway. Those that arrive in a snapshot wake nobody.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A stream keeps its page for as long as its client does not read, so it reads no further ahead than takes no lease.
const PAGE: PageSize = PageSize { events: 100, bytes: headroom::FREE_BYTES };

/// The events of a session from a sequence number on. It counts as a waiting request until it is dropped.
#[derive(Debug)]
pub struct EventStream {
    streams: Arc<Streams>,
    tenant: String,
    id: SessionId,
    next: Seq,
    /// Whether the stream waits for further events until the session ends.
    follow: bool,
    is_done: bool,
    updates: SessionWatch,
    _permit: WaitPermit,
}

impl Streams {
    /// Opens a stream of events. With `follow` it ends with the session, and otherwise with the latest event.
    pub async fn stream_events(
        self: &Arc<Self>,
        tenant: String,
        id: SessionId,
        from: Seq,
        follow: bool,
    ) -> Result<EventStream> {
        let permit = self.wait_limit.acquire(&tenant)?;
        // The first page shows whether the session exists.
        let first = self.reads.events(&tenant, id, from, 1, true).await?;
        Ok(EventStream {
            streams: Arc::clone(self),
            tenant,
            id,
            next: from,
            follow,
            is_done: first.events.is_empty() && first.ended,
            updates: self.shards.group_of(id)?.watch(id),
            _permit: permit,
        })
    }

    /// Whether the hash of an event begins with `hash`. After a takeover, another event may have its number.
    pub async fn has_event(&self, tenant: &str, id: SessionId, seq: Seq, hash: &str) -> Result<bool> {
        let page = self.reads.events(tenant, id, seq, 1, true).await?;
        Ok(page.events.iter().any(|event| event.hash.to_string().starts_with(hash)))
    }
}

impl EventStream {
    /// Whether the session has ended, and the client already has all its events.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.is_done
    }

    /// Returns the events as the messages of a protocol. An error is the last item.
    pub fn encode<T>(self, encode: impl Fn(&Event) -> T) -> impl Stream<Item = Result<T>> {
        let pages = stream::try_unfold(self, |mut events| async move {
            events.next_page().await.map(|page| page.map(|page| (page, events)))
        });
        // A page is encoded at once, because parsed events take far more memory while a slow client reads them.
        let messages = move |page: Vec<Event>| page.iter().map(&encode).map(Ok).collect::<Vec<_>>();
        pages.map_ok(messages).map_ok(stream::iter).try_flatten()
    }

    async fn next_page(&mut self) -> Result<Option<Vec<Event>>> {
        while !self.is_done {
            if *self.streams.stopping.borrow() {
                return Err(ApiError::stopping());
            }
            match self.streams.reads.events(&self.tenant, self.id, self.next, PAGE, false).await {
                // No other region has them yet.
                Err(error) if error.code == error::NOT_COPIED && self.follow => {}
                Err(error) => return Err(error),
                Ok(page) => {
                    self.is_done = page.ended || (!self.follow && page.events.is_empty());
                    self.next = Seq(page.next);
                    if self.is_done || !page.events.is_empty() {
                        return Ok(Some(page.events));
                    }
                }
            }
            self.wait().await;
        }
        Ok(None)
    }

    /// Returns when the next event may exist, or the node is stopping.
    async fn wait(&mut self) {
        let mut stopping = self.streams.stopping.clone();
        tokio::select! {
            () = self.updates.appended(self.next) => {}
            () = tokio::time::sleep(RECHECK_INTERVAL) => {}
            _ = stopping.wait_for(|stopping| *stopping) => {}
        }
    }
}
