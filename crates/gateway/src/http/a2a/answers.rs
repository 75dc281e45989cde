//! What a task asks, and the messages that answer it.
//!
//! **Invariant:** only data that names an approval decides it, and that name has the digest of the value shown.

use api::{ApiError, Operation, error};
use ids::SessionId;
use serde::Deserialize;
use serde_json::{Value, json};
use service::{approvals::ApprovalRef, attended::Attended, reads::Ask};

use super::{
    agent::Exchange,
    error::{Fault, Result},
    input,
    message::{Content, Sent},
    task::Status,
};

/// Separates the session, the step and the digest in the name of an approval.
const SEPARATOR: char = ':';
const HOW_TO_DECIDE: &str =
    "send a data part with this `approval`, and `decision`: approve, reject, or edit with a `value`";

/// The parts that say what a session needs: a text for people and models, and data for programs.
pub(super) fn describe(session: SessionId, ask: &Ask) -> Vec<Value> {
    let (text, data) = match ask {
        Ask::Signal(name) => {
            (format!("The task waits for `{name}`. Send it as a message."), Some(json!({"signal": name})))
        }
        Ask::Resume => {
            (format!("Session {session} has paused at a limit of its budget, until it is resumed."), None)
        }
        Ask::Approval { step, path, shown, by } => {
            let prompt = shown.prompt.clone().filter(|prompt| !prompt.is_empty());
            let prompt = prompt.unwrap_or_else(|| format!("Approve step {path}?"));
            let rule = by.as_ref().map(|by| format!(" It needs {by}.")).unwrap_or_default();
            match &shown.value {
                Some(value) => {
                    let name = format!("{session}{SEPARATOR}{step}{SEPARATOR}{}", shown.digest);
                    let text = format!(
                        "{prompt}{rule}\n\n{value}\n\nThe approval is {name}. To decide, {HOW_TO_DECIDE}."
                    );
                    (text, Some(json!({"approval": name, "step": path, "prompt": prompt, "value": value})))
                }
                None => (
                    format!("{prompt}{rule} Its value is too large to show here: decide it in the inbox."),
                    None,
                ),
            }
        }
    };
    let data = data.map(|data| json!({"data": data, "mediaType": "application/json"}));
    [json!({"text": text})].into_iter().chain(data).collect()
}

/// The data that decides an approval.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Decided {
    approval: String,
    decision: String,
    value: Option<Value>,
    reason: Option<String>,
}

/// The data that names the signal that it is for.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Signaled {
    signal: String,
    #[serde(default)]
    payload: Value,
}

impl Exchange {
    /// Gives a message to the task that it names.
    pub(super) async fn answer_task(
        &self,
        task: &str,
        Sent { key, context, content, .. }: Sent,
    ) -> Result<Attended> {
        let mut session = self.find(task).await?;
        let (id, row) = (session.id, session.row().await?);
        if context.is_some_and(|context| context != Status::working(id, &row).context) {
            return Err(ApiError::invalid(format!("message.contextId: task {id} has another one")).into());
        }
        let (store, tenant) = (&self.gateway.sessions.store, &self.caller.tenant);
        // By now the task may wait for something else, which a repeated message must not answer.
        if store.has_used_key(tenant, id, &key)? {
            return Ok(session);
        }
        if row.status.is_ended() {
            return Err(Fault::unsupported(format!(
                "task {id} has ended; send the message without `taskId`"
            )));
        }
        let answered = match content.data.iter().any(|data| data.get("approval").is_some()) {
            true => self.decide(id, content, &key).await?,
            false => self.signal(id, content, &key).await?,
        };
        // A repetition looks for the key in the task's own session.
        if answered != id
            && let Err(error) = store.claim(tenant, id, &key, &["a2a"]).await
            && error.code != error::ALREADY_ENDED
        {
            return Err(error.into());
        }
        self.caught_up(session).await
    }

