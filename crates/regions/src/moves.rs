//! What moved between regions, when and why.

use api::{Text, standby::Move};
use consensus::Node;
use machine::{MoveCause, Succession, Tenure};

use crate::partner::Partner;

/// What a shard remembers when this cluster becomes its owner.
pub(crate) fn succession(partner: Option<&Partner>, cause: MoveCause) -> Succession {
    Succession { location: partner.and_then(|partner| partner.location.clone()).unwrap_or_default(), cause }
}

/// The latest changes of the owner, newest first. All shards move together, so the first one stands for them.
pub(crate) fn moves(node: &Node) -> Vec<Move> {
    let tenures = node.groups().values().next().map(|group| machine::tenures(&group.latest()));
    let name = |tenure: &Tenure| match tenure.succession.location.as_str() {
        "" => format!("{:032x}", tenure.owner),
        location => location.to_owned(),
    };
    let describe = |pair: &[Tenure]| {
        let [new, old] = pair else { return None };
        let reason = match new.succession.cause {
            MoveCause::Unknown if new.since.0 == 0 => return None,
            MoveCause::Unknown => "unknown",
            MoveCause::Handover => "handover",
            MoveCause::Forced => "forced",
            MoveCause::Failover => "failover",
        };
        Some(Move {
            at: Text(new.since),
            epoch: new.epoch.0,
            from: name(old),
            to: name(new),
            reason: reason.into(),
        })
    };
    tenures.unwrap_or_default().windows(2).filter_map(describe).collect()
}
