//! Imports and forks in stages, for sessions that one command cannot copy.
//!
//! All the state of an import is in its shard. So any node can take the next part, and every stage may be repeated.

use std::{cell::RefCell, collections::HashSet, sync::Arc};

use api::{
    ApiError, Result, error,
    history::{BeginImportRequest, FORMAT_IN_PARTS, Part},
};
use bytes::Bytes;
use consensus::{Group, StoreError};
use futures_util::future::try_join_all;
use ids::{Digest, Seq, SessionId};
use machine::{
    Command, Definition, Durability, EventData, Feature, History, HistoryHead, HistoryPart, ImportRow,
    ImportStage, Key, Outcome, Read, Row, chunk_digest, chunk_digests, is_chunked, limits, value_len,
};
use tokio::task::block_in_place;

use super::{
    Histories, copies,
    export_check::{
        check_chunks, check_digest, check_format, check_times, check_values, decode_head, decode_part,
        invalid, is_json,
    },
    exporter::Piece,
};
use crate::{approvals::approvers::add_forker, errors, starts::Started, workflows::WorkflowRef};

/// An import, by the session that it makes.
#[derive(Clone, Copy)]
pub(super) struct Target<'a> {
    pub(super) group: &'a Group,
    pub(super) tenant: &'a str,
    pub(super) id: SessionId,
}

impl Target<'_> {
    /// The row of the import, without catching up first.
    pub(super) fn row(&self) -> Result<Option<ImportRow>> {
        Ok(match self.get(&Key::Import(self.id))? {
            Some(Row::Import(row)) if row.tenant == self.tenant => Some(*row),
            _ => None,
        })
    }

    fn is_complete(&self) -> Result<bool> {
        Ok(matches!(self.get(&Key::Session(self.id))?, Some(Row::Session(row)) if row.tenant == self.tenant))
    }

    fn get(&self, key: &Key) -> Result<Option<Row>> {
        let rows = self.group.latest();
        let row = rows.get(key);
        rows.check().map(|()| row).map_err(errors::storage)
    }

    /// Those of some chunks that the import holds.
    fn held(&self, digests: impl Iterator<Item = Digest>) -> Result<HashSet<Digest>> {
        let (rows, mut digests) = (self.group.latest(), digests.collect::<HashSet<_>>());
        rows.prefetch(&digests.iter().map(|digest| Key::Holding(self.id, *digest)).collect::<Vec<_>>());
        digests.retain(|digest| rows.get(&Key::Holding(self.id, *digest)).is_some());
        rows.check().map(|()| digests).map_err(errors::storage)
    }
}

impl Histories {
    /// Begins an import in parts. Returns its id, and its session if a repeated request finds it complete.
    pub async fn begin_import(
        &self,
        tenant: &str,
        request: BeginImportRequest,
    ) -> Result<(SessionId, Option<Started>)> {
        check_format(&request.format, FORMAT_IN_PARTS)?;
        let mut head = decode_head(&request.history)?;
        copies::check_no_trial(&head.labels)?;
        let (_, definition) =
            self.workflows.definition(tenant, &WorkflowRef::Source(request.workflow)).await?;
        check_digest(head.definition, definition.hash)?;
        head.lock = copies::inherited(head.lock);
        let id = self.import_id(tenant, head.origin, head.digest, head.lock.as_ref());
        let target = Target { group: self.shards.group(id.shard())?, tenant, id };
        self.shards.read(target.group).await?;
        if target.is_complete()? {
            return Ok((id, Some(self.starts.respond_to_copy(target.group, id, false).await?)));
        }
        self.check_original(tenant, head.origin, head.digest).await?;
        let durability = self.store.durability(self.workflows.declared(&definition).durability);
        self.begin_stages(target, (definition, durability), head).await?;
        Ok((id, None))
    }

    /// Takes the next part of an import. Returns the session once it exists.
    pub async fn continue_import(&self, tenant: &str, id: SessionId, part: Part) -> Result<Option<Started>> {
        let target = Target { group: self.shards.group_of(id)?, tenant, id };
        // Another node may have taken the part before this one.
        self.shards.read(target.group).await?;
        if target.row()?.is_none_or(|row| row.expires_at.is_none()) {
            if target.is_complete()? {
                return self.starts.respond_to_copy(target.group, id, false).await.map(Some);
            }
            return Err(ApiError::not_found(format!(
                "import {id}; an import is removed after an hour without a part"
            )));
        }
        let (chunks, events) = block_in_place(|| decode_part(&part))?;
        self.import_chunks(target, chunks).await?;
        let Some(events) = events else { return Ok(None) };
        check_times(&events.events, self.shards.node().clock().wall())?;
        // Before any value is read: the answer must not depend on chunks that others have stored.
        let held = target.held(events.values().flat_map(chunk_digests))?;
        check_chunks(&events, |digest| held.contains(&digest))?;
        block_in_place(|| check_large_values(target.group, &events))?;
        self.import_events(target, events, part.workflow).await
    }

