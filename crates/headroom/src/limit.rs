//! How much memory the process may take, and how much of that is headroom.

use std::{fs, path::Path};

use procfs::{Current as _, Meminfo};

/// Assumed if the system does not tell.
const UNKNOWN_BYTES: u64 = 1 << 30;
/// Headroom from which caches and buffers have their full size.
pub(crate) const AMPLE_SIZE: u64 = 1 << 30;
/// Unless a limit is configured, the process may share its machine, and plans for no more than this.
const PLANNED_BYTES_MAX: u64 = 4 * AMPLE_SIZE;
const SIZE_MIN: u64 = 32 << 20;

/// The memory of the machine, or the lowest limit of the process's control groups if that is less.
#[must_use]
pub fn machine_bytes() -> u64 {
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let total = Meminfo::current().ok().map(|memory| memory.mem_total);
    total.into_iter().chain(group_limit(Path::new("/sys/fs/cgroup"), &groups)).min().unwrap_or(UNKNOWN_BYTES)
}

/// The headroom of a process with this configured limit in bytes. The rest is for storage, caches, evaluators, small
/// work, and what the allocator has yet to return.
#[must_use]
pub fn size_for(configured: Option<u64>) -> usize {
    let planned = machine_bytes().min(configured.unwrap_or(PLANNED_BYTES_MAX));
    usize::try_from((planned / 4).max(SIZE_MIN)).unwrap_or(usize::MAX)
}

/// `groups` has the format of `/proc/self/cgroup`. A container sees its own group as the root, whatever the path says.
pub(crate) fn group_limit(root: &Path, groups: &str) -> Option<u64> {
    let of_line = |line: &str| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let (root, file) = match controllers {
            "" => (root.to_owned(), "memory.max"),
            "memory" => (root.join("memory"), "memory.limit_in_bytes"),
            _ => return None,
        };
        let read =
            |group: &Path| fs::read_to_string(root.join(group).join(file)).ok()?.trim().parse::<u64>().ok();
        Path::new(path.trim_start_matches('/')).ancestors().filter_map(read).min()
    };
    groups.lines().filter_map(of_line).min()
}
