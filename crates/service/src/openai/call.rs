//! Waits for the session of a call, and reports its usage or its failure.

use std::{sync::Arc, time::Duration};

use api::{ApiError, error, openai::Error, sessions::WAIT_MS_MAX};
use ids::Seq;
use machine::{Failure, FailureClass, Key, Read as _, SessionRow, SessionStatus, TokenDetails};
use serde_json::{Value, json};
use tokio::time::Instant;
use workflow::{Exposure, payload::Payload};

use super::{OpenAi, Result};
use crate::{
    attended::{Arrival, Attended},
    errors,
    workflows::WorkflowRef,
};

/// Maximum number of a session's last events that are read for the details of its usage.
const EVENTS_READ_MAX: u64 = 1_000;
/// Number of them in one round trip, if the node has no replica.
const EVENTS_AT_ONCE: u64 = 32;
/// The failures that the request has caused, and not the vendor or the configuration.
const REQUEST_FAILURES: [&str; 7] = [
    "refused",
    "context_exceeded",
    "answer_withheld",
    "model_refused",
    "invalid_schema",
    providers::UNSUPPORTED_FILE,
    providers::UNSUPPORTED_PARAMETER,
];

/// The session of a call.
#[derive(Debug)]
pub(super) struct Call {
    pub(super) openai: Arc<OpenAi>,
    pub(super) session: Attended,
    deadline: Instant,
    /// Whether a retry is a new session that has no effect but its cost. A workflow may have others, and with an
    /// idempotency key a retry would get the same failure.
    is_repeatable: bool,
}

impl Call {
    pub(super) async fn start(
        openai: &Arc<OpenAi>,
        arrival: Arrival,
        work: (WorkflowRef, Payload),
    ) -> Result<Self> {
        let is_repeatable = arrival.idempotency_key.is_none() && matches!(work.0, WorkflowRef::Source(_));
        let session = openai.attended.start(Exposure::OpenAi, arrival, work).await?;
        let deadline = Instant::now() + Duration::from_millis(WAIT_MS_MAX);
        Ok(Self { openai: Arc::clone(openai), session, deadline, is_repeatable })
    }

    /// The call of a session that an earlier request has started. Nobody waits for it.
    pub(super) fn resume(openai: &Arc<OpenAi>, session: Attended) -> Self {
        Self { openai: Arc::clone(openai), session, deadline: Instant::now(), is_repeatable: false }
    }

    /// Waits until the session has completed, and there is memory for its output. The future may be dropped, and the
    /// wait taken up again.
    pub(super) async fn completed(&mut self) -> Result<Arc<SessionRow>> {
        loop {
            let (row, id) = (self.session.row().await?, self.session.id);
            let (code, detail) = match (row.status, &row.error, row.paused()) {
                (SessionStatus::Completed, ..) => {
                    self.session.make_room().await?;
                    return Ok(Arc::clone(&row));
                }
                (SessionStatus::Failed, Some(error), _) => return Err(self.failed(&error.failure)),
                (status, ..) if status.is_ended() => {
                    (error::ALREADY_ENDED, format!("session {id} was canceled"))
                }
                (.., Some(pause)) => {
                    let reason = &pause.reason;
                    let detail =
                        format!("the budget of {} {} does not allow the call", reason.limit, reason.unit());
                    let error = ApiError::new(error::BUDGET_EXCEEDED, detail);
                    return Err(Error { code: Some(reason.code.clone()), ..error.into() });
                }
                _ if Instant::now() >= self.deadline => {
                    (error::CALL_FAILED, format!("session {id} has not ended within an hour"))
                }
                _ => {
                    self.session.changed(&row, self.deadline).await?;
                    continue;
                }
            };
            return Err(Error { is_final: true, ..ApiError::new(code, detail).into() });
        }
    }

    pub(super) fn failed(&self, failure: &Failure) -> Error {
        let code = match failure.code.as_str() {
            _ if failure.class == FailureClass::Limit => error::BUDGET_EXCEEDED,
            code if REQUEST_FAILURES.contains(&code) => error::CALL_REFUSED,
            "rate_limited" => error::OVERLOADED,
            _ => error::CALL_FAILED,
        };
        let is_final = failure.class != FailureClass::Transient || !self.is_repeatable;
        let is_unsupported = failure.code == providers::UNSUPPORTED_PARAMETER;
        let param =
            failure.message.split_once(": ").filter(|_| is_unsupported).map(|(name, _)| name.to_owned());
        Error {
            error: ApiError::new(code, &failure.message),
            code: Some(failure.code.clone()),
            param,
            is_final,
        }
    }

    /// The field `usage` of a response, and the field `orchestra` for what OpenAI has no name for. Both include the
    /// attempts and models that have failed.
    pub(super) fn usage(&self, row: &SessionRow) -> Result<(Value, Value)> {
        let (id, total) = (self.session.id, row.total_usage().models);
        let rows = self.openai.shards.group_of(id)?.latest();
        let (mut details, mut model, mut from_cache) = (TokenDetails::default(), None, false);
        // The first event is the start, which has the request and no report.
        let first = row.next_seq.0.saturating_sub(EVENTS_READ_MAX).max(1);
        for seq in first..row.next_seq.0 {
            if (seq - first).is_multiple_of(EVENTS_AT_ONCE) {
                let page = seq..row.next_seq.0.min(seq + EVENTS_AT_ONCE);
                rows.prefetch(&page.map(|seq| Key::Event(id, Seq(seq))).collect::<Vec<_>>());
            }
            if let Some(report) = rows.event(id, Seq(seq)).as_ref().and_then(|event| event.data.report()) {
                details += report.token_details;
                (model, from_cache) =
                    (Some(format!("{}/{}", report.provider, report.model)), report.cached.is_some());
            }
        }
        rows.check().map_err(errors::storage)?;
        let usage = json!({
            "prompt_tokens": total.tokens_in,
            "completion_tokens": total.tokens_out,
            "total_tokens": total.tokens_in.saturating_add(total.tokens_out),
            "prompt_tokens_details": {"cached_tokens": details.cached, "cache_write_tokens": details.cache_written},
            "completion_tokens_details": {"reasoning_tokens": details.reasoning},
        });
        let own = json!({"session": id.to_string(), "model": model, "cost_microusd": total.cost_microusd,
            "from_cache": from_cache, "estimated": details.estimated});
        Ok((usage, own))
    }
}