    /// Returns the session of the approval.
    async fn decide(&self, task: SessionId, content: Content, key: &str) -> api::Result<SessionId> {
        let Content { text, mut data, files } = content;
        let only = data.pop().filter(|_| data.is_empty() && files.is_empty());
        let only = only
            .ok_or_else(|| ApiError::invalid("message.parts: expected one decision, and at most a text"))?;
        let Decided { approval, decision, value, reason } = serde_json::from_value(only)
            .map_err(|error| ApiError::invalid(format!("message.parts: {error}; {HOW_TO_DECIDE}")))?;
        let unknown = || ApiError::invalid("approval: expected one that the status of this task has shown");
        let [session, step, digest] = approval.split(SEPARATOR).collect::<Vec<_>>()[..] else {
            return Err(unknown());
        };
        let id: SessionId = session.parse().map_err(|_| unknown())?;
        let decision =
            api::approvals::decision(&decision, value.map(Into::into), reason.or(text).unwrap_or_default())?;
        let mut ancestor = id;
        while ancestor != task {
            let row = self.gateway.sessions.store.try_row_of(ancestor)?;
            ancestor = row.and_then(|row| row.parent()).ok_or_else(unknown)?.session;
        }
        let target = ApprovalRef { step: Some(step), digest: Some(digest) };
        self.approve(id, target, decision, Some(key)).await.map(|()| id)
    }

    /// Sends a signal that the task waits for. Returns the session that got it, or else the task.
    async fn signal(&self, task: SessionId, content: Content, key: &str) -> Result<SessionId> {
        let (sessions, tenant) = (&self.gateway.sessions, &self.caller.tenant);
        let (open, payload) = (sessions.reads.asks(tenant, task, 0).await?.open, input::payload(content)?);
        let signals: Vec<(SessionId, &String)> = open
            .iter()
            .filter_map(
                |(session, ask)| if let Ask::Signal(name) = ask { Some((*session, name)) } else { None },
            )
            .collect();
        let named = Signaled::deserialize(&payload).ok().and_then(|Signaled { signal, payload }| {
            signals.iter().find(|(_, name)| **name == signal).map(|awaited| (*awaited, payload))
        });
        let has_approval = open.iter().any(|(_, ask)| matches!(ask, Ask::Approval { .. }));
        let ((_, name), payload) = match (named, &signals[..]) {
            (Some(named), _) => named,
            (None, _) if has_approval => {
                let detail =
                    format!("task {task} waits for an approval, which no text decides: {HOW_TO_DECIDE}");
                return Err(ApiError::invalid(detail).into());
            }
            (None, []) => return Err(Fault::unsupported(format!("task {task} waits for no message"))),
            (None, [only]) if payload.get("signal").is_none() => (*only, payload),
            (None, _) => {
                let names: Vec<&str> = signals.iter().map(|(_, name)| name.as_str()).collect();
                let expected =
                    format!("expected data with `payload`, and one of {} as `signal`", names.join(", "));
                return Err(ApiError::invalid(format!("message.parts: {expected}")).into());
            }
        };
        for &(id, _) in signals.iter().filter(|(_, awaited)| *awaited == name) {
            if self.bind(task, key, (id, name.as_str())).await? {
                let sending = sessions.steering.signal(tenant, id, name.clone(), payload.into(), Some(key));
                return Ok(self.act(Operation::SignalSession, Some(id), sending).await.map(|()| id)?);
            }
        }
        // An earlier attempt was for a wait that is over.
        Ok(task)
    }

    /// Binds a message to the signal of one session. Returns false if an earlier attempt has bound it to another.
    ///
    /// A child and the task store the key in separate commits. If a node dies between the two, only this keeps the
    /// repeated message from answering the next wait.
    async fn bind(&self, task: SessionId, key: &str, (id, name): (SessionId, &str)) -> api::Result<bool> {
        let (store, tenant) = (&self.gateway.sessions.store, &self.caller.tenant);
        // No key of a client has a line break.
        let key = format!("{key}\nreceiver");
        if id == task && !store.has_used_key(tenant, task, &key)? {
            return Ok(true);
        }
        let receiver = id.to_string();
        let request = [receiver.as_str(), name];
        let claiming = store.claim(tenant, task, &key, &request);
        match self.act(Operation::SignalSession, Some(id), claiming).await {
            Err(error) if error.code == error::KEY_REUSED => Ok(false),
            claimed => claimed.map(|()| true),
        }
    }
}
