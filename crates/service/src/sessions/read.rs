//! Reading sessions.

use std::sync::Arc;

use api::{
    ApiError, Result, Text,
    events::{EVENTS_PAGE_MAX, EventPage},
    sessions::{Audit, Circuit, Description, PendingStep, Session, Summary},
};
use engine::values::Values;
use ids::{Digest, Seq, SessionId, StepId};
use machine::{EventData, Key, Read, Row, SessionStatus, StepStatus, limits};
use serde_json::{Value, json};
use tokio::task::block_in_place;

use super::{
    Sessions, admission,
    approvals::SHOWN_BYTES_MAX,
    approvers, large, outline, output, pending, progress, questions,
    show::{self, failure_of, needs, unusable_answer, waits_for},
    shown::read_shown,
    steps::{build_steps, step_rows},
};
use crate::errors;

/// Maximum steps in a response.
pub(super) const STEPS_MAX: usize = 1_000;
/// Size of its values at which a page of events ends. Parsed, they can take thirty times as much memory.
const EVENTS_PAGE_BYTES: usize = 1 << 20;
/// Events read at a time, each with a value of up to 256 KiB.
const EVENTS_PER_SCAN: usize = 64;

impl Sessions {
    /// A session with its steps and output.
    pub(super) async fn read_session(&self, tenant: &str, id: SessionId, stale: bool) -> Result<Session> {
        let group = self.shards.group_of(id)?;
        if !stale {
            self.shards.read(group).await?;
        }
        let running = self.running(id).await;
        // Before the session, so that what is shown is at least as recent.
        let as_of = stale.then(|| Text(group.latest().shard().now));
        let view = group.session_view(id);
        let (row, definition) = self.owned(&view, tenant, id)?;
        let values = Values::new(&view, id, &definition);
        let unavailable = |error: engine::values::Error| json!({"unavailable": error.to_string()});
        let output = (row.status == SessionStatus::Completed)
            .then(|| large::read_within(&values, large::OUTPUT, large::INLINE_BYTES_MAX));
        let (output, output_url) = match output {
            None => (Value::Null, None),
            // Every part of it was checked before it was stored, so only the depth of the whole can be wrong.
            Some(Ok(Some(text))) => match serde_json::from_slice(&text) {
                Ok(output) => (output, None),
                Err(_) => (Value::Null, Some(output::path(id))),
            },
            Some(Ok(None)) => (large::output_placeholder(), None),
            Some(Err(error)) => (unavailable(error), None),
        };
        let (rows, more) = step_rows(&view, id, StepId::default(), STEPS_MAX);
        let steps = build_steps(&view, (id, &definition), &self.specs, &running, rows);
        let input = match view.value(id, Seq(0)) {
            Some(stored) if machine::is_chunked(&stored) => large::placeholder(Seq(0)),
            _ => values.input().unwrap_or_else(unavailable),
        };
        view.check().map_err(errors::storage)?;
        let progress = progress::latest(&running).filter(|_| row.status == SessionStatus::Running);
        let summary = Summary { progress, ..show::summary(id, row) };
        Ok(Session {
            summary,
            input,
            input_url: None,
            output,
            output_url,
            steps,
            steps_truncated: more.is_some(),
            as_of,
        })
    }

    /// Events from a sequence number on, as this node has them.
    pub(crate) async fn read_events(
        &self,
        tenant: &str,
        id: SessionId,
        from: Seq,
        limit: usize,
        linearizable: bool,
    ) -> Result<EventPage> {
        let group = self.shards.group_of(id)?;
        if linearizable {
            self.shards.read(group).await?;
        }
        // Streams read after every commit, and mostly few events. The latest rows are as good as a view, unless the
        // session gains or loses events during the read.
        let latest = group.latest();
        if let Ok((page, head)) = self.event_page(&latest, (tenant, id), from, limit)
            && latest.session(id).is_some_and(|row| row.head == head)
        {
            latest.check().map_err(errors::storage)?;
            return Ok(page);
        }
        let view = group.session_view(id);
        let page = self.event_page(&view, (tenant, id), from, limit);
        view.check().map_err(errors::storage)?;
        Ok(page?.0)
    }

