//! Asks a token endpoint for the grant `client_credentials` (RFC 6749, 4.4).

use std::time::Duration;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use reqwest::{
    Response, Url,
    header::{ACCEPT, HeaderValue},
};
use serde_json::Value;

use crate::{
    access::Access,
    body::{self, ERROR_BYTES_MAX},
    error::{Error, is_transient_status},
    mcp::errors::{REFUSED, UNAVAILABLE},
    policy::OAuthClient,
    secrets::sensitive_header,
    url::{encode, without_query},
};

/// Time limit of each request for a token or for metadata.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of the response to one, in bytes.
pub(super) const RESPONSE_BYTES_MAX: usize = 256 << 10;

/// Where a client puts its id and its secret.
#[derive(Debug, Clone, Copy)]
pub(super) enum Authentication {
    /// `client_secret_basic`: into the header `Authorization`.
    Basic,
    /// `client_secret_post`: into the body.
    Post,
}

/// Where tokens come from, and what to ask for unless the settings say it.
#[derive(Clone)]
pub(super) struct Endpoint {
    pub(super) url: Url,
    /// Its authorization server, if that was discovered.
    pub(super) issuer: Option<Url>,
    /// What to try first, and what after a refusal. A client is registered for one, whatever its server supports.
    pub(super) authentications: (Authentication, Option<Authentication>),
    pub(super) resource: String,
    pub(super) scope: String,
}

/// A token that was issued.
pub(super) struct Grant {
    pub(super) token: String,
    pub(super) header: HeaderValue,
    pub(super) life: Duration,
}

impl Endpoint {
    /// Gets a token, and remembers the last authentication. After a failure, the endpoint is not to be kept.
    pub(super) async fn request(
        &mut self,
        access: &Access,
        client: &OAuthClient,
        secret: &str,
    ) -> Result<Grant, Error> {
        let (first, second) = self.authentications;
        let mut response = self.send(access, client, secret, first).await?;
        let mut earlier = String::new();
        if let Some(second) = second.filter(|_| matches!(response.status().as_u16(), 400 | 401 | 403)) {
            // Both refusals are reported: their statuses do not tell which one is only about the authentication.
            earlier = format!("{}; with the secret in the form: ", refusal(access, response).await);
            response = self.send(access, client, secret, second).await?;
            self.authentications.0 = second;
        }
        self.authentications.1 = None;
        if !response.status().is_success() {
            let error = refusal(access, response).await;
            return Err(Error { message: earlier + &error.message, ..error });
        }
        let url = without_query(&self.url);
        let json = body::read(&mut response, None, RESPONSE_BYTES_MAX, UNAVAILABLE).await?;
        // The body is not quoted, because it may have a token under another name.
        Grant::parse(&json).ok_or_else(|| {
            Error::permanent(
                REFUSED,
                format!("the response of {url} has no `access_token` of the type Bearer"),
            )
        })
    }

    /// It follows no redirect, which would take the secret elsewhere.
    async fn send(
        &self,
        access: &Access,
        client: &OAuthClient,
        secret: &str,
        authentication: Authentication,
    ) -> Result<Response, Error> {
        let scope = client.scopes.as_ref().map_or_else(|| self.scope.clone(), |scopes| scopes.join(" "));
        let resource = client.resource.as_deref().unwrap_or(&self.resource);
        let mut form =
            vec![("grant_type", "client_credentials"), ("scope", scope.as_str()), ("resource", resource)];
        form.retain(|(_, value)| !value.is_empty());
        let mut request = access.client.for_url(&self.url)?.post(self.url.clone());
        match authentication {
            Authentication::Basic => {
                let (id, secret) = (encode(&client.id), encode(secret));
                access.secrets.learn(&STANDARD.encode(format!("{id}:{secret}")));
                request = request.basic_auth(id, Some(secret));
            }
            Authentication::Post => {
                form.extend([("client_id", client.id.as_str()), ("client_secret", secret)])
            }
        }
        let response = request.header(ACCEPT, "application/json").form(&form).timeout(TIMEOUT).send().await;
        response.map_err(|error| Error::from_transport(UNAVAILABLE, &error))
    }
}

async fn refusal(access: &Access, mut response: Response) -> Error {
    let text = body::beginning(&mut response, ERROR_BYTES_MAX).await;
    let text = body::quote(&response, text, &access.secrets.spellings());
    let (status, url) = (response.status(), without_query(response.url()));
    let code = if is_transient_status(status.as_u16()) { UNAVAILABLE } else { REFUSED };
    Error::from_status(code, &response, format!("{status} from {url}: {text}"))
}

impl Grant {
    fn parse(json: &[u8]) -> Option<Self> {
        let response: Value = serde_json::from_slice(json).ok()?;
        let is_bearer =
            response["token_type"].as_str().is_none_or(|name| name.eq_ignore_ascii_case("bearer"));
        let token = response["access_token"].as_str().filter(|token| is_bearer && !token.is_empty())?;
        // Some servers write the number as a string. Without one, a token is used until it is refused.
        let seconds =
            response["expires_in"].as_f64().or_else(|| response["expires_in"].as_str()?.parse().ok());
        let life = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
        let life = life.filter(|life| !life.is_zero()).unwrap_or(Duration::MAX);
        Some(Self { token: token.to_owned(), header: sensitive_header(&format!("Bearer {token}"))?, life })
    }
}
