//! Finds the token endpoint of an MCP server, through its metadata (RFC 9728) and that of its authorization server
//! (RFC 8414 and OpenID Connect).

use std::collections::BTreeSet;

use reqwest::{
    Url,
    header::{ACCEPT, HeaderMap, WWW_AUTHENTICATE},
};
use serde_json::Value;

use super::grant::{Authentication, Endpoint, RESPONSE_BYTES_MAX, TIMEOUT};
use crate::{
    body,
    client::{Client, REDIRECTS_MAX, redirect_target},
    error::{Error, is_transient_status},
    mcp::errors::{REFUSED, UNAVAILABLE},
    url::without_query,
};

const BOTH: (Authentication, Option<Authentication>) = (Authentication::Basic, Some(Authentication::Post));

/// What a server has said in `WWW-Authenticate`.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Challenge {
    metadata: Option<String>,
    scope: Option<String>,
}

impl Challenge {
    pub(super) fn from_headers(headers: &HeaderMap) -> Self {
        let find = |name: &str| {
            let values = headers.get_all(WWW_AUTHENTICATE).iter().filter_map(|value| value.to_str().ok());
            let mut parameters = values.flat_map(parameters);
            parameters.find_map(|(found, value)| found.eq_ignore_ascii_case(name).then_some(value))
        };
        Self { metadata: find("resource_metadata"), scope: find("scope") }
    }

    /// Whether it may ask for other tokens than before (RFC 9728, 5.2).
    pub(super) fn has_directions(&self) -> bool {
        self.metadata.is_some() || self.scope.is_some()
    }

    /// Takes the directions of a later challenge. Other tools may still need the scopes that were `requested`.
    pub(super) fn update(&mut self, later: Self, requested: &str) {
        self.metadata = later.metadata.or_else(|| self.metadata.take());
        if let Some(scope) = later.scope {
            let all: BTreeSet<&str> = requested.split_whitespace().chain(scope.split_whitespace()).collect();
            self.scope = Some(Vec::from_iter(all).join(" "));
        }
    }
}

/// The names and values in challenges such as `Bearer realm="a, b", scope=c` (RFC 9110, 11.2).
fn parameters(mut text: &str) -> Vec<(&str, String)> {
    let mut found = Vec::new();
    while let Some((before, after)) = text.split_once('=') {
        let (name, after) =
            (before.trim_end().rsplit([' ', ',']).next().unwrap_or_default(), after.trim_start());
        let mut value = String::new();
        if let Some(quoted) = after.strip_prefix('"') {
            let mut chars = quoted.chars();
            while let Some(char) = chars.next().filter(|char| *char != '"') {
                value.extend(if char == '\\' { chars.next() } else { Some(char) });
            }
            text = chars.as_str();
        } else {
            let (token, rest) = after.split_once([' ', ',']).unwrap_or((after, ""));
            value.push_str(token);
            text = rest;
        }
        found.push((name, value));
    }
    found
}

/// The endpoint that the settings name.
pub(super) fn configured(url: Url, server: &Url) -> Endpoint {
    Endpoint { url, issuer: None, authentications: BOTH, resource: canonical(server), scope: String::new() }
}

/// The endpoint that a server names. If an authorization server is `known`, it has to be one of that.
pub(super) async fn discover(
    client: &Client,
    server: &Url,
    challenge: &Challenge,
    known: Option<&Url>,
) -> Result<Endpoint, Error> {
    let named = challenge.metadata.as_deref().and_then(|url| server.join(url).ok());
    // RFC 9728 keeps a slash at the end of a path, but many servers drop it.
    let usual = [server.path(), server.path().trim_end_matches('/'), ""]
        .map(|path| well_known(server, "oauth-protected-resource", path));
    let places: Vec<Url> = named.into_iter().chain(usual).collect();
    let protected = first_with(client, server, places, "authorization_servers").await?.unwrap_or_default();
    let resource = protected["resource"].as_str().map_or_else(|| canonical(server), str::to_owned);
    if !covers(&resource, server) {
        return Err(unusable(&format!("the server's metadata is that of another resource, {resource}")));
    }
    let mut issuers: Vec<Url> =
        texts(&protected["authorization_servers"]).filter_map(|url| url.parse().ok()).collect();
    if protected.is_null() {
        // In revision 2025-03-26, the MCP server itself has the metadata of its authorization server.
        issuers.extend(server.join("/").ok());
    }
    let issuer = own_issuer(issuers, known)?;
    let metadata =
        first_with(client, server, metadata_places(&issuer), "token_endpoint").await?.unwrap_or_default();
    let Some(url) = metadata["token_endpoint"].as_str().and_then(|url| Url::parse(url).ok()) else {
        return Err(unusable(&format!("{issuer} has no metadata with a `token_endpoint`")));
    };
    if metadata["issuer"].as_str().is_none_or(|stated| stated.parse::<Url>().as_ref() != Ok(&issuer)) {
        return Err(unusable(&format!(
            "the metadata of {issuer} is that of the issuer {}",
            metadata["issuer"]
        )));
    }
    check_scheme(server, &url)?;
    let methods = &metadata["token_endpoint_auth_methods_supported"];
    let supports = |name: &str| texts(methods).any(|found| found == name);
    let authentications = if texts(methods).next().is_none() || supports("client_secret_basic") {
        // MCP's extension has a server announce only this, and still shows the secret in the form.
        BOTH
    } else if supports("client_secret_post") {
        (Authentication::Post, None)
    } else {
        return Err(unusable(&format!("{issuer} takes no client secret, only {methods}")));
    };
    let supported = || texts(&protected["scopes_supported"]).collect::<Vec<_>>().join(" ");
    let scope = challenge.scope.clone().unwrap_or_else(supported);
    Ok(Endpoint { url, issuer: Some(issuer), authentications, resource, scope })
}

