//! What the parts of this crate share on a running node.

use std::{path::PathBuf, sync::Arc};

use api::{ApiError, error};
use auth::Tokens;
use bytes::Bytes;
use consensus::Node;
use storage::SetAside;
use tokio::sync::watch;
use tonic::service::Routes;

use crate::{partner::Partner, witness};

/// The file of a world from which the configuration of a node was derived.
#[derive(Debug, Clone, Default)]
pub struct Derivation {
    /// Its hash.
    pub world: Option<String>,
    /// The node's machine in it.
    pub machine: Option<String>,
    /// Whether there is a later one, which the node takes only at a restart.
    pub awaits_restart: bool,
}

/// This node among the clusters that hold its shards. Cheap to clone.
///
/// A node without a partner has one too: it may be a witness, be copied, or be promoted by force.
#[derive(Clone)]
pub struct Regions {
    pub(crate) node: Arc<Node>,
    pub(crate) partner: Option<Arc<Partner>>,
    pub(crate) tokens: Tokens,
    pub(crate) stopping: watch::Receiver<bool>,
    witness: witness::Service,
    pub(crate) derivation: Arc<parking_lot::Mutex<Derivation>>,
}

impl Regions {
    /// Other clusters need the token of an admin among `tokens`. Nothing runs until [`Regions::start`].
    pub fn new(
        node: Arc<Node>,
        partner: Option<Arc<Partner>>,
        tokens: Tokens,
        stopping: watch::Receiver<bool>,
    ) -> Self {
        let witness = witness::Service::new(Arc::clone(&node), stopping.clone());
        Self { node, partner, tokens, stopping, witness, derivation: Arc::default() }
    }

    /// Adds the services with which this cluster is the witness of others.
    #[must_use]
    pub fn with_witness(&self, routes: Routes) -> Routes {
        self.witness.clone().add_to(routes, &self.tokens)
    }

    /// Answers a question to the witness that another of its nodes has passed on.
    pub async fn answer_relayed(&self, question: Bytes) -> Bytes {
        self.witness.answer_relayed(question).await
    }

    /// Makes the node report the file from which its configuration was derived, and its machine there.
    pub fn derive_from(&self, derivation: Derivation) {
        *self.derivation.lock() = derivation;
    }

    /// The directories in which this node keeps the orphans of its former clusters, oldest first.
    pub fn saved_orphans(&self) -> Result<Vec<PathBuf>, ApiError> {
        let saved = SetAside::new(self.node.data_directory()).orphans();
        saved.map_err(|cause| {
            ApiError::new(error::INTERNAL, format!("cannot list the saved orphans: {cause}"))
        })
    }

    /// The other clusters, if any are configured.
    pub fn partner(&self) -> Option<&Arc<Partner>> {
        self.partner.as_ref()
    }
}

impl std::fmt::Debug for Regions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Regions").field("has_partner", &self.partner.is_some()).finish_non_exhaustive()
    }
}
