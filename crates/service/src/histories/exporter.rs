//! Reads the history of a session of any size, a part at a time.
//!
//! Events never change, so an export needs no view of the shard that lasts. It ends with the event that was the last
//! when it began, and fails if the removal of the session overtakes it.

use std::{
    collections::{HashSet, VecDeque},
    sync::Arc,
};

use api::{
    ApiError, Result, error,
    history::{ExportedSession, FORMAT_IN_PARTS, PART_KIND, Part},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use consensus::Group;
use ids::{Digest, ScopeId, Seq, SessionId, StepId};
use machine::{
    Definition, Durability, Event, EventData, HistoryHead, HistoryPart, Key, Read, Row, StepStatus,
    chunk_digests,
};
use record::{encode_history_head, encode_history_part};
use serde::Serialize;
use tokio::task::block_in_place;

use super::Histories;
use crate::{errors, session_store::owned};

/// Chunks in a line of an export: 2 MiB at most, before they are encoded.
const CHUNKS_PER_PIECE: usize = 8;

/// An export in parts that is under way.
pub struct Exporter {
    group: Group,
    pub(super) head: HistoryHead,
    pub(super) durability: Durability,
    /// The definition with which the session started.
    pub(super) first: Arc<Definition>,
    /// The definitions that corrections have given it, and whose events are still to come.
    corrections: VecDeque<Arc<Definition>>,
    /// Whether the session has a root scope, which its removal deletes first.
    has_begun: bool,
    next: Seq,
    /// Digest of the event before `next`.
    before: Digest,
    /// The chunks that have been found so far.
    chunks: HashSet<Digest>,
    /// Read, but not handed out yet.
    pieces: VecDeque<Piece>,
}

/// What a line of an export stands for.
pub(super) enum Piece {
    Chunks(Vec<Digest>),
    /// With the source of the corrected workflow that the last event names; otherwise that is empty.
    Events(HistoryPart, String),
}

impl Histories {
    /// Begins to export a session in parts; with `stale`, as this node has it.
    pub async fn export_parts(&self, tenant: &str, id: SessionId, stale: bool) -> Result<Exporter> {
        self.exporter(tenant, id, None, stale).await
    }

    /// The export of a session as this node has it: all of it if one request can import that, or else its head and its
    /// parts.
    pub(crate) async fn export_any(
        &self,
        tenant: &str,
        id: SessionId,
    ) -> Result<(ExportedSession, Option<Exporter>)> {
        match self.export(tenant, id, true).await {
            Ok(export) if export.fits_one_request() => return Ok((export, None)),
            Err(failure) if failure.code != error::TOO_LARGE => return Err(failure),
            _ => {}
        }
        let exporter = self.export_parts(tenant, id, true).await?;
        Ok((exporter.export(), Some(exporter)))
    }

    /// Begins to read the history of a session, up to and including an event.
    pub(super) async fn exporter(
        &self,
        tenant: &str,
        id: SessionId,
        until: Option<Seq>,
        stale: bool,
    ) -> Result<Exporter> {
        let group = self.shards.group_of(id)?;
        if !stale {
            self.shards.read(group).await?;
        }
        let exporter = self.open_export(group, (tenant, id), until);
        if !stale {
            self.store.until_durable(id).await?;
        }
        exporter
    }

    fn open_export(
        &self,
        group: &Group,
        (tenant, id): (&str, SessionId),
        until: Option<Seq>,
    ) -> Result<Exporter> {
        let view = group.session_view(id);
        let found = owned(&view, tenant, id);
        view.check().map_err(errors::storage)?;
        let (row, _) = found?;
        check_until(id, row.next_seq, until)?;
        let last = until.unwrap_or(Seq(row.next_seq.0 - 1));
        let definitions: Option<VecDeque<_>> = row.definitions().map(|hash| view.definition(hash)).collect();
        let event = view.get(&Key::Event(id, last));
        view.check().map_err(errors::storage)?;
        let Some(Row::Event(_, digest)) = event else { return Err(removed(id)) };
        let mut corrections = definitions.unwrap_or_default();
        let missing = || ApiError::new(error::INTERNAL, "a definition of the session is missing");
        let first = corrections.pop_front().ok_or_else(missing)?;
        let head = HistoryHead {
            origin: id,
            labels: row.labels.clone(),
            // Only retries that were applied below feature level 3 need the events for this.
            limits: machine::limits_at_start(&row, &[]),
            definition: first.hash,
            events: last.0 + 1,
            lock: row.admission.lock.clone(),
            budgets: row.admission.budgets.clone(),
            digest,
        };
        Ok(Exporter {
            group: group.clone(),
            head,
            durability: row.durability,
            first,
            corrections,
            has_begun: row.next_scope.0 > 0,
            next: Seq(0),
            before: Digest::default(),
            chunks: HashSet::new(),
            pieces: VecDeque::new(),
        })
    }
}

impl Exporter {
    /// What precedes the parts.
    fn export(&self) -> ExportedSession {
        ExportedSession {
            format: FORMAT_IN_PARTS.into(),
            session: self.head.origin.into(),
            workflow: self.first.source.clone(),
            history: STANDARD.encode(encode_history_head(&self.head)),
        }
    }

    /// The line of JSON that precedes the parts.
    pub fn first_line(&self) -> Result<Vec<u8>> {
        to_line(&self.export())
    }

    /// The next part as a line of JSON; `None` after the last one.
    pub fn next_line(&mut self) -> Result<Option<Vec<u8>>> {
        let Some(piece) = self.next_piece()? else { return Ok(None) };
        block_in_place(|| {
            let mut part = Part { kind: PART_KIND.to_owned(), ..Part::default() };
            match piece {
                Piece::Chunks(digests) => {
                    part.chunks = self.texts(&digests)?.iter().map(|text| STANDARD.encode(text)).collect();
                }
                Piece::Events(events, workflow) => {
                    (part.history, part.workflow) = (STANDARD.encode(encode_history_part(&events)), workflow);
                    part.last = self.next.0 == self.head.events;
                }
            }
            to_line(&part).map(Some)
        })
    }

    /// The next events, or before them some of the chunks that they are the first to need.
    pub(super) fn next_piece(&mut self) -> Result<Option<Piece>> {
        if self.pieces.is_empty() && self.next.0 < self.head.events {
            block_in_place(|| self.read_pieces())?;
        }
        Ok(self.pieces.pop_front())
    }

    /// The texts of chunks of the session.
    pub(super) fn texts(&self, digests: &[Digest]) -> Result<Vec<Bytes>> {
        let rows = self.group.latest();
        let texts: Option<Vec<Bytes>> = digests.iter().map(|&digest| rows.chunk(digest)).collect();
        rows.check().map_err(errors::storage)?;
        texts.ok_or_else(|| removed(self.head.origin))
    }

    fn read_pieces(&mut self) -> Result<()> {
        let (id, group) = (self.head.origin, self.group.clone());
        let part = if group.is_hosted() {
            let rows = group.latest();
            let part = self.read_part(&rows);
            rows.check().map(|()| part)
        } else {
            // A view reads ahead, which saves a round trip for each event.
            let rows = group.session_view(id);
            let part = self.read_part(&rows);
            rows.check().map(|()| part)
        };
        let part = part.map_err(errors::storage)?.ok_or_else(|| removed(id))?;
        let new: Vec<Digest> =
            part.values().flat_map(chunk_digests).filter(|digest| self.chunks.insert(*digest)).collect();
        self.pieces.extend(new.chunks(CHUNKS_PER_PIECE).map(|digests| Piece::Chunks(digests.to_vec())));
        let corrected = match part.events.last() {
            Some(Event { data: EventData::SessionCorrected { .. }, .. }) => self.corrections.pop_front(),
            _ => None,
        };
        let source = corrected.map(|definition| definition.source.clone()).unwrap_or_default();
        self.pieces.push_back(Piece::Events(part, source));
        Ok(())
    }

    /// `None` if a row is missing.
    fn read_part(&mut self, rows: &impl Read) -> Option<HistoryPart> {
        let id = self.head.origin;
        let (mut part, mut bytes) = (HistoryPart { before: self.before, ..HistoryPart::default() }, 0);
        while self.next.0 < self.head.events && !part.is_full(bytes) {
            let Row::Event(event, digest) = rows.get(&Key::Event(id, self.next))? else { return None };
            (self.next, self.before) = (Seq(self.next.0 + 1), digest);
            if let Some(step) =
                HistoryPart::needs_start(&event).filter(|step| !part.started.contains_key(step))
                && let Some(row) = rows.step(id, step).filter(|row| row.status == StepStatus::Completed)
            {
                part.started.insert(step, row.started_at.unwrap_or(row.ready_at));
            }
            if let (EventData::MapExpanded { count }, Some(step)) = (&event.data, event.step) {
                // A map that has started over is expanded twice. The longer list serves both.
                let items = part.items.entry(step).or_default();
                for index in (0..*count).skip(items.len()) {
                    let item = read_item(rows, id, step, index)?;
                    bytes += item.len();
                    items.push(item);
                }
            }
            bytes += HistoryPart::event_len(&event);
            part.events.push(Arc::unwrap_or_clone(event));
        }
        (!self.has_begun || rows.scope(id, ScopeId(0)).is_some()).then_some(part)
    }
}

impl std::fmt::Debug for Exporter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Exporter").field("head", &self.head).field("next", &self.next).finish_non_exhaustive()
    }
}

fn read_item(rows: &impl Read, id: SessionId, step: StepId, index: u32) -> Option<Bytes> {
    match rows.get(&Key::Item(id, step, index)) {
        Some(Row::Item(item)) => Some(item),
        _ => None,
    }
}

/// Checks that a session whose next event will be `next` has the event `until`.
pub(super) fn check_until(id: SessionId, next: Seq, until: Option<Seq>) -> Result<()> {
    let Some(until) = until.filter(|until| *until >= next) else { return Ok(()) };
    let last = next.0 - 1;
    Err(ApiError::not_found(format!("event {} in session {id}, which has events 0 to {last}", until.0)))
}

fn removed(id: SessionId) -> ApiError {
    ApiError::not_found(format!("session {id} any more: it is being removed"))
}

fn to_line(value: &impl Serialize) -> Result<Vec<u8>> {
    let mut line =
        serde_json::to_vec(value).map_err(|cause| ApiError::new(error::INTERNAL, cause.to_string()))?;
    line.push(b'\n');
    Ok(line)
}
