//! `[tenants.NAME]`: settings of a single tenant.

use serde::{Deserialize, Serialize};

use super::Config;

/// Settings of a tenant. The same in all clusters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Tenant {
    /// Numbers of the regions that may store its data. Nodes of all others refuse its requests, and routers avoid them.
    pub regions: Vec<u16>,
}

impl Tenant {
    pub(super) fn check(&self, name: &str, config: &Config) -> Result<(), String> {
        // A misspelt name would let the real tenant store its data anywhere.
        if !config.may_have_tenant(name) {
            return Err(format!("tenants.{name}: no entry of [[tokens]] or [auth] has this tenant"));
        }
        if self.regions.is_empty() {
            return Err(format!("tenants.{name}.regions: expected at least one region"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use crate::Config;

    #[test]
    fn a_tenant_needs_a_token_and_a_region() {
        let check = |table: &str| {
            let text = format!("[[tokens]]\ntenant = 'acme'\ntoken_env = 'T'\n{table}");
            Config::parse(&text).unwrap().check().map_err(|error| error.to_string())
        };
        assert_eq!(check("[tenants.acme]\nregions = [1]"), Ok(()));
        assert!(check("[tenants.acne]\nregions = [1]").unwrap_err().starts_with("tenants.acne: no entry"));
        assert!(check("[tenants.acme]\nregions = []").unwrap_err().contains("at least one region"));
    }
}
