//! Decides which agents may get an answer that a provider gave earlier.

use std::{collections::BTreeMap, time::Duration};

use ids::{ShardId, StepId};
use machine::{Feature, NodeKind, Read as _, StepDetail, cache_cleared};
use providers::Reuse;
use workflow::{Agent, CacheUse};

use crate::work::{Job, StepRows};

/// The shard that records when the cache was cleared.
const CATALOG: ShardId = ShardId(0);

/// Which answers may be used again, and for how long. Agents may have settings of their own.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CachePolicy {
    /// The cluster, which may share a store of answers with others.
    pub cluster: u128,
    /// Maximum age of an answer.
    pub max_age: Duration,
    /// Settings by role.
    pub roles: BTreeMap<String, RoleCachePolicy>,
}

/// Settings of a role.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RoleCachePolicy {
    /// Whether answers may be used again. By default only those of agents with temperature 0 may.
    pub enabled: Option<bool>,
    /// Maximum age of an answer.
    pub max_age: Option<Duration>,
}

impl CachePolicy {
    /// Maximum age of an answer for an agent, and whether its author or an operator asked for the cache. `None` if the
    /// agent needs a new answer every time.
    fn max_age(&self, agent: &Agent, temperature: Option<f64>) -> Option<(Duration, bool)> {
        let role = self.roles.get(&agent.role).copied().unwrap_or_default();
        let configured = role.max_age.unwrap_or(self.max_age);
        let is_repeatable = temperature.is_some_and(|temperature| temperature <= 0.0);
        let (max_age, is_requested) = match (agent.cache, role.enabled) {
            (Some(CacheUse::Never), _) | (None, Some(false)) => return None,
            (Some(CacheUse::UpToMs(ms)), _) => (Duration::from_millis(ms), true),
            (Some(CacheUse::Allowed), _) | (None, Some(true)) => (configured, true),
            (None, None) if is_repeatable => (configured, false),
            (None, None) => return None,
        };
        (!max_age.is_zero()).then_some((max_age, is_requested))
    }
}

impl Job {
    /// How the step's request may use the cache; `None` if its answer must not be used again.
    pub(crate) fn reuse(
        &self,
        agent: &Agent,
        temperature: Option<f64>,
        rows: &StepRows<'_>,
    ) -> Option<Reuse> {
        let (max_age, expected) = self.context.services.cache.max_age(agent, temperature)?;
        if !rows.view.shard().has(Feature::AnswerCache) || is_last_turn(rows, self.work.step) {
            return None;
        }
        let tenant = &rows.session.tenant;
        let services = &self.context.services;
        let [all, own] = cache_cleared(&services.groups.get(&CATALOG)?.latest(), tenant);
        let scope = format!("{:x}/{all}/{own}/{tenant}", services.cache.cluster);
        // Whoever tries again was not satisfied with the answer.
        let read = self.work.attempt.0 <= 1 && !rows.values.is_another_try(self.work.step);
        Some(Reuse { scope, max_age, read, expected })
    }
}

/// Whether the step fails if the model calls another tool. Such an answer is of no use to anybody.
fn is_last_turn(rows: &StepRows<'_>, step: StepId) -> bool {
    let StepDetail::Turn { turn, .. } = rows.row.detail else { return false };
    let kind = rows.definition.nodes.get(usize::from(step.node)).map(|node| &node.kind);
    matches!(kind, Some(NodeKind::Agent { turns_max, .. }) if turn + 1 >= *turns_max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agents_overrule_their_role_and_the_role_overrules_the_default() {
        let (hour, day) = (Duration::from_secs(3_600), Duration::from_secs(86_400));
        let role = |enabled, max_age| RoleCachePolicy { enabled, max_age };
        let roles = [
            ("architect", role(Some(true), Some(day))),
            ("auditor", role(Some(false), None)),
            ("patient", role(None, Some(day))),
        ];
        let roles = roles.into_iter().map(|(name, role)| (name.to_owned(), role)).collect();
        let policy = CachePolicy { cluster: 0, max_age: hour, roles };
        let max_age = |role: &str, temperature, cache| {
            policy.max_age(&Agent { role: role.to_owned(), cache, ..Agent::default() }, temperature)
        };
        let (by_default, requested) = (|age| Some((age, false)), |age| Some((age, true)));
        assert_eq!(max_age("executor", None, None), None, "the vendor's default temperature");
        assert_eq!(max_age("executor", Some(0.0), None), by_default(hour));
        assert_eq!(max_age("executor", Some(0.2), None), None);
        assert_eq!(max_age("executor", Some(0.2), Some(CacheUse::Allowed)), requested(hour));
        assert_eq!(max_age("executor", Some(0.0), Some(CacheUse::Never)), None);
        assert_eq!(max_age("executor", Some(0.0), Some(CacheUse::UpToMs(0))), None);
        assert_eq!(max_age("architect", Some(0.7), None), requested(day));
        let short = requested(Duration::from_millis(5));
        assert_eq!(max_age("architect", None, Some(CacheUse::UpToMs(5))), short);
        assert_eq!(max_age("auditor", Some(0.0), None), None);
        assert_eq!(max_age("auditor", None, Some(CacheUse::Allowed)), requested(hour));
        assert_eq!(max_age("patient", Some(0.0), None), by_default(day));
        assert_eq!(max_age("patient", None, None), None);
    }
}
