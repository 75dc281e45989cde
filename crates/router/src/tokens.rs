//! Creates and revokes a token in every region.
//!
//! That includes the regions that its tenant is kept out of: a router learns from their refusal where to go, and they
//! can only refuse a token that they know.

use api::{
    error::{self, ApiError},
    tokens::{self, CreateTokenRequest},
};
use axum::{
    http::{Method, StatusCode, header},
    response::{IntoResponse as _, Response},
};
use edge::Json;
use futures_util::future::join_all;
use serde_json::{Map, Value};

use crate::{
    callers::Caller,
    forward::{ELECTION_TIMEOUT, Outgoing, has_code, is_success, is_unavailable},
    state::{Shared, read_json},
};

/// Makes the secret here, so that all regions get the same token.
pub(crate) async fn create(
    router: &Shared,
    caller: &Caller,
    request: &Outgoing,
) -> Result<Response, ApiError> {
    let mut wanted: CreateTokenRequest = edge::parse(Ok(request.body().clone()))?;
    let (_, secret) = wanted.mint()?;
    let body = Some(("application/json", serde_json::to_vec(&wanted).unwrap_or_default().into()));
    let own = Outgoing::own(Method::POST, tokens::CREATE.route().path, caller.authorization.as_ref(), body)?;
    let response = in_all_regions(router, caller, &own.replacing(request)).await?;
    if !is_success(&response) {
        return Ok(response);
    }
    let mut created: Map<String, Value> = read_json(response).await?;
    created.insert("secret".to_owned(), secret.into());
    Ok((StatusCode::CREATED, [(header::CACHE_CONTROL, "no-store")], Json(created)).into_response())
}

/// Succeeds only if all regions have answered. One that does not know the token has nothing to revoke.
pub(crate) async fn in_all_regions(
    router: &Shared,
    caller: &Caller,
    request: &Outgoing,
) -> Result<Response, ApiError> {
    let regions = &router.topology.regions;
    let answers =
        join_all(regions.iter().map(|region| router.send(caller, region, request, ELECTION_TIMEOUT))).await;
    let (mut done, mut unknown, mut missing) = (None, None, Vec::new());
    for (region, answer) in regions.iter().zip(answers) {
        match answer {
            Ok(response) if is_success(&response) => done = Some(response),
            Ok(response) if has_code(&response, error::NOT_FOUND) => {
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
