//! The calls of models that workers report with their parts: what they cost, and when a budget takes a task away.

use consensus::Group;
use ids::SessionId;
use machine::{
    Call, Charge, Command, Failure, FailureClass, Feature, OnExceeded, Pause, PauseReason, Pricing,
    Read as _, Report, Resolution, ResolveStep, SessionUsage, TokenDetails, Usage, limits,
};
use proto::api::{ModelUsage, SavedResult};
use shares::Overdraft;

use super::{Ended, Matching};
use crate::{TaskId, request::REQUEST_TIMEOUT};

/// Gives the cost of a call in millionths of a US dollar by the node's prices, and where its price came from.
pub(super) type PriceLookup = Box<dyn Fn(&ModelUsage) -> (u64, Pricing) + Send + Sync>;

/// What happens to a task that must not call another model.
enum Halt {
    /// The machine holds its next dispatch back, and then pauses or fails the session whose limit that is.
    Held,
    /// This session pauses with its descendants.
    Paused(SessionId, PauseReason),
    Failed(Failure),
}

/// Chooses between the node's cost of a call and the worker's. Adapters report list prices, which a configured price
/// must replace.
fn choose_cost(own: (u64, Pricing), reported: Option<u64>) -> (u64, Pricing) {
    reported.filter(|_| own.1 != Pricing::Configured).map_or(own, |cost| (cost, Pricing::Reported))
}

impl Matching {
    /// Sets the node's prices. Only the first call has an effect.
    pub fn price_with(&self, pricing: impl Fn(&ModelUsage) -> (u64, Pricing) + Send + Sync + 'static) {
        self.pricing.get_or_init(|| Box::new(pricing));
    }

    /// Gives the calls that the cluster's own endpoint has answered what its sessions have recorded. Only those keep
    /// their `response_id`. Returns for each result the budget keys that have counted its call.
    pub(super) async fn resolve_responses(
        &self,
        group: &Group,
        tenant: &str,
        results: &mut [SavedResult],
    ) -> Vec<Vec<String>> {
        let mut counted = vec![Vec::new(); results.len()];
        for (result, counted_keys) in results.iter_mut().zip(&mut counted) {
            let Some(usage) = result.part.as_mut().and_then(|part| part.usage.as_mut()) else { continue };
            let response_id = std::mem::take(&mut usage.response_id);
            let Ok(session) = response_id.parse::<SessionId>() else { continue };
            if !group.latest().shard().has(Feature::BudgetKeys) {
                continue;
            }
            let Some(recorded) = Box::pin(self.shares.session_usage(tenant, session)).await else { continue };
            let spent = recorded.spent.unwrap_or_default();
            (usage.input_tokens, usage.output_tokens) = (spent.tokens_in, spent.tokens_out);
            usage.cost_microusd = (!recorded.is_unpriced).then_some(spent.cost_microusd);
            if !recorded.model.is_empty() {
                (usage.provider, usage.model) = (recorded.provider, recorded.model);
            }
            (usage.response_id, *counted_keys) = (response_id, recorded.budget_keys);
        }
        counted
    }

    fn lacks_price(&self, usage: &ModelUsage) -> bool {
        match self.cost(usage).1 {
            Pricing::Endpoint => usage.cost_microusd.is_none(),
            pricing => pricing == Pricing::Unpriced,
        }
    }

    fn cost(&self, usage: &ModelUsage) -> (u64, Pricing) {
        if !usage.response_id.is_empty() {
            return (usage.cost_microusd.unwrap_or(0), Pricing::Endpoint);
        }
        let own = self.pricing.get().map_or((0, Pricing::Unpriced), |lookup| lookup(usage));
        choose_cost(own, usage.cost_microusd)
    }

    /// The failure of a task under a limit of cost, if it has saved a call whose cost is unknown.
    pub(super) fn unpriced(&self, results: &[SavedResult]) -> Option<Failure> {
        let mut calls = results.iter().filter_map(|result| result.part.as_ref()?.usage.as_ref());
        let has_tokens = |usage: &ModelUsage| usage.input_tokens > 0 || usage.output_tokens > 0;
        let ModelUsage { model, .. } = calls.find(|usage| has_tokens(usage) && self.lacks_price(usage))?;
        let message = format!(
            "a limit of cost applies, but the worker has called model {model:?}, which has no price: report the cost \
             of its calls, or set `input_usd` and `output_usd` in [prices.{model:?}] of the node's configuration, to 0 \
             if the model is free"
        );
        Some(Failure::new(FailureClass::Permanent, "no_price", message))
    }

    /// The report of a part's call, as an agent step would have it.
    pub(super) fn report(&self, usage: &ModelUsage, latency_ms: u64) -> Report {
        let name = |text: &str| text[..text.floor_char_boundary(limits::NAME_BYTES_MAX)].to_owned();
        let (provider, model) = (name(&usage.provider), name(&usage.model));
        let (cost_microusd, pricing) = self.cost(usage);
        let charge = Charge {
            usage: Usage { tokens_in: usage.input_tokens, tokens_out: usage.output_tokens, cost_microusd },
            token_details: TokenDetails {
                cached: usage.cached_tokens,
                cache_written: usage.cache_written_tokens,
                reasoning: usage.reasoning_tokens,
                estimated: false,
            },
            pricing,
            is_interrupted: false,
        };
        Report {
            calls: vec![Call {
                provider: provider.clone(),
                model: model.clone(),
                latency_ms,
                charge: Some(charge),
                ..Call::default()
            }],
            provider,
            model,
            usage: charge.usage,
            token_details: charge.token_details,
            ..Report::default()
        }
    }

