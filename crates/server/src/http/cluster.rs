//! Cluster routes: membership, leadership and consistency checks.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use axum::extract::State;
use consensus::{Change, ConsistencyCheck, Group, Leadership, Membership, Verdict};
use ids::{NodeId, ShardId};
use machine::Read as _;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{Admin, Body, Json, Tenant, parse};
use crate::{
    app::App,
    error::{self, ApiError},
    replicas,
    sessions::whole_number,
};

type Result<T> = std::result::Result<T, ApiError>;

/// How long the consistency check of a shard is retried while a replica is unreachable.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(15);
const COMPARE_RETRY_DELAY: Duration = Duration::from_millis(250);

/// State of the cluster and of this node, as known here.
pub(super) async fn status(State(app): State<Arc<App>>, _tenant: Tenant) -> Json<Value> {
    let (status, node) = (app.sessions.status(), app.sessions.node());
    let identity = node.identity();
    let shards: BTreeMap<String, Value> = status
        .shards
        .iter()
        .map(|(shard, leadership)| {
            let (leader, leads_in_term) = match leadership {
                Leadership::Here { term } | Leadership::Standby { term } => {
                    (Some(identity.node), Some(*term))
                }
                Leadership::Elsewhere { leader } => (*leader, None),
            };
            let group = &node.groups()[shard];
            let (members, progress) = (group.members(), group.progress());
            let ids = |voter: bool| -> Vec<u64> {
                members.iter().filter(|(_, of)| of.voter == voter).map(|(id, _)| id.0).collect()
            };
            let value = json!({"leader": leader.map(|node| node.0), "leads_in_term": leads_in_term,
                "term": progress.term, "voters": ids(true), "learners": ids(false), "log_from": progress.log_from,
                "committed": progress.committed, "applied": progress.applied,
                "position": group.latest().shard().position.0});
            (shard.to_string(), value)
        })
        .collect();
    let releases = node.releases();
    let nodes: Vec<Value> = members(&app)
        .iter()
        .map(|(id, of)| {
            let release = releases.get(id);
            json!({"id": id.0, "name": of.member.name, "peer": of.member.peer, "http": of.member.http,
                "grpc": of.member.grpc, "this": *id == identity.node,
                "version": release.map(|release| &release.version).filter(|version| !version.is_empty()),
                "feature_level": release.map(|release| release.machine_version)})
        })
        .collect();
    let providers: Vec<Value> = app
        .sessions
        .providers()
        .into_iter()
        .map(|provider| {
            json!({"name": provider.name, "circuit": provider.breaker.name(), "in_flight": provider.in_flight,
                "simulated": provider.simulated})
        })
        .collect();
    Json(json!({
        "cluster": format!("{:032x}", identity.cluster),
        "node": identity.node.0,
        "region": identity.region.0,
        "nodes": nodes,
        "shards": shards,
        "providers": providers,
        "simulated": app.sessions.is_simulated(),
        "broken": status.broken.iter().map(|(shard, why)| (shard.to_string(), why)).collect::<BTreeMap<_, _>>(),
        "writes_stopped": status.writes_stopped,
        "draining": status.draining,
        "starts": status.starts,
        "backup": app.backups.newest().map(|(id, at)| json!({"id": id, "begun_at": at.to_string(),
            "overdue": app.backups.is_overdue()})),
        "refused": status.refused,
        "clock_offset_ms": status.clock_offset_ms,
        "work_running": app.sessions.running_count(),
        "log_syncs": status.log_syncs,
        "version": env!("CARGO_PKG_VERSION"),
        "feature_level": node.machine_version(),
    }))
}

/// Replication lag of every replica, and the results of the last consistency checks.
pub(super) async fn replicas(State(app): State<Arc<App>>, _tenant: Tenant) -> Json<Value> {
    Json(replicas::all(&app).await)
}

/// The members of all shards.
fn members(app: &App) -> BTreeMap<NodeId, Membership> {
    app.sessions.node().groups().values().flat_map(Group::members).collect()
}

/// Finds a node by its id or name.
fn find(app: &App, named: &Value) -> Result<NodeId> {
    let all = members(app);
    let found = match named {
        Value::Number(id) => id.as_u64().map(NodeId).filter(|id| all.contains_key(id)),
        Value::String(name) => {
            let by_id = name.parse().ok().map(NodeId).filter(|id| all.contains_key(id));
            by_id.or_else(|| all.iter().find(|(_, of)| of.member.name == *name).map(|(id, _)| *id))
        }
        _ => return Err(ApiError::invalid("node: expected the id or the name of a node")),
    };
    let names = || all.values().map(|of| of.member.name.clone()).collect::<Vec<_>>().join(", ");
    found.ok_or_else(|| ApiError::not_found(format!("node {named}; the nodes are {}", names())))
}

