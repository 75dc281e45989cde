//! `workers` and `run-worker`.

use std::{
    io::IsTerminal as _,
    ops::RangeInclusive,
    process::ExitCode,
    sync::{Arc, OnceLock},
    time::Duration,
};

use anyhow::Context as _;
use api::queues::{self, QueueList, SetQueueRequest};
use clap::{Args, Subcommand};
use futures_util::FutureExt as _;
use rustix::process::{DumpableBehavior, set_dumpable_behavior};
use sdk::worker::{Failure, Identity, Options, Task};
use serde::Serialize;
use serde_json::{Map, Value};
use tokio::sync::watch;

use super::{
    arguments::duration,
    mcp_servers::McpServers,
    merged::{in_region, warn_of_missing, warn_of_silent},
    pages, versions,
};
use crate::{
    Remote,
    client::CertificateFiles,
    limits::{Limiter, Limits},
    output::{Format, json, line, table, text, warn},
    process::{Commands, Credentials, Sink},
    utf8::Decoder,
};

/// Maximum bytes kept of a command's output.
const OUTPUT_BYTES_MAX: usize = machine::limits::LARGE_VALUE_BYTES_MAX;
/// Bytes kept from the end of a command's standard error.
const STDERR_BYTES_MAX: usize = 4096;
/// Minimum interval between progress reports.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// Exit code for permanent failures (EX_DATAERR in sysexits.h).
const PERMANENT_FAILURE: i32 = 65;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List connected workers, and the queues that have workers or tasks.
    List {
        #[command(flatten)]
        remote: Remote,
    },
    /// List the sessions whose tasks wait in a queue without workers, or without those of their version. Exit code 4
    /// if there are any, or if a node or a region behind a router does not answer.
    Stranded {
        #[command(flatten)]
        remote: Remote,
    },
    /// List the versions of workers, and how many sessions still need each.
    Versions {
        #[command(flatten)]
        remote: Remote,
    },
    /// Pin sessions to another version of their workers. A task that is running stays with its worker until it waits.
    Move(versions::MoveArgs),
    /// Limit how many tasks of a queue run at once, on all workers of all regions together. Running tasks continue.
    Limit {
        /// Name of the queue.
        queue: String,
        /// Number of tasks; 0 pauses the queue.
        #[arg(required_unless_present = "remove")]
        limit: Option<u32>,
        /// Also hand out no more than this number of tasks within any such time: 1s to 24h. Without it, a limit keeps
        /// its period; 0s removes that. Each period may last 0.25 s longer.
        #[arg(long, value_name = "DURATION", value_parser = duration, conflicts_with = "remove")]
        per: Option<u64>,
        /// Remove the limit.
        #[arg(long, conflicts_with = "limit")]
        remove: bool,
        #[command(flatten)]
        remote: Remote,
    },
}

/// Run a worker that executes a command for every task of one or more queues. The command reads the task's
/// input from standard input and writes its output to standard output, both as JSON.
///
/// Exit code 0 completes the step with that output. 65 reports a permanent failure. Any other code is a
/// failure that is retried according to the step's `retry`. Lines on standard error are shown as progress,
/// appear in the session's stream, and their last 4 KiB become the error message. The command's environment
/// contains ORCHESTRA_SESSION, ORCHESTRA_STEP, ORCHESTRA_QUEUE, ORCHESTRA_ATTEMPT,
/// ORCHESTRA_IDEMPOTENCY_KEY and TRACEPARENT, and the worker's variables except those with its credentials.
///
/// Each command runs in its own process group. Processes that it leaves running are terminated when it exits.
/// The whole group is terminated when its task is canceled or times out: with SIGTERM, and with SIGKILL 5 s
/// later. On SIGTERM or Ctrl-C, the worker accepts no more tasks and lets running ones finish, until it gets
/// a second signal or --drain-seconds have passed.
#[derive(Debug, Args)]
pub(crate) struct RunWorkerArgs {
    /// gRPC URLs of nodes or routers, comma-separated. One node is enough: the worker discovers the others.
    #[arg(long, value_delimiter = ',', default_value = "http://127.0.0.1:7101")]
    endpoints: Vec<String>,
    /// Queue to serve; may be repeated.
    #[arg(long = "queue", env = "AGENTEXEC_QUEUE_NAME", required = true)]
    queues: Vec<String>,
    /// Maximum number of concurrent tasks; by default `AGENTEXEC_NUM_WORKERS`, or 1.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    capacity: Option<u32>,
    /// Seconds to let running tasks finish after the worker is asked to stop; by default
    /// `AGENTEXEC_GRACEFUL_SHUTDOWN_TIMEOUT`, or 300.
    #[arg(long)]
    drain_seconds: Option<u64>,
    /// Name of the worker; by default the host name and the process id.
    #[arg(long)]
    name: Option<String>,
    /// Version of the command. A session stays with the version that got its first task of a queue.
    #[arg(long, value_name = "VERSION", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    worker_version: Option<String>,
    /// CA certificate for https URLs (PEM file).
    #[arg(long, env = "ORCHESTRA_CA")]
    ca: Option<std::path::PathBuf>,
    /// Bearer token.
    #[arg(long, env = "ORCHESTRA_TOKEN", hide_env_values = true)]
    token: Option<String>,
    /// File with the bearer token, for one that expires: it is read again. A token, also in the variable, wins.
    #[arg(long, env = "ORCHESTRA_TOKEN_FILE")]
    token_file: Option<std::path::PathBuf>,
    #[command(flatten)]
    certificate: CertificateFiles,
    /// Give the worker's token and client certificate to the command, which can then act as the worker.
    #[arg(long)]
    pass_credentials: bool,
    #[command(flatten)]
    limits: Limits,
    /// The command is an MCP server on standard input and output. Workflows call its tools with `mcp` and `queue`.
    #[arg(long)]
    mcp: bool,
    /// Command to run, with its arguments.
    #[arg(last = true, required = true)]
    command: Vec<String>,
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::List { remote } => list(&remote).await,
        Command::Stranded { remote } => stranded(&remote).await,
        Command::Versions { remote } => versions::list(&remote).await,
        Command::Move(args) => versions::move_sessions(args).await,
        Command::Limit { queue, limit, per, remote, .. } => set_limit(&queue, limit, per, &remote).await,
    }
}

