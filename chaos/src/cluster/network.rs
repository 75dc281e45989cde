//! Network faults between nodes. Clients can always reach every node.

use std::{sync::atomic::Ordering, time::Duration};

use rand::{RngExt as _, rngs::StdRng, seq::SliceRandom as _};

use super::Fault;
use crate::net::{Link, Network};

/// Sets the links for a fault. `leader` is the current leader of the chosen shard.
pub(super) fn inject(network: &Network, fault: Fault, members: &[usize], leader: usize, random: &mut StdRng) {
    let mut nodes = members.to_vec();
    nodes.shuffle(random);
    let follower = nodes.iter().copied().find(|node| *node != leader).unwrap_or(leader);
    let cut = Link { cut: true, ..Link::default() };
    let cut_between = |some: &[usize], others: &[usize]| {
        for a in some {
            for b in others {
                set(network, *a, *b, cut);
                set(network, *b, *a, cut);
            }
        }
    };
    let set_all = |link: Link| {
        for a in &nodes {
            for b in nodes.iter().filter(|b| *b != a) {
                set(network, *a, *b, link);
            }
        }
    };
    match fault {
        Fault::IsolateLeader => {
            // As many followers as possible while the leader stays in a minority.
            let companions =
                nodes.iter().copied().filter(|node| *node != leader).take((nodes.len() - 1) / 2 - 1);
            let some: Vec<usize> = companions.chain([leader]).collect();
            let others: Vec<usize> = nodes.iter().copied().filter(|node| !some.contains(node)).collect();
            cut_between(&some, &others);
        }
        Fault::Halves => {
            let (some, others) = nodes.split_at(nodes.len() / 2);
            cut_between(some, others);
        }
        Fault::Bridge => {
            // The first node still reaches both sides.
            let (some, others) = nodes[1..].split_at((nodes.len() - 1) / 2);
            cut_between(some, others);
        }
        Fault::DeafLeader => {
            nodes.iter().filter(|node| **node != leader).for_each(|node| set(network, *node, leader, cut))
        }
        Fault::MuteLeader => {
            nodes.iter().filter(|node| **node != leader).for_each(|node| set(network, leader, *node, cut))
        }
        Fault::CutPair => cut_between(&[leader], &[follower]),
        Fault::SlowNetwork => set_all(Link {
            delay: Duration::from_millis(random.random_range(20..80)),
            jitter: Duration::from_millis(10),
            loss: 0.005,
            ..Link::default()
        }),
        Fault::LossyNetwork => set_all(Link {
            delay: Duration::from_millis(1),
            jitter: Duration::from_millis(2),
            loss: 0.05,
            duplicate: 0.02,
            reorder: 0.05,
            rate: 4 << 20,
            ..Link::default()
        }),
        _ => {}
    }
}

fn set(network: &Network, from: usize, to: usize, link: Link) {
    network.switch().set(Network::host(from), Network::host(to), link);
}

/// Number of packets affected by faults so far.
pub(super) fn hits(network: &Network) -> u64 {
    let counts = &network.switch().counts;
    [&counts.cut, &counts.lost, &counts.delayed].into_iter().map(|count| count.load(Ordering::Relaxed)).sum()
}
