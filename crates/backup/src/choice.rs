//! Chooses the backup to restore or verify. Where a store leaves any doubt, nothing is chosen.

use crate::{Error, Manifest, Store};

/// Which backup is meant: the newest with these properties.
#[derive(Debug, Clone, Copy, Default)]
pub struct Choice<'a> {
    /// The id of the cluster that made it.
    pub cluster: Option<&'a str>,
    /// The name or the number of the region whose sessions it holds.
    pub region: Option<&'a str>,
}

impl Store {
    /// Manifest of the newest backup that fits a choice.
    ///
    /// # Errors
    ///
    /// There is no such backup, its manifest cannot be read, or several regions or clusters are possible.
    pub async fn choose(&self, choice: Choice<'_>) -> Result<Manifest, Error> {
        // The newest of each series.
        let mut candidates: Vec<Manifest> = Vec::new();
        for id in self.ids().await?.iter().rev() {
            let manifest = match self.manifest(id).await {
                Ok(manifest) => manifest,
                Err(Error::NoBackup(_)) => continue,
                // An older backup that cannot be restored must not be in the way of a sound one.
                Err(Error::Damaged { .. }) if !candidates.is_empty() => continue,
                Err(error) => return Err(error),
            };
            if choice.region.is_some_and(|region| !manifest.is_of_region(region)) {
                continue;
            }
            match choice.cluster {
                Some(cluster) if cluster == manifest.cluster => return Ok(manifest),
                None if candidates.iter().all(|known| known.series() != manifest.series()) => {
                    candidates.push(manifest);
                }
                _ => {}
            }
        }
        match &candidates[..] {
            [] => Err(Error::NoBackup(choice.describe())),
            [_] => Ok(candidates.remove(0)),
            [first, others @ ..] if others.iter().any(|other| other.region != first.region) => {
                Err(Error::SeveralRegions(candidates))
            }
            _ => Err(Error::SeveralClusters(candidates)),
        }
    }
}

impl Choice<'_> {
    /// Continues "there is no backup".
    fn describe(self) -> String {
        match (self.cluster, self.region) {
            (None, None) => "at all".to_owned(),
            (Some(cluster), None) => format!("of cluster {cluster}"),
            (None, Some(region)) => format!("of region {region}"),
            (Some(cluster), Some(region)) => format!("of cluster {cluster} and region {region}"),
        }
    }
}
