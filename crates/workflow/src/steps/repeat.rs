//! Loop: repeats steps until a condition holds.

use machine::{Feature, NodeKind};

use crate::{
    compile::{
        Compiler,
        scope::{Order, Scope, When},
    },
    document::Steps,
    spec,
    tree::{Fields, Read, Reader, Text, Tree},
};

#[derive(Debug)]
pub(crate) struct Loop {
    pub(crate) until: Text,
    pub(crate) max_iterations: u32,
    pub(crate) on_exhausted: machine::OnFailure,
    /// `None` if the source does not have the field, which the previous release refuses.
    pub(crate) repairs: Option<bool>,
    pub(crate) steps: Steps,
}

impl Read for Loop {
    fn read(tree: &Tree, reader: Reader<'_>) -> Option<Self> {
        let mut fields = Fields::of(tree, "a loop", reader)?;
        let (until, steps) = (fields.required("until"), fields.required("steps"));
        let max_iterations = fields.optional("max_iterations").unwrap_or(10);
        let on_exhausted = fields.optional("on_exhausted").unwrap_or(machine::OnFailure::Fail);
        let repairs = fields.optional("repairs");
        let max = machine::limits::LOOP_ITERATIONS_MAX;
        if max_iterations == 0 || max_iterations > max {
            let message = format!("max_iterations must be between 1 and {max}");
            reader.diagnostics.add(fields.position("max_iterations"), message);
        }
        fields.deny_unknown();
        Some(Self { until: until?, max_iterations, on_exhausted, repairs, steps: steps? })
    }
}

impl Loop {
    pub(super) fn compile(
        &self,
        compiler: &mut Compiler<'_>,
        scope: &Scope<'_>,
        depth: usize,
    ) -> (NodeKind, spec::Task) {
        let inside = scope.of_loop();
        let block = compiler.block(&self.steps, &inside, depth + 1);
        // The condition can refer to the steps of the iteration.
        let indices = self.steps.iter().enumerate().map(|(index, step)| (step.id.value.as_str(), index));
        let order = Order::of(0, indices.collect(), Vec::new());
        compiler.expression(&self.until, &inside.inside(&order, When::After));
        if self.repairs.is_some() {
            compiler.requires_level(Feature::Ledger.level());
        }
        let kind = NodeKind::Loop {
            block,
            iterations_max: self.max_iterations,
            fail_when_exhausted: matches!(self.on_exhausted, machine::OnFailure::Fail),
            repairs: self.repairs == Some(true),
        };
        (kind, spec::Task::Loop(self.until.value.clone()))
    }
}
