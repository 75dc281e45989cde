//! The authenticated sender of a request, and its permissions.

use std::sync::Arc;

use api::{ApiError, Permission, Result, error};

/// The authenticated sender of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Principal {
    /// The tenant whose data it sees.
    pub tenant: String,
    /// Whether it may change and back up the cluster.
    pub admin: bool,
    /// Whether it may read metrics, which cover all tenants.
    pub metrics: bool,
    /// The numbers of the regions that may store the data of its tenant; empty for all.
    pub regions: Vec<u16>,
    /// Who it is: a person or a service. It stays the same when its credential is replaced.
    pub subject: Arc<str>,
    /// The id of the token or certificate that it presented, never the secret.
    pub credential: Arc<str>,
    /// The names of its roles.
    pub roles: Arc<[String]>,
}

impl Principal {
    /// Every client of a node without credentials: it is the tenant `default`, and may do everything.
    #[must_use]
    pub fn anybody() -> Self {
        Self {
            tenant: "default".to_owned(),
            admin: true,
            metrics: true,
            regions: Vec::new(),
            subject: "anonymous".into(),
            credential: "none".into(),
            roles: Arc::default(),
        }
    }

    /// Checks that the principal has a permission.
    ///
    /// # Errors
    ///
    /// It does not. The error says what kind of token would.
    pub fn require(&self, permission: Permission) -> Result<()> {
        let detail = match permission {
            Permission::Public | Permission::Tenant => return Ok(()),
            Permission::Metrics if self.admin || self.metrics => return Ok(()),
            Permission::Admin if self.admin => return Ok(()),
            Permission::Metrics => {
                "metrics cover all tenants: use a token with `metrics = true` in [[tokens]]"
            }
            Permission::Admin => {
                "this request concerns all tenants: use a token with `admin = true` in [[tokens]]"
            }
        };
        Err(ApiError::new(error::FORBIDDEN, detail))
    }

    /// Checks that the region with this number may store the data of its tenant.
    ///
    /// # Errors
    ///
    /// It may not. The error says which regions may.
    pub fn require_region(&self, region: u16) -> Result<()> {
        if self.regions.is_empty() || self.regions.contains(&region) {
            return Ok(());
        }
        let detail =
            format!("this is region {region}, and the tenant is kept within the regions {:?}", self.regions);
        Err(ApiError::new(error::WRONG_REGION, detail))
    }
}
