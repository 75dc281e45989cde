//! The state of the cluster, as this node knows it.

use std::time::Duration;

use api::{
    Text,
    cluster::{
        ClusterMember, ClusterPlacement, ClusterStatus, LatestBackup, Provider, ReplicaMove, ShardStatus,
    },
};
use consensus::{Group, Leadership, Move, Placement, has_quorum};
use ids::NodeId;
use machine::Read as _;

use super::Cluster;

impl Cluster {
    /// State of the cluster and of this node. Asks no other node.
    pub fn describe(&self) -> ClusterStatus {
        let (status, node) = (self.status(), self.node());
        let identity = node.identity();
        let (ages, placement) = (node.quorum_ages(), node.placement());
        let shards = status.shards.iter().map(|(shard, leadership)| {
            let bytes = placement.shard_bytes.get(shard).copied().unwrap_or(0);
            (
                shard.to_string(),
                shard_status(&node.groups()[shard], *leadership, has_quorum(ages[shard]), bytes),
            )
        });
        let providers = self.providers().into_iter().map(|provider| Provider {
            name: provider.name,
            circuit: provider.breaker.name().into(),
            in_flight: provider.in_flight,
            simulated: provider.simulated,
        });
        let backup = |(id, at)| LatestBackup { id, begun_at: Text(at), overdue: self.backups.is_overdue() };
        ClusterStatus {
            cluster: format!("{:032x}", identity.cluster),
            node: identity.node.0,
            region: identity.region.0,
            shards: shards.collect(),
            nodes: self.describe_members(&placement),
            placement: Some(describe_placement(&placement, identity.shards)),
            providers: providers.collect(),
            simulated: self.is_simulated(),
            broken: status.broken.into_iter().map(|(shard, why)| (shard.to_string(), why)).collect(),
            writes_stopped: status.writes_stopped,
            draining: status.draining,
            starts: status.starts,
            backup: self.backups.newest().map(backup),
            upkeep: self.backups.upkeep().status(),
            refused: status.refused,
            clock_offset_ms: status.clock_offset_ms,
            work_running: self.running_count(),
            log_syncs: status.log_syncs,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            feature_level: node.machine_version(),
        }
    }

    fn describe_members(&self, placement: &Placement) -> Vec<ClusterMember> {
        let releases = self.node().releases();
        let members = self.members().into_iter().map(|(id, membership)| {
            let (member, release) = (membership.member, releases.get(&id));
            let load = placement.nodes.get(&id).map(|of| ClusterMember {
                zone: of.zone.clone(),
                joining: of.is_joining,
                leaving: of.is_leaving,
                silent_seconds: of.silent_for.map(|silence| silence.as_secs()),
                replicas: of.replicas,
                leads: of.leads,
                bytes: of.bytes,
                free_bytes: of.free_bytes,
                disk_bytes: of.disk_bytes,
                cpu_share: of.cpu_share,
                ..ClusterMember::default()
            });
            ClusterMember {
                id: id.0,
                name: member.name,
                peer: member.peer,
                http: member.http,
                grpc: member.grpc,
                this: id == self.node().identity().node,
                version: release.map(|release| release.version.clone()).filter(|version| !version.is_empty()),
                feature_level: release.map(|release| release.machine_version),
                ..load.unwrap_or_default()
            }
        });
        members.collect()
    }
}

fn describe_placement(placement: &Placement, key_shards: u16) -> ClusterPlacement {
    let seconds = |time: Duration| time.as_secs().saturating_add(u64::from(time.subsec_nanos() > 0));
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
    let describe = |of: &Move| ReplicaMove {
        shard: of.shard.0,
        from: ids(&of.from),
        to: ids(&of.to),
        bytes: of.bytes,
        sent_bytes: of.sent_bytes,
        remaining_seconds: seconds(of.remaining),
    };
    ClusterPlacement {
        replicas: placement.replicas,
        key_shards,
        settled: placement.is_settled,
        pending_moves: placement.pending_moves,
        remaining_seconds: seconds(placement.remaining),
        moves: placement.moves.iter().map(describe).collect(),
        stranded_shards: placement.stranded.iter().map(|shard| shard.0).collect(),
    }
}

fn shard_status(group: &Group, leadership: Leadership, has_quorum: bool, bytes: u64) -> ShardStatus {
    let (leader, leads_in_term) = match leadership {
        Leadership::Here { term } | Leadership::Standby { term } => (Some(group.node()), Some(term)),
        Leadership::Elsewhere { leader } => (leader, None),
    };
    let (members, progress) = (group.members(), group.progress());
    let ids = |voter: bool| -> Vec<u64> {
        members.iter().filter(|(_, of)| of.voter == voter).map(|(id, _)| id.0).collect()
    };
    ShardStatus {
        // Raft remembers a leader until another is elected, which takes a quorum.
        leader: leader.filter(|_| has_quorum).map(|node| node.0),
        quorum: Some(has_quorum),
        leads_in_term,
        term: progress.term,
        voters: ids(true),
        learners: ids(false),
        log_from: progress.log_from,
        committed: progress.committed,
        applied: progress.applied,
        // Without a summary, the read would wait for another node.
        position: if group.is_known() { group.latest().shard().position.0 } else { 0 },
        bytes,
        hosted: group.is_hosted(),
    }
}
