//! `[access_roles.NAME]`: roles beside the built-in ones. `[roles]` has those of models.

use auth::Roles;
use serde::{Deserialize, Serialize};

use super::Config;

/// A set of rights that tokens can name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct AccessRole {
    /// Its rights, such as `sessions.read`. A role without any can still be asked for by an approval.
    pub rights: Vec<String>,
    /// The queues that `queues.work` may serve, and on which `sessions.start` may start a task without a workflow. A
    /// final `*` stands for any rest. Default: all for the first, and none for the second.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queues: Option<Vec<String>>,
}

impl Config {
    /// The built-in roles and the configured ones.
    pub(crate) fn access_roles(&self) -> Result<Roles, String> {
        let mut roles = Roles::default();
        for (name, role) in &self.access_roles {
            let defined = roles.define(name, &role.rights, role.queues.as_deref());
            defined.map_err(|error| format!("access_roles.{name}: {error}"))?;
        }
        Ok(roles)
    }
}
