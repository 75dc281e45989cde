//! Cluster membership: how nodes join, move and leave. Every shard has its own list of members. A change is
//! applied shard by shard, and is safe to repeat.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use ids::{NodeId, ShardId};
use openraft::{
    ChangeMembers,
    async_runtime::watch::WatchReceiver as _,
    errors::{ChangeMembershipError, ClientWriteError, RaftError},
};
use proto::peer::{self, problem::Kind, request, response};
use record::raft;
use tokio::time::Instant;

use super::catch_up;
use crate::{Group, Leadership, raft::Types};

/// Pause before a change is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Timeout of a change per shard. It includes sending the shard's state to a new member.
pub(crate) const CHANGE_TIMEOUT: Duration = Duration::from_secs(300);
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a voter may leave probes unanswered before it counts as unreachable.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(10);

/// A node's name and addresses. Addresses are `host:port`, where the host may be a DNS name.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Member {
    /// The node's name.
    pub name: String,
    /// Where other nodes reach it.
    pub peer: String,
    /// Where clients reach it over HTTP.
    pub http: String,
    /// Where clients reach it over gRPC.
    pub grpc: String,
}

impl Member {
    pub(crate) fn to_record(&self, node: NodeId) -> raft::Member {
        raft::Member {
            node: node.0,
            address: self.peer.clone(),
            name: self.name.clone(),
            http: self.http.clone(),
            grpc: self.grpc.clone(),
        }
    }

    pub(crate) fn from_record(record: raft::Member) -> Self {
        Self { name: record.name, peer: record.address, http: record.http, grpc: record.grpc }
    }
}

/// A member of a shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Membership {
    /// The node's name and addresses.
    pub member: Member,
    /// Whether the node is a voter; otherwise it is a learner.
    pub voter: bool,
    /// Index of the last entry that the node is known to have. Known only to the leader.
    pub matched: Option<u64>,
}

/// A membership change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Adds a node as a learner, and makes it a voter once it has caught up.
    Add {
        /// The node.
        node: NodeId,
        /// The node's name and addresses.
        member: Member,
    },
    /// Removes a node.
    Remove {
        /// The node.
        node: NodeId,
    },
    /// Updates a node's name or addresses.
    Update {
        /// The node.
        node: NodeId,
        /// The node's name and addresses.
        member: Member,
    },
}

impl Change {
    pub(crate) fn from_message(change: peer::Change) -> Option<Self> {
        use peer::change::Kind;
        Some(match change.kind? {
            Kind::Add(member) => Self::Add { node: NodeId(member.node), member: Member::from_record(member) },
            Kind::Remove(node) => Self::Remove { node: NodeId(node) },
            Kind::Update(member) => {
                Self::Update { node: NodeId(member.node), member: Member::from_record(member) }
            }
        })
    }

    fn to_message(&self) -> peer::Change {
        use peer::change::Kind;
        let kind = match self {
            Self::Add { node, member } => Kind::Add(member.to_record(*node)),
            Self::Remove { node } => Kind::Remove(node.0),
            Self::Update { node, member } => Kind::Update(member.to_record(*node)),
        };
        peer::Change { kind: Some(kind) }
    }

    fn is_done(&self, members: &BTreeMap<NodeId, Membership>) -> bool {
        match self {
            Self::Add { node, member } => {
                members.get(node).is_some_and(|known| known.voter && known.member == *member)
            }
            Self::Remove { node } => !members.contains_key(node),
            Self::Update { node, member } => members.get(node).is_none_or(|known| known.member == *member),
        }
    }
}

/// Why a membership change failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// Another node leads the shard, or no leader is known.
    ///
    /// Nodes of other releases compare this text: do not change it.
    #[error("another node leads the shard")]
    NotLeader,
    /// The change is not possible.
    #[error("{0}")]
    Refused(String),
    /// Not all shards changed in time. Those that did stay changed; the change is safe to repeat.
    #[error("shard {shard}: {reason}")]
    Incomplete {
        /// The shard.
        shard: ShardId,
        /// What prevented the change.
        reason: String,
    },
}

/// Whether a node is a voter of every shard.
pub(crate) fn is_member(groups: &BTreeMap<ShardId, Group>, node: NodeId) -> bool {
    !groups.is_empty()
        && groups.values().all(|group| group.members().get(&node).is_some_and(|member| member.voter))
}

