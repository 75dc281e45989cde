//! Wait: for a span of time, a signal or an approval.

use machine::{ApprovalRule, NodeKind};

use crate::{
    compile::{Compiler, scope::Scope},
    spec,
    tree::{Fields, Read, Reader, Text, Tree},
};

#[derive(Debug)]
pub(crate) struct Wait {
    pub(crate) until: WaitFor,
    pub(crate) timeout: Option<Text>,
    pub(crate) by: Option<Box<ApprovalRule>>,
}

#[derive(Debug)]
pub(crate) enum WaitFor {
    Time(Text),
    Signal(Text),
    Approval(Text),
}

impl Read for Wait {
    fn read(tree: &Tree, reader: Reader<'_>) -> Option<Self> {
        let mut fields = Fields::of(tree, "wait", reader)?;
        let given: Vec<&str> =
            ["for", "signal", "approval"].into_iter().filter(|kind| fields.has(kind)).collect();
        let until = match given[..] {
            ["for"] => fields.optional("for").map(WaitFor::Time),
            ["signal"] => fields.optional("signal").map(WaitFor::Signal),
            ["approval"] => fields.optional("approval").map(WaitFor::Approval),
            _ => {
                reader.diagnostics.add(tree.at, "wait must have one of for, signal, approval");
                None
            }
        };
        let timeout: Option<Text> = fields.optional("timeout");
        if let (Some(WaitFor::Time(_)), Some(timeout)) = (&until, &timeout) {
            reader.diagnostics.add(timeout.at, "a timer cannot have a timeout");
        }
        let by = fields.optional("by");
        if fields.has("by") && matches!(until, Some(WaitFor::Time(_) | WaitFor::Signal(_))) {
            reader.diagnostics.add(fields.position("by"), "only an approval can have `by`");
        }
        fields.deny_unknown();
        Some(Self { until: until?, timeout, by })
    }
}

impl Wait {
    pub(super) fn compile(&self, compiler: &Compiler<'_>, scope: &Scope<'_>) -> (NodeKind, spec::Task) {
        let timeout_ms = compiler.duration_or(self.timeout.as_ref(), 0);
        let wait = match &self.until {
            WaitFor::Time(span) => machine::Wait::Timer { for_ms: compiler.duration_or(Some(span), 0) },
            WaitFor::Signal(signal) => {
                compiler.name(signal, "a signal's name");
                machine::Wait::Signal { name: signal.value.clone(), timeout_ms }
            }
            WaitFor::Approval(subject) => {
                // The value to approve must exist when approval is requested.
                let node = scope.sibling(&subject.value, compiler.diagnostics);
                let node =
                    node.map_err(|error| compiler.diagnostics.add(subject.at, format!("approval: {error}")));
                machine::Wait::Approval { subject: node.ok(), by: self.by.clone(), timeout_ms }
            }
        };
        (NodeKind::Wait(wait), spec::Task::Nothing)
    }
}
