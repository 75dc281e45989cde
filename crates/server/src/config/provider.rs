//! `[providers]` and `[prices]`: model providers, and what they cost.

use std::collections::BTreeMap;

use providers::{Azure, Bedrock, Billing, Cloud, PromptCache, PromptCacheTtl, Settings, Vertex};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::model::{Model, check_headers, headers};

/// A model provider.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Provider {
    /// Wire format of its API.
    pub wire: Wire,
    /// Base URL, to which the wire format appends its paths: `chat/completions`, `messages`, `models/` or
    /// `api/chat`. Its query is kept, and `{model}` in its path stands for the model's name. Required without
    /// `bedrock`, `vertex` or `azure`. Default: the cloud's.
    #[serde(default)]
    pub base_url: String,
    /// Makes it a provider at Amazon Bedrock. Without `api_key_env`, it uses AWS's credentials.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bedrock: Option<Bedrock>,
    /// Makes it a provider at Google's Vertex AI. Without `api_key_env`, it uses the application default credentials.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vertex: Option<Vertex>,
    /// Makes it a provider at Azure OpenAI or Microsoft Foundry. Without `api_key_env`, it uses Entra ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub azure: Option<Azure>,
    /// The vendor whose list prices apply to its models, such as `openai` for a proxy in front of OpenAI. A price in
    /// `[prices]` has precedence. Default: its cloud, or the vendor whose own address `base_url` is, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vendor: Option<String>,
    /// Environment variable with the API key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api_key_env: Option<String>,
    /// Header that has the API key as it is, such as `api-key`. Default: that of the cloud or the wire format.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api_key_header: Option<String>,
    /// Maximum concurrent calls. Default: 32.
    #[serde(default = "default_concurrency")]
    pub concurrency: usize,
    /// Connect timeout in milliseconds. Default: 5,000.
    #[serde(default = "default_connect")]
    pub connect_timeout_ms: u64,
    /// Milliseconds from the request to the first sign of life: a token of the answer or of reasoning, or a
    /// keep-alive. Default: 600,000.
    #[serde(default = "default_first_token")]
    pub first_token_timeout_ms: u64,
    /// Maximum milliseconds between two signs of life after the first. Default: 600,000.
    #[serde(default = "default_idle")]
    pub idle_timeout_ms: u64,
    /// Failed calls within `circuit_window_seconds` that open the circuit breaker, if a trivial request then fails
    /// too. Default: 5.
    #[serde(default = "default_circuit_failures")]
    pub circuit_failures: usize,
    /// Seconds over which `circuit_failures` are counted. Default: 60.
    #[serde(default = "default_circuit_seconds")]
    pub circuit_window_seconds: u64,
    /// Seconds for which an open circuit breaker refuses calls. Then a single probe call decides whether it
    /// closes. Steps with no other provider wait, which does not count as an attempt. Default: 60.
    #[serde(default = "default_circuit_seconds")]
    pub circuit_rest_seconds: u64,
    /// Whether its answers are simulated; every result is then marked as such. Default: false.
    #[serde(default)]
    pub simulated: bool,
    /// Further fields of every request for an answer, such as `top_p`. What a step sets has precedence. Fields that
    /// would replace the conversation or change how an answer is read, such as `stream`, are refused.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub body: Map<String, Value>,
    /// Further headers of every request.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, String>,
    /// Further headers with secrets, each with the environment variable that has its value.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub headers_env: BTreeMap<String, String>,
    /// With `wire = "anthropic"`, when the vendor is asked to cache prompts: for agents with tools or earlier answers,
    /// also for single calls, or never. Default: `auto`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prompt_cache: Option<PromptCache>,
    /// With `wire = "anthropic"`, how long the vendor keeps a prompt after its last use. Default: `5m`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prompt_cache_ttl: Option<PromptCacheTtl>,
    /// Settings of single models, by their names. They have precedence over those of the provider.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub models: BTreeMap<String, Model>,
}

impl Provider {
    /// The environment variables with its key and with the values of its headers.
    pub fn secret_variables(&self) -> impl Iterator<Item = &str> {
        let own = self.models.values().flat_map(|model| model.headers_env.values());
        self.api_key_env.iter().chain(self.headers_env.values()).chain(own).map(String::as_str)
    }

