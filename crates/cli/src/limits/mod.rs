//! Limits on the memory and processor time of a worker's command, together with all processes that it starts.
//!
//! The kernel enforces them where the worker has a cgroup of its own. Elsewhere, the worker samples the processes.

mod cgroup;
mod sampler;

use std::{
    io,
    sync::{Arc, OnceLock},
    time::Duration,
};

use clap::Args;
use rustix::process::Pid;
use sdk::worker::{Failure, Task};
use tokio::process::Command;
use workflow::Resources;

use self::{
    cgroup::{Cgroup, Cgroups},
    sampler::Sampler,
};
use crate::output::line;

/// Time between two looks at what a command uses.
const INTERVAL: Duration = Duration::from_millis(100);

// Not a doc comment, which would replace the help of the command that includes these flags.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Args)]
pub(crate) struct Limits {
    /// Memory of each command with its child processes, such as 512MiB or 2GiB. Beyond it, the task fails with
    /// `memory_exceeded`.
    #[arg(long = "memory", value_name = "SIZE", value_parser = Resources::parse_memory)]
    memory_bytes: Option<u64>,
    /// Processors that each command may keep busy, such as 0.5 or 2. A command that wants more is slowed down.
    #[arg(long = "cpus", value_name = "NUMBER", value_parser = Resources::parse_cpus)]
    millicpus: Option<u32>,
    /// Processor time of each task, such as 60s. Beyond it, the task fails with `cpu_time_exceeded`.
    #[arg(long, value_name = "DURATION", value_parser = parse_cpu_time)]
    cpu_time: Option<Duration>,
}

fn parse_cpu_time(text: &str) -> Result<Duration, &'static str> {
    let ms = workflow::duration_ms(text).filter(|ms| *ms > 0);
    ms.map(Duration::from_millis).ok_or("expected a duration such as 500ms, 60s or 5m")
}

impl Limits {
    /// The limits for a task: what its step declares, if that fits into the worker's.
    pub(crate) fn for_task(self, task: &Task) -> Result<Self, Failure> {
        let refuse = |needed: String, flag: &str, limit: String| {
            let message = format!("the step needs {needed}, but its worker runs with {flag} {limit}");
            Err(Failure { code: "resources_exceeded".into(), message, permanent: true })
        };
        if let Some((needed, limit)) =
            task.memory_bytes.zip(self.memory_bytes).filter(|(needed, limit)| needed > limit)
        {
            return refuse(
                format!("{} MiB of memory", needed >> 20),
                "--memory",
                format!("{}MiB", limit >> 20),
            );
        }
        if let Some((needed, limit)) =
            task.millicpus.zip(self.millicpus).filter(|(needed, limit)| needed > limit)
        {
            let cpus = |millicpus: u32| f64::from(millicpus) / 1000.0;
            return refuse(format!("{} processors", cpus(needed)), "--cpus", cpus(limit).to_string());
        }
        Ok(Self {
            memory_bytes: task.memory_bytes.or(self.memory_bytes),
            millicpus: task.millicpus.or(self.millicpus),
            ..self
        })
    }

    fn failure(self, exceeded: Exceeded) -> Failure {
        let (code, limit) = match exceeded {
            Exceeded::Memory => {
                ("memory_exceeded", format!("{} MiB of memory", self.memory_bytes.unwrap_or(0) >> 20))
            }
            Exceeded::CpuTime => {
                ("cpu_time_exceeded", format!("{:?} of processor time", self.cpu_time.unwrap_or_default()))
            }
        };
        Failure {
            code: code.into(),
            message: format!("the command exceeded its limit of {limit}"),
            permanent: true,
        }
    }
}

/// The limit that a command has exceeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Exceeded {
    Memory,
    CpuTime,
}

/// Puts the commands of a worker under limits.
#[derive(Debug, Clone)]
pub(crate) struct Limiter {
    /// The limits of the worker.
    pub(crate) limits: Limits,
    cgroups: Option<Arc<Cgroups>>,
}

