//! Child: runs another workflow of the tenant as a session of its own.

use machine::NodeKind;

use crate::{
    Use,
    compile::{Compiler, scope::Scope},
    spec,
    tree::{Fields, Read, Reader, Text, Tree},
};

#[derive(Debug)]
pub(crate) struct Child {
    pub(crate) workflow: Text,
    pub(crate) input: Option<Text>,
}

impl Read for Child {
    fn read(tree: &Tree, reader: Reader<'_>) -> Option<Self> {
        let mut fields = Fields::of(tree, "a child", reader)?;
        let (workflow, input) = (fields.required("workflow"), fields.optional("input"));
        fields.deny_unknown();
        Some(Self { workflow: workflow?, input })
    }
}

impl Child {
    pub(super) fn compile(&self, compiler: &Compiler<'_>, scope: &Scope<'_>) -> (NodeKind, spec::Task) {
        compiler.name(&self.workflow, "a workflow's name");
        compiler.uses(Use::Workflow(self.workflow.value.clone()), self.workflow.at);
        if let Some(input) = &self.input {
            compiler.expression(input, scope);
        }
        let input = self.input.as_ref().map_or_else(|| "null".to_owned(), |input| input.value.clone());
        (NodeKind::Child, spec::Task::Child { workflow: self.workflow.value.clone(), input })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::{Spec, Task, compile, declared};

    #[test]
    fn a_child_is_retried_only_on_request() {
        let source = "name: w\nretry: {max_attempts: 5}\nsteps:\n  - {id: a, child: {workflow: x}}\n  \
                      - {id: b, child: {workflow: x}, retry: {max_attempts: 2}, timeout: 1s}\n";
        let definition = compile("w", source).unwrap();
        let found: Vec<_> =
            definition.nodes.iter().map(|node| (node.retry.attempts_max, node.timeout_ms)).collect();
        assert_eq!(found, [(1, 0), (2, 1_000)]);
    }

    #[test]
    fn a_tool_leaves_what_it_does_not_say_to_its_workflow() {
        let source = "name: w\nsteps: [{id: a, agent: {role: r, prompt: p, tools: [{name: t, child: {workflow: x}}]}}]";
        let spec = Spec::parse(&compile("w", source).unwrap().nodes[0].spec).unwrap();
        let Task::Agent(agent) = spec.task else { panic!("{spec:?}") };
        assert_eq!((agent.tools[0].description.as_str(), &agent.tools[0].arguments), ("", &Value::Null));

        let child = declared(
            "name: x\ndescription: Finds.\n\
             inputs: {q: {type: string, description: What}, n: {type: list, default: []}}",
        );
        let properties =
            json!({"n": {"type": "array", "items": {}}, "q": {"type": "string", "description": "What"}});
        let schema = json!({"type": "object", "properties": properties,
            "required": ["q"], "additionalProperties": false});
        assert_eq!((child.description.as_str(), child.inputs.schema()), ("Finds.", schema));
    }

    #[test]
    fn a_policy_for_limits_needs_level_4() {
        let level = |limits: &str| {
            let source = format!("name: w\nlimits: {{tokens: 5, {limits}}}\nsteps: [{{id: a, value: '1'}}]");
            compile("w", &source).map(|definition| definition.level_min).map_err(|error| error.to_string())
        };
        assert_eq!([level("steps: 1"), level("on_exceeded: stop")], [Ok(0), Ok(4)]);
        assert!(level("decide_within: 1h").unwrap_err().contains("requires `on_exceeded: pause`"));
    }
}