    /// Forks a session of any size, with the id `new` if the request has a key. Continues an earlier attempt.
    pub(super) async fn fork_in_stages(
        &self,
        (tenant, forker): (&str, Option<&str>),
        (source, at): (SessionId, Option<Seq>),
        new: Option<SessionId>,
    ) -> Result<Started> {
        let id = new.unwrap_or_else(|| self.mint_id_beside(source));
        let target = Target { group: self.shards.group(id.shard())?, tenant, id };
        let at = target.row()?.map(|row| Seq(row.head.events - 1)).or(at);
        let mut exporter = self.exporter(tenant, source, at, false).await?;
        let first = (Arc::clone(&exporter.first), exporter.durability);
        let mut head = exporter.head.clone();
        head.lock = copies::inherited(head.lock);
        add_forker(&mut head.labels, forker)?;
        self.begin_stages(target, first, head).await?;
        while let Some(piece) = exporter.next_piece()? {
            match piece {
                Piece::Chunks(digests) if id.shard() == source.shard() => {
                    self.propose_stage(target, Arc::new(ImportStage::Chunks(digests)), 0).await?;
                }
                Piece::Chunks(digests) => {
                    let texts = block_in_place(|| exporter.texts(&digests))?;
                    self.import_chunks(target, texts).await?;
                }
                Piece::Events(part, workflow) => {
                    if let Some(started) = self.import_events(target, part, workflow).await? {
                        return Ok(started);
                    }
                }
            }
        }
        Err(incomplete())
    }

    /// Imports a history that is in memory, but too large for one command.
    pub(super) async fn import_in_stages(
        &self,
        target: Target<'_>,
        first: (Arc<Definition>, Durability),
        history: History,
    ) -> Result<Started> {
        let parts = block_in_place(|| history.into_parts(limits::PART_EVENTS_MAX));
        let (head, parts) = parts.ok_or_else(|| invalid("the first event is not the start of a session"))?;
        self.begin_stages(target, first, head).await?;
        for part in parts {
            if let Some(started) = self.import_events(target, part, String::new()).await? {
                return Ok(started);
            }
        }
        Err(incomplete())
    }

    async fn begin_stages(
        &self,
        target: Target<'_>,
        (definition, durability): (Arc<Definition>, Durability),
        mut head: HistoryHead,
    ) -> Result<()> {
        if target.row()?.is_some_and(|row| row.expires_at.is_none()) {
            let detail = "an earlier attempt was abandoned, and is being removed; retry the request";
            return Err(ApiError::new(error::UNAVAILABLE, detail));
        }
        let _admitted = self
            .starts
            .overload
            .admit_copy(target.group, target.tenant, target.id)
            .map_err(errors::propose)?;
        let _reservation = self.starts.admit(target.tenant, durability).await?;
        head.limits = self.capacity.capped(head.limits);
        self.workflows.put(target.group, definition).await?;
        head.lock = copies::supported(target.group, head.lock)?;
        if !head.budgets.is_empty() {
            self.shards.check_level(target.group, Feature::BudgetKeys.level(), "a budget key needs").await?;
        }
        self.propose_stage(target, Arc::new(ImportStage::Begin { head, durability }), 0).await.map(drop)
    }

    async fn propose_stage(
        &self,
        target: Target<'_>,
        stage: Arc<ImportStage>,
        version: u32,
    ) -> Result<Outcome> {
        let lock = match &*stage {
            ImportStage::Begin { head, .. } => head.lock.clone(),
            _ => target.row()?.and_then(|row| row.head.lock.clone()),
        };
        let lock = self.starts.names.take_lock(target.tenant, lock.as_ref()).await?;
        let command =
            Command::Import { session: target.id, tenant: target.tenant.to_owned(), stage, version };
        self.shards.propose(target.group, crate::names::named(lock, command)).await
    }