/// A session whose task waits in a queue without workers.
#[derive(Serialize)]
struct Stranded<'a> {
    queue: &'a str,
    session: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    missing_version: Option<&'a String>,
}

async fn stranded(remote: &Remote) -> anyhow::Result<ExitCode> {
    let QueueList { queues, nodes_missing, missing_regions, .. } = pages::queues(&remote.client()?).await?;
    warn_of_missing(&missing_regions, "queues");
    warn_of_silent(&nodes_missing);
    let mut stranded = Vec::new();
    for queue in &queues {
        stranded.extend(queue.stranded.iter().map(|session| Stranded {
            queue: &queue.queue,
            session,
            missing_version: queue.missing_versions.get(session),
        }));
    }
    match remote.output {
        Format::Json => json(&serde_json::json!({"stranded": stranded})),
        _ if stranded.is_empty() => line("every queue with tasks has a worker"),
        _ if stranded.iter().any(|task| task.missing_version.is_some()) => {
            let row =
                |task: &Stranded<'_>| [text(task.queue), text(task.session), text(&task.missing_version)];
            table(&["queue", "session", "missing version"], stranded.iter().map(row));
        }
        _ => table(&["queue", "session"], stranded.iter().map(|task| [text(task.queue), text(task.session)])),
    }
    let is_whole = nodes_missing.is_empty() && missing_regions.is_empty();
    Ok(ExitCode::from(if stranded.is_empty() && is_whole { 0 } else { 4 }))
}

async fn set_limit(
    queue: &str,
    limit: Option<u32>,
    per_ms: Option<u64>,
    remote: &Remote,
) -> anyhow::Result<ExitCode> {
    let request = SetQueueRequest {
        limit: limit.map(|limit| u64::from(limit).into()),
        per_ms: per_ms.map(|ms| (ms > 0).then(|| ms.into())),
    };
    let client = remote.client()?;
    client.call(&queues::SET).path(queue).body(&request).send().await?;
    let per_ms = if limit.is_some() && per_ms.is_none() {
        // Shows the period that was kept. The limit is set by now, also for a caller who may not list queues.
        let queues = client.call(&queues::LIST).send().await.map(|list| list.body.queues).unwrap_or_default();
        queues.iter().find(|listed| listed.queue == queue).and_then(|listed| listed.per_ms).map(u64::from)
    } else {
        per_ms.filter(|ms| *ms > 0)
    };
    let rate = per_ms.map(|ms| format!(", and per {:?}", Duration::from_millis(ms))).unwrap_or_default();
    match limit {
        _ if remote.output == Format::Json => json(&serde_json::json!({"limit": limit, "per_ms": per_ms})),
        None => line(format!("queue {queue} has no limit")),
        Some(0) => line(format!("queue {queue} is paused")),
        Some(limit) => line(format!("queue {queue} runs at most {limit} at once{rate}")),
    }
    Ok(ExitCode::SUCCESS)
}

