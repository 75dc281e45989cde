//! Changes what all regions have in common: tokens, workflows, tenants, budgets and the limits of queues.
//!
//! If the regions share that through their witness, any one of them makes the change for all. Otherwise it goes to each
//! of them, and fails while one is down.

use std::time::Duration;

use api::{
    Operation, Right,
    error::{self, ApiError},
    headers,
    tokens::{self, CreateTokenRequest},
    workflows,
};
use axum::{
    http::{Method, StatusCode, header},
    response::{IntoResponse as _, Response},
};
use edge::Json;
use futures_util::future::join_all;
use serde::de::IgnoredAny;
use serde_json::{Map, Value};
use tokio::time::timeout;

use crate::{
    callers::Caller,
    forward::{ELECTION_TIMEOUT, Outgoing, RETRY_TIMEOUT, has_code, is_success, is_unavailable},
    node::latest_epoch,
    plan::{Plan, Source},
    regions::Region,
    state::{Shared, read_json},
    topology::Topology,
};

/// Makes a change in all regions.
pub(crate) async fn send(router: &Shared, caller: &Caller, request: &Outgoing) -> Result<Response, ApiError> {
    // Nodes compare it when they merge their workflows, and tell by it that a deletion may be repeated.
    let request = &request.with_header(headers::REVISION, (router.clock)().0);
    let operation = request.plan().operation;
    // Each region has a cache of its own.
    if operation != Operation::ClearCache && shares_state(&router.topology) {
        return to_nearest(router, caller, request).await;
    }
    if operation == Operation::CreateToken {
        return create_token(router, caller, request).await;
    }
    to_each(router, caller, request).await
}

/// Whether the regions share their state, by the last answers of their owners.
fn shares_state(topology: &Topology) -> bool {
    let of_region = |region: &Region| {
        let (nodes, acts) = (region.nodes(), region.acts());
        let latest = latest_epoch(&nodes);
        let owners =
            nodes.iter().filter(|node| node.epoch.is_some() && node.epoch == latest && node.acts == acts);
        owners.filter_map(|node| Some(node.activity.as_ref()?.shares_state)).min()
    };
    topology.regions.iter().filter_map(|region| of_region(region)).min().unwrap_or(false)
}

/// Sends a request to the nearest region that takes it.
pub(crate) async fn to_nearest(
    router: &Shared,
    caller: &Caller,
    request: &Outgoing,
) -> Result<Response, ApiError> {
    for region in router.scope(caller).by_distance() {
        match router.send(caller, region, request, Duration::ZERO).await {
            Err(error) if error.code == error::REGION_UNAVAILABLE => {}
            answer => return answer,
        }
    }
    if needs_no_owner(request.plan()) {
        for (region, node) in router.topology.answering() {
            let answer = request.clone().send_to(&router.clients, region, node, request.target()).await;
            if let Ok(response) = answer
                && !response.status().is_server_error()
                && !has_code(&response, error::WRONG_REGION)
            {
                return Ok(response);
            }
        }
    }
    router.send(caller, router.scope(caller).nearest(), request, RETRY_TIMEOUT).await
}

/// Whether any node can answer. Operators need the dashboard most while no region takes requests.
fn needs_no_owner(plan: &Plan) -> bool {
    matches!(
        (plan.operation, plan.source),
        (Operation::GetDashboard | Operation::GetDashboardFile, _)
            | (Operation::GetStatus, Source::OwnerOrStandby)
    )
}

/// Asks a node which regions a caller may use, unless a recent answer has told. Then the data of a request goes to no
/// other, and a request that cannot be repeated is not refused.
pub(crate) async fn learn_regions(router: &Shared, caller: &Caller) {
    if router.topology.regions.len() == 1 || caller.knows_regions() {
        return;
    }
    let ask = async {
        let _asking = caller.asking.lock().await;
        if !caller.knows_regions() {
            let (nearest, path) = (router.scope(caller).nearest(), workflows::LIST.route().path);
            // Even a refusal names the regions.
            let answer = router.get::<IgnoredAny>(caller, nearest, path, Duration::ZERO).await;
            caller.has_asked(answer.err().is_none_or(|error| error.code == error::FORBIDDEN));
        }
    };
    if timeout(ELECTION_TIMEOUT, Box::pin(ask)).await.is_err() {
        caller.has_asked(false);
    }
}

/// Makes the secret here, so that all regions get the same token.
async fn create_token(router: &Shared, caller: &Caller, request: &Outgoing) -> Result<Response, ApiError> {
    let mut wanted: CreateTokenRequest = edge::parse(Ok(request.body().clone()))?;
    let (_, secret) = wanted.mint()?;
    let body = Some(("application/json", serde_json::to_vec(&wanted).unwrap_or_default().into()));
    let own = Outgoing::own(Method::POST, tokens::CREATE.route().path, caller.authorization.as_ref(), body)?;
    let response = to_each(router, caller, &own.replacing(request)).await?;
    if !is_success(&response) {
        return Ok(response);
    }
    let mut created: Map<String, Value> = read_json(response).await?;
    created.insert("secret".to_owned(), secret.into());
    Ok((StatusCode::CREATED, [(header::CACHE_CONTROL, "no-store")], Json(created)).into_response())
}

/// Succeeds only if all regions have answered. One that lacks a token or a workflow has nothing to remove.
async fn to_each(router: &Shared, caller: &Caller, request: &Outgoing) -> Result<Response, ApiError> {
    // Tokens and tenants also concern the regions that the caller is kept out of.
    let is_regional = request.plan().operation.right().is_none_or(Right::is_regional);
    if is_regional {
        learn_regions(router, caller).await;
    }
    let scope = if is_regional { router.scope(caller) } else { router.topology.scope(&[]) };
    let regions = scope.home_first();
    let answers =
        join_all(regions.iter().map(|region| router.send(caller, region, request, ELECTION_TIMEOUT))).await;
    let (mut done, mut unknown, mut missing) = (None, None, Vec::new());
    for (region, answer) in regions.iter().zip(answers) {
        match answer {
            Ok(response) if is_success(&response) => {
                if done.is_none() || region.number == router.topology.here.number {
                    done = Some(response);
                }
            }
            Ok(response)
                if has_code(&response, error::NOT_FOUND) || has_code(&response, error::UNKNOWN_WORKFLOW) =>
            {
                unknown = Some(response);
            }
            Ok(response) if !is_unavailable(&response) => return Ok(response),
            _ => missing.push(region.name.as_str()),
        }
    }
    done.or(unknown).filter(|_| missing.is_empty()).ok_or_else(|| {
        let detail = format!(
            "no node takes requests for region {}; only the others have the change. Repeat the request later",
            missing.join(", ")
        );
        ApiError { retry_after_ms: Some(1_000), ..ApiError::new(error::REGION_UNAVAILABLE, detail) }
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{
        fixture::{node, topology},
        node::Node,
    };

    #[test]
    fn one_region_is_enough_unless_another_is_known_to_keep_its_own_state() {
        let shares = |regions: &[Option<bool>]| {
            let region = |shares: &Option<bool>| {
                let answering = |shares| node(1, json!({"shares_state": shares}));
                vec![shares.map_or_else(|| Node::silent(String::new()), answering)]
            };
            shares_state(&topology(regions.iter().map(region).collect()))
        };
        assert!(shares(&[Some(true), Some(true), None]));
        assert!(!shares(&[Some(true), Some(false), Some(true)]));
        assert!(!shares(&[None, None]));
    }
}
