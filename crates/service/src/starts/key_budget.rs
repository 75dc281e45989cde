//! The budget key of a new session, and which of the limits of its start and its workflow are the key's.

use api::{ApiError, Result, error};
use machine::{KeyBudget, KeyLimits, OnExceeded, SessionLimits};
use workflow::DeclaredBudget;

use super::Begin;

/// The session's own limits, and its budgets. `asked` is what the client has sent, and `key` may be the workflow's.
pub(super) fn split(
    (asked, limits): (&Begin, SessionLimits),
    (declared, policy): (Option<&DeclaredBudget>, Option<OnExceeded>),
    key: Option<&String>,
) -> Result<(SessionLimits, Vec<KeyBudget>)> {
    let Some(key) = key else {
        let detail = "budget_key: the workflow's limits have a `period` and no `per`, so its start has to name the key";
        return match declared {
            Some(_) => Err(ApiError::new(error::INVALID_START, detail)),
            None => Ok((limits, Vec::new())),
        };
    };
    let (mut own, mut of_key) = (limits, declared.map(|declared| declared.limits).unwrap_or_default());
    if asked.budget_key.is_some() {
        let period_ms = asked.budget_period_ms.unwrap_or(of_key.period_ms);
        of_key = KeyLimits { period_ms, ..of_key }.tightened(limits.cost_microusd, limits.tokens);
        (own.cost_microusd, own.tokens) = (0, 0);
    }
    let on_exceeded = limits.on_exceeded.or(policy).unwrap_or(OnExceeded::Stop);
    Ok((own, vec![KeyBudget { key: key.clone(), limits: of_key, on_exceeded }]))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic fails the test")]

    use super::*;

    #[test]
    fn the_limits_of_a_start_are_those_of_the_key_only_if_it_names_one() {
        let (key, limits) =
            ("c1".to_owned(), SessionLimits { tokens: 5, steps: 2, ..SessionLimits::default() });
        let declared =
            DeclaredBudget { per: None, limits: KeyLimits { cost_microusd: 7, tokens: 9, period_ms: 1_000 } };
        let tokens = |asked: &Begin| {
            let (own, budgets) = split((asked, limits), (Some(&declared), None), Some(&key)).unwrap();
            assert_eq!(
                (own.steps, budgets[0].limits.cost_microusd, budgets[0].limits.period_ms),
                (2, 7, 1_000)
            );
            (own.tokens, budgets[0].limits.tokens)
        };
        assert_eq!(tokens(&Begin::default()), (5, 9));
        assert_eq!(tokens(&Begin { budget_key: Some(key.clone()), ..Begin::default() }), (0, 5));
        assert!(split((&Begin::default(), limits), (Some(&declared), None), None).is_err());
    }
}
