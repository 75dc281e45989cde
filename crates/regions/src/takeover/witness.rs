//! This cluster as the witness of others: it decides which of them may act, by the rules of [`geo::Witness`].

use std::{collections::HashMap, sync::Arc, time::Duration};

use consensus::{Leadership, Node};
use geo::Claim;
use ids::Epoch;
use machine::{Command, Key, Read as _, Row};
use parking_lot::Mutex;
use proto::peer::{
    ConsentRequest, ConsentResponse, consent_request,
    witness_service_server::{WitnessService, WitnessServiceServer},
};
use tonic::{
    Request, Response, Status,
    service::{Interceptor, interceptor::InterceptedService},
};

use crate::{
    handle::Regions,
    link::{admit, to_cluster},
    partner::TERMS,
};

/// Maximum number of sets of clusters that a witness serves.
const SETS_MAX: usize = 1_024;

impl Regions {
    /// Serves as witness of other clusters.
    pub fn witness(
        &self,
    ) -> InterceptedService<WitnessServiceServer<impl WitnessService + use<>>, impl Interceptor + Clone + use<>>
    {
        let witness = Witness { node: Arc::clone(&self.node), sets: Mutex::default() };
        WitnessServiceServer::with_interceptor(witness, admit(self.tokens.clone()))
    }
}

struct Witness {
    node: Arc<Node>,
    sets: Mutex<HashMap<String, Arc<Set>>>,
}

/// What this node remembers about some clusters in a term in which it leads.
type Set = tokio::sync::Mutex<Option<(u64, geo::Witness)>>;

impl Witness {
    fn set(&self, name: &str) -> Result<Arc<Set>, Status> {
        let mut sets = self.sets.lock();
        if sets.len() >= SETS_MAX && !sets.contains_key(name) {
            return Err(Status::resource_exhausted(format!(
                "this witness serves {SETS_MAX} sets of clusters already"
            )));
        }
        Ok(Arc::clone(sets.entry(name.to_owned()).or_default()))
    }

    /// Decides about a claim. Returns the epoch in which the cluster may own the shards.
    async fn decide(&self, of: &str, claimant: (u128, Epoch), claim: Claim) -> Result<Option<u64>, Status> {
        let unavailable = |error: &dyn std::fmt::Display| Status::unavailable(error.to_string());
        let node = &self.node;
        let Some((_, group)) = node.groups().first_key_value() else {
            return Err(Status::internal("this node has no shards"));
        };
        let Leadership::Here { term } = group.current_leadership() else {
            return Err(Status::unavailable("another node of the witness leads"));
        };
        let set = self.set(of)?;
        // One claim at a time.
        let mut remembered = set.lock().await;
        group.linearize().await.map_err(|error| unavailable(&error))?;
        // Through another leader, that succeeds as well.
        if group.current_leadership() != (Leadership::Here { term }) {
            return Err(Status::unavailable("this node no longer leads the witness"));
        }
        let key = Key::Ownership(of.to_owned());
        let known = match group.latest().get(&key) {
            Some(Row::Ownership(known)) => Some(*known),
            _ => None,
        };
        let now = node.clock().boot();
        let (_, rules) = match remembered.take() {
            Some((of, rules)) if of == term => remembered.insert((of, rules)),
            _ => remembered.insert((term, geo::Witness::new(now, TERMS))),
        };
        let Some(ownership) = rules.decide(now, known, claimant, claim) else { return Ok(None) };
        if Some(ownership) != known {
            let record = Command::RecordOwnership { of: of.to_owned(), ownership };
            group.propose_here(record).await.map_err(|error| unavailable(&error))?;
        }
        // Consent to a hand-over is consent to the other cluster.
        Ok(Some(ownership.epoch.0))
    }
}

#[tonic::async_trait]
impl WitnessService for Witness {
    async fn consent(&self, request: Request<ConsentRequest>) -> Result<Response<ConsentResponse>, Status> {
        let ConsentRequest { cluster, epoch, of, claim } = request.into_inner();
        let cluster = to_cluster(&cluster)?;
        if cluster == self.node.identity().cluster {
            let message = "partner.witness must be another cluster, but is your own";
            return Err(Status::failed_precondition(message));
        }
        let claim = match claim {
            Some(consent_request::Claim::Own(_)) => Claim::Own,
            Some(consent_request::Claim::TakeOverAfterMs(silent)) => {
                Claim::TakeOver { silent: Duration::from_millis(silent) }
            }
            Some(consent_request::Claim::HandOverTo(to)) => Claim::HandOver { to: to_cluster(&to)? },
            None => return Err(Status::invalid_argument("expected a claim")),
        };
        let epoch = self.decide(&of, (cluster, Epoch(epoch)), claim).await?;
        Ok(Response::new(ConsentResponse { epoch }))
    }
}
