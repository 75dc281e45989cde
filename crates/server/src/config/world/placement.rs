//! Decides where the standbys of a world run, and which regions a tenant can use.

use std::{collections::BTreeMap, net::IpAddr};

use super::file::{Region, Topology};
use crate::config::router::{check_home_and_keys, check_name};

/// Distance between the ports of the sessions of two regions.
pub(super) const PORTS_PER_REGION: u16 = 100;
/// The most clusters that can hold the same sessions.
const CLUSTERS_MAX: usize = 3;

impl Topology {
    /// Checks that all names and numbers are valid, and refer to something. The other methods rely on that.
    pub(super) fn check(&self) -> Result<(), String> {
        check_name(&self.world.name).map_err(|error| format!("world.name: {error}"))?;
        if self.regions.is_empty() {
            return Err("regions: expected at least one [regions.NAME]".into());
        }
        let port_max = u16::MAX - 2 * PORTS_PER_REGION;
        if !(1..=port_max).contains(&self.world.port) {
            return Err(format!("world.port: expected 1 to {port_max}, found {}", self.world.port));
        }
        let (mut numbers, mut hosts) = (BTreeMap::new(), BTreeMap::new());
        for (name, region) in &self.regions {
            check_name(name).map_err(|error| format!("regions: {error}"))?;
            self.check_region(name, region).map_err(|error| format!("regions.{name}.{error}"))?;
            if let Some(other) = numbers.insert(region.number, name) {
                return Err(format!("regions.{name}.number: {other} has {} too", region.number));
            }
            for host in &region.hosts {
                if let Some(other) = hosts.insert(host.to_ascii_lowercase(), name) {
                    return Err(format!("regions.{name}.hosts: {host} is a host of {other} too"));
                }
            }
        }
        if let Some(witness) = &self.witness {
            check_hosts(&witness.hosts).map_err(|error| format!("witness.hosts: {error}"))?;
        }
        for (name, tenant) in &self.tenants {
            self.check_known(&tenant.regions).map_err(|error| format!("tenants.{name}.regions: {error}"))?;
        }
        self.regions.keys().try_for_each(|name| self.check_protection(name))?;
        let is_closed = self.regions.iter().map(|(name, region)| (name.as_str(), region.closed)).collect();
        check_home_and_keys(&is_closed, self.home(), self.world.keys.as_deref())
            .map_err(|error| format!("world.{error}"))
    }

    fn check_region(&self, name: &str, region: &Region) -> Result<(), String> {
        let number_max = (u16::MAX - self.world.port) / PORTS_PER_REGION - 1;
        if !(1..=number_max).contains(&region.number) {
            let found = region.number;
            return Err(format!(
                "number: expected 1 to {number_max}, as ports follow from it; found {found}"
            ));
        }
        check_hosts(&region.hosts).map_err(|error| format!("hosts: {error}"))?;
        if let Some([latitude, longitude]) = region.coordinates
            && !((-90.0..=90.0).contains(&latitude) && (-180.0..=180.0).contains(&longitude))
        {
            return Err(format!(
                "coordinates: expected a latitude from -90 to 90 and a longitude from -180 to 180; found \
                 [{latitude}, {longitude}]"
            ));
        }
        let standbys = region.standbys.as_deref().unwrap_or_default();
        self.check_known(standbys).map_err(|error| format!("standbys: {error}"))?;
        if standbys.len() >= CLUSTERS_MAX || standbys.iter().any(|standby| standby == name) {
            return Err(format!(
                "standbys: expected up to two regions other than {name}, found {standbys:?}"
            ));
        }
        Ok(())
    }

    /// Refuses a region whose changes could not wait for a second one, unless the file accepts that.
    fn check_protection(&self, name: &str) -> Result<(), String> {
        let lack = if self.standbys(name).is_empty() {
            Some(("it has no standby", "name one in `standbys`"))
        } else if self.witness_hosts().is_empty() {
            Some(("there is no witness", "add a third region, or [witness] with hosts in three places"))
        } else {
            None
        };
        match (lack, self.regions[name].unprotected) {
            (Some((cause, remedy)), false) if self.regions.len() > 1 => Err(format!(
                "regions.{name}: {cause}, so its loss would lose acknowledged changes: {remedy}, or accept that \
                 with `unprotected = true`"
            )),
            (None, true) => Err(format!(
                "regions.{name}.unprotected: the region has a standby and a witness, so remove this; sessions that \
                 should not wait for another region can have `durability: local`"
            )),
            _ => Ok(()),
        }
    }

    fn check_known(&self, names: &[String]) -> Result<(), String> {
        if let Some(name) = names.iter().find(|name| !self.regions.contains_key(*name)) {
            let known: Vec<&str> = self.regions.keys().map(String::as_str).collect();
            return Err(format!("expected one of {}, found {name:?}", known.join(", ")));
        }
        check_distinct(names)
    }

    /// All regions, from the lowest number.
    pub(super) fn by_number(&self) -> Vec<(&str, &Region)> {
        let mut regions: Vec<_> = self.regions.iter().map(|(name, region)| (name.as_str(), region)).collect();
        regions.sort_by_key(|(_, region)| region.number);
        regions
    }

