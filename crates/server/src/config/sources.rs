//! Combines the sources of a node's settings, and tells which of them counted.
//!
//! From the strongest: flags, our own variables, the file, the variables of similar systems, the tier, the defaults.

use std::env;

use serde_json::Value;

use super::{
    Config, Error, LogFormat, Origins,
    draft::Draft,
    variables::{self, Environment},
};

/// Our own environment variables, each with the setting or flag that it stands for.
pub(super) const VARIABLES: [(&str, &str); 23] = [
    ("ORCHESTRA_DATA_DIR", "`node.data_dir`"),
    ("ORCHESTRA_HTTP", "`node.http`"),
    ("ORCHESTRA_GRPC", "`node.grpc`"),
    ("ORCHESTRA_PEER", "`node.peer`"),
    ("ORCHESTRA_ADVERTISE", "`node.advertise`"),
    ("ORCHESTRA_NAME", "`node.name`"),
    ("ORCHESTRA_JOIN", "`node.join`, separated by commas"),
    ("ORCHESTRA_FOUND", "`node.found`"),
    ("ORCHESTRA_SIMULATED", "`simulated.enabled`"),
    ("ORCHESTRA_LOG", "`log.level`"),
    ("ORCHESTRA_LOG_FORMAT", "`log.format`"),
    ("ORCHESTRA_CONFIG", "the path of a node's configuration file"),
    ("ORCHESTRA_URL", "`--url` on the command line"),
    ("ORCHESTRA_TOKEN", "`--token` on the command line"),
    ("ORCHESTRA_TOKEN_FILE", "`--token-file` on the command line"),
    ("ORCHESTRA_CA", "`--ca` on the command line"),
    ("ORCHESTRA_CLIENT_CERT", "`--client-cert` on the command line"),
    ("ORCHESTRA_CLIENT_KEY", "`--client-key` on the command line"),
    ("ORCHESTRA_REGION", "`--region` on the command line"),
    ("ORCHESTRA_PARTNER_TOKEN", "the token of the clusters of a world; see `world.token_env`"),
    ("ORCHESTRA_PARTNER_TOKEN_FILE", "the path of a file with that token"),
    ("ORCHESTRA_WITNESS_TOKEN", "the token of the witness of a world; see `world.witness_token_env`"),
    ("ORCHESTRA_WITNESS_TOKEN_FILE", "the path of a file with that token"),
];

impl Config {
    /// Parses a file's text, and fills in what it leaves open from `environment` and the tier.
    pub(super) fn complete(text: &str, environment: &Environment) -> Result<Self, String> {
        // First by itself, so that errors have their positions in the text.
        let written: Self = toml::from_str(text).map_err(|error| error.to_string().trim_end().to_owned())?;
        let mut draft = Draft::new(text)?;
        environment.apply(&mut draft);
        written.with_draft(draft)
    }

    /// Replaces the settings as they were written by their draft, to which the tier is applied last.
    pub(super) fn with_draft(self, mut draft: Draft) -> Result<Self, String> {
        if let Some(tier) = self.tier {
            tier.apply(&mut draft);
        }
        let (config, origins): (Self, Origins) = draft.finish()?;
        // Without offers, the settings stay exactly as they were written, in the order of their keys too.
        let config = if origins.notes().is_empty() { self } else { config };
        Ok(Self { origins, ..config })
    }

    /// Applies our own variables, which win over the file.
    pub(super) fn apply_environment(&mut self) -> Result<(), Error> {
        fn parsed<T: std::str::FromStr>(
            variable: &'static str,
            expected: &'static str,
            slot: &mut T,
        ) -> Result<(), Error> {
            if let Ok(value) = env::var(variable) {
                *slot = value.parse().map_err(|_| Error::Variable { variable, value, expected })?;
            }
            Ok(())
        }
        if let Ok(value) = env::var("ORCHESTRA_DATA_DIR") {
            self.node.data_dir = value.into();
        }
        parsed("ORCHESTRA_HTTP", "an address such as 127.0.0.1:7100", &mut self.node.http)?;
        parsed("ORCHESTRA_GRPC", "an address such as 127.0.0.1:7101", &mut self.node.grpc)?;
        parsed("ORCHESTRA_PEER", "an address such as 127.0.0.1:7102", &mut self.node.peer)?;
        parsed("ORCHESTRA_ADVERTISE", "a host", &mut self.node.advertise)?;
        parsed("ORCHESTRA_NAME", "a name", &mut self.node.name)?;
        if let Ok(value) = env::var("ORCHESTRA_JOIN") {
            self.node.join = value.split(',').map(|seed| seed.trim().to_owned()).collect();
        }
        parsed("ORCHESTRA_FOUND", "true or false", &mut self.node.found)?;
        if env::var_os("ORCHESTRA_SIMULATED").is_some() {
            parsed("ORCHESTRA_SIMULATED", "true or false", self.simulated.enabled.insert(false))?;
        }
        if let Ok(value) = env::var("ORCHESTRA_LOG") {
            self.log.level = value;
        }
        if let Ok(value) = env::var("ORCHESTRA_LOG_FORMAT") {
            let variable = "ORCHESTRA_LOG_FORMAT";
            self.log.format = match value.as_str() {
                "text" => LogFormat::Text,
                "json" => LogFormat::Json,
                _ => return Err(Error::Variable { variable, value, expected: "text or json" }),
            };
        }
        for (variable, setting) in [
            ("ORCHESTRA_NAME", "node.name"),
            ("ORCHESTRA_LOG", "log.level"),
            ("ORCHESTRA_LOG_FORMAT", "log.format"),
        ] {
            if env::var(variable).is_ok() {
                self.origins.overrule(setting, variable);
            }
        }
        Ok(())
    }

