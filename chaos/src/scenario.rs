//! Scenario definitions: `chaos/scenarios/*.toml`, or a user's file.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use serde::Deserialize;

use crate::cluster::{Fault, RedisKind};

/// Built-in scenarios by name.
const BUILT_IN: [(&str, &str); 13] = [
    ("all", include_str!("../scenarios/all.toml")),
    ("nodes", include_str!("../scenarios/nodes.toml")),
    ("network", include_str!("../scenarios/network.toml")),
    ("disks", include_str!("../scenarios/disks.toml")),
    ("clocks", include_str!("../scenarios/clocks.toml")),
    ("certificates", include_str!("../scenarios/certificates.toml")),
    ("locks", include_str!("../scenarios/locks.toml")),
    ("redis", include_str!("../scenarios/redis.toml")),
    ("redis-sentinel", include_str!("../scenarios/redis-sentinel.toml")),
    ("redis-cluster", include_str!("../scenarios/redis-cluster.toml")),
    ("regions", include_str!("../scenarios/regions.toml")),
    ("geo", include_str!("../scenarios/geo.toml")),
    ("upgrade", include_str!("../scenarios/upgrade.toml")),
];

/// A scenario.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    /// Its name.
    #[serde(skip)]
    pub name: String,
    /// Its purpose, in one sentence.
    pub about: String,
    /// The faults: each at least once, in this order, then random ones.
    pub faults: Vec<Fault>,
    /// Number of regions, for the faults that need them: 2 or 3.
    #[serde(default)]
    pub regions: usize,
    /// Pause between faults, in milliseconds: from, to.
    #[serde(default = "default_rest")]
    pub rest_ms: (u64, u64),
    /// Number of clients that append to registers and read them.
    #[serde(default = "default_register_clients")]
    pub register_clients: u64,
    /// Duration of slow worker tasks, in milliseconds: from, to. Tasks time out after 1,200 ms.
    #[serde(default = "default_slow_task")]
    pub slow_task_ms: (u64, u64),
    /// Number of clients that start sessions and wait for them to end.
    #[serde(default = "default_session_clients")]
    pub session_clients: u64,
    /// Whether further clients compete for locks, with tasks that wait for signals.
    #[serde(default)]
    pub locks: bool,
    /// How Redis is set up, if the faults need one.
    #[serde(default)]
    pub redis: RedisKind,
    /// Program of another release, for [`Fault::UpgradeRegion`].
    #[serde(skip)]
    pub other_release: Option<PathBuf>,
}

fn default_rest() -> (u64, u64) {
    (200, 1_000)
}

fn default_slow_task() -> (u64, u64) {
    (300, 900)
}

fn default_register_clients() -> u64 {
    16
}

fn default_session_clients() -> u64 {
    8
}

impl Scenario {
    /// A scenario with these faults, and the defaults of the built-in ones.
    #[must_use]
    pub fn of(name: &str, faults: Vec<Fault>) -> Self {
        Self {
            name: name.to_owned(),
            about: String::new(),
            regions: if faults.iter().any(|fault| fault.is_of_regions()) { 2 } else { 0 },
            faults,
            rest_ms: default_rest(),
            slow_task_ms: default_slow_task(),
            register_clients: default_register_clients(),
            session_clients: default_session_clients(),
            locks: false,
            redis: RedisKind::default(),
            other_release: None,
        }
    }

    /// Adds upgrades between this release and another one, which one region runs at a time.
    ///
    /// # Errors
    ///
    /// The scenario has no regions.
    pub fn with_release(mut self, other: PathBuf) -> anyhow::Result<Self> {
        anyhow::ensure!(self.regions > 0, "--other-release: the scenario {} has no regions", self.name);
        self.faults.push(Fault::UpgradeRegion);
        self.other_release = Some(other);
        Ok(self)
    }

    /// Loads a built-in scenario by name, or one from a file.
    ///
    /// # Errors
    ///
    /// The scenario does not exist or is invalid.
    pub fn load(source: &str) -> anyhow::Result<Self> {
        let built_in = BUILT_IN.iter().find(|(name, _)| *name == source);
        let (name, text) = match built_in {
            Some((name, text)) => ((*name).to_owned(), (*text).to_owned()),
            None => {
                let path = Path::new(source);
                let names: Vec<&str> = BUILT_IN.iter().map(|(name, _)| *name).collect();
                let text = std::fs::read_to_string(path)
                    .with_context(|| format!("{source} is neither a file nor one of {}", names.join(", ")))?;
                (path.file_stem().unwrap_or_default().to_string_lossy().into_owned(), text)
            }
        };
        let mut scenario: Self = toml::from_str(&text).with_context(|| format!("scenario {source}"))?;
        anyhow::ensure!(!scenario.faults.is_empty(), "scenario {source} has no faults: list at least one");
        for (name, (from, to)) in [("rest_ms", scenario.rest_ms), ("slow_task_ms", scenario.slow_task_ms)] {
            anyhow::ensure!(from < to, "scenario {source}: {name} must be [min, max], with min < max");
        }
        let needs_regions = scenario.faults.iter().filter(|fault| fault.is_of_regions()).count();
        let expected = if needs_regions > 0 { 2..=3 } else { 0..=0 };
        anyhow::ensure!(
            expected.contains(&scenario.regions) && [0, scenario.faults.len()].contains(&needs_regions),
            "scenario {source}: faults of regions need `regions = 2` or 3, and no other faults beside them"
        );
        scenario.name = name;
        Ok(scenario)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic fails the test")]

    use clap::ValueEnum as _;

    use super::*;

    #[test]
    fn built_in_scenarios_load_and_cover_every_fault() {
        for (name, _) in BUILT_IN {
            assert_eq!(Scenario::load(name).unwrap().name, name);
        }
        let mut all = Scenario::load("all").unwrap().faults;
        all.sort();
        let mut every = Fault::value_variants().to_vec();
        every.sort();
        // These two need their own clusters: mixed releases use the older feature level, and certificates are
        // issued for loopback only.
        every.retain(|fault| !matches!(fault, Fault::OtherRelease | Fault::CertificateExpired));
        every.retain(|fault| !fault.is_of_regions());
        assert_eq!(all, every);
        assert!(Scenario::load("certificates").unwrap().faults.contains(&Fault::CertificateExpired));
        assert!(Scenario::load("upgrade").unwrap().faults.contains(&Fault::OtherRelease));
        let error = format!("{:#}", Scenario::load("nonsense").unwrap_err());
        assert!(error.contains("neither a file nor one of all, nodes"), "{error}");
    }
}
