//! Turns what a credential says into a principal.

use std::{collections::BTreeMap, sync::Arc};

use api::Right;

use crate::{Identity, Principal, Roles};

/// What the configuration adds to an identity.
#[derive(Debug, Clone, Default)]
pub struct Directory {
    /// What each role allows.
    pub roles: Roles,
    /// The numbers of the regions that a tenant is kept within, by tenant.
    pub regions: BTreeMap<String, Vec<u16>>,
}

impl Directory {
    /// The principal with this identity.
    #[must_use]
    pub fn principal(&self, identity: Identity) -> Arc<Principal> {
        let Identity { tenant, subject, credential, roles } = identity;
        let regions = self.regions.get(&tenant).cloned().unwrap_or_default();
        let grant = self.roles.grant(&roles);
        Arc::new(Principal { tenant, regions, subject, credential, roles, grant, scope: None })
    }

    /// Whether a role has a right that concerns all tenants.
    pub(crate) fn is_cluster_wide(&self, role: &str) -> bool {
        self.roles.grant(&[role.to_owned()]).rights().any(Right::is_cluster_wide)
    }
}