/// Applies a membership change to a shard that this node leads.
///
/// Any change also completes one that was interrupted in a joint configuration. So none asks openraft to retain former
/// voters as learners: that would keep a node that was being removed.
pub(crate) async fn change_here(group: &Group, change: Change) -> Result<(), ChangeError> {
    let members = group.members();
    if change.is_done(&members) {
        // An interrupted change may have left a joint configuration: finish its second step.
        let no_change = ChangeMembers::AddVoterIds(BTreeSet::new());
        if group.is_changing_voters() {
            return change_result(group.raft.change_membership(no_change, false).await);
        }
        if let Change::Remove { node } = change {
            // The removal may not be committed yet, or another node may lead by now.
            let index = group.read_index().await.map_err(|_| ChangeError::NotLeader)?;
            if !group.wait_until_applied(index).await || group.applied_members().contains_key(&node) {
                return Err(ChangeError::NotLeader);
            }
        }
        return Ok(());
    }
    match &change {
        Change::Add { node, member } => {
            let taken = members
                .iter()
                .find(|(id, other)| *id != node && other.voter && other.member.name == member.name);
            if let Some((id, _)) = taken {
                return Err(ChangeError::Refused(format!(
                    "the name {} is taken by node {id}: remove that node first, or choose another name",
                    member.name
                )));
            }
            if members.get(node).is_some_and(|known| known.voter) {
                let nodes = ChangeMembers::SetNodes(BTreeMap::from([(node.0, member.clone())]));
                return change_result(group.raft.change_membership(nodes, false).await);
            }
            let learner = ChangeMembers::AddNodes(BTreeMap::from([(node.0, member.clone())]));
            change_result(group.raft.change_membership(learner, false).await)?;
            catch_up::wait_for_learner(group, *node).await?;
            let voters = ChangeMembers::AddVoterIds(BTreeSet::from([node.0]));
            change_result(group.raft.change_membership(voters, false).await)
        }
        Change::Remove { node } => {
            let voters = members.iter().filter(|(_, member)| member.voter).count();
            let is_voter = members.get(node).is_some_and(|member| member.voter);
            if is_voter && voters == 1 {
                let message = format!("node {node} has the only replica of the shard");
                return Err(ChangeError::Refused(message));
            }
            if is_voter {
                let remaining =
                    members.iter().filter(|(id, member)| *id != node && member.voter).map(|(id, _)| *id);
                check_quorum(group, remaining.collect()).await?;
            }
            if *node == group.node() {
                group.transfer_leadership_here(None).await;
                if !group.leads() {
                    return Err(ChangeError::NotLeader);
                }
            }
            let change = if is_voter {
                ChangeMembers::RemoveVoters(BTreeSet::from([node.0]))
            } else {
                ChangeMembers::RemoveNodes(BTreeSet::from([node.0]))
            };
            change_result(group.raft.change_membership(change, false).await)
        }
        Change::Update { node, member } => {
            let nodes = ChangeMembers::SetNodes(BTreeMap::from([(node.0, member.clone())]));
            change_result(group.raft.change_membership(nodes, false).await)
        }
    }
}

