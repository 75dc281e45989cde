//! Starts, watches and stops the child processes of `dev` and `up`.

use std::{
    ffi::OsString,
    fs::File,
    io::{BufRead as _, BufReader, PipeReader},
    net::{SocketAddr, TcpListener},
    path::{Path, PathBuf},
    process::{ExitStatus, Stdio},
    time::Duration,
};

use anyhow::{Context as _, bail};
use backon::{BackoffBuilder as _, ExponentialBackoff, ExponentialBuilder};
use rustix::process::{Pid, Signal, kill_process};
use tokio::{
    process::{Child, Command},
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use super::node::stop_signal;
use crate::{
    output::{line, prompt, warn},
    systemd,
};

/// Timeout for a process to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(120);
/// Polling interval of the processes.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The pauses before restarts. They begin anew once a process has run for as long as the longest one.
const PAUSES: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_secs(1))
    .with_max_delay(PAUSE_MAX)
    .without_max_times();
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// What follows when a process exits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Exit {
    /// It has failed, so it starts again after a pause.
    Unexpected,
    /// It starts again at once.
    Restart,
    /// It stays down.
    Final,
}

/// A supervised process.
#[derive(Debug)]
pub(super) struct Process {
    pub(super) name: String,
    /// Arguments of the `orchestra` binary.
    pub(super) args: Vec<OsString>,
    /// Addresses that it listens on; the first one serves HTTP.
    pub(super) addresses: Vec<SocketAddr>,
    /// Environment variables that it does not inherit.
    pub(super) hidden_variables: Vec<String>,
    /// Environment variables that it gets besides.
    pub(super) variables: Vec<(&'static str, String)>,
    /// With the name of a machine, each of its starts is printed.
    pub(super) machine: Option<String>,
    exit: Exit,
    /// The file for its output. Without one, that goes to the standard error of this process.
    log: Option<PathBuf>,
    child: Option<Child>,
    /// When it was last started or, while it is down, when it exited.
    since: Instant,
    /// How long it stays down this time.
    pause: Duration,
    pauses: ExponentialBackoff,
}

impl Process {
    pub(super) fn new(
        name: String,
        args: Vec<OsString>,
        addresses: Vec<SocketAddr>,
        log: Option<PathBuf>,
    ) -> Self {
        let (hidden_variables, since) = (Vec::new(), Instant::now());
        Self {
            name,
            args,
            addresses,
            hidden_variables,
            variables: Vec::new(),
            machine: None,
            exit: Exit::Unexpected,
            log,
            child: None,
            since,
            pause: Duration::ZERO,
            pauses: PAUSES.build(),
        }
    }

    /// Fails if something else listens on one of its addresses, or this machine does not have it.
    pub(super) fn check_addresses(&self) -> anyhow::Result<()> {
        for address in &self.addresses {
            TcpListener::bind(address)
                .with_context(|| format!("cannot listen on {address} for {}", self.name))?;
        }
        Ok(())
    }

    /// Checks that the addresses are free, and starts the process.
    pub(super) fn start(&mut self) -> anyhow::Result<()> {
        self.check_addresses()?;
        self.spawn()
    }

    fn spawn(&mut self) -> anyhow::Result<()> {
        self.since = Instant::now();
        let mut command = Command::new(program()?);
        // The process exits when this pipe closes, so it never outlives this one.
        command.args(&self.args).arg("--until-stdin-closes").stdin(Stdio::piped());
        for variable in self.hidden_variables.iter().map(String::as_str).chain(systemd::VARIABLES) {
            command.env_remove(variable);
        }
        command.envs(self.variables.iter().cloned());
        if let Some(log) = &self.log {
            let directory = log.parent().unwrap_or_else(|| Path::new("."));
            std::fs::create_dir_all(directory).with_context(|| directory.display().to_string())?;
            let out = File::options().create(true).append(true).open(log);
            let out = out.with_context(|| log.display().to_string())?;
            command.stdout(out.try_clone()?).stderr(out);
        } else {
            let (reader, writer) = std::io::pipe()?;
            command.stdout(writer.try_clone()?).stderr(writer);
            let name = self.name.clone();
            std::thread::spawn(move || forward(&name, reader));
        }
        self.child = Some(command.spawn().with_context(|| format!("cannot start {}", self.name))?);
        self.exit = Exit::Unexpected;
        if let Some(machine) = &self.machine {
            line(format!("{machine} runs {} at {}, pid {}", self.name, self.addresses[0], self.pid()));
        }
        Ok(())
    }

    /// Uses the environment of `next` from the next start on. Returns whether it gets other variables then.
    pub(super) fn take_variables(&mut self, next: Self) -> bool {
        let differs = self.variables != next.variables;
        (self.variables, self.hidden_variables) = (next.variables, next.hidden_variables);
        differs
    }

    /// Asks the process to stop, so that it starts again.
    pub(super) fn restart(&mut self) {
        self.exit = Exit::Restart;
        self.terminate();
    }

    /// Asks the process to stop for good.
    pub(super) fn retire(&mut self) {
        self.exit = Exit::Final;
        self.terminate();
    }

    fn terminate(&self) {
        if let Some(pid) = i32::try_from(self.pid()).ok().and_then(Pid::from_raw) {
            // Fails if the process has already exited.
            let _ = kill_process(pid, Signal::TERM);
        }
    }

