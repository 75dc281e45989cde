//! Decides which agents may get an answer that a provider gave earlier.

use std::{collections::BTreeMap, time::Duration};

use workflow::{Agent, CacheUse};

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
    pub(crate) fn max_age(&self, agent: &Agent, temperature: Option<f64>) -> Option<(Duration, bool)> {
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
