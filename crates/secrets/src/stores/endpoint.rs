//! The HTTP client of a store.

use std::{collections::HashMap, net::IpAddr, path::Path, time::Duration};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use parking_lot::Mutex;
use reqwest::{Certificate, Client, Method, RequestBuilder, StatusCode, Url, header::HeaderValue, redirect};
use serde_json::Value;

use super::TIMEOUT;
use crate::Error;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of a response. No store keeps a larger secret.
const RESPONSE_BYTES_MAX: usize = 2 << 20;
/// How much of a store's error is repeated.
const REASON_CHARS_MAX: usize = 300;

/// Checks the URL of a store.
///
/// # Errors
///
/// It is malformed, or secrets would cross a network in the clear. The error does not repeat it.
pub fn check_url(text: &str) -> Result<(), String> {
    parse(text).map(drop)
}

fn parse(text: &str) -> Result<Url, String> {
    let is_valid = |url: &Url| {
        let is_private = url.scheme() == "https" || (url.scheme() == "http" && is_loopback(url));
        let has_extras = !url.username().is_empty() || url.password().is_some() || url.query().is_some();
        is_private && !has_extras && url.fragment().is_none()
    };
    let expected = "expected a URL without a password or a query, with https://, or with http:// on loopback";
    Url::parse(text).ok().filter(is_valid).ok_or_else(|| expected.to_owned())
}

fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback())
}

#[derive(Clone)]
pub(super) struct Endpoint {
    pub(super) url: Url,
    client: Client,
}

/// The endpoints of a cloud by URL, because each service has another one in each region.
#[derive(Default)]
pub(super) struct Endpoints(Mutex<HashMap<String, Endpoint>>);

impl Endpoints {
    pub(super) fn get(&self, store: &str, url: String) -> Result<Endpoint, Error> {
        let mut endpoints = self.0.lock();
        if let Some(endpoint) = endpoints.get(&url) {
            return Ok(endpoint.clone());
        }
        // A redirect must not take the credentials to another host.
        let endpoint = Endpoint::new(store, &url, None, redirect::Policy::none())?;
        endpoints.insert(url, endpoint.clone());
        Ok(endpoint)
    }
}

/// It has no `Debug`, because it holds a secret.
pub(super) struct Response {
    pub(super) status: StatusCode,
    /// Null unless it is JSON.
    pub(super) body: Value,
}

impl Endpoint {
    /// `store` names it in errors.
    pub(super) fn new(
        store: &str,
        url: &str,
        ca: Option<&Path>,
        redirects: redirect::Policy,
    ) -> Result<Self, Error> {
        let url = parse(url).map_err(|error| Error::missing(format!("the URL of {store}: {error}")))?;
        let mut client =
            Client::builder().connect_timeout(CONNECT_TIMEOUT).timeout(TIMEOUT).redirect(redirects);
        if is_loopback(&url) {
            // A proxy would take the address for its own.
            client = client.no_proxy();
        }
        if let Some(path) = ca {
            let unusable = |reason: String| Error::missing(format!("{}: {reason}", path.display()));
            let pem = textfile::read(path).map_err(|error| unusable(error.to_string()))?;
            let authorities = Certificate::from_pem_bundle(&pem).ok().filter(|found| !found.is_empty());
            let authorities =
                authorities.ok_or_else(|| unusable("expected certificates in PEM".to_owned()))?;
            client = client.tls_certs_only(authorities);
        }
        let client = client.build().map_err(|error| Error::missing(describe(&error)))?;
        Ok(Self { url, client })
    }

    /// A request for a path below its URL. An empty path is the URL itself.
    pub(super) fn request(&self, method: Method, path: &str) -> RequestBuilder {
        let mut url = self.url.clone();
        if !path.is_empty()
            && let Ok(mut segments) = url.path_segments_mut()
        {
            segments.pop_if_empty().extend(path.split('/'));
        }
        self.client.request(method, url)
    }
}

pub(super) async fn send(request: RequestBuilder) -> Result<Response, Error> {
    let unreachable = |error: reqwest::Error| Error::unavailable(describe(&error));
    let (mut response, mut bytes) = (request.send().await.map_err(unreachable)?, Vec::new());
    while let Some(chunk) = response.chunk().await.map_err(unreachable)? {
        bytes.extend_from_slice(&chunk);
        if bytes.len() > RESPONSE_BYTES_MAX {
            return Err(Error::unavailable(format!("the response exceeds {RESPONSE_BYTES_MAX} bytes")));
        }
    }
    Ok(Response { status: response.status(), body: serde_json::from_slice(&bytes).unwrap_or(Value::Null) })
}

impl Response {
    /// The body of a success. `is_missing` says whether a refusal means that there is no such secret.
    pub(super) fn into_body(self, is_missing: bool) -> Result<Value, Error> {
        if self.status.is_success() {
            return Ok(self.body);
        }
        Err(Error { message: self.reason(), is_unavailable: !is_missing })
    }

    /// What a response says that is no success.
    pub(super) fn reason(&self) -> String {
        // Where Vault, AWS and Google give their reasons.
        let texts = ["/errors/0", "/__type", "/message", "/Message", "/error/message"];
        let texts = texts.into_iter().filter_map(|pointer| self.body.pointer(pointer)?.as_str());
        let words: Vec<&str> = texts.flat_map(str::split_whitespace).collect();
        let reason: String = words.join(" ").chars().take(REASON_CHARS_MAX).collect();
        let separator = if reason.is_empty() { "" } else { ": " };
        format!("the store returned {}{separator}{reason}", self.status)
    }
}

/// The string at a place in a response.
pub(super) fn text_at<'a>(body: &'a Value, pointer: &str) -> Result<&'a str, Error> {
    // Probably something else has answered, such as a proxy.
    let lacking = || Error::unavailable(format!("the response has no {pointer}"));
    body.pointer(pointer).and_then(Value::as_str).ok_or_else(lacking)
}

/// The bytes that a response has in base64.
pub(super) fn bytes_at(body: &Value, pointer: &str) -> Result<Vec<u8>, Error> {
    let bytes = STANDARD.decode(text_at(body, pointer)?);
    bytes.map_err(|_| Error::unavailable(format!("{pointer} of the response is not in base64")))
}

/// A header that no log of the HTTP client shows.
pub(super) fn sensitive(value: &str) -> Result<HeaderValue, Error> {
    let mut header = HeaderValue::from_str(value)
        .map_err(|_| Error::unavailable("the credentials have a line break or another control character"))?;
    header.set_sensitive(true);
    Ok(header)
}

/// An error with its causes, which the HTTP client leaves out of its own text.
pub(super) fn describe(error: &(dyn std::error::Error + 'static)) -> String {
    let chain = std::iter::successors(Some(error), |error| (*error).source());
    chain.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}
