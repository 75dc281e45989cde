//! Sends a request, and reads the head of its response. Credentials that are refused get one renewal.

use std::convert::Infallible;

use bytes::Bytes;
use reqwest::{
    Body, RequestBuilder, Response, StatusCode, Url,
    header::{ACCEPT_ENCODING, CONTENT_LENGTH, HeaderMap, LOCATION},
};
use tokio::time::{Instant, timeout_at};

use super::{HttpProvider, Rejected};
use crate::{CallError, error};

/// Maximum size of an error body that is read, in bytes.
const ERROR_BYTES_MAX: usize = 64 << 10;

/// A `POST` that lacks only the cloud's credentials.
pub(super) struct Outgoing {
    pub(super) url: Url,
    pub(super) headers: HeaderMap,
    pub(super) body: Vec<Bytes>,
}

impl HttpProvider {
    /// Returns a successful response, and when its request was sent. A request that is sent again is written again, so
    /// that no copy of it is kept meanwhile.
    #[expect(clippy::result_large_err, reason = "returned once per request to a model")]
    pub(super) async fn exchange(
        &self,
        write: impl Fn() -> Result<Outgoing, CallError>,
    ) -> Result<(Response, Instant), Rejected> {
        let mut may_renew = true;
        loop {
            let grant = match &self.credentials {
                Some(credentials) => Some(credentials.current().await?),
                None => None,
            };
            let started = Instant::now();
            let deadline = started + self.options.first_token_timeout;
            let sending = {
                let mut outgoing = write()?;
                if let Some(grant) = &grant {
                    grant.apply(&outgoing.url, &mut outgoing.headers, &outgoing.body)?;
                }
                self.post(outgoing).send()
            };
            let sent = timeout_at(deadline, sending).await;
            let response = sent.map_err(|_| self.first_token_timeout_error())?.map_err(connection_error)?;
            if response.status().is_success() {
                return Ok((response, started));
            }
            let (status, headers) = (response.status(), response.headers().clone());
            let mut body = Vec::new();
            // The status says enough if the body breaks off.
            let _ = timeout_at(deadline, read_body(response, &mut body, ERROR_BYTES_MAX)).await;
            let body = String::from_utf8_lossy(&body).into_owned();
            if let Some((credentials, grant)) = self.credentials.as_ref().zip(grant)
                && may_renew
                && grant.is_refused(status, &headers, &body)
            {
                credentials.discard(&grant);
                may_renew = false;
                continue;
            }
            return Err(Rejected::new(response_error(status, &headers, &body), |_| body));
        }
    }

    fn post(&self, Outgoing { url, headers, body }: Outgoing) -> RequestBuilder {
        // Appended, so that the credentials of the URL are sent too.
        let call = headers.iter().fold(self.client.post(url), |call, (name, value)| call.header(name, value));
        // A gateway that compresses a stream holds its events back. One that does so anyway is understood.
        let call = call.header(ACCEPT_ENCODING, "identity");
        // Some gateways refuse a body of unknown length.
        let call = call.header(CONTENT_LENGTH, body.iter().map(Bytes::len).sum::<usize>());
        // As a stream, because the client would keep a body that it can clone until the response arrives.
        call.body(Body::wrap_stream(futures_util::stream::iter(body.into_iter().map(Ok::<_, Infallible>))))
    }
}

/// The error of a response that is no success. That of a redirect names its target, whose query may have a key.
fn response_error(status: StatusCode, headers: &HeaderMap, body: &str) -> CallError {
    let error = error::from_response(status, headers, body);
    let target = headers.get(LOCATION).and_then(|target| target.to_str().ok()?.split('?').next());
    match target.filter(|_| status.is_redirection()) {
        Some(target) => {
            let message = format!("{status}: not followed to {target}; correct the provider's base_url");
            CallError { message, ..error }
        }
        None if status == StatusCode::NOT_FOUND => {
            let message = format!("{}; check the model's name and the provider's base_url", error.message);
            CallError { message, ..error }
        }
        None => error,
    }
}

/// Appends a body, up to a maximum size.
pub(super) async fn read_body(
    mut response: Response,
    body: &mut Vec<u8>,
    bytes_max: usize,
) -> Result<(), CallError> {
    while body.len() < bytes_max {
        let Some(piece) = response.chunk().await.map_err(connection_error)? else { break };
        body.extend_from_slice(&piece[..piece.len().min(bytes_max - body.len())]);
    }
    Ok(())
}

/// Describes a failed connection.
pub(super) fn connection_error(error: reqwest::Error) -> CallError {
    let code = if error.is_body() || error.is_decode() { "stream_broken" } else { "unreachable" };
    let error = error.without_url();
    let mut message = error.to_string();
    let mut cause = std::error::Error::source(&error);
    let mut unhealthy = !error.is_builder();
    while let Some(error) = cause {
        message = format!("{message}: {error}");
        unhealthy &= !error.downcast_ref().is_some_and(is_local_shortage);
        cause = error.source();
    }
    CallError::transient(code, message, unhealthy)
}

/// Whether this machine has run out of files or ports, which is no fault of the vendor.
fn is_local_shortage(error: &std::io::Error) -> bool {
    /// `ENFILE` and `EMFILE`, for which there is no stable kind.
    const OUT_OF_FILES: [i32; 2] = [23, 24];
    error.kind() == std::io::ErrorKind::AddrNotAvailable
        || error.raw_os_error().is_some_and(|code| OUT_OF_FILES.contains(&code))
}
