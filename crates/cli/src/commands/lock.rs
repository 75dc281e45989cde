//! `lock`: runs a command while holding a lock.
//!
//! A lock is a record of agent memory that only one holder can write, because each write names the version that it
//! replaces. It expires unless the holder renews it. Versions only grow, so the version is also the fencing token.

use std::{
    io::IsTerminal as _,
    os::unix::process::ExitStatusExt as _,
    process::{ExitCode, ExitStatus, Stdio},
    time::Duration,
};

use anyhow::{Context as _, bail};
use api::memory::{self, DeleteQuery, KeyQuery, NewRecord, WriteBody};
use clap::Args;
use ids::Timestamp;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::{
    io::AsyncWriteExt as _,
    process::{Child, Command},
    signal::unix::{SignalKind, signal},
    time::Instant,
};

use super::arguments::duration;
use crate::{
    Remote,
    client::{Client, Problem},
    output::warn,
};

/// Pause before another attempt while somebody else has the lock, or while no node responds.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Timeout for taking, renewing or releasing the lock.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Time between SIGTERM and SIGKILL for a command that loses its lock.
const GRACE: Duration = Duration::from_secs(2);
/// Shortest time that a lock outlives its holder, in milliseconds. Several times [`GRACE`].
const TTL_MS_MIN: u64 = 10_000;
/// Reads the id of a process, or the negative one of a group, and kills that once its own input closes.
const WATCHDOG: &str = r#"read -r target || exit; read -r _; kill -s KILL -- "$target""#;

#[derive(Debug, Args)]
pub(crate) struct LockArgs {
    /// Name of the lock.
    name: String,
    /// How long the lock outlives a holder that disappears; at least 10s.
    #[arg(long, value_parser = duration, default_value = "30s")]
    ttl: u64,
    /// How long to wait for the lock; by default until it is free.
    #[arg(long, value_parser = duration)]
    wait: Option<u64>,
    /// Namespace of agent memory that contains the lock.
    #[arg(long, default_value = "locks")]
    namespace: String,
    #[command(flatten)]
    remote: Remote,
    /// The command and its arguments. `ORCHESTRA_LOCK_TOKEN` is a number that grows whenever the lock changes hands:
    /// what the command writes to can refuse smaller ones.
    #[arg(last = true, required = true)]
    command: Vec<String>,
}

pub(crate) async fn lock(args: LockArgs) -> anyhow::Result<ExitCode> {
    anyhow::ensure!(args.ttl >= TTL_MS_MIN, "--ttl: expected at least 10s");
    let client = args.remote.client()?;
    let lock = Lock {
        client: &client,
        namespace: &args.namespace,
        name: &args.name,
        holder: format!("{:032x}", rand::random::<u128>()),
        ttl_ms: args.ttl,
    };
    let give_up = args.wait.map(|wait| Instant::now() + Duration::from_millis(wait));
    let held = loop {
        let taken = tokio::time::timeout(TIMEOUT, lock.write(0)).await;
        if let Some(held) = taken.unwrap_or(Ok(None))? {
            break held;
        }
        if give_up.is_some_and(|until| Instant::now() >= until) {
            bail!("somebody else has the lock {:?}", args.name);
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    };
    lock.run(held, &args.command).await
}

struct Lock<'a> {
    client: &'a Client,
    namespace: &'a str,
    name: &'a str,
    /// Identifies this holder.
    holder: String,
    ttl_ms: u64,
}

struct Held {
    version: u64,
    /// From then on, the command has to end, so that it is gone when the lock expires.
    until: Instant,
}

