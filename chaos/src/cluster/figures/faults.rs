//! The kinds of faults, their order, and what each may cost.

use rand::{SeedableRng as _, rngs::StdRng, seq::SliceRandom as _};

/// A fault or a planned change, after which all figures must be right. "The leader" is that of shard 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// SIGKILL the leader.
    KillNode,
    /// SIGKILL all nodes.
    KillAll,
    /// The same right after the last session has ended, with no call in flight.
    KillIdle,
    /// SIGTERM the leader.
    Restart,
    /// The leader hands shard 0 to another node.
    Transfer,
    /// SIGKILL all nodes but the leader.
    LoseQuorum,
    /// SIGSTOP the leader.
    Pause,
    /// Cut the leader off from its peers. It still reaches the vendors, and clients reach it.
    Isolate,
    /// The same for every node, which leaves no quorum.
    IsolateAll,
    /// The wall clock of the leader jumps an hour ahead, and back.
    ClockJump,
    /// Every node finds its disk too full.
    StopWrites,
    /// A new node gets a snapshot, and the leader is removed.
    Replace,
    /// SIGKILL the leader, which joins again with an empty disk.
    LoseDisk,
    /// SIGKILL the router.
    KillRouter,
    /// The cluster is lost after a backup, from which a single node is restored.
    Restore,
    /// The restored cluster gets a standby, and hands its sessions over to that.
    Move,
    /// The only node of the owner loses what it has not synced.
    PowerCut,
    /// The owner runs sessions while it is cut off from its standby. SIGKILL it, and force the standby to take over.
    Takeover,
    /// The former owner comes back, and tells what the takeover has lost.
    Return,
}

const QUICK: [Fault; 4] = [Fault::KillAll, Fault::Replace, Fault::KillNode, Fault::Isolate];
/// The other faults of a cluster of three nodes.
const OF_NODES: [Fault; 10] = [
    Fault::KillIdle,
    Fault::Restart,
    Fault::Transfer,
    Fault::LoseQuorum,
    Fault::Pause,
    Fault::IsolateAll,
    Fault::ClockJump,
    Fault::StopWrites,
    Fault::LoseDisk,
    Fault::KillRouter,
];
/// These come last and in this order, because each leaves the clusters that the next one needs.
const OF_CLUSTERS: [Fault; 5] =
    [Fault::Restore, Fault::Move, Fault::PowerCut, Fault::Takeover, Fault::Return];

/// The faults of a run, in order.
pub(super) fn schedule(seed: u64, is_quick: bool) -> Vec<Fault> {
    let mut faults = QUICK.to_vec();
    faults.extend(OF_NODES.into_iter().filter(|_| !is_quick));
    faults.shuffle(&mut StdRng::seed_from_u64(seed));
    faults.extend(OF_CLUSTERS.into_iter().filter(|_| !is_quick));
    faults
}

impl Fault {
    /// Whether it hits calls in flight.
    pub(super) fn hits_calls(self) -> bool {
        !matches!(self, Self::KillIdle | Self::KillRouter | Self::Return)
    }

    /// Whether it loses the journal of the calls in flight, or the right to record them.
    pub(super) fn loses_calls(self) -> bool {
        self.loses_writes() || matches!(self, Self::LoseDisk | Self::PowerCut)
    }

    /// Whether it loses what is committed just before it.
    pub(super) fn loses_writes(self) -> bool {
        matches!(self, Self::Restore | Self::Takeover)
    }
}
