//! What a handler waits for without occupying its worker: time, signals, children and people.
//!
//! Waits are futures like any other, so `join!` waits for all of them and `select!` for the first. One that is dropped
//! is closed: its child is canceled, and its question leaves the inbox.

use std::{future::Future, time::Duration};

use proto::api::{Awaited, ChildCall, Question, awaited::Event, saved_result::Result as Saved};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Map, Value};

use super::{DetailedFailure, Failure, Task, connection::OUTPUT_BYTES_MAX, replay::Kind};

/// What a child runs.
#[derive(Debug, Clone, Copy)]
pub enum Child<'a> {
    /// The workflow of this name.
    Workflow(&'a str),
    /// One task, for the workers of this queue.
    Queue(&'a str),
}

/// What a person has decided.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Decision {
    /// Go on with the value.
    Approve,
    /// Go on with another value.
    Edit,
    /// Do not go on.
    Reject,
}

impl Decision {
    /// The name in the API.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Approve => "approve",
            Self::Edit => "edit",
            Self::Reject => "reject",
        }
    }
}

/// A person's answer to a question.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Answer {
    /// What was decided.
    pub decision: Decision,
    /// The value that was shown, the edited one, or null after a rejection.
    pub value: Value,
    /// The reason for a rejection.
    pub reason: String,
    /// The person, or else their tenant.
    pub by: String,
}

/// A decision as it is saved. Nodes of release 0.4 say nothing about the question but the value of an approval.
#[derive(Deserialize)]
struct Decided {
    #[serde(flatten)]
    answer: Answer,
    prompt: Option<String>,
    /// An `Option` could not tell a `shown` of null from none.
    #[serde(flatten)]
    rest: Map<String, Value>,
}

impl Decided {
    fn is_about(&self, prompt: &str, value: &Value) -> bool {
        let Answer { decision, value: approved, .. } = &self.answer;
        let shown = if *decision == Decision::Approve { Some(approved) } else { self.rest.get("shown") };
        self.prompt.as_ref().is_none_or(|asked| asked == prompt) && shown.is_none_or(|shown| shown == value)
    }
}

