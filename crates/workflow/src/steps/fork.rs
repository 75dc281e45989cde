//! Fork: runs several lists of steps in parallel.

use std::collections::BTreeMap;

use machine::{NodeKind, limits::NAME_BYTES_MAX};

use crate::{
    compile::{Compiler, scope::Scope},
    document::Steps,
    spec,
    tree::{Kind, Read, Reader, Tree},
};

/// The steps of each branch, by its name.
#[derive(Debug)]
pub(crate) struct Fork(BTreeMap<String, Steps>);

impl Read for Fork {
    fn read(tree: &Tree, reader: Reader<'_>) -> Option<Self> {
        if let Kind::Map(branches) = &tree.kind {
            // The path of every step in a branch repeats its name.
            for (name, _) in branches.iter().filter(|(name, _)| name.value.len() > NAME_BYTES_MAX) {
                let found = name.value.len();
                let message =
                    format!("a branch's name can have at most {NAME_BYTES_MAX} bytes; found {found}");
                reader.diagnostics.add(name.at, message);
            }
        }
        Read::read(tree, reader).map(Self)
    }
}

impl Fork {
    pub(super) fn compile(
        &self,
        compiler: &mut Compiler<'_>,
        scope: &Scope<'_>,
        depth: usize,
    ) -> (NodeKind, spec::Task) {
        let branches = self.0.iter();
        let blocks = branches.map(|(name, steps)| (name.clone(), compiler.block(steps, scope, depth + 1)));
        (NodeKind::Fork { branches: blocks.collect() }, spec::Task::Nothing)
    }
}
