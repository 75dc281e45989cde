//! Vectors of texts, and what they cost.

use machine::Report;
use tokio::time::Instant;

use super::{Link, Router};
use crate::{CallError, Caller, Embeddings};

/// A call for vectors that was answered.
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
        self.options.prices.usage(&link.provider, &link.model, &crate::estimate::embedded(bytes))
    }

    /// Turns texts into vectors, one for each, and reports their tokens and cost. The smaller the angle between two
    /// vectors, the more similar are their texts.
    ///
    /// # Errors
    ///
    /// The provider did not respond in time, or has refused.
    pub async fn embed(
        &self,
        link: &Link,
        caller: Caller<'_>,
        texts: &[String],
        deadline: Option<Instant>,
    ) -> Result<(Vec<Vec<f32>>, Report), CallError> {
        let Some(entry) = self.providers.get(&link.provider) else {
            let message = format!("provider {} is not configured", link.provider);
            return Err(CallError::permanent("no_provider", message));
        };
        if caller.needs_price {
            self.check_price(link)?;
        }
        let counted = |Embeddings { vectors, usage }: Embeddings| {
            let (provider, model) = (link.provider.clone(), link.model.clone());
            let mut report =
                Report { provider, model, simulated: entry.provider.is_simulated(), ..Report::default() };
            self.add(&mut report, link, &usage);
            if let Some(observer) = &self.options.observer {
                observer.embedded(&FinishedEmbedding { link, usage: report.usage });
            }
            (vectors, report)
        };
        let call = async {
            let estimate = || self.estimate_embedding(link, texts.iter().map(String::len).sum());
            caller.supervisor.inspect(|supervisor| supervisor.progressed(estimate()));
            let mut result = entry.provider.embed(&link.model, texts).await.map(counted);
            let usage = result.as_ref().map(|(_, report)| report.usage).unwrap_or_default();
            caller.supervisor.inspect(|supervisor| supervisor.ended(usage));
            // Servers answer a text that is too long with 500, too. Only if a trivial one fails as well does that count
            // against them, or a tenant's record could open the circuit.
            if let Some(error) = result.as_mut().err().filter(|error| error.unhealthy) {
                error.unhealthy =
                    entry.provider.embed(&link.model, &["text".to_owned()]).await.map(counted).is_err();
            }
            result
        };
        entry.embed(caller, deadline, call).await
    }
}
