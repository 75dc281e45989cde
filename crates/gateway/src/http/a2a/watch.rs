//! Follows the status of a task.

use std::time::Duration;

use api::Result;
use axum::response::{IntoResponse as _, Response};
use ids::Seq;
use machine::limits::LARGE_VALUE_BYTES_MAX;
use serde_json::Value;
use service::attended::Attended;
use tokio::time::Instant;

use super::{
    agent::Exchange,
    task::{self, State, Status, has_children},
};
use crate::http::Json;

/// Maximum size of the values that a status shows for approval. Larger ones are decided in the inbox.
const SHOWN_BYTES_MAX: usize = 1 << 20;
/// Minimum time between two readings of what a session needs. Each reads all its pending steps.
const INTERVAL: Duration = Duration::from_millis(50);
/// The same for a session with children, which is read also without an event.
const TREE_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct Watch {
    pub(super) exchange: Exchange,
    pub(super) session: Attended,
    /// What the client knows.
    known: Option<(State, Vec<Value>)>,
    /// The number of events at the last reading, and the earliest time for the next.
    read: Option<Seq>,
    read_at: Instant,
}

impl Watch {
    pub(super) fn new(exchange: Exchange, session: Attended) -> Self {
        Self { exchange, session, known: None, read: None, read_at: Instant::now() }
    }

    /// Takes it that the client knows this status.
    pub(super) fn after(self, status: &Status) -> Self {
        Self { known: Some((status.state, status.parts.clone())), ..self }
    }

    /// The status, once it differs from the last one, has become final, or the deadline has passed.
    pub(super) async fn next(&mut self, deadline: Instant) -> Result<Status> {
        loop {
            let (row, now) = (self.session.row().await?, Instant::now());
            let is_due = row.status.is_ended() || now >= deadline;
            let may_differ = self.read != Some(row.next_seq) || has_children(&row);
            if is_due || may_differ && now >= self.read_at {
                let status = self.exchange.status(self.session.id, &row, SHOWN_BYTES_MAX).await?;
                self.read = Some(row.next_seq);
                self.read_at = Instant::now() + if has_children(&row) { TREE_INTERVAL } else { INTERVAL };
                let is_known =
                    |(state, parts): &(State, Vec<Value>)| *state == status.state && *parts == status.parts;
                if is_due || !self.known.as_ref().is_some_and(is_known) {
                    self.known = Some((status.state, status.parts.clone()));
                    return Ok(status);
                }
            }
            self.session
                .changed(&row, if may_differ { deadline.min(self.read_at) } else { deadline })
                .await?;
        }
    }

    /// The parts of the task's artifact; none unless it has completed.
    pub(super) async fn output(&mut self, status: &Status) -> Result<Vec<Value>> {
        match status.state {
            State::Completed => task::output(&mut self.session, LARGE_VALUE_BYTES_MAX).await,
            _ => Ok(Vec::new()),
        }
    }

    pub(super) async fn task(&mut self, status: &Status) -> Result<Value> {
        let (mut task, parts) = (status.task(), self.output(status).await?);
        if !parts.is_empty() {
            task["artifacts"] = vec![task::artifact(parts)].into();
        }
        Ok(task)
    }

    pub(super) fn respond(self, result: Value) -> Response {
        Json(self.exchange.success(result)).into_response()
    }
}
