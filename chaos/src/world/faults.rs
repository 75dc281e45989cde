//! The faults of a world, and which of them a seed gets.

use rand::{SeedableRng as _, rngs::StdRng, seq::SliceRandom as _};

/// What happens to a world. A fault hits a region that owns sessions, and is over before the next one begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Fault {
    /// A region is cut off while its clients go on, and is then killed.
    Crash,
    /// A region is killed. Its hosts refuse connections.
    Kill,
    /// A region is suspended with SIGSTOP until others have taken over.
    Freeze,
    /// A region is stopped with SIGTERM.
    Stop,
    /// Nothing that a region sends arrives, or nothing that is sent to it, until others have taken over.
    CutOneWay,
    /// The link between two regions is cut for longer than a lease, in one direction or both. No owner may change.
    CutLink,
    /// A host is killed, and returns with an empty disk.
    LoseDisk,
    /// All regions are killed. Two return, and have to serve the third before it returns too.
    PowerFailure,
    /// A region is drained, and gets its sessions back.
    Drain,
    /// A region and the first host of another one are killed. Needs three hosts in each region.
    KillRegionAndHost,
    /// `orchestra regions drill` runs, is interrupted, and is refused while a region is down. Only on request.
    Drill,
    /// Nothing happens until all sessions have moved back to their regions, which takes minutes. Only on request.
    Rest,
}

/// The faults that take turns among the seeds.
const TURNS: [Fault; 9] = [
    Fault::Kill,
    Fault::CutLink,
    Fault::LoseDisk,
    Fault::Freeze,
    Fault::PowerFailure,
    Fault::Stop,
    Fault::CutOneWay,
    Fault::Drain,
    Fault::KillRegionAndHost,
];

impl Fault {
    /// The faults of a seed: a crash and two others, in a random order.
    pub(super) fn of_seed(seed: u64, nodes: usize) -> Vec<Self> {
        let kinds = &TURNS[..TURNS.len() - usize::from(nodes == 1)];
        let first = usize::try_from(seed % kinds.len() as u64).unwrap_or_default() * 2;
        // Each time that all kinds have had their turn, they get other companions.
        let shift = usize::from(seed / 8 % 2 == 1) * 2;
        let mut faults =
            vec![Self::Crash, kinds[first % kinds.len()], kinds[(first + 1 + shift) % kinds.len()]];
        faults.shuffle(&mut StdRng::seed_from_u64(seed));
        faults
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn twenty_seeds_have_every_fault_several_times() {
        for (nodes, first) in [(1, 1), (1, 1_000), (3, 1), (3, 77)] {
            let faults: Vec<Fault> =
                (first..first + 20).flat_map(|seed| Fault::of_seed(seed, nodes)).collect();
            for kind in TURNS {
                let count = faults.iter().filter(|fault| **fault == kind).count();
                let is_possible = nodes > 1 || kind != Fault::KillRegionAndHost;
                assert!(if is_possible { count >= 3 } else { count == 0 }, "{kind:?}: {count} times");
            }
        }
    }
}
