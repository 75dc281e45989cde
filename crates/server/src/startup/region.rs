//! Compares the region of a node's data with its configuration.

use std::collections::BTreeSet;

use ids::RegionId;
use service::Shards;
use storage::Directory;

use crate::{Config, error::StartError};

/// Checks the region of the data directory, or of a new one that is about to get the region `new`.
pub(super) fn check(config: &Config, new: RegionId) -> Result<(), StartError> {
    let (path, configured) = (&config.node.data_dir, config.node.region);
    let stored = Directory::identity_at(path).map_err(consensus::Error::from)?;
    let found = stored.map_or(new, |identity| identity.region).0;
    // The default says nothing: a node that joins, copies or was restored need not state its region.
    if configured == 0 || configured == found {
        return Ok(());
    }
    Err(StartError::OtherRegion { path: path.clone(), found, configured })
}

/// The tenants whose data the region of these shards may not store.
pub(super) fn excluded_tenants(config: &Config, shards: &Shards) -> BTreeSet<String> {
    let here = shards.node().identity().region.0;
    let excluded = config.tenants.iter().filter(|(_, tenant)| !tenant.regions.contains(&here));
    excluded.map(|(name, _)| name.clone()).collect()
}
