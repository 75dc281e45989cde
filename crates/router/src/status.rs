//! The state of all copies of all regions, and whether a further region could be lost.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use api::{
    health::Activity,
    router::{CopyStatus, RegionList, RegionStatus},
    standby::CopyState,
};
use machine::Feature;

use crate::{
    node::{Node, acting, drained, latest_epoch},
    quorums::{Votes, newcomer_problems},
    regions::Region,
    topology::Topology,
};

/// If the nodes of a cluster disagree, the first of these states counts.
const PRECEDENCE: [CopyState; 6] = [
    CopyState::RIVAL,
    CopyState::FOREIGN,
    CopyState::DIVERGED,
    CopyState::OWNER,
    CopyState::CUT_OFF,
    CopyState::FOLLOWING,
];

/// The state of all regions, without the addresses of their nodes: the router does not know whom it may tell them.
/// `world` is the hash of the router's file.
pub(crate) fn list(topology: &Topology, witness: Option<&Region>, world: Option<&str>) -> RegionList {
    let (mut regions, mut problems) = (Vec::new(), Vec::new());
    for region in &topology.regions {
        let status = region_status(region, topology.takes_keys(region));
        problems.extend(region_problems(&status, &region.nodes()));
        regions.push(status);
    }
    let all: Vec<Node> =
        topology.regions.iter().map(|region| &**region).chain(witness).flat_map(Region::nodes).collect();
    let differing = all.iter().filter_map(|node| {
        let activity = node.current()?;
        activity.machine.clone().filter(|_| world.is_some() && activity.world.as_deref() != world)
    });
    let differing_machines = differing.collect::<BTreeSet<_>>().into_iter().collect();
    let outdated = all.iter().filter_map(Node::current).filter(|activity| activity.awaits_restart);
    let outdated: BTreeSet<&str> = outdated.filter_map(|activity| activity.machine.as_deref()).collect();
    if !outdated.is_empty() {
        problems.push(format!(
            "nodes on {} have yet to restart for the changed world's file: `up` does that once the others can spare \
             them",
            Vec::from_iter(outdated).join(", ")
        ));
    }
    let names: Vec<&str> = topology.regions.iter().map(|region| region.name.as_str()).collect();
    let witness_nodes = witness.map(Region::nodes).unwrap_or_default();
    let voters: Vec<&Node> = witness_nodes.iter().collect();
    let votes = Votes::count(&voters);
    if witness.is_some() {
        problems.extend(witness_problems(&witness_nodes, &names));
    }
    RegionList {
        here: topology.here.name.clone(),
        regions,
        latency: None,
        home: Some(topology.scope(&[]).home().name.clone()),
        witness: witness.map(|_| copy_status(&voters, None, &[])),
        witness_voters: votes.by_region(),
        witness_needs: votes.needed(&names).into_iter().map(str::to_owned).collect(),
        differing_machines,
        problems,
    }
}

fn region_status(region: &Region, takes_keys: bool) -> RegionStatus {
    let nodes = region.nodes();
    let count = |is: fn(&Node) -> bool| nodes.iter().filter(|node| is(node)).count();
    let answers = || nodes.iter().filter_map(Node::current);
    let loss = acting(&nodes).filter_map(|number| nodes[number].current()?.packet_loss_percent);
    let copies = copies(&nodes);
    RegionStatus {
        name: region.name.clone(),
        number: region.number.0,
        nodes: nodes.len(),
        acting: acting(&nodes).count(),
        epoch: latest_epoch(&nodes),
        owner: acting(&nodes).find_map(|number| nodes[number].location.clone()),
        standby: count(|node| node.is_standby),
        failing: count(|node| node.problem.is_some()),
        standby_behind_ms: copies.iter().filter_map(|copy| copy.behind_ms).min(),
        standby_behind_bytes: answers().filter_map(|activity| activity.behind_bytes).min(),
        packet_loss_percent: loss.reduce(f64::max),
        round_trip_ms: region.round_trip().map(|took| (took.as_secs_f64() * 1e5).round() / 100.0),
        takes_keys,
        clusters: answers().filter_map(|activity| activity.clusters).max(),
        alone: acting(&nodes).filter_map(|number| nodes[number].current()).any(|activity| activity.alone),
        geo_by_default: answers().any(|activity| Feature::World.is_in(activity.feature_level)),
        copies,
    }
}

