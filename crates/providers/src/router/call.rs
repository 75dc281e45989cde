//! One call to one model of a chain, and what it uses on the way.

use std::time::Duration;

use parking_lot::Mutex;

use super::{FinishedCall, Link, Router};
use crate::{CallError, Caller, Completion, Delta, NO_PRICE, Request, gate::Gate};

impl Router {
    /// Checks that the cost of a model's calls is known. Simulated ones cost nothing.
    ///
    /// # Errors
    ///
    /// The model has no price. The code is [`NO_PRICE`].
    pub fn check_price(&self, Link { provider, model }: &Link) -> Result<(), CallError> {
        let is_simulated = self.providers.get(provider).is_some_and(|gate| gate.provider.is_simulated());
        if is_simulated || self.options.prices.find(provider, model).is_some() {
            return Ok(());
        }
        let message = format!(
            "a limit of cost applies, but model {provider}/{model} has no price: set `input_usd` and `output_usd` in \
             [prices.\"{provider}/{model}\"] of the node's configuration, to 0 if the model is free"
        );
        Err(CallError::permanent(NO_PRICE, message))
    }

    /// Makes a call when it is the caller's turn. Also returns how long it took.
    pub(super) async fn call(
        &self,
        gate: &Gate,
        request: &Request,
        caller: Caller<'_>,
    ) -> (Result<Completion, CallError>, Duration) {
        let (provider, model) = (&request.provider, &request.model);
        let (price, used) = (self.options.prices.find(provider, model).unwrap_or_default(), Mutex::new(None));
        let on_delta = |delta: Delta<'_>| {
            if let Delta::Used(tokens) = delta {
                *used.lock() = Some(tokens);
                caller.supervisor.inspect(|supervisor| supervisor.progressed(price.usage(&tokens)));
            } else if let Some(on_delta) = caller.on_delta {
                on_delta(delta);
            }
        };
        let completing = gate.provider.complete_streaming(request, caller.timeout, Some(&on_delta));
        let (mut result, took) = gate.complete(caller, completing).await;
        let tokens = match &mut result {
            Ok(completion) => Some(completion.usage),
            Err(error) => {
                // The vendor bills the prompt, even if nothing of the answer has arrived.
                if error.is_timeout() && error.usage.is_none() {
                    error.usage = *used.lock();
                }
                error.usage
            }
        };
        caller.supervisor.inspect(|supervisor| supervisor.ended(price.usage(&tokens.unwrap_or_default())));
        if let Some((observer, took)) = self.options.observer.as_ref().zip(took) {
            observer.called(&FinishedCall { provider, model, took, result: &result });
        }
        (result, took.unwrap_or_default())
    }
}
