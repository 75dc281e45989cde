//! Ed25519 signatures of manifests. A manifest has the checksum of every file, so its signature covers the backup.
//!
//! The signature is the second line of a manifest, and signs the bytes of all other lines. So the manifest stays one
//! JSON object, which is written at once and which earlier releases can read, and no canonical form is needed.

use std::{fmt, str::FromStr, sync::Arc};

use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};
use base64::{Engine as _, engine::general_purpose::STANDARD};

use crate::{Error, Manifest};

/// The first line of a manifest.
const OPENING: &str = "{\n";
/// What stands before and after the signer and the signature.
const LINE: (&str, &str) = ("  \"signature\": \"ed25519 ", "\",\n");
/// What the DER of an Ed25519 public key begins with (RFC 8410).
const PUBLIC_KEY_PREFIX: [u8; 12] = [0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00];

/// A private key that signs manifests. It is parsed from PEM.
#[derive(Debug, Clone)]
pub struct SigningKey(Arc<Ed25519KeyPair>);

/// The public key of a [`SigningKey`]. It is parsed from PEM, and shown as the line between the markers there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Signer(Vec<u8>);

/// What the signature of a stored manifest says.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Signature {
    /// There is none.
    #[default]
    Missing,
    /// The manifest is as the holder of this key wrote it. Anybody may have made that key.
    Valid(Signer),
    /// The manifest has changed since it was signed.
    Invalid,
}

impl FromStr for SigningKey {
    type Err = &'static str;

    fn from_str(pem: &str) -> Result<Self, Self::Err> {
        let pair = decode_pem(pem, "PRIVATE KEY").and_then(|der| Ed25519KeyPair::from_pkcs8(&der).ok());
        pair.map(|pair| Self(Arc::new(pair))).ok_or(
            "expected an Ed25519 private key in PEM, as `openssl genpkey -algorithm ed25519` writes it",
        )
    }
}

impl SigningKey {
    /// Its public key.
    #[must_use]
    pub fn signer(&self) -> Signer {
        Signer(self.0.public_key().as_ref().to_vec())
    }

    /// Adds a signature to a manifest that is printed with a field on each line.
    pub(crate) fn sign(&self, manifest: &str) -> String {
        let signature = STANDARD.encode(self.0.sign(manifest.as_bytes()));
        let ((before, after), signer) = (LINE, self.signer());
        manifest.replacen(OPENING, &format!("{OPENING}{before}{signer} {signature}{after}"), 1)
    }
}

impl FromStr for Signer {
    type Err = &'static str;

    fn from_str(pem: &str) -> Result<Self, Self::Err> {
        decode_pem(pem, "PUBLIC KEY")
            .and_then(|der| Self::from_der(&der))
            .ok_or("expected an Ed25519 public key in PEM, as `openssl pkey -pubout` writes it")
    }
}

impl Signer {
    fn from_der(der: &[u8]) -> Option<Self> {
        let key = der.strip_prefix(&PUBLIC_KEY_PREFIX)?;
        (key.len() == 32).then(|| Self(key.to_vec()))
    }
}

impl fmt::Display for Signer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&STANDARD.encode([PUBLIC_KEY_PREFIX.as_slice(), self.0.as_slice()].concat()))
    }
}

impl Signature {
    /// Checks a stored manifest that has the field `signature`.
    pub(crate) fn of(stored: &[u8]) -> Self {
        let verify = || {
            let text = std::str::from_utf8(stored).ok()?;
            let (line, rest) = text.strip_prefix(OPENING)?.strip_prefix(LINE.0)?.split_once(LINE.1)?;
            let (signer, signature) = line.split_once(' ')?;
            let signer = Signer::from_der(&STANDARD.decode(signer).ok()?)?;
            let (signed, signature) = (format!("{OPENING}{rest}"), STANDARD.decode(signature).ok()?);
            UnparsedPublicKey::new(&ED25519, &signer.0).verify(signed.as_bytes(), &signature).ok()?;
            Some(signer)
        };
        verify().map_or(Self::Invalid, Self::Valid)
    }

    /// Who has made it, if it is valid.
    #[must_use]
    pub fn signer(&self) -> Option<&Signer> {
        match self {
            Self::Valid(signer) => Some(signer),
            Self::Missing | Self::Invalid => None,
        }
    }
}

impl Manifest {
    /// Checks that one of `signers` has written this manifest. Without any, only an unsigned one is accepted.
    ///
    /// # Errors
    ///
    /// The manifest has changed, lacks a signature, or has that of another key.
    pub fn check_signature(&self, signers: &[Signer]) -> Result<(), Error> {
        let reason = match &self.signature {
            Signature::Missing if signers.is_empty() => return Ok(()),
            Signature::Valid(signer) if signers.contains(signer) => return Ok(()),
            Signature::Missing => "is not signed".to_owned(),
            Signature::Valid(signer) => format!("is signed by {signer}, which is not a trusted signer"),
            Signature::Invalid => "has changed since it was signed".to_owned(),
        };
        Err(Error::Untrusted { id: self.id.clone(), reason })
    }
}

fn decode_pem(pem: &str, label: &str) -> Option<Vec<u8>> {
    let (_, rest) = pem.split_once(&format!("-----BEGIN {label}-----"))?;
    let (body, _) = rest.split_once(&format!("-----END {label}-----"))?;
    STANDARD.decode(body.split_whitespace().collect::<String>()).ok()
}

#[cfg(test)]
impl SigningKey {
    pub(crate) fn from_seed(seed: u8) -> Self {
        Self(Arc::new(Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_changed_bit_breaks_the_signature() {
        let key = SigningKey::from_seed(1);
        let signed = key.sign("{\n  \"id\": \"1\"\n}").into_bytes();
        assert_eq!(Signature::of(&signed), Signature::Valid(key.signer()));
        assert_eq!(serde_json::from_slice::<serde_json::Value>(&signed).unwrap()["id"], "1");
        for bit in 0..signed.len() * 8 {
            let mut changed = signed.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Signature::of(&changed), Signature::Invalid, "bit {bit}");
        }
    }

    #[test]
    fn keys_are_read_as_rfc_8410_prints_them() {
        let pem =
            |label: &str, body: &str| format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----\n");
        let private = pem("PRIVATE KEY", "MC4CAQAwBQYDK2VwBCIEINTuctv5E1hK1bbY8fdp+K06/nwoy/HU++CXqI9EdVhC");
        let public = pem("PUBLIC KEY", "MCowBQYDK2VwAyEAGb9ECWmEzf6FQbrBZ9w7lshQhqowtrbLDFw4rXAxZuE=");
        let signer: Signer = public.parse().unwrap();
        assert_eq!(private.parse::<SigningKey>().unwrap().signer(), signer);
        assert!(public.contains(&signer.to_string()));
        assert!(public.parse::<SigningKey>().is_err() && private.parse::<Signer>().is_err());
    }
}
