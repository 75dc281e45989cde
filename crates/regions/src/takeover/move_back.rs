//! Moves that no operator has asked for, and the drained locations that they avoid.

use std::time::Duration;

use api::{
    ApiError, error,
    standby::{CopyState, Promote, Promoted},
};
use consensus::Group;
use ids::Timestamp;
use machine::{Command, Feature, MoveCause, Outcome, Tenure};
use tokio::time::Instant;

use crate::{handle::Regions, link::WAITING_INTERVAL, partner::Partner};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a move has failed. Each attempt may hold the owner's calls back.
const RETRY_PAUSE: Duration = Duration::from_secs(30);
/// How long a new owner may take to get its lease, and a standby to follow it.
const RECORD_TIMEOUT: Duration = Duration::from_secs(20);

/// Whether sessions have left their own region by themselves, and nobody has moved them or drained it since.
fn is_due_back(tenures: &[Tenure], home: &str) -> bool {
    let is_away = |tenure: &&Tenure| tenure.succession.location != home;
    let is_unasked =
        |tenure: &Tenure| matches!(tenure.succession.cause, MoveCause::Failover | MoveCause::Automatic);
    tenures.first().filter(is_away).is_some_and(|latest| latest.drained.iter().all(|drained| drained != home))
        && tenures.iter().take_while(is_away).all(is_unasked)
}

impl Partner {
    /// Whether an operator has drained the location of this cluster.
    pub(crate) fn is_drained(&self, node: &consensus::Node) -> bool {
        self.location.as_ref().is_some_and(|location| crate::moves::drained(node).contains(location))
    }
}

impl Regions {
    /// Makes this cluster the owner, and then records which location is drained, if the request says so.
    pub async fn promote_as(&self, request: Promote) -> Result<Promoted, ApiError> {
        let Promote { force, automatic, drained, undrained } = request;
        if force && automatic {
            return Err(ApiError::invalid(
                "force: only an operator forces a takeover, so leave out `automatic`",
            ));
        }
        let marks = [(drained, true), (undrained, false)];
        if marks.iter().any(|(location, _)| location.is_some())
            && !Feature::World.is_in(self.node.machine_version())
        {
            let detail = "drained locations need feature level 5: run `orchestra regions finalize` first";
            return Err(ApiError::new(error::CONFLICT, detail));
        }
        let promoted = if automatic { self.take_unasked().await? } else { self.promote(force).await? };
        for (location, is_drained) in marks {
            if let Some(location) = location {
                self.set_drained(location, is_drained).await?;
            }
        }
        Ok(promoted)
    }

    async fn take_unasked(&self) -> Result<Promoted, ApiError> {
        if self.node.is_joining() || self.node.status().draining {
            return Err(ApiError::new(
                error::UNAVAILABLE,
                "this node is joining or stopping: ask another one",
            ));
        }
        self.take(false, self.node.drain_time(), true).await
    }

    async fn set_drained(&self, location: String, is_drained: bool) -> Result<(), ApiError> {
        let Some(group) = self.node.groups().values().next() else { return Ok(()) };
        let command = Command::SetDrained { location, is_drained };
        let recorded = async {
            while !matches!(self.node.propose(group, command.clone()).await, Ok(Outcome::Done)) {
                tokio::time::sleep(WAITING_INTERVAL).await;
            }
            if group.is_protected() {
                group.until_copied(Timestamp(u64::MAX)).await;
            }
        };
        tokio::time::timeout(RECORD_TIMEOUT, Box::pin(recorded)).await.map_err(|_| {
            let detail =
                "this cluster is the owner, but cannot record which regions are drained: repeat the request";
            ApiError::new(error::UNAVAILABLE, detail)
        })
    }

    /// For a cluster in the sessions' own region: takes them back once it has been a steady standby for `patience`.
    /// Runs until aborted.
    pub async fn move_back(self, patience: Duration) {
        let (Some(partner), Some(first)) = (&self.partner, self.node.groups().values().next()) else {
            return;
        };
        let Some(home) = &partner.location else { return };
        let mut steady_since = Instant::now();
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if !self.is_steady(partner) {
                steady_since = Instant::now();
            }
            if steady_since.elapsed() < patience || !self.has_to_move_back(first, home) {
                continue;
            }
            match Box::pin(self.take_unasked()).await {
                Ok(_) => tracing::info!("took the sessions back to their own region"),
                Err(error) => {
                    tracing::warn!(reason = error.detail, "cannot take the sessions back yet; retrying");
                    tokio::time::sleep(RETRY_PAUSE.min(patience)).await;
                }
            }
        }
    }

    fn is_steady(&self, partner: &Partner) -> bool {
        let status = self.node.status();
        let lacks_witness = partner.known.lock().lacks_witness();
        self.state() == CopyState::FOLLOWING
            && self.node.has_quorum()
            && !(lacks_witness || status.draining || status.writes_stopped.is_some())
    }

    fn has_to_move_back(&self, first: &Group, home: &str) -> bool {
        // Below that level, a drain leaves no record.
        first.leads()
            && Feature::World.is_in(self.node.machine_version())
            && is_due_back(&machine::tenures(&first.latest()), home)
    }
}

#[cfg(test)]
mod tests {
    use ids::Epoch;
    use machine::{
        MoveCause::{Automatic, Failover, Forced, Handover, Unknown},
        Succession,
    };

    use super::*;

    #[test]
    fn sessions_return_unless_an_operator_has_chosen_their_place() {
        let is_due = |moves: &[(&str, MoveCause)], drained: &[&str]| {
            let tenure = |(location, cause): &(&str, MoveCause)| Tenure {
                since: Timestamp(1),
                epoch: Epoch(1),
                owner: 1,
                succession: Succession { location: (*location).to_owned(), cause: *cause },
                drained: drained.iter().map(|location| (*location).to_owned()).collect(),
            };
            let tenures: Vec<Tenure> = moves.iter().rev().chain(&[("eu", Unknown)]).map(tenure).collect();
            is_due_back(&tenures, "eu")
        };
        assert!(!is_due(&[], &[]));
        assert!(is_due(&[("us", Failover)], &["ap"]));
        assert!(is_due(&[("us", Handover), ("eu", Handover), ("ap", Automatic), ("us", Failover)], &[]));
        assert!(!is_due(&[("us", Failover)], &["eu"]));
        assert!(!is_due(&[("us", Handover), ("ap", Failover)], &[]));
        assert!(!is_due(&[("us", Failover), ("ap", Handover)], &[]));
        assert!(!is_due(&[("us", Forced)], &[]));
    }
}
