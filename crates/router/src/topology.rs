//! Chooses among regions: the nearest one, and the home. Where nodes do not place names, also the region of a key.

use std::{sync::Arc, time::Duration};

use api::{ApiError, Operation, REGION_HEADER};
use axum::http::HeaderMap;
use ids::RegionId;
use sha2::{Digest as _, Sha256};

use crate::{node::Age, regions::Region};

/// By how much another region must be nearer than the router's own, so that noise moves no sessions.
const NEARER_MIN: Duration = Duration::from_millis(10);

/// All regions, and the settings that choose among them.
#[derive(Debug)]
pub(crate) struct Topology {
    /// Sorted by name.
    pub(crate) regions: Vec<Arc<Region>>,
    pub(crate) here: Arc<Region>,
    /// The home, if it is configured.
    pub(crate) home: Option<RegionId>,
    /// The regions that keys select, if they are configured.
    pub(crate) keys: Option<Vec<RegionId>>,
}

impl Topology {
    pub(crate) fn find(&self, name: &str) -> Option<&Arc<Region>> {
        self.regions.iter().find(|region| region.name == name)
    }

    pub(crate) fn region(&self, number: RegionId) -> Result<&Arc<Region>, ApiError> {
        let found = self.regions.iter().find(|region| region.number == number);
        found.ok_or_else(|| ApiError::not_found(format!("region {}", number.0)))
    }

    /// The region that a request names in its header.
    pub(crate) fn named(&self, headers: &HeaderMap) -> Result<Option<&Arc<Region>>, ApiError> {
        let Some(name) = headers.get(REGION_HEADER) else { return Ok(None) };
        let name = name.to_str().unwrap_or_default();
        let unknown = || ApiError::invalid(format!("{REGION_HEADER}: there is no region {name:?}"));
        self.find(name).map(Some).ok_or_else(unknown)
    }

    /// All nodes that answer, whatever their role, the nearest first.
    pub(crate) fn answering(&self) -> Vec<(&Region, usize)> {
        let mut answering = Vec::new();
        for region in &self.regions {
            let nodes = region.nodes().into_iter().enumerate().filter(|(_, node)| node.current().is_some());
            answering.extend(nodes.map(|(number, node)| (node.round_trip, &**region, number)));
        }
        answering.sort_by_key(|(round_trip, ..)| *round_trip);
        answering.into_iter().map(|(_, region, number)| (region, number)).collect()
    }

    /// Whether a region was founded after the first session of any region. Keys that it took would be found no more.
    pub(crate) fn is_added(&self, region: &Region) -> bool {
        let Age::Recorded { founded, .. } = region.age() else { return false };
        self.regions.iter().any(|other| match other.age() {
            Age::Old => true,
            Age::Recorded { first_start, .. } => {
                other.number != region.number && first_start.is_some_and(|first_start| first_start < founded)
            }
            Age::Unknown => false,
        })
    }

    pub(crate) fn takes_keys(&self, region: &Region) -> bool {
        self.keys.as_ref().map_or_else(|| !self.is_added(region), |keys| keys.contains(&region.number))
    }

    /// The regions with these numbers, or all if none of them has one.
    pub(crate) fn scope(&self, numbers: &[RegionId]) -> Scope<'_> {
        let mut regions: Vec<_> =
            self.regions.iter().filter(|region| numbers.contains(&region.number)).collect();
        if regions.is_empty() {
            regions.extend(&self.regions);
        }
        Scope { topology: self, regions }
    }
}

/// The regions that a tenant may use. There is at least one.
///
/// All routers choose the same home and the same region for a key, so a request can be repeated at any of them.
pub(crate) struct Scope<'a> {
    topology: &'a Topology,
    regions: Vec<&'a Arc<Region>>,
}

impl<'a> Scope<'a> {
    pub(crate) fn contains(&self, number: RegionId) -> bool {
        self.regions.iter().any(|region| region.number == number)
    }