    /// `ORCHESTRA_*` and `AGENTEXEC_*` variables that nothing reads, unless a configuration names them.
    #[must_use]
    pub fn unknown_variables() -> Vec<String> {
        let mut known = VARIABLES.map(|(name, _)| name).to_vec();
        known.push(super::ROUTER_KEY_VARIABLE);
        // Test hook of debug builds.
        known.extend(cfg!(debug_assertions).then_some("ORCHESTRA_TEST_POISON"));
        variables::unknown(&Environment::current(), &known)
    }

    /// Those of [`Config::unknown_variables`] that this configuration does not name either.
    #[must_use]
    pub fn unread_variables(&self) -> Vec<String> {
        let (named, mut unknown) = (self.secret_variables(), Self::unknown_variables());
        let read: Vec<String> = named.iter().flat_map(|name| secrets::variables(name)).collect();
        unknown.retain(|name| !read.iter().any(|used| name == used || *name == format!("{used}_FILE")));
        unknown
    }

    /// A sentence that names the variables of similar systems that are set but have no meaning here, if there are any.
    #[must_use]
    pub fn ignored_variables(&self) -> Option<String> {
        let groups =
            variables::ignored(&Environment::current(), &self.secret_variables(), !self.providers.is_empty());
        (!groups.is_empty()).then(|| format!("these variables have no effect: {}", groups.join("; ")))
    }

    /// The variables and references that settings ending in `_env` name, in alphabetical order.
    #[must_use]
    pub fn secret_variables(&self) -> Vec<String> {
        let mut names = Vec::new();
        collect_variables(&serde_json::to_value(self).unwrap_or_default(), &mut names);
        names.sort();
        names.dedup();
        names
    }

    /// Warnings about variables with values that cannot be used, and about a tier that cannot keep its promise.
    pub(super) fn source_warnings(&self) -> Vec<String> {
        let unprotected = self.tier.filter(|tier| tier.has_backups() && self.backup.is_none());
        let unprotected =
            unprotected.map(|tier| format!("tier {tier} expects backups: set `to` in [backup]"));
        self.origins.warnings().iter().cloned().chain(unprotected).collect()
    }

    /// Comments for the top of the printed configuration.
    pub(super) fn source_comments(&self) -> String {
        let lines = self.tier.map(super::Tier::requirements).into_iter().chain(self.origins.notes());
        let lines = lines.chain(self.source_warnings()).chain(self.ignored_variables());
        // A provider's name or a path may contain a line break, which would end the comment.
        lines.map(|line| format!("# {}\n", line.replace(char::is_control, " "))).collect()
    }
}

/// Whether a parameter of a URL, or a field of a provider's `body`, is named like a secret.
#[must_use]
pub fn is_secret_name(name: &str) -> bool {
    const ENDINGS: [&str; 9] =
        ["key", "token", "secret", "password", "authorization", "auth", "credential", "signature", "sig"];
    let name = name.to_ascii_lowercase();
    ENDINGS.iter().any(|ending| name.ends_with(ending)) && !name.ends_with("cache_key")
}

fn collect_variables(value: &Value, names: &mut Vec<String>) {
    match value {
        Value::Object(settings) => {
            for (key, value) in settings {
                match value {
                    Value::String(name) if key.ends_with("_env") => names.push(name.clone()),
                    // Not by its ending: the lists in an issuer's `roles` are named by that issuer.
                    Value::Array(list) if key == "other_keys_env" => {
                        names.extend(list.iter().filter_map(Value::as_str).map(str::to_owned));
                    }
                    // The names in a provider's `body`, `headers` and `models` are the vendor's, however they end.
                    Value::Object(provider) if provider.get("base_url").is_some_and(Value::is_string) => {
                        let models =
                            value["models"].as_object().into_iter().flat_map(|models| models.values());
                        let headers =
                            models.chain([value]).filter_map(|owner| owner["headers_env"].as_object());
                        let variables =
                            headers.flat_map(|headers| headers.values()).chain([&value["api_key_env"]]);
                        names.extend(variables.filter_map(Value::as_str).map(str::to_owned));
                    }
                    value => collect_variables(value, names),
                }
            }
        }
        Value::Array(items) => items.iter().for_each(|item| collect_variables(item, names)),
        _ => {}
    }
}