    /// A page of events, and the head of the session's hash chain before they were read.
    fn event_page(
        &self,
        rows: &impl Read,
        (tenant, id): (&str, SessionId),
        from: Seq,
        limit: usize,
    ) -> Result<(EventPage, Digest)> {
        let (row, definition) = self.owned(rows, tenant, id)?;
        let values = Values::new(rows, id, &definition);
        let limit = limit.clamp(1, EVENTS_PAGE_MAX);
        let (mut events, mut next, mut bytes) = (Vec::new(), from, 0);
        while next < row.next_seq && events.len() < limit && bytes < EVENTS_PAGE_BYTES {
            let Some(Row::Event(mut event, digest)) = rows.get(&Key::Event(id, next)) else {
                // The removal of a large session takes several commits, and its own row goes last.
                return Err(ApiError::not_found(format!("event {next} of session {id} any more")));
            };
            let chunked = event.data.value().filter(|value| machine::is_chunked(value)).cloned();
            let chunked_len = chunked.as_ref().map_or(0, machine::value_len);
            if chunked_len >= EVENTS_PAGE_BYTES && !events.is_empty() {
                break;
            }
            // A turn is shown in another form than it is stored in.
            if let Some(stored) = chunked.filter(|_| matches!(event.data, EventData::ToolsCalled { .. }))
                && let Some(answer) = Arc::make_mut(&mut event).data.value_mut()
            {
                let content = block_in_place(|| rows.content(&stored));
                *answer =
                    content.ok_or_else(|| outline::unreadable(format!("event {next} lacks a chunk")))?;
            }
            next = Seq(next.0 + 1);
            events.push(show::event(&event, digest, event.step.map(|step| values.path(step))));
            bytes += event.data.content_len().max(chunked_len);
        }
        Ok((
            EventPage { events, next: next.0, ended: row.status.is_ended() && next >= row.next_seq },
            row.head,
        ))
    }

    /// Verifies the hash chain over a session's events.
    pub(super) async fn read_audit(&self, tenant: &str, id: SessionId) -> Result<Audit> {
        let group = self.shards.group_of(id)?;
        self.shards.read(group).await?;
        let view = group.session_view(id);
        let (row, _) = self.owned(&view, tenant, id)?;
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
                Err(place) => broken = Some(at + place),
            }
        }
        if let Err(error) = view.check() {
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

    /// Why a session is not moving.
    pub(super) async fn read_description(&self, tenant: &str, id: SessionId) -> Result<Description> {
        let group = self.shards.group_of(id)?;
        self.shards.read(group).await?;
        let running = self.running(id).await;
        let view = group.session_view(id);
        let (row, definition) = self.owned(&view, tenant, id)?;
        let values = Values::new(&view, id, &definition);
        let (mut pending_steps, mut room) = (Vec::new(), SHOWN_BYTES_MAX);
        for step in pending(&view, id) {
            let Some(step_row) = view.step(id, step) else { continue };
            let in_flight = running.iter().find(|running| running.step == step);
            let (signal, approval) = needs(&view, &definition, (id, step), &step_row);
            let waits_for = match step_row.status {
                StepStatus::Ready if in_flight.is_none() && row.paused().is_some() => {
                    "the session to be resumed".to_owned()
                }
                StepStatus::Ready => match in_flight.map(|of| (of.started_at, of.detail.as_str())) {
                    Some((None, detail)) if !detail.is_empty() => detail.to_owned(),
                    Some((Some(at), detail)) if !detail.is_empty() => format!("{detail}, since {at}"),
                    Some((Some(at), _)) => format!("its work, running since {at}"),
                    Some((None, _)) => "a free slot: the leader is at its work limit".to_owned(),
                    None => "the leader to dispatch it".to_owned(),
                },
                StepStatus::Backoff => {
                    format!(
                        "its next attempt, at {}",
                        step_row.timer.map(|at| at.to_string()).unwrap_or_default()
                    )
                }
                _ => match step_row.detail.child() {
                    Some(child) => format!("its child, session {child}"),
                    None if !step_row.waits.is_empty() => show::waits_for_any(&step_row),
                    None => waits_for((signal.as_deref(), approval), step_row.timer),
                },
            };
            let by = approvers::show(&view, (id, &definition), step).filter(|_| approval);
            let waits_for = match &by {
                Some(by) => format!("{waits_for} ({by})"),
                None => waits_for,
            };
            let shown = approval
                .then(|| block_in_place(|| read_shown(&view, (id, &definition), step, &mut room)))
                .transpose()?;
            let pending_step = PendingStep {
                shown,
                signal,
                approval,
                by,
                path: values.path(step),
                number: Text(step),
                status: Text(step_row.status),
                attempt: step_row.attempt.0,
                waits_for,
                last_error: step_row.failed.and_then(|seq| failure_of(&view, id, seq)),
            };
            pending_steps.extend(questions::describe(
                &view,
                (id, &definition),
                pending_step,
                &step_row,
                &mut room,
            )?);
        }
        let providers = self.providers.status().into_iter().map(|provider| Circuit {
            provider: provider.name,
            circuit: provider.breaker.name().into(),
            in_flight: provider.in_flight,
        });
        let queued = admission::waits_for(&view, id, &row);
        let answer = unusable_answer(&view, id, &row);
        view.check().map_err(errors::storage)?;
        let mut summary = show::summary(id, row);
        if let Some(error) = &mut summary.error {
            error.answer = answer;
        }
        Ok(Description {
            queued,
            summary,
            pending: pending_steps,
            providers: providers.collect(),
            writes_stopped: self.shards.node().status().writes_stopped,
        })
    }
}

const _: () = assert!(STEPS_MAX <= limits::NODES_MAX, "a response need not hold every step");
