//! Hosts for another build of `orchestra` than the one under test.

use std::path::{Path, PathBuf};

use testkit::{HostSpec, Hosts, Loopback};

/// Nodes on loopback that run a given program, or this build.
pub(crate) struct Program(Option<PathBuf>);

impl Program {
    pub(crate) fn new(path: Option<&PathBuf>) -> std::io::Result<Self> {
        path.map(std::path::absolute).transpose().map(Self)
    }
}

impl Hosts for Program {
    fn place(&mut self, number: usize, directory: &Path) -> anyhow::Result<HostSpec> {
        Ok(HostSpec { program: self.0.clone(), ..Loopback.place(number, directory)? })
    }
}
