//! The stream of a session, whatever the protocol: what its agents and workers write, while they write it. The
//! stream of its events is in `events.rs`.
//!
//! Any node serves it from two sources. A replica has the committed answers, which are the truth. The leader has
//! the text of the work that goes on; without it, the stream only has less, or has it later.
//!
//! - **Invariant:** at `committed`, the text that the client has of a model equals the answer in the log.
//! - **Invariant:** the text of a dispatch comes after the items of all events that preceded its work.

mod cursor;
mod events;
mod facts;
mod open_approvals;
mod page;
mod transcript;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use api::{ApiError, Result, error, events::EVENTS_PAGE_MAX, stream::StreamItem};
use consensus::SessionWatch;
use engine::values::Values;
use futures_util::{Stream, TryStreamExt as _, stream};
use ids::{Dispatch, Seq, SessionId, StepId};
use machine::{Definition, Key, Read, StepStatus};
use proto::peer::{StreamPiece, StreamPoll};
use providers::Redactor;
use tokio::sync::watch;
use workers::{StreamPermit, Workers};
use workflow::SpecCache;

pub use self::events::EventStream;
use self::{
    cursor::{Cursor, Shown, Source},
    open_approvals::OpenApprovals,
    page::Page,
    transcript::{Closing, End, Entry, Transcript},
};
use crate::{
    errors,
    reads::Reads,
    session_store::{SessionRows, SessionStore, checked, owned},
    shards::Shards,
    waits::{WaitLimit, WaitPermit},
};

/// Pause after a leader has not answered, or another region has not confirmed an event.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Pause after the leader has sent only text of work that this node knows to be over.
const STALE_PAUSE: Duration = Duration::from_millis(5);

/// Opens streams of the text and of the events of sessions.
pub struct Streams {
    pub(crate) shards: Shards,
    pub(crate) store: SessionStore,
    pub(crate) reads: Arc<Reads>,
    pub(crate) workers: Arc<Workers>,
    pub(crate) specs: Arc<SpecCache>,
    pub(crate) redactor: Redactor,
    /// Limits the streams of events, together with the starts that wait.
    pub(crate) wait_limit: WaitLimit,
    /// Streams of tokens are counted apart. A client opens one beside its wait, and can do without it.
    pub(crate) stream_limit: WaitLimit,
    pub(crate) stopping: watch::Receiver<bool>,
}

impl std::fmt::Debug for Streams {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Streams").finish_non_exhaustive()
    }
}

/// The items of a session's stream. It counts towards the limits of streams until it is dropped.
#[derive(Debug)]
pub struct SessionStream {
    streams: Arc<Streams>,
    tenant: String,
    id: SessionId,
    transcript: Transcript,
    /// The workflow when text last arrived, so that another node need not send it for each piece.
    definition: Option<Arc<Definition>>,
    /// The events that are being turned into items.
    page: Option<Page>,
    /// As of the end of that page, or else of the cursor.
    approvals: OpenApprovals,
    /// The current dispatch of unfinished steps, for the events that name none.
    dispatches: BTreeMap<StepId, Dispatch>,
    /// Whether the stream began with the first event, so that all other steps are in their first dispatch.
    is_from_start: bool,
    updates: SessionWatch,
    _permits: (WaitPermit, StreamPermit),
}

