//! `[sla]` and `[alerts]`: service level objectives, alert rules and their receivers.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use ids::TRACE_LABEL;
use machine::{ledger::LABELS_MAX, limits::NAME_BYTES_MAX};
use providers::{Redactor, Secret};
use serde::{Deserialize, Serialize};
use telemetry::alerts::{self, HeartbeatOptions, Notifier};

/// Service level objectives, in addition to the built-in ones or in place of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Sla {
    /// Support tier, 1 to 4. It determines the promised uptime. Default: 3.
    pub tier: u8,
    /// File of `[[objectives]]`. Each is added, or replaces the built-in objective of the same name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub objectives: Option<PathBuf>,
    /// Announced maintenance windows. Configure every node alike. A node that is down during one does not count
    /// against the objectives.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub maintenance: Vec<sla::maintenance::MaintenanceConfig>,
    /// The longest time in which a shard may commit nothing without that being an outage, in seconds, 1 to 3,600. The
    /// leader of each shard commits a tick twice as often. Configure every node alike. Default: 2.
    pub tick_seconds: u64,
    /// Up to 4 names of labels of sessions by which cost and service levels can be grouped, such as `team`. Each should
    /// have few values. A change applies to the sessions that start afterwards. Configure every node alike.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub labels: Vec<String>,
    /// Whether the time in which every node was down is left out of the uptime, as it is for `dev`.
    #[serde(skip)]
    pub ignores_outages: bool,
}

impl Default for Sla {
    fn default() -> Self {
        Self {
            tier: 3,
            objectives: None,
            maintenance: Vec::new(),
            tick_seconds: 2,
            labels: Vec::new(),
            ignores_outages: false,
        }
    }
}

impl Sla {
    pub(super) fn check(&self) -> Result<(), String> {
        if !(1..=3_600).contains(&self.tick_seconds) {
            return Err(format!("sla.tick_seconds must be 1 to 3600; found {}", self.tick_seconds));
        }
        if self.labels.len() > LABELS_MAX {
            return Err(format!("sla.labels takes at most {LABELS_MAX} names; found {}", self.labels.len()));
        }
        for (index, name) in self.labels.iter().enumerate() {
            // A query separates its groupings by commas.
            let has_separator = name.contains(|c: char| c == ',' || c.is_whitespace() || c.is_control());
            if name.is_empty() || name.len() > NAME_BYTES_MAX || has_separator {
                return Err(format!(
                    "sla.labels: expected a name of 1 to {NAME_BYTES_MAX} bytes without commas or spaces; found {name:?}"
                ));
            }
            if name == TRACE_LABEL {
                return Err(format!(
                    "sla.labels: {name:?} differs for every session; choose labels with few values"
                ));
            }
            if self.labels[..index].contains(name) {
                return Err(format!("sla.labels has {name:?} twice; name it once"));
            }
        }
        self.maintenance().map(drop).map_err(|error| error.to_string())
    }

    /// Parses the announced maintenance windows.
    ///
    /// # Errors
    ///
    /// An entry is invalid; the error names what was expected.
    pub fn maintenance(&self) -> Result<Vec<sla::Maintenance>, sla::Error> {
        self.maintenance.iter().map(sla::maintenance::MaintenanceConfig::parse).collect()
    }

    /// All objectives: the built-in ones that apply, as changed by the file.
    ///
    /// # Errors
    ///
    /// The tier is out of range, or the file cannot be read or parsed.
    pub fn objectives(&self, has_standbys: bool) -> Result<Vec<sla::Objective>, sla::Error> {
        if !(1..=4).contains(&self.tier) {
            return Err(sla::Error::Form(format!("tier {}: expected 1 to 4", self.tier)));
        }
        let mut all = sla::built_in(self.tier);
        all.retain(|objective| has_standbys || objective.indicator != sla::Indicator::RecoveryPoint);
        if let Some(path) = &self.objectives {
            for objective in sla::parse(&read(path)?)? {
                all.retain(|documented| documented.name != objective.name);
                all.push(objective);
            }
        }
        Ok(all)
    }
}

