//! What a handler calls: parts whose results are saved, and the waits between them.

use std::{fmt::Debug, future::Future, time::Duration};

use proto::api::{TaskFailure, TaskWait, outcome::Result as Outcome, saved_result::Result as Saved};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

use super::{Failure, Task, connection::OUTPUT_BYTES_MAX, replay::Kind, values};

impl From<TaskFailure> for Failure {
    fn from(TaskFailure { code, message, permanent }: TaskFailure) -> Self {
        Self { code, message, permanent }
    }
}

impl From<Failure> for TaskFailure {
    fn from(Failure { code, message, permanent }: Failure) -> Self {
        Self { code, message, permanent }
    }
}

impl Task {
    /// Runs a part of the task whose result is needed only once.
    ///
    /// The result is saved in the cluster before this returns. If the task is handed out again, because its worker was
    /// lost, an attempt has failed, or after a wait, its handler starts from the beginning, and `run` returns the saved
    /// results without calling `work`.
    ///
    /// So what happens between two parts must depend on nothing but the input and their results. Parts may share a
    /// name, run at the same time and contain other parts. They finish in the same order in every run. Branches need
    /// different names if a timer, I/O or the random order of `select!` decides which of them calls `run` first. The
    /// results of a task may have 64 MiB each, and count towards the size of its session.
    ///
    /// A part cannot wait with [`Task::sleep`] or [`Task::signal`]. The handler should call all three itself: in tasks
    /// that it spawns, every call needs a name of its own.
    ///
    /// `work` may be called again if the worker is lost before its result is saved: what it changes elsewhere should
    /// carry a key that stays the same, such as the ids of session and step with the name of the part.
    ///
    /// ```
    /// # use {sdk::worker::{Failure, Task}, serde_json::{Value, json}};
    /// # async fn charge(_key: &str) -> Result<String, Failure> { Ok(String::new()) }
    /// # async fn ship(_payment: &str) -> Result<u64, Failure> { Ok(0) }
    /// async fn order(task: Task) -> Result<Value, Failure> {
    ///     let key = format!("{}/{}/charge", task.session, task.step);
    ///     let payment = task.run("charge", || charge(&key)).await?;
    ///     let parcel = task.run("ship", || ship(&payment)).await?;
    ///     Ok(json!({"parcel": parcel}))
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// That of `work`, which is saved if the handler goes on after it. Or the saved result is of another type.
    ///
    /// The handler is dropped, and the task fails permanently, if the result cannot be saved as it is or the call
    /// cannot be told from another one.
    pub fn run<T, F>(&self, name: &str, work: impl FnOnce() -> F) -> impl Future<Output = Result<T, Failure>>
    where
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T, Failure>>,
    {
        let call = self.parts.call(name, Kind::Part);
        async move {
            if let Some(saved) = self.parts.admit(call).await {
                return read(name, saved);
            }
            // The handler gets the same as in later runs.
            let ended = self.parts.work(call, work).await.map(|output| values::encode(name, &output));
            let (saved, result) = match ended {
                Ok(Ok((json, output))) => (Saved::OutputJson(json), Ok(output)),
                Ok(Err(refusal)) => return self.parts.refuse(refusal).await,
                Err(failure) => {
                    let failure = failure.truncated();
                    (Saved::Failure(failure.clone().into()), Err(failure))
                }
            };
            self.parts.finish(call, saved).await;
            result
        }
    }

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
    /// The handler already waits for something else, or this is inside a part.
    pub async fn sleep(&self, duration: Duration) -> Result<(), Failure> {
        self.parts.check_wait("sleep")?;
        let call = self.parts.call("sleep", Kind::Sleep);
        if (duration.is_zero() && !self.parts.is_saved(call)) || self.parts.admit(call).await.is_some() {
            return Ok(());
        }
        Err(self.wait(call, "", duration).await)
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
    /// The handler already waits for something else, or this is inside a part.
    pub async fn signal(&self, name: &str, timeout: Option<Duration>) -> Result<Option<Value>, Failure> {
        self.parts.check_wait(name)?;
        let call = self.parts.call(name, Kind::Signal);
        match self.parts.admit(call).await {
            Some(Saved::Elapsed(_)) => Ok(None),
            Some(saved) => read(name, saved).map(Some),
            // No time at all would mean no limit.
            None => {
                let timeout = timeout.map(|timeout| timeout.max(Duration::from_millis(1)));
                Err(self.wait(call, name, timeout.unwrap_or_default()).await)
            }
        }
    }

    /// Drops the handler, and lets the task start over with another input, without its saved results and with a new
    /// idempotency key. So a task can have any number of parts. The session keeps its signals, and the number of the
    /// attempt stays the same.
    ///
    /// ```
    /// # use {sdk::worker::{Failure, Task}, serde_json::{Value, json}};
    /// # async fn import(_page: u64) -> Result<bool, Failure> { Ok(false) }
    /// async fn import_pages(task: Task) -> Result<Value, Failure> {
    ///     let page = task.input["page"].as_u64().unwrap_or(0);
    ///     let has_more = task.run("import", || import(page)).await?;
    ///     if has_more { task.renew(&json!({"page": page + 1})).await } else { Ok(json!({"pages": page + 1})) }
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns only if the input has more than 64 MiB as JSON, the handler waits for something, or this is inside a
    /// part.
    pub async fn renew(&self, input: &Value) -> Result<Value, Failure> {
        self.parts.check_wait("renew")?;
        match input.to_string() {
            json if json.len() > OUTPUT_BYTES_MAX => Err(Failure::too_large("the new input", json.len())),
            json => Err(self.parts.give_back("renew", Outcome::RenewJson(json)).await),
        }
    }

    async fn wait(&self, call: usize, signal: &str, duration: Duration) -> Failure {
        let for_ms = u64::try_from(duration.as_micros().div_ceil(1000)).unwrap_or(u64::MAX);
        let name = self.parts.stored_name(call);
        let wait = TaskWait { name: name.clone(), signal: signal.to_owned(), for_ms };
        self.parts.give_back(&name, Outcome::Wait(wait)).await
    }
}

fn read<T: DeserializeOwned>(name: &str, saved: Saved) -> Result<T, Failure> {
    let unexpected = |problem: &dyn Debug| {
        let message = format!("the saved result of {name:?} is not what the handler expects: {problem:?}");
        Failure::permanent("unexpected_result", message)
    };
    match saved {
        Saved::OutputJson(json) => serde_json::from_str(&json).map_err(|error| unexpected(&error)),
        Saved::Failure(failure) => Err(failure.into()),
        Saved::Elapsed(_) => Err(unexpected(&"the end of a wait")),
    }
}