async fn list(remote: &Remote) -> anyhow::Result<ExitCode> {
    let client = remote.client()?;
    let workers = client.call(&queues::LIST_WORKERS).send().await?;
    let queues = client.call(&queues::LIST).send().await?;
    warn_of_missing(&queues.body.missing_regions, "workers and queues");
    let mut silent = [&workers.body.nodes_missing[..], &queues.body.nodes_missing[..]].concat();
    silent.sort_unstable();
    silent.dedup();
    warn_of_silent(&silent);
    if remote.output == Format::Json {
        let responses = [&workers.json, &queues.json].into_iter().filter_map(Value::as_object);
        json(&responses.flat_map(Map::clone).collect::<Map<_, _>>());
        return Ok(ExitCode::SUCCESS);
    }
    let rows = workers.body.workers.iter().map(|worker| {
        let version = worker.version.as_ref().map(|version| format!(" (version {})", text(version)));
        [
            in_region(&worker.name, worker.region.as_deref()) + version.as_deref().unwrap_or_default(),
            text(&worker.node),
            text(&worker.queues),
            text(&worker.busy),
            text(&worker.capacity),
            text(&worker.silent_ms),
        ]
    });
    table(&["worker", "node", "queues", "busy", "capacity", "last seen (ms ago)"], rows);
    let rows = queues.body.queues.iter().map(|queue| {
        [
            text(&queue.queue),
            text(&queue.waiting),
            text(&queue.running),
            text(&queue.workers),
            text(&queue.slots),
            text(&queue.limit),
            text(&queue.per_ms),
        ]
    });
    table(&["queue", "waiting", "running", "workers", "slots", "limit", "per (ms)"], rows);
    // The lists above must also be shown while a shard is down, and by nodes that know no versions.
    if let Ok(list) = client.call(&api::versions::LIST).send().await
        && !list.body.versions.is_empty()
    {
        versions::show(&list.body.versions, list.body.missing_regions.is_empty());
    }
    Ok(ExitCode::SUCCESS)
}

/// The number in a variable of a similar system. It may be meant for another program, so no value stops the worker.
fn fallback(name: &str, range: &RangeInclusive<u32>, unit: &str) -> Option<u32> {
    server::config::number_variable(name, range, unit).inspect_err(|warning| warn(warning)).ok().flatten()
}

pub(crate) async fn run_worker(args: RunWorkerArgs) -> anyhow::Result<ExitCode> {
    let capacity = args.capacity.or_else(|| fallback("AGENTEXEC_NUM_WORKERS", &(1..=10_000), "tasks"));
    let timeout =
        || fallback("AGENTEXEC_GRACEFUL_SHUTDOWN_TIMEOUT", &(0..=u32::MAX), "seconds").map(u64::from);
    let drain_seconds = args.drain_seconds.or_else(timeout).unwrap_or(300);
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_else(|_| "worker".into());
    let name = args.name.unwrap_or_else(|| format!("{}-{}", host.trim(), std::process::id()));
    let ca = match &args.ca {
        Some(path) => Some(textfile::read(path).with_context(|| path.display().to_string())?),
        None => None,
    };
    let token_file = args.token_file.as_deref().filter(|_| args.token.as_deref().is_none_or(str::is_empty));
    let token_source = token_file.map(sdk::TokenSource::from_file);
    let identity =
        Identity { certificate: args.certificate.read()?, version: args.worker_version, token_source };
    let credentials = Credentials {
        token: args.token.as_deref(),
        token_file,
        client_cert: args.certificate.client_cert.as_deref(),
        client_key: args.certificate.client_key.as_deref(),
    };
    let commands =
        Commands::new(if args.pass_credentials { credentials.passed() } else { credentials.withheld() });
    // Commands run as the same user, and could otherwise read this process's environment and memory in /proc.
    set_dumpable_behavior(DumpableBehavior::NotDumpable).context("cannot hide the worker's memory")?;
    let options = Options {
        ca,
        endpoints: args.endpoints,
        name,
        queues: args.queues,
        capacity: capacity.unwrap_or(1),
        token: args.token,
    };
    // Shows what the worker logs about its connections.
    tracing_subscriber::fmt()
        .fmt_fields(crate::log::EscapedFields)
        .with_writer(std::io::stderr)
        .with_ansi(std::io::stderr().is_terminal())
        .with_target(false)
        .init();
    line(format!("worker {} serves {}", options.name, options.queues.join(", ")));
    let (signals, mut stopping) = watch::channel(0u32);
    let mut abandon = stopping.clone();
    let mut terminate = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
    tokio::spawn(async move {
        loop {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = tokio::signal::ctrl_c() => {}
            }
            signals.send_modify(|count| *count += 1);
        }
    });
    let stop = async move {
        // The sender lives as long as the process.
        let _ = stopping.wait_for(|count| *count > 0).await;
    };
    let abandon = async move {
        let _ = abandon.wait_for(|count| *count > 0).await;
        let again = abandon.wait_for(|count| *count > 1);
        let _ = tokio::time::timeout(Duration::from_secs(drain_seconds), again).await;
    };
    let command = Arc::new(args.command);
    let limiter = Limiter::new(args.limits);
    let servers =
        args.mcp.then(|| Arc::new(McpServers::new(Vec::clone(&command), commands.clone(), limiter.clone())));
    let handler = {
        let (commands, servers) = (commands.clone(), servers.clone());
        move |task: Task| match servers.clone() {
            Some(servers) => async move { servers.serve(task).await }.boxed(),
            None => run_command(commands.clone(), limiter.clone(), Arc::clone(&command), task).boxed(),
        }
    };
    let result = tokio::select! {
        result = sdk::worker::run_as(options, identity, handler, stop) => result,
        () = abandon => {
            line("abandoning running tasks; other workers will run them again");
            Ok(())
        }
    };
    if let Some(servers) = servers {
        servers.close();
    }
    commands.end().await;
    result?;
    Ok(ExitCode::SUCCESS)
}

