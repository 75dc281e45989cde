//! Finds the region of a schedule, a conversation or a namespace of memory.
//!
//! In a world, the node of the nearest region knows that of a conversation or a namespace. Any other new name goes to
//! the home. One that exists only elsewhere stays there, because release 0.3 left each name with the router that was
//! asked.

use std::{sync::Arc, time::Duration};

use api::{
    Operation,
    error::{self, ApiError},
    session_tokens,
};
use axum::{http::Method, response::Response};
use futures_util::future::try_join_all;
use serde::de::IgnoredAny;
use tokio::time::Instant;

use crate::{
    callers::Caller,
    forward::{Outgoing, RETRY_TIMEOUT, is_success},
    node::Age,
    regions::Region,
    state::{Shared, read_json},
};

/// How long the region of a name is assumed without asking again. A name that was moved is found that much later.
const REMEMBERED_FOR: Duration = Duration::from_secs(5);
/// How the path of a schedule begins.
const SCHEDULES: &str = "/v1/schedules/";

/// Sends a request about a name to its region. `path` is that of the name in the HTTP API.
pub(crate) async fn send(
    router: &Shared,
    caller: &Caller,
    path: &str,
    request: &Outgoing,
) -> Result<Response, ApiError> {
    use Operation::{DeleteSchedule, PauseSchedule, ResumeSchedule, SetSchedule};
    if let [only] = &router.topology.regions[..] {
        return router.send(caller, only, request, RETRY_TIMEOUT).await;
    }
    let operation = request.plan().operation;
    if !matches!(operation, SetSchedule | PauseSchedule | ResumeSchedule | DeleteSchedule) {
        let nearest = router.scope(caller).nearest();
        let is_placed = !path.starts_with(SCHEDULES) && nearest.places_names();
        let region = match region_of_token(router, caller) {
            Some(region) => region,
            None if is_placed => nearest,
            None => locate(router, caller, operation, path).await?,
        };
        let response = router.send(caller, region, request, RETRY_TIMEOUT).await?;
        return router.follow(caller, request, response).await;
    }
    // Each copy of a schedule would fire by itself, so all of them are changed.
    let regions = router.scope(caller).reach(operation);
    let holders = holders(router, caller, &regions, path).await?;
    let (first, others) = holders.split_first().unwrap_or((&regions[0], &[]));
    let response = router.send(caller, first, request, RETRY_TIMEOUT).await?;
    for region in others.iter().filter(|_| is_success(&response)).collect::<Vec<_>>() {
        if operation == SetSchedule {
            let delete = Outgoing::own(Method::DELETE, path, caller.authorization.as_ref(), None)?;
            read_json::<IgnoredAny>(router.send(caller, region, &delete, RETRY_TIMEOUT).await?).await?;
            continue;
        }
        let other = router.send(caller, region, request, RETRY_TIMEOUT).await?;
        if !is_success(&other) {
            return Ok(other);
        }
    }
    router.names.remove(&(caller.id, path.to_owned()));
    Ok(response)
}

/// The region that has made the caller's token for a conversation. Without a witness, no other one knows its key.
fn region_of_token<'a>(router: &'a Shared, caller: &Caller) -> Option<&'a Arc<Region>> {
    let number = session_tokens::region_in_header(caller.authorization.as_ref()?.to_str().ok()?)?;
    router.topology.region(number).ok().filter(|_| router.scope(caller).contains(number))
}

/// The first region that has the name, or else the home.
async fn locate<'a>(
    router: &'a Shared,
    caller: &Caller,
    operation: Operation,
    path: &str,
) -> Result<&'a Arc<Region>, ApiError> {
    // Its messages take the conversation's lock, which is in the home.
    if operation == Operation::CreateConversationToken {
        return Ok(router.scope(caller).home());
    }
    let key = (caller.id, path.to_owned());
    let remembered = router.names.get(&key).filter(|(_, until)| Instant::now() < *until);
    if let Some((number, _)) = remembered.filter(|(number, _)| router.scope(caller).contains(*number)) {
        return router.topology.region(number);
    }
    let regions = router.scope(caller).reach(operation);
    let mut found = holders(router, caller, &regions[..1], path).await?;
    if found.is_empty() {
        found = holders(router, caller, &regions[1..], path).await?;
    }
    let region = found.first().copied().unwrap_or(regions[0]);
    router.names.insert(key, (region.number, Instant::now() + REMEMBERED_FOR));
    Ok(region)
}

/// Those of the regions that have the name. Fails if one that may have it cannot be asked: the name would otherwise
/// come to exist twice, and a lock get a second holder.
async fn holders<'a>(
    router: &Shared,
    caller: &Caller,
    regions: &[&'a Arc<Region>],
    path: &str,
) -> Result<Vec<&'a Arc<Region>>, ApiError> {
    let home = router.scope(caller).home().number;
    let ask = |region: &'a Arc<Region>| async move {
        let is_own = router.scope(caller).contains(region.number);
        let is_needed = match region.age() {
            _ if region.number == home => true,
            _ if !is_own => false,
            Age::Old => true,
            // One that is not among the keys is about to be added.
            Age::Unknown => router.topology.takes_keys(region),
            Age::Recorded { .. } => false,
        };
        let timeout = if is_needed { RETRY_TIMEOUT } else { Duration::ZERO };
        match router.get::<IgnoredAny>(caller, region, path, timeout).await {
            Ok(_) => Ok(Some(region)),
            // The node explains an invalid name in its answer to the request itself.
            Err(error) if matches!(error.code.status, 400 | 404 | 413 | 422) => Ok(None),
            Err(error) if error.code == error::REGION_UNAVAILABLE && !is_needed => Ok(None),
            // Release 0.4 refuses every request outside the tenant's regions.
            Err(error) if error.code == error::WRONG_REGION && !is_own => Ok(None),
            Err(error) => Err(error),
        }
    };
    Ok(try_join_all(regions.iter().copied().map(ask)).await?.into_iter().flatten().collect())
}
