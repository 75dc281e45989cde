//! The sink that posts entries to a receiver.

use std::time::Duration;

use providers::{Redactor, Secret};
use reqwest::{Certificate, Client, header::CONTENT_TYPE, redirect};

use crate::outbound::{client_for, describe};

const TIMEOUT: Duration = Duration::from_secs(10);

/// A receiver of `application/x-ndjson`.
pub struct HttpsSink {
    client: Client,
    url: String,
    token: Option<Secret>,
    redactor: Redactor,
}

impl HttpsSink {
    /// `ca` has the certificates, in PEM, to trust instead of those of the system.
    ///
    /// # Errors
    ///
    /// The token cannot be read, or `ca` has no certificate. The error begins with the name of the setting.
    pub fn new(
        url: String,
        token: Option<Secret>,
        ca: Option<&[u8]>,
        redactor: Redactor,
    ) -> Result<Self, String> {
        // A redirect would turn the request into one without a body, whose success proves nothing.
        let mut client = client_for(&url).timeout(TIMEOUT).redirect(redirect::Policy::none());
        if let Some(pem) = ca {
            let certificates = Certificate::from_pem_bundle(pem).ok().filter(|found| !found.is_empty());
            client = client.tls_certs_only(certificates.ok_or("ca: expected certificates in PEM")?);
        }
        let client = client.build().map_err(|error| format!("ca: {}", describe(error)))?;
        let sink = Self { client, url, token, redactor };
        sink.token()?;
        Ok(sink)
    }

    /// Reads the token each time, so that it can be rotated.
    fn token(&self) -> Result<Option<String>, String> {
        let token = self.token.as_ref().map(Secret::read).transpose();
        let token = token.map_err(|error| format!("token_env: {error}"))?;
        token.iter().for_each(|token| self.redactor.learn(token));
        Ok(token)
    }

    pub(super) async fn write(&self, lines: String) -> Result<(), String> {
        let mut request =
            self.client.post(&self.url).header(CONTENT_TYPE, "application/x-ndjson").body(lines);
        if let Some(token) = self.token()? {
            request = request.bearer_auth(token);
        }
        let status = request.send().await.map_err(describe)?.status();
        if status.is_success() { Ok(()) } else { Err(format!("the receiver has answered {status}")) }
    }
}

impl std::fmt::Debug for HttpsSink {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HttpsSink").finish_non_exhaustive()
    }
}
