//! Keeps a cloud's credentials fresh.
//!
//! - **Invariant:** one renewal runs at a time, in a task of its own, so a call that is cancelled stops no other.
//! - **Invariant:** no call waits for a renewal while the old credentials are valid.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{
    FutureExt as _,
    future::{BoxFuture, Shared},
};
use parking_lot::Mutex;
use reqwest::{
    StatusCode, Url,
    header::{AUTHORIZATION, HeaderMap},
};
use tokio::time::{Instant, timeout};

use super::signature::{self, Signer};
use crate::{CallError, Redactor};

/// Timeout for getting credentials.
const ISSUE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long after a failure calls get that failure, instead of asking again.
const REST: Duration = Duration::from_secs(2);
/// How long before their expiry credentials are renewed, at most.
const RENEWAL_MARGIN: Duration = Duration::from_secs(300);
/// How long before their expiry they are no longer sent, at most.
const EXPIRY_MARGIN: Duration = Duration::from_secs(10);
/// The lifetimes that are believed. With a wrong clock, credentials may seem to have expired when they arrive.
const LIFETIME_MIN: Duration = Duration::from_secs(1);
const LIFETIME_MAX: Duration = Duration::from_secs(86_400);
/// How many successive credentials are redacted. Earlier ones have expired, and would slow every search.
const REDACTED_MAX: usize = 8;

/// How a request shows who sends it.
pub(super) enum Proof {
    Signature(Signer),
    Headers(HeaderMap),
}

/// Credentials as a cloud has issued them.
pub(super) struct Issued {
    pub(super) proof: Proof,
    pub(super) secrets: Vec<String>,
    pub(super) lifetime: Duration,
}

impl Issued {
    /// Headers of which `authorization` has a token.
    pub(super) fn bearer(mut headers: HeaderMap, lifetime: Duration) -> Self {
        headers.values_mut().for_each(|value| value.set_sensitive(true));
        let token = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()?.rsplit(' ').next());
        let secrets = token.map(str::to_owned).into_iter().collect();
        Self { proof: Proof::Headers(headers), secrets, lifetime }
    }
}

/// Why a cloud has issued none.
pub(super) struct Failure {
    /// What was tried, and with what result.
    pub(super) message: String,
    /// Whether another try may succeed without anybody's help.
    pub(super) may_pass: bool,
}

