//! Master keys that never leave their service: Vault's transit engine and AWS KMS.

use std::fmt;

use crate::{
    reference::{is_aws_id, is_path},
    stores::{self, Direction},
};

/// A key in Vault or AWS KMS, which encrypts other keys. Its methods block until the service has answered or timed out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoteKey(pub(crate) Place);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Place {
    Transit { mount: String, name: String },
    Kms { id: String },
}

impl RemoteKey {
    /// Reads `vault:MOUNT/KEY`, or `kms:aws:KEY` with the id, the ARN or an alias of the key.
    ///
    /// # Errors
    ///
    /// The text has neither form.
    pub fn parse(text: &str) -> Result<Self, String> {
        let transit = text.strip_prefix("vault:").filter(|path| is_path(path)).and_then(|path| {
            let (mount, name) = path.rsplit_once('/')?;
            Some(Place::Transit { mount: mount.to_owned(), name: name.to_owned() })
        });
        let kms = text.strip_prefix("kms:aws:").filter(|id| is_aws_id(id));
        let place = transit.or_else(|| kms.map(|id| Place::Kms { id: id.to_owned() }));
        place.map(Self).ok_or_else(|| format!("{text:?}: expected vault:MOUNT/KEY or kms:aws:KEY"))
    }

    /// Encrypts a key.
    ///
    /// # Errors
    ///
    /// The service is unreachable or refuses. The error names this key.
    pub fn wrap(&self, key: &[u8]) -> Result<Vec<u8>, String> {
        stores::of_process().transform(self, Direction::Wrap, key)
    }

    /// Decrypts what [`RemoteKey::wrap`] has returned.
    ///
    /// # Errors
    ///
    /// The service is unreachable or refuses, as it does if the bytes were changed or are of another key.
    pub fn unwrap(&self, wrapped: &[u8]) -> Result<Vec<u8>, String> {
        stores::of_process().transform(self, Direction::Unwrap, wrapped)
    }
}

impl fmt::Display for RemoteKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Place::Transit { mount, name } => write!(f, "vault:{mount}/{name}"),
            Place::Kms { id } => write!(f, "kms:aws:{id}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_in_vault_or_in_kms() {
        for text in ["vault:transit/orchestra", "vault:teams/transit/a", "kms:aws:alias/orchestra"] {
            assert_eq!(RemoteKey::parse(text).unwrap().to_string(), text);
        }
        for text in ["vault:orchestra", "vault:transit/", "vault:../a", "kms:aws:", "kms:gcp:a"] {
            assert!(RemoteKey::parse(text).unwrap_err().contains("expected vault:MOUNT/KEY"), "{text}");
        }
    }
}
