//! The budget that the sessions of a workflow share by a key: `per` and `period` in its `limits`.

use machine::KeyLimits;

use crate::{document::Limits, duration_ms};

/// The `period` that is no duration.
pub(crate) const MONTH: &str = "month";

/// What a workflow says about the budget of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeclaredBudget {
    /// The template of the key; `None` if each start has to name it.
    pub per: Option<String>,
    /// What the key may spend.
    pub limits: KeyLimits,
}

impl Limits {
    /// Whether `tokens` and `cost_usd` are the limits of a key, and not of the session.
    pub(crate) const fn are_per_key(&self) -> bool {
        self.per.is_some() || self.period.is_some()
    }

    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "checked to be in 0..1e9")]
    pub(crate) fn cost_microusd(&self) -> u64 {
        (self.cost_usd * 1e6).ceil() as u64
    }

    pub(crate) fn key_budget(&self) -> Option<DeclaredBudget> {
        let period_ms = self.period.as_ref().and_then(|period| duration_ms(&period.value)).unwrap_or(0);
        self.are_per_key().then(|| DeclaredBudget {
            per: self.per.as_ref().map(|per| per.value.clone()),
            limits: KeyLimits { cost_microusd: self.cost_microusd(), tokens: self.tokens, period_ms },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(limits: &str) -> String {
        format!("name: w\nlimits: {limits}\nsteps: [{{id: a, value: input}}]")
    }

    #[test]
    fn tokens_and_cost_are_those_of_the_key() {
        let source = source("{per: '{{ input.customer }}', cost_usd: 5, steps: 3, period: 30d}");
        let definition = crate::compile("w", &source).unwrap();
        assert_eq!(
            (definition.limits.cost_microusd, definition.limits.steps, definition.level_min),
            (0, 3, 5)
        );
        let limits = KeyLimits { cost_microusd: 5_000_000, tokens: 0, period_ms: 30 * 86_400_000 };
        let expected = DeclaredBudget { per: Some("{{ input.customer }}".to_owned()), limits };
        assert_eq!(crate::declared(&source).budget, Some(expected));
    }

    #[test]
    fn a_mistaken_budget_is_refused() {
        for (limits, expected) in [
            ("{per: input.customer, tokens: 1}", "per: expected a template"),
            ("{per: '{{ steps.a }}', tokens: 1}", "only `input` is known"),
            ("{per: c1, tokens: 1, period: weekly}", "period: expected `month`, or a duration from 1s"),
            ("{per: c1, tokens: 1, period: 0s}", "period: expected `month`, or a duration from 1s"),
            ("{per: c1, steps: 9}", "only `tokens` and `cost_usd`"),
        ] {
            let error = crate::compile("w", &source(limits)).unwrap_err().to_string();
            assert!(error.contains(expected), "{limits}: {error}");
        }
    }
}