/// Always refuses: a cluster that exists cannot be founded again.
pub(super) async fn init(State(app): State<Arc<App>>, _admin: Admin) -> Result<Json<Value>> {
    let cluster = app.sessions.node().identity().cluster;
    Err(ApiError::new(error::CONFLICT, format!("this node already belongs to cluster {cluster:032x}")))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Remove {
    node: Value,
}

/// Removes a node from every shard. Idempotent.
pub(super) async fn remove(State(app): State<Arc<App>>, _admin: Admin, body: Body) -> Result<Json<Value>> {
    let request: Remove = parse(body)?;
    let node = find(&app, &request.node)?;
    tracing::info!(%node, "removing a node from the cluster");
    // The removal runs in its own task so that it finishes even if the client disconnects. A shard left in a joint
    // configuration needs a majority of both its old and its new voters.
    let removal = tokio::spawn(async move {
        let changed = app.sessions.node().change_members(&Change::Remove { node }).await;
        changed.inspect_err(|error| tracing::warn!(%node, %error, "cannot remove the node"))
    });
    let changed = removal.await.map_err(|error| ApiError::new(error::UNAVAILABLE, error.to_string()))?;
    changed.map_err(|error| ApiError::new(error::CONFLICT, error.to_string()))?;
    Ok(Json(json!({"removed": node.0})))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Transfer {
    shard: Value,
    to: Option<Value>,
}

/// Transfers leadership of a shard, to the best candidate if no node is named.
pub(super) async fn transfer(State(app): State<Arc<App>>, _admin: Admin, body: Body) -> Result<Json<Value>> {
    let request: Transfer = parse(body)?;
    let to = request.to.map(|to| find(&app, &to)).transpose()?;
    let shard = whole_number(&request.shard).and_then(|shard| u16::try_from(shard).ok()).map(ShardId);
    let shard = shard.ok_or_else(|| ApiError::invalid("shard: expected a whole number from 0 to 65535"))?;
    let group = app.sessions.node().groups().get(&shard);
    let group = group.ok_or_else(|| ApiError::not_found(format!("shard {shard}")))?;
    group.transfer_leadership(to).await;
    let now = match group.current_leadership() {
        Leadership::Here { .. } | Leadership::Standby { .. } => Some(group.node()),
        Leadership::Elsewhere { leader } => leader,
    };
    Ok(Json(json!({"shard": shard.0, "leader": now.map(|node| node.0)})))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Drain {
    #[serde(default)]
    undo: bool,
}

/// Transfers leadership of all shards away from this node, and takes none from now on. `undo` ends that.
pub(super) async fn drain(State(app): State<Arc<App>>, _admin: Admin, body: Body) -> Result<Json<Value>> {
    let request: Drain = parse(body)?;
    let node = app.sessions.node();
    if request.undo {
        node.undrain();
    } else {
        node.drain().await;
    }
    let leads = node.groups().values().filter(|group| group.leads()).count();
    Ok(Json(json!({"node": node.identity().node.0, "draining": node.status().draining, "leads": leads})))
}

/// Activates the newest feature level, once every node supports it. Idempotent.
pub(super) async fn finalize(State(app): State<Arc<App>>, _admin: Admin) -> Result<Json<Value>> {
    let finalized = app.sessions.node().finalize().await;
    let level = finalized.map_err(|error| {
        let code = if matches!(error, consensus::FinalizeError::Joining) {
            error::UNAVAILABLE
        } else {
            error::CONFLICT
        };
        ApiError::new(code, error.to_string())
    })?;
    Ok(Json(json!({"feature_level": level})))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Verify {
    #[serde(default)]
    scrub: bool,
}

/// Compares the replicas of a shard. Retries while the leader or a replica is unavailable: that may be an
/// election, or a node that restarts.
async fn compare(shard: ShardId, group: &Group, until: Instant) -> Value {
    loop {
        let compared = group.compare().await;
        let verdict = compared.as_ref().map(ConsistencyCheck::verdict);
        if matches!(verdict, None | Some(Verdict::Incomplete)) && Instant::now() < until {
            tokio::time::sleep(COMPARE_RETRY_DELAY).await;
            continue;
        }
        let state = verdict.map_or("unknown", Verdict::name);
        let Some(comparison) = compared else { return json!({"shard": shard.0, "state": state}) };
        let digests: BTreeMap<String, String> =
            comparison.digests.iter().map(|(node, digest)| (node.to_string(), digest.to_string())).collect();
        return json!({"shard": shard.0, "state": state, "position": comparison.position.0, "digests": digests});
    }
}

/// Compares the replicas of every shard at one position. With `scrub`, every node also reads all its rows.
pub(super) async fn verify(State(app): State<Arc<App>>, _admin: Admin, body: Body) -> Result<Json<Value>> {
    let request: Verify = parse(body)?;
    let node = app.sessions.node();
    let until = Instant::now() + COMPARE_TIMEOUT;
    let groups = node.groups();
    let compared = groups.iter().map(|(shard, group)| compare(*shard, group, until));
    let shards = futures_util::future::join_all(compared).await;
    let mut equal = shards.iter().all(|of| of["state"] == "equal");
    let mut scrubbed = Vec::new();
    if request.scrub {
        let peers = node.peers();
        let requests = peers.nodes().into_iter().map(|of| {
            let peers = peers.clone();
            async move { (of, peers.scrub(of).await) }
        });
        for (of, reports) in futures_util::future::join_all(requests).await {
            let Ok(reports) = reports else {
                equal = false;
                scrubbed.push(json!({"node": of.0, "problem": "the node is unreachable"}));
                continue;
            };
            equal &= reports.iter().all(|report| report.problem.is_none());
            scrubbed.extend(reports.into_iter().map(|report| {
                json!({"node": of.0, "shard": report.shard.0, "rows": report.rows, "problem": report.problem})
            }));
        }
    }
    Ok(Json(json!({"equal": equal, "shards": shards, "scrubbed": scrubbed})))
}
