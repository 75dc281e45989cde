//! Parts of a task, whose results are saved.

use std::{fmt::Debug, future::Future};

use futures_util::TryFutureExt as _;
use proto::api::{self, ModelUsage, saved_result::Result as Saved};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use tokio::time::Instant;

use super::{DetailedFailure, Failure, Task, connection::OUTPUT_BYTES_MAX, replay::Kind, values};

/// Maximum size of a part's input, and of a failure's data, as JSON.
const DETAIL_BYTES_MAX: usize = 64 << 10;

/// The name of a part, and what events and the dashboard say about it.
#[derive(Debug, Clone, Copy)]
pub struct Part<'a> {
    name: &'a str,
    kind: &'static str,
    input: Option<&'a Value>,
}

impl<'a> Part<'a> {
    /// Any part.
    #[must_use]
    pub fn new(name: &'a str) -> Self {
        Self { name, kind: "", input: None }
    }

    /// A call of a model.
    #[must_use]
    pub fn model(name: &'a str) -> Self {
        Self { kind: "model", ..Self::new(name) }
    }

    /// A call of a tool.
    #[must_use]
    pub fn tool(name: &'a str) -> Self {
        Self { kind: "tool", ..Self::new(name) }
    }

    /// Records what the part was given, unless that has more than 64 KiB as JSON.
    #[must_use]
    pub fn input(self, input: &'a Value) -> Self {
        Self { input: Some(input), ..self }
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
    /// A part cannot wait, as with [`Task::sleep`]. The handler should make all these calls itself: in tasks
    /// that it spawns, every call needs a name of its own.
    ///
    /// `work` may be called again if the worker is lost before its result is saved: what it changes elsewhere should
    /// carry a key that stays the same: the task's `idempotency_key` with the name of the part.
    ///
    /// ```
    /// # use {sdk::worker::{Failure, Task}, serde_json::{Value, json}};
    /// # async fn charge(_key: &str) -> Result<String, Failure> { Ok(String::new()) }
    /// # async fn ship(_payment: &str) -> Result<u64, Failure> { Ok(0) }
    /// async fn order(task: Task) -> Result<Value, Failure> {
    ///     let key = format!("{}/charge", task.idempotency_key);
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
        let work = || work().err_into::<DetailedFailure>();
        self.run_part(Part::new(name), work).err_into::<Failure>()
    }

    /// Runs a part that says what it is, or whose failure has data. The rules of [`Task::run`] apply.
    ///
    /// ```
    /// # use {sdk::{api::ModelUsage, worker::{Failure, Part, Task}}, serde_json::{Value, json}};
    /// # async fn complete(_prompt: &Value) -> Result<(String, u64, u64), Failure> { Ok(Default::default()) }
    /// async fn answer(task: Task) -> Result<Value, Failure> {
    ///     let text = task.run_part(Part::model("answer").input(&task.input), || async {
    ///         let (text, input_tokens, output_tokens) = complete(&task.input).await?;
    ///         let model = "small".into();
    ///         task.report_usage(ModelUsage { model, input_tokens, output_tokens, ..Default::default() })?;
    ///         Ok(text)
    ///     });
    ///     Ok(json!(text.await?))
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// As for [`Task::run`].
    #[expect(clippy::result_large_err, reason = "handlers get this very type")]
    pub fn run_part<T, F>(
        &self,
        part: Part<'_>,
        work: impl FnOnce() -> F,
    ) -> impl Future<Output = Result<T, DetailedFailure>>
    where
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T, DetailedFailure>>,
    {
        let Part { name, kind, input } = part;
        let call = self.parts.call(name, if kind.is_empty() { Kind::Part } else { Kind::Paid });
        async move {
            if let Some(saved) = self.parts.admit(call).await {
                return self.read(call, name, saved);
            }
            let began = Instant::now();
            let (ended, usage) = self.parts.work(call, work).await;
            let description = (!kind.is_empty() || input.is_some() || usage.is_some()).then(|| api::Part {
                kind: kind.to_owned(),
                input_json: detail(input),
                duration_ms: u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX),
                usage,
                items: Vec::new(),
            });
            // The handler gets the same as in later runs.
            let (saved, failure_json, result) = match ended.map(|output| values::encode(name, &output)) {
                Ok(Ok((json, output))) => (Saved::OutputJson(json), String::new(), Ok(output)),
                Ok(Err(refusal)) => return self.parts.refuse(refusal).await,
                Err(DetailedFailure { failure, data }) => {
                    let (failure, json) = (failure.truncated(), detail(data.as_ref()));
                    let data = serde_json::from_str(&json).ok();
                    (Saved::Failure(failure.clone().into()), json, Err(DetailedFailure { failure, data }))
                }
            };
            self.parts.describe(call, description, failure_json);
            self.parts.finish(call, saved).await;
            result
        }
    }

    /// Reports what a call of a model has used. It is saved with the part whose function makes this call, and then
    /// counts for budgets and service levels.
    ///
    /// # Errors
    ///
    /// This is not the function of a part, or that has reported a call already.
    pub fn report_usage(&self, usage: ModelUsage) -> Result<(), Failure> {
        let message = "each call of a model needs a part of its own, whose function reports its usage";
        self.parts
            .set_usage(usage)
            .then_some(())
            .ok_or_else(|| Failure::permanent("usage_without_part", message.into()))
    }

    /// The saved result of a call, as the handler expects it.
    #[expect(clippy::result_large_err, reason = "handlers get this very type")]
    pub(super) fn read<T: DeserializeOwned>(
        &self,
        call: usize,
        name: &str,
        saved: Saved,
    ) -> Result<T, DetailedFailure> {
        let unexpected = |problem: &dyn Debug| {
            let message =
                format!("the saved result of {name:?} is not what the handler expects: {problem:?}");
            Failure::permanent("unexpected_result", message).into()
        };
        match saved {
            Saved::OutputJson(json) => serde_json::from_str(&json).map_err(|error| unexpected(&error)),
            Saved::Failure(failure) => {
                let data = self.parts.failure_data(call).and_then(|json| serde_json::from_str(&json).ok());
                Err(DetailedFailure { failure: failure.into(), data })
            }
            Saved::Elapsed(_) => Err(unexpected(&"the end of a wait")),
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
    /// Returns only if the input has more than 64 MiB as JSON, this is inside a part, or another branch renews the
    /// task already.
    pub async fn renew(&self, input: &Value) -> Result<Value, Failure> {
        self.parts.check_wait("renew")?;
        match input.to_string() {
            json if json.len() > OUTPUT_BYTES_MAX => Err(Failure::too_large("the new input", json.len())),
            json => Err(self.parts.renew(json).await),
        }
    }
}

/// The JSON of a part's input or of a failure's data; empty if there is none, or if the cluster would not keep it.
fn detail(value: Option<&Value>) -> String {
    value.map(Value::to_string).filter(|json| json.len() <= DETAIL_BYTES_MAX).unwrap_or_default()
}
