//! What a tenant may know about the node, and about its own rights.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    endpoint::{Describe, Endpoint},
    operations::Operation,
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
    /// The tenant whose data the caller sees.
    pub tenant: String,
    /// Who the caller is.
    pub subject: String,
    /// Its roles, including those that give no right here.
    pub roles: Vec<String>,
    /// The rights of those roles.
    pub rights: Vec<String>,
}
