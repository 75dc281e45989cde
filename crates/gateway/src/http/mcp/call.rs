//! A call of a tool that waits for its session: until the end, until a person has to be asked, or until the client had
//! better come back.

use std::{collections::HashSet, time::Duration};

use api::{Result, mcp::SEPARATOR};
use axum::response::Response;
use futures_util::{StreamExt as _, stream};
use ids::Seq;
use machine::{SessionRow, SessionStatus};
use serde_json::{Value, json};
use service::attended::Attended;
use tokio::time::Instant;

use super::{approvals::Waits, exchange::Exchange, results};
use crate::http::{events, json_rpc::Error};

/// How long a session may run before it becomes a task.
const WAIT_FOR_TASK: Duration = Duration::from_secs(1);
/// How long a client without tasks waits. Most clients give up after a minute.
const WAIT: Duration = Duration::from_secs(50);
/// How long a stream stays open after it has sent a form.
const WAIT_FOR_PERSON: Duration = Duration::from_secs(600);

pub(super) struct Call {
    exchange: Exchange,
    session: Attended,
    deadline: Instant,
    /// Null if the client wants no progress.
    progress_token: Value,
    /// Whether it is an error if the session does not end.
    needs_end: bool,
    /// The number of events at the last report of progress, and when the waits were last read.
    reported: Seq,
    described: Seq,
    waits: Waits,
    /// The seals of the forms that were sent on the stream.
    asked: HashSet<String>,
}

enum Next {
    /// A notification or a request.
    Interim(Value),
    Result(Value),
}

impl Call {
    pub(super) fn new(exchange: Exchange, session: Attended, progress_token: Value, needs_end: bool) -> Self {
        let deadline = Instant::now() + if exchange.client.has_tasks { WAIT_FOR_TASK } else { WAIT };
        let (reported, described, waits, asked) = Default::default();
        Self { exchange, session, deadline, progress_token, needs_end, reported, described, waits, asked }
    }

    /// Answers with JSON, or with a stream if something comes before the result.
    pub(super) async fn respond(self) -> std::result::Result<Response, Error> {
        let mut call = Box::new(self);
        let first = match call.next().await? {
            Next::Result(result) => return Ok(call.exchange.respond(result)),
            Next::Interim(message) => call.exchange.event(&message),
        };
        let rest = stream::unfold(Some(call), |call| async move {
            let mut call = call?;
            let (message, is_last) = match call.next().await {
                Ok(Next::Interim(message)) => (message, false),
                Ok(Next::Result(result)) => (call.exchange.response(result), true),
                Err(error) => (Error::from(error).message(&call.exchange.id), true),
            };
            Some((call.exchange.event(&message), (!is_last).then_some(call)))
        });
        Ok(events::respond(stream::iter([first]).chain(rest)))
    }

    async fn next(&mut self) -> Result<Next> {
        loop {
            let row = self.session.row().await?;
            if row.status.is_ended() {
                return results::ended(&mut self.session, &row).await.map(Next::Result);
            }
            if !self.progress_token.is_null() && self.reported < row.next_seq {
                self.reported = row.next_seq;
                let params = json!({"progressToken": self.progress_token, "progress": row.next_seq.0});
                return Ok(Next::Interim(
                    json!({"jsonrpc": "2.0", "method": "notifications/progress", "params": params}),
                ));
            }
            if !self.exchange.client.has_tasks && self.described < row.next_seq {
                (self.described, self.waits) =
                    (row.next_seq, self.exchange.waits(self.session.id, &row).await?);
            }
            if let Some(form) = self.next_form() {
                return Ok(Next::Interim(form));
            }
            // A node that stops hands the session over to the client, which asks another one.
            let result = match self.handover(&row, Instant::now() >= self.deadline)? {
                None if self.session.changed(&row, self.deadline).await.is_err() => {
                    self.handover(&row, true)?
                }
                result => result,
            };
            if let Some(result) = result {
                self.session.detach();
                return Ok(Next::Result(result));
            }
        }
    }

    /// After a handshake, a form is a request on the stream. Its id tells any node what the response decides.
    fn next_form(&mut self) -> Option<Value> {
        let client = &self.exchange.client;
        let mut own = self.waits.own.iter().filter(|_| client.has_forms && !client.is_stateless);
        let approval = own.find(|approval| self.asked.insert(approval.seal.clone()))?;
        self.deadline = Instant::now() + WAIT_FOR_PERSON;
        let mut form = approval.request();
        form["jsonrpc"] = "2.0".into();
        form["id"] = format!("{}{SEPARATOR}{}", self.session.id, approval.seal).into();
        Some(form)
    }

    /// The result that tells the client how to go on with the session; `None` if the call waits further.
    fn handover(&self, row: &SessionRow, is_late: bool) -> Result<Option<Value>> {
        let (client, id, Waits { own, needs_person, words, .. }) =
            (&self.exchange.client, self.session.id, &self.waits);
        let can_ask = client.has_forms && !own.is_empty();
        Ok(if client.has_tasks {
            let mut task = self.exchange.task(&self.session, row)?;
            task["resultType"] = "task".into();
            (is_late || row.status != SessionStatus::Running).then_some(task)
        } else if can_ask && client.is_stateless {
            let forms: Value =
                own.iter().map(|approval| (approval.path.clone(), approval.request())).collect();
            let state = own
                .iter()
                .fold(id.to_string(), |state, approval| format!("{state}{SEPARATOR}{}", approval.seal));
            Some(json!({"resultType": "input_required", "inputRequests": forms, "requestState": state}))
        } else {
            let is_stuck = *needs_person && !can_ask || row.paused().is_some();
            (is_late || is_stuck).then(|| results::pending(id, words, self.needs_end))
        })
    }
}
