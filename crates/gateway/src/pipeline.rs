//! The steps before a handler, whatever the protocol: authenticate once, apply the rate limits, authorize.

use std::{net::IpAddr, sync::Arc, time::Duration};

use api::{
    ApiError, Operation, REGION_HEADER, Result, Right, error,
    operations::{Policy, Retry, ServiceLevel, Surface},
};
use auth::{Authenticated, BucketStates, Failure, Principal};
use axum::http::{Extensions, HeaderMap, HeaderName, HeaderValue, Request};
use ids::{SessionId, TraceContext};
use machine::Revision;
use tokio::time::Instant;

use crate::{decoding::Account, scope, state::Gateway};

/// The session that a request is about, and the trace context given when it was started.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TracedSession(pub(crate) SessionId, pub(crate) Option<TraceContext>);

/// Marks the first message of a batch, whose request has counted towards the rate limits in its place.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Prepaid;

/// Marks a response that waited for a session, and says since when. What follows depends on the session, so neither its
/// duration nor its outcome says anything about the API.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Waited(Instant);

impl Waited {
    /// The request's start is committed, and its wait begins.
    pub(crate) fn from_now() -> Self {
        Self(Instant::now())
    }
}

/// What a request that arrived at `arrived` adds to the API's latency: its duration, and whether it failed.
pub(crate) fn latency(
    service_level: ServiceLevel,
    arrived: Instant,
    waited: Option<Waited>,
    failed: bool,
) -> Option<(Duration, bool)> {
    match (waited, service_level) {
        (Some(Waited(since)), _) => Some((since.duration_since(arrived), false)),
        (None, ServiceLevel::Timed | ServiceLevel::TimedStart) => Some((arrived.elapsed(), failed)),
        (None, ServiceLevel::Counted | ServiceLevel::Unmeasured) => None,
    }
}

/// Whether a large response may be refused for a lack of memory: its request only reads, and has not waited for any.
pub(crate) fn is_refusable(operation: Operation, policy: Policy) -> bool {
    use Operation::{ListExchanges, ListSessionCalls, WaitSession};
    policy.retry == Retry::Read && !matches!(operation, ListExchanges | ListSessionCalls | WaitSession)
}

/// The time that a router has spent on a request before it arrived. `None` if its latency is not this node's to count.
pub(crate) fn routed_latency(gateway: &Gateway, headers: &HeaderMap) -> Option<Duration> {
    let is_from_router = || {
        let key = headers.get(api::headers::ROUTER_KEY).and_then(|key| key.to_str().ok());
        key.is_some_and(|key| gateway.edge.is_router(&auth::digest(key)))
    };
    // Without tokens there is no secret to share, and every client may do everything anyway.
    let elapsed =
        headers.get(api::headers::ELAPSED).filter(|_| gateway.tokens.is_anonymous() || is_from_router());
    api::headers::routed_latency(elapsed.map(HeaderValue::as_bytes))
}

/// The sender of a request, and the rules that apply to it.
pub(crate) struct Admission {
    operation: Option<Operation>,
    surface: Surface,
    right: Option<Right>,
    needs_token: bool,
    /// An invalid token is refused only after the request has counted towards the limit of its address.
    caller: Result<Authenticated, Failure>,
    buckets: Option<BucketStates>,
}

impl Admission {
    /// Finds the rules for a request. One below the paths of the API that has no row needs a token if
    /// `unlisted_needs_token`.
    pub(crate) fn new<B>(
        caller: Result<Authenticated, Failure>,
        request: &Request<B>,
        operation: Option<Operation>,
        unlisted_needs_token: bool,
    ) -> Self {
        let surface =
            operation.map_or_else(|| Surface::from_unknown_path(request.uri().path()), Operation::surface);
        let right = operation.and_then(Operation::right);
        let needs_token =
            right.is_some() || operation.is_none() && surface == Surface::Api && unlisted_needs_token;
        Self { operation, surface, right, needs_token, caller, buckets: None }
    }

    /// The sender, if its credential is valid.
    pub(crate) fn sender(&self) -> Option<&Arc<Principal>> {
        self.caller.as_ref().ok().map(|caller| &caller.principal)
    }

    /// The sender of a request that needs a credential, if that can lose its validity during a stream.
    pub(crate) fn revocable(&self) -> Option<&Authenticated> {
        self.caller.as_ref().ok().filter(|caller| self.needs_token && caller.may_end())
    }

    /// On whose account the request and its response hold memory.
    pub(crate) fn account(&self) -> Account {
        Account(self.sender().cloned())
    }

