//! Task: work that a worker outside the cluster does.

use machine::NodeKind;

use crate::{
    call::Use,
    compile::{Compiler, scope::Scope},
    diagnostics::Position,
    resources::Resources,
    spec,
    tree::{Fields, Read, Reader, Text, Tree},
};

#[derive(Debug)]
pub(crate) struct Task {
    pub(crate) queue: Text,
    pub(crate) input: Option<Text>,
    pub(crate) resources: Option<Resources>,
    /// Where it says that it takes a turn in the conversation.
    pub(crate) conversation: Option<Position>,
}

impl Read for Task {
    fn read(tree: &Tree, reader: Reader<'_>) -> Option<Self> {
        let mut fields = Fields::of(tree, "a task", reader)?;
        let (queue, input) = (fields.required("queue"), fields.optional("input"));
        let resources = fields.optional("resources");
        let takes_turn = fields.optional("conversation").unwrap_or(false);
        let conversation = takes_turn.then(|| fields.position("conversation"));
        fields.deny_unknown();
        Some(Self { queue: queue?, input, resources, conversation })
    }
}

impl Task {
    pub(super) fn new(queue: Text, input: Option<Text>) -> Self {
        Self { queue, input, resources: None, conversation: None }
    }

    pub(super) fn compile(&self, compiler: &Compiler<'_>, scope: &Scope<'_>) -> (NodeKind, spec::Task) {
        compiler.name(&self.queue, "a queue's name");
        compiler.uses(Use::Queue(self.queue.value.clone()), self.queue.at);
        if let Some(input) = &self.input {
            compiler.expression(input, scope);
        }
        let input = self.input.as_ref().map_or_else(|| "null".to_owned(), |input| input.value.clone());
        (NodeKind::Task { queue: self.queue.value.clone() }, spec::Task::External(input))
    }
}
