//! The headers, and the kind of idempotency key, by which clients, routers and nodes agree on regions.

use std::time::Duration;

/// In every response that a router forwards, and in that of its liveness check: the name of the nearest region that
/// takes new sessions.
pub const NEAREST: &str = "orchestra-nearest";
/// In a gRPC call that resumes a stream of events: the hash of the last one. It is the `Last-Event-ID` of gRPC.
pub const AFTER_HASH: &str = "orchestra-after-hash";
/// In an error: its stable code.
pub const CODE: &str = "orchestra-code";

/// In the responses of a node to a tenant that is kept within some regions: their numbers, separated by commas.
pub const TENANT_REGIONS: &str = "orchestra-tenant-regions";
/// In `wrong_region`: the number of the region in which a name of the request lives.
pub const LIVES_IN: &str = "orchestra-lives-in";
/// In a start that a router sends to another region than `home`. Where all names live there, a node refuses the start
/// if the session would need one.
pub const AWAY: &str = "orchestra-away";
/// In a workflow that a router applies for a client: its revision.
pub const REVISION: &str = "orchestra-revision";
/// In a workflow that a router of release 0.4 copies from another region: its revision there.
pub const COPIED_REVISION: &str = "orchestra-copied-revision";

/// In a request from a router: the microseconds that the client's request has taken besides the node's own work, or
/// [`UNCOUNTED`]. A node adds them to the service level `api_latency`.
pub const ELAPSED: &str = "orchestra-elapsed";
/// In a request from a router: the proof that it is one. Without it, a node that has tokens ignores [`ELAPSED`].
pub const ROUTER_KEY: &str = "orchestra-router-key";
/// In a request from a router to another one: the base URL of the node for which it is meant. In the response: whether
/// that node has answered.
pub const DETOUR: &str = "orchestra-detour";
/// The value of [`ELAPSED`] in a request that does not count for `api_latency`: another node counts the client's
/// request, or it is the router's own.
pub const UNCOUNTED: &str = "uncounted";
/// Maximum time that [`ELAPSED`] can add. A router gives up earlier.
const ELAPSED_MAX: Duration = Duration::from_secs(60);

/// What to add to the latency of a request with this value of [`ELAPSED`]; `None` if the request does not count.
#[must_use]
pub fn routed_latency(elapsed: Option<&[u8]>) -> Option<Duration> {
    let text = elapsed.and_then(|bytes| std::str::from_utf8(bytes).ok()).unwrap_or_default();
    (text != UNCOUNTED).then(|| Duration::from_micros(text.parse().unwrap_or(0)).min(ELAPSED_MAX))
}

/// The scheme of `Authorization` with which a router passes on the certificate of a client. It is followed by the
/// router's secret, the certificate's fingerprint and its names, separated by spaces.
pub const CERTIFICATE_SCHEME: &str = "Certificate";

const NEAREST_KEY_PREFIX: &str = "nearest/";

/// An idempotency key that a client makes up for a start in the nearest region. It names the region, so a repetition
/// finds the session at any router. With an empty name, a router only answers which region is nearest.
#[must_use]
pub fn nearest_key(region: &str, unique: &str) -> String {
    format!("{NEAREST_KEY_PREFIX}{region}/{unique}")
}

/// The region in a key of [`nearest_key`].
#[must_use]
pub fn region_in_key(key: &[u8]) -> Option<&str> {
    let (region, _) = std::str::from_utf8(key).ok()?.strip_prefix(NEAREST_KEY_PREFIX)?.split_once('/')?;
    Some(region)
}

/// How the idempotency key begins that a router gives to a request without one. Only that router repeats it.
pub const ROUTER_KEY_PREFIX: &str = "router-";

/// Whether a router has made up this idempotency key.
#[must_use]
pub fn is_router_key(key: &str) -> bool {
    let unique = key.strip_prefix(ROUTER_KEY_PREFIX).unwrap_or_default();
    unique.len() == 32 && unique.bytes().all(|digit| digit.is_ascii_hexdigit())
}

/// In the response to `StartSessions`: the stream takes waits and batches.
pub const BATCHES: &str = "orchestra-batches";

/// In the refusal of a gRPC call at the HTTP port of a node: the port that serves gRPC.
pub const GRPC_PORT: &str = "orchestra-grpc-port";
