//! Sends the request of an `http` step, follows its redirects, and turns the response into an output.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use headroom::Intake;
use reqwest::{
    Method, Response, Url,
    header::{ACCEPT, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue},
};
use serde_json::{Map, Value, json};
use workflow::HttpCall;

use crate::{
    access::Access,
    body::{self, ERROR_BYTES_MAX},
    client::{REDIRECTS_MAX, redirect_target},
    error::Error,
    secrets::Spellings,
    url,
};

const UNAVAILABLE: &str = "http_unavailable";

/// A request whose templates are rendered.
#[derive(Debug)]
pub struct HttpRequest<'a> {
    /// What the workflow says.
    pub call: &'a HttpCall,
    /// The values in its URL.
    pub values: Vec<String>,
    /// The fields of its query.
    pub query: Vec<(String, String)>,
    /// Its headers.
    pub headers: Vec<(String, String)>,
    /// Its body.
    pub body: Option<Body>,
}

/// The body of a request.
#[derive(Debug)]
pub enum Body {
    /// JSON text.
    Json(Bytes),
    /// Plain text.
    Text(String),
}

/// A request on its way to its next host.
pub(crate) struct Hop {
    method: Method,
    url: Url,
    headers: HeaderMap,
    body: Option<Bytes>,
}

impl Hop {
    pub(crate) fn first(request: HttpRequest<'_>, idempotency_key: &str) -> Result<Self, Error> {
        let invalid = |message: String| Error::permanent("invalid_request", message);
        let url = url::expand(&request.call.url, &request.values, &request.query)?;
        let method =
            Method::from_bytes(request.call.method.as_bytes()).map_err(|error| invalid(error.to_string()))?;
        let body = request.body.map(|body| match body {
            Body::Json(json) => ("application/json", json),
            Body::Text(text) => ("text/plain; charset=utf-8", Bytes::from(text)),
        });
        let (media_type, body) = body.unzip();
        let defaults = media_type.map(|media_type| ("content-type", media_type)).into_iter();
        let given = request.headers.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let mut headers = HeaderMap::new();
        for (name, value) in defaults.chain([("idempotency-key", idempotency_key)]).chain(given) {
            let (Ok(parsed), Ok(value)) =
                (HeaderName::from_bytes(name.as_bytes()), HeaderValue::from_str(value))
            else {
                return Err(invalid(format!(
                    "the header `{name}` contains a line break or another control character"
                )));
            };
            headers.try_insert(parsed, value).map_err(|_| invalid("too many headers".to_owned()))?;
        }
        // Some servers insist on a length, which is sent only with a body.
        let body =
            body.or_else(|| [Method::POST, Method::PUT, Method::PATCH].contains(&method).then(Bytes::new));
        Ok(Self { method, url, headers, body })
    }

    /// Sends the request until a response is no redirect. Returns that if it completes the step.
    pub(crate) async fn send(
        mut self,
        Access { policy, client, secrets }: &Access,
        tenant: &str,
        call: &HttpCall,
    ) -> Result<Response, Error> {
        policy.permit_url(tenant, &self.url).map_err(Error::policy_violation)?;
        let mut credential: Option<(HeaderName, HeaderValue)> = None;
        if let Some(name) = &call.secret {
            let found = policy.credential(tenant, name, &self.url).map_err(Error::policy_violation)?;
            credential = Some(secrets.header(name, found)?);
        }
        for _ in 0..=REDIRECTS_MAX {
            let mut headers = self.headers.clone();
            if let Some((name, value)) = credential.clone() {
                headers.insert(name, value);
            }
            let mut request =
                client.for_url(&self.url)?.request(self.method.clone(), self.url.clone()).headers(headers);
            if let Some(body) = &self.body {
                request = request.body(body.clone());
            }
            let response =
                request.send().await.map_err(|error| Error::from_transport(UNAVAILABLE, &error))?;
            let status = response.status().as_u16();
            if response.status().is_success() || call.accept.contains(&status) {
                return Ok(response);
            }
            let Some(target) = redirect_target(&response) else {
                return Err(self.failure(response, &secrets.spellings()).await);
            };
            let permitted = policy.permit_url(tenant, &target);
            permitted.map_err(|reason| Error::policy_violation(format!("redirected, but {reason}")))?;
            if target.origin() != self.url.origin() {
                // Any header of the workflow may be a credential too.
                credential = None;
                let is_kept =
                    |name: &HeaderName| name == ACCEPT || name == CONTENT_TYPE || name == "idempotency-key";
                self.keep_headers(is_kept);
            }
            if (status == 303 && self.method != Method::HEAD) || (status < 303 && self.method == Method::POST)
            {
                self.change_to_get();
            }
            self.url = target;
        }
        Err(Error::permanent("http_status", format!("more than {REDIRECTS_MAX} redirects")))
    }

    /// The headers that describe the body go with it (RFC 9110, 15.4).
    fn change_to_get(&mut self) {
        (self.method, self.body) = (Method::GET, None);
        self.keep_headers(|name| {
            !name.as_str().starts_with("content-") && name != "digest" && name != "last-modified"
        });
    }

    fn keep_headers(&mut self, is_kept: impl Fn(&HeaderName) -> bool) {
        let kept = self.headers.iter().filter(|(name, _)| is_kept(name));
        self.headers = kept.map(|(name, value)| (name.clone(), value.clone())).collect();
    }

