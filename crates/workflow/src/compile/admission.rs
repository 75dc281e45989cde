//! Checks the keys of a workflow's lock and fairness, which are rendered before a session exists.

use machine::limits;

use super::{Compiler, scope::Scope};
use crate::{admission::Admission, template};

impl Compiler<'_> {
    pub(super) fn admission(&mut self, admission: &Admission) {
        if let Some(key) = admission.lock_key().filter(|_| admission.conversation.is_some()) {
            self.diagnostics.add(key.at, "a conversation has a lock of its own: remove `lock`");
        }
        if !admission.is_empty() {
            self.requires_level(4);
        }
        for (field, key) in admission.keys() {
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
                continue;
            };
            self.diagnostics.add(key.at, problem);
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
}
