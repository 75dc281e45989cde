//! A control group for each node, which limits its processor time. Nodes then compete for nothing, as if each had a
//! slow machine of its own.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::Context as _;
use testkit::{Cgroup, HostSpec, Hosts, Loopback};

/// A node that has used its quota stands still for the rest of a period. The default of 100 ms would make each commit
/// so slow that the clients could not keep the nodes busy.
const PERIOD_MICROS: u32 = 25_000;
/// The kernel accepts no quota below a millisecond.
pub(super) const PERCENT_MIN: i64 = 4;

/// One group for each node. Drop them after their nodes.
pub(super) struct Cgroups(Vec<Cgroup>);

impl Cgroups {
    /// Creates groups without a limit.
    pub(super) fn create(count: usize) -> anyhow::Result<Self> {
        (0..count).map(|_| Cgroup::for_cpu()).collect::<anyhow::Result<_>>().map(Self).context(
            "cannot limit processor time with cgroups: run as root on a machine that has them, or leave that part out \
             with --parts work,move",
        )
    }

    /// Limits each group to this percentage of a core.
    pub(super) fn limit(&self, percent: u32) -> anyhow::Result<()> {
        self.0.iter().try_for_each(|group| group.limit_cpu(PERIOD_MICROS * percent / 100, PERIOD_MICROS))
    }

    /// Whether the nodes and their evaluators have all exited.
    pub(super) fn are_empty(&self) -> bool {
        self.0.iter().all(Cgroup::is_empty)
    }
}

/// Runs nodes on loopback, with any program, and each in its group if there are any.
pub(super) struct Machines {
    pub(super) program: Option<PathBuf>,
    pub(super) groups: Option<Arc<Cgroups>>,
}

impl Hosts for Machines {
    fn place(&mut self, number: usize, directory: &Path) -> anyhow::Result<HostSpec> {
        let mut host = HostSpec { program: self.program.clone(), ..Loopback.place(number, directory)? };
        if let Some(groups) = &self.groups {
            host.command = groups.0.get(number).context("the node has no cgroup")?.command();
        }
        Ok(host)
    }
}
