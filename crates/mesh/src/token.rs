//! The token with which this node calls another cluster or the witness.

use std::{fmt, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::{Request, metadata::AsciiMetadataValue};

/// How long a token is used before it is read again. It may be in a file, and calls are frequent.
const REREAD_AFTER: Duration = Duration::from_secs(1);

type Read = dyn Fn() -> Result<AsciiMetadataValue, String> + Send + Sync;

/// The value of the header `authorization`. It follows a rotation, as the tokens that the other side accepts do.
#[derive(Clone)]
pub struct Bearer {
    read: Arc<Read>,
    last: Arc<Mutex<(AsciiMetadataValue, Instant)>>,
}

impl Bearer {
    /// Reads the value for the first time.
    ///
    /// # Errors
    ///
    /// That of `read`. After later ones, the last value stays in use.
    pub fn new(
        read: impl Fn() -> Result<AsciiMetadataValue, String> + Send + Sync + 'static,
    ) -> Result<Self, String> {
        let last = Arc::new(Mutex::new((read()?, Instant::now())));
        Ok(Self { read: Arc::new(read), last })
    }

    fn current(&self) -> AsciiMetadataValue {
        let mut last = self.last.lock();
        if last.1.elapsed() >= REREAD_AFTER {
            let value = (self.read)().unwrap_or_else(|_| last.0.clone());
            *last = (value, Instant::now());
        }
        last.0.clone()
    }
}

impl fmt::Debug for Bearer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Bearer").finish_non_exhaustive()
    }
}

/// A request with a token, if there is one.
pub fn authorized<T>(message: T, token: Option<&Bearer>) -> Request<T> {
    let mut request = Request::new(message);
    if let Some(token) = token {
        request.metadata_mut().insert("authorization", token.current());
    }
    request
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_rotated_token_is_sent_and_one_that_cannot_be_read_is_kept() {
        let source = Arc::new(Mutex::new(Some("first")));
        let shared = Arc::clone(&source);
        let read = move || (*shared.lock()).map(AsciiMetadataValue::from_static).ok_or_else(String::new);
        let bearer = Bearer::new(read).unwrap();
        for value in [Some("second"), None] {
            *source.lock() = value;
            tokio::time::advance(REREAD_AFTER).await;
            assert_eq!(bearer.current().to_str().unwrap(), "second");
        }
    }
}
