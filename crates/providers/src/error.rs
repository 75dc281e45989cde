//! Classifies the errors that vendors return.
//!
//! The class comes from the status, from headers and from codes in a structured body, in any of the shapes that
//! vendors and proxies use. It never comes from message text. Where vendors have no code for a cause, the text
//! only picks a more exact code of the same class, and clears the vendor of a fault that the request caused.

mod kind;
#[cfg(test)]
mod tests;

use std::{
    sync::LazyLock,
    time::{Duration, SystemTime},
};

use machine::FailureClass;
use memchr::memmem::Finder;
use reqwest::{StatusCode, header::HeaderMap};
use serde_json::Value;

use self::kind::Kind;
use crate::{CallError, surrogates};

/// How many levels of nested errors are read. Proxies wrap the errors they receive.
const DEPTH_MAX: usize = 4;
/// Fields in which vendors name an error, the most specific first.
const NAMES: [&str; 7] = ["code", "type", "status", "error_code", "reason", "errorCode", "__type"];
/// Fields with a human-readable message.
const TEXTS: [&str; 8] =
    ["message", "Message", "msg", "error_msg", "status_msg", "detail", "error_description", "title"];

/// An error as a vendor reports it in a body.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct VendorError {
    /// The HTTP status given in the body.
    status: Option<u16>,
    /// Names of the error, the most specific first, reduced to lower-case letters and digits.
    names: Vec<String>,
    message: String,
    /// What the model wrote, if the vendor could not read it.
    generation: Option<String>,
    retry_after: Option<Duration>,
}

impl VendorError {
    fn kind(&self, status: Option<u16>) -> Option<Kind> {
        let by = |of: fn(&str) -> Option<Kind>| self.names.iter().find_map(|name| of(name));
        by(Kind::exact)
            // Gateways call their rules for keys and rates policies, too.
            .filter(|kind| *kind != Kind::Withheld || !matches!(status, Some(401 | 429)))
            .or_else(|| status.and_then(Kind::of_status))
            .or_else(|| by(Kind::general))
            .or_else(|| self.status.and_then(Kind::of_status))
    }

    /// The error of an answer that had already begun, or of a body that came with status 200.
    ///
    /// The vendor had accepted the request, so the error is transient unless it says otherwise.
    pub(crate) fn during_answer(self) -> CallError {
        let is_refusal = self.status.is_some_and(|status| (400..500).contains(&status));
        let fallback = if is_refusal { Kind::Refused } else { Kind::Unavailable };
        let kind = self.kind(None).unwrap_or(fallback);
        let message = self.message.clone();
        self.into_error(kind, message)
    }

    fn into_error(self, kind: Kind, message: String) -> CallError {
        let mut error = CallError { retry_after: self.retry_after, ..kind.error(message) };
        if self.generation.is_some() {
            error.details.get_or_insert_default().answer = self.generation;
        }
        error
    }
}

/// Reads the error from a field for errors; `None` if the value stands for no error.
pub(crate) fn reported(value: &Value) -> Option<VendorError> {
    let mut found = VendorError::default();
    read(value, &mut found, DEPTH_MAX).then_some(found)
}

