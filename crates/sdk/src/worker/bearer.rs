//! The token that a worker presents, and whether a refusal leaves it another one to try.

use tokio::task::AbortHandle;
use tonic::{Code, Status};

use crate::{TokenError, TokenSource};

pub(super) struct Bearer {
    /// The one that was presented last.
    token: Option<String>,
    /// With the task that keeps its token fresh.
    source: Option<(TokenSource, AbortHandle)>,
    /// Whether a token was refused since a node last accepted one.
    was_refused: bool,
}

impl Bearer {
    pub(super) fn new(token: Option<String>, source: Option<TokenSource>) -> Self {
        let source = source.map(|source| (source.clone(), tokio::spawn(source.keep_fresh()).abort_handle()));
        Self { token, source, was_refused: false }
    }

    /// The token for the next connection.
    pub(super) async fn token(&mut self) -> Result<Option<String>, TokenError> {
        if let Some((source, _)) = &self.source {
            self.token = Some(source.get().await?);
        }
        Ok(self.token.clone())
    }

    pub(super) fn note_accepted(&mut self) {
        self.was_refused = false;
    }

    /// Whether a node's answer to the hello ends the worker. A refused token is renewed once.
    pub(super) async fn is_final(&mut self, status: &Status) -> bool {
        match (status.code(), &self.source, &self.token) {
            (Code::Unauthenticated, Some((source, _)), Some(token)) => {
                source.forget(token).await;
                std::mem::replace(&mut self.was_refused, true)
            }
            (code, ..) => matches!(
                code,
                Code::InvalidArgument | Code::PermissionDenied | Code::Unauthenticated | Code::Unimplemented
            ),
        }
    }
}

impl Drop for Bearer {
    fn drop(&mut self) {
        if let Some((_, renewal)) = &self.source {
            renewal.abort();
        }
    }
}
