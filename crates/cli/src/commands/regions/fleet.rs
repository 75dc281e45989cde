//! Reaches every node that the file of a world or of a router names, without a router.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, anyhow, bail};
use api::health::{ACTIVE, Activity};
use clap::Args;
use futures_util::future::join_all;
use reqwest::StatusCode;
use server::{
    Secret,
    config::{Router, WITNESS_TOKEN_VARIABLE, World},
};

use crate::client::Client;

/// A node that is starting accepts connections, and answers none.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Options for connecting to all nodes.
#[derive(Debug, Args)]
pub(crate) struct Credentials {
    /// CA certificate of the nodes (PEM file); by default the one in the file.
    #[arg(long, env = "ORCHESTRA_CA")]
    ca: Option<PathBuf>,
    /// Token with `admin = true`; by default the one in the variable that `world.token_env` names, or else in
    /// `ORCHESTRA_TOKEN`.
    #[arg(long)]
    token: Option<String>,
    /// Token of the witness; by default the one in the variable that `world.witness_token_env` names. With the file of
    /// a router, that in `ORCHESTRA_WITNESS_TOKEN`, or else --token.
    #[arg(long)]
    witness_token: Option<String>,
}

impl Credentials {
    /// The token for the clusters with sessions. `variable` takes precedence over that of the command line.
    fn token(&self, variable: Option<&str>) -> Option<String> {
        self.token.clone().or_else(|| variable.and_then(secret)).or_else(|| secret("ORCHESTRA_TOKEN"))
    }
}

fn secret(variable: &str) -> Option<String> {
    Secret::from_env(variable).read().ok()
}

/// A node, and the client for it alone.
pub(in crate::commands) struct Node {
    pub(in crate::commands) url: String,
    pub(in crate::commands) client: Client,
    /// Whether it is the first node of its cluster, as far as the file tells clusters apart.
    pub(super) is_first: bool,
}

/// What a node says about itself.
pub(in crate::commands) enum Probe {
    /// It does not answer, for this reason.
    Silent(String),
    /// It belongs to no cluster yet.
    New,
    /// It belongs to a cluster.
    Member(Box<Activity>),
}

impl Node {
    pub(in crate::commands) fn new(
        url: &str,
        token: Option<&str>,
        ca: Option<&Path>,
        is_first: bool,
    ) -> anyhow::Result<Self> {
        Ok(Self {
            url: url.to_owned(),
            client: Client::new(url, token.map(str::to_owned), ca, None)?,
            is_first,
        })
    }

    pub(in crate::commands) async fn probe(&self, timeout: Duration) -> Probe {
        self.ask(timeout).await.unwrap_or_else(|error| Probe::Silent(error.root_cause().to_string()))
    }

    async fn ask(&self, timeout: Duration) -> anyhow::Result<Probe> {
        let request = self.client.call(&ACTIVE).timeout(timeout).request()?;
        let response = request.send().await?;
        let status = response.status();
        // The report also comes with the status 503, for example from a standby.
        let body = response.bytes().await?;
        if let Ok(activity) = serde_json::from_slice::<Box<Activity>>(&body) {
            return Ok(Probe::Member(activity));
        }
        // Anything else must not pass for a new node, because its region would be founded again.
        let problem: api::Problem = serde_json::from_slice(&body).unwrap_or_default();
        if status != StatusCode::SERVICE_UNAVAILABLE || problem.code != "unavailable" {
            bail!("unexpected response {status}");
        }
        Ok(Probe::New)
    }
}

/// The nodes of the witness, or all that hold the sessions of a region.
pub(super) struct Group {
    /// `the witness`, or `region NAME`.
    pub(super) name: String,
    pub(super) is_witness: bool,
    /// Never empty. In a world, the first one is in the region itself.
    pub(super) nodes: Vec<Node>,
}

impl Group {
    fn new(
        region: Option<&str>,
        clusters: &[Vec<String>],
        token: Option<&str>,
        ca: Option<&Path>,
    ) -> anyhow::Result<Self> {
        let mut nodes = Vec::new();
        for (index, url) in clusters.iter().flat_map(|urls| urls.iter().enumerate()) {
            nodes.push(Node::new(url, token, ca, index == 0)?);
        }
        let name = region.map_or_else(|| "the witness".to_owned(), |region| format!("region {region}"));
        Ok(Self { name, is_witness: region.is_none(), nodes })
    }

    /// Asks all nodes at once.
    pub(super) async fn probe(&self) -> Vec<(&Node, Probe)> {
        let probes = join_all(self.nodes.iter().map(|node| node.probe(PROBE_TIMEOUT))).await;
        self.nodes.iter().zip(probes).collect()
    }
}

/// The witness of a world, if it has one, and then its regions.
pub(super) fn from_world(file: &Path, credentials: &Credentials) -> anyhow::Result<Vec<Group>> {
    let world = World::load(file)?;
    world.shared().open_secrets(&server::Redactor::default()).map_err(anyhow::Error::msg)?;
    let ca = credentials.ca.as_deref().or_else(|| world.ca());
    let token = credentials.token(world.token_variable());
    if let (Some(variable), None) = (world.token_variable(), &token) {
        bail!("the nodes need a token with admin = true: set {variable}, or pass --token");
    }
    let mut groups = Vec::new();
    let witness = world.witness_urls();
    if !witness.is_empty() {
        // The witness never gets to see a token that can read sessions.
        let token = match (&credentials.witness_token, world.witness_token_variable()) {
            (None, Some(variable)) => {
                let token = Secret::from_env(variable).read().map_err(|error| anyhow!(error));
                Some(token.context("the witness needs its token, or --witness-token")?)
            }
            (token, _) => token.clone(),
        };
        groups.push(Group::new(None, &[witness], token.as_deref(), ca)?);
    }
    for holders in world.holders() {
        groups.push(Group::new(Some(&holders.region), &holders.clusters, token.as_deref(), ca)?);
    }
    Ok(groups)
}

/// The witness that a router knows, if any, and then its regions.
pub(super) fn from_router(file: &Path, credentials: &Credentials) -> anyhow::Result<Vec<Group>> {
    let router = Router::load(file)?;
    let ca = credentials.ca.as_deref().or(router.ca.as_deref());
    let token = credentials.token(None);
    let mut groups = Vec::new();
    if !router.witness.is_empty() {
        let own = credentials.witness_token.clone().or_else(|| secret(WITNESS_TOKEN_VARIABLE));
        let token = own.as_deref().or(token.as_deref());
        groups.push(Group::new(None, std::slice::from_ref(&router.witness), token, ca)?);
    }
    for (name, region) in &router.regions {
        groups.push(Group::new(Some(name), std::slice::from_ref(&region.urls), token.as_deref(), ca)?);
    }
    Ok(groups)
}
