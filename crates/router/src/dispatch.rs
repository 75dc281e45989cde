//! Sends a request to where its plan says, and measures it.

use std::sync::Arc;

use api::{
    Operation,
    error::{self, ApiError},
    headers,
    operations::{Placement, Retry, ServiceLevel},
};
use axum::{
    http::{HeaderValue, request::Parts},
    response::{IntoResponse as _, Response},
};
use bytes::Bytes;
use edge::responses;
use tokio::time::Instant;
use tonic::Status;

use crate::{
    a2a, billing,
    callers::{Account, Caller},
    changes,
    forward::{Outgoing, RETRY_TIMEOUT, has_code, is_unavailable},
    list, names,
    plan::{Plan, Subject, Transport},
    regions::Region,
    sla, starts,
    state::Shared,
};

/// Answers a request according to its plan.
pub(crate) async fn answer(router: &Arc<Shared>, plan: Plan, parts: Parts, body: Bytes) -> Response {
    let (is_timed, began) = (plan.service_level == ServiceLevel::Timed, Instant::now());
    let (caller, transport) = (router.callers.get(&parts.headers), plan.transport);
    let (is_read, may_have_value) =
        (plan.retry == Retry::Read, transport == Transport::Http || plan.operation == Operation::ReadValue);
    let named =
        plan.subject.check_path(parts.uri.path()).and_then(|()| router.topology.named(&parts.headers));
    let answer = match named {
        Ok(named) => within_scope(router, &caller, named, &Outgoing::new(plan, parts, body)).await,
        Err(error) => Err(error),
    };
    let failed = match &answer {
        Ok(response) => Some(response.status().is_server_error() || is_unavailable(response)),
        // The client only had to learn the nearest region.
        Err(error) if error.code == error::WRONG_REGION => None,
        Err(error) => Some(error.code.status >= 500),
    };
    if let Some(failed) = failed.filter(|_| is_timed) {
        router.latency.record(began.elapsed(), failed);
    }
    let answer = match answer {
        Ok(response) if may_have_value && responses::may_be_large(&response) => {
            Box::pin(responses::charge_stream(response, Account::from(&*caller), is_read)).await
        }
        answer => answer,
    };
    let mut response = answer.unwrap_or_else(|error| match transport {
        Transport::Http => error.into_response(),
        Transport::SharedChannel | Transport::DedicatedChannel => Status::from(error).into_http(),
    });
    if let Ok(nearest) = HeaderValue::from_str(&router.scope(&caller).nearest().name) {
        response.headers_mut().insert(headers::NEAREST, nearest);
    }
    response
}

/// Routes a request, and once more if a refusal has shown that its tenant is kept within other regions.
async fn within_scope(
    router: &Arc<Shared>,
    caller: &Arc<Caller>,
    named: Option<&Arc<Region>>,
    request: &Outgoing,
) -> Result<Response, ApiError> {
    use Operation::{CreateChatCompletion, CreateResponse, ServeMcp, SetSchedule, StartSession};
    let operation = request.plan().operation;
    if [StartSession, SetSchedule, CreateChatCompletion, CreateResponse, ServeMcp].contains(&operation)
        || operation.is_a2a()
    {
        changes::learn_regions(router, caller).await;
    }
    let before = caller.regions();
    let answer = route(router, caller, named, request).await;
    let is_refused = match &answer {
        Ok(response) => has_code(response, error::WRONG_REGION),
        Err(error) => error.code == error::WRONG_REGION,
    };
    // Any region answers these, so the wrong home does not refuse them.
    let is_misplaced = operation.ignores_residency()
        && named.is_none()
        && matches!(request.plan().subject, Subject::Name(_) | Subject::Other(Placement::Home));
    if (is_refused || is_misplaced) && caller.regions() != before {
        Box::pin(route(router, caller, named, request)).await
    } else {
        answer
    }
}

async fn route(
    router: &Arc<Shared>,
    caller: &Arc<Caller>,
    named: Option<&Arc<Region>>,
    request: &Outgoing,
) -> Result<Response, ApiError> {
    let send = |region| router.send(caller, region, request, RETRY_TIMEOUT);
    match (&request.plan().subject, named) {
        (Subject::Session(session), _) => send(router.topology.region(session.region())?).await,
        (_, Some(region)) => send(region).await,
        (Subject::Start(keys), None) => starts::send(router, caller, keys, request).await,
        (Subject::Name(path), None) => Box::pin(names::send(router, caller, path, request)).await,
        (Subject::Other(Placement::Home), None) => send(router.scope(caller).home()).await,
        (Subject::Other(Placement::Everywhere), None) => {
            Box::pin(changes::send(router, caller, request)).await
        }
        (Subject::Other(Placement::Merged), None) => match request.plan().operation {
            Operation::GetServiceLevels => Box::pin(sla::report(router, caller, request)).await,
            Operation::GetServiceLevelSeries => Box::pin(sla::series(router, caller, request)).await,
            Operation::GetServiceLevelHistory => Box::pin(sla::history(router, caller, request)).await,
            Operation::GetCost => Box::pin(billing::cost(router, caller, request)).await,
            Operation::ListBilledCalls => Box::pin(billing::calls(router, caller, request)).await,
            Operation::GetStatement => Box::pin(billing::statement(router, caller, request)).await,
            operation if operation.is_a2a() => Box::pin(a2a::list(router, caller, request)).await,
            _ => Box::pin(list::answer(router, caller, request)).await,
        },
        (Subject::Other(Placement::Nearest), None) => changes::to_nearest(router, caller, request).await,
        (Subject::Other(_), None) => match send(&router.topology.here).await? {
            refusal if has_code(&refusal, error::WRONG_REGION) => send(router.scope(caller).nearest()).await,
            response => Ok(response),
        },
    }
}