/// Whether [`in_body`] may find an error in this JSON. This takes a fraction of the time that parsing does.
pub(crate) fn may_be_in(json: &str) -> bool {
    // The last one is for names and values whose letters are escaped.
    static MARKS: LazyLock<[Finder<'static>; 5]> =
        LazyLock::new(|| ["error", "detail\"", "code\"", "base_resp", "\\u00"].map(Finder::new));
    MARKS.iter().any(|mark| mark.find(json.as_bytes()).is_some())
}

/// Finds the error in a body: in the field that most vendors use, or the body itself if it is marked as an error.
/// [`may_be_in`] has to know each field that this looks for.
pub(crate) fn in_body(body: &Value) -> Option<VendorError> {
    if let Some(found) = body.get("error").and_then(reported) {
        return Some(found);
    }
    if let Some(found) = body.as_array().and_then(|items| in_body(items.first()?)) {
        return Some(found);
    }
    if let Some(found) = body.get("errors").and_then(reported) {
        return Some(found);
    }
    let is = |field: &str| body.get(field).and_then(Value::as_str) == Some("error");
    let of_status =
        body.get("base_resp").filter(|of| of["status_code"].as_i64().is_some_and(|code| code != 0));
    let says_why =
        body.get("detail").is_some() || (body.get("code").is_some() && body.get("message").is_some());
    if is("type") || is("object") || says_why { reported(body) } else { of_status.and_then(reported) }
}

/// Reads an error and those it wraps. Returns whether there is one.
fn read(value: &Value, found: &mut VendorError, depth: usize) -> bool {
    match value {
        Value::Null | Value::Bool(false) => false,
        Value::String(text) if text.trim().is_empty() => false,
        Value::Object(fields) if fields.is_empty() => false,
        Value::Array(items) => items.first().is_some_and(|first| read(first, found, depth)),
        Value::Object(fields) => {
            if let Some(inner) = fields.get("error").filter(|_| depth > 0) {
                read(inner, found, depth - 1);
            }
            // Google gives the reason in the details, OpenRouter in the metadata, and Azure in an inner error.
            let reasons = value["details"].as_array().into_iter().flatten().map(|detail| &detail["reason"]);
            for name in NAMES.iter().map(|name| &value[*name]).chain(reasons).chain([
                &value["metadata"]["error_type"],
                &value["innererror"]["code"],
                &value["inner_error"]["code"],
            ]) {
                found.status = found.status.or_else(|| status_in(name));
                let name = name.as_str().map(normalize).or_else(|| Some(name.as_u64()?.to_string()));
                found.names.extend(name.filter(|name| !name.is_empty() && name != "error"));
            }
            found.names.extend(value["status_code"].as_u64().map(|code| format!("status{code}")));
            // All that tells OpenRouter's moderation from a wrong key.
            found.names.extend(value["metadata"].get("flagged_input").map(|_| "flagged".to_owned()));
            if let Some(generation) = value["failed_generation"].as_str() {
                found.generation = Some(generation.to_owned());
            }
            found.status = found.status.or_else(|| fields.get("status_code").and_then(status_in));
            found.retry_after = found.retry_after.or_else(|| retry_delay(fields.get("details")?));
            if found.message.is_empty() {
                let text = TEXTS.iter().find_map(|name| fields.get(*name)?.as_str());
                found.message = text.map_or_else(|| value.to_string(), str::to_owned);
            }
            true
        }
        other => {
            found.status = found.status.or_else(|| status_in(other));
            if found.message.is_empty() {
                found.message = other.as_str().map_or_else(|| other.to_string(), str::to_owned);
            }
            true
        }
    }
}

/// Reads an HTTP error status from a number or a string.
fn status_in(value: &Value) -> Option<u16> {
    let number = match value {
        Value::String(text) => text.parse().ok(),
        other => other.as_u64(),
    };
    number.and_then(|number| u16::try_from(number).ok()).filter(|status| (400..600).contains(status))
}

/// Reduces a name to lower-case letters and digits, because vendors write `rate_limit_exceeded`,
/// `RateLimitReached` and `RESOURCE_EXHAUSTED`.
fn normalize(name: &str) -> String {
    name.chars().filter(char::is_ascii_alphanumeric).map(|char| char.to_ascii_lowercase()).collect()
}

/// Reads Google's `RetryInfo` from the details of an error (`google/rpc/error_details.proto`): seconds followed by
/// `s`.
fn retry_delay(details: &Value) -> Option<Duration> {
    let delay = details.as_array()?.iter().find_map(|detail| detail.get("retryDelay")?.as_str())?;
    seconds(delay.strip_suffix('s')?)
}

/// The error of a response whose status is not a success.
pub(crate) fn from_response(status: StatusCode, headers: &HeaderMap, body: &str) -> CallError {
    let json: Option<Value> = serde_json::from_str(&surrogates::mended_json(body)).ok();
    let found = json.as_ref().and_then(|json| in_body(json).or_else(|| reported(json)));
    let mut found = found.unwrap_or_else(|| VendorError { message: text_of(body), ..VendorError::default() });
    // AWS names the error in a header, before a colon and a URL.
    let name = headers.get("x-amzn-errortype").and_then(|name| name.to_str().ok()?.split(':').next());
    found.names.extend(name.map(normalize));
    // Vendors refuse a key in JSON. A firewall may object to the node's address, or to a text in the request.
    let (kind, hint) = if status == StatusCode::FORBIDDEN && json.is_none() && is_page(body) {
        (Kind::Refused, "a firewall or proxy has answered in place of the vendor's API: ")
    } else {
        (found.kind(Some(status.as_u16())).unwrap_or(Kind::Refused), "")
    };
    let message = format!("{status}: {hint}{}", found.message);
    let mut error = found.into_error(kind, message);
    error.retry_after = retry_after(headers).or(error.retry_after);
    // Vendors' own clients give this header precedence over the status.
    match headers.get("x-should-retry").map(reqwest::header::HeaderValue::as_bytes) {
        Some(b"true") => error.class = FailureClass::Transient,
        Some(b"false") => error.class = FailureClass::Permanent,
        _ => {}
    }
    error
}

fn is_page(body: &str) -> bool {
    let lower = body.to_ascii_lowercase();
    ["<!doctype html", "<html", "<title>", "<body"].iter().any(|tag| lower.contains(tag))
}

/// The text of a body that is not JSON; of an HTML page, as proxies send it, the title.
pub(crate) fn text_of(body: &str) -> String {
    let lower = body.to_ascii_lowercase();
    let title = lower.find("<title>").map(|at| at + "<title>".len());
    let title = title.and_then(|from| Some(&body[from..from + lower[from..].find("</title>")?]));
    title.unwrap_or(body).trim().to_owned()
}

/// When to retry: milliseconds, seconds or a date (RFC 9110, 10.2.3), from the vendor's header or a proxy's copy
/// of it.
#[must_use]
pub fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let text = |name: &str| headers.get(name)?.to_str().ok().map(str::trim);
    for prefix in ["", "llm_provider-"] {
        let ms = text(&format!("{prefix}retry-after-ms")).and_then(seconds);
        if let Some(ms) = ms {
            return Some(ms / 1_000);
        }
        let Some(given) = text(&format!("{prefix}retry-after")) else { continue };
        if let Some(seconds) = seconds(given) {
            return Some(seconds);
        }
        if let Ok(until) = httpdate::parse_http_date(given) {
            // Relative to the clock of the server that set the date, if the response contains its time.
            let now = text("date").and_then(|date| httpdate::parse_http_date(date).ok());
            return Some(until.duration_since(now.unwrap_or_else(wall_clock)).unwrap_or_default());
        }
    }
    None
}

