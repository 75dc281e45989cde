//! Decides which of several clusters may act, by the rules of [`geo::Witness`].

use std::{collections::HashMap, sync::Arc, time::Duration};

use geo::{Claim, Span, Standbys};
use ids::{Epoch, RegionId};
use machine::{Command, Feature, Key, Read as _, Row};
use parking_lot::Mutex;
use proto::peer::{ConsentRequest, ConsentResponse, consent_request};
use tonic::Status;

use super::leader::{Leader, Leases};
use crate::{link::to_cluster, partner::TERMS};

/// Maximum number of sets of clusters that a witness serves.
const SETS_MAX: usize = 1_024;

/// What the leader has promised, by the name of each set of clusters.
#[derive(Default)]
pub(super) struct Consents {
    sets: Mutex<HashMap<String, Arc<tokio::sync::Mutex<Option<Set>>>>>,
    leases: Arc<Mutex<Leases>>,
}

/// What this node remembers about some clusters in a term in which it leads.
struct Set {
    term: u64,
    rules: geo::Witness,
    /// The id of the last claim that has changed the owner, and its answer. The rules would refuse a repetition.
    last_change: Option<(u64, ConsentResponse)>,
}

impl Consents {
    pub(super) fn leases(&self) -> Arc<Mutex<Leases>> {
        Arc::clone(&self.leases)
    }

    fn set(&self, name: &str) -> Result<Arc<tokio::sync::Mutex<Option<Set>>>, Status> {
        let mut sets = self.sets.lock();
        if sets.len() >= SETS_MAX && !sets.contains_key(name) {
            return Err(Status::resource_exhausted(format!(
                "this witness serves {SETS_MAX} sets of clusters already"
            )));
        }
        Ok(Arc::clone(sets.entry(name.to_owned()).or_default()))
    }

    /// Decides about a claim.
    pub(super) async fn answer(
        &self,
        leader: &Leader,
        request: ConsentRequest,
    ) -> Result<ConsentResponse, Status> {
        let cluster = to_cluster(&request.cluster)?;
        if cluster == leader.cluster {
            let message = "partner.witness must be another cluster, but is your own";
            return Err(Status::failed_precondition(message));
        }
        // Outside the lock, which the claims of all nodes would otherwise hold for a round trip each. In its term,
        // only this node changes the row, and it does that under the lock.
        leader.confirm().await?;
        let set = self.set(&request.of)?;
        let mut set = set.lock_owned().await;
        let silence = leader.group.predecessors_silence();
        let (term, now) = (leader.term, leader.clock.boot());
        if set.as_ref().is_some_and(|set| set.term > term) {
            return Err(Status::unavailable("this node has been elected again meanwhile"));
        }
        let new = || {
            let predecessors_until = now.saturating_sub(silence);
            Set { term, rules: geo::Witness::new(now, predecessors_until, TERMS, term), last_change: None }
        };
        let remembered = set.take().filter(|set| set.term == term).unwrap_or_else(new);
        let Set { rules, last_change, .. } = set.insert(remembered);
        if let Some((_, response)) = last_change.filter(|(id, _)| *id == request.id && *id != 0) {
            return Ok(response);
        }
        let (known, has_world) = {
            let view = leader.group.latest();
            let row = view.get(&Key::Ownership(request.of.clone()));
            view.check().map_err(|error| Status::unavailable(error.to_string()))?;
            let known = if let Some(Row::Ownership(known)) = row { Some(*known) } else { None };
            (known, view.shard().has(Feature::World))
        };
        let claim = claim(&request, has_world)?;
        let Some(ownership) = rules.decide(now, known, (cluster, Epoch(request.epoch)), claim) else {
            return Ok(ConsentResponse::default());
        };
        // Before the revision is read, so that a change either waits for the region or is in that revision.
        leader.record_lease(RegionId(u16::try_from(request.region).unwrap_or(u16::MAX)));
        let response = ConsentResponse {
            // Consent to a hand-over is consent to the other cluster.
            epoch: Some(ownership.epoch.0),
            alone: ownership.alone.is_some(),
            quiet: ownership.alone.and_then(|_| rules.quiet(now)),
            short: matches!(claim, Claim::Own(_, Span::Short)),
            revision: machine::world::revision(&leader.group.latest()),
        };
        if Some(ownership) == known {
            return Ok(response);
        }
        let recorded = leader.group.propose_here(Command::RecordOwnership { of: request.of, ownership });
        // A task, because the caller may leave, and the next claim must find the row as it will be.
        let recording = tokio::spawn(async move {
            recorded.await.map_err(|error| Status::unavailable(error.to_string()))?;
            if let Some(set) = set.as_mut().filter(|_| !matches!(claim, Claim::Own(..))) {
                set.last_change = Some((request.id, response));
            }
            Ok(response)
        });
        recording.await.map_err(|error| Status::internal(error.to_string()))?
    }
}

/// Below the feature level of `has_world`, the witness can record neither that an owner goes on alone, nor that it may
/// be replaced early.
fn claim(request: &ConsentRequest, has_world: bool) -> Result<Claim, Status> {
    let span = if request.short && has_world { Span::Short } else { Span::Full };
    let standbys = match request.standbys.filter(|_| has_world) {
        None => Standbys::AsBefore,
        Some(consent_request::Standbys::Lacking(_)) => Standbys::Lacking,
        Some(consent_request::Standbys::CaughtUp(quiet)) => Standbys::CaughtUp { quiet },
    };
    Ok(match &request.claim {
        Some(consent_request::Claim::Own(_)) => Claim::Own(standbys, span),
        Some(consent_request::Claim::TakeOverAfterMs(silent)) => {
            Claim::TakeOver { silent: Duration::from_millis(*silent), after: span }
        }
        Some(consent_request::Claim::Restore(_)) => Claim::Restore,
        Some(consent_request::Claim::HandOverTo(to)) => Claim::HandOver { to: to_cluster(to)? },
        None => return Err(Status::invalid_argument("expected a claim")),
    })
}