    fn clouds(&self) -> impl Iterator<Item = Cloud> {
        let (bedrock, vertex, azure) = (self.bedrock.clone(), self.vertex.clone(), self.azure.clone());
        [bedrock.map(Cloud::Bedrock), vertex.map(Cloud::Vertex), azure.map(Cloud::Azure)]
            .into_iter()
            .flatten()
    }

    /// The cloud that it is in, if any.
    pub(crate) fn cloud(&self) -> Option<Cloud> {
        self.clouds().next()
    }

    /// Its base URL, or else that of its cloud.
    pub(crate) fn url(&self) -> String {
        let cloud = self.cloud().filter(|_| self.base_url.is_empty());
        cloud.map_or_else(|| self.base_url.clone(), |cloud| cloud.base_url(self.wire.into()))
    }

    /// What its requests get besides the fields of `body`.
    pub(crate) fn settings(&self) -> Settings {
        Settings {
            key_header: self.api_key_header.clone(),
            headers: headers(&self.headers, &self.headers_env),
            prompt_cache: self.prompt_cache.unwrap_or_default(),
            prompt_cache_ttl: self.prompt_cache_ttl.unwrap_or_default(),
            models: self.models.iter().map(|(name, model)| (name.clone(), model.settings())).collect(),
        }
    }

    /// What decides the list prices of its models.
    pub(crate) fn billing(&self) -> Billing {
        if self.simulated {
            return Billing::default();
        }
        let vendor = self.vendor.clone().or_else(|| Some(self.cloud()?.vendor().to_owned()));
        Billing { vendor, base_url: self.url(), body: self.body.clone(), settings: self.settings() }
    }

    /// Checks where its requests go, and as whose. An error begins with the name of the setting.
    fn check_place(&self) -> Result<(), String> {
        let (has_url, has_key) = (!self.base_url.is_empty(), self.api_key_env.is_some());
        let clouds: Vec<Cloud> = self.clouds().collect();
        match clouds.as_slice() {
            [] if has_url => return Ok(()),
            [] => return Err("base_url is missing: set it, or one of bedrock, vertex and azure".to_owned()),
            [cloud] => cloud.check(self.wire.into(), has_url, has_key)?,
            _ => return Err("bedrock, vertex and azure exclude each other; keep one".to_owned()),
        }
        let own = self.models.values().flat_map(|model| model.headers_env.keys());
        if !has_key
            && self.headers_env.keys().chain(own).any(|name| name.eq_ignore_ascii_case("authorization"))
        {
            return Err("headers_env: authorization has the cloud's credentials; use api_key_env".to_owned());
        }
        Ok(())
    }

    /// Checks what it adds to requests. An error begins with the name of the setting.
    fn check_requests(&self) -> Result<(), String> {
        providers::check_body(&self.body)?;
        check_headers(&self.headers, &self.headers_env)?;
        if let Some(header) = &self.api_key_header {
            providers::check_header(header, None).map_err(|error| format!("api_key_header: {error}"))?;
            if self.api_key_env.is_none() {
                return Err("api_key_header needs api_key_env".to_owned());
            }
        }
        let sets_cache = self.prompt_cache.is_some()
            || self.prompt_cache_ttl.is_some()
            || self.models.values().any(|model| model.prompt_cache.is_some());
        if sets_cache && self.wire != Wire::Anthropic {
            return Err(
                "prompt_cache and prompt_cache_ttl are only for wire = \"anthropic\"; remove them".to_owned()
            );
        }
        self.models
            .iter()
            .try_for_each(|(name, model)| model.check().map_err(|error| format!("models.{name}.{error}")))
    }

    pub(super) fn check(&self, name: &str) -> Result<(), String> {
        if self.concurrency == 0 {
            return Err(format!("providers.{name}.concurrency must be at least 1"));
        }
        if self.circuit_failures == 0 || self.circuit_rest_seconds == 0 {
            let what = "circuit_failures and circuit_rest_seconds";
            return Err(format!("providers.{name}.{what} must be at least 1"));
        }
        if let Some(vendor) = &self.vendor {
            if self.simulated {
                return Err(format!(
                    "providers.{name}.vendor: a simulated provider has no list prices; remove it"
                ));
            }
            providers::check_vendor(vendor).map_err(|error| format!("providers.{name}.vendor: {error}"))?;
        }
        self.check_place()
            .and_then(|()| self.check_requests())
            .map_err(|error| format!("providers.{name}.{error}"))
    }
}

