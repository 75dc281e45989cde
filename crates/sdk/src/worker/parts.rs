//! Parts of a task: their saved results, and the waits between them.

use std::{
    collections::HashMap, fmt::Debug, future::Future, pin::pin, sync::Arc, task::Poll, time::Duration,
};

use parking_lot::Mutex;
use proto::api::{
    Save, SavedResult, TaskFailure, TaskWait, outcome::Result as Outcome, saved_result::Result as Saved,
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use tokio::sync::{mpsc, oneshot};

use super::{Failure, HandlerMessage, Task, connection::OUTPUT_BYTES_MAX};

/// The parts of a task that are finished, and what its handler waits for.
#[derive(Debug)]
pub(super) struct Parts {
    /// Id of the task.
    pub(super) task: String,
    state: Mutex<State>,
    /// Only one request to save results may be on its way.
    saving: tokio::sync::Mutex<()>,
    pub(super) sender: mpsc::Sender<HandlerMessage>,
}

#[derive(Debug, Default)]
struct State {
    /// Saved results that the handler has not asked for yet.
    saved: HashMap<String, Saved>,
    /// Number of results that are known to be saved.
    count: u32,
    /// How often the handler has used each name.
    names: HashMap<String, u32>,
    /// Failures that count only if the handler goes on after them.
    failures: Vec<SavedResult>,
    running: u32,
    /// Name of the wait, and the outcome with which the worker gives the task back.
    wait: Option<(String, Outcome)>,
}

/// Counts a part that is running.
struct Running<'a>(&'a Parts);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.state.lock().running -= 1;
    }
}

/// Ends a wait whose future is dropped, because the handler needs it no longer.
struct Waiting<'a>(&'a Parts);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.state.lock().wait = None;
    }
}

impl Parts {
    pub(super) fn new(task: String, saved: Vec<SavedResult>, sender: mpsc::Sender<HandlerMessage>) -> Self {
        let count = u32::try_from(saved.len()).unwrap_or(u32::MAX);
        let saved = saved.into_iter().filter_map(|of| Some((of.name, of.result?))).collect();
        let state = Mutex::new(State { saved, count, ..State::default() });
        Self { task, state, saving: tokio::sync::Mutex::default(), sender }
    }

    /// Runs a handler until it returns, or until all that it does is wait.
    pub(super) async fn run<F: Future>(self: &Arc<Self>, handler: F) -> Result<F::Output, Outcome> {
        let ended = {
            let mut handler = pin!(handler);
            std::future::poll_fn(|context| match handler.as_mut().poll(context) {
                Poll::Ready(output) => Poll::Ready(Ok(output)),
                Poll::Pending => {
                    let mut state = self.state.lock();
                    let wait = if state.running == 0 { state.wait.take() } else { None };
                    wait.map_or(Poll::Pending, |(_, outcome)| Poll::Ready(Err(outcome)))
                }
            })
            .await
        };
        if ended.is_err() {
            // What cannot be saved is done again.
            let _ = self.save(None).await;
        }
        ended
    }

    /// The name under which a result is saved: a repeated name gets a number. Returns the result too, if it is known.
    fn next(&self, name: &str) -> (String, Option<Saved>) {
        let mut state = self.state.lock();
        let uses = state.names.entry(name.to_owned()).or_default();
        *uses += 1;
        let name = if *uses == 1 { name.to_owned() } else { format!("{name}#{uses}") };
        let saved = state.saved.remove(&name);
        (name, saved)
    }

