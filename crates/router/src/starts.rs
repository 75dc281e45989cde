//! Chooses the region of a new session.
//!
//! In a world, that is the nearest one, whose node may name another. Where nodes do not place names, the router does: a
//! lock is in the home, and a key in the region that it selects.

use std::{sync::Arc, time::Duration};

use api::{
    error::{self, ApiError},
    headers,
};
use axum::response::Response;
use tokio::time::Instant;

use crate::{
    callers::Caller,
    forward::{Outgoing, RETRY_TIMEOUT, has_code, unavailable},
    node::Age,
    plan::StartKeys,
    regions::Region,
    state::Shared,
    topology::Scope,
};

/// Sends a start that names no region.
pub(crate) async fn send(
    router: &Shared,
    caller: &Caller,
    keys: &StartKeys,
    request: &Outgoing,
) -> Result<Response, ApiError> {
    let response = send_first(router, caller, keys, request).await?;
    router.follow(caller, request, response).await
}

async fn send_first(
    router: &Shared,
    caller: &Caller,
    keys: &StartKeys,
    request: &Outgoing,
) -> Result<Response, ApiError> {
    let scope = router.scope(caller);
    let name = keys.idempotency.as_deref().and_then(headers::region_in_key);
    let region =
        name.and_then(|name| router.topology.find(name)).filter(|region| scope.contains(region.number));
    let places_names = || region.unwrap_or_else(|| scope.nearest()).places_names();
    if let Some(lock) = keys.lock.as_ref().filter(|_| !places_names()) {
        // Only the home sees the locks of schedules and of workflows that use memory. But without a configured one,
        // locks may be held where release 0.3 has put them.
        let region = if router.topology.home.is_some() {
            scope.home()
        } else {
            region_of_key(router, &scope, lock).await?
        };
        return router.send(caller, region, request, RETRY_TIMEOUT).await;
    }
    let Some(name) = name else {
        if let Some(key) = keys.idempotency.as_ref().filter(|_| !places_names()) {
            return or_home(
                router,
                caller,
                region_of_key(router, &scope, key).await?,
                request,
                RETRY_TIMEOUT,
            )
            .await;
        }
        // A region that does not place names would not find a key that was used in another.
        let may_take = |region: &&Arc<Region>| keys.idempotency.is_none() || region.places_names();
        for region in scope.by_distance().into_iter().filter(may_take) {
            if let Some(response) = unless_down(router, caller, region, request).await? {
                return Ok(response);
            }
        }
        return or_home(router, caller, scope.nearest(), request, RETRY_TIMEOUT).await;
    };
    if let Some(region) = region
        && let Some(response) = unless_down(router, caller, region, request).await?
    {
        return Ok(response);
    }
    // Only the client knows whether an earlier attempt may have started the session there.
    let detail = format!("the idempotency key names the region {name:?}, which takes no new sessions");
    Err(ApiError::new(error::WRONG_REGION, detail))
}

/// The region of a key. One that has never answered may turn out to be new, and then takes no keys.
async fn region_of_key<'a>(
    router: &Shared,
    scope: &Scope<'a>,
    key: &[u8],
) -> Result<&'a Arc<Region>, ApiError> {
    loop {
        let region = scope.region_of_key(key);
        let is_known = router.topology.keys.is_some() || region.acts() || region.age() != Age::Unknown;
        // Its first answer may have arrived since it was chosen.
        if is_known && scope.region_of_key(key).number == region.number {
            return Ok(region);
        }
        let until = region.down_since().unwrap_or_else(Instant::now) + RETRY_TIMEOUT;
        region.node(until).await.ok_or_else(|| unavailable(region))?;
    }
}

/// Sends a start without waiting for its region. `None` if that takes no requests, and so has not received it.
async fn unless_down(
    router: &Shared,
    caller: &Caller,
    region: &Arc<Region>,
    request: &Outgoing,
) -> Result<Option<Response>, ApiError> {
    match or_home(router, caller, region, request, Duration::ZERO).await {
        Err(error) if error.code == error::REGION_UNAVAILABLE && !region.acts() => Ok(None),
        answer => answer.map(Some),
    }
}

/// Sends a start to a region, and to the home instead if it needs a name that can only be there.
async fn or_home(
    router: &Shared,
    caller: &Caller,
    region: &Region,
    request: &Outgoing,
    unsent_timeout: Duration,
) -> Result<Response, ApiError> {
    let home = router.scope(caller).home();
    if region.number == home.number {
        return router.send(caller, home, request, unsent_timeout).await;
    }
    let response =
        router.send(caller, region, &request.with_header(headers::AWAY, 1), unsent_timeout).await?;
    // A region that the tenant may not use refuses too. Then its keys select another one.
    let needs_home =
        has_code(&response, error::WRONG_REGION) && !response.headers().contains_key(headers::LIVES_IN);
    if needs_home && router.scope(caller).contains(region.number) {
        return router.send(caller, home, request, RETRY_TIMEOUT).await;
    }
    Ok(response)
}
