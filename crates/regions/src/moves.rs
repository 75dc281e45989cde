//! What moved between regions, when and why.

use std::time::Duration;

use api::{Text, standby::Move};
use consensus::Node;
use machine::{Feature, MoveCause, Succession, Tenure};

use crate::partner::Partner;

/// What a shard remembers when this cluster becomes its owner.
pub(crate) fn succession(partner: Option<&Partner>, cause: MoveCause) -> Succession {
    Succession { location: partner.and_then(|partner| partner.location.clone()).unwrap_or_default(), cause }
}

/// What a shard remembers when this cluster hands it over. Replicas of release 0.4 know no automatic moves.
pub(crate) fn handover(node: &Node, location: String, is_automatic: bool) -> Succession {
    let is_automatic = is_automatic && Feature::World.is_in(node.machine_version());
    Succession { location, cause: if is_automatic { MoveCause::Automatic } else { MoveCause::Handover } }
}

/// The locations that an operator has drained.
pub(crate) fn drained(node: &Node) -> Vec<String> {
    node.groups().values().next().map(|group| machine::drained(&group.latest())).unwrap_or_default()
}

/// Whether the shards were taken from an owner without its agreement less than `window` ago.
pub(crate) fn was_taken_over(node: &Node, window: Duration) -> bool {
    let tenures = node.groups().values().next().map(|group| machine::tenures(&group.latest()));
    let age = |tenure: &Tenure| Duration::from_micros(node.clock().wall().0.saturating_sub(tenure.since.0));
    let mut recent = tenures.iter().flatten().filter(|tenure| age(tenure) < window);
    recent.any(|tenure| matches!(tenure.succession.cause, MoveCause::Failover | MoveCause::Forced))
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
            MoveCause::Automatic => "automatic",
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
