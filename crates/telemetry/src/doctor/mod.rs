//! The doctor's view of a cluster: asks every node to examine itself, and compares the answers.
//!
//! What a node checks about itself follows from its configuration, so that part is in the crate `server`.

mod compare;

use std::{collections::BTreeMap, time::Duration};

use api::{
    cluster::ClusterMember,
    doctor::{Diagnosis, ExaminedNode, Finding},
};
use bytes::Bytes;
use consensus::Peers;
use futures_util::future::join_all;
use ids::{Digest, NodeId};
use prost::Message as _;
use proto::peer::{Answer, Question, answer, question};
use reqwest::{StatusCode, Url};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use service::Cluster;
use sha2::{Digest as _, Sha256};

use crate::outbound;

/// Time limit of a check. A node runs all of them at once.
pub const CHECK_TIMEOUT: Duration = Duration::from_secs(3);
/// Time limit of a call to a model.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(6);
/// How much longer than its slowest check a node may take to answer.
const ANSWER_MARGIN: Duration = Duration::from_secs(2);

/// Whether nodes call a model of each provider, and who pays for that.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Probe<'a> {
    /// They call none.
    None,
    /// The ledger counts the calls for this tenant.
    For(&'a str),
    /// To or from a node of release 0.4, whose cluster has no ledger.
    Uncounted,
}

/// What a node has found out about itself. Nodes send it to each other as JSON, so new fields need a default.
#[derive(Debug, Serialize, Deserialize)]
pub struct Examination {
    /// Its release.
    pub version: String,
    /// The results of its checks.
    pub findings: Vec<Finding>,
    /// Its configuration, without secrets.
    pub config: Value,
    /// The settings that should be the same on every node, by their path.
    pub shared_settings: BTreeMap<String, String>,
    /// The least number of nodes that its tier needs, if it has one.
    pub nodes_min: Option<usize>,
}

impl Examination {
    fn config_hash(&self) -> String {
        let hash = Sha256::digest(serde_json::to_vec(&self.shared_settings).unwrap_or_default());
        Digest(hash.into()).to_string()[..16].to_owned()
    }
}

/// What a node says when it is asked to examine itself.
enum Reply {
    Examined(Examination),
    /// It runs a release that does not know the request, or one whose answer this release cannot read.
    Unsupported,
    Silent,
}

/// Runs the checks of every node, and those of the cluster as a whole. Needs no quorum.
pub async fn diagnose(cluster: &Cluster, probe: Probe<'_>) -> Diagnosis {
    let (status, peers) = (cluster.describe(), cluster.node().peers());
    let requests: Vec<_> = status.nodes.iter().map(|member| ask(&peers, NodeId(member.id), probe)).collect();
    let (replies, replicas) = tokio::join!(join_all(requests), cluster.replicas());

    let (mut diagnosis, mut responding, mut examined) = (Diagnosis::default(), Vec::new(), Vec::new());
    for (member, reply) in status.nodes.iter().zip(replies) {
        diagnosis.checks.push(response(member, &reply).on_node(&member.name));
        if !matches!(reply, Reply::Silent) {
            responding.push(member.id);
        }
        if let Reply::Examined(examination) = reply {
            examined.push((member, examination));
        }
    }
    diagnosis.checks.push(compare::redundancy(&status, &responding));
    diagnosis.checks.extend(compare::tier(&status, &examined));
    diagnosis.checks.push(compare::releases(&status));
    diagnosis.checks.push(compare::feature_level(&status));
    diagnosis.checks.push(compare::drift(&examined));
    diagnosis.checks.extend(compare::replication(&status, &replicas));
    for (member, examination) in examined {
        let config_hash = examination.config_hash();
        let Examination { version, findings, config, .. } = examination;
        diagnosis.checks.extend(findings.into_iter().map(|finding| finding.on_node(&member.name)));
        let name = member.name.clone();
        diagnosis.nodes.push(ExaminedNode { id: member.id, name, version, config_hash, config });
    }
    diagnosis
}

async fn ask(peers: &Peers, node: NodeId, probe: Probe<'_>) -> Reply {
    let mut response = send(peers, node, probe).await;
    // Release 0.4 does not know the request that names a tenant.
    if matches!((probe, &response), (Probe::For(_), Some(answer::Body::Done(_)))) {
        response = send(peers, node, Probe::Uncounted).await;
    }
    match response {
        // A node that is about to stop breaks its checks off.
        Some(answer::Body::Examination(json)) if json.is_empty() => Reply::Silent,
        Some(answer::Body::Examination(json)) => {
            serde_json::from_slice(&json).map_or(Reply::Unsupported, Reply::Examined)
        }
        Some(_) => Reply::Unsupported,
        None => Reply::Silent,
    }
}

async fn send(peers: &Peers, node: NodeId, probe: Probe<'_>) -> Option<answer::Body> {
    let (body, slowest) = match probe {
        Probe::None => (question::Body::Examine(false), CHECK_TIMEOUT),
        Probe::For(tenant) => (question::Body::ProbeFor(tenant.to_owned()), PROBE_TIMEOUT),
        Probe::Uncounted => (question::Body::Examine(true), PROBE_TIMEOUT),
    };
    let request = Bytes::from(Question { body: Some(body) }.encode_to_vec());
    Answer::decode(peers.ask(node, request, slowest + ANSWER_MARGIN).await.ok()?).ok()?.body
}

fn response(member: &ClusterMember, reply: &Reply) -> Finding {
    match reply {
        Reply::Examined(_) => Finding::ok("response", "responds"),
        Reply::Unsupported => {
            let release = member.version.as_deref().unwrap_or("unknown");
            Finding::skipped(
                "checks",
                format!("it responds, but its release ({release}) does not report them"),
            )
        }
        Reply::Silent => Finding::failed(
            "response",
            format!("no response from {}", member.peer),
            "start the node, or read its log; if its disk is lost, replace it with `orchestra cluster replace`",
        ),
    }
}

/// Checks that the server of a URL answers HTTP, by the same way as this node's requests to it.
///
/// It asks for `HEAD /` without credentials, because a request to the URL itself could count as an alert or a
/// heartbeat, or cost money.
///
/// # Errors
///
/// There is no answer, or a proxy says that it gets none. The error has no part of the URL that could be secret.
pub async fn reach(url: &str) -> Result<String, String> {
    let origin =
        Url::parse(url).map_err(|error| format!("invalid URL: {error}"))?.origin().ascii_serialization();
    let client = outbound::client_for(url).timeout(CHECK_TIMEOUT).redirect(reqwest::redirect::Policy::none());
    let client = client.build().map_err(|error| error.to_string())?;
    let response = client.head(format!("{origin}/")).send().await;
    match response.map_err(|error| format!("{origin}: {}", outbound::describe(error)))?.status() {
        status @ (StatusCode::PROXY_AUTHENTICATION_REQUIRED
        | StatusCode::BAD_GATEWAY
        | StatusCode::GATEWAY_TIMEOUT) => Err(format!("{origin}: a proxy answers {status}")),
        _ => Ok(format!("{origin} answers")),
    }
}
