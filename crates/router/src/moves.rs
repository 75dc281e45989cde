//! Moves sessions to a standby, on command. The standby checks the token.

use std::sync::Arc;

use api::{
    error::{self, ApiError},
    router::{DrainRegionRequest, DrainedRegion, FailOverQuery, RegionMove},
    standby::{PROMOTE, Promote},
};
use axum::{
    extract::{Path, Query, State, rejection::QueryRejection},
    http::request::Parts,
    response::{IntoResponse as _, Response},
};
use edge::{Body, Json, parse};
use futures_util::future::join_all;
use tokio::time::Instant;

use crate::{
    checks,
    forward::{Outgoing, RETRY_TIMEOUT},
    node::Node,
    regions::Region,
    state::Shared,
};

fn conflict(detail: String) -> ApiError {
    ApiError::new(error::CONFLICT, detail)
}

/// Asks all nodes of a region for their state. What the router knows may be from before the last move.
async fn refresh(of: &Shared, region: &Region) {
    join_all((0..region.len()).map(|node| checks::refresh(&of.clients, region.way(node)))).await;
}

/// Makes a standby the owner of a region's sessions. Idempotent if it names a location.
pub(super) async fn fail_over(
    State(shared): State<Arc<Shared>>,
    Path(name): Path<String>,
    query: Result<Query<FailOverQuery>, QueryRejection>,
    parts: Parts,
    body: Body,
) -> Result<Response, ApiError> {
    let region =
        shared.topology.find(&name).ok_or_else(|| ApiError::not_found(format!("region {name:?}")))?;
    let (mut request, to): (Promote, _) = (parse(body)?, query?.0.to);
    // Standbys can be compared only by answers of the same moment.
    refresh(&shared, region).await;
    let is_away = |owner: &usize| region.location(*owner).is_some_and(|location| location != name);
    let node = if let Some(to) = &to {
        check_location(&shared, to).map_err(|unknown| conflict(unknown.detail))?;
        let node = region.standby(|location| location == Some(to)).or_else(|| region.owner_in(to));
        node.ok_or_else(|| conflict(format!("no standby of region {name} in {to} answers")))?
    } else if let Some(owner) = region.acting().filter(|owner| request.force && is_away(owner)) {
        // A standby was quicker than the operator. It checks the token, and reports that it has taken no shard.
        request.force = false;
        owner
    } else {
        let drained = region.drained();
        let node = region.standby(|location| !is_among(location, &drained));
        // An owner that is lost leaves no choice.
        let node = node.or_else(|| region.standby(|_| request.force));
        node.ok_or_else(|| conflict(format!("no standby of region {name} answers{}", but_for(&drained))))?
    };
    let is_return = to.as_ref() == Some(&name);
    if is_return && region.drained().contains(&name) {
        request.undrained = Some(name.clone());
    }
    let response = promote(&shared, &parts, (region, node), &request).await?;
    if !response.status().is_success() {
        return Ok(response);
    }
    region.expect_owner();
    for other in shared.topology.regions.iter().filter(|other| is_return && other.name != name) {
        refresh(&shared, other).await;
        if other.drained().contains(&name) {
            let request = Promote { undrained: Some(name.clone()), ..Promote::default() };
            let response = promote(&shared, &parts, (other, owner(other).await?), &request).await?;
            if !response.status().is_success() {
                return Ok(response);
            }
        }
    }
    Ok(response)
}

/// Tells a mistyped location from one that does not answer.
fn check_location(of: &Shared, location: &str) -> Result<(), ApiError> {
    let regions = &of.topology.regions;
    let is_there = |node: &Node| node.last_location() == Some(location);
    if regions.iter().any(|region| region.name == location || region.nodes().iter().any(is_there)) {
        return Ok(());
    }
    let names: Vec<&str> = regions.iter().map(|region| region.name.as_str()).collect();
    Err(ApiError::not_found(format!("region {location:?}; expected one of {}", names.join(", "))))
}

/// Sends a promotion to a node, with the credentials of a client's request.
async fn promote(
    of: &Shared,
    parts: &Parts,
    (region, node): (&Region, usize),
    request: &Promote,
) -> Result<Response, ApiError> {
    let body =
        serde_json::to_vec(request).map_err(|cause| ApiError::new(error::INTERNAL, cause.to_string()))?;
    Outgoing::from_http(parts.clone(), body.into())?
        .send_to(&of.clients, region, node, PROMOTE.route().path)
        .await
}

async fn owner(region: &Region) -> Result<usize, ApiError> {
    let owner = region.node(Instant::now() + RETRY_TIMEOUT).await;
    owner.ok_or_else(|| conflict(format!("no node takes requests for region {}", region.name)))
}

fn is_among(location: Option<&str>, locations: &[String]) -> bool {
    locations.iter().any(|other| location == Some(other))
}

/// Ends a sentence that has left out the drained locations.
fn but_for(drained: &[String]) -> String {
    let Some(first) = drained.first() else { return String::new() };
    format!(
        ", except where it is drained ({}): end that with `regions failover {first} --to {first}`",
        drained.join(", ")
    )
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
        |region: &Arc<Region>| region.nodes().iter().any(|node| node.last_location() == Some(&name));
    let successors: Vec<Option<usize>> = successors.into_iter().collect::<Result<_, _>>()?;
    if !of.topology.regions.iter().any(runs_there) {
        check_location(&of, &name)?;
        return Err(ApiError::not_found(format!("cluster with partner.location = {name:?}")));
    }
    let mut moved = Vec::new();
    for (region, successor) in of.topology.regions.iter().zip(successors) {
        // Sessions that are elsewhere already must not come here by themselves.
        let is_unrecorded =
            region.records_drains() && runs_there(region) && !region.drained().contains(&name);
        let node = match successor {
            Some(node) => node,
            None if is_unrecorded => owner(region).await?,
            None => continue,
        };
        let request = Promote { drained: is_unrecorded.then(|| name.clone()), ..Promote::default() };
        let response = promote(&of, &parts, (region, node), &request).await?;
        if !response.status().is_success() {
            return Ok(response);
        }
        moved.extend(
            successor.map(|node| RegionMove { region: region.name.clone(), to: region.location(node) }),
        );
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
    let owner = owner(region).await?;
    // A cluster without standbys has no `[partner]`, and has never moved.
    let location = region.location(owner).or_else(|| region.has_never_moved().then(|| name.clone()));
    let location =
        location.ok_or_else(|| conflict(format!("the owner of region {name} has no partner.location")))?;
    if location != drained {
        return Ok(None);
    }
    let before = region.drained();
    let is_open =
        |location: Option<&str>| location.is_some_and(|at| at != drained) && !is_among(location, &before);
    let at_home = region.standby(|location| location == Some(name) && is_open(location));
    let none = || {
        conflict(format!(
            "no standby of region {name} with a partner.location other than {drained:?} answers{}",
            but_for(&before)
        ))
    };
    at_home.or_else(|| region.standby(is_open)).map(Some).ok_or_else(none)
}
