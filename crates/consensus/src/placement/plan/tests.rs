use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::*;

fn node(zone: &str) -> NodeState {
    NodeState { zone: zone.into(), health: Health::Up, is_leaving: false, room: 1 << 40 }
}

/// Nodes in so many zones, of which the first three have all shards.
fn cluster(nodes: u64, zones: u64, shards: u16) -> Census {
    let shard = ShardState { voters: (0..3).map(NodeId).collect(), is_led: true, ..ShardState::default() };
    Census {
        replicas: 3,
        nodes: (0..nodes).map(|id| (NodeId(id), node(&(id % zones).to_string()))).collect(),
        shards: (0..shards).map(|id| (ShardId(id), shard.clone())).collect(),
    }
}

fn settled(mut census: Census) -> Census {
    assert!(census.settle().len() < ROUNDS_MAX, "the moves never end");
    census
}

fn replicas_on(census: &Census, node: u64) -> usize {
    census.shards.values().skip(1).filter(|state| state.voters.contains(&NodeId(node))).count()
}

fn change(census: &mut Census, node: u64) -> &mut NodeState {
    census.nodes.get_mut(&NodeId(node)).unwrap()
}

#[test]
fn new_nodes_get_their_share_with_few_moves() {
    for (nodes, zones) in [(4, 1), (6, 3), (9, 3), (12, 3), (12, 1)] {
        let mut census = cluster(nodes, zones, 24);
        let moves = census.settle().concat().len();
        let counts: Vec<usize> = (0..nodes).map(|node| replicas_on(&census, node)).collect();
        assert!(counts.iter().max().unwrap() - counts.iter().min().unwrap() <= 1, "{counts:?}");
        assert_eq!(moves, counts[3..].iter().sum::<usize>(), "no replica moves twice");
    }
}

#[test]
fn three_nodes_move_nothing() {
    let mut census = cluster(3, 2, 24);
    assert_eq!(census.next_moves(), []);
    change(&mut census, 1).health = Health::Dead;
    assert_eq!(census.next_moves(), []);
}

#[test]
fn a_dead_node_is_replaced_unless_a_third_is_silent() {
    let mut census = settled(cluster(9, 3, 24));
    change(&mut census, 4).health = Health::Silent;
    assert_eq!(census.next_moves(), []);
    change(&mut census, 4).health = Health::Dead;
    assert_eq!(replicas_on(&settled(census.clone()), 4), 0);
    change(&mut census, 1).health = Health::Dead;
    change(&mut census, 7).health = Health::Silent;
    assert_eq!(census.next_moves(), []);
}

#[test]
fn a_leaving_node_keeps_what_no_other_has_room_for() {
    let mut census = cluster(4, 1, 4);
    census.shards.values_mut().for_each(|state| state.bytes = 100);
    change(&mut census, 0).is_leaving = true;
    change(&mut census, 3).room = 300;
    assert_eq!(replicas_on(&settled(census), 0), 1);
}

#[test]
fn an_interrupted_move_goes_on_with_its_learner_or_removes_it() {
    let mut census = cluster(5, 1, 8);
    census.shards.get_mut(&ShardId(5)).unwrap().learners.insert(NodeId(4));
    let step = |census: &Census| census.next_moves().into_iter().find(|step| step.0 == ShardId(5)).unwrap().1;
    assert!(step(&census).contains(&NodeId(4)));
    change(&mut census, 4).health = Health::Silent;
    assert_eq!(step(&census), (0..3).map(NodeId).collect());
}

#[test]
fn new_shards_are_founded_across_zones_on_the_emptiest_nodes() {
    let founders = cluster(6, 3, 4).founders(2);
    assert_eq!(founders, vec![(3..6).map(NodeId).collect(); 2]);
}

#[test]
fn a_new_shard_is_stranded_only_while_most_of_its_founders_are_dead_or_being_removed() {
    let founding = [[0, 1, 3], [0, 3, 4], [0, 1, 2]].map(|voters| voters.map(NodeId).into()).into();
    let layout = crate::Layout { founding, ..crate::Layout::new(3, 4) };
    let mut census = cluster(5, 1, 4);
    change(&mut census, 3).health = Health::Dead;
    change(&mut census, 4).health = Health::Silent;
    assert_eq!(census.take_stranded(&layout), []);
    change(&mut census, 4).is_leaving = true;
    assert_eq!(census.take_stranded(&layout), [ShardId(5)]);
    assert_eq!(layout.before_stranded(&[ShardId(5)]).known_shards(), 5);
    assert_eq!((replicas_on(&census, 3), replicas_on(&census, 4)), (1, 0));
    change(&mut census, 3).health = Health::Up;
    assert_eq!(census.take_stranded(&layout), []);
    assert!(census.has_quorums_of_members(&layout));

    // Two founders return after their removal, and elect a leader.
    census.nodes.retain(|node, _| node.0 < 3);
    census.shards.get_mut(&ShardId(5)).unwrap().is_led = true;
    assert_eq!(census.take_stranded(&layout), []);
    assert!(!census.has_quorums_of_members(&layout));
}

#[test]
fn any_cluster_settles_with_its_replicas_apart_and_off_leaving_nodes() {
    for seed in 0..300 {
        let mut random = StdRng::seed_from_u64(seed);
        let (nodes, zones) = (random.random_range(3..16), random.random_range(1..5));
        let mut census = cluster(nodes, zones, random.random_range(1..30));
        census.replicas = random.random_range(1..6);
        for state in census.shards.values_mut() {
            state.bytes = random.random_range(0..1 << 30) >> random.random_range(0..8);
            state.voters =
                (0..random.random_range(1..6)).map(|_| NodeId(random.random_range(0..nodes))).collect();
        }
        census.nodes.values_mut().skip(1).for_each(|node| node.is_leaving = random.random_bool(0.2));
        let mut receivers = BTreeSet::new();
        for (shard, voters) in census.next_moves() {
            let before = &census.shards[&shard].voters;
            assert!(voters.difference(before).count() <= 1 && before.difference(&voters).count() <= 1);
            assert!(voters.len() >= before.len().min(census.wanted_voters()), "seed {seed}");
            let mut targets = voters.difference(before).filter(|_| shard != CATALOG);
            assert!(targets.all(|node| receivers.insert(*node)), "seed {seed}: two replicas for a node");
        }
        let census = settled(census);
        let staying = || census.nodes.values().filter(|node| !node.is_leaving);
        let all_zones: BTreeSet<&String> = staying().map(|node| &node.zone).collect();
        for state in census.shards.values() {
            assert_eq!(state.voters.len(), census.wanted_voters(), "seed {seed}");
            assert!(state.voters.iter().all(|node| !census.nodes[node].is_leaving), "seed {seed}");
            let used: BTreeSet<&String> = state.voters.iter().map(|node| &census.nodes[node].zone).collect();
            assert_eq!(used.len(), all_zones.len().min(state.voters.len()), "seed {seed}");
        }
    }
}
