//! The access tokens of an MCP server that expects OAuth: kept, and renewed before they expire or after a 401.

mod discovery;
mod grant;

use std::{collections::VecDeque, sync::Arc, time::Duration};

use parking_lot::Mutex;
use reqwest::{
    Url,
    header::{HeaderMap, HeaderValue},
};
use tokio::time::Instant;

use self::{
    discovery::Challenge,
    grant::{Endpoint, Grant},
};
use crate::{access::Access, error::Error, policy::OAuthClient, secrets::Secrets};

/// How long before its end a token is renewed, unless that is more than half of its life.
const MARGIN: Duration = Duration::from_secs(60);
/// For how long the authorization server is left alone if asking again would be in vain. It may lock a client out.
const REST: Duration = Duration::from_secs(10);
/// How many tokens are removed from outputs. Earlier ones have expired or were refused.
const REDACTED_MAX: usize = 8;

/// The tokens of one server.
pub(super) struct Tokens {
    access: Arc<Access>,
    name: String,
    url: Url,
    client: OAuthClient,
    token: Mutex<Option<Token>>,
    /// It is locked during a renewal, so that requests share one.
    history: tokio::sync::Mutex<History>,
}

#[derive(Clone)]
struct Token {
    header: HeaderValue,
    received_at: Instant,
    life: Duration,
    /// Whether it replaces one that was refused, and has not been accepted itself.
    is_on_trial: bool,
}

/// What earlier renewals have shown.
#[derive(Default)]
struct History {
    challenge: Challenge,
    /// The endpoint that has issued the last token, unless it has refused since or may have changed.
    endpoint: Option<Endpoint>,
    /// The authorization server that knows the client. The MCP server cannot direct the secret to another one later.
    issuer: Option<Url>,
    /// The last failure, with its time and the secret that was sent.
    failure: Option<(Instant, String, Error)>,
    redacted: VecDeque<String>,
}

/// The current secret of the client of a server.
pub(crate) fn client_secret(secrets: &Secrets, server: &str, client: &OAuthClient) -> Result<String, Error> {
    secrets.read(&format!("tools.mcp.{server}.oauth.client_secret_env"), &client.secret)
}

impl Token {
    fn is_fresh(&self) -> bool {
        self.received_at.elapsed() < self.life.saturating_sub(MARGIN.min(self.life / 2))
    }

    fn is_valid(&self) -> bool {
        self.received_at.elapsed() < self.life
    }
}

impl Tokens {
    pub(super) fn new(access: Arc<Access>, name: &str, url: Url, client: OAuthClient) -> Self {
        let (token, history) = Default::default();
        Self { access, name: name.to_owned(), url, client, token, history }
    }

    /// The header for a request; `None` until the server's refusal has said where tokens come from.
    pub(super) async fn current(&self) -> Result<Option<HeaderValue>, Error> {
        let kept = self.kept();
        if kept.as_ref().map_or_else(|| self.client.token_url.is_none(), Token::is_fresh) {
            return Ok(kept.map(|token| token.header));
        }
        let valid = kept.filter(Token::is_valid).map(|token| token.header);
        // While one request renews a token early, the others go on using it.
        let mut history = match self.history.try_lock() {
            Ok(history) => history,
            Err(_) if valid.is_some() => return Ok(valid),
            Err(_) => self.history.lock().await,
        };
        if let Some(token) = self.kept().filter(Token::is_fresh) {
            return Ok(Some(token.header));
        }
        self.replace(&mut history, false).await.or_else(|error| valid.ok_or(error)).map(Some)
    }

    /// The header to try after the server has refused a request with these headers; `None` if there is no better one.
    pub(super) async fn renew(
        &self,
        refused: Option<&HeaderValue>,
        headers: &HeaderMap,
    ) -> Result<Option<HeaderValue>, Error> {
        let mut history = self.history.lock().await;
        match self.kept() {
            Some(token) if Some(&token.header) != refused => return Ok(Some(token.header)),
            Some(token) if token.is_on_trial && token.received_at.elapsed() < REST => return Ok(None),
            _ => {}
        }
        let challenge = Challenge::from_headers(headers);
        let is_outdated = self.client.token_url.is_none() && challenge.has_directions();
        if let Some(endpoint) = history.endpoint.take_if(|_| is_outdated) {
            history.challenge.update(challenge, &endpoint.scope);
        } else if history.endpoint.is_none() {
            history.challenge = challenge;
        }
        self.replace(&mut history, refused.is_some()).await.map(Some)
    }

    /// Notes that the server has accepted a token.
    pub(super) fn confirm(&self, accepted: &HeaderValue) {
        let mut token = self.token.lock();
        if let Some(token) = token.as_mut().filter(|token| token.header == *accepted) {
            token.is_on_trial = false;
        }
    }

    fn kept(&self) -> Option<Token> {
        self.token.lock().clone()
    }

    async fn replace(&self, history: &mut History, is_on_trial: bool) -> Result<HeaderValue, Error> {
        let (began, secrets) = (Instant::now(), &self.access.secrets);
        let secret = client_secret(secrets, &self.name, &self.client)?;
        if let Some((at, sent, error)) = &history.failure
            && *sent == secret
            && at.elapsed() < if error.is_transient { error.retry_after } else { REST }
        {
            return Err(error.clone());
        }
        let granted = self.request(history, &secret).await.map_err(|error| Error {
            message: format!("no access token for tools.mcp.{}: {}", self.name, error.message),
            ..error
        });
        history.failure = granted.as_ref().err().map(|error| (Instant::now(), secret, error.clone()));
        if granted.as_ref().is_err_and(|error| !error.is_transient) {
            // A request without a token brings a new challenge, which may name other scopes.
            self.token.lock().take_if(|token| !token.is_valid());
        }
        let Grant { token, header, life } = granted?;
        secrets.learn(&token);
        history.redacted.retain(|earlier| *earlier != token);
        history.redacted.push_back(token);
        if history.redacted.len() > REDACTED_MAX
            && let Some(oldest) = history.redacted.pop_front()
        {
            secrets.forget(&oldest);
        }
        *self.token.lock() = Some(Token { header: header.clone(), received_at: began, life, is_on_trial });
        Ok(header)
    }

    async fn request(&self, history: &mut History, secret: &str) -> Result<Grant, Error> {
        let mut endpoint = match (history.endpoint.clone(), &self.client.token_url) {
            (Some(endpoint), _) => endpoint,
            (None, Some(url)) => discovery::configured(url.clone(), &self.url),
            (None, None) => {
                let (client, known) = (&self.access.client, history.issuer.as_ref());
                Box::pin(discovery::discover(client, &self.url, &history.challenge, known)).await?
            }
        };
        let granted = Box::pin(endpoint.request(&self.access, &self.client, secret)).await;
        match &granted {
            Ok(_) => (history.issuer, history.endpoint) = (endpoint.issuer.clone(), Some(endpoint)),
            Err(error) if !error.is_transient => history.endpoint = None,
            Err(_) => {}
        }
        granted
    }
}
