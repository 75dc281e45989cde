//! HashiCorp Vault: login, renewal of the token, version 2 of the KV engine, and the transit engine.

use std::{path::Path, sync::Arc, time::Duration};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use reqwest::{Method, StatusCode, Url, redirect};
use serde_json::{Value, json};
use tokio::{sync::Mutex, time::Instant};

use super::{
    Context, Direction, Login,
    endpoint::{Endpoint, Response, bytes_at, check_url, send, sensitive, text_at},
    refusal::Refusal,
};
use crate::{Error, Redactor, Secret};

/// How often it is checked whether the token is due for renewal, and a failed renewal repeated.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(500);
/// The age from which a valid token that is denied a path is replaced. A new one may have further policies.
const DENIED_AGE_MIN: Duration = Duration::from_mins(5);

pub(super) struct Vault {
    endpoint: Endpoint,
    namespace: Option<String>,
    login: Login,
    /// The token, or what it is given for. It is read for each use, so that it can be replaced.
    credential: Secret,
    /// Locked during a login, so that many requests cause only one.
    state: Mutex<State>,
    redactor: Redactor,
}

#[derive(Default)]
struct State {
    lease: Option<Lease>,
    refusal: Option<Refusal>,
}

#[derive(Clone)]
struct Lease {
    token: String,
    since: Instant,
    /// `None` if it cannot be renewed.
    renew_at: Option<Instant>,
}

impl Vault {
    /// Creates the client, and the task that renews its token.
    pub(super) fn start(context: &Context) -> Result<Arc<Self>, Error> {
        let options = &context.options.vault;
        let url = options.url.as_deref().or_else(|| context.variable("VAULT_ADDR"));
        let url = url.ok_or_else(|| Error::missing("set secrets.vault.url or VAULT_ADDR"))?;
        let ca = options.ca.as_deref().or_else(|| context.variable("VAULT_CACERT").map(Path::new));
        let namespace = options.namespace.as_deref().or_else(|| context.variable("VAULT_NAMESPACE"));
        let login = options.login.clone().unwrap_or_else(|| Login::Token { token: "VAULT_TOKEN".to_owned() });
        let (Login::Token { token: name }
        | Login::AppRole { secret_id: name, .. }
        | Login::Kubernetes { jwt: name, .. }) = &login;
        let credential = Secret::among(name, &|variable| context.variables.get(variable).cloned());
        // This thread would wait for itself.
        if credential.is_stored() {
            return Err(Error::missing(format!(
                "{name}: the credentials for Vault must be in a variable or a file"
            )));
        }
        let vault = Arc::new(Self {
            endpoint: Endpoint::new("Vault", url, ca, redirect::Policy::custom(follow_standby))?,
            namespace: namespace.map(str::to_owned),
            login,
            credential,
            state: Mutex::default(),
            redactor: context.redactor.clone(),
        });
        tokio::spawn(keep_renewing(Arc::clone(&vault)));
        Ok(vault)
    }

    /// The fields of the latest version of a secret.
    pub(super) async fn read(&self, mount: &str, path: &str) -> Result<Value, Error> {
        let response = self.call(&format!("{mount}/data/{path}"), None).await?;
        // A proxy that has lost its way to Vault may answer with this status too, but not in JSON.
        let is_missing = response.status == StatusCode::NOT_FOUND && response.body.is_object();
        let body = response.into_body(is_missing)?;
        let fields = body.pointer("/data/data").cloned();
        fields.ok_or_else(|| Error::unavailable("expected a response of version 2 of the KV engine"))
    }

    pub(super) async fn transform(
        &self,
        mount: &str,
        name: &str,
        direction: Direction,
        input: &[u8],
    ) -> Result<Vec<u8>, Error> {
        let (verb, body) = match direction {
            Direction::Wrap => ("encrypt", json!({"plaintext": STANDARD.encode(input)})),
            Direction::Unwrap => ("decrypt", json!({"ciphertext": String::from_utf8_lossy(input)})),
        };
        let body = self.call(&format!("{mount}/{verb}/{name}"), Some(&body)).await?.into_body(false)?;
        match direction {
            Direction::Wrap => Ok(text_at(&body, "/data/ciphertext")?.as_bytes().to_vec()),
            Direction::Unwrap => bytes_at(&body, "/data/plaintext"),
        }
    }

    /// Sends a request with the token, and once more with a new one if that has expired or was revoked.
    async fn call(&self, path: &str, body: Option<&Value>) -> Result<Response, Error> {
        let token = self.token(None).await?;
        let response = self.exchange(path, Some(&token), body).await?;
        if response.status != StatusCode::FORBIDDEN || self.is_worth_keeping(&token).await {
            return Ok(response);
        }
        let next = self.token(Some(&token)).await?;
        if next == token { Ok(response) } else { self.exchange(path, Some(&next), body).await }
    }

    /// Whether a token that was denied a path is new and valid, so that its policy is to blame. A login would then only
    /// use up the secret id, which may have a limited number of uses.
    async fn is_worth_keeping(&self, token: &str) -> bool {
        let lease = self.state.lock().await.lease.clone();
        let is_new =
            lease.is_some_and(|lease| lease.token == token && lease.since.elapsed() < DENIED_AGE_MIN);
        if !is_new || matches!(self.login, Login::Token { .. }) {
            return false;
        }
        let lookup = self.exchange("auth/token/lookup-self", Some(token), None).await;
        lookup.is_ok_and(|response| response.status.is_success())
    }

