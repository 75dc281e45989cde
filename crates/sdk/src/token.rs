//! Bearer tokens that expire, and where the next one comes from.

use std::{
    fmt::{self, Display},
    path::PathBuf,
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use futures_util::{FutureExt as _, future::BoxFuture};
use serde_json::Value;
use tokio::{
    sync::Mutex,
    time::{Instant, sleep, timeout},
};
use tonic::{Status, metadata::AsciiMetadataValue};

/// How long before its end a JWT is replaced.
const MARGIN: Duration = Duration::from_secs(60);
/// Pause after a source has failed, or has given a token that has expired by this machine's clock.
const PAUSE: Duration = Duration::from_secs(5);
const ASK_TIMEOUT: Duration = Duration::from_secs(20);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Why a [`TokenSource`] has no token.
#[derive(Debug, Clone, thiserror::Error)]
#[error("cannot get a token: {0}")]
pub struct TokenError(String);

impl From<TokenError> for Status {
    fn from(error: TokenError) -> Self {
        Self::unauthenticated(error.to_string())
    }
}

/// Gives tokens that expire. It is asked for the first request, shortly before a JWT expires, and after the cluster
/// has refused its token. Its clones share one token.
///
/// ```
/// # async fn sign_in() -> std::io::Result<String> { Ok(String::new()) }
/// let from_issuer = sdk::TokenSource::from_fn(sign_in);
/// let from_kubernetes = sdk::TokenSource::from_file("/var/run/secrets/orchestra/token");
/// ```
#[derive(Clone)]
pub struct TokenSource {
    ask: Arc<dyn Fn() -> BoxFuture<'static, Result<String, String>> + Send + Sync>,
    /// Locked while the source is asked, so that many requests ask only once.
    held: Arc<Mutex<Option<Held>>>,
}

struct Held {
    token: String,
    /// `None` if the token does not say when it expires.
    renew_at: Option<Instant>,
}

impl TokenSource {
    /// Gets tokens from a function, which has 20 seconds for each.
    pub fn from_fn<F, E>(ask: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<String, E>> + Send + 'static,
        E: Display,
    {
        let ask = move || -> BoxFuture<'static, Result<String, String>> {
            let asked = ask();
            async move { asked.await.map_err(|error| error.to_string()) }.boxed()
        };
        Self { ask: Arc::new(ask), held: Arc::default() }
    }

    /// Reads tokens from a file that another program keeps up to date.
    pub fn from_file(path: impl Into<PathBuf>) -> Self {
        let path: PathBuf = path.into();
        Self::from_fn(move || {
            let path = path.clone();
            async move {
                let text = tokio::fs::read_to_string(&path).await;
                text.map_err(|error| format!("{}: {error}", path.display()))
            }
        })
    }

    /// The token to send now.
    ///
    /// # Errors
    ///
    /// The source fails, and has given no earlier token that may still be valid.
    pub async fn get(&self) -> Result<String, TokenError> {
        let mut held = self.held.lock().await;
        if let Some(held) = held.as_ref().filter(|held| held.renew_at.is_none_or(|at| Instant::now() < at)) {
            return Ok(held.token.clone());
        }
        let (token, wait) = match self.next().await {
            Ok(token) => {
                let wait = time_to_renewal(&token);
                (token, wait)
            }
            Err(error) => (held.take().ok_or(error)?.token, Some(PAUSE)),
        };
        let renew_at = wait.and_then(|wait| Instant::now().checked_add(wait));
        *held = Some(Held { token: token.clone(), renew_at });
        Ok(token)
    }

    /// Forgets a token that the cluster has refused, unless another one has replaced it.
    pub async fn forget(&self, refused: &str) {
        self.held.lock().await.take_if(|held| held.token == refused);
    }

    /// Has the next token ready before it is needed: a worker has only seconds to connect again. Never returns.
    pub(crate) async fn keep_fresh(self) {
        loop {
            sleep(CHECK_INTERVAL).await;
            // The next connection reports a failure.
            let _ = self.get().await;
        }
    }

    async fn next(&self) -> Result<String, TokenError> {
        let late = |_| TokenError(format!("no answer within {} seconds", ASK_TIMEOUT.as_secs()));
        let text = timeout(ASK_TIMEOUT, (self.ask)()).await.map_err(late)?.map_err(TokenError)?;
        let token = text.trim();
        if token.is_empty() || authorization(token).is_none() {
            return Err(TokenError("expected one line of ASCII that is not empty".to_owned()));
        }
        Ok(token.to_owned())
    }
}

impl fmt::Debug for TokenSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TokenSource").finish_non_exhaustive()
    }
}

/// The header with a token; `None` if no header can have it.
pub(crate) fn authorization(token: &str) -> Option<AsciiMetadataValue> {
    let mut value = AsciiMetadataValue::try_from(format!("Bearer {token}")).ok()?;
    value.set_sensitive(true);
    Some(value)
}

/// `None` unless the token is a JWT with an end.
fn time_to_renewal(token: &str) -> Option<Duration> {
    let claims: Value =
        serde_json::from_slice(&URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?).ok()?;
    let end = Duration::try_from_secs_f64(claims["exp"].as_f64()?).ok()?;
    let left = end.checked_sub(UNIX_EPOCH.elapsed().ok()?);
    // A source with a cache of its own may give the same token again, and is then asked ever sooner.
    Some(left.map_or(PAUSE, |left| left.saturating_sub(MARGIN).max(left / 2).max(CHECK_INTERVAL)))
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    fn scripted<const N: usize>(answers: [Result<&str, &'static str>; N]) -> TokenSource {
        let answers: VecDeque<_> = answers.into_iter().map(|answer| answer.map(str::to_owned)).collect();
        let answers = parking_lot::Mutex::new(answers);
        TokenSource::from_fn(move || std::future::ready(answers.lock().pop_front().unwrap()))
    }

    #[tokio::test]
    async fn a_token_is_kept_until_it_is_refused() {
        let source = scripted([Ok("first\n"), Ok("second"), Ok(" ")]);
        assert_eq!([source.get().await.unwrap(), source.get().await.unwrap()], ["first", "first"]);
        // The second refusal is that of a request which was already on its way.
        for _ in 0..2 {
            source.forget("first").await;
            assert_eq!(source.get().await.unwrap(), "second");
        }
        source.forget("second").await;
        assert!(source.get().await.unwrap_err().to_string().contains("not empty"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_jwt_is_replaced_before_its_end_and_outlasts_a_failure_of_its_source() {
        let claims = serde_json::json!({"exp": UNIX_EPOCH.elapsed().unwrap().as_secs() + 3_600});
        let jwt = format!("e30.{}.c2ln", URL_SAFE_NO_PAD.encode(claims.to_string()));
        let source = scripted([Ok(jwt.as_str()), Err("the issuer is away"), Ok("next")]);
        for (seconds, expected) in [(0, jwt.as_str()), (3_400, &jwt), (150, &jwt), (6, "next")] {
            tokio::time::advance(Duration::from_secs(seconds)).await;
            assert_eq!(source.get().await.unwrap(), expected, "after {seconds} s");
        }
    }
}
