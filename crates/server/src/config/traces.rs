//! `[traces]`: trace export.

use std::{env, time::Duration};

use percent_encoding::percent_decode_str;
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};
use serde::{Deserialize, Serialize};

/// Default time limit for exporting a batch, including retries.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Trace export to an OTLP receiver over HTTP. Headers that the receiver requires, such as one with a token, go
/// into the environment variable `OTEL_EXPORTER_OTLP_HEADERS` (`name=value,...`).
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Traces {
    /// URL of the receiver without `/v1/traces`, such as `http://127.0.0.1:4318`. A query, such as a key, is kept
    /// after the path.
    pub otlp: String,
    /// Fraction of sessions that are traced, 0 to 1. Default: 1. Configure every node alike: the trace id decides,
    /// which follows from the session id unless the client sends one.
    #[serde(default = "default_share")]
    pub share: f64,
    /// Naming scheme for the spans of steps. Default: `orchestra`.
    #[serde(default)]
    pub span_names: SpanNames,
}

fn default_share() -> f64 {
    1.0
}

/// Naming scheme for the spans of steps.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SpanNames {
    /// `step NAME` and `task NAME`.
    #[default]
    Orchestra,
    /// `oao.step.NUMBER` and `oao.tool.NAME`.
    Oao,
}

impl Traces {
    /// URL that traces are posted to.
    ///
    /// # Errors
    ///
    /// The URL is invalid.
    pub(crate) fn endpoint(&self) -> Result<String, String> {
        let mut url = reqwest::Url::parse(&self.otlp).map_err(|error| error.to_string())?;
        let path = format!("{}/v1/traces", url.path().trim_end_matches('/'));
        url.set_path(&path);
        Ok(url.into())
    }

    /// Headers for the receiver, from the environment.
    pub(crate) fn headers() -> Result<HeaderMap, String> {
        Ok(setting("HEADERS", headers)?.unwrap_or_default())
    }

    /// Time limit for exporting a batch, including retries, from the environment.
    pub(crate) fn timeout() -> Result<Duration, String> {
        Ok(setting("TIMEOUT", milliseconds)?.unwrap_or(TIMEOUT))
    }

    pub(super) fn check(&self) -> Result<(), String> {
        if !self.otlp.starts_with("http://") && !self.otlp.starts_with("https://") {
            return Err(format!("traces.otlp: expected http:// or https://, found {:?}", self.otlp));
        }
        self.endpoint().map_err(|error| format!("traces.otlp: {error}"))?;
        if !(0.0..=1.0).contains(&self.share) {
            return Err(format!("traces.share: expected 0 to 1, found {}", self.share));
        }
        Self::headers()?;
        Self::timeout()?;
        Ok(())
    }
}

/// Reads one of OpenTelemetry's environment variables: the one for traces, or else the one for all signals. An empty
/// one counts as unset (<https://opentelemetry.io/docs/specs/otel/protocol/exporter/>).
fn setting<T>(name: &str, parse: fn(&str) -> Result<T, String>) -> Result<Option<T>, String> {
    let variables = ["TRACES_", ""].map(|signal| format!("OTEL_EXPORTER_OTLP_{signal}{name}"));
    let read = |variable: &String| {
        let text = env::var(variable).ok().filter(|text| !text.is_empty())?;
        Some(parse(&text).map_err(|error| format!("{variable}: {error}")))
    };
    variables.iter().find_map(read).transpose()
}

fn milliseconds(text: &str) -> Result<Duration, String> {
    let ms = text.parse::<u32>().ok().filter(|ms| *ms > 0);
    let ms = ms.ok_or_else(|| format!("expected a number of milliseconds above 0, found {text:?}"))?;
    Ok(Duration::from_millis(ms.into()))
}

/// Parses `name=value,...` with percent-encoded values. Errors do not quote the text, which may be a secret.
fn headers(list: &str) -> Result<HeaderMap, String> {
    let header = |pair: &str| {
        let (name, value) = pair.split_once('=')?;
        let mut value =
            HeaderValue::from_bytes(&percent_decode_str(value.trim()).collect::<Vec<_>>()).ok()?;
        value.set_sensitive(true);
        Some((name.trim().parse::<HeaderName>().ok()?, value))
    };
    let invalid =
        |number| format!("item {number} is not a header; expected name=value, with %2C for a comma");
    let pairs = (1..).zip(list.split(',')).filter(|(_, pair)| !pair.trim().is_empty());
    pairs.map(|(number, pair)| header(pair).ok_or_else(|| invalid(number))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Config;

    #[test]
    fn invalid_trace_receivers_are_rejected() {
        let refused = |text: &str| Config::parse(text).unwrap().check().unwrap_err().to_string();
        assert!(refused("[traces]\notlp = \"collector:4317\"").contains("http://"));
        assert!(refused("[traces]\notlp = \"http://c\"\nshare = 2").contains("0 to 1"));
        assert!(refused("[traces]\notlp = \"http://c:port\"").contains("invalid port"));
    }

    #[test]
    fn trace_path_is_inserted_before_the_query() {
        let endpoint = |otlp: &str| {
            let config = Config::parse(&format!("[traces]\notlp = \"{otlp}\"")).unwrap();
            config.traces.unwrap().endpoint().unwrap()
        };
        assert_eq!(endpoint("http://c:4318"), "http://c:4318/v1/traces");
        assert_eq!(endpoint("https://c/in/?key=k"), "https://c/in/v1/traces?key=k");
    }

    #[test]
    fn headers_are_percent_decoded() {
        let parsed = headers("Authorization=Basic%20a2V5==, x-team = a%2Cb,").unwrap();
        let parsed: Vec<_> =
            parsed.iter().map(|(name, value)| (name.as_str(), value.to_str().unwrap())).collect();
        assert_eq!(parsed, [("authorization", "Basic a2V5=="), ("x-team", "a,b")]);
        for invalid in ["a=b,secret", "a=b,Authorization: Basic secret==", "a=b,c=secret%0A"] {
            let error = headers(invalid).unwrap_err();
            assert!(error.starts_with("item 2 ") && !error.contains("secret"), "{error}");
        }
    }
}