#[expect(clippy::disallowed_methods, reason = "dates from other machines are wall-clock times")]
fn wall_clock() -> SystemTime {
    SystemTime::now()
}

fn seconds(text: &str) -> Option<Duration> {
    Duration::try_from_secs_f64(text.parse().ok()?).ok()
}

/// Whether a failure with this code says that a model does not take what the request contains. A request with less in
/// it may succeed.
#[must_use]
pub fn blames_content(code: &str) -> bool {
    matches!(
        code,
        "refused" | "answer_withheld" | "model_refused" | "context_exceeded" | crate::UNSUPPORTED_FILE
    )
}

impl CallError {
    /// An error that a retry may resolve.
    #[must_use]
    pub fn transient(code: &'static str, message: impl Into<String>, unhealthy: bool) -> Self {
        let class = FailureClass::Transient;
        Self {
            class,
            code,
            message: message.into(),
            retry_after: None,
            unhealthy,
            usage: None,
            details: None,
        }
    }

    /// The caller's time is up, which says nothing about the provider.
    #[must_use]
    pub fn timeout() -> Self {
        Self::transient("timeout", "step deadline exceeded", false)
    }

    /// What other tenants may be told of it. A vendor's own words may quote the request, so only their status is.
    pub(crate) fn cause(&self) -> String {
        if matches!(self.code, "unreachable" | "first_token_timeout" | "idle_timeout") {
            return format!("{} ({})", self.code, self.message);
        }
        let status = self.message.split(' ').next().and_then(|word| word.parse::<StatusCode>().ok());
        match status.filter(|status| self.message.starts_with(&format!("{status}:"))) {
            Some(status) => format!("{} ({status})", self.code),
            None => self.code.to_owned(),
        }
    }

    pub(crate) fn is_timeout(&self) -> bool {
        self.code == "timeout" && !self.unhealthy
    }

    pub(crate) fn is_rate_limit(&self) -> bool {
        self.code == "rate_limited"
    }

    /// Whether the vendor may accept the request in another form. Local servers report with status 500 what they cannot
    /// make of one.
    pub(crate) fn blames_request(&self) -> bool {
        matches!(self.code, "refused" | "context_exceeded" | crate::UNSUPPORTED_FILE)
            || self.code == "unavailable" && !self.unhealthy
    }

    /// Whether the vendor may accept half of a batch. No pause helps one that alone exceeds a rate limit.
    pub(crate) fn may_be_too_large(&self) -> bool {
        self.blames_request() || self.is_rate_limit() && self.message.to_lowercase().contains("too large")
    }

    /// Whether the node has stopped waiting for a request that the vendor had not refused.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.is_timeout() || matches!(self.code, "first_token_timeout" | "idle_timeout")
    }

    /// An error that a retry will not resolve.
    #[must_use]
    pub fn permanent(code: &'static str, message: impl Into<String>) -> Self {
        let class = FailureClass::Permanent;
        Self {
            class,
            code,
            message: message.into(),
            retry_after: None,
            unhealthy: false,
            usage: None,
            details: None,
        }
    }
}