/// The authorization server that has issued the client's secret. A guess would show that to another one.
fn own_issuer(mut named: Vec<Url>, known: Option<&Url>) -> Result<Url, Error> {
    named.retain(|issuer| known.is_none_or(|known| known == issuer));
    named.dedup();
    match named.as_slice() {
        [issuer] => Ok(issuer.clone()),
        [] => Err(unusable("the server's metadata does not name the client's authorization server")),
        [first, second, ..] => Err(unusable(&format!(
            "the server's metadata names several authorization servers, such as {first} and {second}"
        ))),
    }
}

/// Where an authorization server may have its metadata, in the order of MCP's specification.
fn metadata_places(issuer: &Url) -> Vec<Url> {
    let path = issuer.path().trim_end_matches('/');
    let mut appended = issuer.clone();
    appended.set_path(&format!("{path}/.well-known/openid-configuration"));
    let inserted =
        ["oauth-authorization-server", "openid-configuration"].map(|name| well_known(issuer, name, path));
    inserted.into_iter().chain([appended]).collect()
}

fn well_known(base: &Url, name: &str, path: &str) -> Url {
    let mut url = base.clone();
    url.set_path(&format!("/.well-known/{name}{}", if path == "/" { "" } else { path }));
    url.set_query(None);
    url
}

/// The first document at these places that has a field.
async fn first_with(
    client: &Client,
    server: &Url,
    mut places: Vec<Url>,
    field: &str,
) -> Result<Option<Value>, Error> {
    places.dedup();
    for url in places {
        let document = fetch(client, server, url).await?;
        if !document[field].is_null() {
            return Ok(Some(document));
        }
    }
    Ok(None)
}

/// A public document; null if there is none.
async fn fetch(client: &Client, server: &Url, mut url: Url) -> Result<Value, Error> {
    for _ in 0..=REDIRECTS_MAX {
        check_scheme(server, &url)?;
        let request =
            client.for_url(&url)?.get(url.clone()).header(ACCEPT, "application/json").timeout(TIMEOUT);
        let mut response =
            request.send().await.map_err(|error| Error::from_transport(UNAVAILABLE, &error))?;
        let status = response.status();
        if is_transient_status(status.as_u16()) {
            return Err(Error::from_status(
                UNAVAILABLE,
                &response,
                format!("{status} from {}", without_query(&url)),
            ));
        }
        // A site may answer every path with its front page.
        if status.is_success() && body::media_type(&response) != "text/html" {
            let json = body::read(&mut response, None, RESPONSE_BYTES_MAX, UNAVAILABLE).await?;
            return Ok(serde_json::from_slice(&json).unwrap_or_default());
        }
        let Some(target) = redirect_target(&response) else { break };
        url = target;
    }
    Ok(Value::Null)
}

/// Only a server that is itself reached without TLS may lead to URLs without it.
fn check_scheme(server: &Url, url: &Url) -> Result<(), Error> {
    if url.scheme() == "https" || url.scheme() == server.scheme() {
        return Ok(());
    }
    Err(unusable(&format!("discovery leads to {}, which is not HTTPS", without_query(url))))
}

/// The name of a server as a resource (RFC 8707).
fn canonical(server: &Url) -> String {
    if server.path() == "/" { server.origin().ascii_serialization() } else { without_query(server) }
}

/// Whether a resource is the server or has it below itself. Otherwise the server would get another one's tokens.
fn covers(resource: &str, server: &Url) -> bool {
    let directory = |url: &Url| format!("{}/", without_query(url).trim_end_matches('/'));
    Url::parse(resource).is_ok_and(|resource| {
        directory(server).starts_with(&directory(&resource))
            && resource.query_pairs().all(|pair| server.query_pairs().any(|own| own == pair))
            && resource.fragment().is_none()
    })
}

fn texts(list: &Value) -> impl Iterator<Item = &str> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str)
}

fn unusable(reason: &str) -> Error {
    Error::permanent(REFUSED, format!("{reason}; `oauth.token_url` replaces discovery"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_challenge_is_read_among_others() {
        let value =
            r#"Basic realm="scope=\"x\", y", Bearer error=e, Scope = "a b",resource_metadata="/m?a=1""#;
        let headers = [(WWW_AUTHENTICATE, value.parse().unwrap())].into_iter().collect();
        let expected = Challenge { metadata: Some("/m?a=1".into()), scope: Some("a b".into()) };
        assert_eq!(Challenge::from_headers(&headers), expected);
    }

    #[test]
    fn a_server_cannot_ask_for_the_tokens_of_another_or_give_up_tls() {
        let server: Url = "https://a.example/v1/mcp?key=1".parse().unwrap();
        for own in ["https://a.example", "https://A.example/v1", "https://a.example/v1/mcp/", server.as_str()]
        {
            assert!(covers(own, &server), "{own}");
        }
        for other in [
            "https://b.example/v1/mcp",
            "https://a.example/v1/m",
            "https://a.example:81",
            "a.example",
            "https://a.example/v1/mcp?key=2",
            "https://a.example/v1/mcp#a",
        ] {
            assert!(!covers(other, &server), "{other}");
        }
        check_scheme(&server, &"http://a.example/token".parse().unwrap()).unwrap_err();
    }
}
