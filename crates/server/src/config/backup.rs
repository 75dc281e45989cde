//! `[backup]`: when backups are made, and where they go.

use std::time::Duration;

use providers::Secret;
use serde::{Deserialize, Serialize};

/// Scheduled backups. Configure every node alike: the leader of shard 0 makes them. In a world, only the cluster
/// that owns the sessions does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Backup {
    /// Destination: a directory that every node reaches under this path, or `s3://bucket/prefix`.
    pub to: String,
    /// Minutes from the start of one backup to the start of the next, 1 to 10,080. Default by support tier
    /// (`sla.tier`): 1440 (daily) for tiers 1 and 2, 60 for tier 3, 15 for tier 4. If the whole cluster is lost,
    /// everything acknowledged since the last backup is lost. A backup is overdue once the last one is twice this
    /// old.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub every_minutes: Option<u64>,
    /// Number of backups kept. Default: 48.
    #[serde(default = "default_keep")]
    pub keep: usize,
    /// Copy rate in MiB per second, 1 to 100,000. Default: 64. The limit leaves disk and network bandwidth for
    /// clients; a backup must still fit into `every_minutes`.
    #[serde(default = "default_mib_per_second")]
    pub mib_per_second: u64,
    /// Time between two verifications of the newest backup, such as `12h`, or `off`. Default: `7d`. The backup is read
    /// at `mib_per_second` into the data directory, whose disk must have room for twice its size.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verify_every: Option<String>,
    /// Environment variable with an Ed25519 private key in PEM, which signs the manifests. Default: they are unsigned.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub signing_key_env: Option<String>,
}

fn default_mib_per_second() -> u64 {
    64
}

impl Backup {
    /// The default settings for a destination.
    pub(super) fn new(to: String) -> Self {
        let (keep, mib_per_second) = (default_keep(), default_mib_per_second());
        Self { to, every_minutes: None, keep, mib_per_second, verify_every: None, signing_key_env: None }
    }

    /// Minutes from the start of one backup to the start of the next: as configured, or the default of the support
    /// tier.
    #[must_use]
    pub fn minutes(&self, tier: u8) -> u64 {
        self.every_minutes.unwrap_or(match tier {
            0..=2 => 1_440,
            3 => 60,
            _ => 15,
        })
    }

    pub(crate) fn options(&self, tier: u8) -> service::BackupOptions {
        let every = Duration::from_secs(60 * self.minutes(tier));
        service::BackupOptions {
            to: self.to.clone(),
            every,
            keep: self.keep,
            mib_per_second: self.mib_per_second,
            signing_key: self.signing_key_env.as_deref().map(Secret::from_env),
        }
    }

    /// The time between two verifications; `None` if they are off.
    pub(crate) fn verification_interval(&self) -> Result<Option<Duration>, String> {
        service::upkeep::parse_interval("backup.verify_every", self.verify_every.as_deref())
    }

    /// Checks that all values are within their bounds.
    pub(super) fn check(&self, tier: u8) -> Result<(), String> {
        if self.to.is_empty()
            || !(1..=10_080).contains(&self.minutes(tier))
            || !(1..=100_000).contains(&self.mib_per_second)
            || self.keep == 0
        {
            return Err(format!(
                "[backup] needs a destination `to`, `every_minutes` from 1 to 10080, `keep` of at least 1 \
                 and `mib_per_second` from 1 to 100000; found {self:?}"
            ));
        }
        self.verification_interval().map(drop)
    }
}

fn default_keep() -> usize {
    48
}

#[cfg(test)]
mod tests {
    use crate::config::Config;

    #[test]
    fn default_backup_interval_depends_on_the_tier() {
        let minutes = |text: &str| {
            let config = Config::parse(text).unwrap();
            config.backup.unwrap().minutes(config.sla.tier)
        };
        assert_eq!(minutes("[backup]\nto = \"b\"\n"), 60);
        for (tier, every) in [(1, 1_440), (2, 1_440), (3, 60), (4, 15)] {
            assert_eq!(minutes(&format!("[sla]\ntier = {tier}\n[backup]\nto = \"b\"\n")), every);
        }
        assert_eq!(minutes("[sla]\ntier = 4\n[backup]\nto = \"b\"\nevery_minutes = 7\n"), 7);
    }
}