    async fn failure(&self, mut response: Response, secrets: &Spellings) -> Error {
        // The status is the error, whether or not its body arrives.
        let body = body::beginning(&mut response, ERROR_BYTES_MAX).await;
        let (url, body) = (url::without_query(&self.url), body::quote(&response, body, secrets));
        let message = format!("{} from {} {url}: {body}", response.status(), self.method);
        Error::from_status("http_status", &response, message)
    }
}

/// A response that has arrived.
pub(crate) struct Received {
    status: u16,
    headers: Map<String, Value>,
    /// Without its parameters, and in lower case.
    media_type: String,
    body: Vec<u8>,
}

impl Received {
    pub(crate) async fn read(
        mut response: Response,
        call: &HttpCall,
        intake: &Intake,
        bytes_max: usize,
    ) -> Result<Self, Error> {
        let mut body = body::read(&mut response, Some(intake), bytes_max, UNAVAILABLE).await?;
        let media_type = body::media_type(&response);
        if is_text(&media_type) && !body::is_utf8(&response, &body) {
            body = into_utf8(&response, body.into(), intake, bytes_max).await?;
        }
        if format_of(&media_type) == "json" {
            body::expect_json(Some(intake), &body).await?;
        }
        let header = |name: &str| {
            let values = response.headers().get_all(name).iter();
            let values: Vec<_> = values.map(|value| String::from_utf8_lossy(value.as_bytes())).collect();
            (!values.is_empty()).then(|| values.join(", "))
        };
        let headers =
            call.response_headers.iter().map(|name| (name.clone(), Value::from(header(name)))).collect();
        Ok(Self { status: response.status().as_u16(), headers, media_type, body })
    }

    /// The output of the step. The caller still has to remove secrets from its strings.
    pub(crate) fn into_output(self, secrets: &Spellings) -> Value {
        let mut output = json!({"status": self.status});
        output["headers"] = Value::Object(self.headers);
        output["body"] = body_value(&self.media_type, self.body, secrets);
        output
    }
}

fn format_of(media_type: &str) -> &str {
    media_type.rsplit(['/', '+']).next().unwrap_or_default()
}

fn is_text(media_type: &str) -> bool {
    let formats = ["", "json", "xml", "yaml", "javascript", "x-ndjson", "x-www-form-urlencoded"];
    media_type.starts_with("text/") || formats.contains(&format_of(media_type))
}

/// A text in UTF-8, or as it is if it is invalid in its charset.
async fn into_utf8(
    response: &Response,
    text: Bytes,
    intake: &Intake,
    bytes_max: usize,
) -> Result<Vec<u8>, Error> {
    // A byte may become three. The copies that are counted for this size have room for those and the original.
    intake.expect(text.len().saturating_mul(2), 0).await;
    let decoded = body::decode(response, text.clone());
    if decoded.contains(char::REPLACEMENT_CHARACTER) {
        return Ok(text.into());
    }
    if decoded.len() > bytes_max {
        return Err(Error::too_large(bytes_max));
    }
    intake.expect(decoded.len(), 0).await;
    Ok(decoded.into_bytes())
}

/// A body as JSON if it is that, or else as text if it is that, or else as a file.
fn body_value(media_type: &str, mut body: Vec<u8>, secrets: &Spellings) -> Value {
    if body.is_empty() {
        return Value::Null;
    }
    if format_of(media_type) == "json" {
        // Some servers send a byte order mark, which is no part of JSON.
        let json = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body.as_slice());
        if let Ok(value) = workflow::json::parse(json) {
            return value;
        }
    }
    if is_text(media_type) {
        match String::from_utf8(body) {
            Ok(text) => return Value::String(text),
            Err(error) => body = error.into_bytes(),
        }
    }
    secrets.redact_bytes(&mut body);
    let mut file =
        json!({"media_type": if media_type.is_empty() { "application/octet-stream" } else { media_type }});
    file["base64"] = Value::String(STANDARD.encode(body));
    file
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_that_becomes_a_get_says_nothing_about_its_body() {
        let header = |name: &'static str| (HeaderName::from_static(name), HeaderValue::from_static("x"));
        let headers = ["accept", "content-type", "digest", "last-modified"].into_iter().map(header).collect();
        let url = "https://a.example/".parse().unwrap();
        let mut hop = Hop { method: Method::POST, url, headers, body: Some(Bytes::new()) };
        hop.change_to_get();
        assert_eq!(hop.headers.keys().map(HeaderName::as_str).collect::<Vec<_>>(), ["accept"]);
    }

    #[test]
    fn json_may_begin_with_a_byte_order_mark() {
        let value = body_value("application/json", "\u{feff}[1]".into(), &Spellings::default());
        assert_eq!(value, json!([1]));
    }

    #[test]
    fn a_body_is_json_or_text_or_a_file() {
        let value =
            |media_type: &str, body: &[u8]| body_value(media_type, body.to_vec(), &Spellings::default());
        assert_eq!(value("application/problem+json", b"[1]"), json!([1]));
        assert_eq!(value("application/json", b"[1"), json!("[1"));
        assert_eq!(value("application/json", b""), json!(null));
        assert_eq!(value("text/csv", b"[1]"), json!("[1]"));
        assert_eq!(value("text/plain", b"\xff"), json!({"media_type": "text/plain", "base64": "/w=="}));
        assert_eq!(
            value("application/pdf", b"%PDF"),
            json!({"media_type": "application/pdf", "base64": "JVBERg=="})
        );
    }
}
