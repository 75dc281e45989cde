//! Master keys that never leave their service: Vault's transit engine and AWS KMS.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use keyring::{Error, Master, Secret, Wrapped};

use crate::{
    reference::{is_aws_id, is_path},
    stores::{self, Direction},
};

/// The master key that a text names: `file:PATH`, `vault:MOUNT/KEY`, or `kms:aws:KEY` with the id, the ARN or an alias
/// of the key. It is not used yet.
///
/// # Errors
///
/// The text has another form.
pub fn master(text: &str) -> Result<Arc<dyn Master>, Error> {
    if let Some(place) = Place::parse(text) {
        return Ok(Arc::new(RemoteMaster { name: text.to_owned(), place }));
    }
    // Without the text, which may be the key itself.
    keyring::master(text).map_err(|_| Error::Master {
        name: "of an unknown kind".to_owned(),
        reason:
            "expected file:PATH, such as \"file:/etc/orchestra/master.key\", vault:MOUNT/KEY or kms:aws:KEY"
                .to_owned(),
    })
}

/// Where a master key is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Place {
    Transit { mount: String, name: String },
    Kms { id: String },
}

impl Place {
    fn parse(text: &str) -> Option<Self> {
        if let Some(id) = text.strip_prefix("kms:aws:") {
            return is_aws_id(id).then(|| Self::Kms { id: id.to_owned() });
        }
        let (mount, name) = text.strip_prefix("vault:").filter(|path| is_path(path))?.rsplit_once('/')?;
        Some(Self::Transit { mount: mount.to_owned(), name: name.to_owned() })
    }
}

#[derive(Debug)]
struct RemoteMaster {
    /// Also its id. The service puts the version of the key into what it wraps.
    name: String,
    place: Place,
}

impl RemoteMaster {
    async fn transform(&self, direction: Direction, input: &[u8]) -> Result<Vec<u8>, Error> {
        let output = stores::of_process().transform(&self.place, direction, input).await;
        output.map_err(|reason| Error::Master { name: self.name.clone(), reason })
    }
}

impl Master for RemoteMaster {
    fn name(&self) -> &str {
        &self.name
    }

    fn wrap<'a>(&'a self, secret: &'a [u8]) -> BoxFuture<'a, Result<Wrapped, Error>> {
        Box::pin(async move {
            let bytes = self.transform(Direction::Wrap, secret).await?;
            Ok(Wrapped { master: self.name.clone(), bytes })
        })
    }

    fn unwrap<'a>(&'a self, wrapped: &'a Wrapped) -> BoxFuture<'a, Result<Option<Secret>, Error>> {
        Box::pin(async move {
            if wrapped.master != self.name {
                return Ok(None);
            }
            Ok(Some(Secret::new(self.transform(Direction::Unwrap, &wrapped.bytes).await?)))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_master_key_is_in_a_file_in_vault_or_in_kms() {
        for text in ["file:/a", "vault:transit/orchestra", "vault:teams/transit/a", "kms:aws:alias/orchestra"]
        {
            assert_eq!(master(text).unwrap().name(), text);
        }
        for text in ["canary", "vault:canary", "vault:transit/", "vault:../a", "kms:aws:", "kms:gcp:a"] {
            let error = master(text).unwrap_err().to_string();
            assert!(error.contains("vault:MOUNT/KEY or kms:aws:KEY") && !error.contains("canary"), "{error}");
        }
    }
}