    async fn exchange(
        &self,
        path: &str,
        token: Option<&str>,
        body: Option<&Value>,
    ) -> Result<Response, Error> {
        let method = if body.is_some() { Method::POST } else { Method::GET };
        // Vault's agent and proxy can be set to refuse requests without this header.
        let mut request =
            self.endpoint.request(method, &format!("v1/{path}")).header("x-vault-request", "true");
        if let Some(token) = token {
            request = request.header("x-vault-token", sensitive(token)?);
        }
        if let Some(namespace) = &self.namespace {
            request = request.header("x-vault-namespace", namespace.as_str());
        }
        if let Some(body) = body {
            request = request.json(body);
        }
        send(request).await
    }

    /// The current token. Logs in if there is none, or only the one that was `refused`.
    async fn token(&self, refused: Option<&str>) -> Result<String, Error> {
        let mut state = self.state.lock().await;
        let State { lease, refusal } = &mut *state;
        let usable =
            lease.as_ref().map(|lease| lease.token.clone()).filter(|token| Some(token.as_str()) != refused);
        let (mount, mut body, field) = match (&self.login, usable) {
            (Login::Token { .. }, _) => {
                let token = self.read_credential()?;
                if lease.as_ref().is_none_or(|lease| lease.token != token) {
                    // The first renewal tells how long it lasts.
                    let now = Instant::now();
                    *lease = Some(Lease { token: token.clone(), since: now, renew_at: Some(now) });
                }
                return Ok(token);
            }
            (_, Some(token)) => return Ok(token),
            (Login::AppRole { mount, role_id, .. }, None) => {
                (mount, json!({"role_id": role_id}), "secret_id")
            }
            (Login::Kubernetes { mount, role, .. }, None) => (mount, json!({"role": role}), "jwt"),
        };
        let credential = self.read_credential()?;
        refusal.as_ref().map_or(Ok(()), |refusal| refusal.check(&credential))?;
        body[field] = credential.as_str().into();
        let response = self.exchange(&format!("auth/{mount}/login"), None, Some(&body)).await?;
        if !response.status.is_success() {
            return Err(Refusal::record(refusal, &self.login, &credential, &response));
        }
        let token = text_at(&response.body, "/auth/client_token")?.to_owned();
        self.redactor.learn(&token);
        *lease = Some(Lease {
            token: token.clone(),
            since: Instant::now(),
            renew_at: renewal_time(&response.body),
        });
        *refusal = None;
        Ok(token)
    }

    fn read_credential(&self) -> Result<String, Error> {
        // A file that is being replaced says nothing about the secrets, so their values stay in use.
        let value = self.credential.read().map_err(Error::unavailable)?;
        self.redactor.learn(&value);
        Ok(value)
    }

    async fn renew_if_due(&self) {
        let lease = self.state.lock().await.lease.clone();
        let Some(Lease { token, renew_at: Some(at), .. }) = lease else { return };
        if at > Instant::now() {
            return;
        }
        let renew_at = match self.exchange("auth/token/renew-self", Some(&token), Some(&json!({}))).await {
            Ok(response) if response.status.is_success() => renewal_time(&response.body),
            // It never expires, may not be renewed, or has expired. A refused request then leads to a login.
            Ok(response) if [StatusCode::BAD_REQUEST, StatusCode::FORBIDDEN].contains(&response.status) => {
                None
            }
            // The reads of secrets report that Vault is away.
            _ => Some(at),
        };
        let mut state = self.state.lock().await;
        if let Some(lease) = state.lease.as_mut().filter(|lease| lease.token == token) {
            lease.renew_at = renew_at;
        }
    }
}

fn follow_standby(attempt: redirect::Attempt<'_>) -> redirect::Action {
    if leads_to_active_node(attempt.status(), attempt.previous(), attempt.url()) {
        attempt.follow()
    } else {
        attempt.stop()
    }
}

/// Whether a redirect is that of a standby that cannot forward a request: the first one, to the same path, and without
/// a loss of TLS (<https://developer.hashicorp.com/vault/docs/concepts/ha>). No other one may get the credentials, such
/// as that of a proxy to its login page.
pub(super) fn leads_to_active_node(status: StatusCode, previous: &[Url], next: &Url) -> bool {
    let [first] = previous else { return false };
    status == StatusCode::TEMPORARY_REDIRECT
        && next.path() == first.path()
        && (next.scheme() == "https" || first.scheme() == "http")
        && check_url(next.as_str()).is_ok()
}

async fn keep_renewing(vault: Arc<Vault>) {
    loop {
        vault.renew_if_due().await;
        tokio::time::sleep(RENEWAL_INTERVAL).await;
    }
}

/// After two thirds of the lease that a login or a renewal has granted.
fn renewal_time(body: &Value) -> Option<Instant> {
    let auth = &body["auth"];
    let seconds =
        auth["lease_duration"].as_u64().filter(|seconds| *seconds > 0 && auth["renewable"] == true)?;
    Instant::now().checked_add(Duration::from_secs(seconds) / 3 * 2)
}