pub(crate) fn default_circuit_failures() -> usize {
    5
}

pub(crate) fn default_circuit_seconds() -> u64 {
    60
}

fn default_concurrency() -> usize {
    32
}

fn default_connect() -> u64 {
    5_000
}

/// Models may send nothing for minutes while they reason, before or after their first sign of life. The clients of
/// OpenAI and Anthropic wait this long.
const SILENCE_MS: u64 = 600_000;

fn default_first_token() -> u64 {
    SILENCE_MS
}

fn default_idle() -> u64 {
    SILENCE_MS
}

/// A wire format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Wire {
    /// OpenAI's chat completions, which most providers support.
    Openai,
    /// OpenAI's responses API.
    #[serde(rename = "openai-responses")]
    Responses,
    /// Anthropic's messages API.
    Anthropic,
    /// Google's Gemini API.
    Gemini,
    /// Ollama's native API.
    Ollama,
}

impl From<Wire> for providers::Wire {
    fn from(wire: Wire) -> Self {
        match wire {
            Wire::Openai => Self::OpenAi,
            Wire::Responses => Self::Responses,
            Wire::Anthropic => Self::Anthropic,
            Wire::Gemini => Self::Gemini,
            Wire::Ollama => Self::Ollama,
        }
    }
}

/// Price of a model's tokens.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Price {
    /// US dollars per million input tokens.
    pub input_usd: f64,
    /// US dollars per million input tokens read from the provider's cache. With `wire = "anthropic"` the default
    /// is a tenth of `input_usd`. Default: `input_usd`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cached_input_usd: Option<f64>,
    /// US dollars per million input tokens written to the provider's cache. With `wire = "anthropic"` the default
    /// is 1.25 times `input_usd`, or twice for a `prompt_cache_ttl` of an hour. Default: `input_usd`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cache_write_usd: Option<f64>,
    /// US dollars per million output tokens.
    pub output_usd: f64,
}

impl Price {
    pub(super) fn check(&self, name: &str) -> Result<(), String> {
        let cached = self.cached_input_usd.unwrap_or(self.input_usd);
        let written = self.cache_write_usd.unwrap_or(self.input_usd);
        if ![self.input_usd, cached, written, self.output_usd].iter().all(|usd| (0.0..1e6).contains(usd)) {
            return Err(format!("prices.{name}: expected US dollars between 0 and 1e6"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use crate::Config;

    fn config(lines: &str) -> Config {
        Config::parse(&format!("roles.default = ['p/m']\n[providers.p]\n{lines}")).unwrap()
    }

    #[test]
    fn a_cloud_gives_the_address_and_the_prices() {
        for (lines, url) in [
            ("", "https://aiplatform.googleapis.com/v1/"),
            ("base_url = 'http://gateway/v1/'", "http://gateway/v1/"),
        ] {
            let config = config(&format!("wire = 'gemini'\nvertex.project = 'acme'\n{lines}"));
            config.check().unwrap();
            let billing = config.providers["p"].billing();
            assert_eq!((billing.base_url.as_str(), billing.vendor.as_deref()), (url, Some("google")));
            assert_eq!(Config::parse(&config.print()).unwrap().providers, config.providers);
        }
    }

    #[test]
    fn settings_of_clouds_that_cannot_work_are_refused() {
        for (lines, expected) in [
            ("", "providers.p.base_url is missing"),
            ("bedrock.region = 'a'\nazure.resource = 'a'", "exclude each other"),
            ("bedrock.region = 'a.example/'", "providers.p.bedrock.region: expected a name"),
            ("bedrock.region = 'us-east1'", "region: expected a name such as us-east-1; found \"us-east1\""),
            ("bedrock = {region = 'a', profile = 'a'}\napi_key_env = 'A'", "profile has no effect"),
            (
                "vertex.project = 'a'",
                "providers.p.wire: expected one of anthropic, gemini, openai with vertex",
            ),
            ("azure = {}", "providers.p.azure.resource is missing"),
            ("azure.resource = 'a'\nbase_url = 'http://a/'", "resource has no effect"),
            ("azure.resource = 'a'\nheaders_env.Authorization = 'A'", "use api_key_env"),
        ] {
            let error =
                config(&format!("wire = 'openai-responses'\n{lines}")).check().unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
