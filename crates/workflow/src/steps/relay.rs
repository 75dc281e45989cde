//! An agent that passes on a client's own request, in OpenAI's format: `request` for a chat completion, and `embed` for
//! embeddings.

use machine::NodeKind;

use super::{Action, agent::cache_use};
use crate::{
    compile::{Compiler, scope::Scope},
    spec::{self, Format},
    tree::{Fields, Read, Reader, Text, Tree},
};

#[derive(Debug)]
pub(crate) struct Relay {
    /// A role, or `provider/model`.
    role: Text,
    request: Text,
    output: Format,
    cache: Option<Text>,
}

/// What the field `agent` of a step stands for.
pub(super) struct AgentAction(pub(super) Action);

impl Read for AgentAction {
    fn read(tree: &Tree, reader: Reader<'_>) -> Option<Self> {
        let mut fields = Fields::of(tree, "an agent", reader)?;
        let (request, output, cache) = if fields.has("request") {
            (fields.required("request"), Format::Message, fields.optional("cache"))
        } else if fields.has("embed") {
            (fields.required("embed"), Format::Vectors, None)
        } else {
            return Read::read(tree, reader).map(Action::Agent).map(Self);
        };
        let role = fields.required("role");
        fields.deny_unknown();
        Some(Self(Action::Relay(Box::new(Relay { role: role?, request: request?, output, cache }))))
    }
}

impl Relay {
    pub(super) fn compile(&self, compiler: &mut Compiler<'_>, scope: &Scope<'_>) -> (NodeKind, spec::Task) {
        compiler.requires_level(4);
        compiler.expression(&self.request, scope);
        let (role, max) = (&self.role.value, machine::limits::NAME_BYTES_MAX);
        if !(1..=max).contains(&role.len()) || role.contains(char::is_control) {
            compiler
                .diagnostics
                .add(self.role.at, format!("expected a role or provider/model of 1 to {max} bytes"));
        }
        let agent = spec::Agent {
            role: role.clone(),
            request: Some(self.request.value.clone()),
            output: self.output.clone(),
            cache: self.cache.as_ref().and_then(|text| cache_use(compiler, text)),
            ..spec::Agent::default()
        };
        (NodeKind::Work, spec::Task::Agent(Box::new(agent)))
    }
}