/// Alerting. Configure every node alike: the leader of shard 0 evaluates the rules.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Alerts {
    /// File of `[[alerts]]`. Each is added, or replaces the built-in rule of the same name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rules: Option<PathBuf>,
    /// Whether the built-in thresholds are checked. Default: true.
    pub documented: bool,
    /// Whether the burn rates of the error budgets are checked. Default: true.
    pub budgets: bool,
    /// Seconds between two evaluations, 1 to 300. Default: 15.
    pub every_seconds: u64,
    /// Where alerts are sent. Without a webhook they are only shown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub webhook: Option<Webhook>,
    /// Dead man's switch: a regular signal that alerting itself works.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub heartbeat: Option<Heartbeat>,
    /// Where alerts link to for their runbooks: the URL of a copy of `docs/runbooks/`, or of `/runbooks` behind a load
    /// balancer. Default: `/runbooks` on this node, at its advertised address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub runbooks_url: Option<String>,
    /// Further rules, written like those in the file `rules`. Each replaces any other rule of the same name.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub custom: Vec<sla::alert::RuleConfig>,
}

impl Default for Alerts {
    fn default() -> Self {
        Self {
            rules: None,
            documented: true,
            budgets: true,
            every_seconds: 15,
            webhook: None,
            heartbeat: None,
            runbooks_url: None,
            custom: Vec::new(),
        }
    }
}

/// Alert receiver: gets a `POST` of JSON in the format of Alertmanager's webhook, version 4, repeated until it
/// answers 2xx.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Webhook {
    /// URL, `http://` or `https://`. Required unless `url_env` is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// Environment variable with the URL, if any part of it is secret.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url_env: Option<String>,
    /// Environment variable with the secret that signs requests (Standard Webhooks: `webhook-id`,
    /// `webhook-timestamp`, `webhook-signature`). Without one, requests are not signed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_env: Option<String>,
}

/// A dead man's switch.
///
/// The node that evaluates alerts sends a `POST` of an empty JSON object for as long as it can record them. The
/// receiver should raise an alarm when these stop: then the cluster has no quorum, no disk, no network, or no
/// node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Heartbeat {
    /// URL, `http://` or `https://`. Required unless `url_env` is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// Environment variable with the URL, if any part of it is secret.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url_env: Option<String>,
    /// Seconds between two requests, 5 to 3,600. Default: 60.
    #[serde(default = "default_heartbeat_seconds")]
    pub every_seconds: u64,
}

fn default_heartbeat_seconds() -> u64 {
    60
}

impl Webhook {
    pub(crate) fn receiver(&self) -> Receiver<'_> {
        Receiver { table: "alerts.webhook", url: self.url.as_deref(), url_env: self.url_env.as_deref() }
    }
}

impl Heartbeat {
    pub(crate) fn receiver(&self) -> Receiver<'_> {
        Receiver { table: "alerts.heartbeat", url: self.url.as_deref(), url_env: self.url_env.as_deref() }
    }
}

/// The settings of a table that say where its requests go.
pub(crate) struct Receiver<'a> {
    table: &'static str,
    url: Option<&'a str>,
    url_env: Option<&'a str>,
}

impl Receiver<'_> {
    fn check(&self) -> Result<(), String> {
        let table = self.table;
        match (self.url, self.url_env) {
            (Some(url), None) if !is_http(url) => {
                Err(format!("{table}.url: expected http:// or https://, found {url:?}"))
            }
            (Some(_), None) | (None, Some(_)) => Ok(()),
            _ => Err(format!("[{table}] needs either url or url_env")),
        }
    }

    /// Reads the URL. One from a variable is a secret, so `redactor` learns it, and no error repeats it.
    pub(crate) fn url(&self, redactor: &Redactor) -> Result<String, String> {
        let table = self.table;
        let Some(variable) = self.url_env else { return Ok(self.url.unwrap_or_default().to_owned()) };
        let url = Secret::from_env(variable).read().map_err(|error| format!("{table}.url_env: {error}"))?;
        if !is_http(&url) {
            return Err(format!("{table}.url_env: expected a URL with http:// or https:// in {variable}"));
        }
        redactor.learn(&url);
        Ok(url)
    }
}

fn is_http(url: &str) -> bool {
    url.starts_with("http://") || url.starts_with("https://")
}