/// Whether a saved result is a person's rejection or edit.
pub(super) fn is_objection(saved: &Saved) -> bool {
    matches!(saved, Saved::OutputJson(json) if json.starts_with(r#"{"value":"#)
        && serde_json::from_str::<Answer>(json).is_ok_and(|answer| answer.decision != Decision::Approve))
}

impl Task {
    /// Waits without occupying this worker.
    ///
    /// The handler is dropped. When the time is over, the task is handed out again, to any worker; see [`Task::run`].
    ///
    /// ```
    /// # use {sdk::worker::{Failure, Task}, serde_json::{Value, json}};
    /// # use std::time::Duration;
    /// async fn remind(task: Task) -> Result<Value, Failure> {
    ///     task.sleep(Duration::from_secs(24 * 3600)).await?;
    ///     Ok(json!({"remind": task.input["user"]}))
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// This is inside a part.
    pub fn sleep(&self, duration: Duration) -> impl Future<Output = Result<(), Failure>> {
        let call = self.parts.call("sleep", Kind::Sleep);
        async move {
            if duration.is_zero() && !self.parts.is_saved(call) {
                return self.parts.check_wait("sleep");
            }
            self.wait(call, "sleep", None, Some(duration)).await.map(drop)
        }
    }

    /// Waits for a signal to the session, and returns its payload; `None` if the time is over. Like [`Task::sleep`],
    /// this does not occupy the worker.
    ///
    /// ```
    /// # use {sdk::worker::{Failure, Task}, serde_json::{Value, json}};
    /// # use std::time::Duration;
    /// async fn await_payment(task: Task) -> Result<Value, Failure> {
    ///     let receipt = task.signal("paid", Some(Duration::from_secs(3600))).await?;
    ///     Ok(json!({"paid": receipt.is_some()}))
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// This is inside a part.
    pub fn signal(
        &self,
        name: &str,
        timeout: Option<Duration>,
    ) -> impl Future<Output = Result<Option<Value>, Failure>> {
        let call = self.parts.call(name, Kind::Event);
        self.wait_until(call, name, Event::Signal(name.to_owned()), timeout)
    }

    /// Asks a person to approve, edit or reject a value, in the inbox of approvals. `None` if the time is over.
    ///
    /// A saved decision holds only for this very prompt and value. If either has changed, the person is asked again.
    ///
    /// ```
    /// # use {sdk::worker::{Decision, Failure, Task}, serde_json::{Value, json}};
    /// async fn refund(task: Task) -> Result<Value, Failure> {
    ///     let answer = task.ask("Refund this amount?", &task.input["amount"], None).await?;
    ///     Ok(json!(answer.filter(|answer| answer.decision != Decision::Reject).map(|answer| answer.value)))
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// This is inside a part, or the value has more than 64 MiB as JSON.
    pub fn ask(
        &self,
        prompt: &str,
        value: &Value,
        timeout: Option<Duration>,
    ) -> impl Future<Output = Result<Option<Answer>, Failure>> {
        let question =
            Question { prompt: prompt.to_owned(), value_json: value.to_string(), role: String::new() };
        let mut call = self.parts.call("ask", Kind::Event);
        async move {
            loop {
                let event = Event::Question(question.clone());
                match self.wait_until::<Decided>(call, "ask", event, timeout).await? {
                    Some(decided) if !decided.is_about(&question.prompt, value) => {
                        call = self.parts.call("ask", Kind::Event);
                    }
                    decided => return Ok(decided.map(|decided| decided.answer)),
                }
            }
        }
    }

    /// Runs a session as a child, once, and returns its output. It counts towards the budget of this session, and is
    /// paused and canceled with it.
    ///
    /// ```
    /// # use {sdk::worker::{Child, Failure, Task}, serde_json::{Value, json}};
    /// # use std::time::Duration;
    /// async fn research(task: Task) -> Result<Value, Failure> {
    ///     tokio::select! {
    ///         found = task.call(Child::Workflow("search"), &task.input) => Ok(found?),
    ///         late = task.sleep(Duration::from_secs(600)) => late.map(|()| json!("nothing in time")),
    ///     }
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// `child_failed`, whose data has the child's `session`, `status`, `code` and `message`; or why the child cannot
    /// start. Also as for [`Task::ask`].
    #[expect(clippy::result_large_err, reason = "handlers get this very type")]
    pub fn call<T: DeserializeOwned>(
        &self,
        child: Child<'_>,
        input: &Value,
    ) -> impl Future<Output = Result<T, DetailedFailure>> {
        let (name, workflow, queue) = match child {
            Child::Workflow(name) => (name, name, ""),
            Child::Queue(name) => (name, "", name),
        };
        let child =
            ChildCall { workflow: workflow.into(), queue: queue.into(), input_json: input.to_string() };
        let call = self.parts.call(name, Kind::Event);
        async move { self.read(call, name, self.wait(call, name, Some(Event::Child(child)), None).await?) }
    }

    async fn wait_until<T: DeserializeOwned>(
        &self,
        call: usize,
        name: &str,
        event: Event,
        timeout: Option<Duration>,
    ) -> Result<Option<T>, Failure> {
        match self.wait(call, name, Some(event), timeout).await? {
            Saved::Elapsed(_) => Ok(None),
            saved => Ok(Some(self.read(call, name, saved)?)),
        }
    }

    /// Returns the saved result of a wait. Without one, the task is given back.
    async fn wait(
        &self,
        call: usize,
        name: &str,
        event: Option<Event>,
        timeout: Option<Duration>,
    ) -> Result<Saved, Failure> {
        self.parts.check_wait(name)?;
        if let Some(saved) = self.parts.admit(call).await {
            return Ok(saved);
        }
        // No time at all would mean no limit.
        let millis =
            |timeout: Duration| u64::try_from(timeout.as_micros().div_ceil(1000)).unwrap_or(u64::MAX).max(1);
        let (name, for_ms) = (self.parts.stored_name(call), timeout.map_or(0, millis));
        if let Some(len) = event.as_ref().map(Event::encoded_len).filter(|len| *len > OUTPUT_BYTES_MAX) {
            return Err(Failure::too_large(&format!("the value of {name:?}"), len));
        }
        self.parts.add_wait(call, Awaited { name, for_ms, event }).await
    }
}