impl Lock<'_> {
    /// Takes the lock, if it has this version, or renews it. Returns `None` if somebody else has it.
    async fn write(&self, mut version: u64) -> anyhow::Result<Option<Held>> {
        loop {
            let sent_at = Instant::now();
            let record = NewRecord {
                key: Some(self.name.to_owned()),
                content: self.holder.clone(),
                ttl_ms: self.ttl_ms,
                if_version: Some(version),
                ..NewRecord::default()
            };
            let body = WriteBody { records: vec![record] };
            let written = self.client.call(&memory::WRITE).path(self.namespace).body(&body).send().await;
            let is_written = !has_code(&written, "conflict");
            if is_written {
                written?;
            }
            let key = KeyQuery { key: self.name.to_owned() };
            let found = self.client.call(&memory::GET_RECORD).path(self.namespace).query(&key).send().await;
            if has_code(&found, "not_found") {
                return Ok(None);
            }
            let found = found?.body;
            if found.content != self.holder {
                return Ok(None);
            }
            version = found.version;
            // Otherwise an earlier request had succeeded, but it is unknown when.
            if is_written {
                let [written_at, expires_at] = [Some(found.written_at), found.expires_at]
                    .map(|time| time.as_deref().and_then(Timestamp::parse).unwrap_or_default());
                // The clock of the shard may run a little faster.
                let safe = (expires_at.since(written_at) * 9 / 10).saturating_sub(GRACE);
                return Ok(Some(Held { version, until: sent_at + safe }));
            }
        }
    }

    /// Runs a command, and renews the lock until it has exited.
    async fn run(&self, mut held: Held, command: &[String]) -> anyhow::Result<ExitCode> {
        let [program, arguments @ ..] = command else { bail!("expected a command") };
        let mut command = Command::new(program);
        command.args(arguments).env("ORCHESTRA_LOCK_TOKEN", held.version.to_string()).kill_on_drop(true);
        // On a terminal, a process group of its own could not read from it.
        let has_group = !std::io::stdin().is_terminal();
        if has_group {
            command.process_group(0);
        }
        let mut watchdog = Watchdog::start()?;
        let mut child = command.spawn().with_context(|| format!("cannot start {program}"))?;
        watchdog.watch(&child, has_group).await?;
        let (mut interrupt, mut terminate) =
            (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
        let mut renew_at = Instant::now() + Duration::from_millis(self.ttl_ms / 3);
        let status = loop {
            tokio::select! {
                status = child.wait() => break status?,
                // On a terminal, the command gets it as well.
                _ = interrupt.recv() => if has_group { signal_to(&child, has_group, Signal::INT) },
                _ = terminate.recv() => signal_to(&child, has_group, Signal::TERM),
                () = tokio::time::sleep_until(renew_at) => {
                    renew_at = Instant::now() + Duration::from_millis(self.ttl_ms / 3);
                    let attempt_until = held.until.min(Instant::now() + TIMEOUT);
                    match tokio::time::timeout_at(attempt_until, self.write(held.version)).await {
                        Ok(Ok(Some(renewed))) => held = renewed,
                        // Another node may respond.
                        Ok(Err(_)) | Err(_) if Instant::now() + RETRY_PAUSE < held.until => {
                            renew_at = Instant::now() + RETRY_PAUSE;
                        }
                        _ => {
                            end(&mut child, has_group).await?;
                            bail!("lost the lock {:?}: ended the command", self.name);
                        }
                    }
                }
            }
        };
        drop(watchdog);
        if !matches!(tokio::time::timeout(TIMEOUT, self.release(held.version)).await, Ok(Ok(()))) {
            warn(&format!("cannot release the lock {:?}: it stays until it expires", self.name));
        }
        Ok(exit_code(status))
    }

    async fn release(&self, version: u64) -> anyhow::Result<()> {
        let query = DeleteQuery { key: self.name.to_owned(), if_version: Some(version) };
        self.client.call(&memory::DELETE_RECORD).path(self.namespace).query(&query).send().await.map(drop)
    }
}

/// Kills the command if this process is killed, because nobody renews the lock then. Dropping it ends the watch.
struct Watchdog(Child);

impl Watchdog {
    fn start() -> anyhow::Result<Self> {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", WATCHDOG]).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        // A signal to the group of this process must not end it too.
        shell.process_group(0);
        shell.spawn().map(Self).context("cannot start /bin/sh, which watches the command")
    }

    async fn watch(&mut self, command: &Child, has_group: bool) -> anyhow::Result<()> {
        let id = command.id().context("the command has no process id")?;
        let target = if has_group { format!("-{id}\n") } else { format!("{id}\n") };
        let input = self.0.stdin.as_mut().context("the watchdog has no standard input")?;
        input.write_all(target.as_bytes()).await.context("cannot watch the command")
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        // Before its input closes. Fails if it has exited.
        let _ = self.0.start_kill();
    }
}

fn has_code<T>(result: &anyhow::Result<T>, code: &str) -> bool {
    let problem = result.as_ref().err().and_then(|error| error.downcast_ref::<Problem>());
    problem.is_some_and(|problem| problem.code == code)
}

/// Sends a signal to the command, and to everything that it has started if that is possible.
fn signal_to(child: &Child, has_group: bool, signal: Signal) {
    let pid = child.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw);
    let send = if has_group { kill_process_group } else { kill_process };
    // Fails if it has exited.
    let _ = pid.map(|pid| send(pid, signal));
}

async fn end(child: &mut Child, has_group: bool) -> std::io::Result<()> {
    signal_to(child, has_group, Signal::TERM);
    if tokio::time::timeout(GRACE, child.wait()).await.is_err() {
        signal_to(child, has_group, Signal::KILL);
        child.wait().await?;
    }
    Ok(())
}

/// The exit code of a command, as shells report it.
fn exit_code(status: ExitStatus) -> ExitCode {
    let code = status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or_default());
    u8::try_from(code).map_or(ExitCode::FAILURE, ExitCode::from)
}
