//! Control groups that limit the processor time or the memory of a node, in either version of `cgroups(7)`.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use anyhow::{Context as _, ensure};
use tokio::time::Instant;

use crate::{HostSpec, Hosts, Loopback};

const ROOT: &str = "/sys/fs/cgroup";
/// Time that the evaluators of a killed node get to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(10);

/// A group below that of this process, whose own limits therefore still apply. Drop it after its node, because only an
/// empty one can be removed.
#[derive(Debug)]
pub struct Cgroup(PathBuf);

impl Cgroup {
    /// `limits` names a file of the controller in each version.
    fn create(controller: &str, limits: [&str; 2]) -> anyhow::Result<Self> {
        static CREATED: AtomicU32 = AtomicU32::new(0);
        let own = own_group(&fs::read_to_string("/proc/self/cgroup")?, controller);
        let own = own.context("this process has no cgroup")?;
        let number = CREATED.fetch_add(1, Ordering::Relaxed);
        let directory = own.join(format!("orchestra-test-{}-{number}", std::process::id()));
        fs::create_dir(&directory).with_context(|| format!("create {}", directory.display()))?;
        let group = Self(directory);
        let has_limit = limits.iter().any(|file| group.has(file));
        ensure!(has_limit, "{} does not pass the controller `{controller}` on", own.display());
        Ok(group)
    }

    /// Creates a group for [`Cgroup::limit_cpu`], so far without a limit.
    ///
    /// # Errors
    ///
    /// This process may not create one.
    pub fn for_cpu() -> anyhow::Result<Self> {
        Self::create("cpu", ["cpu.max", "cpu.cfs_quota_us"])
    }

    /// Creates a group whose processes the kernel kills if they need more memory together.
    ///
    /// # Errors
    ///
    /// This process may not create one.
    pub fn with_memory(mib: u32) -> anyhow::Result<Self> {
        let group = Self::create("memory", ["memory.max", "memory.limit_in_bytes"])
            .context("cannot limit memory with cgroups: run as root on a machine that has them")?;
        let bytes = u64::from(mib) << 20;
        // Swap would hide an excess. Version 1 limits its sum with the memory, which has to be set first.
        let limits = [
            ("memory.max", bytes),
            ("memory.swap.max", 0),
            ("memory.limit_in_bytes", bytes),
            ("memory.memsw.limit_in_bytes", bytes),
        ];
        for (file, limit) in limits.into_iter().filter(|(file, _)| group.has(file)) {
            group.write(file, limit)?;
        }
        Ok(group)
    }

    /// Allows `quota` microseconds of processor time in each `period`.
    ///
    /// # Errors
    ///
    /// The kernel refuses the limit.
    pub fn limit_cpu(&self, quota: u32, period: u32) -> anyhow::Result<()> {
        if self.has("cpu.max") {
            return self.write("cpu.max", format!("{quota} {period}"));
        }
        self.write("cpu.cfs_period_us", period)?;
        self.write("cpu.cfs_quota_us", quota)
    }

    /// The command prefix that runs a program in the group. It joins before it starts, so its children do too.
    #[must_use]
    pub fn command(&self) -> Vec<String> {
        let members = self.0.join("cgroup.procs").display().to_string();
        ["sh", "-c", r#"echo $$ >"$0" && exec "$@""#, &members].map(String::from).into()
    }

    /// Whether all its processes have exited.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        fs::read(self.0.join("cgroup.procs")).is_ok_and(|pids| pids.is_empty())
    }

    /// The memory of its processes in MiB, without the cache of files, which always grows up to the limit.
    ///
    /// # Errors
    ///
    /// The group does not limit memory.
    pub fn used_mib(&self) -> anyhow::Result<u32> {
        let name = if self.has("memory.max") { "anon" } else { "rss" };
        Ok((self.counter("memory.stat", name)? >> 20).try_into()?)
    }

