//! Map: runs steps for every item of a list.

use machine::NodeKind;

use super::parallel;
use crate::{
    compile::{Compiler, scope::Scope},
    document::Steps,
    spec,
    tree::{Fields, Read, Reader, Text, Tree},
};

#[derive(Debug)]
pub(crate) struct Map {
    pub(crate) items: Text,
    pub(crate) batch: Option<u16>,
    pub(crate) parallel: u16,
    pub(crate) on_failure: machine::OnFailure,
    pub(crate) steps: Steps,
}

impl Read for Map {
    fn read(tree: &Tree, reader: Reader<'_>) -> Option<Self> {
        let mut fields = Fields::of(tree, "a map", reader)?;
        let (items, steps) = (fields.required("items"), fields.required("steps"));
        let batch = fields.optional("batch");
        if batch == Some(0) {
            reader.diagnostics.add(fields.position("batch"), "batch must be at least 1");
        }
        let parallel = parallel(&mut fields, reader);
        let on_failure = fields.optional("on_failure").unwrap_or(machine::OnFailure::Fail);
        fields.deny_unknown();
        Some(Self { items: items?, batch, parallel, on_failure, steps: steps? })
    }
}

impl Map {
    pub(super) fn compile(
        &self,
        compiler: &mut Compiler<'_>,
        scope: &Scope<'_>,
        depth: usize,
    ) -> (NodeKind, spec::Task) {
        compiler.expression(&self.items, scope);
        let block = compiler.block(&self.steps, &scope.of_map(), depth + 1);
        let kind = NodeKind::Map { block, parallel: self.parallel, on_failure: self.on_failure };
        let items = self.items.value.clone();
        let Some(size) = self.batch else { return (kind, spec::Task::Map(items)) };
        compiler.requires_level(4);
        (kind, spec::Task::Batches { items, size })
    }
}
