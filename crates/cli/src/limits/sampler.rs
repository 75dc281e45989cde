//! Limits without a cgroup: looks at a command's processes in `/proc`, pauses them, and kills them.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, OnceLock, PoisonError},
    time::Duration,
};

use procfs::process::Stat;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::time::Instant;

use super::{Exceeded, INTERVAL, Limits};

/// The processes of a command: those of its group, and the descendants of any that it has had.
#[derive(Debug, Default)]
pub(super) struct Sampler {
    members: HashMap<i32, Member>,
    /// Processor time of members that have ended without a parent among the members, which would have inherited it.
    ended_ticks: u64,
    cpu_time: Duration,
}

#[derive(Debug, Clone, Copy)]
struct Member {
    parent: i32,
    /// Tells it from a later process with the same id.
    started: u64,
    /// Its processor time, with that of the children that it has waited for.
    ticks: u64,
    resident_pages: u64,
}

/// Lets paused processes go on when the watch ends, however it does.
struct Watch<'a> {
    sampler: &'a mut Sampler,
    is_paused: bool,
}

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        if self.is_paused {
            self.sampler.signal(Signal::CONT);
        }
    }
}

impl Sampler {
    /// Returns once the processes have exceeded a limit, and were killed for it.
    pub(super) async fn watch(&mut self, group: &OnceLock<Pid>, limits: Limits) -> Exceeded {
        let (before, mut sampled_at) = (self.cpu_time, Instant::now());
        // For how long the processes have to pause, to make up for what they have used beyond their share.
        let mut debt = Duration::ZERO;
        let mut watch = Watch { sampler: self, is_paused: false };
        loop {
            tokio::time::sleep(INTERVAL).await;
            let Some(&group) = group.get() else { continue };
            let Ok(processes) = tokio::task::spawn_blocking(all_processes).await else { continue };
            let previous = watch.sampler.cpu_time;
            watch.sampler.update(group.as_raw_nonzero().get(), &processes);
            let cpu_time = watch.sampler.cpu_time;
            let exceeded = if limits.memory_bytes.is_some_and(|limit| watch.sampler.exceeds_memory(limit)) {
                Some(Exceeded::Memory)
            } else {
                limits
                    .cpu_time
                    .filter(|limit| cpu_time.saturating_sub(before) > *limit)
                    .map(|_| Exceeded::CpuTime)
            };
            if let Some(exceeded) = exceeded {
                // This also reaches what was started after the sample. It fails if the group is empty.
                let _ = kill_process_group(group, Signal::KILL);
                watch.sampler.signal(Signal::KILL);
                return exceeded;
            }
            if let Some(millicpus) = limits.millicpus {
                let share = cpu_time.saturating_sub(previous) * 1000 / millicpus.max(1);
                debt = (debt + share).saturating_sub(sampled_at.elapsed());
                let must_pause = debt >= INTERVAL;
                if must_pause || watch.is_paused {
                    watch.sampler.signal(if must_pause { Signal::STOP } else { Signal::CONT });
                }
                (watch.is_paused, sampled_at) = (must_pause, Instant::now());
            }
        }
    }

    fn update(&mut self, group: i32, processes: &[Stat]) {
        let mut children: HashMap<i32, Vec<&Stat>> = HashMap::new();
        for process in processes {
            children.entry(process.ppid).or_default().push(process);
        }
        let is_known = |process: &Stat| {
            self.members.get(&process.pid).is_some_and(|known| known.started == process.starttime)
        };
        let mut found: Vec<&Stat> =
            processes.iter().filter(|process| process.pgrp == group || is_known(process)).collect();
        let mut members = HashMap::new();
        while let Some(process) = found.pop() {
            let ticks = process.utime + process.stime + (process.cutime + process.cstime).unsigned_abs();
            let member = Member {
                parent: process.ppid,
                started: process.starttime,
                ticks,
                resident_pages: process.rss,
            };
            members.insert(process.pid, member);
            found.extend(children.remove(&process.pid).unwrap_or_default());
        }
        for (pid, member) in &self.members {
            if !members.contains_key(pid) && !self.members.contains_key(&member.parent) {
                self.ended_ticks += member.ticks;
            }
        }
        self.members = members;
        let ticks = self.ended_ticks + self.members.values().map(|member| member.ticks).sum::<u64>();
        self.cpu_time = self.cpu_time.max(Duration::from_millis(ticks * 1000 / procfs::ticks_per_second()));
    }

    fn exceeds_memory(&self, limit: u64) -> bool {
        let resident = |member: &Member| member.resident_pages * procfs::page_size();
        // Processes share pages. Counting each page once is slow, so that is done only when it decides.
        let proportional =
            |(pid, member): (&i32, &Member)| proportional_bytes(*pid).unwrap_or_else(|| resident(member));
        self.members.values().map(resident).sum::<u64>() > limit
            && self.members.iter().map(proportional).sum::<u64>() > limit
    }

    fn signal(&self, signal: Signal) {
        for pid in self.members.keys().filter_map(|pid| Pid::from_raw(*pid)) {
            // It may have ended in the meantime.
            let _ = kill_process(pid, signal);
        }
    }
}

fn proportional_bytes(pid: i32) -> Option<u64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).ok()?;
    let kib = text.lines().find_map(|line| line.strip_prefix("Pss:"))?.split_whitespace().next()?;
    Some(kib.parse::<u64>().ok()? << 10)
}

/// The processes of the machine. All commands of a worker share a recent reading.
fn all_processes() -> Arc<[Stat]> {
    static LATEST: Mutex<Option<(Instant, Arc<[Stat]>)>> = Mutex::new(None);
    let mut latest = LATEST.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some((_, processes)) = latest.as_ref().filter(|(at, _)| at.elapsed() < INTERVAL / 2) {
        return Arc::clone(processes);
    }
    let all = procfs::process::all_processes().into_iter().flatten();
    let processes: Arc<[Stat]> = all.filter_map(|process| process.ok()?.stat().ok()).collect();
    *latest = Some((Instant::now(), Arc::clone(&processes)));
    processes
}
