//! Remembers the changes that a provider's models needed, so that not every request is refused first.

use std::time::Duration;

use ids::Digest;
use quick_cache::sync::Cache;
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;

use super::{Change, Dialect, Scope};
use crate::Request;

/// Maximum number of models and forms of requests that are remembered.
const ENTRIES_MAX: usize = 1024;
/// How long a change is remembered. Vendors lift restrictions, and gateways change the model behind a name.
const MAX_AGE: Duration = Duration::from_secs(3600);

/// Dialects by model, and by the form of a request.
pub(crate) struct KnownDialects(Cache<Digest, (Dialect, Instant)>);

impl Default for KnownDialects {
    fn default() -> Self {
        Self(Cache::new(ENTRIES_MAX))
    }
}

impl KnownDialects {
    /// The dialect in which a request is sent first.
    pub(crate) fn find(&self, request: &Request) -> Dialect {
        if self.0.is_empty() {
            return Dialect::default();
        }
        Dialect(self.get(model_key(request)).0 | self.get(form_key(request)).0)
    }

    /// Remembers the dialect in which a request was accepted. Only the last change is known to have helped, so no
    /// other is applied to the requests of other workflows.
    pub(crate) fn learn(&self, request: &Request, dialect: Dialect, last: Change) {
        if dialect.changes().any(|change| change.scope() == Scope::Request) {
            return;
        }
        self.0.insert(form_key(request), (dialect, Instant::now()));
        if last.scope() == Scope::Model {
            let key = model_key(request);
            self.0.insert(key, (self.get(key).with(last), Instant::now()));
        }
    }

    fn get(&self, key: Digest) -> Dialect {
        let known = self.0.get(&key).filter(|(_, learned_at)| learned_at.elapsed() < MAX_AGE);
        known.map(|(dialect, _)| dialect).unwrap_or_default()
    }
}

fn model_key(request: &Request) -> Digest {
    Digest(Sha256::digest(&request.model).into())
}

/// Digest of the model and of what a workflow chooses besides its texts.
fn form_key(request: &Request) -> Digest {
    let Request { model, tools, schema, max_tokens, temperature, effort, .. } = request;
    let tools: Vec<_> = tools.iter().map(|tool| (&tool.name, &tool.description, &tool.arguments)).collect();
    let form = (model, tools, schema, max_tokens, temperature, effort, &request.relay);
    Digest(Sha256::digest(serde_json::to_vec(&form).unwrap_or_default()).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_change_is_remembered_for_its_scope_and_for_an_hour() {
        let known = KnownDialects::default();
        let cold = Request { model: "m".into(), temperature: Some(0.0), ..Request::default() };
        let warm = Request { temperature: Some(1.0), ..cold.clone() };
        let of_model = Dialect::default().with(Change::NoUsageOption);
        let of_form = of_model.with(Change::NoTemperature);
        known.learn(&cold, of_form, Change::NoUsageOption);
        known.learn(&warm, of_model.with(Change::NoPastReasoning), Change::NoPastReasoning);
        assert_eq!((known.find(&cold), known.find(&warm)), (of_form, of_model));
        assert_eq!(known.find(&Request { model: "other".into(), ..cold.clone() }), Dialect::default());
        tokio::time::advance(MAX_AGE).await;
        assert_eq!(known.find(&cold), Dialect::default());
    }
}
