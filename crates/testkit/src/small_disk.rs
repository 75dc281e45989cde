//! A file system of a few MiB, for tests with a full disk.

use std::{
    fs,
    io::{self, Write as _},
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, ensure};
use rustix::fs::{FallocateFlags, fallocate, statvfs};

use crate::not_run;

/// A mounted file system. Dropping it unmounts it.
#[derive(Debug)]
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Mounts a tmpfs at a directory. Returns `None`, with a message, where mounting is not allowed.
    ///
    /// # Panics
    ///
    /// Mounting is not allowed in CI.
    #[must_use]
    pub fn mount(at: &Path, mib: u32) -> Option<Self> {
        let size = format!("size={mib}m");
        let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(at).status();
        if mounted.is_ok_and(|status| status.success()) {
            return Some(Self(at.to_owned()));
        }
        not_run("to mount a tmpfs as root");
        None
    }

    /// Mounts an ext4 at a new directory, from a sparse file beside it. Unlike those of a tmpfs, its files do not count
    /// towards the memory of the process that writes them.
    ///
    /// # Errors
    ///
    /// This process is not root, or the machine has no loop devices.
    pub fn mount_image(at: &Path, mib: u32) -> anyhow::Result<Self> {
        let run = |command: &mut Command| {
            let output = command.output().with_context(|| format!("run {command:?}"))?;
            ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
            Ok(())
        };
        let image = at.with_extension("ext4");
        fs::create_dir_all(at)?;
        fs::File::create(&image)?.set_len(u64::from(mib) << 20)?;
        // No blocks are reserved for root, who could otherwise write to a disk that has no space available.
        run(Command::new("mkfs.ext4").args(["-q", "-m", "0", "-E", "lazy_journal_init=1"]).arg(&image))?;
        run(Command::new("mount").args(["-o", "loop,noinit_itable"]).arg(&image).arg(at))
            .context("cannot mount a disk: run as root on a machine with loop devices")?;
        let disk = Self(at.to_owned());
        fs::remove_dir(at.join("lost+found"))?;
        Ok(disk)
    }

    /// Takes away the space that is available beyond this many bytes, until [`SmallDisk::free`].
    ///
    /// # Errors
    ///
    /// The file cannot be enlarged.
    pub fn leave_at_most(&self, bytes: u64) -> io::Result<()> {
        let (space, file) =
            (statvfs(&self.0)?, fs::File::options().create(true).append(true).open(self.ballast())?);
        let excess = (space.f_bavail * space.f_frsize).saturating_sub(bytes);
        if excess > 0 {
            fallocate(&file, FallocateFlags::empty(), file.metadata()?.len(), excess)?;
        }
        Ok(())
    }

    fn ballast(&self) -> PathBuf {
        self.0.join("ballast")
    }

    /// Fills the file system completely.
    ///
    /// # Errors
    ///
    /// The file cannot be created.
    pub fn fill(&self) -> io::Result<()> {
        let mut file = fs::File::create(self.ballast())?;
        let block = vec![7u8; 1 << 20];
        let mut size = block.len();
        while size > 0 {
            if file.write_all(&block[..size]).is_err() {
                size /= 2;
            }
        }
        Ok(())
    }

    /// Frees the space again.
    ///
    /// # Errors
    ///
    /// The file cannot be deleted.
    pub fn free(&self) -> io::Result<()> {
        fs::remove_file(self.ballast())
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Fails if it is already unmounted.
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}
