//! `by` of an approval, and `approve_by` of a tool: who may decide.

use machine::{ApprovalRule, limits};

use crate::tree::{Fields, Read, Reader, Text, Tree};

impl Read for ApprovalRule {
    fn read(tree: &Tree, reader: Reader<'_>) -> Option<Self> {
        let mut fields = Fields::of(tree, "the rule of an approval", reader)?;
        let (role, not): (Option<Text>, Option<Text>) = (fields.optional("role"), fields.optional("not"));
        let count: u16 = fields.optional("count").unwrap_or(1);
        if role.as_ref().is_some_and(|role| !(1..=limits::NAME_BYTES_MAX).contains(&role.value.len())) {
            let message = format!("role: expected a name of 1 to {} bytes", limits::NAME_BYTES_MAX);
            reader.diagnostics.add(fields.position("role"), message);
        }
        if not.as_ref().is_some_and(|not| not.value != "starter") {
            reader.diagnostics.add(fields.position("not"), "not: expected `starter`");
        }
        if !(1..=limits::APPROVERS_MAX).contains(&count) {
            let message = format!("count: expected 1 to {} people; found {count}", limits::APPROVERS_MAX);
            reader.diagnostics.add(fields.position("count"), message);
        }
        let is_empty = !["role", "not", "count"].into_iter().any(|name| fields.has(name));
        if fields.deny_unknown() && is_empty {
            reader.diagnostics.add(tree.at, "the rule of an approval needs at least one of role, not, count");
        }
        Some(Self { role: role.map(|role| role.value), excludes_starter: not.is_some(), count })
    }
}