    /// Stores chunks, and lets the import hold them. Their digests are computed here, so they cannot be wrong.
    async fn import_chunks(&self, target: Target<'_>, texts: Vec<Bytes>) -> Result<()> {
        let mut new: Vec<(Digest, Bytes)> =
            block_in_place(|| texts.into_iter().map(|text| (chunk_digest(&text), text)).collect());
        let held = target.held(new.iter().map(|(digest, _)| *digest))?;
        new.retain(|(digest, _)| !held.contains(digest));
        if new.is_empty() {
            return Ok(());
        }
        let (mut digests, mut puts) = (Vec::new(), Vec::new());
        for (digest, text) in new {
            digests.push(digest);
            puts.push(self.shards.node().put_chunk(target.group.shard(), text));
        }
        try_join_all(puts).await.map_err(|failure| match failure {
            StoreError::Rejected(rejection) => errors::propose(rejection),
            StoreError::Refused(refusal) => refusal.into(),
        })?;
        self.propose_stage(target, Arc::new(ImportStage::Chunks(digests)), 0).await.map(drop)
    }

    /// Replays a part, in as many stages as that takes. `workflow` is the source of its correction, or empty.
    async fn import_events(
        &self,
        target: Target<'_>,
        part: HistoryPart,
        workflow: String,
    ) -> Result<Option<Started>> {
        if !workflow.is_empty() {
            let (_, corrected) =
                self.workflows.definition(target.tenant, &WorkflowRef::Source(workflow)).await?;
            self.workflows.put(target.group, corrected).await?;
        }
        if part.events.iter().any(|event| event.data.needs_level_5()) {
            self.shards
                .check_level(target.group, Feature::LastingEffects.level(), "this session needs")
                .await?;
        }
        let Some(last) = part.events.last().map(|event| event.seq) else { return Ok(None) };
        let version = self.version_after(target, &part).await?;
        let stage = Arc::new(ImportStage::Events(part));
        while target.row()?.is_none_or(|row| row.next <= last) {
            if let Outcome::Started { session, created } =
                self.propose_stage(target, Arc::clone(&stage), version).await?
            {
                return self.starts.respond_to_copy(target.group, session, created).await.map(Some);
            }
        }
        Ok(None)
    }

    /// The workflow version of the session that a part completes; 0 for any earlier part.
    async fn version_after(&self, target: Target<'_>, part: &HistoryPart) -> Result<u32> {
        if target.row()?.is_none() {
            // This replica may not have applied the first stage yet.
            self.shards.read(target.group).await?;
        }
        let is_last = |row: &ImportRow| {
            part.events.last().is_some_and(|event| event.seq.0.saturating_add(1) == row.head.events)
        };
        let Some(row) = target.row()?.filter(is_last) else { return Ok(0) };
        let corrected = part.events.iter().rev().find_map(|event| match event.data {
            EventData::SessionCorrected { definition, .. } => Some(definition),
            _ => None,
        });
        let definition = corrected.or_else(|| row.definitions.last().copied()).unwrap_or(row.head.definition);
        self.copy_version(target.tenant, row.head.origin, definition).await
    }
}

fn incomplete() -> ApiError {
    ApiError::new(error::INTERNAL, "the session does not exist after the last stage of its import")
}

/// Checks that the chunks of each manifest in a part make up a JSON text.
fn check_large_values(group: &Group, part: &HistoryPart) -> Result<()> {
    let rows = group.latest();
    let (cached, mut seen) = (LastChunk { rows: &rows, last: RefCell::new(None) }, HashSet::new());
    let checked = check_values(&part.events, &part.items, |value| {
        let is_valid = || {
            value_len(value) <= limits::LARGE_VALUE_BYTES_MAX
                && cached.content(value).is_some_and(|text| is_json(&text))
        };
        !is_chunked(value) || !seen.insert(value.clone()) || is_valid()
    });
    rows.check().map_err(errors::storage)?;
    checked
}

/// Keeps the chunk that was read last, because thousands of items of a map may be in the same one.
struct LastChunk<'a, R> {
    rows: &'a R,
    last: RefCell<Option<(Digest, Bytes)>>,
}

impl<R: Read> Read for LastChunk<'_, R> {
    fn get(&self, key: &Key) -> Option<Row> {
        self.rows.get(key)
    }

    fn scan(&self, from: &Key, to: &Key, limit: usize) -> Vec<(Key, Row)> {
        self.rows.scan(from, to, limit)
    }

    fn chunk(&self, digest: Digest) -> Option<Bytes> {
        let mut last = self.last.borrow_mut();
        if last.as_ref().is_none_or(|(known, _)| *known != digest) {
            *last = Some((digest, self.rows.chunk(digest)?));
        }
        last.as_ref().map(|(_, text)| text.clone())
    }
}
