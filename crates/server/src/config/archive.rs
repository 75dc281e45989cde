//! `[archive]`: where ended sessions go before they are removed.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use service::ArchiveMode;

/// The archive, which gets each ended session when its retention is over. Configure every node alike: the leader of a
/// shard archives its sessions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Archive {
    /// Destination: `s3://bucket/prefix`, or a directory that exists and that every node reaches under this path.
    /// Required unless `enabled` is false.
    pub to: String,
    /// Milliseconds from the start of one run to the start of the next, 10 to 600,000. Default: 10,000.
    pub every_ms: u64,
    /// `false` ends archiving, and removes the sessions that wait for it. Leaving `[archive]` out does not: a cluster
    /// that has archived then keeps its sessions. Default: true.
    pub enabled: bool,
}

impl Default for Archive {
    fn default() -> Self {
        Self { to: String::new(), every_ms: 10_000, enabled: true }
    }
}

impl Archive {
    pub(crate) fn mode(&self) -> ArchiveMode {
        if self.enabled {
            ArchiveMode::On { to: self.to.clone(), every: Duration::from_millis(self.every_ms) }
        } else {
            ArchiveMode::Off
        }
    }

    pub(super) fn check(&self) -> Result<(), String> {
        if !(10..=600_000).contains(&self.every_ms) {
            return Err(format!("archive.every_ms must be 10 to 600000; found {}", self.every_ms));
        }
        let is_valid = match self.to.split_once("://") {
            Some(("s3", rest)) => !rest.is_empty() && !rest.starts_with('/'),
            Some((scheme, rest)) => scheme == "file" && !rest.is_empty(),
            None => !self.to.is_empty() || !self.enabled,
        };
        if is_valid {
            return Ok(());
        }
        Err(format!("archive.to: expected a directory or s3://bucket/prefix, found {:?}", self.to))
    }
}

#[cfg(test)]
mod tests {
    use crate::config::Config;

    #[test]
    fn an_archive_needs_a_destination_unless_it_is_off() {
        let check = |text: &str| Config::parse(&format!("[archive]\n{text}")).unwrap().check();
        for right in ["to = '/archive'", "to = 's3://bucket'", "enabled = false"] {
            check(right).unwrap();
        }
        for wrong in ["", "to = 's3://'", "to = 'gs://bucket'", "to = 'a'\nevery_ms = 0"] {
            assert!(check(wrong).unwrap_err().to_string().contains("archive."), "{wrong}");
        }
    }
}
