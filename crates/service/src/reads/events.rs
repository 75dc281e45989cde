//! Pages of a session's events, and the check of their hash chain.

use std::sync::Arc;

use api::{
    ApiError, Result, Text,
    events::{EVENTS_PAGE_MAX, EventPage},
    sessions::Audit,
};
use engine::values::Values;
use ids::{Digest, Seq, SessionId};
use machine::{EventData, Key, Read, Row};
use tokio::task::block_in_place;

use super::Reads;
use crate::{
    errors,
    large_values::outline,
    session_store::{checked, owned},
    show,
};

/// Size of its values at which a page of events ends. Parsed, they can take thirty times as much memory.
const EVENTS_PAGE_BYTES: usize = 1 << 20;
/// Events read at a time, each with a value of up to 256 KiB.
const EVENTS_PER_SCAN: usize = 64;

/// The number of events and the size of their values at which a page ends.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PageSize {
    pub(crate) events: usize,
    pub(crate) bytes: usize,
}

impl From<usize> for PageSize {
    fn from(events: usize) -> Self {
        Self { events, bytes: EVENTS_PAGE_BYTES }
    }
}

impl Reads {
    /// A page of events; with `stale`, as this node has them.
    pub async fn list_events(
        &self,
        tenant: &str,
        id: SessionId,
        from: Seq,
        limit: usize,
        stale: bool,
    ) -> Result<EventPage> {
        match stale {
            true => self.read_events(tenant, id, from, limit, false).await,
            false => self.events(tenant, id, from, limit, true).await,
        }
    }

    /// Events from a sequence number on, once they are durable.
    pub(crate) async fn events(
        &self,
        tenant: &str,
        id: SessionId,
        from: Seq,
        size: impl Into<PageSize>,
        linearizable: bool,
    ) -> Result<EventPage> {
        // Ends a stream that began before another cluster took over. Its client resumes there.
        if !linearizable && !self.shards.group_of(id)?.is_owned() {
            return Err(ApiError::standby());
        }
        let page = self.read_events(tenant, id, from, size, linearizable).await?;
        self.store.until_durable(id).await?;
        Ok(page)
    }

    /// Events from a sequence number on, as this node has them.
    pub(crate) async fn read_events(
        &self,
        tenant: &str,
        id: SessionId,
        from: Seq,
        size: impl Into<PageSize>,
        linearizable: bool,
    ) -> Result<EventPage> {
        let (group, size) = (self.shards.group_of(id)?, size.into());
        if linearizable {
            self.shards.read(group).await?;
        }
        // Streams read after every commit, and mostly few events. The latest rows are as good as a view, unless the
        // session gains or loses events during the read, or each of them takes a round trip.
        if group.is_hosted() {
            let latest = group.latest();
            if let Ok((page, head)) = event_page(&latest, (tenant, id), from, size)
                && latest.session(id).is_some_and(|row| row.head == head)
            {
                latest.check().map_err(errors::storage)?;
                return Ok(page);
            }
        }
        let view = group.session_view(id);
        let page = event_page(&view, (tenant, id), from, size);
        view.check().map_err(errors::storage)?;
        Ok(page?.0)
    }

    /// Verifies the hash chain over a session's events.
    pub async fn audit(&self, tenant: &str, id: SessionId) -> Result<Audit> {
        let audit = self.read_audit(tenant, id).await?;
        self.store.until_durable(id).await?;
        Ok(audit)
    }

    async fn read_audit(&self, tenant: &str, id: SessionId) -> Result<Audit> {
        let group = self.shards.group_of(id)?;
        self.shards.read(group).await?;
        let view = group.session_view(id);
        let (row, _) = checked(&view, |view| owned(view, tenant, id))?;
        let (mut at, mut digest) = (0u64, Digest::default());
        let mut broken = None;
        while at < row.next_seq.0 && broken.is_none() {
            let rows = view.scan(&Key::Event(id, Seq(at)), &Key::Event(id, row.next_seq), EVENTS_PER_SCAN);
            let events: Vec<_> = rows
                .iter()
                .filter_map(|(_, row)| match row {
                    Row::Event(event, digest) => Some((event.as_ref(), digest)),
                    _ => None,
                })
                .collect();
            match machine::chain(digest, at, events.iter().copied()) {
                Ok(last) if !events.is_empty() => {
                    digest = last;
                    at += events.len() as u64;
                }
                Ok(_) => broken = Some(at),
                Err(offset) => broken = Some(at + offset),
            }
        }
        if let Err(error) = view.check() {
            // That says nothing about the events.
            if matches!(error, storage::Error::Unreachable { .. }) {
                return Err(errors::storage(error));
            }
            let (first_broken_seq, reason) = (Some(at), Some(error.to_string()));
            return Ok(Audit {
                id: Text(id),
                intact: false,
                events: at,
                head: None,
                first_broken_seq,
                reason,
            });
        }
        let intact = broken.is_none() && digest == row.head;
        let first_broken_seq = broken.or_else(|| (!intact).then_some(at));
        Ok(Audit {
            id: Text(id),
            intact,
            events: at,
            head: Some(Text(row.head)),
            first_broken_seq,
            reason: None,
        })
    }
}

/// A page of events, and the head of the session's hash chain before they were read.
fn event_page(
    rows: &impl Read,
    (tenant, id): (&str, SessionId),
    from: Seq,
    size: PageSize,
) -> Result<(EventPage, Digest)> {
    let (row, definition) = owned(rows, tenant, id)?;
    let values = Values::new(rows, id, &definition);
    let limit = size.events.clamp(1, EVENTS_PAGE_MAX);
    let (mut events, mut next, mut bytes) = (Vec::new(), from, 0);
    while next < row.next_seq && events.len() < limit && bytes < size.bytes {
        let Some(Row::Event(mut event, digest)) = rows.get(&Key::Event(id, next)) else {
            // The removal of a large session takes several commits, and its own row goes last.
            return Err(ApiError::not_found(format!("event {next} of session {id} any more")));
        };
        let chunked = event.data.value().filter(|value| machine::is_chunked(value)).cloned();
        let chunked_len = chunked.as_ref().map_or(0, machine::value_len);
        if chunked_len >= size.bytes && !events.is_empty() {
            break;
        }
        // A turn is shown in another form than it is stored in.
        if let Some(stored) = chunked.filter(|_| matches!(event.data, EventData::ToolsCalled { .. }))
            && let Some(answer) = Arc::make_mut(&mut event).data.value_mut()
        {
            let content = block_in_place(|| rows.content(&stored));
            *answer = content.ok_or_else(|| outline::unreadable(format!("event {next} lacks a chunk")))?;
        }
        next = Seq(next.0 + 1);
        events.push(show::event(&event, digest, event.step.map(|step| values.path(step))));
        bytes += event.data.content_len().max(chunked_len);
    }
    Ok((EventPage { events, next: next.0, ended: row.status.is_ended() && next >= row.next_seq }, row.head))
}