    /// The region that holds the schedules; `None` only if there is no region.
    pub(super) fn home(&self) -> Option<&str> {
        self.world.home.as_deref().or_else(|| self.by_number().first().map(|(name, _)| *name))
    }

    /// The regions that hold a copy of the sessions of a region.
    pub(super) fn standbys(&self, name: &str) -> Vec<&str> {
        let own = &self.regions[name];
        if let Some(named) = &own.standbys {
            return named.iter().map(String::as_str).collect();
        }
        // A region that is added with a higher number is no candidate, so that it changes no cluster.
        let mut candidates: Vec<(&str, &Region)> = (self.by_number().into_iter().enumerate())
            .filter(|(rank, (other, region))| {
                *other != name && (*rank < CLUSTERS_MAX || region.number < own.number)
            })
            .map(|(_, candidate)| candidate)
            .collect();
        let has_coordinates = candidates.iter().all(|(_, region)| region.coordinates.is_some());
        let distance = |other: &Region| match (own.coordinates, other.coordinates) {
            (Some(from), Some(to)) if has_coordinates => kilometres(from, to),
            _ => f64::from(own.number.abs_diff(other.number)),
        };
        // The sort is stable: of two regions at the same distance, that with the lower number comes first.
        candidates.sort_by(|(_, one), (_, other)| distance(one).total_cmp(&distance(other)));
        candidates.into_iter().take(CLUSTERS_MAX - 1).map(|(name, _)| name).collect()
    }

    /// The regions in which a cluster holds the sessions of a region: that one first, then its standbys.
    pub(super) fn locations<'a>(&'a self, name: &'a str) -> Vec<&'a str> {
        std::iter::once(name).chain(self.standbys(name)).collect()
    }

    /// The standbys of a region that are not among the allowed ones.
    pub(super) fn standbys_outside(&self, name: &str, allowed: &[String]) -> Vec<&str> {
        let mut standbys = self.standbys(name);
        standbys.retain(|standby| allowed.iter().all(|region| region != standby));
        standbys
    }

    /// The numbers of those allowed regions whose sessions are copied to no other.
    pub(super) fn usable_numbers(&self, allowed: &[String]) -> Result<Vec<u16>, String> {
        let Some(first) = allowed.first() else { return Err("expected at least one region".into()) };
        let usable = allowed.iter().filter(|name| self.standbys_outside(name, allowed).is_empty());
        let usable: Vec<&Region> = usable.map(|name| &self.regions[name]).collect();
        if usable.is_empty() {
            return Err(format!(
                "each of them has a standby elsewhere, such as {first} in {}: allow that too, or set \
                 regions.{first}.standbys to regions of this list",
                self.standbys_outside(first, allowed).join(" and ")
            ));
        }
        let mut numbers: Vec<u16> = usable.iter().map(|region| region.number).collect();
        numbers.sort_unstable();
        Ok(numbers)
    }

    /// What is valid, but gives less protection than it seems to.
    pub(super) fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        match self.witness_hosts().len() {
            0 if self.regions.len() > 1 => warnings.push(
                "there is no witness, so a standby takes over only on command: add [witness] with hosts in three places"
                    .to_owned(),
            ),
            1 | 2 => warnings.push(
                "witness.hosts: with fewer than three, the loss of one stops all regions that have standbys"
                    .to_owned(),
            ),
            _ => {}
        }
        for name in self.regions.keys().filter(|name| self.standbys(name).is_empty()) {
            warnings.push(format!("regions.{name} has no standby, so its sessions are lost with it"));
        }
        for (tenant, residency) in &self.tenants {
            for name in &residency.regions {
                let outside = self.standbys_outside(name, &residency.regions).join(" and ");
                if !outside.is_empty() {
                    warnings
                        .push(format!("tenants.{tenant} cannot use {name}, which is copied to {outside}"));
                }
            }
        }
        warnings
    }
}

fn check_hosts(hosts: &[String]) -> Result<(), String> {
    if hosts.is_empty() {
        return Err("expected at least one host".into());
    }
    let is_label = |label: &str| {
        !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    for host in hosts {
        let is_valid = match host.parse::<IpAddr>() {
            Ok(address) => !address.is_unspecified(),
            Err(_) => host.split('.').all(is_label),
        };
        if !is_valid {
            return Err(format!(
                "expected the DNS name or address of a machine, without a port; found {host:?}"
            ));
        }
    }
    check_distinct(hosts)
}

fn check_distinct(names: &[String]) -> Result<(), String> {
    match names.iter().enumerate().find(|(index, name)| names[..*index].contains(name)) {
        Some((_, name)) => Err(format!("{name} is listed twice")),
        None => Ok(()),
    }
}

/// The great-circle distance, by the haversine formula. It is rounded, so that all machines choose the same standbys
/// even if their sines differ in the last digit.
fn kilometres(from: [f64; 2], to: [f64; 2]) -> f64 {
    const EARTH_DIAMETER_KM: f64 = 12_742.0;
    let (from, to) = (from.map(f64::to_radians), to.map(f64::to_radians));
    let haversine = |angle: f64| (angle / 2.0).sin().powi(2);
    let sum = haversine(to[0] - from[0]) + from[0].cos() * to[0].cos() * haversine(to[1] - from[1]);
    (EARTH_DIAMETER_KM * sum.min(1.0).sqrt().asin()).round()
}
