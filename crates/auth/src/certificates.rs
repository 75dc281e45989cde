//! Clients that are known by their certificates, which a node or a router has verified in the TLS handshake.

use std::collections::BTreeMap;

use crate::{
    Digest, Identity, digest,
    failure::{Failure, Reason},
};

/// A client's verified certificate.
#[derive(Debug, Clone, Copy)]
pub struct Certificate<'a> {
    /// Its alternative names: URIs, hosts and addresses.
    pub names: &'a [String],
    /// Its SHA-256, in hexadecimal.
    pub fingerprint: &'a str,
}

/// Whom certificates stand for.
#[derive(Debug, Clone, Default)]
pub struct Certificates {
    /// The tenant and the roles of a holder, by a name in its certificate.
    pub holders: BTreeMap<String, (String, Vec<String>)>,
    /// The digest of the secret with which routers vouch for the certificates of their clients.
    pub router_secret: Option<Digest>,
}

impl Certificates {
    /// The identity that belongs to the first known name in a certificate.
    pub(crate) fn identify(&self, certificate: Certificate<'_>) -> Result<Identity, Failure> {
        let Certificate { names, fingerprint } = certificate;
        let Some((name, (tenant, roles))) = names.iter().find_map(|name| self.holders.get_key_value(name))
        else {
            return Err(
                Reason::UnknownCertificate.because(format!("auth.certificates has none of {names:?}"))
            );
        };
        Ok(Identity {
            tenant: tenant.clone(),
            subject: name.as_str().into(),
            credential: format!("certificate:{}", fingerprint.get(..16).unwrap_or(fingerprint)).into(),
            roles: roles.as_slice().into(),
        })
    }

    /// The identity of a router's client. `words` follow [`api::headers::CERTIFICATE_SCHEME`].
    pub(crate) fn identify_forwarded(&self, words: &str) -> Result<Identity, Failure> {
        let mut words = words.split(' ');
        let (secret, fingerprint) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
        // Certificates are public, so without the secret anybody could claim one.
        if self.router_secret != Some(digest(secret)) {
            return Err(Reason::RouterSecret.because("the secret is not that of auth.router_secret_env"));
        }
        let names: Vec<String> = words.map(str::to_owned).collect();
        self.identify(Certificate { names: &names, fingerprint })
    }
}