/// Standard output of a command: keeps the first bytes up to a limit, and counts all of them in `len`.
#[derive(Default)]
struct Stdout {
    kept: Vec<u8>,
    len: usize,
}

impl Sink for Stdout {
    fn push(&mut self, chunk: &[u8]) {
        self.len += chunk.len();
        let room = OUTPUT_BYTES_MAX - self.kept.len();
        self.kept.extend_from_slice(&chunk[..chunk.len().min(room)]);
    }
}

/// Standard error of a command: streams it, reports lines as progress, and keeps the last bytes for the error message.
struct Stderr {
    task: Task,
    decoder: Decoder,
    latest: watch::Sender<String>,
    kept: Vec<u8>,
    line: Vec<u8>,
}

impl Sink for Stderr {
    fn push(&mut self, chunk: &[u8]) {
        self.task.output(self.decoder.decode(chunk));
        for line in chunk.split_inclusive(|byte| *byte == b'\n') {
            let room = STDERR_BYTES_MAX.saturating_sub(self.line.len());
            self.line.extend_from_slice(&line[..line.len().min(room)]);
            if !line.ends_with(b"\n") {
                break;
            }
            let text = String::from_utf8_lossy(&std::mem::take(&mut self.line)).trim_end().to_owned();
            self.latest.send_replace(text);
        }
        self.kept.extend_from_slice(chunk);
        let excess = self.kept.len().saturating_sub(STDERR_BYTES_MAX);
        self.kept.drain(..excess);
    }
}

/// Reports the latest line as progress, until the command has ended.
async fn report(task: Task, mut lines: watch::Receiver<String>) {
    while lines.changed().await.is_ok() {
        task.progress(lines.borrow_and_update().clone());
        tokio::time::sleep(PROGRESS_INTERVAL).await;
    }
}

async fn run_command(
    commands: Commands,
    limiter: Limiter,
    command: Arc<Vec<String>>,
    task: Task,
) -> Result<Value, Failure> {
    let failed = |code: &str, permanent, message: String| Failure { code: code.into(), message, permanent };
    let mut output = Stdout::default();
    let (latest, lines) = watch::channel(String::new());
    tokio::spawn(report(task.clone(), lines));
    let mut errors = Stderr {
        task: task.clone(),
        decoder: Decoder::default(),
        latest,
        kept: Vec::new(),
        line: Vec::new(),
    };
    let confined = limiter.confine(&command, limiter.limits.for_task(&task)?);
    let (mut process, mut confinement) =
        confined.map_err(|error| failed("command_not_run", false, format!("cgroup: {error}")))?;
    process
        .env("ORCHESTRA_SESSION", &task.session)
        .env("ORCHESTRA_STEP", &task.step)
        .env("ORCHESTRA_QUEUE", &task.queue)
        .env("ORCHESTRA_ATTEMPT", task.attempt.to_string())
        .env("ORCHESTRA_IDEMPOTENCY_KEY", &task.idempotency_key)
        .env("TRACEPARENT", &task.traceparent);
    let input = task.input.to_string();
    let group = OnceLock::new();
    let running = commands.run(&mut process, input.as_bytes(), (&mut output, &mut errors), &group);
    let status = confinement.enforce(&group, running).await?;
    let status =
        status.map_err(|error| failed("command_not_run", false, format!("{}: {error:#}", command[0])))?;
    if !status.success() {
        let (permanent, errors) =
            (status.code() == Some(PERMANENT_FAILURE), String::from_utf8_lossy(&errors.kept));
        return Err(failed("command_failed", permanent, format!("{status}: {}", errors.trim())));
    }
    if output.len > OUTPUT_BYTES_MAX {
        let message = format!("standard output has {} bytes, the limit is {OUTPUT_BYTES_MAX}", output.len);
        return Err(failed("output_too_large", true, message));
    }
    workflow::json::parse(&output.kept)
        .map_err(|error| failed("malformed_output", true, format!("standard output is not JSON: {error}")))
}
