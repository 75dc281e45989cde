//! Limits through cgroup v2: each command gets a cgroup below the worker's.

use std::{
    fs, io,
    path::{Path, PathBuf},
    process::Command,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};
use tokio::time::Instant;

use super::{Exceeded, INTERVAL, Limits};
use crate::process::GRACE;

/// The period of a quota of processor time, in microseconds.
const PERIOD_MICROS: u64 = 100_000;

/// The cgroup that is delegated to the worker.
#[derive(Debug)]
pub(super) struct Cgroups {
    directory: PathBuf,
    created: AtomicU64,
}

impl Cgroups {
    /// Takes the cgroup of this process, if it has it to itself and may write to it.
    pub(super) fn take_over() -> io::Result<Self> {
        let own = fs::read_to_string("/proc/self/cgroup")?;
        let own = own.lines().find_map(|line| line.strip_prefix("0::/"));
        let directory =
            Path::new("/sys/fs/cgroup").join(own.ok_or_else(|| io::Error::other("no cgroup v2"))?);
        let controllers = fs::read_to_string(directory.join("cgroup.controllers")).unwrap_or_default();
        if !["memory", "cpu"].iter().all(|needed| controllers.split_whitespace().any(|name| name == *needed))
        {
            return Err(io::Error::other("cgroup v2 offers no memory and cpu controllers here"));
        }
        let me = std::process::id().to_string();
        if fs::read_to_string(directory.join("cgroup.procs"))?.trim() != me {
            return Err(io::Error::other("the worker shares its cgroup with other processes"));
        }
        // A cgroup that controls its children cannot have processes of its own.
        fs::create_dir_all(directory.join("worker"))?;
        fs::write(directory.join("worker/cgroup.procs"), me)?;
        fs::write(directory.join("cgroup.subtree_control"), "+memory +cpu")?;
        let cgroups = Self { directory, created: AtomicU64::new(0) };
        let probe = cgroups.create(Limits::default())?;
        if probe.command("true").status()?.success() {
            Ok(cgroups)
        } else {
            Err(io::Error::other("a process cannot enter a new cgroup"))
        }
    }

    pub(super) fn create(&self, limits: Limits) -> io::Result<Cgroup> {
        let name = format!("command-{}-{}", std::process::id(), self.created.fetch_add(1, Ordering::Relaxed));
        let cgroup = Cgroup(self.directory.join(name));
        fs::create_dir(&cgroup.0)?;
        if let Some(bytes) = limits.memory_bytes {
            fs::write(cgroup.0.join("memory.max"), bytes.to_string())?;
            fs::write(cgroup.0.join("memory.oom.group"), "1")?;
            // A kernel without swap lacks this file.
            let _ = fs::write(cgroup.0.join("memory.swap.max"), "0");
        }
        if let Some(millicpus) = limits.millicpus {
            let quota = u64::from(millicpus) * PERIOD_MICROS / 1000;
            fs::write(cgroup.0.join("cpu.max"), format!("{quota} {PERIOD_MICROS}"))?;
        }
        Ok(cgroup)
    }
}

/// The cgroup of a command. It is removed when it is dropped, with any processes that remain.
#[derive(Debug)]
pub(super) struct Cgroup(PathBuf);

impl Cgroup {
    /// A shell enters the cgroup and then becomes the program, so that not even its first child is outside.
    pub(super) fn command(&self, program: &str) -> Command {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", r#"echo $$ >"$0" && exec "$@""#]).arg(self.0.join("cgroup.procs")).arg(program);
        command
    }

    /// Returns once the processes have exceeded a limit, and were killed for it.
    pub(super) async fn watch(&self, limits: Limits) -> Exceeded {
        let before = self.cpu_time();
        let exceeded = loop {
            tokio::time::sleep(INTERVAL).await;
            if self.was_out_of_memory() {
                break Exceeded::Memory;
            }
            if limits.cpu_time.is_some_and(|limit| self.cpu_time().saturating_sub(before) > limit) {
                break Exceeded::CpuTime;
            }
        };
        kill(&self.0);
        exceeded
    }

    /// Whether the kernel has killed because of this cgroup's own limit, and not because the machine was full.
    pub(super) fn was_out_of_memory(&self) -> bool {
        ["oom", "oom_kill"].iter().all(|event| self.counter("memory.events", event) > 0)
    }

    fn cpu_time(&self) -> Duration {
        Duration::from_micros(self.counter("cpu.stat", "usage_usec"))
    }

    fn counter(&self, file: &str, name: &str) -> u64 {
        let text = fs::read_to_string(self.0.join(file)).unwrap_or_default();
        text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok()).unwrap_or(0)
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        if fs::remove_dir(&self.0).is_err() {
            tokio::spawn(remove(std::mem::take(&mut self.0)));
        }
    }
}

/// Removes a cgroup once it is empty. Its processes have the same time to end as those of a process group.
async fn remove(directory: PathBuf) {
    let began = Instant::now();
    while fs::remove_dir(&directory).is_err() && began.elapsed() < 2 * GRACE {
        if began.elapsed() > GRACE {
            kill(&directory);
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

fn kill(directory: &Path) {
    // Linux has this file since 5.14.
    if fs::write(directory.join("cgroup.kill"), "1").is_err() {
        let processes = fs::read_to_string(directory.join("cgroup.procs")).unwrap_or_default();
        for pid in processes.lines().filter_map(|pid| Pid::from_raw(pid.parse().ok()?)) {
            // It may have ended in the meantime.
            let _ = kill_process(pid, Signal::KILL);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An ordinary directory stands in for the kernel's.
    #[tokio::test]
    async fn a_command_enters_a_cgroup_whose_files_have_its_limits() {
        let temp = tempfile::tempdir().unwrap();
        let cgroups = Cgroups { directory: temp.path().to_owned(), created: AtomicU64::new(0) };
        let limits = Limits { memory_bytes: Some(1 << 20), millicpus: Some(1_500), cpu_time: None };
        let cgroup = cgroups.create(limits).unwrap();
        let read = |file: &str| fs::read_to_string(cgroup.0.join(file)).unwrap();
        assert_eq!([read("memory.max"), read("cpu.max")], ["1048576", "150000 100000"]);
        let output = cgroup.command("sh").args(["-c", "echo $$"]).output().unwrap();
        assert_eq!(String::from_utf8(output.stdout).unwrap(), read("cgroup.procs"));

        fs::write(cgroup.0.join("cpu.stat"), "usage_usec 2500\nuser_usec 7\n").unwrap();
        assert_eq!((cgroup.cpu_time(), cgroup.was_out_of_memory()), (Duration::from_micros(2_500), false));
        fs::write(cgroup.0.join("memory.events"), "max 9\noom 1\noom_kill 2\n").unwrap();
        assert_eq!((cgroup.watch(limits).await, read("cgroup.kill")), (Exceeded::Memory, "1".to_owned()));
    }
}
