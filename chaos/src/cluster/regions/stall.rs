//! Boot clocks that stand still while their nodes are paused, as those of virtual machines can.

use std::{
    fs,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::Context as _;

/// The boot clocks of all regions.
pub(super) struct Clocks {
    directory: PathBuf,
}

impl Clocks {
    /// Compiles the library that the nodes preload.
    pub(super) fn new(directory: &Path) -> anyhow::Result<Self> {
        fs::write(directory.join("stall.c"), include_str!("stall.c"))?;
        let arguments = ["-shared", "-fPIC", "-O", "-o", "stall.so", "stall.c"];
        let compiled = Command::new("cc").args(arguments).current_dir(directory).output();
        let compiled = compiled.context("cannot run the C compiler, cc")?;
        anyhow::ensure!(compiled.status.success(), "{}", String::from_utf8_lossy(&compiled.stderr));
        Ok(Self { directory: directory.to_owned() })
    }

    fn file(&self, place: usize) -> PathBuf {
        self.directory.join(format!("stalled-{place}"))
    }

    /// The environment of a region's nodes. Call it before any of them starts.
    pub(super) fn env(&self, place: usize) -> anyhow::Result<[(String, String); 2]> {
        fs::write(self.file(place), 0_u64.to_ne_bytes())?;
        let env =
            [("LD_PRELOAD", self.directory.join("stall.so")), ("STALLED_SECONDS_FILE", self.file(place))];
        Ok(env.map(|(name, path)| (name.to_owned(), path.display().to_string())))
    }

    /// Sets the clocks of a region back. Its nodes must have been paused for at least that long.
    pub(super) fn set_back(&self, place: usize, by: Duration) -> anyhow::Result<()> {
        let (file, mut before) = (fs::File::options().read(true).write(true).open(self.file(place))?, [0; 8]);
        file.read_exact_at(&mut before, 0)?;
        Ok(file.write_all_at(&(u64::from_ne_bytes(before) + by.as_secs()).to_ne_bytes(), 0)?)
    }
}