    fn start(&self) -> Running<'_> {
        self.state.lock().running += 1;
        Running(self)
    }

    /// Saves a result, after the failures that the handler has gone on from.
    ///
    /// Ends even if the handler stops waiting for it, because later requests depend on the number of saved results.
    async fn save(self: &Arc<Self>, result: Option<SavedResult>) -> Result<(), Failure> {
        let failures = std::mem::take(&mut self.state.lock().failures);
        let results: Vec<_> = failures.into_iter().chain(result).collect();
        if results.is_empty() {
            return Ok(());
        }
        let parts = Arc::clone(self);
        match tokio::spawn(async move { parts.save_next(results).await }).await {
            Ok(Some(saved)) => saved,
            // The task is no longer needed, and this handler is about to be dropped.
            _ => std::future::pending().await,
        }
    }

    /// Returns `None` if the task is no longer needed.
    async fn save_next(&self, results: Vec<SavedResult>) -> Option<Result<(), Failure>> {
        let _turn = self.saving.lock().await;
        let after = self.state.lock().count;
        let count = u32::try_from(results.len()).ok()?;
        let (reply, saved) = oneshot::channel();
        let save = Save { task: self.task.clone(), after, results };
        self.sender.send(HandlerMessage::Save(save, reply)).await.ok()?;
        let refused = saved.await.ok()?;
        if refused.is_none() {
            self.state.lock().count += count;
        }
        Some(refused.map_or(Ok(()), |refused| Err(refused.into())))
    }
}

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
    /// So what happens between two parts must depend on nothing but the input and their results. Parts that run at the
    /// same time need different names, of at most 128 bytes. The results of a task may take up at most 1 MiB in total.
    ///
    /// A part cannot wait with [`Task::sleep`] or [`Task::signal`]. The handler must call all three itself, not in
    /// tasks that it spawns.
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
    /// That of `work`, which is saved if the handler goes on after it. Or the result cannot be saved: it is too large,
    /// or the task has been handed to another worker.
    pub async fn run<T, F>(&self, name: &str, work: impl FnOnce() -> F) -> Result<T, Failure>
    where
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T, Failure>>,
    {
        let (name, saved) = self.parts.next(name);
        let unexpected = |problem: &dyn Debug| Failure {
            code: "unexpected_result".into(),
            message: format!("the saved result of {name:?} is not what the handler expects: {problem:?}"),
            permanent: true,
        };
        match saved {
            Some(Saved::OutputJson(json)) => {
                return serde_json::from_str(&json).map_err(|error| unexpected(&error));
            }
            Some(Saved::Failure(failure)) => return Err(failure.into()),
            Some(Saved::Elapsed(_)) => return Err(unexpected(&"the end of a wait")),
            None => {}
        }
        let _running = self.parts.start();
        // The next worker must not take another way than this one.
        self.parts.save(None).await?;
        match work().await {
            Ok(output) => {
                let json = serde_json::to_string(&output).map_err(|error| unexpected(&error))?;
                if json.len() > OUTPUT_BYTES_MAX {
                    return Err(Failure::too_large(json.len()));
                }
                self.parts.save(Some(SavedResult { name, result: Some(Saved::OutputJson(json)) })).await?;
                Ok(output)
            }
            Err(failure) => {
                // The same that later runs of the handler get.
                let failure = failure.truncated();
                let result = Some(Saved::Failure(failure.clone().into()));
                self.parts.state.lock().failures.push(SavedResult { name, result });
                Err(failure)
            }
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
    /// The handler already waits for something else.
    pub async fn sleep(&self, duration: Duration) -> Result<(), Failure> {
        match self.parts.next("sleep") {
            (_, Some(_)) => Ok(()),
            _ if duration.is_zero() => Ok(()),
            (name, None) => self.wait(name, "", duration).await,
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
    /// The handler already waits for something else.
    pub async fn signal(&self, name: &str, timeout: Option<Duration>) -> Result<Option<Value>, Failure> {
        match self.parts.next(name) {
            (_, Some(Saved::OutputJson(json))) => Ok(Some(serde_json::from_str(&json).unwrap_or_default())),
            (_, Some(_)) => Ok(None),
            // No time at all would mean no limit.
            (part, None) => {
                let timeout = timeout.map(|timeout| timeout.max(Duration::from_millis(1)));
                self.wait(part, name, timeout.unwrap_or_default()).await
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
    /// Returns only if the input has more than 256 KiB as JSON, or the handler waits for something.
    pub async fn renew(&self, input: &Value) -> Result<Value, Failure> {
        match input.to_string() {
            json if json.len() > OUTPUT_BYTES_MAX => Err(Failure::too_large(json.len())),
            json => self.give_back("renew".into(), Outcome::RenewJson(json)).await,
        }
    }

    async fn wait<T>(&self, name: String, signal: &str, duration: Duration) -> Result<T, Failure> {
        let for_ms = u64::try_from(duration.as_micros().div_ceil(1000)).unwrap_or(u64::MAX);
        self.give_back(name.clone(), Outcome::Wait(TaskWait { name, signal: signal.to_owned(), for_ms }))
            .await
    }

    /// Has the worker give the task back. Returns only if that is impossible.
    async fn give_back<T>(&self, name: String, outcome: Outcome) -> Result<T, Failure> {
        self.parts.save(None).await?;
        {
            let mut state = self.parts.state.lock();
            if let Some((other, _)) = &state.wait {
                let message =
                    format!("the handler waits for {other:?} already; it can wait for one thing at a time");
                return Err(Failure { code: "concurrent_waits".into(), message, permanent: true });
            }
            state.wait = Some((name, outcome));
        }
        let _waiting = Waiting(&self.parts);
        std::future::pending().await
    }
}
