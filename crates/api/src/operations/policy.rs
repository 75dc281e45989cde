//! The columns of the table of operations.

/// The kind of client that an operation is meant for, which decides the checks in front of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Surface {
    /// Programs. Rate limits apply, and no page of another site may send or link to the request.
    Api,
    /// Browsers and scrapers. No rate limit applies, and any page may link to it.
    Site,
    /// Health checks, which may also use any host name.
    Probe,
}

impl Surface {
    /// The surface of a request that has no row.
    #[must_use]
    pub fn from_unknown_path(path: &str) -> Self {
        if path.starts_with("/v1/") || path.starts_with("/orchestra.v1.") {
            Self::Api
        } else if path.starts_with("/health") {
            Self::Probe
        } else {
            Self::Site
        }
    }
}

/// The region to which a router sends a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Placement {
    /// The region in the id of the session that the request names.
    Session,
    /// The region of the new session's id, lock or idempotency key, or else the nearest one.
    Start,
    /// Each start in the request is placed by itself.
    EachStart,
    /// The region that has the schedule, conversation or namespace that the request names. A new schedule and an import
    /// go to the home region.
    Home,
    /// All regions, whose answers are merged.
    Merged,
    /// The nearest region, because all of them give the same answer.
    Nearest,
    /// All regions, because it changes something that they have in common.
    Everywhere,
    /// The region of the router.
    Local,
    /// None: the request concerns a single node, so routers refuse it.
    Node,
    /// None: a router answers for itself, as a node does.
    Receiver,
    /// None: only routers have this operation.
    Router,
}

/// Whether a router repeats a request that a node may have received.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retry {
    /// Always, because the request changes nothing.
    Read,
    /// Always, because the second of two equal requests changes nothing.
    Idempotent,
    /// Always, under an idempotency key that the router adds if the client has sent none.
    WithKey,
    /// Only if the client has sent an idempotency key.
    WithClientKey,
    /// Never.
    Never,
    /// Never, because the request is forwarded as it arrives and is not kept.
    Streamed,
}

/// How a request counts towards the service levels of the API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServiceLevel {
    /// Its duration and outcome count. If it asks to wait for a session, only a node counts them, up to the wait.
    Timed,
    /// It starts a session and always waits for it, so only its start counts, at a node.
    TimedStart,
    /// It appears only in the metrics of requests.
    Counted,
    /// It is not recorded.
    Unmeasured,
}

/// The rules for an operation in one protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Policy {
    /// Where a router sends the request.
    pub region: Placement,
    /// Whether a router repeats the request.
    pub retry: Retry,
    /// How the request is measured.
    pub service_level: ServiceLevel,
}

/// An operation over HTTP.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    /// The method. A route with `GET` also answers `HEAD`.
    pub method: http::Method,
    /// The path, in which `{name}` stands for a segment and `{*name}` for all remaining ones.
    pub path: &'static str,
    /// The rules for its requests.
    pub policy: Policy,
}

impl Route {
    /// The names of the parameters in the path, in order.
    pub fn parameters(&self) -> impl Iterator<Item = &'static str> + use<> {
        let names = self.path.split('/').filter_map(|segment| segment.strip_prefix('{')?.strip_suffix('}'));
        names.map(|name| name.trim_start_matches('*'))
    }

    /// The path in the notation of OpenAPI, which has no wildcards.
    #[must_use]
    pub fn documented_path(&self) -> String {
        self.path.replace("{*", "{")
    }
}

/// An operation over gRPC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rpc {
    /// The path of its calls, such as `/orchestra.v1.SessionService/StartSession`.
    pub path: &'static str,
    /// The service with its package, such as `orchestra.v1.SessionService`.
    pub service: &'static str,
    /// The method, such as `StartSession`.
    pub method: &'static str,
    /// The rules for its calls.
    pub policy: Policy,
}
