//! Takes a request to an MCP server: through its redirects, and with its credentials as far as its origin reaches.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use reqwest::{
    Method, Response, StatusCode, Url,
    header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue},
};

use super::{
    errors::{REFUSED, UNAVAILABLE},
    oauth::Tokens,
};
use crate::{
    access::Access,
    client::{REDIRECTS_MAX, redirect_target},
    error::Error,
    url::without_query,
};

/// The way of a tenant to a server.
pub(super) struct Route {
    pub(super) access: Arc<Access>,
    pub(super) tenant: String,
    pub(super) url: Url,
    pub(super) secret: Option<(HeaderName, HeaderValue)>,
    pub(super) tokens: Option<Arc<Tokens>>,
}

/// A request that can be sent again.
pub(super) struct Request {
    pub(super) method: Method,
    pub(super) headers: HeaderMap,
    pub(super) body: Option<Bytes>,
    /// It includes the body of the response.
    pub(super) timeout: Option<Duration>,
}

impl Route {
    /// Returns the first response that is no redirect. A request is repeated once if the server wants another token.
    pub(super) async fn send(&self, request: &Request) -> Result<Response, Error> {
        let Some(tokens) = &self.tokens else { return self.follow(request, self.secret.clone()).await };
        let as_header = |token: Option<HeaderValue>| token.map(|token| (AUTHORIZATION, token));
        let mut token = Box::pin(tokens.current()).await?;
        let mut response = self.follow(request, as_header(token.clone())).await?;
        let status = response.status();
        let wants_token =
            status == StatusCode::UNAUTHORIZED || (status == StatusCode::FORBIDDEN && token.is_none());
        if wants_token && response.url().origin() == self.url.origin() {
            let renewed = Box::pin(tokens.renew(token.as_ref(), response.headers())).await?;
            if renewed.is_some() {
                token = renewed;
                response = self.follow(request, as_header(token.clone())).await?;
            }
        }
        if let Some(token) = token.filter(|_| response.status().is_success()) {
            tokens.confirm(&token);
        }
        Ok(response)
    }

    async fn follow(
        &self,
        request: &Request,
        mut credential: Option<(HeaderName, HeaderValue)>,
    ) -> Result<Response, Error> {
        let mut url = self.url.clone();
        for _ in 0..=REDIRECTS_MAX {
            let mut outgoing = reqwest::Request::new(request.method.clone(), url.clone());
            *outgoing.headers_mut() = request.headers.clone();
            outgoing.headers_mut().extend(credential.clone());
            *outgoing.body_mut() = request.body.clone().map(Into::into);
            *outgoing.timeout_mut() = request.timeout;
            let response = self.access.client.for_url(&url)?.execute(outgoing).await;
            let response = response.map_err(|error| Error::from_transport(UNAVAILABLE, &error))?;
            let Some(target) = redirect_target(&response) else { return Ok(response) };
            url = keep_tls(&url, target);
            let redirected = format!("the MCP server redirects to {}", without_query(&url));
            // It says that the request was carried out, so that must not be sent again.
            if response.status() == StatusCode::SEE_OTHER {
                return Err(Error::permanent(
                    REFUSED,
                    format!("{redirected} with 303, which is not followed"),
                ));
            }
            if url.origin() != self.url.origin() {
                let permitted = self.access.policy.permit_url(&self.tenant, &url);
                permitted.map_err(|reason| Error::policy_violation(format!("{redirected}, but {reason}")))?;
                credential = None;
            }
        }
        let last = without_query(&url);
        Err(Error::permanent(REFUSED, format!("more than {REDIRECTS_MAX} redirects, the last to {last}")))
    }
}

/// A server behind a proxy that ends TLS takes its own address to begin with `http://`.
fn keep_tls(from: &Url, target: Url) -> Url {
    let mut secure = target.clone();
    let is_same =
        from.scheme() == "https" && secure.set_scheme("https").is_ok() && secure.origin() == from.origin();
    if is_same { secure } else { target }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redirect_to_the_same_host_keeps_tls() {
        for (from, target, expected) in [
            ("https://a.example/mcp", "http://a.example/mcp/", "https://a.example/mcp/"),
            ("https://a.example/mcp", "http://a.example:81/", "http://a.example:81/"),
            ("https://a.example/mcp", "http://b.example/", "http://b.example/"),
            ("http://a.example/mcp", "http://a.example/mcp/", "http://a.example/mcp/"),
        ] {
            assert_eq!(keep_tls(&from.parse().unwrap(), target.parse().unwrap()).as_str(), expected);
        }
    }
}
