//! Signs JWTs as an issuer would, and without the library that verifies them.

use anyhow::{anyhow, bail};
use aws_lc_rs::{
    hmac,
    rand::SystemRandom,
    rsa,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair as _, RSA_PKCS1_SHA256},
};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use serde_json::{Value, json};

enum Key {
    Ed(Ed25519KeyPair),
    Ec(EcdsaKeyPair),
    Rsa(rsa::KeyPair),
    Secret(Vec<u8>),
}

/// A signing key with its id.
pub struct Signer {
    algorithm: &'static str,
    id: String,
    key: Key,
}

impl Signer {
    /// Generates a key for `EdDSA`, `ES256` or `RS256`.
    ///
    /// # Errors
    ///
    /// The algorithm is another one.
    pub fn new(algorithm: &'static str, id: &str) -> anyhow::Result<Self> {
        let key = match algorithm {
            "EdDSA" => Ed25519KeyPair::generate().map(Key::Ed),
            "ES256" => EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).map(Key::Ec),
            "RS256" => rsa::KeyPair::generate(rsa::KeySize::Rsa2048).map(Key::Rsa),
            _ => bail!("expected EdDSA, ES256 or RS256, found {algorithm}"),
        };
        Ok(Self { algorithm, id: id.to_owned(), key: key.map_err(|error| anyhow!("generate a key: {error}"))? })
    }

    /// Signs with `HS256`.
    #[must_use]
    pub fn with_secret(secret: &[u8], id: &str) -> Self {
        Self { algorithm: "HS256", id: id.to_owned(), key: Key::Secret(secret.to_vec()) }
    }

    /// What a verifier needs: the public key, or the secret.
    #[must_use]
    pub fn public_key(&self) -> &[u8] {
        match &self.key {
            Key::Ed(key) => key.public_key().as_ref(),
            Key::Ec(key) => key.public_key().as_ref(),
            Key::Rsa(key) => key.public_key().as_ref(),
            Key::Secret(secret) => secret,
        }
    }

    /// The same as a JSON Web Key.
    #[must_use]
    pub fn jwk(&self) -> Value {
        let (kid, bytes) = (&self.id, self.public_key());
        match &self.key {
            Key::Ed(_) => json!({"kid": kid, "kty": "OKP", "crv": "Ed25519", "x": encode(bytes)}),
            Key::Ec(_) => {
                let (x, y) = bytes[1..].split_at(32);
                json!({"kid": kid, "kty": "EC", "crv": "P-256", "x": encode(x), "y": encode(y)})
            }
            Key::Rsa(key) => {
                let rsa::PublicKeyComponents { n, e } = rsa::PublicKeyComponents::<Vec<u8>>::from(key.public_key());
                json!({"kid": kid, "kty": "RSA", "n": encode(&n), "e": encode(&e)})
            }
            Key::Secret(_) => json!({"kid": kid, "kty": "oct", "k": encode(bytes)}),
        }
    }

    /// A token with these claims.
    #[must_use]
    pub fn sign(&self, claims: &Value) -> String {
        self.sign_with_header(&json!({"alg": self.algorithm, "kid": self.id}), claims)
    }

    /// A token with any header, which need not be true.
    #[must_use]
    pub fn sign_with_header(&self, header: &Value, claims: &Value) -> String {
        let message = [header, claims].map(|part| encode(part.to_string().as_bytes())).join(".");
        let (bytes, random) = (message.as_bytes(), SystemRandom::new());
        let signature = match &self.key {
            Key::Ed(key) => encode(key.sign(bytes).as_ref()),
            Key::Ec(key) => encode(key.sign(&random, bytes).expect("a generated key signs").as_ref()),
            Key::Rsa(key) => {
                let mut signature = vec![0; key.public_modulus_len()];
                key.sign(&RSA_PKCS1_SHA256, &random, bytes, &mut signature).expect("a generated key signs");
                encode(&signature)
            }
            Key::Secret(secret) => encode(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), bytes).as_ref()),
        };
        format!("{message}.{signature}")
    }
}

fn encode(bytes: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}
