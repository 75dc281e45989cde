//! Counts the voters of a cluster that work, and tells whether they would keep a majority after the next loss.

use std::collections::{BTreeMap, BTreeSet};

use api::health::Activity;

use crate::node::Node;

/// Nodes of release 0.4 do not count their voters. A witness of theirs has at least so many, if it lists as many.
const WITNESS_VOTERS_MIN: usize = 3;

/// The voters of one cluster.
pub(crate) struct Votes<'a> {
    /// All of them, whether or not they run.
    pub(crate) voters: usize,
    /// Those that are ready.
    pub(crate) working: Vec<&'a Activity>,
    /// The nodes that answer, and have no vote in this cluster.
    pub(crate) outsiders: Vec<&'a Activity>,
}

impl<'a> Votes<'a> {
    /// Counts among nodes that are meant to form one cluster. If they form several, the largest counts.
    pub(crate) fn count(nodes: &[&'a Node]) -> Self {
        let answers = || nodes.iter().copied().filter_map(Node::current);
        let in_cluster = |cluster: &Option<String>, activity: &Activity| {
            activity.member != Some(false) && activity.cluster == *cluster
        };
        let size =
            |cluster: &&Option<String>| answers().filter(|activity| in_cluster(cluster, activity)).count();
        let cluster = answers().map(|activity| &activity.cluster).max_by_key(size).unwrap_or(&None);
        let (mut members, outsiders): (Vec<_>, _) =
            answers().partition(|activity| in_cluster(cluster, activity));
        let is_ready = |activity: &&Activity| activity.errors.is_empty();
        // A node that is not ready may not have heard of the last change.
        let reported = members.iter().copied().filter(is_ready).filter_map(|activity| activity.voters).max();
        let reported = reported.or_else(|| members.iter().filter_map(|activity| activity.voters).max());
        let known = nodes.iter().filter(|node| node.activity.is_some()).count();
        members.retain(is_ready);
        let voters = reported.unwrap_or_else(|| known.max(nodes.len().min(WITNESS_VOTERS_MIN)));
        Self { voters, working: members, outsiders }
    }

    fn has_majority_without(&self, lost: usize) -> bool {
        // The nodes that are down may all have the same shard.
        let replicas = self.working.iter().filter_map(|activity| activity.replicas).min();
        let down = self.voters.saturating_sub(self.working.len().saturating_sub(lost));
        2 * down < replicas.unwrap_or(self.voters)
    }

    /// Why `cluster` would not survive the loss of a node, although it was built to. A cluster of one was not.
    pub(crate) fn lack_of_spare(&self, cluster: &str) -> Option<String> {
        let (working, voters) = (self.working.len(), self.voters);
        (working < voters && !self.has_majority_without(1)).then(|| {
            format!(
                "{cluster} has no node to spare: {working} of its {voters} voters work; start the hosts that are down, \
                 or take them out of the world's file"
            )
        })
    }

    /// The nodes that are no members of `cluster`.
    pub(crate) fn outsider_problems(&self, cluster: &str) -> Vec<String> {
        self.outsiders.iter().map(|activity| not_a_member(cluster, Some(activity))).collect()
    }

    /// How many voters work in each region. Leaves out those that do not name their machine.
    pub(crate) fn by_region(&self) -> BTreeMap<String, usize> {
        let mut votes = BTreeMap::new();
        for region in self.working.iter().filter_map(|voter| region_of(voter)) {
            *votes.entry(region.to_owned()).or_default() += 1;
        }
        votes
    }

    /// Those of these regions without whose voters there would be no majority.
    pub(crate) fn needed<'r>(&self, regions: &[&'r str]) -> Vec<&'r str> {
        let votes = self.by_region();
        let is_needed =
            |region: &&str| votes.get(*region).is_some_and(|lost| !self.has_majority_without(*lost));
        regions.iter().copied().filter(is_needed).collect()
    }

    /// Why the witness would not survive the loss of one of these regions.
    pub(crate) fn dependence_on(&self, regions: &[&str]) -> Option<String> {
        let needed = self.needed(regions);
        let (working, voters) = (self.working.len(), self.voters);
        let remedy = match working < voters {
            true => "start the hosts that are down, or take them out of the world's file",
            false => "give it equal votes in three places",
        };
        (!needed.is_empty()).then(|| {
            format!(
                "the witness would lose its majority with region {}: {working} of its {voters} voters work; {remedy}",
                needed.join(" or ")
            )
        })
    }
}

/// The region in the name of a node's machine, such as `eu-2`.
fn region_of(activity: &Activity) -> Option<&str> {
    Some(activity.machine.as_deref()?.rsplit_once('-')?.0)
}

fn not_a_member(cluster: &str, last: Option<&Activity>) -> String {
    let machine = last.and_then(|activity| activity.machine.as_ref());
    let place = machine.map(|machine| format!(" on {machine}")).unwrap_or_default();
    format!(
        "a node{place} is not a member of {cluster}: wait while it joins, or else read the log of its machine"
    )
}

/// The nodes that run and belong to no cluster at all.
pub(crate) fn newcomer_problems(nodes: &[Node], cluster: &str) -> BTreeSet<String> {
    let new = nodes.iter().filter(|node| node.is_new);
    new.map(|node| not_a_member(cluster, node.activity.as_deref())).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::fixture::node;

    const REGIONS: [&str; 3] = ["eu", "us-east", "ap"];

    /// Every way in which up to nine voters, three in each region, can be down.
    #[test]
    fn the_witness_is_safe_exactly_if_every_region_can_be_lost() {
        for down in 0..512_u32 {
            let is_up = |number: &usize| down >> number & 1 == 0;
            let voter = |number: usize| {
                node(1, json!({"machine": format!("{}-1", REGIONS[number / 3]), "voters": 9}))
            };
            let nodes: Vec<Node> = (0..9).filter(is_up).map(voter).collect();
            let votes = Votes::count(&nodes.iter().collect::<Vec<_>>());
            let survives =
                |region: usize| (0..9).filter(is_up).filter(|number| number / 3 != region).count() >= 5;
            let is_safe = votes.dependence_on(&REGIONS).is_none() && !nodes.is_empty();
            assert_eq!(is_safe, (0..3).all(survives), "{down:09b}");
        }
    }

    #[test]
    fn a_node_that_answers_is_not_always_a_voter() {
        let voter =
            |machine: &str| node(1, json!({"machine": machine, "voters": 3, "cluster": "a", "member": true}));
        for (fields, outsiders) in [
            (json!({"machine": "ap-1", "cluster": "a", "member": false, "errors": ["joining"]}), 1),
            (json!({"machine": "ap-1", "cluster": "b", "member": true, "voters": 1}), 1),
            (json!({"machine": "ap-1", "cluster": "a", "member": true, "errors": ["writes"]}), 0),
        ] {
            let nodes = [voter("eu-1"), voter("us-east-1"), node(1, fields)];
            let votes = Votes::count(&nodes.each_ref());
            assert_eq!((votes.voters, votes.working.len(), votes.outsiders.len()), (3, 2, outsiders));
            assert!(votes.lack_of_spare("the witness").is_some_and(|problem| problem.contains("2 of its 3")));
            assert!(votes.dependence_on(&REGIONS).is_some_and(|problem| problem.contains("eu or us-east")));
        }
    }
}
