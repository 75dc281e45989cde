//! What a tenant may know about the node, and about its own rights.

use ids::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    endpoint::{Describe, Endpoint},
    operations::Operation,
    text::Text,
};

pub(crate) const ENDPOINTS: &[&dyn Describe] = &[&GET];

/// Tells callers who they are, and whether the node serves them.
pub const GET: Endpoint<(), (), CallerStatus> = Endpoint::new(Operation::GetStatus, |doc| {
    doc.summary("Get the caller's roles and rights, and whether the node is ready");
});

/// A caller, and whether the node serves it.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct CallerStatus {
    /// Whether the node can serve requests.
    pub ready: bool,
    /// Whether a shard with data lacks a leader that reaches a majority of its voters. A node that does not hold that
    /// shard is ready nevertheless.
    #[serde(default)]
    pub quorum_lost: bool,
    /// When the tenant was suspended, if it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub suspended_at: Option<Text<Timestamp>>,
    /// The tenant whose data the caller sees.
    pub tenant: String,
    /// Who the caller is.
    pub subject: String,
    /// Its roles, including those that give no right here.
    pub roles: Vec<String>,
    /// The rights of those roles.
    pub rights: Vec<String>,
    /// The roles that it may give a new token; none if it may create no token.
    #[serde(default)]
    pub grantable_roles: Vec<String>,
    /// When its token expires, if that is a stored one. A token that it creates must expire by then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Text<Timestamp>>,
}
