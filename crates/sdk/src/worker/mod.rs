//! A worker executes the `task` steps that wait in its queues, outside the cluster.
//!
//! [`run`] connects to one of the endpoints, receives tasks, and calls the handler for each. A broken connection or a
//! stopped node loses no work: running tasks continue, and the worker reports them to another node, whose address it
//! has received from the cluster. The protocol is defined in `proto/orchestra/v1/workers.proto`. Connection changes are
//! logged (`tracing`).
//!
//! - **Invariant:** an outcome is kept and re-sent until the cluster confirms that it is recorded.
//! - A handler can save results on the way and wait without occupying the worker: [`Task::run`], [`Task::sleep`],
//!   [`Task::signal`], [`Task::call`], [`Task::ask`], [`Task::renew`].
//! - The handler of a revoked task is dropped. Handlers should pass the idempotency key to the systems they
//!   change.
//! - **Not here:** what the tasks do.

mod bearer;
mod cache;
mod connection;
mod driver;
mod endpoint;
mod failure;
mod journal;
mod late;
mod output;
mod parts;
mod replay;
#[cfg(test)]
mod replay_tests;
#[cfg(test)]
mod tests;
mod values;
mod waits;

use std::{future::Future, sync::Arc, time::Duration};

use proto::api::{Fetch, Fetched, Outcome, Progress, Save, TaskFailure};
use serde_json::Value;
use tokio::sync::oneshot;

use self::{connection::Worker, driver::Parts};
pub use self::{
    failure::{DetailedFailure, Failure},
    parts::Part,
    waits::{Answer, Child, Decision},
};
use crate::TokenSource;

/// Maximum size of a progress report. The cluster keeps no more.
const PROGRESS_BYTES_MAX: usize = 1 << 10;

/// Identity and connection settings of a worker.
#[derive(Debug, Clone)]
pub struct Options {
    /// gRPC URLs of nodes (`http://host:port`, `https://host:port`), at least one. Any node will do: the worker
    /// learns the addresses of the others once it is connected.
    pub endpoints: Vec<String>,
    /// Display name, at most 128 bytes.
    pub name: String,
    /// Queues to serve, 1 to 64.
    pub queues: Vec<String>,
    /// Maximum number of concurrent tasks, 1 to 10,000.
    pub capacity: u32,
    /// CA certificate that signed the nodes' certificates, in PEM, for https URLs. Default: the authorities that the
    /// system trusts.
    pub ca: Option<Vec<u8>>,
    /// Bearer token, if the cluster requires one.
    pub token: Option<String>,
}

/// What a worker says about itself beyond its [`Options`].
#[derive(Debug, Clone, Default)]
pub struct Identity {
    /// Authenticates it instead of a token.
    pub certificate: Option<ClientCertificate>,
    /// The version of its code. A session stays with the version that got its first task of a queue.
    pub version: Option<String>,
    /// Gives tokens that expire, in place of [`Options::token`]. Running tasks go on with the next one.
    pub token_source: Option<TokenSource>,
}

/// The certificate with which a client authenticates, for https URLs.
#[derive(Clone)]
pub struct ClientCertificate {
    /// The certificate, followed by any intermediate ones, in PEM.
    pub cert: Vec<u8>,
    /// Its private key, in PEM.
    pub key: Vec<u8>,
}

impl std::fmt::Debug for ClientCertificate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClientCertificate").finish_non_exhaustive()
    }
}

/// Why a worker cannot run.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An endpoint is not a URL, or none is given.
    #[error("endpoint {endpoint:?}: expected a URL such as http://127.0.0.1:7101")]
    Endpoint {
        /// The given endpoint.
        endpoint: String,
    },
    /// The CA certificate or the client's certificate is invalid.
    #[error("invalid CA certificate or client certificate: {0}")]
    Certificate(String),
    /// The cluster rejects the worker's token, name or queues.
    #[error("the cluster rejected the worker: {0}")]
    Refused(String),
}

