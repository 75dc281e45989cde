//! A session as a task.

use api::{Result, Right, error};
use ids::{SessionId, Timestamp};
use machine::{SessionRow, SessionStatus, hash};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use service::{attended::Attended, reads::Ask};

use super::{agent::Exchange, answers};

/// The label with the id of a task's context.
pub(super) const CONTEXT_LABEL: &str = "a2a_context";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum State {
    #[serde(rename = "TASK_STATE_UNSPECIFIED")]
    Unspecified,
    #[serde(rename = "TASK_STATE_SUBMITTED")]
    Submitted,
    #[serde(rename = "TASK_STATE_WORKING")]
    Working,
    #[serde(rename = "TASK_STATE_INPUT_REQUIRED")]
    InputRequired,
    #[serde(rename = "TASK_STATE_COMPLETED")]
    Completed,
    #[serde(rename = "TASK_STATE_FAILED")]
    Failed,
    #[serde(rename = "TASK_STATE_CANCELED")]
    Canceled,
    /// No session has these states, but a list may ask for them.
    #[serde(rename = "TASK_STATE_REJECTED", alias = "TASK_STATE_AUTH_REQUIRED")]
    Other,
}

impl State {
    pub(super) fn is_terminal(self) -> bool {
        matches!(self, Self::Completed | Self::Failed | Self::Canceled)
    }

    /// The state of a session that needs no input.
    pub(super) fn of(status: SessionStatus) -> Self {
        match status {
            SessionStatus::Queued => Self::Submitted,
            SessionStatus::Running | SessionStatus::Waiting => Self::Working,
            SessionStatus::Completed => Self::Completed,
            SessionStatus::Failed => Self::Failed,
            SessionStatus::Canceled => Self::Canceled,
        }
    }
}

/// A task without its artifact.
pub(super) struct Status {
    pub(super) id: SessionId,
    pub(super) context: String,
    pub(super) state: State,
    pub(super) changed: Timestamp,
    /// The parts of the agent's message, if it has one.
    pub(super) parts: Vec<Value>,
}

impl Status {
    pub(super) fn new(id: SessionId, labels: &[(String, String)], state: State, changed: Timestamp) -> Self {
        let context = labels.iter().find(|(key, _)| key == CONTEXT_LABEL);
        let context = context.map_or_else(|| id.to_string(), |(_, context)| context.clone());
        Self { id, context, state, changed, parts: Vec::new() }
    }

    /// The status of a task that has just taken a message, however far it has got since.
    pub(super) fn working(id: SessionId, row: &SessionRow) -> Self {
        let state = if row.status == SessionStatus::Queued { State::Submitted } else { State::Working };
        Self::new(id, &row.labels, state, row.updated_at)
    }

    fn to_json(&self) -> Value {
        let mut status = json!({"state": self.state, "timestamp": self.changed.to_string()});
        if !self.parts.is_empty() {
            let (task, parts) = (self.id.to_string(), json!(self.parts));
            // The same at every node, so that a client knows a message that it has seen.
            let id = format!("{:032x}", hash(&[&task, &self.changed.to_string(), &parts.to_string()]));
            status["message"] = json!({"messageId": id, "taskId": task, "contextId": self.context,
                "role": "ROLE_AGENT", "parts": parts});
        }
        status
    }

    pub(super) fn task(&self) -> Value {
        json!({"id": self.id.to_string(), "contextId": self.context, "status": self.to_json()})
    }

    /// The item of a stream with this status.
    pub(super) fn update(&self) -> Value {
        json!({"statusUpdate": {"taskId": self.id.to_string(), "contextId": self.context, "status": self.to_json()}})
    }
}

/// Whether a session has children. What they need shows in no event of its own.
pub(super) fn has_children(row: &SessionRow) -> bool {
    row.tree.as_ref().is_some_and(|tree| tree.children > 0)
}

impl Exchange {
    /// The status of a task. The values of its approvals have at most `room` bytes together.
    pub(super) async fn status(&self, id: SessionId, row: &SessionRow, room: usize) -> Result<Status> {
        let mut status = Status::new(id, &row.labels, State::of(row.status), row.updated_at);
        if let Some(error) = row.error.as_ref().filter(|_| status.state == State::Failed) {
            status.parts.push(json!({"text": format!("{}: {}", error.failure.code, error.failure.message)}));
        }
        if status.state.is_terminal() || row.waiting == 0 && !has_children(row) && row.paused().is_none() {
            return Ok(status);
        }
        let asks = self.gateway.sessions.reads.asks(&self.caller.tenant, id, room).await?;
        // A signal that is awaited beside other work may never be meant to come, such as one that stops that work.
        if asks.open.iter().any(|(_, ask)| !asks.is_working || !matches!(ask, Ask::Signal(_))) {
            status.state = State::InputRequired;
            status.parts = match self.caller.require(Right::SessionsRead) {
                Ok(()) => {
                    asks.open.iter().flat_map(|(session, ask)| answers::describe(*session, ask)).collect()
                }
                Err(refusal) => vec![json!({"text": format!("The task needs input: {}", refusal.detail)})],
            };
        }
        Ok(status)
    }
}

/// The only artifact of a task: its output.
pub(super) fn artifact(parts: Vec<Value>) -> Value {
    let mut artifact = json!({"artifactId": "output", "name": "output"});
    artifact["parts"] = parts.into();
    artifact
}

/// The parts for the output of a session that has completed. One of more than `bytes_max` is only referred to.
pub(super) async fn output(session: &mut Attended, bytes_max: usize) -> Result<Vec<Value>> {
    if session.output_len()? <= bytes_max {
        session.make_room().await?;
    }
    Ok(match session.output(bytes_max) {
        Err(large) if large.code == error::TOO_LARGE => vec![json!({"text": large.detail})],
        Err(error) => return Err(error),
        Ok(Value::Null) => Vec::new(),
        Ok(Value::Array(files)) if !files.is_empty() && files.iter().all(is_file) => {
            files.into_iter().map(part).collect()
        }
        Ok(output) => vec![part(output)],
    })
}

/// Whether a value is a file, and has nothing that a part would lose.
fn is_file(value: &Value) -> bool {
    let is_of_file = |(name, field): (&String, &Value)| {
        field.is_string() && ["media_type", "name", "base64", "url"].contains(&name.as_str())
    };
    value["media_type"].is_string()
        && value["base64"].is_string() != value["url"].is_string()
        && value.as_object().is_some_and(|fields| fields.iter().all(is_of_file))
}

fn part(mut value: Value) -> Value {
    let mut part = json!({});
    if is_file(&value) {
        for (from, to) in
            [("base64", "raw"), ("url", "url"), ("media_type", "mediaType"), ("name", "filename")]
        {
            if let Some(field) = value.get_mut(from) {
                part[to] = field.take();
            }
        }
    } else if value.is_string() {
        part["text"] = value;
    } else {
        (part["data"], part["mediaType"]) = (value, "application/json".into());
    }
    part
}
