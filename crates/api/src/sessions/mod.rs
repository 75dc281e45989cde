//! Sessions: starting, listing, reading and steering them.

mod budget;
mod pauses;
mod requests;
mod responses;
mod start;
mod trials;
mod updates;

use serde_json::Value;

pub(crate) use self::requests::CONSISTENCIES;
pub use self::{
    budget::{Budget, on_exceeded},
    pauses::{Pause, Raise, ResumeRequest},
    requests::{
        CancelRequest, DescribeQuery, ListQuery, ReadQuery, RetryRequest, SessionQuery, SignalRequest,
        TEXT_CHARS_MAX, default_limit, is_stale, parse_id,
    },
    responses::{
        Approvers, Audit, Charge, Circuit, Description, Failure, ModelUse, PendingStep, Progress, Session,
        SessionPage, SessionUsage, Shown, Step, StepCall, Summary, Tokens,
    },
    start::{
        BATCH_STARTS_MAX, BatchRequest, BatchResult, BatchResults, Continued, StartQuery, StartRequest,
        StartResponse, Started, WAIT_MS_MAX, check_batch, durability,
    },
    trials::{Finding, RecordedTools, SCORE, START_TRIAL, Score, ScoreRequest, Trial, TrialRequest},
    updates::{PUBLISHED, Published, UPDATE, UpdateQuery, UpdateRequest, Updated},
};
use crate::{
    endpoint::{Describe, Done, Endpoint},
    operations::Operation,
};

pub(crate) const ENDPOINTS: &[&dyn Describe] = &[
    &START,
    &START_BATCH,
    &LIST,
    &GET,
    &OUTPUT,
    &FILE,
    &DESCRIBE,
    &AUDIT,
    &SIGNAL,
    &UPDATE,
    &PUBLISHED,
    &CANCEL,
    &RETRY,
    &RESUME,
    &SCORE,
    &START_TRIAL,
    &DELETE,
];

/// Starts a session.
pub const START: Endpoint<StartQuery, StartRequest, Started> =
    Endpoint::new(Operation::StartSession, |doc| {
        doc.summary("Start a session; 201 for a new one, 200 if the idempotency key has been used before")
            .description("The body has either `workflow` or `queue`.")
            .idempotency_key()
            .response::<Started>(200, "The session that an earlier identical request started")
            .response::<Started>(201, "A new session");
    });

/// Starts many sessions.
pub const START_BATCH: Endpoint<(), BatchRequest, BatchResults> =
    Endpoint::new(Operation::StartSessions, |doc| {
        doc.summary("Start up to 1,000 sessions, with a body of at most 65 MiB")
            .description(
                "Each start succeeds or fails by itself, and counts towards the rate limits. Those with the \
                 same lock key are started in order. Those that the batch has not reached after 10 seconds \
                 have the status 429.",
            )
            .response::<BatchResults>(200, "The result of each start");
    });

/// Lists sessions.
pub const LIST: Endpoint<ListQuery, (), SessionPage> = Endpoint::new(Operation::ListSessions, |doc| {
    doc.summary("List sessions, newest first").description(
        "A search ends after 0.8 seconds. So a page may be short or empty, and still have a `next_cursor`.",
    );
});

/// Reads a session.
pub const GET: Endpoint<SessionQuery, (), Session> = Endpoint::new(Operation::GetSession, |doc| {
    doc.summary("Get a session with its steps and output");
});

/// Reads the whole output of a session.
pub const OUTPUT: Endpoint<(), (), Value> = Endpoint::new(Operation::GetSessionOutput, |doc| {
    doc.summary("Get the full output of a completed session, whatever its size; 409 if there is none")
        .response::<Value>(200, "The output");
});

/// Reads a file from the output of a session.
pub const FILE: Endpoint<(), (), ()> = Endpoint::new(Operation::GetResultFile, |doc| {
    doc.summary("Get a result file").media::<String>(200, "text/plain");
});

/// Explains what a session waits for.
pub const DESCRIBE: Endpoint<DescribeQuery, (), Description> =
    Endpoint::new(Operation::DescribeSession, |doc| {
        doc.summary("Explain why a session is not progressing");
    });

/// Verifies the events of a session.
pub const AUDIT: Endpoint<(), (), Audit> = Endpoint::new(Operation::AuditSession, |doc| {
    doc.summary("Verify the hash chain over a session's events");
});

/// Sends a signal.
pub const SIGNAL: Endpoint<(), SignalRequest, Done> = Endpoint::new(Operation::SignalSession, |doc| {
    doc.summary("Send a session a signal: a named value").idempotency_key();
});

/// Cancels a session.
pub const CANCEL: Endpoint<(), CancelRequest, Done> = Endpoint::new(Operation::CancelSession, |doc| {
    doc.summary("Cancel a session").idempotency_key();
});

/// Retries a failed session.
pub const RETRY: Endpoint<(), RetryRequest, Done> = Endpoint::new(Operation::RetrySession, |doc| {
    doc.summary("Re-run the failed steps of a failed session")
        .description("With a corrected workflow, completed steps keep their outputs.")
        .optional_body()
        .idempotency_key();
});

/// Resumes a paused session.
pub const RESUME: Endpoint<(), ResumeRequest, Done> = Endpoint::new(Operation::ResumeSession, |doc| {
    let conflict = "The session is not paused (not_paused), has already been resumed (already_decided), or would \
                    still be at a limit (still_exceeded)";
    doc.summary("Add to the limits of a session that has paused or failed at one, and let it go on")
        .idempotency_key()
        .response::<Done>(200, "Success")
        .problem(409, conflict);
});

/// Deletes a session.
pub const DELETE: Endpoint<(), (), Done> = Endpoint::new(Operation::DeleteSession, |doc| {
    doc.summary("Delete a session that has ended, with everything about it");
});
