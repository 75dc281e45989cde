//! Work that waits in the Redis of agentexec or OAO, as sessions with one task.

use serde_json::{Value, json};

use crate::names::{fingerprint, title};

/// A system whose queued work can be imported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Queue {
    /// Tasks in a list, and in one more for each lock key.
    Agentexec,
    /// Jobs in a list, and in one for each worker that has taken some.
    Oao,
}

/// A piece of queued work.
#[derive(Debug, PartialEq)]
pub struct Work {
    /// Its id in the other system.
    pub id: String,
    /// The queue of its task, and the name of its workflow.
    pub queue: String,
    /// The input of its task.
    pub input: Value,
    /// How many attempts it has left.
    pub attempts: u64,
}

impl Work {
    /// The workflow of its session.
    #[must_use]
    pub fn workflow(&self) -> Value {
        let task = json!({"id": "task", "task": {"queue": self.queue, "input": "input"}});
        json!({"name": self.queue, "retry": {"max_attempts": self.attempts}, "steps": [task]})
    }
}

/// A schedule of agentexec.
#[derive(Debug, PartialEq)]
pub struct Schedule {
    /// What each slot starts.
    pub work: Work,
    /// When.
    pub cron: String,
    /// How many sessions it has yet to start; 0 for no end.
    pub runs: u64,
    /// Its metadata, as labels.
    pub labels: Vec<(String, String)>,
}

/// agentexec tries a task once, and then three more times.
const ATTEMPTS: u64 = 4;

fn text<'v>(item: &'v Value, name: &str) -> Result<&'v str, String> {
    item[name].as_str().filter(|text| !text.is_empty()).ok_or_else(|| format!("expected `{name}`, a string"))
}

fn parse(json: &[u8]) -> Result<Value, String> {
    workflow::json::parse(json).map_err(|error| format!("expected JSON: {error}"))
}

/// agentexec may wrap a context with the name of its Python class.
fn context(mut context: Value) -> Value {
    if context["__type__"].is_string() && context.get("data").is_some() {
        context["data"].take()
    } else {
        context
    }
}

impl Queue {
    /// Reads an item of a list.
    ///
    /// ```
    /// let item = br#"{"task_name": "send.mail", "context": {"to": "ada"}, "agent_id": "7", "retry_count": 1}"#;
    /// let work = import::queued::Queue::Agentexec.work(item).unwrap();
    /// assert_eq!((&*work.queue, work.attempts), ("send_mail", 3));
    /// ```
    ///
    /// # Errors
    ///
    /// It is not what this system writes.
    pub fn work(self, json: &[u8]) -> Result<Work, String> {
        let item = parse(json)?;
        let (id, queue, input, attempts) = match self {
            Self::Agentexec => {
                let attempts = ATTEMPTS.saturating_sub(item["retry_count"].as_u64().unwrap_or(0));
                ("agent_id", title(text(&item, "task_name")?), "context", attempts)
            }
            Self::Oao => (
                "job_id",
                "oao".to_owned(),
                "payload",
                item["retries_left"].as_u64().unwrap_or(3).min(999) + 1,
            ),
        };
        let input = item.get(input).cloned().ok_or_else(|| format!("expected `{input}`"))?;
        Ok(Work { id: text(&item, id)?.to_owned(), queue, input: context(input), attempts: attempts.max(1) })
    }
}

/// Reads a schedule of agentexec, and its key.
///
/// # Errors
///
/// It is not what agentexec writes.
pub fn schedule(key: &str, json: &[u8]) -> Result<Schedule, String> {
    let item = parse(json)?;
    let (queue, input) =
        (title(text(&item, "task_name")?), context(parse(text(&item, "context")?.as_bytes())?));
    // The key is the task, the pattern and a hash of the context.
    let id = format!("{queue}-{}", fingerprint(key));
    let label = |(name, value): (&String, &Value)| {
        (name.clone(), value.as_str().map_or_else(|| value.to_string(), str::to_owned))
    };
    Ok(Schedule {
        work: Work { id, queue, input, attempts: ATTEMPTS },
        cron: text(&item, "cron")?.to_owned(),
        // It counts the runs after the next one, and is -1 for no end.
        runs: item["repeat"].as_u64().map_or(0, |repeat| repeat.saturating_add(1)),
        labels: item["metadata"].as_object().into_iter().flatten().map(label).collect(),
    })
}
