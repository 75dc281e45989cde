//! `[audit]`: the log of administrative actions and denials.

use std::{net::IpAddr, path::PathBuf, time::Duration};

use providers::{Redactor, Secret};
use serde::{Deserialize, Serialize};
use service::audit::{Keys, Options};
use telemetry::audit::{FileSink, HttpsSink, Sink};

const KEY_BYTES_MIN: usize = 32;

/// The audit log. Give every node of a cluster, and of its standbys, the same keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Audit {
    /// Environment variable with the key that chains new rows: at least 32 random characters.
    pub key_env: String,
    /// Environment variables with keys that only verify: former ones, and the next one during a rotation.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_keys_env: Vec<String>,
    /// Days that a row is kept, 1 to 36,500. Default: 400.
    #[serde(default = "default_retention_days")]
    pub retention_days: u64,
    /// Files to which this node copies all rows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<AuditFile>,
    /// A receiver to which the cluster posts all rows. Configure every node alike.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub https: Option<AuditHttps>,
}

/// Files with a line of JSON for each entry. The node never deletes them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct AuditFile {
    /// A directory that no other node writes to. It is created if it is missing.
    pub directory: PathBuf,
    /// A new file begins each day, and when one has reached this size in MiB, 1 to 10,240. Default: 100.
    #[serde(default = "default_file_mib")]
    pub file_mib: u64,
}

/// A receiver of `application/x-ndjson`, which gets each entry at least once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct AuditHttps {
    /// Its URL. `http://` is accepted only on loopback.
    pub url: String,
    /// Environment variable with a bearer token for it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token_env: Option<String>,
    /// PEM file with the authority of its certificate. Default: those of the system.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca: Option<PathBuf>,
}

fn default_retention_days() -> u64 {
    400
}

fn default_file_mib() -> u64 {
    100
}

impl Audit {
    pub(super) fn check(&self) -> Result<(), String> {
        if !(1..=36_500).contains(&self.retention_days) {
            return Err(format!("audit.retention_days must be 1 to 36500; found {}", self.retention_days));
        }
        if let Some(file) = &self.file {
            if file.directory.as_os_str().is_empty() {
                return Err("audit.file.directory: expected a path, found an empty text".to_owned());
            }
            if !(1..=10_240).contains(&file.file_mib) {
                return Err(format!("audit.file.file_mib must be 1 to 10240; found {}", file.file_mib));
            }
        }
        if self.https.as_ref().is_some_and(|https| !is_confidential(&https.url)) {
            return Err("audit.https.url: expected https://, or http:// with a loopback address".to_owned());
        }
        Ok(())
    }

    /// The variables with its keys, and with the token of its sink.
    pub(super) fn secret_variables(&self) -> impl Iterator<Item = &str> {
        let token = self.https.iter().filter_map(|https| https.token_env.as_ref());
        std::iter::once(&self.key_env).chain(&self.other_keys_env).chain(token).map(String::as_str)
    }

    /// Reads the keys, which `redactor` learns.
    pub(crate) fn options(&self, redactor: &Redactor) -> Result<Options, String> {
        let read = |setting: &str, variable: &str| -> Result<String, String> {
            let key =
                Secret::from_env(variable).read().map_err(|error| format!("audit.{setting}: {error}"))?;
            if key.len() < KEY_BYTES_MIN {
                return Err(format!(
                    "audit.{setting}: expected at least {KEY_BYTES_MIN} characters in {variable}, such as the output \
                     of `openssl rand -hex 32`"
                ));
            }
            redactor.learn(&key);
            Ok(key)
        };
        let current = read("key_env", &self.key_env)?;
        let others = self.other_keys_env.iter().map(|variable| read("other_keys_env", variable));
        Ok(Options {
            keys: Keys::new(&current, &others.collect::<Result<Vec<_>, _>>()?),
            retention: Duration::from_secs(self.retention_days * 86_400),
            awaits_sink: self.https.is_some(),
        })
    }

    pub(crate) fn sinks(&self, redactor: &Redactor) -> Result<Vec<Sink>, String> {
        let mut sinks = Vec::new();
        if let Some(file) = &self.file {
            sinks.push(Sink::File(FileSink::new(file.directory.clone(), file.file_mib << 20)));
        }
        if let Some(https) = &self.https {
            let read = |path: &PathBuf| {
                textfile::read(path).map_err(|error| format!("audit.https.ca: {}: {error}", path.display()))
            };
            let (ca, token) =
                (https.ca.as_ref().map(read).transpose()?, https.token_env.as_deref().map(Secret::from_env));
            let sink = HttpsSink::new(https.url.clone(), token, ca.as_deref(), redactor.clone());
            sinks.push(Sink::Https(sink.map_err(|error| format!("audit.https.{error}"))?));
        }
        Ok(sinks)
    }
}

fn is_confidential(url: &str) -> bool {
    let is_loopback = |host: &str| {
        host == "localhost"
            || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|host| host.is_loopback())
    };
    reqwest::Url::parse(url).is_ok_and(|url| {
        url.scheme() == "https" || url.scheme() == "http" && url.host_str().is_some_and(is_loopback)
    })
}

#[cfg(test)]
mod tests {
    use providers::Redactor;

    use crate::config::Config;

    #[test]
    fn wrong_settings_of_the_audit_log_are_named() {
        let parse = |text: &str| Config::parse(&format!("[audit]\nkey_env = 'NO_SUCH_KEY'\n{text}")).unwrap();
        for right in ["", "https.url = 'https://siem.example'", "https.url = 'http://[::1]:9'"] {
            parse(right).check().unwrap();
        }
        for (wrong, named) in [
            ("retention_days = 0", "audit.retention_days"),
            ("file.directory = ''", "audit.file.directory"),
            ("file = {directory = 'a', file_mib = 0}", "audit.file.file_mib"),
            ("https.url = 'http://siem.example'", "audit.https.url"),
        ] {
            assert!(parse(wrong).check().unwrap_err().to_string().contains(named), "{wrong}");
        }
        assert!(Config::parse("[audit]\n").unwrap_err().contains("key_env"));

        let redactor = Redactor::default();
        let audit = parse("https = {url = 'https://siem.example', ca = 'Cargo.toml'}").audit.unwrap();
        assert!(audit.options(&redactor).unwrap_err().starts_with("audit.key_env: "));
        assert_eq!(audit.sinks(&redactor).unwrap_err(), "audit.https.ca: expected certificates in PEM");
    }
}
