//! `[mesh]`: the regions of the node's world, and their witness.

use std::{collections::BTreeMap, path::PathBuf};

use ids::RegionId;
use mesh::{Layout, Routes};
use providers::Redactor;
use serde::{Deserialize, Serialize};

use super::dial::{Dialer, grpc_endpoint, read_token};

/// Number of regions that record where names live, unless `keys` lists them.
const DEFAULT_KEYS: usize = 3;

/// All regions, and their witness. With this table, they have the same tokens, workflows, tenants and limits, and names
/// live where they are first used. `orchestra up` derives it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Mesh {
    /// Name of the region that holds the schedules, as at the routers.
    pub home: String,
    /// Names of the regions that record where names live, as at the routers. Never change it. Default: the three with
    /// the lowest numbers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keys: Option<Vec<String>>,
    /// gRPC URLs of the nodes of the witness, the nearest first. It must serve no other world. Without it, each region
    /// keeps its own tokens, workflows, tenants and limits.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub witness: Vec<String>,
    /// As in `[partner]`, for all regions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token_env: Option<String>,
    /// As in `[partner]`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub witness_token_env: Option<String>,
    /// As in `[partner]`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca: Option<PathBuf>,
    /// The regions by name, with that of this node.
    pub regions: BTreeMap<String, MeshRegion>,
}

/// `[mesh.regions.NAME]`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct MeshRegion {
    /// The `node.region` of its nodes.
    pub number: u16,
    /// gRPC URLs of the nodes of all clusters that hold its sessions, those of the usual owner first.
    pub urls: Vec<String>,
}

impl Mesh {
    pub(super) fn check(&self, own: u16) -> Result<(), String> {
        let layout = self.layout()?;
        if layout.regions.len() < self.regions.len() {
            return Err("mesh.regions: expected a different number for each region".into());
        }
        if !layout.regions.contains_key(&RegionId(own)) {
            return Err(format!("mesh.regions: expected one with the number {own}, which is node.region"));
        }
        for (name, region) in &self.regions {
            let setting = format!("mesh.regions.{name}.urls");
            if region.urls.is_empty() {
                return Err(format!("{setting}: expected the gRPC URL of at least one node"));
            }
            region.urls.iter().try_for_each(|url| grpc_endpoint(&setting, url).map(drop))?;
        }
        self.witness.iter().try_for_each(|url| grpc_endpoint("mesh.witness", url).map(drop))
    }

    fn layout(&self) -> Result<Layout, String> {
        let number = |setting: &str, name: &String| {
            let unknown = || format!("mesh.{setting}: expected a name from mesh.regions, found {name:?}");
            self.regions.get(name).map(|region| RegionId(region.number)).ok_or_else(unknown)
        };
        let regions: BTreeMap<RegionId, String> =
            self.regions.iter().map(|(name, region)| (RegionId(region.number), name.clone())).collect();
        let mut keys: Vec<RegionId> = match &self.keys {
            Some(names) if names.is_empty() => return Err("mesh.keys: expected at least one region".into()),
            Some(names) => names.iter().map(|name| number("keys", name)).collect::<Result<_, _>>()?,
            None => regions.keys().copied().take(DEFAULT_KEYS).collect(),
        };
        keys.sort_unstable();
        Ok(Layout { regions, keys, home: number("home", &self.home)? })
    }

    /// How to connect to the regions and the witness.
    pub(crate) fn connect(&self, redactor: &Redactor) -> Result<Routes, String> {
        let dialer = Dialer::new("mesh", self.ca.as_deref())?;
        let dial = |setting: &str, urls: &[String]| {
            urls.iter()
                .map(|url| dialer.secure(grpc_endpoint(setting, url)?))
                .collect::<Result<Vec<_>, String>>()
        };
        let regions = self
            .regions
            .values()
            .map(|region| Ok((RegionId(region.number), dial("mesh.regions", &region.urls)?)));
        let token = read_token("mesh.token_env", self.token_env.as_ref(), redactor)?;
        let witness_token = read_token("mesh.witness_token_env", self.witness_token_env.as_ref(), redactor)?;
        Ok(Routes {
            layout: self.layout()?,
            regions: regions.collect::<Result<_, String>>()?,
            witness: dial("mesh.witness", &self.witness)?,
            witness_token: witness_token.or_else(|| token.clone()),
            token,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mesh(settings: &str, numbers: [u16; 4]) -> Mesh {
        let region =
            |(name, number)| format!("regions.{name} = {{number = {number}, urls = ['http://a:1']}}\n");
        let regions = ["eu", "us", "ap", "sa"].into_iter().zip(numbers).map(region).collect::<Vec<_>>();
        toml::from_str(&format!("{settings}\n{}", regions.concat())).unwrap()
    }

    #[test]
    fn a_fourth_region_moves_no_name() {
        let layout = mesh("home = 'us'", [1, 2, 3, 4]).layout().unwrap();
        assert_eq!((layout.keys, layout.home), ([1, 2, 3].map(RegionId).to_vec(), RegionId(2)));
    }

    #[test]
    fn mistakes_are_named() {
        for (settings, numbers, expected) in [
            ("home = 'uk'", [1, 2, 3, 4], "mesh.home: expected a name from mesh.regions, found \"uk\""),
            ("home = 'eu'\nkeys = []", [1, 2, 3, 4], "mesh.keys: expected at least one"),
            ("home = 'eu'", [1, 2, 3, 3], "mesh.regions: expected a different number"),
            ("home = 'eu'", [5, 2, 3, 4], "mesh.regions: expected one with the number 1"),
            ("home = 'eu'\nwitness = ['quic://a:1']", [1, 2, 3, 4], "mesh.witness: expected an http://"),
        ] {
            let error = mesh(settings, numbers).check(1).unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        }
    }
}
