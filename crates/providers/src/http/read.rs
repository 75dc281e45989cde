//! Reads the body of an answer as it arrives, within the timeouts and the memory of its call.

use std::{pin::pin, time::Duration};

use headroom::Intake;
use reqwest::Response;
use tokio::time::{Instant, sleep_until};

use super::{HttpProvider, body::Body, exchange::connection_error};
use crate::{CallError, DeltaSink, answer::Answer};

/// An answer takes memory in steps of this size, in bytes. Below it, nothing counts, so an ordinary answer never waits
/// behind downloads. The provider's slots limit how many there are.
const MEMORY_STEP_BYTES: usize = 256 << 10;
/// Timeout for the end of the stream, once the vendor has sent the finish reason and the usage.
const END_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for the usage, once the vendor has sent the finish reason.
const USAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// What arrives within this time after a delta is passed on together at its end, because each delta takes locks of the
/// whole node. The HTTP client hands out one chunk at a time, and does not tell whether it has more.
const DELTA_INTERVAL: Duration = Duration::from_millis(1);

/// Where an answer goes while it arrives, and until when.
#[derive(Clone, Copy)]
pub(super) struct Reader<'a> {
    /// When an answer that has begun is broken off.
    pub(super) limit: Option<Instant>,
    pub(super) on_delta: Option<DeltaSink<'a>>,
    pub(super) intake: Option<&'a Intake>,
}

impl HttpProvider {
    /// Reads an answer to its end. Its last part may not have been passed on yet.
    pub(super) async fn read(
        &self,
        mut response: Response,
        sent_bytes: usize,
        started: Instant,
        answer: &mut Answer,
        Reader { mut limit, on_delta, intake }: Reader<'_>,
    ) -> Result<(), CallError> {
        let (wire, idle) = (self.options.wire, self.options.idle_timeout);
        let (mut body, mut received) = (Body::Unknown, 0);
        let (mut deadline, mut next_delta) = (started + self.options.first_token_timeout, started);
        // It is set to the deadline, unless a delta is due before.
        let mut timer = pin!(sleep_until(deadline));
        let pass_on = |answer: &mut Answer| {
            answer.pass_on(on_delta);
            answer.pass_on_usage(sent_bytes, on_delta);
        };
        while !answer.has_ended && !answer.is_too_long() {
            let arrived = tokio::select! {
                biased;
                piece = response.chunk() => Some(piece),
                () = &mut timer => None,
            };
            let piece = match arrived {
                Some(Ok(Some(piece))) => piece,
                Some(Ok(None)) => break,
                None if timer.deadline() < deadline => {
                    pass_on(answer);
                    timer.as_mut().reset(deadline);
                    continue;
                }
                // The answer itself is complete.
                Some(Err(_)) | None if answer.finish_reason.is_some() => break,
                Some(Err(error)) => return Err(connection_error(error)),
                None if matches!(body, Body::Unknown) => return Err(self.first_token_timeout_error()),
                None if limit == Some(deadline) => return Err(CallError::timeout()),
                None => {
                    let message = format!("the answer stalled for {idle:?}");
                    return Err(CallError::transient("idle_timeout", message, true));
                }
            };
            body.push(wire, &piece, answer)?;
            let mut now = Instant::now();
            if body.is_stream() {
                answer.first_chunk.get_or_insert(now - started);
            }
            received += piece.len();
            answer.check_stream(received)?;
            let held = answer.held_bytes() + body.buffered();
            let intake = intake.filter(|_| held > MEMORY_STEP_BYTES);
            let is_due = now >= next_delta || intake.is_some();
            if is_due {
                pass_on(answer);
                next_delta = now + DELTA_INTERVAL;
            }
            if let Some(intake) = intake {
                let before = intake.waited();
                Box::pin(intake.expect(held.next_multiple_of(MEMORY_STEP_BYTES), 0)).await;
                limit = limit.map(|limit| limit + intake.waited().saturating_sub(before));
                now = Instant::now();
            }
            let is_finished = answer.finish_reason.is_some() && wire.has_final_finish_reason();
            let end_timeout = if answer.usage.received.is_some() { END_TIMEOUT } else { USAGE_TIMEOUT };
            deadline = now + if is_finished { end_timeout.min(idle) } else { idle };
            if let Some(limit) = limit.filter(|_| body.is_stream()) {
                deadline = deadline.min(limit);
            }
            timer.as_mut().reset(if is_due { deadline } else { deadline.min(next_delta) });
        }
        body.end(wire, answer)
    }
}
