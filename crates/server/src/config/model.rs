//! `[providers.NAME.models.NAME]`: settings of single models, and the headers of requests.

use std::collections::BTreeMap;

use providers::{Effort, Header, ModelSettings, PromptCache, Secret};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::sources::is_secret_name;

/// Settings of one model. They have precedence over those of its provider.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Model {
    /// How much it reasons, unless a step says so. Default: the vendor's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub effort: Option<Effort>,
    /// Further fields of every request for an answer. What a step sets has precedence.
    #[serde(skip_serializing_if = "Map::is_empty")]
    pub body: Map<String, Value>,
    /// Further headers of every request.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, String>,
    /// Further headers with secrets, each with the environment variable that has its value.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub headers_env: BTreeMap<String, String>,
    /// When the vendor is asked to cache prompts. Default: the provider's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prompt_cache: Option<PromptCache>,
    /// Whether it reads pictures. If not, requests with one go to the next model of the role. Default: true.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pictures: Option<bool>,
    /// Whether it reads PDFs. If not, requests with one go to the next model of the role. Default: true.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pdfs: Option<bool>,
}

impl Model {
    /// An error begins with the name of the setting.
    pub(super) fn check(&self) -> Result<(), String> {
        providers::check_body(&self.body)?;
        check_headers(&self.headers, &self.headers_env)
    }

    pub(super) fn settings(&self) -> ModelSettings {
        ModelSettings {
            effort: self.effort,
            body: self.body.clone(),
            headers: headers(&self.headers, &self.headers_env),
            prompt_cache: self.prompt_cache,
            refuses_pictures: self.pictures == Some(false),
            refuses_pdfs: self.pdfs == Some(false),
        }
    }
}

/// Checks `headers` and `headers_env`. An error begins with the name of the setting, and quotes no value.
pub(super) fn check_headers(
    texts: &BTreeMap<String, String>,
    variables: &BTreeMap<String, String>,
) -> Result<(), String> {
    for (name, text) in texts {
        providers::check_header(name, Some(text.as_str())).map_err(|error| format!("headers: {error}"))?;
        if is_secret_name(name) || name.eq_ignore_ascii_case("cookie") {
            return Err(format!(
                "headers: {name} is named like a secret; name its variable in headers_env instead"
            ));
        }
    }
    for (name, variable) in variables {
        providers::check_header(name, None).map_err(|error| format!("headers_env: {error}"))?;
        let is_name = variable.chars().all(|char| char.is_ascii_alphanumeric() || char == '_');
        if variable.is_empty() || !(is_name || secrets::is_reference(variable)) {
            return Err(format!("headers_env: expected the name of an environment variable for {name}"));
        }
    }
    let mut names: Vec<String> =
        texts.keys().chain(variables.keys()).map(|name| name.to_ascii_lowercase()).collect();
    names.sort_unstable();
    match names.windows(2).find(|pair| pair[0] == pair[1]) {
        Some(pair) => Err(format!("headers: {} is set twice; remove one", pair[0])),
        None => Ok(()),
    }
}

/// The headers of `headers` and `headers_env`.
pub(super) fn headers(
    texts: &BTreeMap<String, String>,
    variables: &BTreeMap<String, String>,
) -> BTreeMap<String, Header> {
    let texts = texts.iter().map(|(name, text)| (name.clone(), Header::Text(text.clone())));
    let secrets =
        variables.iter().map(|(name, variable)| (name.clone(), Header::Secret(Secret::from_env(variable))));
    texts.chain(secrets).collect()
}

#[cfg(test)]
mod tests {
    use crate::Config;

    fn config(lines: &str) -> Config {
        let provider =
            "[roles]\ndefault = ['p/m']\n[providers.p]\nwire = 'openai'\nbase_url = 'http://127.0.0.1:1/'";
        Config::parse(&format!("{provider}\n{lines}")).unwrap()
    }

    #[test]
    fn settings_of_models_that_cannot_work_are_refused() {
        for (lines, expected) in [
            ("models.m.body = {stream = false}", "providers.p.models.m.body.stream cannot be configured"),
            (
                "models.m.headers = {Content-Length = '1'}",
                "providers.p.models.m.headers: Content-Length cannot",
            ),
            ("headers = {'x team' = 'a'}", "providers.p.headers: expected the name of a header"),
            ("headers = {x-team = \"a\\nb\"}", "has a line break"),
            ("headers = {api-key = 'canary'}", "name its variable in headers_env"),
            ("headers_env = {api-key = 'sk-canary'}", "expected the name of an environment variable"),
            ("headers = {X-A = 'a'}\nheaders_env = {x-a = 'A'}", "x-a is set twice"),
            ("api_key_header = 'api-key'", "providers.p.api_key_header needs api_key_env"),
            ("models.m.prompt_cache = 'off'", "only for wire = \"anthropic\""),
        ] {
            let error = config(lines).check().unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains("canary"), "{error}");
        }
    }

    #[test]
    fn the_variables_of_headers_are_secrets_and_unused_models_are_named() {
        let config =
            config("headers_env = {a = 'A'}\nmodels.n = {headers_env = {b = 'B'}, body = {run_env = 'C'}}");
        config.check().unwrap();
        assert_eq!(config.secret_variables(), ["A", "B"]);
        assert!(
            config.warnings().iter().any(|warning| warning.starts_with("providers.p.models.n has no effect"))
        );
    }
}
