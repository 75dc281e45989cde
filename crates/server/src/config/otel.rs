//! Combines `[traces]` with OpenTelemetry's environment variables. Settings of the file win.
//!
//! - <https://opentelemetry.io/docs/specs/otel/configuration/sdk-environment-variables/>
//! - <https://opentelemetry.io/docs/specs/otel/protocol/exporter/>

use std::{collections::BTreeMap, time::Duration};

use percent_encoding::percent_decode_str;
use reqwest::{
    Url,
    header::{HeaderMap, HeaderName, HeaderValue},
};
use telemetry::traces::{ClientFlag, TraceExport, TraceProtocol};

use super::Traces;

/// Default time limit for exporting a batch, including retries.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The port that OTLP has registered for gRPC.
const GRPC_PORT: u16 = 4_317;
const HTTP_PORT: u16 = 4_318;
const HTTP_PATH: &str = "/v1/traces";

/// The `OTEL_*` variables that have not been read yet, and what the user has to know about the others.
#[derive(Debug, Default)]
pub(super) struct Variables {
    unread: BTreeMap<String, String>,
    warnings: Vec<String>,
}

impl Variables {
    pub(super) fn from_env() -> Self {
        let text = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
            Some((name.into_string().ok()?, value.to_string_lossy().into_owned()))
        };
        Self::new(std::env::vars_os().filter_map(text))
    }

    /// An empty variable counts as unset.
    fn new(variables: impl Iterator<Item = (String, String)>) -> Self {
        let variables = variables.map(|(name, value)| (name, value.trim().to_owned()));
        let unread = variables.filter(|(name, value)| name.starts_with("OTEL_") && !value.is_empty());
        Self { unread: unread.collect(), warnings: Vec::new() }
    }

    /// Returns how traces are exported, if at all, and a warning for every variable that is not followed.
    ///
    /// # Errors
    ///
    /// The file names a receiver, and traces cannot be sent there. Without that, a mistake is a warning: a platform may
    /// set the variables for all programs alike.
    pub(super) fn resolve(mut self, file: &Traces) -> Result<(Option<TraceExport>, Vec<String>), String> {
        let export = match self.export(file) {
            Ok(export) => export,
            Err(error) if !file.otlp.is_empty() => return Err(error),
            Err(error) => {
                self.warnings.push(format!("no traces are exported: {error}"));
                None
            }
        };
        if export.is_some() {
            self.warn_of_unread();
        }
        Ok((export, self.warnings))
    }

    fn export(&mut self, file: &Traces) -> Result<Option<TraceExport>, String> {
        let is_requested = self.unread.contains_key("OTEL_TRACES_EXPORTER");
        match self.switched_off_by() {
            Some(name) if !file.otlp.is_empty() => self.ignored(name, "traces.otlp"),
            Some(_) => return Ok(None),
            None => {}
        }
        let Some((url, protocol)) = self.receiver(file, is_requested)? else {
            let mut idle: Vec<&str> = self.unread.keys().map(String::as_str).collect();
            idle.extend((*file != Traces::default()).then_some("[traces]"));
            if !idle.is_empty() {
                let remedy = "set traces.otlp or OTEL_EXPORTER_OTLP_ENDPOINT";
                self.warnings.push(format!("no traces are exported despite {}: {remedy}", idle.join(", ")));
            }
            return Ok(None);
        };
        let (share, client_flag) = self.sampler(file.share);
        Ok(Some(TraceExport {
            url,
            protocol,
            headers: self.parsed("HEADERS", headers)?.unwrap_or_default(),
            timeout: self.parsed("TIMEOUT", milliseconds)?.unwrap_or(TIMEOUT),
            resource: self.resource(),
            share,
            client_flag,
            span_names: file.span_names,
            content: file.content,
        }))
    }

    /// The variable that turns the export off.
    fn switched_off_by(&mut self) -> Option<&'static str> {
        let (disabled, exporter) = ("OTEL_SDK_DISABLED", "OTEL_TRACES_EXPORTER");
        let is_disabled = self.unread.remove(disabled).is_some_and(|value| self.is_true(disabled, &value));
        let list = self.unread.remove(exporter).map_or_else(|| "otlp".to_owned(), |list| list.to_lowercase());
        let exporters: Vec<&str> = list.split(',').map(str::trim).collect();
        for other in exporters.iter().filter(|name| !["otlp", "none"].contains(name)) {
            self.warnings.push(format!("{exporter}: {other:?} is not supported; expected otlp or none"));
        }
        is_disabled.then_some(disabled).or_else(|| (!exporters.contains(&"otlp")).then_some(exporter))
    }

    /// The receiver. `is_requested` says that the usual one on this machine is meant if none is named.
    fn receiver(
        &mut self,
        file: &Traces,
        is_requested: bool,
    ) -> Result<Option<(Url, TraceProtocol)>, String> {
        let endpoint = self.of_exporter("ENDPOINT");
        if file.otlp.is_empty() && endpoint.is_none() && !is_requested {
            return Ok(None);
        }
        // A protocol that comes with another receiver says nothing about that of the file.
        let is_for_other = !file.otlp.is_empty() && endpoint.is_some();
        let protocol = self.protocol(file.protocol, is_for_other);
        let is_insecure =
            self.of_exporter("INSECURE").is_some_and(|(name, value)| self.is_true(&name, &value));
        let (name, text) = match endpoint {
            _ if !file.otlp.is_empty() => {
                endpoint.iter().for_each(|(name, _)| self.ignored(name, "traces.otlp"));
                ("traces.otlp".to_owned(), file.otlp.clone())
            }
            // Only gRPC has addresses without a scheme.
            Some((name, text)) if !text.contains("://") && is_grpc(protocol, text.ends_with(":4317")) => {
                (name, format!("{}://{text}", if is_insecure { "http" } else { "https" }))
            }
            Some(endpoint) => endpoint,
            None => {
                let port = if is_grpc(protocol, false) { GRPC_PORT } else { HTTP_PORT };
                ("OTEL_TRACES_EXPORTER".to_owned(), format!("http://localhost:{port}"))
            }
        };
        // Errors do not quote the URL, which may contain a key.
        if !text.starts_with("http://") && !text.starts_with("https://") {
            return Err(format!("{name}: expected a URL that begins with http:// or https://"));
        }
        let mut url = Url::parse(&text).map_err(|error| format!("{name}: {error}"))?;
        let base = url.path().trim_end_matches('/').to_owned();
        if is_grpc(protocol, url.port() == Some(GRPC_PORT) && base.is_empty()) {
            if !["", HTTP_PATH].contains(&base.as_str()) || url.query().is_some() {
                self.warnings.push(format!("{name}: gRPC has no use for the path and the query of the URL"));
            }
            return Ok(Some((url, TraceProtocol::Grpc)));
        }
        // The variable for traces is the whole URL.
        if name != "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT" {
            url.set_path(&format!("{}{HTTP_PATH}", base.strip_suffix(HTTP_PATH).unwrap_or(&base)));
        }
        Ok(Some((url, TraceProtocol::Http)))
    }

    fn protocol(&mut self, of_file: Option<TraceProtocol>, is_for_other: bool) -> Option<TraceProtocol> {
        let Some((name, value)) = self.of_exporter("PROTOCOL") else { return of_file };
        if of_file.is_some() || is_for_other {
            self.ignored(&name, if of_file.is_some() { "traces.protocol" } else { "traces.otlp" });
            return of_file;
        }
        match value.to_lowercase().as_str() {
            "grpc" => Some(TraceProtocol::Grpc),
            "http/protobuf" => Some(TraceProtocol::Http),
            _ => {
                self.warnings
                    .push(format!("{name}: {value:?} is not supported; expected http/protobuf or grpc"));
                None
            }
        }
    }

    fn sampler(&mut self, of_file: Option<f64>) -> (f64, ClientFlag) {
        let (name, argument) = ("OTEL_TRACES_SAMPLER", "OTEL_TRACES_SAMPLER_ARG");
        let default = (of_file.unwrap_or(1.0), ClientFlag::Required);
        let (sampler, ratio) = (self.unread.remove(name), self.unread.remove(argument));
        let Some(sampler) = sampler.map(|sampler| sampler.to_lowercase()) else {
            self.warnings.extend(ratio.map(|_| format!("{argument} is ignored, as {name} is not set")));
            return default;
        };
        if of_file.is_some() {
            self.ignored(name, "traces.share");
            return default;
        }
        let (root, client_flag) = match sampler.strip_prefix("parentbased_") {
            Some(root) => (root, ClientFlag::Decides),
            None => (sampler.as_str(), ClientFlag::Ignored),
        };
        let share = match (root, ratio) {
            ("always_on", _) | ("traceidratio", None) => 1.0,
            ("always_off", _) => 0.0,
            ("traceidratio", Some(ratio)) => {
                ratio.parse().ok().filter(|share| (0.0..=1.0).contains(share)).unwrap_or_else(|| {
                    self.warnings.push(format!("{argument}: expected 0 to 1, found {ratio:?}; using 1"));
                    1.0
                })
            }
            _ => {
                let expected = "always_on, always_off or traceidratio, with or without parentbased_";
                self.warnings.push(format!("{name}: {sampler:?} is not supported; expected {expected}"));
                return default;
            }
        };
        (share, client_flag)
    }

    fn resource(&mut self) -> Vec<(String, String)> {
        let name = "OTEL_RESOURCE_ATTRIBUTES";
        let list = self.unread.remove(name).unwrap_or_default();
        let decoded = |text: &str| percent_decode_str(text.trim()).decode_utf8_lossy().into_owned();
        let mut attributes = Vec::new();
        for (number, item) in items(&list) {
            match item.split_once('=').filter(|(key, _)| !key.trim().is_empty()) {
                Some((key, value)) => attributes.push((decoded(key), decoded(value))),
                None => self.warnings.push(format!("{name}: item {number} is ignored; expected name=value")),
            }
        }
        attributes.extend(self.unread.remove("OTEL_SERVICE_NAME").map(|name| ("service.name".into(), name)));
        attributes
    }

    /// Names the variables that are left, unless they ask for what happens anyway. Their values may be secrets.
    fn warn_of_unread(&mut self) {
        for (name, value) in std::mem::take(&mut self.unread) {
            let value = value.to_lowercase();
            let instead = match name.as_str() {
                "OTEL_METRICS_EXPORTER" | "OTEL_LOGS_EXPORTER" if value == "none" => continue,
                "OTEL_PROPAGATORS" if ["tracecontext", "tracecontext,baggage"].contains(&value.as_str()) => {
                    continue;
                }
                name if name.ends_with("_COMPRESSION") && value == "none" => continue,
                "OTEL_PROPAGATORS" => "; only `traceparent` is read and sent",
                name if name.contains("_METRIC") => "; metrics are served at /metrics",
                name if name.contains("_LOGS_") => "; log.url sends logs to a collector",
                name if name.ends_with("_COMPRESSION") => "; spans are sent uncompressed",
                name if name.ends_with("_CERTIFICATE") && !name.contains("_CLIENT_") => {
                    "; SSL_CERT_FILE names the authorities that are trusted"
                }
                _ => "",
            };
            self.warnings.push(format!("{name} is not supported{instead}"));
        }
    }

    /// Reads a setting of the exporter: the variable for traces, or else the one for all signals. Also its name.
    fn of_exporter(&mut self, setting: &str) -> Option<(String, String)> {
        let name = |signal| format!("OTEL_EXPORTER_OTLP_{signal}{setting}");
        let [for_traces, for_all] = ["TRACES_", ""].map(|signal| self.unread.remove_entry(&name(signal)));
        for_traces.or(for_all)
    }

    fn parsed<T>(
        &mut self,
        setting: &str,
        parse: fn(&str) -> Result<T, String>,
    ) -> Result<Option<T>, String> {
        let parse = |(name, text): (String, String)| parse(&text).map_err(|error| format!("{name}: {error}"));
        self.of_exporter(setting).map(parse).transpose()
    }

    fn is_true(&mut self, name: &str, value: &str) -> bool {
        let is_true = value.eq_ignore_ascii_case("true");
        if !is_true && !value.eq_ignore_ascii_case("false") {
            self.warnings.push(format!("{name}: expected true or false, found {value:?}; using false"));
        }
        is_true
    }

    fn ignored(&mut self, name: &str, setting: &str) {
        self.warnings.push(format!("{name} is ignored, as the configuration file sets {setting}"));
    }
}

/// Without a protocol, the port decides: the SDKs of several languages use gRPC by default, so their users name none.
fn is_grpc(protocol: Option<TraceProtocol>, has_grpc_port: bool) -> bool {
    protocol.map_or(has_grpc_port, |protocol| protocol == TraceProtocol::Grpc)
}

/// The items of a list that are not empty, with their numbers.
fn items(list: &str) -> impl Iterator<Item = (usize, &str)> {
    (1..).zip(list.split(',')).filter(|(_, item)| !item.trim().is_empty())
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
    items(list).map(|(number, pair)| header(pair).ok_or_else(|| invalid(number))).collect()
}

#[cfg(test)]
mod tests;