impl Alerts {
    pub(super) fn check(&self) -> Result<(), String> {
        if !(1..=300).contains(&self.every_seconds) {
            return Err(format!("alerts.every_seconds must be 1 to 300; found {}", self.every_seconds));
        }
        if let Some(heartbeat) = &self.heartbeat {
            heartbeat.receiver().check()?;
            let seconds = heartbeat.every_seconds;
            if !(5..=3_600).contains(&seconds) {
                return Err(format!("alerts.heartbeat.every_seconds must be 5 to 3600; found {seconds}"));
            }
        }
        if let Some(url) = &self.runbooks_url
            && !is_runbooks_url(url)
        {
            return Err(
                "alerts.runbooks_url: expected an http:// or https:// URL without a password, a query or a \
                        fragment, such as https://orchestra.example/runbooks"
                    .into(),
            );
        }
        for rule in &self.custom {
            rule.parse().map_err(|error| format!("alerts.custom: {error}"))?;
        }
        self.webhook.as_ref().map_or(Ok(()), |webhook| webhook.receiver().check())
    }

    /// How alerts are evaluated. `redactor` learns the URL of the heartbeat, if that is a secret.
    pub(crate) fn options(&self, redactor: &Redactor) -> Result<alerts::Options, String> {
        let heartbeat = match &self.heartbeat {
            Some(heartbeat) => Some(HeartbeatOptions {
                url: heartbeat.receiver().url(redactor)?,
                interval: Duration::from_secs(heartbeat.every_seconds),
            }),
            None => None,
        };
        Ok(alerts::Options { interval: Duration::from_secs(self.every_seconds), heartbeat })
    }

    /// The client of the webhook, if there is one. `redactor` learns its secret.
    pub(crate) fn notifier(&self, redactor: &Redactor) -> Result<Option<Notifier>, String> {
        let Some(webhook) = &self.webhook else { return Ok(None) };
        Notifier::new(&webhook.receiver().url(redactor)?, webhook.secret_env.as_deref(), redactor)
            .map(Some)
            .map_err(|error| format!("alerts.webhook: {error}"))
    }

    /// All alert rules: documented ones, burn rates, those of the file, and the custom ones.
    ///
    /// # Errors
    ///
    /// The file cannot be read or parsed.
    pub fn rules(&self, objectives: &[sla::Objective]) -> Result<Vec<sla::alert::Rule>, sla::Error> {
        let mut all = if self.documented { sla::alert::built_in() } else { Vec::new() };
        if self.budgets {
            all.extend(sla::alert::burn_rate_rules(objectives));
        }
        let mut own = match &self.rules {
            Some(path) => sla::alert::parse(&read(path)?)?,
            None => Vec::new(),
        };
        for rule in &self.custom {
            own.push(rule.parse()?);
        }
        for rule in own {
            all.retain(|known| known.name != rule.name);
            all.push(rule);
        }
        Ok(all)
    }
}

/// Every tenant sees the URL, and the name of a page is appended to it.
fn is_runbooks_url(text: &str) -> bool {
    reqwest::Url::parse(text).is_ok_and(|url| {
        let has_extras = url.password().is_some() || url.query().is_some() || url.fragment().is_some();
        matches!(url.scheme(), "http" | "https") && !has_extras
    })
}

impl super::Config {
    /// The URL below which the runbooks are, for a node that serves HTTP at this address.
    pub(crate) fn runbooks_url(&self, http: SocketAddr) -> String {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        match (&self.alerts.runbooks_url, self.node.advertise.as_str()) {
            (Some(url), _) => url.clone(),
            (None, "") => format!("{scheme}://{http}/runbooks"),
            (None, host) => format!("{scheme}://{host}:{}/runbooks", http.port()),
        }
    }
}

