//! AWS's signatures of requests.

use std::time::SystemTime;

use aws_sigv4::{
    http_request::{PayloadChecksumKind, SignableBody, SignableRequest, SigningSettings, sign},
    sign::v4,
};
use bytes::Bytes;
use ids::Digest;
use offload::offload;
use reqwest::{
    StatusCode, Url,
    header::{HeaderMap, HeaderName, HeaderValue},
};
use sha2::{Digest as _, Sha256};

/// How AWS says, with status 403, that credentials have expired or were replaced.
const STALE_PHRASES: [&str; 3] = ["expired", "unrecognizedclient", "security token"];

/// Signs requests with Signature Version 4.
pub(super) struct Signer {
    pub(super) credentials: aws_credential_types::Credentials,
    pub(super) region: String,
    pub(super) service: &'static str,
}

impl Signer {
    /// Adds the signature of a `POST` to its headers. The body is hashed in its pieces, so no file is copied.
    pub(super) fn sign(
        &self,
        url: &Url,
        headers: &mut HeaderMap,
        body: &[Bytes],
    ) -> Result<(), Box<dyn std::error::Error>> {
        let hash = offload(body.iter().map(Bytes::len).sum(), || {
            body.iter().fold(Sha256::new(), |hash, piece| hash.chain_update(piece)).finalize()
        });
        let mut settings = SigningSettings::default();
        settings.payload_checksum_kind = PayloadChecksumKind::XAmzSha256;
        let identity = self.credentials.clone().into();
        let parameters = v4::SigningParams::builder()
            .identity(&identity)
            .region(&self.region)
            .name(self.service)
            .time(wall_clock())
            .settings(settings)
            .build()?
            .into();
        let signed = headers.iter().filter_map(|(name, value)| Some((name.as_str(), value.to_str().ok()?)));
        let hash = SignableBody::Precomputed(Digest(hash.into()).to_string());
        let request = SignableRequest::new("POST", url.as_str(), signed, hash)?;
        let (instructions, _) = sign(request, &parameters)?.into_parts();
        for (name, value) in instructions.headers() {
            let mut value = HeaderValue::from_str(value)?;
            value.set_sensitive(true);
            headers.insert(HeaderName::from_bytes(name.as_bytes())?, value);
        }
        Ok(())
    }
}

/// Whether a response with status 403 refuses the credentials themselves, rather than what they ask for.
pub(super) fn is_stale(status: StatusCode, headers: &HeaderMap, body: &str) -> bool {
    let name = headers.get("x-amzn-errortype").and_then(|name| name.to_str().ok()).unwrap_or_default();
    let said = format!("{name} {body}").to_ascii_lowercase();
    status == StatusCode::FORBIDDEN && STALE_PHRASES.iter().any(|phrase| said.contains(phrase))
}

#[expect(clippy::disallowed_methods, reason = "AWS compares signatures and expiries with the real time")]
pub(super) fn wall_clock() -> SystemTime {
    SystemTime::now()
}
