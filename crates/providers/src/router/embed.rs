//! Vectors of texts, and what they cost.

use machine::{Call, Report};
use tokio::time::Instant;

use super::{
    Link, Router,
    meter::{Meter, add},
};
use crate::{CallError, Caller, answer::Counts, gate::Gate};

/// A call for vectors that was billed.
#[derive(Debug, Clone, Copy)]
pub struct FinishedEmbedding<'a> {
    /// The provider and the model.
    pub link: &'a Link,
    /// Its tokens and cost.
    pub usage: machine::Usage,
}

impl Router {
    /// What the vectors of texts with this size may use at most, roughly.
    #[must_use]
    pub fn estimate_embedding(&self, link: &Link, bytes: usize) -> machine::Usage {
        self.tariff(link).charge(&crate::estimate::embedded(bytes)).usage
    }

    /// Turns texts into vectors, one for each, and reports the calls that were made, even if they have failed. The
    /// smaller the angle between two vectors, the more similar are their texts.
    pub async fn embed(
        &self,
        link: &Link,
        caller: Caller<'_>,
        texts: &[String],
        deadline: Option<Instant>,
    ) -> (Result<Vec<Vec<f32>>, CallError>, Report) {
        let mut report = Report::default();
        let Some(gate) = self.providers.get(&link.provider) else {
            let message = format!("provider {} is not configured", link.provider);
            return (Err(CallError::permanent("no_provider", message)), report);
        };
        if caller.needs_price
            && let Err(error) = self.check_price(link)
        {
            return (Err(error), report);
        }
        let meter = self.meter(link, caller);
        let calls = async {
            let (mut result, call) = embed(gate, &meter, texts).await;
            self.add_embedding(&mut report, link, call);
            // Servers answer a text that is too long with 500, too. Only if a trivial one fails as well does that count
            // against them, or a tenant's record could open the circuit.
            if let Some(error) = result.as_mut().err().filter(|error| error.unhealthy) {
                let (probed, call) = embed(gate, &meter, &["text".to_owned()]).await;
                self.add_embedding(&mut report, link, call);
                error.unhealthy = probed.is_err();
            }
            result
        };
        let result = gate.embed(caller, deadline, calls).await;
        if result.is_ok() {
            (report.provider, report.model) = (link.provider.clone(), link.model.clone());
            report.simulated = gate.provider.is_simulated();
        } else {
            // The deadline may have cut a call off.
            self.add_embedding(&mut report, link, meter.end(Err(&mut CallError::timeout())));
        }
        (result, report)
    }

    /// Adds a call to the report, if it was made.
    fn add_embedding(&self, report: &mut Report, link: &Link, call: Call) {
        let Some(usage) = call.charge.map(|charge| charge.usage) else { return };
        if let Some(observer) = self.options.observer.as_ref().filter(|_| usage.tokens_in > 0) {
            observer.embedded(&FinishedEmbedding { link, usage });
        }
        add(report, call);
    }
}

/// Makes one call for vectors.
pub(super) async fn embed(
    gate: &Gate,
    meter: &Meter<'_>,
    texts: &[String],
) -> (Result<Vec<Vec<f32>>, CallError>, Call) {
    meter.progress(Counts::default().usage(texts.iter().map(String::len).sum(), 0));
    let mut result = gate.provider.embed(meter.model, texts).await;
    let call = meter.end(result.as_mut().map(|embeddings| embeddings.usage));
    (result.map(|embeddings| embeddings.vectors), call)
}
