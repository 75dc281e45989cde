//! What servers and the load use of the machine: processors, disk and loopback.

use std::{
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use anyhow::Context as _;
use procfs::{CpuTime, CurrentSI as _, KernelStats, process::Process};
use rustix::fs::{major, minor};

use crate::cpu;

/// The unit of `/proc/diskstats` and of a file's blocks, whatever the device.
const SECTOR_BYTES: u64 = 512;

/// The process of a node.
pub(crate) struct Server {
    pub(crate) pid: u32,
    pub(crate) data: PathBuf,
}

/// Totals at one moment.
pub(crate) struct Counters {
    /// Processor time of all servers and their children.
    pub(crate) server_seconds: f64,
    /// Processor time of this process: the vendor, the clients, and the workers or the handler.
    pub(crate) load_seconds: f64,
    /// What the servers have written to the page cache, less what they deleted before it reached the disk.
    pub(crate) process_bytes: u64,
    /// What the device of their data has written, for any process and for the file system's journal. `None` if the file
    /// system has no device of its own.
    pub(crate) device_bytes: Option<u64>,
    pub(crate) loopback_bytes: u64,
    pub(crate) machine: CpuTime,
}

impl Counters {
    pub(crate) fn read(servers: &[Server]) -> anyhow::Result<Self> {
        let (mut server_seconds, mut process_bytes) = (0.0, 0);
        for server in servers {
            server_seconds += cpu::family_seconds(server.pid)?;
            let io = Process::new(server.pid.try_into()?)?.io()?;
            process_bytes += io.write_bytes.saturating_sub(io.cancelled_write_bytes);
        }
        let interfaces = Process::myself()?.dev_status()?;
        Ok(Self {
            server_seconds,
            load_seconds: cpu::process_seconds(std::process::id())?,
            process_bytes,
            device_bytes: device_bytes(&servers.first().context("there is no server")?.data)?,
            loopback_bytes: interfaces.get("lo").context("there is no loopback interface")?.sent_bytes,
            machine: KernelStats::current()?.total,
        })
    }
}

fn device_bytes(path: &Path) -> anyhow::Result<Option<u64>> {
    let device = path.metadata()?.dev();
    let numbers = (i32::try_from(major(device))?, i32::try_from(minor(device))?);
    let disk = procfs::diskstats()?.into_iter().find(|disk| (disk.major, disk.minor) == numbers);
    Ok(disk.map(|disk| disk.sectors_written * SECTOR_BYTES))
}

/// The space that the files below a directory take. Those that a compaction deletes meanwhile are left out.
pub(crate) fn directory_bytes(path: &Path) -> u64 {
    let size = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => directory_bytes(&entry.path()),
        Ok(metadata) => metadata.blocks() * SECTOR_BYTES,
        Err(_) => 0,
    };
    std::fs::read_dir(path).into_iter().flatten().flatten().map(size).sum()
}

/// Percentages of the time of all processors (`proc_stat(5)`). A ratio means little if the systems lost different
/// shares to other guests of the host.
#[derive(Clone, Copy, Default)]
pub(crate) struct Unused {
    /// Includes waiting for the disk.
    pub(crate) idle: f64,
    /// Taken by the host of a virtual machine.
    pub(crate) stolen: f64,
}

impl Unused {
    #[expect(clippy::cast_precision_loss, reason = "counts far below 2^52")]
    pub(crate) fn between(before: &CpuTime, after: &CpuTime) -> Self {
        let elapsed = |ticks: fn(&CpuTime) -> u64| ticks(after).saturating_sub(ticks(before)) as f64;
        let busy =
            elapsed(|of| of.user + of.nice + of.system + of.irq.unwrap_or(0) + of.softirq.unwrap_or(0));
        let idle = elapsed(|of| of.idle + of.iowait.unwrap_or(0));
        let stolen = elapsed(|of| of.steal.unwrap_or(0));
        let percent = (busy + idle + stolen) / 100.0;
        Self { idle: idle / percent, stolen: stolen / percent }
    }
}

#[cfg(test)]
mod tests {
    use procfs::FromReadSI as _;

    use super::*;

    #[test]
    fn unused_time_is_a_share_of_all_ticks_in_between() {
        let total = |ticks: &str| {
            let stat = format!("cpu {ticks}\nctxt 0\nbtime 0\nprocesses 0\n");
            KernelStats::from_read(stat.as_bytes(), procfs::current_system_info()).unwrap().total
        };
        // User, nice, system, idle, iowait, irq, softirq, steal, and the time of guests, which `user` includes.
        let (before, after) = (total("9 9 9 9 9 9 9 9 9 9"), total("109 14 39 33 15 11 12 19 59 9"));
        let Unused { idle, stolen } = Unused::between(&before, &after);
        assert_eq!(format!("{idle:.1} {stolen:.1}"), "16.7 5.6");
    }
}