impl Streams {
    /// Opens the stream of a session after the item with the id `after`, or at its beginning.
    pub async fn stream(
        self: &Arc<Self>,
        tenant: String,
        id: SessionId,
        after: Option<&str>,
    ) -> Result<SessionStream> {
        let cursor =
            after.filter(|after| !after.is_empty()).map_or_else(|| Some(Cursor::default()), Cursor::parse);
        let invalid =
            || ApiError::invalid("Last-Event-ID or after: expected the id of an item of this stream");
        let mut transcript = Transcript { cursor: cursor.ok_or_else(invalid)?, items: Vec::new() };
        let wait_permit = self.stream_limit.acquire(&tenant)?;
        let updates = self.shards.group_of(id)?.watch(id);
        // This also shows whether the tenant has such a session.
        let Cursor { next, hash, .. } = &transcript.cursor;
        let previous = self.reads.events(&tenant, id, Seq(next.0.saturating_sub(1)), 1, true).await?;
        if previous.events.iter().any(|event| event.hash.to_string().starts_with(hash.as_str())) {
            // A session that was retried goes on after its end.
            transcript.cursor.is_ended &= previous.ended;
        } else {
            transcript.cursor = Cursor::default();
            transcript.push(StreamItem { reason: Some("takeover".into()), ..StreamItem::new("reset", None) });
        }
        let overloaded = |detail: String| ApiError {
            retry_after_ms: Some(1_000),
            ..ApiError::new(error::OVERLOADED, detail)
        };
        let permit = self.workers.streams().admit(id).map_err(overloaded)?;
        // A saved answer does not say in which dispatch it was written.
        let known = transcript.cursor.shown.iter().filter(|(_, shown)| shown.dispatch.0 > 0);
        let dispatches = known.map(|(source, shown)| (source.step, shown.dispatch)).collect();
        let cursor = &transcript.cursor;
        let approvals = OpenApprovals::at(cursor.oldest_approval.unwrap_or_else(|| cursor.unfinished()));
        Ok(SessionStream {
            streams: Arc::clone(self),
            tenant,
            id,
            definition: None,
            page: None,
            approvals,
            dispatches,
            is_from_start: transcript.cursor.next == Seq(0),
            transcript,
            updates,
            _permits: (wait_permit, permit),
        })
    }
}