    /// All of them: the home, and then the others by number.
    pub(crate) fn home_first(&self) -> Vec<&'a Arc<Region>> {
        let (mut regions, home) = (self.regions.clone(), self.home().number);
        regions.sort_by_key(|region| (region.number != home, region.number));
        regions
    }

    fn key_regions(&self) -> Vec<&'a Arc<Region>> {
        let regions = self.regions.iter().copied();
        let keyed: Vec<_> = regions.filter(|region| self.topology.takes_keys(region)).collect();
        if keyed.is_empty() { self.regions.clone() } else { keyed }
    }

    /// The region that holds schedules, and all other names unless nodes place them.
    pub(crate) fn home(&self) -> &'a Arc<Region> {
        let configured =
            self.regions.iter().copied().find(|region| Some(region.number) == self.topology.home);
        let first = || self.key_regions().into_iter().min_by_key(|region| region.number);
        configured.or_else(first).unwrap_or(self.regions[0])
    }

    /// The region of a key: the one with the highest hash, so that the removal of a region moves only its own keys
    /// (rendezvous hashing; Thaler and Ravishankar, 1998).
    pub(crate) fn region_of_key(&self, key: &[u8]) -> &'a Arc<Region> {
        let hash = |number: RegionId| {
            Sha256::new().chain_update(number.0.to_le_bytes()).chain_update(key).finalize()
        };
        self.key_regions().into_iter().max_by_key(|region| hash(region.number)).unwrap_or(self.regions[0])
    }

    /// The regions that take new sessions, the nearest first.
    pub(crate) fn by_distance(&self) -> Vec<&'a Arc<Region>> {
        let distance = |region: &'a Arc<Region>| {
            let is_own = region.number == self.topology.here.number;
            Some((region.round_trip()? + if is_own { Duration::ZERO } else { NEARER_MIN }, region))
        };
        let open = self.regions.iter().copied().filter(|region| !region.is_closed);
        let mut acting: Vec<_> = open.filter_map(distance).collect();
        acting.sort_by_key(|(distance, _)| *distance);
        acting.into_iter().map(|(_, region)| region).collect()
    }

    /// All regions that an operation may concern: those of [`Self::home_first`], and then the others if it only reads,
    /// stops or deletes what the tenant has left there.
    pub(crate) fn reach(&self, operation: Operation) -> Vec<&'a Arc<Region>> {
        let others = self.topology.regions.iter().filter(|region| !self.contains(region.number));
        self.home_first().into_iter().chain(others.filter(|_| operation.ignores_residency())).collect()
    }

    /// The nearest region that takes new sessions. If none does, the one to wait for.
    pub(crate) fn nearest(&self) -> &'a Arc<Region> {
        let here = &self.topology.here;
        let fallback = || if self.contains(here.number) && !here.is_closed { here } else { self.home() };
        self.by_distance().first().copied().unwrap_or_else(fallback)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{
        fixture::{node, topology},
        node::Node,
    };

    fn placed(topology: &Topology, numbers: &[RegionId]) -> Vec<u16> {
        let scope = topology.scope(numbers);
        (0..3_000).map(|key| scope.region_of_key(format!("key-{key}").as_bytes()).number.0).collect()
    }

    #[test]
    fn keys_select_regions_evenly_and_an_added_one_takes_none() {
        let aged = |founded: u64, first: Option<u64>| {
            vec![node(1, json!({"founded_us": founded, "first_start_us": first}))]
        };
        let three = || vec![aged(1, None), aged(2, Some(5)), aged(3, Some(9))];
        let before = placed(&topology(three()), &[]);
        for number in 1..=3 {
            let count = before.iter().filter(|region| **region == number).count();
            assert!((850..1_150).contains(&count), "{number}: {count}");
        }
        let mut four = topology([three(), vec![aged(6, Some(7))]].concat());
        assert_eq!(placed(&four, &[]), before);
        four.keys = Some(vec![RegionId(1), RegionId(2)]);
        let fewer = placed(&four, &[]);
        assert!(before.iter().zip(&fewer).all(|(before, now)| *before == 3 || before == now));
    }

    #[test]
    fn all_regions_of_an_earlier_release_keep_their_keys() {
        let (old, silent) = (|| vec![node(1, json!({}))], vec![Node::silent(String::new())]);
        let topology = topology(vec![vec![node(1, json!({"founded_us": 1}))], old(), old(), silent]);
        let takes_keys: Vec<_> = topology.regions.iter().map(|region| topology.takes_keys(region)).collect();
        assert_eq!(takes_keys, [false, true, true, true]);
        assert_eq!(topology.scope(&[]).home().name, "r2");
    }

    #[test]
    fn a_tenant_stays_within_its_regions() {
        let mut topology = topology(vec![vec![node(1, json!({}))]; 3]);
        topology.home = Some(RegionId(1));
        let permitted = [RegionId(2), RegionId(3)];
        assert!(!placed(&topology, &permitted).contains(&1));
        let scope = topology.scope(&permitted);
        assert_eq!((&*scope.home().name, &*scope.nearest().name), ("r2", "r2"));
    }

    #[test]
    fn the_nearest_region_is_measured_and_healthy() {
        let nearest = |round_trips: [Option<u64>; 3]| {
            let region = |ms: Option<u64>| {
                vec![ms.map_or_else(|| Node::silent(String::new()), |ms| node(ms, json!({})))]
            };
            topology(round_trips.map(region).into()).scope(&[]).nearest().number.0
        };
        assert_eq!(nearest([Some(5), Some(1), Some(80)]), 1, "noise");
        assert_eq!(nearest([Some(80), Some(90), Some(30)]), 3, "its own sessions are owned far away");
        assert_eq!(nearest([None, Some(90), Some(150)]), 2);
        assert_eq!(nearest([None; 3]), 1);
    }
}
