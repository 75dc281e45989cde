//! One call to one model of a chain, and what it uses on the way.

use std::time::Duration;

use machine::{Call, Pricing};
use parking_lot::Mutex;

use super::{FinishedCall, Link, Router, meter::Meter};
use crate::{
    CallError, Caller, Completion, Delta, NO_PRICE, Request, Tariff, Usage,
    gate::{Gate, Suspicion},
};

impl Router {
    /// How the calls of a model are priced.
    #[must_use]
    pub fn tariff(&self, link: &Link) -> Tariff {
        self.options.prices.find(&link.provider, &link.model)
    }

    /// Checks that the cost of a model's calls is known. Simulated ones cost nothing.
    ///
    /// # Errors
    ///
    /// The model has no price. The code is [`NO_PRICE`].
    pub fn check_price(&self, link: &Link) -> Result<(), CallError> {
        let Link { provider, model } = link;
        let is_simulated = self.providers.get(provider).is_some_and(|gate| gate.provider.is_simulated());
        if is_simulated || self.tariff(link).pricing() != Pricing::Unpriced {
            return Ok(());
        }
        let message = format!(
            "a limit of cost applies, but model {provider}/{model} has no price: set `input_usd` and `output_usd` in \
             [prices.\"{provider}/{model}\"] of the node's configuration, to 0 if the model is free"
        );
        Err(CallError::permanent(NO_PRICE, message))
    }

    pub(super) fn meter<'a>(&'a self, link: &'a Link, caller: Caller<'a>) -> Meter<'a> {
        Meter {
            provider: &link.provider,
            model: &link.model,
            tariff: self.tariff(link),
            redactor: &self.options.redactor,
            supervisor: caller.supervisor,
            running: Mutex::new(None),
        }
    }

    /// Makes a call when it is the caller's turn. Also returns its entry in the report, how long it took, and a
    /// suspicion if its failure would open the circuit.
    pub(super) async fn call<'a>(
        &self,
        (gate, link): (&'a Gate, &Link),
        request: &Request,
        caller: Caller<'a>,
    ) -> (Result<Completion, CallError>, Call, Duration, Option<Suspicion<'a>>) {
        let meter = self.meter(link, caller);
        let on_delta = |delta: Delta<'_>| {
            if let Delta::Used(tokens) = delta {
                meter.progress(tokens);
            } else if let Some(on_delta) = caller.on_delta {
                on_delta(delta);
            }
        };
        let completing = async {
            meter.progress(Usage::default());
            gate.provider.complete_streaming(request, caller.timeout, Some(&on_delta), caller.intake).await
        };
        let (mut result, took, suspicion) = gate.complete(caller, completing).await;
        // The next model of the chain may have to wait for a slot, whose holder may wait for this memory.
        caller.intake.filter(|_| result.is_err()).inspect(|intake| intake.settle(0));
        let call = meter.end(result.as_mut().map(|completion| completion.usage));
        if let Some((observer, took)) = self.options.observer.as_ref().zip(took) {
            let Link { provider, model } = link;
            observer.called(&FinishedCall { provider, model, took, result: &result });
        }
        (result, call, took.unwrap_or_default(), suspicion)
    }
}
