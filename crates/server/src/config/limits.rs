//! `[limits]`: request rate limits.

use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};

/// Request rate limits of a node. Each is unlimited if not set. Health, metrics and the files of the dashboard do
/// not count.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Limits {
    /// Requests per minute and tenant, over HTTP and gRPC together.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub per_tenant_per_minute: Option<NonZeroU32>,
    /// Requests per minute and client address, over HTTP and gRPC together. The address is the one this node sees:
    /// behind a proxy, the proxy's, unless that is in `http.trusted_proxies`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub per_address_per_minute: Option<NonZeroU32>,
}

impl Limits {
    pub(crate) fn rates(&self) -> auth::Rates {
        let Self { per_tenant_per_minute, per_address_per_minute } = *self;
        auth::Rates { per_tenant_per_minute, per_address_per_minute }
    }
}