/// The nodes of each cluster.
fn clusters(nodes: &[Node]) -> Vec<Vec<&Node>> {
    let mut clusters: BTreeMap<Option<&str>, Vec<&Node>> = BTreeMap::new();
    for node in nodes {
        // The location comes first, because a cluster that rejoins gets a new id.
        let cluster = node.activity.as_deref().map(|activity| {
            activity
                .location
                .as_deref()
                .or(activity.cluster.as_deref())
                .unwrap_or_else(|| activity.role.as_str())
        });
        clusters.entry(cluster).or_default().push(node);
    }
    clusters.into_values().collect()
}

fn copies(nodes: &[Node]) -> Vec<CopyStatus> {
    let (epoch, drained) = (latest_epoch(nodes), drained(nodes));
    let mut copies: Vec<_> =
        clusters(nodes).iter().map(|cluster| copy_status(cluster, epoch, &drained)).collect();
    copies.sort_by_key(|copy| (copy.state != CopyState::OWNER, copy.location.is_none()));
    copies
}

fn copy_status(nodes: &[&Node], latest_epoch: Option<u64>, drained: &[String]) -> CopyStatus {
    let known = || nodes.iter().filter_map(|node| node.activity.as_deref());
    let answers = || nodes.iter().filter_map(|node| node.current());
    let states: Vec<_> = answers().map(|activity| state(activity, latest_epoch)).collect();
    let otherwise = if states.is_empty() { CopyState::UNREACHABLE } else { CopyState::CHANGING };
    let state = PRECEDENCE.into_iter().find(|state| states.contains(state)).unwrap_or(otherwise);
    let (silent_ms, behind_ms) = if states.is_empty() {
        let silent_ms =
            nodes.iter().filter_map(|node| Some(milliseconds(node.silent_since?.elapsed()))).min();
        let behind_ms = known().filter_map(|activity| activity.behind_ms).min();
        (silent_ms, behind_ms.zip(silent_ms).map(|(behind, silent)| behind.saturating_add(silent)))
    } else {
        let behind_ms = answers().filter_map(|activity| activity.behind_ms).min();
        (answers().filter_map(|activity| activity.cut_off_ms).max(), behind_ms)
    };
    let releases = answers().filter_map(|activity| activity.release.clone());
    let (location, votes) = (known().find_map(|activity| activity.location.clone()), Votes::count(nodes));
    CopyStatus {
        drained: location.as_ref().is_some_and(|location| drained.contains(location)),
        location,
        voters: votes.voters,
        working: votes.working.len(),
        state,
        silent_ms,
        behind_ms,
        nodes: nodes.len(),
        answering: states.len(),
        releases: releases.collect::<BTreeSet<_>>().into_iter().collect(),
        has_orphans: known().any(|activity| activity.has_orphans),
        witness_unreachable: answers().any(|activity| activity.witness_unreachable),
        detour: nodes.iter().any(|node| node.detour.is_some()),
    }
}

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The state of a node's copy. A node that is not ready, or has been replaced, is no use whatever it claims.
fn state(activity: &Activity, latest_epoch: Option<u64>) -> CopyState {
    let claimed = activity.state.clone().unwrap_or(CopyState::CHANGING);
    let is_replaced = claimed == CopyState::OWNER && Some(activity.epoch) < latest_epoch;
    let is_unready =
        [CopyState::OWNER, CopyState::FOLLOWING].contains(&claimed) && !activity.errors.is_empty();
    if is_replaced || is_unready { CopyState::CHANGING } else { claimed }
}