fn read(path: &Path) -> Result<String, sla::Error> {
    textfile::read_to_string(path).map_err(|error| sla::Error::Form(format!("{}: {error}", path.display())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Config;

    #[test]
    fn invalid_alert_settings_are_rejected() {
        let refused = |text: &str| Config::parse(text).unwrap().check().unwrap_err().to_string();
        assert!(refused("[alerts]\nevery_seconds = 0").contains("1 to 300"));
        assert!(refused("[[sla.maintenance]]\nreason = \"r\"").contains("from and until"));
        assert!(refused("[alerts.webhook]\nurl = \"pager\"").contains("http://"));
        assert!(refused("[alerts.heartbeat]\nevery_seconds = 9").contains("either url or url_env"));
        for url in ["wiki", "ftp://wiki", "https://wiki/?page=", "https://user:secret@wiki"] {
            assert!(refused(&format!("[alerts]\nrunbooks_url = {url:?}")).contains("runbooks_url"), "{url}");
        }
    }

    #[test]
    fn ticks_and_labels_are_checked() {
        let check = |text: &str| Config::parse(&format!("[sla]\n{text}")).unwrap().sla.check();
        assert_eq!(check("tick_seconds = 3600\nlabels = ['team', 'cost-center', 'a.b', 'c']"), Ok(()));
        for (text, expected) in [
            ("tick_seconds = 0", "1 to 3600"),
            ("tick_seconds = 3601", "1 to 3600"),
            ("labels = ['a', 'b', 'c', 'd', 'e']", "at most 4"),
            ("labels = ['']", "expected a name"),
            ("labels = ['a,b']", "without commas"),
            ("labels = ['a', 'a']", "twice"),
            (&format!("labels = ['{TRACE_LABEL}']"), "every session"),
        ] {
            assert!(check(text).unwrap_err().contains(expected), "{text}");
        }
    }

    #[test]
    fn runbooks_are_on_the_node_unless_the_configuration_names_a_place() {
        let url = |text: &str| Config::parse(text).unwrap().runbooks_url(([127, 0, 0, 1], 80).into());
        assert_eq!(url(""), "http://127.0.0.1:80/runbooks");
        let secured = "[node]\nadvertise = 'a.example'\n[tls]\ncert = 'c'\nkey = 'k'\nca = 'a'";
        assert_eq!(url(secured), "https://a.example:80/runbooks");
        assert_eq!(url("[alerts]\nrunbooks_url = 'https://wiki/pages'"), "https://wiki/pages");
    }

    #[test]
    fn errors_name_the_file_that_is_missing() {
        let sla = Sla { objectives: Some("/nowhere/objectives.toml".into()), ..Sla::default() };
        assert!(sla.objectives(false).unwrap_err().to_string().starts_with("/nowhere/objectives.toml: "));
        assert!(
            Sla { tier: 5, ..Sla::default() }.objectives(false).unwrap_err().to_string().contains("1 to 4")
        );
        let alerts = Alerts { rules: Some("/nowhere/alerts.toml".into()), ..Alerts::default() };
        assert!(alerts.rules(&[]).unwrap_err().to_string().starts_with("/nowhere/alerts.toml: "));
    }

    #[test]
    fn rules_can_be_written_in_the_configuration() {
        let config = |when: &str| {
            let rule = format!("name = 'queue depth'\nwhen = '{when}'\nseverity = 'warning'");
            Config::parse(&format!("[[alerts.custom]]\n{rule}")).unwrap()
        };
        let mut rules = config("queue_depth > 7").alerts.rules(&[]).unwrap();
        rules.retain(|rule| rule.name == "queue depth");
        assert_eq!((rules.len(), rules[0].text.as_str()), (1, "queue_depth > 7"));
        assert!(config("queue_depth").check().unwrap_err().to_string().contains("alerts.custom: "));
    }

    #[test]
    fn custom_rules_replace_documented_rules_of_the_same_name() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("alerts.toml");
        std::fs::write(
            &path,
            "[[alerts]]\nname = \"queue depth\"\nwhen = \"queue_depth > 7\"\nseverity = \"critical\"\n",
        )
        .unwrap();
        let documented = Alerts { budgets: false, ..Alerts::default() };
        let alerts = Alerts { rules: Some(path), ..documented.clone() };
        let rules = alerts.rules(&[]).unwrap();
        assert_eq!(rules.len(), documented.rules(&[]).unwrap().len());
        let queue: Vec<_> = rules.iter().filter(|rule| rule.name == "queue depth").collect();
        assert_eq!((queue.len(), queue[0].text.as_str()), (1, "queue_depth > 7"));
        assert!(Alerts { documented: false, ..documented }.rules(&[]).unwrap().is_empty());
    }
}