impl Limiter {
    /// Finds out how limits can be enforced here, and says so. Call it before any command starts.
    pub(crate) fn new(limits: Limits) -> Self {
        if limits == Limits::default() {
            return Self { limits, cgroups: None };
        }
        let cgroups = Cgroups::take_over();
        match &cgroups {
            Ok(_) => line("limits are enforced by cgroup v2"),
            Err(reason) => line(format!("limits are checked every {INTERVAL:?}, without a cgroup: {reason}")),
        }
        Self { limits, cgroups: cgroups.ok().map(Arc::new) }
    }

    /// Prepares a command, and what keeps it within these limits.
    pub(crate) fn confine(&self, command: &[String], limits: Limits) -> io::Result<(Command, Confinement)> {
        let cgroup = self.cgroups.as_ref().map(|cgroups| cgroups.create(limits)).transpose()?;
        let mut process = match &cgroup {
            Some(cgroup) => Command::from(cgroup.command(&command[0])),
            None => Command::new(&command[0]),
        };
        process.args(&command[1..]);
        Ok((process, Confinement { limits, cgroup, sampler: Sampler::default() }))
    }
}

/// Keeps one command within its limits.
#[derive(Debug)]
pub(crate) struct Confinement {
    pub(crate) limits: Limits,
    cgroup: Option<Cgroup>,
    sampler: Sampler,
}

impl Confinement {
    /// Waits for the work of a task, and kills the command if it exceeds a limit meanwhile. `group` is its process
    /// group, once it has started.
    pub(crate) async fn enforce<T>(
        &mut self,
        group: &OnceLock<Pid>,
        work: impl Future<Output = T>,
    ) -> Result<T, Failure> {
        let Self { limits, cgroup, sampler } = self;
        let (limits, cgroup) = (*limits, cgroup.as_ref());
        let watch = async {
            match cgroup {
                _ if limits == Limits::default() => std::future::pending().await,
                Some(cgroup) => cgroup.watch(limits).await,
                None => sampler.watch(group, limits).await,
            }
        };
        let done = tokio::select! {
            done = work => done,
            exceeded = watch => return Err(limits.failure(exceeded)),
        };
        // The kernel kills at once, so the command's end is noticed before its cause.
        if cgroup.is_some_and(Cgroup::was_out_of_memory) {
            Err(limits.failure(Exceeded::Memory))
        } else {
            Ok(done)
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;
    use crate::process::{Commands, Sink};

    struct Discard;

    impl Sink for Discard {
        fn push(&mut self, _: &[u8]) {}
    }

    /// Runs a script under sampled limits. Returns whether it has succeeded, or the code of its failure.
    async fn run(script: &str, limits: Limits) -> Result<bool, String> {
        let (commands, group) = (Commands::default(), OnceLock::new());
        let command = ["sh", "-c", script].map(str::to_owned);
        let (mut process, mut confinement) =
            Limiter { limits, cgroups: None }.confine(&command, limits).unwrap();
        let (mut output, mut errors) = (Discard, Discard);
        let running = commands.run(&mut process, b"", (&mut output, &mut errors), &group);
        let status = Box::pin(confinement.enforce(&group, running)).await;
        commands.end().await;
        status.map(|status| status.unwrap().success()).map_err(|failure| failure.code)
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_memory_of_all_processes_of_a_command_counts() {
        let limits = Limits { memory_bytes: Some(48 << 20), ..Limits::default() };
        // `dd` holds its block while nobody reads the pipe.
        let hold = |seconds: &str| format!("dd if=/dev/zero bs=30M count=1 | sleep {seconds}");
        assert_eq!(run(&hold("0.5"), limits).await, Ok(true));
        assert_eq!(run(&format!("{0} & {0}", hold("20")), limits).await, Err("memory_exceeded".into()));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_busy_child_is_slowed_down_and_uses_up_the_processor_time() {
        let limits =
            Limits { millicpus: Some(200), cpu_time: Some(Duration::from_millis(600)), memory_bytes: None };
        let began = Instant::now();
        let ended = run("timeout 30 sh -c 'while :; do :; done' & wait", limits).await;
        assert_eq!(ended, Err("cpu_time_exceeded".into()));
        assert!(began.elapsed() > Duration::from_millis(1_200), "{:?}", began.elapsed());
    }
}
