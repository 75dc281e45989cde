//! Runs commands in process groups of their own, so that they end together with every process they start.
//!
//! A command is done when its own process exits, even if others still hold its pipes. Whatever it leaves running
//! is then terminated, and so is the whole group when the command is no longer needed: with SIGTERM, and with
//! SIGKILL some seconds later. A process that must outlive the command needs its own session (`setsid`).

mod credentials;

use std::{
    io,
    os::fd::AsFd,
    process::{ExitStatus, Stdio},
    sync::{Arc, OnceLock},
    time::Duration,
};

use anyhow::Context as _;
use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _},
    process::{Child, Command},
    time::Instant,
};
use tokio_util::task::{TaskTracker, task_tracker::TaskTrackerToken};

pub(crate) use self::credentials::Credentials;
use self::credentials::Environment;

/// Time between SIGTERM and SIGKILL.
pub(crate) const GRACE: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(20);
/// Size of the read buffer.
const BUFFER_BYTES: usize = 32 << 10;

/// Receives the output of a command in chunks.
pub(crate) trait Sink {
    fn push(&mut self, chunk: &[u8]);
}

/// Runs commands and cleans up everything that they start.
#[derive(Clone, Default)]
pub(crate) struct Commands {
    tasks: TaskTracker,
    environment: Arc<Environment>,
}

impl Commands {
    pub(crate) fn new(environment: Environment) -> Self {
        Self { tasks: TaskTracker::new(), environment: Arc::new(environment) }
    }

    /// Runs a command with `input` on its standard input until it exits. Dropping the future terminates it.
    pub(crate) async fn run(
        &self,
        command: &mut Command,
        input: &[u8],
        (output, errors): (&mut impl Sink, &mut impl Sink),
        group: &OnceLock<Pid>,
    ) -> anyhow::Result<ExitStatus> {
        let command = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut running = self.spawn(command, group)?;
        let child = &mut running.child;
        let (stdin, stdout, stderr) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
        let (mut stdin, mut stdout) =
            (stdin.context("no standard input")?, stdout.context("no standard output")?);
        let mut stderr = stderr.context("no standard error")?;
        let exchange = async {
            let write = async {
                // The command may exit without reading its input.
                let _ = stdin.write_all(input).await;
                drop(stdin);
            };
            tokio::join!(write, read(&mut stdout, output), read(&mut stderr, errors));
        };
        let status = tokio::select! {
            status = running.child.wait() => status?,
            () = exchange => running.child.wait().await?,
        };
        // Read the rest of its output without waiting for the end of the pipes, which other processes may hold
        // open.
        drain(&stdout, output);
        drain(&stderr, errors);
        Ok(status)
    }

    /// Starts a command, and sets `group` to its process group. Dropping the result terminates it.
    pub(crate) fn spawn(&self, command: &mut Command, group: &OnceLock<Pid>) -> io::Result<ProcessGroup> {
        for (name, value) in self.environment.iter() {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        let running = ProcessGroup::new(self, command.process_group(0).spawn()?)?;
        group.get_or_init(|| running.group);
        Ok(running)
    }

    /// Waits until all process groups have ended or were killed.
    pub(crate) async fn end(&self) {
        self.tasks.close();
        self.tasks.wait().await;
    }
}

async fn read(from: &mut (impl AsyncRead + Unpin), to: &mut impl Sink) {
    let mut chunk = vec![0; BUFFER_BYTES];
    while let Ok(len @ 1..) = from.read(&mut chunk).await {
        to.push(&chunk[..len]);
    }
}

/// Reads what is available. Does not block, because the pipes of a child are non-blocking.
fn drain(from: &impl AsFd, to: &mut impl Sink) {
    let mut chunk = vec![0; BUFFER_BYTES];
    while let Ok(len @ 1..) = rustix::io::read(from, chunk.as_mut_slice()) {
        to.push(&chunk[..len]);
    }
}

/// A process group and the child that leads it.
pub(crate) struct ProcessGroup {
    pub(crate) child: Child,
    group: Pid,
    commands: Commands,
    _token: TaskTrackerToken,
}

impl ProcessGroup {
    fn new(commands: &Commands, child: Child) -> io::Result<Self> {
        let group = child.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw);
        let group = group.ok_or_else(|| io::Error::other("the process has no id"))?;
        Ok(Self { child, group, commands: commands.clone(), _token: commands.tasks.token() })
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if kill_process_group(self.group, Signal::TERM).is_ok() {
            self.commands.tasks.spawn(end(self.group));
        }
    }
}

/// Waits for a process group to end, and kills it after [`GRACE`].
async fn end(group: Pid) {
    let until = Instant::now() + GRACE;
    while test_kill_process_group(group).is_ok() {
        if Instant::now() >= until {
            // Fails if the group has ended in the meantime.
            let _ = kill_process_group(group, Signal::KILL);
            return;
        }
        tokio::time::sleep(POLL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Sink for Vec<u8> {
        fn push(&mut self, chunk: &[u8]) {
            self.extend_from_slice(chunk);
        }
    }

    async fn run(commands: &Commands, script: &str) -> (Option<i32>, String) {
        let (mut output, mut errors) = (Vec::new(), Vec::new());
        let mut command = Command::new("sh");
        let status = commands
            .run(command.args(["-c", script]), b"in", (&mut output, &mut errors), &OnceLock::new())
            .await
            .unwrap();
        (status.code(), String::from_utf8(output).unwrap())
    }

    /// Waits until a process is gone. A killed process stays a zombie until its new parent reaps it.
    async fn gone(pid: &str) {
        let stat = format!("/proc/{}/stat", pid.trim());
        let is_alive = || std::fs::read_to_string(&stat).is_ok_and(|stat| !stat.contains(") Z "));
        let ended = async {
            while is_alive() {
                tokio::time::sleep(POLL).await;
            }
        };
        tokio::time::timeout(GRACE, ended).await.unwrap_or_else(|_| panic!("process {pid} is still running"));
    }

    #[tokio::test]
    async fn command_completes_on_exit_and_leftover_processes_are_terminated() {
        let commands = Commands::default();
        let long = "seq 1 20000; ";
        let (code, output) = run(&commands, &format!("{long}sleep 1000 & echo $!")).await;
        let pid = output.lines().last().unwrap().to_owned();
        assert_eq!((code, output.lines().count()), (Some(0), 20_001), "the output is complete");
        // A process that ignores SIGTERM is killed.
        let (_, stubborn) =
            run(&commands, "(trap '' TERM; while :; do sleep 0.05; done) & echo $!; sleep 0.2").await;
        commands.end().await;
        gone(&pid).await;
        gone(&stubborn).await;
        assert_eq!(run(&Commands::default(), "cat; exit 3").await, (Some(3), "in".to_owned()));
    }

    #[tokio::test]
    async fn dropping_a_run_terminates_its_process_group() {
        let temp = tempfile::tempdir().unwrap();
        let (commands, pids) = (Commands::default(), temp.path().join("pids"));
        let script = format!("sleep 1000 & echo $! >{0}.new; mv {0}.new {0}; wait", pids.display());
        let begun = async {
            while !pids.exists() {
                tokio::time::sleep(POLL).await;
            }
        };
        tokio::select! {
            _ = run(&commands, &script) => panic!("the command ended by itself"),
            () = begun => {}
        }
        commands.end().await;
        gone(&std::fs::read_to_string(&pids).unwrap()).await;
    }
}
