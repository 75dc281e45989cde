//! Takes the questions of a node to the other regions of its world, and to their witness.
//!
//! Nobody tells a node which cluster owns the sessions of another region, or which node leads the witness. It tries
//! their nodes in turn, and stays with the one that has answered.
//!
//! - **Invariant:** a question may arrive several times, also after its answer.
//! - **Not here:** what the questions mean; replication between the clusters of one region, which is in `regions`.

mod nodes;
mod token;

use std::{collections::BTreeMap, sync::Arc};

use ids::RegionId;
use parking_lot::RwLock;
use proto::peer::{
    RegionQuestion, WitnessQuestion, region_answer, region_question,
    region_service_client::RegionServiceClient, witness_answer, witness_question,
    world_service_client::WorldServiceClient,
};
use tonic::transport::Endpoint;

pub use nodes::{Nodes, Patience, is_silence, summarize};
pub use token::{Bearer, authorized};
pub use tonic::{Code, Status};

/// Maximum size of a message between clusters: several entries, of which one may be large.
pub const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// The regions of a world.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Layout {
    /// All of them, with their names.
    pub regions: BTreeMap<RegionId, String>,
    /// Those that record where names live, from the lowest number. Never empty.
    pub keys: Vec<RegionId>,
    /// The one that holds the schedules.
    pub home: RegionId,
}

/// How to connect to the regions and the witness.
#[derive(Debug, Clone)]
pub struct Routes {
    /// The regions.
    pub layout: Layout,
    /// The nodes of all clusters that hold the sessions of each region.
    pub regions: BTreeMap<RegionId, Vec<Endpoint>>,
    /// The nodes of the witness; none if there is no witness.
    pub witness: Vec<Endpoint>,
    /// For the regions.
    pub token: Option<Bearer>,
    /// For the witness.
    pub witness_token: Option<Bearer>,
}

/// A handle to the regions and the witness. It connects when there is something to send.
#[derive(Debug)]
pub struct Mesh(RwLock<Arc<Links>>);

#[derive(Debug)]
struct Links {
    layout: Arc<Layout>,
    regions: BTreeMap<RegionId, Nodes>,
    witness: Option<Nodes>,
}

impl Links {
    fn new(Routes { layout, regions, witness, token, witness_token }: Routes) -> Arc<Self> {
        let regions = regions.into_iter().map(|(region, nodes)| (region, Nodes::new(&nodes, token.clone())));
        let witness = (!witness.is_empty()).then(|| Nodes::new(&witness, witness_token));
        Arc::new(Self { layout: Arc::new(layout), regions: regions.collect(), witness })
    }
}

impl Mesh {
    /// Creates the handle.
    #[must_use]
    pub fn new(routes: Routes) -> Self {
        Self(RwLock::new(Links::new(routes)))
    }

    /// Uses other regions and addresses for all later questions.
    pub fn replace(&self, routes: Routes) {
        *self.0.write() = Links::new(routes);
    }

    fn links(&self) -> Arc<Links> {
        Arc::clone(&self.0.read())
    }

    /// The regions.
    #[must_use]
    pub fn layout(&self) -> Arc<Layout> {
        Arc::clone(&self.0.read().layout)
    }

    /// Whether the world has a witness.
    #[must_use]
    pub fn has_witness(&self) -> bool {
        self.0.read().witness.is_some()
    }

    /// Asks a node of the cluster that owns the sessions of a region.
    ///
    /// # Errors
    ///
    /// The owner refuses, none answers in time, or the world has no such region.
    pub async fn ask_region(
        &self,
        region: RegionId,
        body: region_question::Body,
        patience: Patience,
    ) -> Result<region_answer::Body, Status> {
        let links = self.links();
        let unknown = || Status::failed_precondition(format!("[mesh] has no region number {}", region.0));
        let nodes = links.regions.get(&region).ok_or_else(unknown)?;
        let question = RegionQuestion { region: region.0.into(), body: Some(body) };
        let answer = nodes.call(question, patience, |channel, request| async move {
            RegionServiceClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX).ask(request).await
        });
        Box::pin(answer).await?.body.ok_or_else(unknown_answer)
    }

    /// Asks the leader of the witness.
    ///
    /// # Errors
    ///
    /// It refuses, it does not answer in time, or the world has no witness.
    pub async fn ask_witness(
        &self,
        body: witness_question::Body,
        patience: Patience,
    ) -> Result<witness_answer::Body, Status> {
        let links = self.links();
        let nodes =
            links.witness.as_ref().ok_or_else(|| Status::failed_precondition("[mesh] has no witness"))?;
        let answer =
            nodes.call(WitnessQuestion { body: Some(body) }, patience, |channel, request| async move {
                WorldServiceClient::new(channel)
                    .max_decoding_message_size(MESSAGE_BYTES_MAX)
                    .ask(request)
                    .await
            });
        Box::pin(answer).await?.body.ok_or_else(unknown_answer)
    }
}

fn unknown_answer() -> Status {
    Status::unimplemented("the answer is of a later release")
}
