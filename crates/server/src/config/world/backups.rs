//! Where the backups of each region go.

use serde::Deserialize;

use crate::config::Backup;

/// `[regions.NAME.backup]`. What it leaves out is as in `[backup]`.
#[derive(Debug, Clone, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct RegionBackup {
    /// As for a node. The standbys have to reach it too, because whichever cluster owns the sessions backs them up.
    to: String,
    /// As for a node.
    every_minutes: Option<u64>,
    /// As for a node.
    keep: Option<usize>,
    /// As for a node.
    mib_per_second: Option<u64>,
    /// As for a node.
    verify_every: Option<String>,
    /// As for a node.
    signing_key_env: Option<String>,
}

impl RegionBackup {
    /// The settings for the nodes of the region, given those for the whole world.
    pub(super) fn over(&self, shared: Option<&Backup>) -> Backup {
        let own = self.clone();
        let shared = shared.cloned().unwrap_or_else(|| Backup::new(String::new()));
        Backup {
            to: own.to,
            every_minutes: own.every_minutes.or(shared.every_minutes),
            keep: own.keep.unwrap_or(shared.keep),
            mib_per_second: own.mib_per_second.unwrap_or(shared.mib_per_second),
            verify_every: own.verify_every.or(shared.verify_every),
            signing_key_env: own.signing_key_env.or(shared.signing_key_env),
        }
    }
}

/// Warns if a tenant's data gets into a store that regions outside its own use too. `stores` has the store of every
/// region, `usable` are the regions that hold the tenant's data, and `allowed` those that may.
pub(super) fn shared_store_warnings(
    tenant: &str,
    (usable, allowed): (&[&str], &[String]),
    stores: &[(&str, String)],
) -> Vec<String> {
    let warning = |(name, store): &(&str, String)| {
        let is_outside = |other: &str| allowed.iter().all(|region| region != other);
        let is_same = |other: &str| other.trim_end_matches('/') == store.trim_end_matches('/');
        let (other, _) = stores.iter().find(|(other, to)| is_outside(other) && is_same(to))?;
        Some(format!(
            "tenants.{tenant}: the backups of {name} go to the same store as those of {other}, where its data may \
             not be: set regions.{name}.backup.to"
        ))
    };
    stores.iter().filter(|(name, _)| usable.contains(name)).filter_map(warning).collect()
}
