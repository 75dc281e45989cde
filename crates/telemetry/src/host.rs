//! Measurements of the machine that both alerts and the doctor need.

use std::{io, path::Path};

use procfs::process::{LimitValue, Process};

/// The space on a file system.
#[derive(Debug, Clone, Copy)]
pub struct DiskSpace {
    /// Bytes in use.
    pub used: u64,
    /// Bytes that a process without privileges can still write.
    pub free: u64,
}

impl DiskSpace {
    /// Measures the file system that holds a path.
    ///
    /// # Errors
    ///
    /// The path does not exist, or the file system does not respond.
    pub fn measure(path: &Path) -> io::Result<Self> {
        let blocks = rustix::fs::statvfs(path)?;
        let used = blocks.f_blocks.saturating_sub(blocks.f_bfree).saturating_mul(blocks.f_frsize);
        Ok(Self { used, free: blocks.f_bavail.saturating_mul(blocks.f_frsize) })
    }

    /// The share in use, as `df` shows it: without the blocks that are reserved for root.
    #[must_use]
    pub fn used_share(self) -> f64 {
        share(self.used, self.used.saturating_add(self.free))
    }
}

/// The part of a limit that is used; 0 if there is nothing to use.
#[must_use]
pub fn share(used: u64, limit: u64) -> f64 {
    if limit == 0 { 0.0 } else { used as f64 / limit as f64 }
}

/// The number of files and sockets that this process has open, and its limit.
#[must_use]
pub fn open_files() -> Option<(u64, u64)> {
    let process = Process::myself().ok()?;
    let limit = match process.limits().ok()?.max_open_files.soft_limit {
        LimitValue::Value(limit) => limit,
        LimitValue::Unlimited => u64::MAX,
    };
    Some((u64::try_from(process.fd_count().ok()?).ok()?, limit))
}

/// The type of the file system that holds a path, such as `ext4`.
#[must_use]
pub fn file_system(path: &Path) -> Option<String> {
    let (path, mounts) = (path.canonicalize().ok()?, Process::myself().ok()?.mountinfo().ok()?);
    let above = mounts.into_iter().filter(|mount| path.starts_with(&mount.mount_point));
    // Of several mounts at one point, this takes the last, which hides the others.
    above.max_by_key(|mount| mount.mount_point.components().count()).map(|mount| mount.fs_type)
}