    /// The number of its processes that the kernel has killed for lack of memory.
    ///
    /// # Errors
    ///
    /// The group does not limit memory.
    pub fn kills(&self) -> anyhow::Result<u32> {
        let file = if self.has("memory.max") { "memory.events" } else { "memory.oom_control" };
        Ok(self.counter(file, "oom_kill")?.try_into()?)
    }

    /// Runs `work`, and returns its result with the most memory that any of the groups has used meanwhile, in MiB.
    pub async fn peak_mib<T>(groups: &[Self], work: impl Future<Output = T>) -> (T, u32) {
        let (mut work, mut peak) = (Box::pin(work), 0);
        let mut samples = tokio::time::interval(5 * POLL);
        loop {
            tokio::select! {
                done = &mut work => return (done, peak),
                _ = samples.tick() => peak = groups.iter().flat_map(Self::used_mib).fold(peak, u32::max),
            }
        }
    }

    fn has(&self, file: &str) -> bool {
        self.0.join(file).exists()
    }

    fn write(&self, file: &str, value: impl ToString) -> anyhow::Result<()> {
        let path = self.0.join(file);
        fs::write(&path, value.to_string()).with_context(|| format!("write {}", path.display()))
    }

    fn counter(&self, file: &str, name: &str) -> anyhow::Result<u64> {
        let path = self.0.join(file);
        let text = fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok());
        value.with_context(|| format!("{} has no {name}", path.display()))
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        let until = Instant::now() + EXIT_TIMEOUT;
        // A group that stays behind does no harm.
        while fs::remove_dir(&self.0).is_err() && Instant::now() < until {
            std::thread::park_timeout(POLL);
        }
    }
}

/// Runs node *n* on loopback, in group *n*.
impl Hosts for Arc<[Cgroup]> {
    fn place(&mut self, number: usize, directory: &Path) -> anyhow::Result<HostSpec> {
        let command = self.get(number).context("the node has no cgroup")?.command();
        Ok(HostSpec { command, ..Loopback.place(number, directory)? })
    }
}

/// The directory of a process's group for a controller, from its `/proc/PID/cgroup`.
fn own_group(memberships: &str, controller: &str) -> Option<PathBuf> {
    let groups = || memberships.lines().filter_map(|line| line.split_once(':')?.1.split_once(":/"));
    let version_1 = groups().find(|(controllers, _)| controllers.split(',').any(|name| name == controller));
    let (controllers, path) =
        version_1.or_else(|| groups().find(|(controllers, _)| controllers.is_empty()))?;
    Some(Path::new(ROOT).join(controllers).join(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_group_is_found_in_either_version() {
        for (memberships, group) in [
            ("3:cpuset:/a\n2:cpu,cpuacct:/b\n0::/c\n", Some("/sys/fs/cgroup/cpu,cpuacct/b")),
            ("0::/c/d\n", Some("/sys/fs/cgroup/c/d")),
            ("3:cpuset:/a\n", None),
        ] {
            assert_eq!(own_group(memberships, "cpu"), group.map(PathBuf::from));
        }
    }

    #[test]
    fn memory_and_kills_are_read_in_either_version() {
        let version_1 = [
            ("memory.stat", "cache 9437184\nrss_huge 0\nrss 3145728\n"),
            ("memory.oom_control", "oom_kill_disable 0\nunder_oom 0\noom_kill 2\n"),
        ];
        let version_2 = [
            ("memory.max", "max\n"),
            ("memory.stat", "anon_thp 0\nanon 3145728\nfile 9437184\n"),
            ("memory.events", "oom 5\noom_kill 2\n"),
        ];
        for files in [&version_1[..], &version_2[..]] {
            let group = Cgroup(tempfile::tempdir().unwrap().keep());
            files.iter().for_each(|(file, text)| group.write(file, text).unwrap());
            assert_eq!((group.used_mib().unwrap(), group.kills().unwrap()), (3, 2));
            files.iter().for_each(|(file, _)| fs::remove_file(group.0.join(file)).unwrap());
        }
    }
}
