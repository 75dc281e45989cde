//! Classifies the errors that vendors return.
//!
//! The class comes from the status, from headers and from codes in a structured body, in any of the shapes that
//! vendors and proxies use. It never comes from message text. Where vendors have no code for a cause, the text
//! only picks a more exact code of the same class, and clears the vendor of a fault that the request caused.

mod kind;

use std::time::{Duration, SystemTime};

use machine::FailureClass;
use reqwest::{StatusCode, header::HeaderMap};
use serde_json::Value;

use self::kind::Kind;
use crate::CallError;

/// How many levels of nested errors are read. Proxies wrap the errors they receive.
const DEPTH_MAX: usize = 4;
/// Fields in which vendors name an error, the most specific first.
const NAMES: [&str; 6] = ["code", "type", "status", "error_code", "reason", "errorCode"];
/// Fields with a human-readable message.
const TEXTS: [&str; 7] =
    ["message", "msg", "error_msg", "status_msg", "detail", "error_description", "title"];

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

/// Finds the error in a body: in the field that most vendors use, or the body itself if it is marked as an error.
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
            // Google gives the reason in the details, and OpenRouter in the metadata.
            let reasons = value["details"].as_array().into_iter().flatten().map(|detail| &detail["reason"]);
            for name in NAMES
                .iter()
                .map(|name| &value[*name])
                .chain(reasons)
                .chain([&value["metadata"]["error_type"]])
            {
                found.status = found.status.or_else(|| status_in(name));
                let name = name.as_str().map(normalize).or_else(|| Some(name.as_u64()?.to_string()));
                found.names.extend(name.filter(|name| !name.is_empty() && name != "error"));
            }
            found.names.extend(value["status_code"].as_u64().map(|code| format!("status{code}")));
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
    let json: Option<Value> = serde_json::from_str(body).ok();
    let found = json.as_ref().and_then(|json| in_body(json).or_else(|| reported(json)));
    let found = found.unwrap_or_else(|| VendorError { message: text_of(body), ..VendorError::default() });
    let message = format!("{status}: {}", found.message);
    let kind = found.kind(Some(status.as_u16())).unwrap_or(Kind::Refused);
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
    matches!(code, "refused" | "answer_withheld" | "context_exceeded" | crate::UNSUPPORTED_FILE)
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

    pub(crate) fn is_timeout(&self) -> bool {
        self.code == "timeout" && !self.unhealthy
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn of(status: u16, headers: &[(&'static str, &'static str)], body: &str) -> CallError {
        let headers = headers.iter().map(|(name, value)| {
            let name = reqwest::header::HeaderName::from_static(name);
            (name, reqwest::header::HeaderValue::from_static(value))
        });
        from_response(StatusCode::from_u16(status).unwrap(), &headers.collect(), body)
    }

    #[test]
    fn errors_are_classified_in_every_known_format() {
        use FailureClass::{Permanent, Transient};
        for (status, body, code, class, unhealthy) in [
            (500, "", "unavailable", Transient, true),
            (
                529,
                r#"{"type":"error","error":{"type":"overloaded_error","message":"m"}}"#,
                "unavailable",
                Transient,
                true,
            ),
            (502, "<html><head><title>502 Bad Gateway</title></head></html>", "unavailable", Transient, true),
            (
                500,
                r#"{"error":{"message":"m","type":null,"param":null,"code":"500"}}"#,
                "unavailable",
                Transient,
                true,
            ),
            (409, r#"{"error":{"message":"m"}}"#, "unavailable", Transient, false),
            (429, r#"{"error":"slow down"}"#, "rate_limited", Transient, false),
            (429, r#"{"error":{"code":"insufficient_quota"}}"#, "quota_exhausted", Permanent, false),
            (
                400,
                r#"[{"error":{"code":400,"status":"RESOURCE_EXHAUSTED"}}]"#,
                "rate_limited",
                Transient,
                false,
            ),
            (
                400,
                r#"{"error":{"type":"invalid_request_error","code":"context_length_exceeded"}}"#,
                "context_exceeded",
                Permanent,
                false,
            ),
            (400, r#"{"error":{"type":"invalid_request_error","code":null}}"#, "refused", Permanent, false),
            (400, r#"{"error":{"type":"server_error"}}"#, "unavailable", Transient, true),
            (422, r#"{"detail":[{"msg":"field required"}]}"#, "refused", Permanent, false),
            (401, r#"{"error":{"code":"invalid_api_key"}}"#, "credentials", Permanent, false),
            (403, "no", "credentials", Permanent, false),
            (404, r#"{"error":"model 'x' not found"}"#, "refused", Permanent, false),
            (308, "", "redirected", Permanent, false),
        ] {
            let error = of(status, &[], body);
            assert_eq!(
                (error.code, error.class, error.unhealthy),
                (code, class, unhealthy),
                "{status} {body}"
            );
        }
        assert!(of(502, &[], "<title>502 Bad Gateway</title>").message.ends_with("502 Bad Gateway"));
        assert!(of(400, &[], r#"{"error":{"message":"why"}}"#).message.contains("why"));
    }

    #[test]
    fn vendors_own_codes_are_known() {
        for (status, error, code) in [
            (400, json!({"code": 400, "type": "exceed_context_size_error"}), "context_exceeded"),
            (429, json!({"code": "1113", "type": "rate_limit_error"}), "quota_exhausted"),
            (429, json!({"code": 1113}), "quota_exhausted"),
            (400, json!({"code": "1261"}), "context_exceeded"),
            (429, json!({"type": "exceeded_current_quota_error"}), "quota_exhausted"),
            (
                400,
                json!({"status": "INVALID_ARGUMENT", "details": [{"reason": "API_KEY_INVALID"}]}),
                "credentials",
            ),
            (
                400,
                json!({"code": 400, "metadata": {"error_type": "context_length_exceeded"}}),
                "context_exceeded",
            ),
            (400, json!("the input length exceeds the context length"), "context_exceeded"),
            (
                400,
                json!({"type": "invalid_request_error", "message": "prompt is too long"}),
                "context_exceeded",
            ),
        ] {
            let found = of(status, &[], &json!({"error": error}).to_string());
            assert_eq!((found.code, found.class), (code, FailureClass::Permanent), "{error}");
        }
        let unread = of(400, &[], r#"{"error": {"code": "tool_use_failed", "failed_generation": "<f>"}}"#);
        assert_eq!((unread.code, unread.details.unwrap().answer), ("malformed_output", Some("<f>".into())));
    }

    #[test]
    fn a_status_500_that_the_request_caused_is_no_fault_of_the_vendor() {
        for message in
            ["invalid JSON schema in format", "input is too large to process", "error parsing tool call"]
        {
            let error = of(500, &[], &json!({"error": message}).to_string());
            assert_eq!((error.class, error.unhealthy), (FailureClass::Transient, false), "{message}");
        }
    }

    #[test]
    fn x_should_retry_header_overrides_the_status() {
        assert_eq!(of(500, &[("x-should-retry", "false")], "").class, FailureClass::Permanent);
        assert_eq!(of(400, &[("x-should-retry", "true")], "").class, FailureClass::Transient);
    }

    #[test]
    fn retry_delay_is_read_from_headers_and_body() {
        let date = ("date", "Thu, 17 Dec 2026 10:00:00 GMT");
        for (headers, expected) in [
            (vec![("retry-after", "7")], Some(7_000)),
            (vec![("retry-after", "0.5")], Some(500)),
            (vec![("retry-after-ms", "250"), ("retry-after", "1")], Some(250)),
            (vec![date, ("retry-after", "Thu, 17 Dec 2026 10:00:09 GMT")], Some(9_000)),
            (vec![date, ("retry-after", "Thu, 17 Dec 2026 09:00:00 GMT")], Some(0)),
            (vec![("llm_provider-retry-after", "3")], Some(3_000)),
            (vec![("retry-after", "soon")], None),
        ] {
            let expected = expected.map(Duration::from_millis);
            assert_eq!(of(429, &headers, "").retry_after, expected, "{headers:?}");
        }
        let body = json!({"error": {"code": 429, "details": [{"@type": "x"}, {"retryDelay": "34.5s"}]}});
        assert_eq!(of(429, &[], &body.to_string()).retry_after, Some(Duration::from_millis(34_500)));
    }

    #[test]
    fn errors_during_an_answer_are_transient_by_default() {
        let class = |error: Value| reported(&error).map(|found| found.during_answer().code);
        assert_eq!(class(json!({"code": "server_error", "message": "gone"})), Some("unavailable"));
        assert_eq!(class(json!({"code": 502, "message": "gone"})), Some("unavailable"));
        assert_eq!(class(json!({"code": 429, "message": "slow"})), Some("rate_limited"));
        assert_eq!(class(json!({"code": "429"})), Some("rate_limited"));
        assert_eq!(class(json!("something broke")), Some("unavailable"));
        assert_eq!(class(json!({"code": 400, "message": "bad"})), Some("refused"));
        assert_eq!(class(json!({"type": "invalid_request_error"})), Some("refused"));
        for none in [json!(null), json!(false), json!(""), json!({})] {
            assert_eq!(class(none.clone()), None, "{none}");
        }
        for body in [
            json!({"choices": []}),
            json!({"error": null, "choices": []}),
            json!({"base_resp": {"status_code": 0}}),
        ] {
            assert_eq!(in_body(&body), None, "{body}");
        }
        assert!(in_body(&json!({"base_resp": {"status_code": 1004, "status_msg": "no"}})).is_some());
    }
}