fn region_problems(status: &RegionStatus, nodes: &[Node]) -> Vec<String> {
    let (name, mut problems) = (&status.name, Vec::new());
    if status.acting == 0 {
        problems.push(format!("region {name} takes no requests"));
    }
    for copy in &status.copies {
        // Nodes that have never answered may belong to a cluster that works without them.
        let is_unknown = copy.state == CopyState::UNREACHABLE && copy.location.is_none();
        if !is_unknown && ![CopyState::OWNER, CopyState::FOLLOWING].contains(&copy.state) {
            let location =
                copy.location.as_ref().map(|location| format!(" in {location}")).unwrap_or_default();
            problems.push(format!("the copy of {name}{location} {}", explain(&copy.state)));
        }
    }
    let owners = || acting(nodes).filter_map(|number| nodes[number].current());
    let expected =
        owners().filter_map(|activity| activity.clusters).max().unwrap_or(0).saturating_sub(1).max(1);
    let following = status.copies.iter().filter(|copy| copy.state == CopyState::FOLLOWING).count();
    if following < expected && problems.is_empty() {
        problems.push(match following {
            0 => format!("no standby follows region {name}"),
            _ => format!("only {following} of the {expected} standbys of region {name} follows it"),
        });
    }
    if status.copies.iter().any(|copy| copy.witness_unreachable) {
        problems.push(format!("a cluster of region {name} cannot use its witness"));
    }
    if status.alone {
        problems.push(format!(
            "the owner of region {name} goes on without a standby, so its loss would lose acknowledged changes: bring \
             a standby back"
        ));
    }
    for cluster in clusters(nodes) {
        let location = cluster.iter().find_map(|node| node.last_location());
        let copy =
            format!("the copy of {name}{}", location.map(|at| format!(" in {at}")).unwrap_or_default());
        if cluster.iter().any(|node| node.detour.is_some()) {
            problems
                .push(format!("this router reaches {copy} only through another router: check the network"));
        }
        let votes = Votes::count(&cluster);
        // One that does not work at all is reported above.
        problems.extend(votes.lack_of_spare(&copy).filter(|_| !votes.working.is_empty()));
        problems.extend(votes.outsider_problems(&copy));
        // A restored cluster says there why it is not the owner yet.
        let answers = cluster.iter().filter_map(|node| node.current());
        let waiting = answers.filter(|activity| activity.role == api::standby::ClusterRole::CHANGING);
        let reasons: BTreeSet<&String> = waiting.flat_map(|activity| &activity.errors).collect();
        problems.extend(reasons.into_iter().map(|reason| format!("{copy}: {reason}")));
    }
    problems.extend(newcomer_problems(nodes, &format!("a copy of {name}")));
    problems
}

fn explain(state: &CopyState) -> &str {
    match state.as_str() {
        "changing" => "is not ready, or is changing its role",
        "cut_off" => "is cut off from the owner",
        "diverged" => "has diverged from the owner",
        "foreign" => "has another history than its partners",
        "rival" => "is one of two owners in the same epoch",
        "unreachable" => "does not answer",
        other => other,
    }
}

