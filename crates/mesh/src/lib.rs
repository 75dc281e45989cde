//! Takes the questions of a node to the other regions of its world, and to their witness.
//!
//! Nobody tells a node which cluster owns the sessions of another region, or which node leads the witness. It tries
//! their nodes in turn, and stays with the one that has answered. If the owner stays silent, the region's standbys pass
//! the question on, so that one broken link separates no regions.
//!
//! - **Invariant:** a question may arrive several times, also after its answer.
//! - **Not here:** what the questions mean; replication between the clusters of one region, which is in `regions`.

mod detour;
mod nodes;
mod token;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use ids::RegionId;
use parking_lot::RwLock;
use proto::peer::{
    RegionAnswer, RegionQuestion, WitnessQuestion, region_answer, region_question,
    region_service_client::RegionServiceClient, witness_answer, witness_question,
    world_service_client::WorldServiceClient,
};
use tonic::{metadata::MetadataValue, transport::Endpoint};

use self::detour::Ways;

pub use detour::DETOUR_HEADER;
pub use nodes::{Nodes, Patience, is_silence, summarize};
pub use token::{Bearer, authorized};
pub use tonic::{Code, Status};

/// Maximum size of a message between clusters: several entries, of which one may be large.
pub const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// When the next standby is asked. Those in the caller's own location have the same broken link.
const DETOUR_NEXT_AFTER: Duration = Duration::from_secs(1);
const PASS_ON_PATIENCE: Patience =
    Patience { next_after: Duration::from_secs(2), timeout: Duration::from_secs(10) };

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
    regions: BTreeMap<RegionId, Ways>,
    witness: Option<Nodes>,
}

impl Links {
    fn new(Routes { layout, regions, witness, token, witness_token }: Routes) -> Arc<Self> {
        let regions = regions.into_iter().map(|(region, nodes)| (region, Ways::new(&nodes, token.clone())));
        let witness = (!witness.is_empty()).then(|| Nodes::new(&witness, witness_token));
        Arc::new(Self { layout: Arc::new(layout), regions: regions.collect(), witness })
    }

    fn ways_to(&self, region: u32) -> Result<&Ways, Status> {
        let ways = u16::try_from(region).ok().and_then(|number| self.regions.get(&RegionId(number)));
        ways.ok_or_else(|| Status::failed_precondition(format!("[mesh] has no region number {region}")))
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
        let (links, question) = (self.links(), RegionQuestion { region: region.0.into(), body: Some(body) });
        let ways = links.ways_to(question.region)?;
        let direct = ask_owner(&ways.direct, question.clone(), patience, false);
        let detour =
            ask_owner(&ways.detour, question, Patience { next_after: DETOUR_NEXT_AFTER, ..patience }, true);
        Box::pin(ways.first_answer(direct, patience.next_after, detour))
            .await?
            .body
            .ok_or_else(unknown_answer)
    }

    /// Passes a question with [`DETOUR_HEADER`] on to the owner, which passes it no further.
    ///
    /// # Errors
    ///
    /// As those of [`Mesh::ask_region`].
    pub async fn pass_on(&self, question: RegionQuestion) -> Result<RegionAnswer, Status> {
        let links = self.links();
        Box::pin(ask_owner(&links.ways_to(question.region)?.direct, question, PASS_ON_PATIENCE, false)).await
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

async fn ask_owner(
    nodes: &Nodes,
    question: RegionQuestion,
    patience: Patience,
    is_detour: bool,
) -> Result<RegionAnswer, Status> {
    let answer = nodes.call(question, patience, |channel, mut request| async move {
        if is_detour {
            request.metadata_mut().insert(DETOUR_HEADER, MetadataValue::from_static("1"));
        }
        RegionServiceClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX).ask(request).await
    });
    answer.await
}

fn unknown_answer() -> Status {
    Status::unimplemented("the answer is of a later release")
}
