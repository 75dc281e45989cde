//! What `up` asks of one of its nodes and of that node's fellows, before it stops the node.

use std::time::Duration;

use anyhow::{Context as _, bail};
use api::{
    cluster::{DRAIN, Drain},
    health::Activity,
    standby::{ClusterRole, PROMOTE, Promote},
};
use futures_util::future::join_all;
use machine::Feature;
use server::{Config, Secret, config::World};
use tokio::time::Instant;

use super::spare;
use crate::{
    commands::regions::fleet::{Node, Probe},
    output::line,
};

/// A silent node must not delay a stop for long.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// A node counts as draining as soon as it has the request. It answers only once it leads nothing.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// For how long a handover that fails is tried again: longer than an election.
const RETRY_TIME: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// A node of this machine, and all other nodes of the witness or with the same sessions.
pub(super) struct Fellows {
    name: String,
    /// The region of the sessions, if the world has it.
    region: Option<String>,
    /// Number of the clusters that the file wants.
    pub(super) clusters: usize,
    own: Node,
    others: Vec<Node>,
}

/// What they say. The others are in the order of the file, with `None` for those that are silent or new.
pub(super) struct Answers {
    pub(super) own: Probe,
    pub(super) others: Vec<Option<Activity>>,
}

impl Answers {
    pub(super) fn own(&self) -> Option<&Activity> {
        match &self.own {
            Probe::Member(activity) => Some(activity),
            Probe::New | Probe::Silent(_) => None,
        }
    }
}

impl Fellows {
    /// `config` is that of the process `name`, which the world need not have any more.
    pub(super) fn new(world: &World, host: &str, name: &str, config: &Config) -> anyhow::Result<Self> {
        let named = name.strip_prefix("sessions-");
        let holders = world.holders().into_iter().find(|holders| named == Some(holders.region.as_str()));
        let (region, clusters) = holders.map(|holders| (holders.region, holders.clusters)).unzip();
        let (clusters, variable) = match named {
            Some(_) => (clusters.unwrap_or_default(), world.token_variable()),
            None => (vec![world.witness_urls()], world.witness_token_variable()),
        };
        let urls = clusters.concat();
        let token = variable.and_then(|variable| Secret::from_env(variable).read().ok());
        let node = |url: &str| Node::new(url, token.as_deref(), world.ca(), false);
        let own = world.url(host, config.node.http.port());
        let others = urls.iter().filter(|url| **url != own).map(|url| node(url));
        Ok(Self {
            name: name.to_owned(),
            region,
            clusters: clusters.len(),
            own: node(&own)?,
            others: others.collect::<Result<_, _>>()?,
        })
    }

    pub(super) async fn ask_own(&self) -> Probe {
        self.own.probe(PROBE_TIMEOUT).await
    }

    pub(super) async fn ask(&self) -> Answers {
        let others = join_all(self.others.iter().map(|node| node.probe(PROBE_TIMEOUT)));
        let (own, others) = tokio::join!(self.ask_own(), others);
        let activity = |probe| match probe {
            Probe::Member(activity) => Some(*activity),
            Probe::New | Probe::Silent(_) => None,
        };
        Answers { own, others: others.into_iter().map(activity).collect() }
    }

    /// Makes the own node report that it is about to stop, or ends that. Other machines then do not count on it.
    pub(super) async fn announce(&self, is_stopping: bool) {
        // A node that cannot be told is not ready either.
        let _ = self
            .own
            .client
            .call(&DRAIN)
            .body(&Drain { undo: !is_stopping })
            .timeout(DRAIN_TIMEOUT)
            .send()
            .await;
    }

    /// Moves the sessions to a standby if their owner needs the own node. Returns whether it did so.
    pub(super) async fn hand_over(&self) -> anyhow::Result<bool> {
        let (Some(region), name) = (&self.region, &self.name) else { return Ok(false) };
        let until = Instant::now() + RETRY_TIME;
        loop {
            let answers = self.ask().await;
            // Another host may be in the middle of the handover, which needs the quorum until it is complete.
            if answers.own().is_some_and(|own| own.role == ClusterRole::CHANGING) && Instant::now() < until {
                tokio::time::sleep(RETRY_PAUSE).await;
                continue;
            }
            let Some(own) = answers.own().filter(|own| spare::needs_handover(own, &answers.others)) else {
                return Ok(false);
            };
            let Some(successor) = spare::successor(own, &answers.others, region) else {
                bail!("no standby of {name} is ready to take the sessions");
            };
            // As a standby, the node must not get the sessions back from a machine that stops too.
            self.announce(true).await;
            let node = &self.others[successor];
            let promoted = tokio::select! {
                promoted = promote(node, own.feature_level) => promoted,
                () = until_silent(node) => Err(anyhow::anyhow!("it has fallen silent")),
            };
            match promoted.with_context(|| format!("{} does not take the sessions of {region}", node.url)) {
                Ok(()) => {
                    let location =
                        answers.others[successor].as_ref().and_then(|other| other.location.as_ref());
                    line(format!(
                        "handed the sessions of {region} over to {}",
                        location.unwrap_or(&node.url)
                    ));
                    return Ok(true);
                }
                Err(error) if Instant::now() >= until => return Err(error),
                Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Makes the cluster of the own node the owner.
    pub(super) async fn take_back(&self, feature_level: u32) -> anyhow::Result<()> {
        promote(&self.own, feature_level).await
    }
}

/// Whether the witness of a world works, if it has one. One that was just added has yet to be founded.
pub(super) async fn is_witness_ready(world: &World) -> anyhow::Result<bool> {
    let urls = world.witness_urls();
    for url in &urls {
        let node = Node::new(url, None, world.ca(), false)?;
        if matches!(node.probe(PROBE_TIMEOUT).await, Probe::Member(activity) if spare::works(&activity)) {
            return Ok(true);
        }
    }
    Ok(urls.is_empty())
}

async fn promote(node: &Node, feature_level: u32) -> anyhow::Result<()> {
    // A node of release 0.4 refuses the field.
    let request = Promote { automatic: Feature::World.is_in(feature_level), ..Promote::default() };
    node.client.call(&PROMOTE).body(&request).send().await.map(drop)
}

/// Completes once a node has left two probes in a row unanswered.
async fn until_silent(node: &Node) {
    let mut missed = 0;
    while missed < 2 {
        tokio::time::sleep(RETRY_PAUSE).await;
        missed = if matches!(node.probe(PROBE_TIMEOUT).await, Probe::Member(_)) { 0 } else { missed + 1 };
    }
}