    /// Takes a task from its worker if a budget allows no call after the `reported` ones. Returns whether it did, or
    /// `None` if the save must be repeated.
    pub(super) async fn enforce_budgets(
        &self,
        group: &Group,
        id: TaskId,
        tenant: &str,
        unpriced: Option<Failure>,
        reported: &[Usage],
    ) -> Option<bool> {
        // The worker's next call needs room in the region's share. If the world has none, the balance shows that.
        let room = self.shares.reserve_call(group, tenant, Usage::default());
        drop(tokio::time::timeout(REQUEST_TIMEOUT / 2, room).await.ok()?);
        let halt = match self.halt(group, id.session, tenant, unpriced).ok()? {
            Some(halt) => Some(halt),
            None => Box::pin(self.halt_at_key(group, id.session, tenant, reported)).await.ok()?,
        };
        let Some(halt) = halt else { return Some(false) };
        if let Halt::Paused(session, reason) = &halt {
            group.propose_here(Command::Pause { session: *session, reason: reason.clone() }).await.ok()?;
        }
        let TaskId { session, step, dispatch } = id;
        let command = if let Halt::Failed(failure) = halt {
            let resolution = Resolution::Failed { failure, random: 0, pause: Pause::default() };
            let started_at = self.clock.wall();
            Command::ResolveStep(ResolveStep {
                session,
                step,
                dispatch,
                started_at,
                resolution,
                report: None,
            })
        } else {
            Command::Redispatch(vec![(session, step)])
        };
        if group.latest().step(session, step).is_some_and(|row| row.dispatch == dispatch) {
            group.propose_here(command).await.ok()?;
        }
        self.revoke((session, step), Some(dispatch));
        self.end_adopted(id, Ended::Resolved);
        Some(true)
    }

    async fn halt_at_key(
        &self,
        group: &Group,
        id: SessionId,
        tenant: &str,
        reported: &[Usage],
    ) -> Result<Option<Halt>, storage::Error> {
        let (budgets, overdraft) = {
            let view = group.latest();
            let budgets = view.session(id).map(|row| row.admission.budgets.clone()).unwrap_or_default();
            let overdraft = if budgets.is_empty() { None } else { Overdraft::of(&view, id, reported) };
            view.check()?;
            (budgets, overdraft)
        };
        let Some((budget, reason)) = self.shares.exceeded_key(tenant, &budgets, overdraft).await? else {
            return Ok(None);
        };
        Ok(Some(match budget.on_exceeded {
            OnExceeded::Stop => Halt::Failed(budget.failure(&reason)),
            OnExceeded::Pause => {
                Halt::Paused(budget.holder(&group.latest(), id).map_or(id, |(id, _)| id), reason)
            }
        }))
    }

    fn halt(
        &self,
        group: &Group,
        id: SessionId,
        tenant: &str,
        unpriced: Option<Failure>,
    ) -> Result<Option<Halt>, storage::Error> {
        let view = group.latest();
        let row = view.session(id);
        let ancestors = row.as_ref().map(|row| row.ancestors(&view)).unwrap_or_default();
        let root = row.as_ref().and_then(|row| row.superiors(&view).pop()).map_or(id, |(root, _)| root);
        view.check()?;
        drop(view);
        let Some(row) = row else { return Ok(None) };
        let mut lineage = ancestors.iter().map(|(_, row)| row).chain([&row]);
        let balance = self.shares.balance(group, tenant)?;
        let limits_cost = lineage.any(|row| row.limits.cost_microusd > 0)
            || row.admission.budgets.iter().any(|budget| budget.limits.cost_microusd > 0)
            || balance.is_some_and(|(budget, _)| budget.cost_microusd > 0);
        if let Some(failure) = unpriced.filter(|_| limits_cost) {
            return Ok(Some(Halt::Failed(failure)));
        }
        if row.is_guarded() {
            if row.is_blocked(SessionUsage::default())
                || row.is_blocked_by(&ancestors, SessionUsage::default())
            {
                return Ok(Some(Halt::Held));
            }
        } else if let Some(reason) = row.limits.exceeded_by(row.total_usage()) {
            return Ok(Some(Halt::Failed(reason.failure())));
        }
        let Some((budget, spent)) = balance else { return Ok(None) };
        Ok(budget.exceeded_by(spent).map(|reason| match budget.on_exceeded {
            OnExceeded::Stop => Halt::Failed(reason.failure()),
            OnExceeded::Pause => Halt::Paused(root, reason),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_configured_price_wins_over_a_reported_cost_and_that_over_the_table() {
        assert_eq!(choose_cost((1, Pricing::Configured), Some(2)), (1, Pricing::Configured));
        assert_eq!(choose_cost((1, Pricing::Table), Some(2)), (2, Pricing::Reported));
        assert_eq!(choose_cost((0, Pricing::Unpriced), Some(2)), (2, Pricing::Reported));
        assert_eq!(choose_cost((1, Pricing::Table), None), (1, Pricing::Table));
    }
}
