//! Decides where the nodes of the witness run.
//!
//! Its three regions have equal votes, so that it survives the loss of any one. With three votes in each, it also
//! survives that of one more host: five of nine are left.

use super::file::Topology;

/// Number of regions with nodes of the witness.
const REGIONS: usize = 3;
/// Votes of each of them, as soon as one has several hosts.
const VOTES: usize = 3;
/// Distance between the ports of two nodes on one host.
const PORTS_PER_SEAT: u16 = 3;

/// The place of a node of the witness.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Seat<'a> {
    pub(super) host: &'a str,
    /// Number of such nodes before it on the same host.
    rank: u16,
}

impl Seat<'_> {
    /// The name of its process, and of its data directory.
    pub(super) fn directory(&self) -> String {
        self.numbered("witness", '-')
    }

    /// Its name in its cluster.
    pub(super) fn name(&self) -> String {
        // No host has a slash in its name.
        self.numbered(self.host, '/')
    }

    fn numbered(&self, first: &str, separator: char) -> String {
        if self.rank == 0 { first.to_owned() } else { format!("{first}{separator}{}", self.rank + 1) }
    }

    /// Its first port, given that of the first node on a host.
    pub(super) fn port(&self, first: u16) -> u16 {
        first + PORTS_PER_SEAT * self.rank
    }
}

impl Topology {
    /// The nodes of the witness; none if there is no witness.
    pub(super) fn witness_seats(&self) -> Vec<Seat<'_>> {
        if let Some(witness) = &self.witness {
            return witness.hosts.iter().map(|host| Seat { host, rank: 0 }).collect();
        }
        let regions = self.by_number();
        let Some(regions) = regions.get(..REGIONS) else { return Vec::new() };
        let votes = if regions.iter().any(|(_, region)| region.hosts.len() > 1) { VOTES } else { 1 };
        let mut seats = Vec::new();
        for (_, region) in regions {
            let ranks = (0..).take(votes);
            let places = ranks.flat_map(|rank| region.hosts.iter().map(move |host| Seat { host, rank }));
            seats.extend(places.take(votes));
        }
        seats
    }

    /// The hosts of the witness; none if there is no witness.
    pub(super) fn witness_hosts(&self) -> Vec<String> {
        let first = self.witness_seats().into_iter().filter(|seat| seat.rank == 0);
        first.map(|seat| seat.host.to_owned()).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, path::Path};

    use crate::config::{Config, World};

    /// The nodes of the witness on each host, in regions with so many hosts.
    fn witnesses(sizes: [usize; 3]) -> Vec<(String, Vec<(String, Config)>)> {
        let mut text = "[world]\nname = 'w'\n".to_owned();
        for (number, size) in (1..).zip(sizes) {
            let hosts: Vec<String> = (1..=size).map(|host| format!("127.0.{number}.{host}")).collect();
            text += &format!("[regions.r{number}]\nnumber = {number}\nhosts = {hosts:?}\n");
        }
        let world = World::parse(&text).unwrap();
        let machines = world.hosts().into_iter().map(|host| world.machine(&host, Path::new("")).unwrap());
        machines.map(|machine| (machine.name, machine.witnesses.into_iter().collect())).collect()
    }

    #[test]
    fn regions_have_equal_votes_and_keep_their_first_node() {
        for sizes in (0..64).map(|n: usize| [n % 4 + 1, n / 4 % 4 + 1, n / 16 + 1]) {
            let machines = witnesses(sizes);
            let votes = if sizes == [1; 3] { 1 } else { 3 };
            for (number, size) in (1..).zip(sizes) {
                let hosts = machines.iter().filter(|(name, _)| name.starts_with(&format!("r{number}-")));
                let counts: Vec<usize> = hosts.clone().map(|(_, nodes)| nodes.len()).collect();
                assert_eq!(counts.iter().sum::<usize>(), votes, "{sizes:?}");
                assert_eq!(counts.iter().max(), Some(&votes.div_ceil(size)), "{sizes:?}");
                let (directory, first) = hosts.flat_map(|(_, nodes)| nodes).next().unwrap();
                assert_eq!((directory.as_str(), first.node.http.port()), ("witness", 7050));
                assert_eq!(first.node.name, format!("127.0.{number}.1"));
            }
            let nodes = || machines.iter().flat_map(|(_, nodes)| nodes).map(|(_, config)| &config.node);
            let peers: BTreeSet<String> = nodes().map(|node| node.peer.to_string()).collect();
            let names: BTreeSet<&str> = nodes().map(|node| node.name.as_str()).collect();
            assert_eq!((peers.len(), names.len()), (3 * votes, 3 * votes), "{sizes:?}");
            assert!(nodes().all(|node| node.join.iter().cloned().collect::<BTreeSet<_>>() == peers));
        }
    }
}
