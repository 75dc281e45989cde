//! Moves sessions to a standby, on command. The standby checks the token.

use std::sync::Arc;

use api::{
    error::{self, ApiError},
    router::{DrainRegionRequest, DrainedRegion, FailOverQuery, RegionMove},
    standby::PROMOTE,
};
use axum::{
    extract::{Path, Query, State, rejection::QueryRejection},
    http::request::Parts,
    response::{IntoResponse as _, Response},
};
use bytes::Bytes;
use edge::{Body, Json, parse};
use futures_util::future::join_all;
use tokio::time::Instant;

use crate::{
    forward::{Outgoing, RETRY_TIMEOUT},
    regions::Region,
    state::Shared,
};

fn conflict(detail: String) -> ApiError {
    ApiError::new(error::CONFLICT, detail)
}

/// Asks all nodes of a region for their state. What the router knows may be from before the last move.
async fn refresh(of: &Shared, region: &Region) {
    join_all((0..region.len()).map(|node| region.refresh(node, &of.clients.http))).await;
}

/// Makes a standby the owner of a region's sessions. Idempotent if it names a location.
pub(super) async fn fail_over(
    State(of): State<Arc<Shared>>,
    Path(name): Path<String>,
    query: Result<Query<FailOverQuery>, QueryRejection>,
    parts: Parts,
    body: Body,
) -> Result<Response, ApiError> {
    let region = of.topology.find(&name).ok_or_else(|| ApiError::not_found(format!("region {name:?}")))?;
    let node = if let Some(to) = query?.0.to {
        refresh(&of, region).await;
        let node = region.standby(|location| location == Some(&to)).or_else(|| region.owner_in(&to));
        node.ok_or_else(|| {
            conflict(format!("no standby of region {name} with partner.location = {to:?} answers"))
        })?
    } else {
        region.standby(|_| true).ok_or_else(|| conflict(format!("no standby of region {name} answers")))?
    };
    let response =
        Outgoing::from_http(parts, body?)?.send_to(&of.clients, region, node, PROMOTE.route().path).await?;
    if response.status().is_success() {
        region.expect_owner();
    }
    Ok(response)
}

/// Hands all sessions that are owned in a region over to standbys elsewhere. Idempotent.
pub(super) async fn drain(
    State(of): State<Arc<Shared>>,
    Path(name): Path<String>,
    parts: Parts,
    body: Body,
) -> Result<Response, ApiError> {
    let DrainRegionRequest {} = parse(body)?;
    // Nothing is moved unless everything has somewhere to go.
    let successors = join_all(of.topology.regions.iter().map(|region| successor(&of, region, &name))).await;
    let runs_there =
        |region: &Arc<Region>| (0..region.len()).any(|node| region.location(node).as_ref() == Some(&name));
    let successors: Vec<Option<usize>> = successors.into_iter().collect::<Result<_, _>>()?;
    if !of.topology.regions.iter().any(runs_there) {
        return Err(ApiError::not_found(format!("a cluster with partner.location = {name:?}")));
    }
    let (request, mut moved) = (Outgoing::from_http(parts, Bytes::from_static(b"{}"))?, Vec::new());
    for (region, successor) in of.topology.regions.iter().zip(successors) {
        let Some(node) = successor else { continue };
        let response = request.clone().send_to(&of.clients, region, node, PROMOTE.route().path).await?;
        if !response.status().is_success() {
            return Ok(response);
        }
        moved.push(RegionMove { region: region.name.clone(), to: region.location(node) });
    }
    for left in join_all(of.topology.regions.iter().map(|region| successor(&of, region, &name))).await {
        if left?.is_some() {
            return Err(conflict(format!("other sessions were moved to {name} meanwhile: drain it again")));
        }
    }
    Ok(Json(DrainedRegion { moved }).into_response())
}

/// The node that takes a region's sessions out of a location; `None` if they are elsewhere already.
async fn successor(of: &Shared, region: &Region, drained: &str) -> Result<Option<usize>, ApiError> {
    let name = &region.name;
    refresh(of, region).await;
    let owner = region.node(Instant::now() + RETRY_TIMEOUT).await;
    let owner = owner.ok_or_else(|| conflict(format!("no node takes requests for region {name}")))?;
    // A cluster without standbys has no `[partner]`, and has never moved.
    let location = region.location(owner).or_else(|| region.has_never_moved().then(|| name.clone()));
    let location =
        location.ok_or_else(|| conflict(format!("the owner of region {name} has no partner.location")))?;
    if location != drained {
        return Ok(None);
    }
    let at_home = region.standby(|location| location == Some(name) && name != drained);
    let standby = at_home.or_else(|| region.standby(|location| location.is_some_and(|at| at != drained)));
    let none = || {
        conflict(format!(
            "no standby of region {name} with a partner.location other than {drained:?} answers"
        ))
    };
    standby.map(Some).ok_or_else(none)
}