/// An error and its causes on one line, without those that only repeat what is said.
pub(super) fn causes(error: &(dyn std::error::Error + 'static)) -> String {
    let mut said = error.to_string();
    for cause in std::iter::successors(error.source(), |&cause| cause.source()).map(ToString::to_string) {
        if !said.contains(&cause) {
            said = format!("{said}: {cause}");
        }
    }
    said.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Credentials in use.
pub(crate) struct Grant {
    issued: Issued,
    /// Whether they were issued because earlier ones were refused.
    follows_refusal: bool,
    renew_at: Instant,
    expires_at: Instant,
}

impl Grant {
    /// Adds to the headers of a request what shows who sends it.
    pub(crate) fn apply(&self, url: &Url, headers: &mut HeaderMap, body: &[Bytes]) -> Result<(), CallError> {
        match &self.issued.proof {
            Proof::Signature(signer) => signer.sign(url, headers, body).map_err(|error| {
                CallError::permanent("credentials", format!("cannot sign the request: {error}"))
            }),
            Proof::Headers(own) => {
                // A configured header wins, such as another project for quotas.
                for (name, value) in own {
                    headers.entry(name).or_insert_with(|| value.clone());
                }
                Ok(())
            }
        }
    }

    /// Whether a response says that other credentials may be accepted.
    pub(crate) fn is_refused(&self, status: StatusCode, headers: &HeaderMap, body: &str) -> bool {
        let is_signed = matches!(self.issued.proof, Proof::Signature(_));
        status == StatusCode::UNAUTHORIZED || is_signed && signature::is_stale(status, headers, body)
    }
}

type Issuing = BoxFuture<'static, Result<Issued, Failure>>;
type Renewal = Shared<BoxFuture<'static, Result<Arc<Grant>, CallError>>>;

/// The credentials of one provider.
pub(crate) struct Credentials {
    cloud: &'static str,
    /// Is told whether the last credentials were refused, so that they must not come from a cache.
    issuer: Box<dyn Fn(bool) -> Issuing + Send + Sync>,
    redactor: Redactor,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    grant: Option<Arc<Grant>>,
    was_refused: bool,
    renewal: Option<Renewal>,
    /// The last failure, and the end of the rest after it.
    failure: Option<(CallError, Instant)>,
    /// The secrets of the latest credentials, oldest first.
    redacted: VecDeque<Vec<String>>,
}

impl Credentials {
    pub(super) fn new(
        cloud: &'static str,
        redactor: &Redactor,
        issuer: impl Fn(bool) -> Issuing + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Self {
            cloud,
            issuer: Box::new(issuer),
            redactor: redactor.clone(),
            state: Mutex::default(),
        })
    }

    /// Credentials for a request that is sent now.
    pub(crate) async fn current(self: &Arc<Self>) -> Result<Arc<Grant>, CallError> {
        let renewal = {
            let (mut state, now) = (self.state.lock(), Instant::now());
            let failure = state.failure.clone().filter(|(_, until)| now < *until);
            if let Some(grant) = state.grant.clone().filter(|grant| now < grant.expires_at) {
                if now >= grant.renew_at && failure.is_none() {
                    drop(self.renewal(&mut state));
                }
                return Ok(grant);
            }
            if let Some((error, _)) = failure {
                return Err(error);
            }
            self.renewal(&mut state)
        };
        renewal.await
    }

    /// Stops using credentials that the cloud has refused, unless another call has already replaced them.
    pub(crate) fn discard(&self, refused: &Arc<Grant>) {
        let mut state = self.state.lock();
        let is_current = |grant: &Arc<Grant>| {
            Arc::ptr_eq(grant, refused)
                || !grant.follows_refusal && grant.issued.secrets == refused.issued.secrets
        };
        if state.grant.as_ref().is_some_and(is_current) {
            (state.grant, state.was_refused) = (None, true);
        }
    }

    /// The renewal that is running, or a new one.
    fn renewal(self: &Arc<Self>, state: &mut State) -> Renewal {
        // One that has panicked is still there, with its result.
        if let Some(running) = state.renewal.as_ref().filter(|renewal| renewal.peek().is_none()) {
            return running.clone();
        }
        let (this, follows_refusal) = (Arc::clone(self), std::mem::take(&mut state.was_refused));
        let task = tokio::spawn(async move {
            let issued = timeout(ISSUE_TIMEOUT, (this.issuer)(follows_refusal)).await.unwrap_or_else(|_| {
                Err(Failure { message: format!("no answer within {ISSUE_TIMEOUT:?}"), may_pass: true })
            });
            match issued {
                Ok(issued) => Ok(this.keep(issued, follows_refusal)),
                Err(failure) => Err(this.fail(&failure)),
            }
        });
        let result = task.map(|ended| {
            ended.unwrap_or_else(|error| Err(CallError::transient("credentials", error.to_string(), false)))
        });
        state.renewal.insert(result.boxed().shared()).clone()
    }

    fn keep(&self, issued: Issued, follows_refusal: bool) -> Arc<Grant> {
        let mut state = self.state.lock();
        if state.redacted.back() != Some(&issued.secrets) {
            state.redacted.push_back(issued.secrets.clone());
        }
        if state.redacted.len() > REDACTED_MAX {
            state.redacted.pop_front().into_iter().flatten().for_each(|secret| self.redactor.forget(&secret));
        }
        state.redacted.iter().flatten().for_each(|secret| self.redactor.learn(secret));
        let lifetime = issued.lifetime.clamp(LIFETIME_MIN, LIFETIME_MAX);
        let end = Instant::now() + lifetime;
        let renew_at = end - RENEWAL_MARGIN.min(lifetime / 2);
        let expires_at = end - EXPIRY_MARGIN.min(lifetime / 10);
        let grant = Arc::new(Grant { issued, follows_refusal, renew_at, expires_at });
        (state.grant, state.renewal, state.failure) = (Some(Arc::clone(&grant)), None, None);
        grant
    }

    fn fail(&self, failure: &Failure) -> CallError {
        let message =
            format!("no credentials for {}: {}", self.cloud, self.redactor.redact(&failure.message));
        tracing::warn!(reason = message, "cannot get credentials");
        let mut state = self.state.lock();
        // Steps wait out the outage of a source that has worked. One that never has is more likely not set up.
        let has_worked = !state.redacted.is_empty();
        let error = if failure.may_pass {
            CallError { retry_after: Some(REST), ..CallError::transient("credentials", message, has_worked) }
        } else {
            CallError::permanent("credentials", message)
        };
        (state.renewal, state.failure) = (None, Some((error.clone(), Instant::now() + REST)));
        error
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::future::join_all;
    use machine::FailureClass;
    use tokio::time::sleep;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Credentials whose tokens take a second, last an hour, and are numbered from 0. Also returns their count.
    fn numbered(redactor: &Redactor, fails: fn(usize) -> bool) -> (Arc<Credentials>, Arc<AtomicUsize>) {
        let count = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&count);
        let credentials = Credentials::new("Mock", redactor, move |_| {
            let number = counted.fetch_add(1, Ordering::Relaxed);
            let issuing = async move {
                sleep(SECOND).await;
                if fails(number) {
                    return Err(Failure { message: "tried the mock".to_owned(), may_pass: true });
                }
                let value = format!("Bearer token-{number}").parse().unwrap();
                Ok(Issued::bearer(HeaderMap::from_iter([(AUTHORIZATION, value)]), SECOND * 3600))
            };
            issuing.boxed()
        });
        (credentials, count)
    }

    async fn token(credentials: &Arc<Credentials>) -> Result<String, CallError> {
        Ok(credentials.current().await?.issued.secrets.concat())
    }

    #[tokio::test(start_paused = true)]
    async fn calls_share_a_renewal_even_if_the_first_is_cancelled() {
        let (credentials, count) = numbered(&Redactor::default(), |_| false);
        assert!(timeout(SECOND / 2, credentials.current()).await.is_err());
        let refused = credentials.current().await.unwrap();
        let retry = async || {
            credentials.discard(&refused);
            token(&credentials).await.unwrap()
        };
        assert_eq!(join_all([retry(), retry(), retry()]).await, ["token-1"; 3]);
        assert_eq!(retry().await, "token-1", "a refusal that arrives late");
        assert_eq!(count.load(Ordering::Relaxed), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_token_is_renewed_ahead_and_outlasts_a_failed_renewal() {
        let (credentials, count) = numbered(&Redactor::default(), |number| number == 1);
        token(&credentials).await.unwrap();
        sleep(SECOND * 3400).await;
        for (expected, pause) in [("token-0", 2), ("token-0", 2), ("token-0", 2), ("token-2", 0)] {
            let before = Instant::now();
            assert_eq!(token(&credentials).await.unwrap(), expected);
            assert_eq!(before.elapsed(), Duration::ZERO);
            sleep(SECOND * pause).await;
        }
        assert_eq!(count.load(Ordering::Relaxed), 3);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_source_that_has_worked_counts_for_the_circuit() {
        let (credentials, count) = numbered(&Redactor::default(), |number| number != 1);
        for _ in 0..3 {
            let error = token(&credentials).await.unwrap_err();
            assert_eq!((error.class, error.unhealthy), (FailureClass::Transient, false));
            assert_eq!(error.message, "no credentials for Mock: tried the mock");
        }
        assert_eq!(count.load(Ordering::Relaxed), 1);
        sleep(REST).await;
        token(&credentials).await.unwrap();
        sleep(SECOND * 3600).await;
        assert!(token(&credentials).await.unwrap_err().unhealthy);
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_latest_tokens_are_redacted() {
        let redactor = Redactor::default();
        let (credentials, _) = numbered(&redactor, |_| false);
        for _ in 0..=REDACTED_MAX {
            credentials.discard(&credentials.current().await.unwrap());
        }
        assert_eq!(redactor.redact("token-0 token-1 token-8"), "token-0 [redacted] [redacted]");
    }
}