    pub(super) fn url(&self) -> String {
        format!("http://{}", self.addresses[0])
    }

    pub(super) fn pid(&self) -> u32 {
        self.child.as_ref().and_then(Child::id).unwrap_or_default()
    }

    /// Returns the exit status of the process, if it has just exited.
    fn exit_status(&mut self) -> anyhow::Result<Option<ExitStatus>> {
        let Some(child) = self.child.as_mut() else { return Ok(None) };
        // `Child::wait` would close the standard input, which ends the process at once.
        let status = child.try_wait()?;
        if status.is_some() {
            if self.since.elapsed() >= PAUSE_MAX {
                self.pauses = PAUSES.build();
            }
            let is_asked = self.exit != Exit::Unexpected;
            self.pause = if is_asked { Duration::ZERO } else { self.pauses.next().unwrap_or(PAUSE_MAX) };
            (self.child, self.since) = (None, Instant::now());
        }
        Ok(status)
    }

    /// Waits until a health check, such as `/health/ready`, succeeds over plain HTTP.
    pub(super) async fn until(&mut self, check: &str) -> anyhow::Result<()> {
        // The process is on this machine, whatever its address.
        let http = reqwest::Client::builder().no_proxy().build()?;
        let url = format!("{}{check}", self.url());
        let log = self.log.as_ref().map_or_else(|| "its output".to_owned(), |log| log.display().to_string());
        let until = Instant::now() + READY_TIMEOUT;
        while !http.get(&url).send().await.is_ok_and(|response| response.status().is_success()) {
            if let Some(status) = self.exit_status()? {
                bail!("{} stopped with {status}; see {log}", self.name);
            }
            if Instant::now() > until {
                bail!("{} did not become ready within {READY_TIMEOUT:?}; see {log}", self.name);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

/// The path of this program. Once an upgrade has replaced the file, Linux appends a remark to it.
fn program() -> anyhow::Result<PathBuf> {
    let path = std::env::current_exe().context("cannot locate the running program")?;
    let replaced = path.to_str().and_then(|path| path.strip_suffix(" (deleted)")).map(PathBuf::from);
    Ok(replaced.unwrap_or(path))
}

/// Copies the output of a process to standard error, until the process has ended.
fn forward(name: &str, output: PipeReader) {
    for bytes in BufReader::new(output).split(b'\n').map_while(Result::ok) {
        prompt(&labelled(name, &String::from_utf8_lossy(&bytes)));
    }
}

/// A log line with the name of its process. A JSON object stays one.
fn labelled(name: &str, line: &str) -> String {
    match line.strip_prefix("{\"") {
        Some(fields) => format!("{{\"process\":\"{name}\",\"{fields}\n"),
        None => format!("{name}: {line}\n"),
    }
}

/// Watches the processes until `stop` is cancelled.
pub(super) async fn supervise(
    processes: &mut [Process],
    restarts: bool,
    stop: &CancellationToken,
) -> anyhow::Result<()> {
    systemd::ready("supervising");
    while stop.run_until_cancelled(tokio::time::sleep(POLL_INTERVAL)).await.is_some() {
        restart_exited(processes, restarts)?;
        if !restarts && processes.iter().all(|process| process.child.is_none()) {
            bail!("all nodes have exited");
        }
    }
    Ok(())
}

/// Reports the processes that have failed. With `restarts`, starts those again whose pause is over.
pub(super) fn restart_exited(processes: &mut [Process], restarts: bool) -> anyhow::Result<()> {
    for process in processes {
        if let Some(status) = process.exit_status()?.filter(|_| process.exit == Exit::Unexpected) {
            let (name, pause) = (&process.name, process.pause);
            line(match restarts {
                true => format!("{name} stopped with {status}; restarting it in {pause:?}"),
                false => format!(
                    "{name} stopped with {status} and stays down; --restart restarts nodes automatically"
                ),
            });
        }
        let is_down = process.child.is_none() && process.exit != Exit::Final;
        // The others go on, and this one is tried again after the next pause.
        if restarts
            && is_down
            && process.since.elapsed() >= process.pause
            && let Err(error) = process.spawn()
        {
            process.pause = process.pauses.next().unwrap_or(PAUSE_MAX);
            warn(&format!("{error:#}"));
        }
    }
    Ok(())
}

/// Asks all processes to stop. Kills those that still run after `grace` or a further signal, and returns their names.
pub(super) async fn stop_all(processes: &mut [Process], grace: Duration) -> anyhow::Result<Vec<String>> {
    let (hurry, until) = (stop_signal()?, Instant::now() + grace);
    line("stopping the nodes");
    processes.iter().for_each(Process::terminate);
    let mut killed = Vec::new();
    for process in processes.iter_mut() {
        while process.child.is_some() && Instant::now() < until && !hurry.is_cancelled() {
            if process.exit_status()?.is_none() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        process.exit_status()?;
        if let Some(mut child) = process.child.take() {
            child.kill().await?;
            killed.push(process.name.clone());
        }
    }
    Ok(killed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forwarded_lines_name_their_process_and_keep_their_format() {
        assert_eq!(labelled("router", "INFO ready"), "router: INFO ready\n");
        assert_eq!(
            labelled("router", r#"{"level":"INFO"}"#),
            "{\"process\":\"router\",\"level\":\"INFO\"}\n"
        );
    }
}
