//! `[http]`: accepted host names, connection limits and timeouts.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Limits on client connections.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Http {
    /// Host names that requests may use besides loopback, the node's own addresses and `node.advertise`, such as
    /// those of a proxy in front of it. Requests for any other host are refused, so that no web page can reach the
    /// node under a name of its own (DNS rebinding).
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<String>,
    /// Addresses or networks of load balancers, such as `10.0.0.0/24`. They are exempt from `connections_per_address`,
    /// and a node applies its rate limit per address to the client that their `X-Forwarded-For` header names.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub trusted_proxies: Vec<String>,
    /// Concurrent connections, 16 to 1,000,000, counted separately for HTTP and gRPC. None is accepted while five
    /// sixths of the limit of open files are in use. Default: 10,000.
    pub connections: usize,
    /// Concurrent connections per client address (per /64 network for IPv6). Loopback is exempt. Default: 256.
    pub connections_per_address: usize,
    /// Seconds in which the head of a request must arrive, 1 to 600. Default: 10.
    pub head_seconds: u64,
    /// Maximum seconds between two chunks of a request body or a gRPC message, or in which a client reads nothing of a
    /// large response that is held in memory, 1 to 600. Default: 30.
    pub body_seconds: u64,
    /// Seconds after which an idle connection is closed, or a response that is left unread, 1 to 3,600. Default: 120.
    pub idle_seconds: u64,
    /// Concurrent long-running requests per tenant: streams of events, changes and starts, and starts that wait for
    /// their session to end. Default: 1,000.
    pub waiting_per_tenant: usize,
    /// The pages of other sites that may call the API. By default none may.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cors: Option<Cors>,
}

/// The pages of other sites that may call the API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Cors {
    /// Their exact origins, such as `https://app.example.com`. There are no wildcards.
    pub origins: Vec<String>,
    /// The methods that they may use, among `GET`, `POST`, `PUT` and `DELETE`.
    #[serde(default = "default_methods")]
    pub methods: Vec<String>,
    /// Seconds for which a browser may remember the answer to a preflight, 0 to 86,400. Default: 600.
    #[serde(default = "default_max_age_seconds")]
    pub max_age_seconds: u64,
}

fn default_methods() -> Vec<String> {
    ["GET", "POST", "PUT", "DELETE"].map(str::to_owned).into()
}

fn default_max_age_seconds() -> u64 {
    600
}

impl Cors {
    fn parse(&self) -> Result<edge::Cors, String> {
        if self.max_age_seconds > 86_400 {
            return Err(format!(
                "http.cors.max_age_seconds: expected 0 to 86400, found {}",
                self.max_age_seconds
            ));
        }
        edge::Cors::parse(&self.origins, &self.methods, Duration::from_secs(self.max_age_seconds))
            .map_err(|error| format!("http.cors.{error}"))
    }
}

impl Default for Http {
    fn default() -> Self {
        Self {
            hosts: Vec::new(),
            trusted_proxies: Vec::new(),
            connections: 10_000,
            connections_per_address: 256,
            head_seconds: 10,
            body_seconds: 30,
            idle_seconds: 120,
            waiting_per_tenant: 1_000,
            cors: None,
        }
    }
}

impl Http {
    pub(crate) fn limits(&self) -> edge::ConnectionLimits {
        let Self { connections, connections_per_address, head_seconds, body_seconds, idle_seconds, .. } =
            *self;
        edge::ConnectionLimits {
            connections,
            connections_per_address,
            head_seconds,
            body_seconds,
            idle_seconds,
        }
    }

    /// The trusted proxies; none if `check` refuses them.
    pub(crate) fn proxies(&self) -> edge::Proxies {
        edge::Proxies::parse(&self.trusted_proxies).unwrap_or_default()
    }

    /// The pages of other sites that may call the API; none if `check` refuses them.
    pub(crate) fn allowed_pages(&self) -> Option<edge::Cors> {
        self.cors.as_ref()?.parse().ok()
    }

    pub(super) fn check(&self) -> Result<(), String> {
        self.cors.as_ref().map(Cors::parse).transpose()?;
        edge::Proxies::parse(&self.trusted_proxies)
            .map_err(|error| format!("http.trusted_proxies: {error}"))?;
        let seconds = [self.head_seconds, self.body_seconds];
        if !(16..=1_000_000).contains(&self.connections)
            || self.connections_per_address == 0
            || seconds.iter().any(|seconds| !(1..=600).contains(seconds))
            || !(1..=3_600).contains(&self.idle_seconds)
            || self.waiting_per_tenant == 0
        {
            return Err(format!(
                "[http] needs connections from 16 to 1000000, connections_per_address and waiting_per_tenant \
                 of at least 1, head_seconds and body_seconds from 1 to 600, and idle_seconds from 1 to \
                 3600; found {self:?}"
            ));
        }
        if let Some(host) = self.hosts.iter().find(|host| host.is_empty() || host.contains(['/', '@', ' '])) {
            return Err(format!("http.hosts: expected a host such as orchestra.example.com, found {host:?}"));
        }
        Ok(())
    }
}
