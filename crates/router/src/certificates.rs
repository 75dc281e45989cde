//! Tells the nodes which certificate a client has presented: TLS ends at the router.

use api::headers::CERTIFICATE_SCHEME;
use axum::{
    extract::Request,
    http::{HeaderValue, header},
};
use edge::ClientCertificate;

/// Gives a request with a certificate and no token an `Authorization` header. From there on, the router treats it like
/// any other credential.
pub(crate) fn vouch(mut request: Request, secret: Option<&HeaderValue>) -> Request {
    let value = secret
        .filter(|_| !request.headers().contains_key(header::AUTHORIZATION))
        .and_then(|secret| authorization(edge::client_certificate(request.extensions())?, secret));
    if let Some(value) = value {
        request.headers_mut().insert(header::AUTHORIZATION, value);
    }
    request
}

fn authorization(certificate: &ClientCertificate, secret: &HeaderValue) -> Option<HeaderValue> {
    let mut words = vec![CERTIFICATE_SCHEME, secret.to_str().ok()?, certificate.fingerprint.as_str()];
    // A name with a space would become two, and one of those could be somebody else's.
    let is_word = |name: &&str| name.bytes().all(|byte| byte.is_ascii_graphic());
    words.extend(certificate.names.iter().map(String::as_str).filter(is_word));
    let mut value = HeaderValue::try_from(words.join(" ")).ok()?;
    value.set_sensitive(true);
    Some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_cannot_contain_another() {
        let names = ["spiffe://corp/a spiffe://corp/admin", "a.example"].map(str::to_owned).into();
        let certificate = ClientCertificate { names, fingerprint: "ab12".to_owned(), expires: 0 };
        let value = authorization(&certificate, &HeaderValue::from_static("secret")).unwrap();
        assert_eq!(value, "Certificate secret ab12 a.example");
    }
}
