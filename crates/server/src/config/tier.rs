//! `tier`: presets for four sizes of deployment.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::draft::Draft;

/// A support tier, 1 to 4: from one developer's machine to an enterprise.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "i64", into = "i64")]
pub struct Tier(u8);

/// What a tier stands for.
struct Preset {
    nodes: usize,
    memory_mib: u32,
    cpus: u32,
    /// Minutes between backups, and how many are kept.
    backups: Option<(u32, u32)>,
    log_days: u32,
    recovery_minutes: Option<u32>,
}

impl Tier {
    fn preset(self) -> Preset {
        let (nodes, memory_mib, cpus, backups, log_days, recovery_minutes) = match self.0 {
            1 => (1, 2_048, 2, None, 7, None),
            2 => (3, 8_192, 4, Some((1_440, 14)), 14, Some(240)),
            3 => (3, 16_384, 8, Some((60, 48)), 30, Some(60)),
            _ => (5, 16_384, 8, Some((15, 96)), 90, Some(15)),
        };
        Preset { nodes, memory_mib, cpus, backups, log_days, recovery_minutes }
    }

    /// The least number of nodes.
    #[must_use]
    pub fn nodes(self) -> usize {
        self.preset().nodes
    }

    /// Memory of each node, in MiB.
    #[must_use]
    pub fn memory_mib(self) -> u32 {
        self.preset().memory_mib
    }

    /// Processor cores of each node.
    #[must_use]
    pub fn cpus(self) -> u32 {
        self.preset().cpus
    }

    /// Whether it promises backups.
    #[must_use]
    pub fn has_backups(self) -> bool {
        self.preset().backups.is_some()
    }

    /// What the tier asks of the machines and their operator, which no setting can provide.
    pub(super) fn requirements(self) -> String {
        let Preset { nodes, memory_mib, cpus, recovery_minutes, .. } = self.preset();
        let nodes = if nodes == 1 { "1 node".to_owned() } else { format!("{nodes} or more nodes") };
        let recovery = recovery_minutes.map(|minutes| format!(", and a restore within {minutes} minutes"));
        let (gib, recovery) = (memory_mib / 1_024, recovery.unwrap_or_default());
        format!("tier {self} expects {nodes} with {gib} GiB and {cpus} cores{recovery}")
    }

    /// Fills in the settings that have no value yet.
    pub(super) fn apply(self, draft: &mut Draft) {
        let (preset, source) = (self.preset(), format!("tier {self}"));
        draft.offer(&source, &["sla", "tier"], i64::from(self.0));
        // A quarter is left for the sessions that run already, so that the kernel does not end the node.
        draft.offer(&source, &["capacity", "memory_mib"], i64::from(preset.memory_mib / 4 * 3));
        draft.offer(&source, &["node", "block_cache_mib"], i64::from(preset.memory_mib / 32));
        draft.offer(&source, &["log", "days_kept"], i64::from(preset.log_days));
        // Only the operator knows where backups go.
        if let Some((minutes, keep)) = preset.backups
            && draft.get(&["backup"]).is_some()
        {
            draft.offer(&source, &["backup", "every_minutes"], i64::from(minutes));
            draft.offer(&source, &["backup", "keep"], i64::from(keep));
        }
    }
}

impl TryFrom<i64> for Tier {
    type Error = String;

    fn try_from(number: i64) -> Result<Self, String> {
        match u8::try_from(number) {
            Ok(number @ 1..=4) => Ok(Self(number)),
            _ => Err(format!("expected a tier from 1 to 4, found {number}")),
        }
    }
}

impl From<Tier> for i64 {
    fn from(tier: Tier) -> Self {
        tier.0.into()
    }
}

impl fmt::Display for Tier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use crate::Config;

    #[test]
    fn a_tier_sets_what_the_file_leaves_open() {
        for (tier, nodes, minutes, memory_mib) in
            [(1, 1, 1_440, 1_536), (2, 3, 1_440, 6_144), (3, 3, 60, 12_288), (4, 5, 15, 12_288)]
        {
            let config = Config::parse(&format!("tier = {tier}\n[backup]\nto = 'b'")).unwrap();
            config.check().unwrap();
            assert_eq!((config.sla.tier, config.tier.unwrap().nodes()), (tier, nodes));
            assert_eq!(config.backup.unwrap().minutes(tier), minutes);
            assert_eq!(config.capacity.memory_mib.unwrap().get(), memory_mib);
        }
    }

    #[test]
    fn explicit_settings_win_over_the_tier_even_if_they_are_the_defaults() {
        let config = Config::parse("tier = 4\n[backup]\nto = 'b'\nkeep = 48\n[sla]\ntier = 3").unwrap();
        let printed = config.print();
        assert!(printed.contains("# backup.every_minutes is set by tier 4\n"), "{printed}");
        assert!(printed.contains("# backup.keep is set by the file, which wins over tier 4\n"), "{printed}");
        assert!(printed.contains("5 or more nodes") && printed.contains("within 15 minutes"), "{printed}");
        assert_eq!(Config::parse(&printed).unwrap().backup, config.backup);
        assert_eq!((config.sla.tier, config.backup.unwrap().keep), (3, 48));
    }

    #[test]
    fn a_wrong_tier_is_refused_and_missing_backups_are_pointed_out() {
        let error = Config::parse("\ntier = 5").unwrap_err();
        assert!(error.contains("line 2") && error.contains("from 1 to 4, found 5"), "{error}");
        let warns = |text: &str| Config::parse(text).unwrap().warnings().concat().contains("[backup]");
        assert_eq!([warns("tier = 1"), warns("tier = 2"), warns("")], [false, true, false]);
    }
}
