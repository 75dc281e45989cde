//! Checks the keys of a workflow's lock, fairness and budget, which are rendered before a session exists.

use machine::{Feature, KeyLimits, limits};

use super::{Compiler, scope::Scope};
use crate::{admission::Admission, document::Limits, key_budget::MONTH, template, tree::Text};

impl Compiler<'_> {
    pub(super) fn admission(&mut self, admission: &Admission) {
        if let Some(key) = admission.lock_key().filter(|_| admission.conversation.is_some()) {
            self.diagnostics.add(key.at, "a conversation has a lock of its own: remove `lock`");
        }
        if !admission.is_empty() {
            self.requires_level(4);
        }
        for (field, key) in admission.keys() {
            self.key_template(field, key);
        }
        if let Some(conversation) = &admission.conversation {
            self.end_conversation(conversation);
        }
        if let Some(hold) = admission.hold()
            && self.duration_or(Some(hold), 0) > limits::LOCK_HOLD_MS_MAX
        {
            self.diagnostics.add(hold.at, "hold must be at most 1d");
        }
    }

    /// Checks `per` and `period`.
    pub(super) fn key_budget(&mut self, limits: &Limits) {
        let Some(first) = limits.per.as_ref().or(limits.period.as_ref()) else { return };
        self.requires_level(Feature::BudgetKeys.level());
        if limits.tokens == 0 && limits.cost_microusd() == 0 {
            self.diagnostics.add(first.at, "a key limits only `tokens` and `cost_usd`: set one of them");
        }
        if let Some(per) = &limits.per {
            self.key_template("per", per);
        }
        if let Some(period) = limits.period.as_ref().filter(|period| period.value != MONTH)
            && !self.duration_ms(&period.value).is_some_and(|ms| KeyLimits::PERIODS_MS.contains(&ms))
        {
            let found = &period.value;
            let message =
                format!("period: expected `month`, or a duration from 1s to 3660d; found {found:?}");
            self.diagnostics.add(period.at, message);
        }
    }

    /// Checks the template of a key that is rendered when a session starts.
    fn key_template(&mut self, field: &str, key: &Text) {
        let found = template::references(&key.value);
        let is_fixed = !key.value.contains('{');
        let problem = if found.as_ref().is_ok_and(|found| found.beyond_input) {
            format!("{field}: only `input` is known when a session starts")
        } else if is_fixed && key.value.starts_with("input.") {
            format!("{field}: expected a template, such as \"{{{{ {} }}}}\"", key.value)
        } else if is_fixed && !(1..=limits::NAME_BYTES_MAX).contains(&key.value.len()) {
            format!("{field}: expected 1 to {} bytes", limits::NAME_BYTES_MAX)
        } else {
            self.references(key, "template", found, &Scope::default());
            return;
        };
        self.diagnostics.add(key.at, problem);
    }
}
