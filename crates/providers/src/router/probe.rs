//! Trivial requests, which show whether a provider works at all.

use std::time::Duration;

use machine::Call;
use tokio::time::Instant;

use super::{FinishedCall, Link, Router, embed, meter::Meter};
use crate::{
    CallError, Caller, Completion, Request, SECRET_STORE_UNAVAILABLE,
    answer::Counts,
    gate::{Gate, Suspicion},
};

const PROMPT: &str = "Say OK.";
/// The least that all vendors accept.
const ANSWER_TOKENS: u32 = 16;
/// How long a provider that is suspected to be down has for its answer.
const TIMEOUT: Duration = Duration::from_secs(30);
/// What the event of a step says about a call that only checks its provider.
pub const PROBE_NOTE: &str =
    "a trivial request was sent in place of this one, to tell whether the provider is down";

impl Router {
    /// Makes the smallest call that shows whether a provider accepts the key and knows the model: for an answer if
    /// `is_chat`, and else for a vector. It passes no cache, limit or circuit breaker, and affects none. The caller's
    /// supervisor learns what it uses.
    ///
    /// # Errors
    ///
    /// The provider did not respond, or has refused.
    pub async fn probe(&self, link: &Link, is_chat: bool, caller: Caller<'_>) -> Result<(), CallError> {
        let Some(entry) = self.providers.get(&link.provider) else {
            let message = format!("provider {} is not configured", link.provider);
            return Err(CallError::permanent("no_provider", message));
        };
        let meter = self.meter(link, caller);
        if !is_chat {
            return embed::embed(entry, &meter, &[PROMPT.to_owned()]).await.0.map(drop);
        }
        let mut result = ask(entry, &meter).await;
        let is_billed = is_billed(&result);
        meter.end(result.as_mut().map(|completion| completion.usage));
        if is_billed { Ok(()) } else { result.map(drop) }
    }

    /// Finds out whether the provider or the requests have caused the recent failures. Returns the entry of that call,
    /// whose time does not count towards the caller's.
    pub(super) async fn settle(
        &self,
        suspicion: Suspicion<'_>,
        (gate, link): (&Gate, &Link),
        caller: Caller<'_>,
    ) -> Call {
        let (meter, started) = (self.meter(link, caller), Instant::now());
        let asked = tokio::time::timeout(TIMEOUT, ask(gate, &meter)).await;
        let mut result = asked.unwrap_or_else(|_| Err(CallError::timeout()));
        match &result {
            Ok(_) => suspicion.settle(true),
            Err(error) if error.code == SECRET_STORE_UNAVAILABLE => drop(suspicion),
            // Another refusal may come from a gateway whose models are down.
            Err(error) => suspicion.settle(!error.unhealthy && (is_billed(&result) || error.is_rate_limit())),
        }
        let call = meter.end(result.as_mut().map(|completion| completion.usage));
        if let Some(observer) = &self.options.observer {
            let Link { provider, model } = link;
            observer.called(&FinishedCall { provider, model, took: started.elapsed(), result: &result });
        }
        Call { adjustments: vec![PROBE_NOTE.to_owned()], ..call }
    }
}

/// Asks for an answer. The caller ends the meter's call.
async fn ask(gate: &Gate, meter: &Meter<'_>) -> Result<Completion, CallError> {
    let request = Request {
        provider: meter.provider.to_owned(),
        model: meter.model.to_owned(),
        prompt: PROMPT.to_owned(),
        max_tokens: ANSWER_TOKENS,
        ..Request::default()
    };
    meter.progress(Counts::default().usage(PROMPT.len(), 0));
    gate.provider.complete(&request).await
}

/// A model that reasons uses up its tokens before it answers, but a call that is billed was accepted.
fn is_billed(result: &Result<Completion, CallError>) -> bool {
    result.as_ref().is_err_and(|error| error.usage.is_some())
}