/// Refuses a removal unless a majority of the remaining voters responds: without one, neither it nor anything
/// after it could be committed. Voters are probed repeatedly, so that a slow one does not count as
/// unreachable.
async fn check_quorum(group: &Group, voters: Vec<NodeId>) -> Result<(), ChangeError> {
    let until = Instant::now() + UNREACHABLE_AFTER;
    let mut probes: FuturesUnordered<_> = voters
        .iter()
        .map(|node| async move {
            let probe = || {
                group.links.control(*node, group.shard, request::Body::Greet(peer::Empty {}), REQUEST_TIMEOUT)
            };
            while *node != group.node() && probe().await.is_err() {
                if Instant::now() >= until {
                    return false;
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            true
        })
        .collect();
    let mut reachable = 0;
    while let Some(responded) = probes.next().await {
        reachable += usize::from(responded);
        if 2 * reachable > voters.len() {
            return Ok(());
        }
    }
    Err(ChangeError::Refused(format!(
        "only {reachable} of the {} remaining voters responded, so the shard would lose its quorum: restart \
         the others, or add a node first",
        voters.len()
    )))
}

fn change_result<T>(result: Result<T, RaftError<Types, ClientWriteError<Types>>>) -> Result<(), ChangeError> {
    let error = match result {
        Ok(_) => return Ok(()),
        Err(RaftError::APIError(error)) => error,
        Err(error) => return Err(ChangeError::Refused(error.to_string())),
    };
    match error {
        ClientWriteError::ForwardToLeader(_)
        // The result is unknown. Repeating the change is harmless.
        | ClientWriteError::LogEntryDiscarded(_)
        // Another change is in progress, or came between the two steps of this one: retry after it.
        | ClientWriteError::ChangeMembershipError(
            ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_),
        )
        | ClientWriteError::PreconditionFailed(_) => Err(ChangeError::NotLeader),
        ClientWriteError::ChangeMembershipError(error) => Err(ChangeError::Refused(error.to_string())),
    }
}

/// Applies a membership change to every shard, through its leader. The shards change in order, which is how
/// [`crate::node::membership`] tells an interrupted removal from an interrupted join.
pub(crate) async fn change_all(
    groups: &BTreeMap<ShardId, Group>,
    change: &Change,
) -> Result<(), ChangeError> {
    if let Change::Remove { node } = change {
        // So that the shards that it leads wait for their calls together, and not in turn.
        let is_led = |group: &&Group| match group.current_leadership() {
            Leadership::Elsewhere { leader } => leader == Some(*node),
            Leadership::Here { .. } | Leadership::Standby { .. } => group.node() == *node,
        };
        join_all(groups.values().filter(is_led).map(|group| group.transfer_leadership(None))).await;
        // Once it is removed, it can propose nothing.
        let handed_over = groups.values().filter(|group| !is_led(group));
        join_all(handed_over.map(|group| group.until_stopped_calls_count(*node))).await;
    }
    for (shard, group) in groups {
        let mut reason = String::new();
        let attempts = async {
            loop {
                match change_via_leader(group, change).await {
                    Ok(()) => return Ok(()),
                    Err(ChangeError::Refused(cause)) => return Err(ChangeError::Refused(cause)),
                    Err(error) => reason = error.to_string(),
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        };
        match tokio::time::timeout(CHANGE_TIMEOUT, attempts).await {
            Ok(result) => result?,
            Err(_) => return Err(ChangeError::Incomplete { shard: *shard, reason }),
        }
    }
    Ok(())
}

async fn change_via_leader(group: &Group, change: &Change) -> Result<(), ChangeError> {
    let leadership = group.current_leadership();
    let leader = match leadership {
        Leadership::Here { .. } | Leadership::Standby { .. } => {
            return change_here(group, change.clone()).await;
        }
        Leadership::Elsewhere { leader: None } => return Err(ChangeError::NotLeader),
        Leadership::Elsewhere { leader: Some(leader) } => leader,
    };
    let body = request::Body::Change(change.to_message());
    match group.links.forward(leader, group.shard, body, CHANGE_TIMEOUT).await {
        Ok(response::Body::Changed(_)) => Ok(()),
        Ok(response::Body::Problem(problem)) if problem.kind() == Kind::Refused => {
            if problem.message == ChangeError::NotLeader.to_string() {
                return Err(ChangeError::NotLeader);
            }
            Err(ChangeError::Refused(problem.message))
        }
        _ => Err(ChangeError::NotLeader),
    }
}

impl Group {
    /// Whether a change of the voters has begun but not ended.
    pub(crate) fn is_changing_voters(&self) -> bool {
        self.raft.metrics().borrow_watched().membership_config.membership().get_joint_config().len() > 1
    }

    /// The members as of the last entry that this replica has applied. Unlike [`Group::members`], they are committed.
    pub(crate) fn applied_members(&self) -> BTreeMap<NodeId, Membership> {
        let stored = self.machine.applied().membership;
        let voters: BTreeSet<u64> = stored.membership().voter_ids().collect();
        let entry = |(node, member): (&u64, &Member)| {
            (
                NodeId(*node),
                Membership { member: member.clone(), voter: voters.contains(node), matched: None },
            )
        };
        stored.membership().nodes().map(entry).collect()
    }

    /// The members of the shard, as far as this node knows.
    #[must_use]
    pub fn members(&self) -> BTreeMap<NodeId, Membership> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        let matched = |node: u64| {
            let replication = metrics.replication.as_ref()?;
            replication.get(&node)?.as_ref().map(openraft::LogId::index)
        };
        membership
            .nodes()
            .map(|(node, member)| {
                let entry = Membership {
                    member: member.clone(),
                    voter: voters.contains(node),
                    matched: matched(*node),
                };
                (NodeId(*node), entry)
            })
            .collect()
    }
}
