//! The calls of models that workers report with their parts: what they cost, and when a budget takes a task away.

use std::{collections::BTreeMap, sync::Arc};

use consensus::{Clock, Group};
use ids::{SessionId, ShardId};
use machine::{
    Call, Command, Month, OnExceeded, Pause, PauseReason, Read as _, Report, Resolution, ResolveStep,
    SessionUsage, TenantBudget, TokenDetails, Usage, limits, tenant_budget, tenant_spend,
};
use proto::api::ModelUsage;

use super::{Ended, Matching};
use crate::TaskId;

/// Gives the cost of a call in millionths of a US dollar, by the node's prices.
pub(super) type Pricing = Box<dyn Fn(&ModelUsage) -> u64 + Send + Sync>;

/// A tenant's budget with what it has spent; `None` if it has none.
pub type Balance = Option<(TenantBudget, Usage)>;

/// The balance in the month in which the shard `led` counts now.
///
/// # Errors
///
/// A shard cannot be read.
pub fn balance(
    (groups, clock): (&BTreeMap<ShardId, Group>, &Arc<dyn Clock>),
    led: &Group,
    tenant: &str,
) -> Result<Balance, storage::Error> {
    let Some(catalog) = groups.get(&ShardId(0)).map(Group::latest) else { return Ok(None) };
    let budget = tenant_budget(&catalog, tenant);
    catalog.check()?;
    drop(catalog);
    let Some(budget) = budget else { return Ok(None) };
    let month = Month::containing(led.now().unwrap_or_else(|| clock.wall()));
    let mut spent = Usage::default();
    for group in groups.values() {
        let view = group.latest();
        spent += tenant_spend(&view, month, tenant);
        view.check()?;
    }
    Ok(Some((budget, spent)))
}

/// What happens to a task that must not call another model.
enum Halt {
    /// The machine holds its next dispatch back, and then pauses or fails the session whose limit that is.
    Held,
    /// This session, the root of its tree, pauses.
    Paused(SessionId, PauseReason),
    Failed(PauseReason),
}

impl Matching {
    /// Sets the prices of the calls whose workers report no cost. Only the first call has an effect.
    pub fn price_with(&self, pricing: impl Fn(&ModelUsage) -> u64 + Send + Sync + 'static) {
        self.pricing.get_or_init(|| Box::new(pricing));
    }

    /// The report of a part's call, as an agent step would have it.
    pub(super) fn report(&self, usage: &ModelUsage, latency_ms: u64) -> Report {
        let name = |text: &str| text[..text.floor_char_boundary(limits::NAME_BYTES_MAX)].to_owned();
        let (provider, model) = (name(&usage.provider), name(&usage.model));
        let cost = usage.cost_microusd.or_else(|| Some(self.pricing.get()?(usage)));
        Report {
            calls: vec![Call {
                provider: provider.clone(),
                model: model.clone(),
                latency_ms,
                ..Call::default()
            }],
            provider,
            model,
            usage: Usage {
                tokens_in: usage.input_tokens,
                tokens_out: usage.output_tokens,
                cost_microusd: cost.unwrap_or(0),
            },
            token_details: TokenDetails {
                cached: usage.cached_tokens,
                cache_written: usage.cache_written_tokens,
                reasoning: usage.reasoning_tokens,
                estimated: false,
            },
            ..Report::default()
        }
    }

    /// Takes a task from its worker if a budget allows no further call. Returns whether it did, or `None` if the save
    /// must be repeated.
    pub(super) async fn enforce_budgets(&self, group: &Group, id: TaskId, tenant: &str) -> Option<bool> {
        let Some(halt) = self.halt(group, id.session, tenant).ok()? else { return Some(false) };
        if let Halt::Paused(session, reason) = &halt {
            group.propose_here(Command::Pause { session: *session, reason: reason.clone() }).await.ok()?;
        }
        let TaskId { session, step, dispatch } = id;
        let command = if let Halt::Failed(reason) = halt {
            let resolution =
                Resolution::Failed { failure: reason.failure(), random: 0, pause: Pause::default() };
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

    fn halt(&self, group: &Group, id: SessionId, tenant: &str) -> Result<Option<Halt>, storage::Error> {
        let view = group.latest();
        let row = view.session(id);
        let ancestors = row.as_ref().map(|row| row.ancestors(&view)).unwrap_or_default();
        view.check()?;
        drop(view);
        let Some(row) = row else { return Ok(None) };
        if row.is_guarded() {
            let mut lineage = ancestors.iter().map(|(_, row)| row).chain([&row]);
            if lineage.any(|row| row.is_blocked(SessionUsage::default())) {
                return Ok(Some(Halt::Held));
            }
        } else if let Some(reason) = row.limits.exceeded_by(row.usage) {
            return Ok(Some(Halt::Failed(reason)));
        }
        let Some((budget, spent)) = balance((&self.groups, &self.clock), group, tenant)? else {
            return Ok(None);
        };
        Ok(budget.exceeded_by(spent).map(|reason| match budget.on_exceeded {
            OnExceeded::Stop => Halt::Failed(reason),
            OnExceeded::Pause => Halt::Paused(ancestors.last().map_or(id, |(root, _)| *root), reason),
        }))
    }
}