    /// The tenant, if the token is valid.
    pub(crate) fn tenant(&self) -> Option<&str> {
        self.sender().map(|principal| principal.tenant.as_str())
    }

    /// Decides whether the request may reach its handler, and leaves the principal there for [`principal`].
    pub(crate) fn admit<B>(
        &mut self,
        gateway: &Gateway,
        request: &mut Request<B>,
        address: Option<IpAddr>,
    ) -> Result<()> {
        if self.surface == Surface::Api {
            refuse_region(request.headers())?;
            if request.extensions().get::<Prepaid>().is_none() {
                let buckets = gateway.limits.take(address, self.tenant());
                if let Some(refusal) = self.buckets.insert(buckets).refusal() {
                    return Err(refusal);
                }
            }
        }
        if self.needs_token {
            let caller = self.caller.as_ref().map_err(|failure| {
                gateway.metrics.count_auth_failure(failure.reason());
                failure.refusal()
            })?;
            let principal = Arc::clone(&caller.principal);
            if let Some(scope) = &principal.scope {
                scope::check(scope, self.operation, request.uri().path())?;
            }
            if let Some(right) = self.right {
                principal.require(right)?;
            }
            let is_regional = self.right.is_none_or(Right::is_regional);
            if is_regional && !self.operation.is_some_and(Operation::ignores_residency) {
                principal.require_region(gateway.node.identity().region.0)?;
            }
            // Tokens belong to their tenant too, although every region has them.
            let is_of_tenant = is_regional || self.right == Some(Right::TokensWrite);
            if let Some(operation) = self.operation.filter(|_| is_of_tenant) {
                gateway.quotas.check_status(&principal.tenant, operation)?;
            }
            if matches!(
                self.operation,
                Some(Operation::CreateSessionToken | Operation::CreateConversationToken)
            ) {
                request.extensions_mut().insert(caller.clone());
            }
            request.extensions_mut().insert(principal);
        }
        Ok(())
    }

    /// Reports the state of the rate limits in a response, and the regions that the tenant is kept within.
    pub(crate) fn add_headers(&self, headers: &mut HeaderMap) {
        if let Some(principal) = self.sender().filter(|principal| !principal.regions.is_empty()) {
            let numbers: Vec<String> = principal.regions.iter().map(u16::to_string).collect();
            headers.extend(numbers.join(",").parse().ok().map(|numbers: HeaderValue| {
                (HeaderName::from_static(api::headers::TENANT_REGIONS), numbers)
            }));
        }
        if let Some(buckets) = &self.buckets {
            buckets.add_headers(headers);
        }
    }
}

/// The principal of an admitted request. A public operation has none, so its handler cannot act for a tenant.
pub(crate) fn principal(request: &Extensions) -> Result<&Arc<Principal>> {
    request.get().ok_or_else(ApiError::unauthenticated)
}

/// Refuses a request that names a region: it may be meant for another one.
fn refuse_region(headers: &HeaderMap) -> Result<()> {
    if !headers.contains_key(REGION_HEADER) {
        return Ok(());
    }
    let detail = format!("{REGION_HEADER}: this is a node of one region; only routers know several");
    Err(ApiError::new(error::NOT_SUPPORTED, detail))
}

/// The revision with which a router applies a workflow, if one does.
pub(crate) fn revision(headers: &HeaderMap) -> Result<Option<Revision>> {
    let number = |name: &str| {
        let parsed = headers.get(name).map(|value| value.to_str().ok().and_then(|value| value.parse().ok()));
        parsed
            .map(|number| number.ok_or_else(|| ApiError::invalid(format!("{name}: expected a whole number"))))
            .transpose()
    };
    let copied = number(api::headers::COPIED_REVISION)?.map(Revision::Copy);
    Ok(copied.or(number(api::headers::REVISION)?.map(Revision::New)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_that_waits_is_timed_until_its_wait_begins() {
        let (arrived, commit) = (Instant::now(), Duration::from_millis(7));
        for level in [ServiceLevel::Timed, ServiceLevel::TimedStart, ServiceLevel::Counted] {
            assert_eq!(latency(level, arrived, Some(Waited(arrived + commit)), true), Some((commit, false)));
        }
        assert_eq!(
            latency(ServiceLevel::TimedStart, arrived, None, true).map(|(_, failed)| failed),
            Some(true)
        );
        assert_eq!(latency(ServiceLevel::Counted, arrived, None, false), None);
    }
}
