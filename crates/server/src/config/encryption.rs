//! `[encryption]`: the master key of a node, and the rotation of its data keys.

use std::sync::Arc;

use keyring::{Master, Masters};
use serde::{Deserialize, Serialize};

use super::Config;

const ROTATE_EVERY_DEFAULT: &str = "30d";
const REWRITE_MIB_MAX: u64 = 100_000;
const RECIPIENTS_MAX: usize = 8;

/// Encryption of the data directory. Once a node has started with it, it cannot be turned off for that directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Encryption {
    /// The master key, which wraps the node's data keys: `file:PATH` for a file that `orchestra keys generate` has
    /// written, `vault:MOUNT/KEY` for a key of Vault's transit engine, or `kms:aws:KEY` for one of AWS KMS.
    pub master: String,
    /// Master keys that may still wrap the data keys. The node replaces them with `master` when it starts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_masters: Vec<String>,
    /// Up to 8 further master keys, each of which can decrypt the node's backups and archived sessions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recipients: Vec<String>,
    /// The age at which a data key is replaced, such as `7d`, or `off`. Default: `30d`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rotate_every: Option<String>,
    /// Maximum rate at which values are moved to a new data key, in MiB per second.
    #[serde(default = "default_rewrite_mib")]
    pub rewrite_mib_per_second: u64,
}

fn default_rewrite_mib() -> u64 {
    16
}

fn master(text: &str) -> Result<Arc<dyn Master>, String> {
    secrets::master(text).map_err(|error| error.to_string())
}

/// The master keys of a command line, each written like `encryption.master`. Nothing is read or asked yet.
///
/// # Errors
///
/// A text does not name a master key.
pub fn masters(texts: &[String]) -> Result<Masters, String> {
    texts.iter().map(|text| master(text)).collect::<Result<Vec<_>, _>>().map(Masters::new)
}

impl Config {
    /// The master keys of the node; none without `[encryption]`. Nothing is read or asked yet.
    ///
    /// # Errors
    ///
    /// A setting does not name a master key.
    pub fn masters(&self) -> Result<Masters, String> {
        let Some(encryption) = &self.encryption else { return Ok(Masters::default()) };
        let former = encryption.former_masters.iter().map(|text| ("former_masters", text));
        let masters = std::iter::once(("master", &encryption.master))
            .chain(former)
            .map(|(setting, text)| master(text).map_err(|error| format!("encryption.{setting}: {error}")));
        masters.collect::<Result<Vec<_>, _>>().map(Masters::new)
    }

    /// The further master keys of backups and the archive, each on its own.
    pub(crate) fn recipients(&self) -> Result<Vec<Masters>, String> {
        let Some(Encryption { recipients, .. }) = &self.encryption else { return Ok(Vec::new()) };
        if recipients.len() > RECIPIENTS_MAX {
            return Err(format!(
                "encryption.recipients: expected up to {RECIPIENTS_MAX}, found {}",
                recipients.len()
            ));
        }
        let parsed: Result<Vec<_>, _> = recipients.chunks(1).map(masters).collect();
        parsed.map_err(|error| format!("encryption.recipients: {error}"))
    }

    /// Checks `[encryption]`, and converts it.
    pub(crate) fn encryption_options(&self) -> Result<consensus::encryption::Options, String> {
        let Some(encryption) = &self.encryption else { return Ok(consensus::encryption::Options::off()) };
        self.recipients()?;
        let rate = encryption.rewrite_mib_per_second;
        if !(1..=REWRITE_MIB_MAX).contains(&rate) {
            return Err(format!(
                "encryption.rewrite_mib_per_second must be 1 to {REWRITE_MIB_MAX}; found {rate}"
            ));
        }
        let every = encryption.rotate_every.as_deref().unwrap_or(ROTATE_EVERY_DEFAULT);
        Ok(consensus::encryption::Options {
            masters: self.masters()?,
            rotate_every: service::upkeep::parse_interval("encryption.rotate_every", Some(every))?,
            rewrite_bytes_per_second: rate << 20,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn data_keys_last_30_days_and_wrong_settings_are_named() {
        let parse = |lines: &str| Config::parse(&format!("[encryption]\n{lines}")).unwrap();
        let options = parse("master = \"file:k\"").encryption_options().unwrap();
        assert_eq!(options.rotate_every, Some(Duration::from_secs(30 * 86_400)));
        for (lines, expected) in [
            ("master = \"c2VjcmV0\"", "encryption.master: "),
            ("master = \"file:k\"\nformer_masters = [\"file:\"]", "encryption.former_masters: "),
            ("master = \"file:k\"\nrecipients = [\"c2VjcmV0\"]", "encryption.recipients: "),
            ("master = \"file:k\"\nrotate_every = \"30\"", "encryption.rotate_every: expected"),
            ("master = \"file:k\"\nrewrite_mib_per_second = 0", "must be 1 to 100000; found 0"),
        ] {
            let error = parse(lines).check().unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains("c2VjcmV0"), "{error}");
        }
    }
}
