//! Master keys, which wrap data keys and never touch data.

use std::{fmt::Debug, sync::Arc};

use futures_util::future::BoxFuture;

use crate::{Error, MasterFile, Secret, Wrapped};

/// A master key, in a file or in a service. Its bytes need not be known to this process.
pub trait Master: Debug + Send + Sync {
    /// How it is written in the configuration.
    fn name(&self) -> &str;

    /// Wraps up to 1 KiB, with the newest version of the key.
    fn wrap<'a>(&'a self, secret: &'a [u8]) -> BoxFuture<'a, Result<Wrapped, Error>>;

    /// What [`Master::wrap`] was given; `None` if [`Wrapped::master`] names another key.
    fn unwrap<'a>(&'a self, wrapped: &'a Wrapped) -> BoxFuture<'a, Result<Option<Secret>, Error>>;
}

/// The master key that `file:PATH` names. The file is not read yet.
///
/// # Errors
///
/// The text has another form.
pub fn master(text: &str) -> Result<Arc<dyn Master>, Error> {
    match text.strip_prefix("file:") {
        Some(path) if !path.is_empty() => Ok(Arc::new(MasterFile::new(path))),
        // Without the text, which may be the key itself.
        _ => Err(Error::Master {
            name: "of an unknown kind".to_owned(),
            reason: "expected file:PATH, such as \"file:/etc/orchestra/master.key\"".to_owned(),
        }),
    }
}

/// The master keys that a process may use. The first wraps, and all unwrap. The default has none.
#[derive(Debug, Clone, Default)]
pub struct Masters(Vec<Arc<dyn Master>>);

impl Masters {
    /// The current master key, followed by former ones.
    #[must_use]
    pub fn new(masters: Vec<Arc<dyn Master>>) -> Self {
        Self(masters)
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Wraps a secret with the current master key, and checks that it can be unwrapped: a service may permit one
    /// without the other.
    ///
    /// # Errors
    ///
    /// There is no master key, or it fails.
    pub async fn wrap(&self, secret: &[u8]) -> Result<Wrapped, Error> {
        let master = self.0.first().ok_or(Error::NoMaster)?;
        let wrapped = master.wrap(secret).await?;
        if master.unwrap(&wrapped).await?.is_some_and(|found| found.as_slice() == secret) {
            return Ok(wrapped);
        }
        let reason = "it does not unwrap what it has wrapped".to_owned();
        Err(Error::Master { name: master.name().to_owned(), reason })
    }

    /// Unwraps a secret with whichever master key has wrapped it.
    ///
    /// # Errors
    ///
    /// [`Error::Missing`] names that key, and says what became of each one that was tried.
    pub async fn unwrap(&self, wrapped: &Wrapped) -> Result<Secret, Error> {
        let mut tried = Vec::new();
        for master in &self.0 {
            match master.unwrap(wrapped).await {
                Ok(Some(secret)) => return Ok(secret),
                Ok(None) => tried.push(format!("{} does not have it", master.name())),
                Err(Error::Master { name, reason }) => tried.push(format!("{name} fails: {reason}")),
                Err(error) => tried.push(format!("{} fails: {error}", master.name())),
            }
        }
        let reason = if tried.is_empty() { Error::NoMaster.to_string() } else { tried.join("; ") };
        Err(Error::Missing { needed: wrapped.master.clone(), reason })
    }
}