impl SessionStream {
    /// Whether the session has ended, and the client already has all its items.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.transcript.cursor.is_ended && self.transcript.items.is_empty()
    }

    /// Returns the items. An error is the last one. Nothing is read ahead, so a slow client holds only one batch.
    pub fn items(self) -> impl Stream<Item = Result<StreamItem>> {
        let batches = stream::try_unfold(self, |mut this| async move {
            this.next_batch().await.map(|batch| batch.map(|batch| (batch, this)))
        });
        batches
            .map_ok(|batch: Vec<StreamItem>| stream::iter(batch.into_iter().map(Ok::<_, ApiError>)))
            .try_flatten()
    }

    async fn next_batch(&mut self) -> Result<Option<Vec<StreamItem>>> {
        while self.transcript.items.is_empty() {
            if self.transcript.cursor.is_ended {
                return Ok(None);
            }
            if *self.streams.stopping.borrow() {
                return Err(ApiError::stopping());
            }
            // Another cluster has taken over. The client resumes there.
            if !self.streams.shards.group_of(self.id)?.is_owned() {
                return Err(ApiError::standby());
            }
            if let Some(page) = self.page.take() {
                self.transcribe(page).await?;
                continue;
            }
            if self.approvals.next < self.transcript.cursor.unfinished() {
                self.recall_approvals()?;
                tokio::task::coop::consume_budget().await;
                continue;
            }
            let (page, approvals) = self.read_page()?;
            if page.last.is_none() && page.status.is_none() {
                self.follow_leader().await?;
                continue;
            }
            let durable = self.streams.store.until_durable(self.id).await;
            match durable {
                Ok(_) => {
                    self.page = Some(self.with_dispatches(page));
                    self.approvals = approvals;
                }
                Err(error) if error.code == error::NOT_COPIED => tokio::time::sleep(RETRY_PAUSE).await,
                Err(error) => return Err(error),
            }
            // A long history may have no items, and must not keep the thread.
            tokio::task::coop::consume_budget().await;
        }
        Ok(Some(std::mem::take(&mut self.transcript.items)))
    }

    /// The next events, and the approvals that are open after them.
    fn read_page(&self) -> Result<(Page, OpenApprovals)> {
        let rows = SessionRows::new(self.streams.shards.group_of(self.id)?, self.id);
        let (cursor, mut approvals) = (&self.transcript.cursor, self.approvals.clone());
        let page = checked(&rows, |rows| {
            self.streams.stream_page(rows, (&self.tenant, self.id), cursor, &mut approvals)
        })?;
        Ok((page, approvals))
    }

    /// For a stream that resumes: goes through a page of the events that tell which approvals its client has open.
    fn recall_approvals(&mut self) -> Result<()> {
        let rows = SessionRows::new(self.streams.shards.group_of(self.id)?, self.id);
        let (id, tenant, approvals) = (self.id, &self.tenant, &mut self.approvals);
        let unseen = approvals.next.0..self.transcript.cursor.unfinished().0;
        checked(&rows, |rows| {
            let (_, definition) = owned(rows, tenant, id)?;
            let values = Values::new(rows, id, &definition);
            for seq in unseen.take(EVENTS_PAGE_MAX) {
                let (event, _) = page::read_event(rows, id, Seq(seq))?;
                approvals.pass(&values, &event);
            }
            Ok(())
        })
    }

    /// Adds the dispatches that events do not name. Each end of a dispatch raises it by one.
    fn with_dispatches(&mut self, mut page: Page) -> Page {
        let first = self.is_from_start.then_some(Dispatch(1));
        for (_, entry) in &mut page.entries {
            let Entry::Closing(closing) = entry else { continue };
            let known = self.dispatches.remove(&closing.step);
            closing.dispatch = closing.dispatch.or(known).or(first);
            if let Some(dispatch) = closing.dispatch.filter(|_| !matches!(closing.end, End::Completed(_))) {
                self.dispatches.insert(closing.step, Dispatch(dispatch.0.saturating_add(1)));
            }
        }
        page
    }

    /// Turns as many events of a page into items as one response of the leader allows.
    async fn transcribe(&mut self, mut page: Page) -> Result<()> {
        // The reasoning of a call that has failed would be discarded at once.
        let wanted = |entry: &Entry| match entry {
            Entry::Closing(Closing { is_agent: true, end: End::Discarded(_), .. }) => None,
            Entry::Closing(closing) => Some((closing.step, closing.dispatch?)),
            Entry::Answer { .. } | Entry::Fact(_) => None,
        };
        let position = |(step, dispatch): (StepId, Dispatch)| {
            let (source, empty) = (Source::from(step), Shown { dispatch, ..Shown::default() });
            let shown = self.transcript.cursor.shown.get(&source);
            shown.filter(|shown| shown.dispatch == dispatch).unwrap_or(&empty).position(source)
        };
        let positions = page.entries.iter().filter_map(|(_, entry)| wanted(entry)).map(position).collect();
        let poll = StreamPoll { session: self.id.to_string(), next_seq: 0, positions, is_final: true };
        let response = if poll.positions.is_empty() {
            None
        } else {
            self.streams.workers.poll_stream(self.id, poll).await
        };
        let (pieces, mut covered) =
            response.map_or_else(|| (Vec::new(), u32::MAX), |rest| (rest.pieces, rest.covered.max(1)));
        let mut pieces = pieces.into_iter().peekable();
        while covered > 0
            && let Some((mark, entry)) = page.entries.pop_front()
        {
            let work = wanted(&entry);
            covered -= u32::from(work.is_some());
            let rest = pieces.next_if(|piece| {
                work.is_some_and(|(step, dispatch)| {
                    dispatch.0 == piece.dispatch && piece.step == step.to_string()
                })
            });
            self.transcript.add_entry(mark, entry, rest.as_ref());
        }
        if !page.entries.is_empty() {
            self.page = Some(page);
            return Ok(());
        }
        if let Some(mark) = page.last {
            self.transcript.cursor.pass(mark);
        }
        self.reset_canceled(page.status.is_some())?;
        if let Some(status) = page.status {
            self.transcript.cursor.is_ended = true;
            let (status, reason) = (Some(status.name().into()), page.error.map(Into::into));
            self.transcript.push(StreamItem { status, reason, ..StreamItem::new("ended", None) });
        }
        Ok(())
    }

    /// Discards the text of steps that have ended without an event of their own.
    fn reset_canceled(&mut self, is_ended: bool) -> Result<()> {
        if self.transcript.cursor.shown.is_empty() {
            return Ok(());
        }
        let rows = self.streams.shards.group_of(self.id)?.latest();
        let shown = self.transcript.cursor.shown.iter();
        let over = shown
            .filter(|(source, shown)| is_ended || !is_running(&rows, self.id, source.step, shown.dispatch));
        let over: Vec<Source> = over.map(|(source, _)| *source).collect();
        // Read last: a further event may be the one that has ended them.
        let owned = owned(&rows, &self.tenant, self.id);
        rows.check().map_err(errors::storage)?;
        let (row, definition) = owned?;
        if is_ended || row.next_seq == self.transcript.cursor.next {
            let values = Values::new(&rows, self.id, &definition);
            for source in over {
                self.transcript.reset(source, &values.path(source.step), "canceled");
            }
        }
        rows.check().map_err(errors::storage)
    }

    /// Waits for text from the leader, or until there may be something else to do.
    async fn follow_leader(&mut self) -> Result<()> {
        let (streams, id) = (Arc::clone(&self.streams), self.id);
        let (cursor, mut stopping) = (&self.transcript.cursor, streams.stopping.clone());
        let (next, positions) =
            (cursor.next, cursor.shown.iter().map(|(source, shown)| shown.position(*source)).collect());
        let poll = StreamPoll { session: id.to_string(), next_seq: next.0, positions, is_final: false };
        let mut leadership = streams.shards.group_of(id)?.leadership();
        leadership.mark_unchanged();
        let polled = async {
            let response = streams.workers.poll_stream(id, poll).await;
            if response.is_none() {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            response.unwrap_or_default().pieces
        };
        let pieces = tokio::select! {
            pieces = polled => pieces,
            () = self.updates.appended(next) => return Ok(()),
            Ok(()) = leadership.changed() => return Ok(()),
            () = async { drop(stopping.wait_for(|stopping| *stopping).await) } => return Ok(()),
        };
        self.add_pieces(&pieces)?;
        if !pieces.is_empty() && self.transcript.items.is_empty() {
            tokio::time::sleep(STALE_PAUSE).await;
        }
        Ok(())
    }

    fn add_pieces(&mut self, pieces: &[StreamPiece]) -> Result<()> {
        if pieces.is_empty() {
            return Ok(());
        }
        let group = self.streams.shards.group_of(self.id)?;
        let rows = group.latest();
        if !group.is_hosted() {
            let steps = pieces.iter().filter_map(|piece| Some(Key::Step(self.id, piece.step.parse().ok()?)));
            rows.prefetch(&Vec::from_iter(steps.chain([Key::Session(self.id)])));
        }
        let definition = checked(&rows, |rows| {
            let hash = rows.session(self.id).map(|row| row.definition);
            let known = self.definition.clone().filter(|definition| Some(definition.hash) == hash);
            known.map_or_else(|| owned(rows, &self.tenant, self.id).map(|(_, definition)| definition), Ok)
        })?;
        self.definition = Some(Arc::clone(&definition));
        let values = Values::new(&rows, self.id, &definition);
        for piece in pieces {
            let (Ok(step), dispatch) = (piece.step.parse::<StepId>(), Dispatch(piece.dispatch)) else {
                continue;
            };
            // The client may already have the end of any other dispatch.
            if is_running(&rows, self.id, step, dispatch) {
                self.dispatches.insert(step, dispatch);
                self.transcript.add_piece(step, &values.path(step), piece);
            }
        }
        rows.check().map_err(errors::storage)
    }
}

fn is_running(rows: &impl Read, session: SessionId, step: StepId, dispatch: Dispatch) -> bool {
    rows.step(session, step).is_some_and(|row| row.status == StepStatus::Ready && row.dispatch == dispatch)
}
