//! The settings that nodes need for imported workflows: models, and whatever a source says about its servers.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use workflow::yaml::Node;

use crate::{
    names::{compact, identifier},
    notes::Notes,
};

/// The name, wire format, base URL and variable with the key of the providers that need no URL.
const PROVIDERS: [(&str, &str, &str, Option<&str>); 5] = [
    ("openai", "openai-responses", "https://api.openai.com/v1/", Some("OPENAI_API_KEY")),
    ("anthropic", "anthropic", "https://api.anthropic.com/v1/", Some("ANTHROPIC_API_KEY")),
    ("google", "gemini", "https://generativelanguage.googleapis.com/v1beta/", Some("GOOGLE_API_KEY")),
    ("ollama", "ollama", "http://localhost:11434/", None),
    ("lm_studio", "openai", "http://localhost:1234/v1/", None),
];

/// Maximum length of an alert's name, in bytes. With a number appended, nodes can still store it.
const ALERT_NAME_BYTES_MAX: usize = 120;

/// The configuration of a node, which several imports may add to.
#[derive(Debug, Clone, Default)]
pub struct Settings {
    /// The `provider/model` to use instead of a source's model, by the name of that.
    pub models: BTreeMap<String, String>,
    values: Value,
}

impl Settings {
    /// The settings as TOML; `None` if there are none.
    #[must_use]
    pub fn to_toml(&self) -> Option<String> {
        self.values.as_object().and_then(|values| toml::to_string(values).ok())
    }

    /// The names in [`Self::models`] that no source has.
    #[must_use]
    pub fn unused_models(&self) -> Vec<&str> {
        let is_used = |link: &String| {
            let mut chains = self.values["roles"].as_object().into_iter().flat_map(|roles| roles.values());
            chains.any(|chain| chain.as_array().is_some_and(|chain| chain.iter().any(|known| known == link)))
        };
        self.models.iter().filter(|(_, link)| !is_used(link)).map(|(name, _)| name.as_str()).collect()
    }

    /// Sets `table.key` to what a value of the source says.
    pub(crate) fn carry(
        &mut self,
        notes: &mut Notes,
        node: &Node,
        key: &str,
        value: Option<impl Into<Value>>,
    ) {
        if let Some(value) = value {
            let slot = key.split('.').fold(&mut self.values, |table, key| &mut table[key]);
            let before = std::mem::replace(slot, value.into());
            if !before.is_null() && before != *slot {
                notes.lost(node, &format!("replaces {before}, as the settings have only one `{key}`"));
            }
            notes.setup(node, &format!("is `{key}` in the settings"));
        }
    }

    /// Adds an alert rule under the first name like `wanted` that is free, and returns that name.
    pub(crate) fn alert(&mut self, wanted: &str, mut rule: Value) -> String {
        let base = &wanted[..wanted.floor_char_boundary(ALERT_NAME_BYTES_MAX)];
        let mut rules = self.values["alerts"]["custom"].as_array().cloned().unwrap_or_default();
        let mut names = (1..=rules.len() + 1)
            .map(|number| if number == 1 { base.to_owned() } else { format!("{base} {number}") });
        let name = names.find(|name| rules.iter().all(|known| known["name"] != *name)).unwrap_or_default();
        rule["name"] = name.clone().into();
        rules.push(rule);
        self.values["alerts"]["custom"] = rules.into();
        name
    }

    /// Adds an entry to a table, under the first name like `wanted` that is free or has the same value.
    fn add(&mut self, table: &str, wanted: &str, value: Value) -> String {
        let (table, base) = (&mut self.values[table], identifier(wanted));
        let mut names =
            (1..).map(|number| if number == 1 { base.clone() } else { format!("{base}_{number}") });
        let name = names.find(|name| table.get(name).is_none_or(|known| *known == value)).unwrap_or_default();
        table[&name] = value;
        name
    }

    /// The `provider/model` for a model of a source; `None` if nothing says where it is.
    pub(crate) fn link(&mut self, provider: Option<&str>, model: &str, url: Option<&str>) -> Option<String> {
        if let Some(link) = self.models.get(model).cloned() {
            link.split_once('/').and_then(|(provider, _)| self.provider(provider, None));
            return Some(link);
        }
        Some(format!("{}/{model}", self.provider(provider?, url)?))
    }

    fn provider(&mut self, name: &str, url: Option<&str>) -> Option<String> {
        let name = name.trim().to_lowercase().replace("lmstudio", "lm_studio");
        let known = PROVIDERS.iter().find(|(known, ..)| *known == name);
        let (wire, key) = known.map_or(("openai", None), |(_, wire, _, key)| (*wire, *key));
        let (wire, base_url) = match url {
            None => (wire, known?.2.to_owned()),
            Some(url) => {
                let ends = ["/chat/completions", "/api/generate", "/api/chat", "/v1"];
                let root = ends.iter().fold(url.trim_end_matches('/'), |url, end| url.trim_end_matches(end));
                let (wire, has_path) = (wire.trim_end_matches("-responses"), root.matches('/').count() > 2);
                let has_version = wire != "ollama" && (!has_path || url.contains(&format!("{root}/v1")));
                (wire, format!("{root}/{}", if has_version { "v1/" } else { "" }))
            }
        };
        Some(self.add(
            "providers",
            &name,
            compact(json!({"wire": wire, "base_url": base_url, "api_key_env": key})),
        ))
    }

    /// A role with this fallback chain.
    pub(crate) fn role(&mut self, wanted: &str, links: Vec<String>) -> String {
        // For the agents that name no model.
        if self.values["roles"].get("default").is_none() {
            self.values["roles"]["default"] = json!(links);
        }
        self.add("roles", wanted, links.into())
    }

    /// The role for the model that a value of a source names. Without one, it is the role `default`.
    pub(crate) fn role_of(
        &mut self,
        notes: &mut Notes,
        model: &Node,
        at: (Option<&str>, Option<&str>),
    ) -> String {
        let Some(name) = model.text() else { return "default".to_owned() };
        let wanted = name.rsplit('/').next().unwrap_or(name);
        let Some(link) = self.link(at.0, name, at.1) else {
            let role = identifier(wanted);
            notes.setup(
                model,
                &format!("give the role `{role}` a model, or pass --map {name}=PROVIDER/MODEL"),
            );
            return role;
        };
        self.role(wanted, vec![link])
    }
}