/// Why the witness might not survive the loss of one of these regions, or of one of its nodes.
fn witness_problems(nodes: &[Node], regions: &[&str]) -> Vec<String> {
    let (votes, name) = (Votes::count(&nodes.iter().collect::<Vec<_>>()), "the witness");
    let mut problems = Vec::from_iter(votes.dependence_on(regions).or_else(|| votes.lack_of_spare(name)));
    problems.extend(votes.outsider_problems(name));
    // During an upgrade, new nodes wait for those of the regions that still run release 0.4.
    if votes.working.iter().all(|voter| voter.voters.is_some()) {
        problems.extend(newcomer_problems(nodes, name));
    }
    problems
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::*;
    use crate::fixture::{node, topology};

    fn owner() -> Node {
        node(1, json!({"state": "owner", "location": "eu", "clusters": 3, "machine": "eu-1", "world": "a"}))
    }

    fn standby(location: &str, state: &str) -> Node {
        let machine = format!("{location}-1");
        node(
            1,
            json!({"role": "standby", "state": state, "location": location, "behind_ms": 5, "machine": machine, "world": location}),
        )
    }

    #[test]
    fn a_further_loss_needs_every_standby() {
        let problems = |nodes| list(&topology(vec![nodes]), None, None).problems;
        let (us, never_seen) = (|| standby("us", "following"), || Node::silent(String::new()));
        assert!(problems(vec![owner(), us(), standby("ap", "following"), never_seen()]).is_empty());
        assert_eq!(
            problems(vec![owner(), us(), standby("ap", "cut_off")]),
            ["the copy of r1 in ap is cut off from the owner"]
        );
        assert_eq!(
            problems(vec![owner(), us(), never_seen()]),
            ["only 1 of the 2 standbys of region r1 follows it"]
        );
        assert_eq!(problems(vec![node(1, json!({}))]), ["no standby follows region r1"]);
    }

    #[test]
    fn a_node_that_is_no_member_or_no_spare_is_a_problem() {
        let voter = || node(1, json!({"location": "eu", "clusters": 2, "voters": 3}));
        let problems = |third| {
            list(&topology(vec![vec![voter(), voter(), third, standby("us", "following")]]), None, None)
                .problems
        };
        assert_eq!(problems(voter()), [""; 0]);
        let found = problems(Node { is_new: true, ..Node::silent(String::new()) });
        assert!(found[0].starts_with("the copy of r1 in eu has no node to spare: 2 of its 3"), "{found:?}");
        assert!(found[1].starts_with("a node is not a member of a copy of r1"), "{found:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn the_lag_of_a_silent_standby_grows() {
        let topology = topology(vec![vec![owner(), standby("us", "following")]]);
        for _ in 0..2 {
            topology.here.update(1, Node::silent(String::new()));
            tokio::time::advance(Duration::from_secs(30)).await;
        }
        let status = region_status(&topology.here, true);
        let copy = &status.copies[1];
        assert_eq!((&copy.state, copy.location.as_deref()), (&CopyState::UNREACHABLE, Some("us")));
        assert_eq!((copy.silent_ms, status.standby_behind_ms), (Some(60_000), Some(60_005)));
    }

    #[test]
    fn the_list_has_what_decides_about_a_takeover() {
        let alone = node(1, json!({"location": "eu", "clusters": 2, "alone": true, "feature_level": 5}));
        let apart = node(
            1,
            json!({"role": "standby", "state": "following", "location": "us", "witness_unreachable": true}),
        );
        let topology = topology(vec![vec![alone, Node { detour: Some(0), ..apart }], vec![owner()]]);
        let voter = |machine: &str| node(1, json!({"machine": machine, "voters": 3}));
        let witness = crate::fixture::topology(vec![vec![
            voter("r1-1"),
            voter("witness-1"),
            Node::silent(String::new()),
        ]]);
        let found = list(&topology, Some(&*witness.here), None);
        let regions: Vec<_> = found.regions.iter().map(|region| (region.clusters, region.alone)).collect();
        assert_eq!(regions, [(Some(2), true), (Some(3), false)]);
        assert!(found.regions[0].geo_by_default && !found.regions[1].geo_by_default);
        let copies = found.regions[0].copies.iter().map(|copy| (copy.witness_unreachable, copy.detour));
        assert_eq!(copies.collect::<Vec<_>>(), [(false, false), (true, true)]);
        assert_eq!(json!(found.witness_voters), json!({"r1": 1, "witness": 1}));
        assert_eq!(found.witness_needs, ["r1"]);
    }

    #[test]
    fn machines_with_another_file_are_named() {
        let topology = topology(vec![vec![owner(), standby("us", "following")]]);
        assert_eq!(list(&topology, None, Some("a")).differing_machines, ["us-1"]);
        assert!(list(&topology, None, None).differing_machines.is_empty());
    }

    #[test]
    fn status_does_not_deadlock_with_updates() {
        let (region, (done, finished)) = (topology(vec![vec![owner()]]).here, std::sync::mpsc::channel());
        let updated = Arc::downgrade(&region);
        std::thread::spawn(move || {
            while let Some(region) = updated.upgrade() {
                region.update(0, Node::default());
            }
        });
        std::thread::spawn(move || {
            (0..20_000).for_each(|_| drop(region_status(&region, true)));
            done.send(())
        });
        finished.recv_timeout(Duration::from_secs(60)).unwrap();
    }
}