/// A task to run.
#[derive(Debug, Clone)]
pub struct Task {
    /// Id of this assignment of the task.
    pub id: String,
    /// Id of the session.
    pub session: String,
    /// Id of the step, as shown in events.
    pub step: String,
    /// The queue it came from.
    pub queue: String,
    /// Attempt number, starting at 1.
    pub attempt: u32,
    /// Input from the workflow.
    pub input: Value,
    /// Key that external side effects should carry. The same in all attempts, retries, forks and imports.
    pub idempotency_key: String,
    /// Parent of the task's spans in the trace of the session, as W3C Trace Context.
    pub traceparent: String,
    /// Time limit of the attempt; `None` for no limit.
    pub timeout: Option<Duration>,
    /// The memory that the step declares in `resources`, in bytes.
    pub memory_bytes: Option<u64>,
    /// The processors that the step declares in `resources`, in thousandths.
    pub millicpus: Option<u32>,
    parts: Arc<Parts>,
}

impl Task {
    /// Reports the progress of the task as human-readable text, which may start with a percentage: "40% indexing".
    ///
    /// At most 1 KiB is kept. Reports are dropped while the queue of messages is full.
    ///
    /// ```
    /// fn report(task: &sdk::worker::Task, done: usize, total: usize) {
    ///     task.progress(format!("{}% indexing", 100 * done / total));
    /// }
    /// ```
    pub fn progress(&self, text: impl Into<String>) {
        let mut text = text.into();
        text.truncate(text.floor_char_boundary(PROGRESS_BYTES_MAX));
        let message = HandlerMessage::Progress(Progress { task: self.id.clone(), text });
        // Best effort: a full queue drops it.
        let _ = self.parts.sender.try_send(message);
    }
}

/// A message from a handler to the connection.
#[derive(Debug)]
enum HandlerMessage {
    Outcome(Outcome),
    Progress(Progress),
    /// This run of a handler has output to send.
    Output(Arc<Parts>),
    /// Answered with why the results cannot be saved, if so.
    Save(Save, oneshot::Sender<Option<TaskFailure>>),
    /// Asks for saved results, before the handler runs.
    Fetch(Fetch, oneshot::Sender<Fetched>),
    /// The task has all its saved results now.
    Loaded(Box<proto::api::Task>),
}

/// Runs the worker until `stop` completes, then accepts no more tasks, finishes the running ones, and
/// returns.
///
/// # Errors
///
/// An endpoint is not a URL, the CA certificate is invalid, or the cluster rejects the worker.
/// Unreachable nodes are not an error: the worker keeps trying.
pub async fn run<H, F>(options: Options, handler: H, stop: impl Future<Output = ()>) -> Result<(), Error>
where
    H: Fn(Task) -> F + Send + Sync + 'static,
    F: Future<Output = Result<Value, Failure>> + Send + 'static,
{
    run_with_certificate(options, None, handler, stop).await
}

/// Like [`run`], for a worker that authenticates with a certificate instead of a token.
///
/// # Errors
///
/// As for [`run`], or the certificate is invalid.
pub async fn run_with_certificate<H, F>(
    options: Options,
    certificate: Option<ClientCertificate>,
    handler: H,
    stop: impl Future<Output = ()>,
) -> Result<(), Error>
where
    H: Fn(Task) -> F + Send + Sync + 'static,
    F: Future<Output = Result<Value, Failure>> + Send + 'static,
{
    run_as(options, Identity { certificate, ..Identity::default() }, handler, stop).await
}

/// Like [`run`], for a worker with a version, a certificate or tokens that expire.
///
/// # Errors
///
/// As for [`run_with_certificate`].
pub async fn run_as<H, F>(
    options: Options,
    identity: Identity,
    handler: H,
    stop: impl Future<Output = ()>,
) -> Result<(), Error>
where
    H: Fn(Task) -> F + Send + Sync + 'static,
    F: Future<Output = Result<Value, Failure>> + Send + 'static,
{
    Worker::new(options, identity, handler)?.run(stop).await
}
