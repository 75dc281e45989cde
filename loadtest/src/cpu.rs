//! Processor time of processes and their threads, in user and kernel mode together (`proc_pid_stat(5)`).

use anyhow::Context as _;
use procfs::process::{Process, Stat};
use rustix::time::{ClockId, clock_gettime};

/// Seconds that this process has used. `/proc` would round them to hundredths.
pub(crate) fn own_seconds() -> anyhow::Result<f64> {
    Ok(std::time::Duration::try_from(clock_gettime(ClockId::ProcessCPUTime))?.as_secs_f64())
}

/// Seconds that a process has used.
pub(crate) fn process_seconds(pid: u32) -> anyhow::Result<f64> {
    Ok(seconds(&Process::new(pid.try_into()?)?.stat()?))
}

/// Seconds that a process and its children have used, including those that have ended.
#[expect(clippy::cast_precision_loss, reason = "counts far below 2^52")]
pub(crate) fn family_seconds(pid: u32) -> anyhow::Result<f64> {
    let parent = Process::new(pid.try_into()?)?.stat()?;
    // Other processes may exit between being listed and being read.
    let all = procfs::process::all_processes()?.filter_map(|process| process.ok()?.stat().ok());
    let running: f64 = all.filter(|stat| stat.ppid == parent.pid).map(|stat| seconds(&stat)).sum();
    let ended = (parent.cutime + parent.cstime) as f64 / procfs::ticks_per_second() as f64;
    Ok(seconds(&parent) + running + ended)
}

/// Seconds that a process's live threads of this name have used. Fails if it has none.
pub(crate) fn thread_seconds(pid: u32, name: &str) -> anyhow::Result<f64> {
    // Other threads may exit between being listed and being read.
    let threads = Process::new(pid.try_into()?)?.tasks()?.filter_map(|thread| thread.ok()?.stat().ok());
    let used = threads.filter(|stat| stat.comm == name).map(|stat| seconds(&stat));
    used.reduce(|sum, next| sum + next).with_context(|| format!("process {pid} has no thread named {name}"))
}

#[expect(clippy::cast_precision_loss, reason = "counts far below 2^52")]
fn seconds(stat: &Stat) -> f64 {
    (stat.utime + stat.stime) as f64 / procfs::ticks_per_second() as f64
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::Instant;

    use super::*;

    #[test]
    fn only_threads_with_the_name_count() {
        let pid = std::process::id();
        let named = |name: &str| std::thread::Builder::new().name(name.into());
        let busy = named("busy").spawn(move || {
            let began = Instant::now();
            while thread_seconds(pid, "busy").unwrap() < 0.5 {
                assert!(began.elapsed() < Duration::from_secs(100), "a busy thread uses no time");
            }
            let new = named("new").spawn(move || thread_seconds(pid, "new"));
            new.unwrap().join().unwrap().unwrap()
        });
        let new = busy.unwrap().join().unwrap();
        assert!(new < 0.5, "a new thread has used {new} s");

        let error = thread_seconds(pid, "absent").unwrap_err();
        assert_eq!(error.to_string(), format!("process {pid} has no thread named absent"));
    }
}
