//! The agents that ask a model, those that stay with OrKa's code in a worker, and `failover`.

use serde_json::{Map, Value, json};
use workflow::yaml::Node;

use super::{Converter, IGNORED, List, Output, Shape, by_agent};
use crate::{
    Kind,
    names::{compact, duration, object, quoted, verbatim},
};

/// The queue of the worker that runs OrKa's own classes.
pub(super) const QUEUE: &str = "orka";
pub(super) const WORKER: &str = "runs in OrKa's code, on a worker for the queue `orka`";

/// Settings may be beside `id`, or in `params`.
fn param<'a>(agent: &'a Node, name: &'static str) -> &'a Node {
    let (own, nested) = (agent.get(name), agent.get("params").get(name));
    if own.exists() {
        nested.skip();
    }
    own.or(nested)
}

impl<'a> Converter<'a, '_> {
    pub(super) fn leaf(&mut self, (id, kind): (&str, &str), agent: &Node, list: &mut List<'_>) {
        let reason = match kind {
            "local_llm" | "validate_and_structure" | "anthropic" => {
                return self.model((id, kind), agent, list);
            }
            _ if kind.starts_with("openai-") => return self.model((id, kind), agent, list),
            "duckduckgo" | "plan_validator" | "loop_validator" | "brain" => {
                return self.task((id, kind), agent, list, false);
            }
            "failing" => {
                return self.notes.add(Kind::Unused, agent, "it always fails, and OrKa goes on without it");
            }
            "binary" => {
                self.notes.unused(
                    agent,
                    &["prompt"],
                    "this type asks no model: it looks for words in the input",
                );
                let template =
                    "{{ input | string | lower | regex_findall('yes|true|correct') | length > 0 }}";
                return list.add((id, &self.ids.fresh(id)), Shape::Data(None), json!({"template": template}));
            }
            "graph-scout" | "path_executor" => {
                "chooses agents at run time; give an agent those as `tools`".to_owned()
            }
            "invariant_validator" => "examines the trace of OrKa's engine; use `orchestra test`".to_owned(),
            "classification" => "always answers `deprecated`; use `openai-classification`".to_owned(),
            _ => format!("the type `{kind}` has no counterpart"),
        };
        self.notes.lost(agent, &format!("`{id}` is left out: {reason}"));
        list.add((id, &self.ids.fresh(id)), Shape::Data(None), json!({"value": "null"}));
    }

    fn model(&mut self, (id, kind): (&str, &str), agent: &Node, list: &mut List<'_>) {
        let unread = ["memory_config", "memory_preset", "config", "metadata", "parse_json"];
        self.notes.unused(agent, &unread, "OrKa does not read it for this type");
        let prompt = self.prompt(agent, list);
        let (schema, shape) = self.answer((id, kind), agent);
        let structure = agent.get("store_structure").text().map(|structure| {
            format!(
                "Give `memory_object` this structure, or null if it is not valid:\n{}",
                verbatim(structure)
            )
        });
        let vendor = match kind {
            "local_llm" => None,
            "anthropic" => Some("anthropic"),
            _ => Some("openai"),
        };
        let url = param(agent, "model_url").or(param(agent, "url"));
        self.notes.without_model(param(agent, "model"), [param(agent, "provider"), url]);
        let at = (param(agent, "provider").text().or(vendor), url.text());
        let fields = compact(json!({
            "role": self.settings.role_of(self.notes, param(agent, "model"), at),
            "temperature": param(agent, "temperature").number().unwrap_or(0.7),
            "max_tokens": param(agent, "max_tokens").whole().filter(|tokens| *tokens > 0),
            "system": structure,
            "prompt": prompt,
            "output": schema.map(|schema| json!({"schema": schema})),
        }));
        let timeout = param(agent, "timeout").number().filter(|seconds| *seconds > 0.0).map(duration);
        list.add((id, &self.ids.fresh(id)), shape, json!({"agent": fields, "timeout": timeout}));
    }

    pub(super) fn prompt(&mut self, agent: &Node, list: &List<'_>) -> String {
        let prompt = agent.get("prompt");
        let source = prompt.text().filter(|text| !text.trim().is_empty()).unwrap_or("{{ get_input() }}");
        self.translate(prompt, source, list, &[])
    }

    /// The schema of a model's answer, unless plain text is all that is needed.
    fn answer(&mut self, (id, kind): (&str, &str), agent: &Node) -> (Option<Value>, Shape) {
        let defaults = self.root.get("orchestrator").get("structured_output_defaults");
        let option = |name| {
            let (own, default) = (param(agent, "structured_output").get(name), defaults.get(name));
            default.skip();
            own.or(default)
        };
        // The answer is checked against the schema, however the model is asked for it.
        ["mode", "coerce_types", "require_code_block"].into_iter().for_each(|name| option(name).skip());
        let (declared, is_strict) = (option("schema"), option("strict").flag() == Some(true));
        let (mut required, mut properties) = (Vec::new(), Map::new());
        let mut add = |name: &str, schema: Value, is_required: bool| {
            if properties.insert(name.to_owned(), schema).is_none() && is_required {
                required.push(name.to_owned());
            }
        };
        let is_declared = option("enabled").flag() == Some(true) && declared.exists();
        if is_declared {
            let types = declared.get("types").entries();
            for name in declared.get("required").texts() {
                let kind = types.iter().find(|(key, _)| key == name).and_then(|(_, kind)| kind.text());
                // OrKa converts what it gets, so any type will do unless one is named.
                add(name, kind.map_or_else(|| json!({}), type_of), true);
            }
            for (name, kind) in declared.get("optional").entries() {
                add(name, type_of(kind.text().unwrap_or_default()), false);
            }
        } else {
            self.notes.add(Kind::Unused, declared, "structured output is not enabled");
        }
        let mut main = Some("response");
        match kind {
            "openai-binary" => {
                add("result", json!({"type": "boolean"}), true);
                main = Some("result");
            }
            "openai-classification" => {
                let mut options = param(agent, "options").or(param(agent, "categories")).texts();
                options.extend((!options.is_empty()).then_some("not-classified"));
                add("category", if options.is_empty() { json!({}) } else { json!({"enum": options}) }, true);
                main = Some("category");
            }
            "validate_and_structure" => {
                add("valid", json!({"type": "boolean"}), true);
                add("reason", json!({"type": "string"}), true);
                add("memory_object", json!({"type": ["object", "null"]}), true);
            }
            _ if is_declared => {}
            _ => add("response", json!({"type": "string"}), true),
        }
        for field in self.reads.get(id).into_iter().flatten().filter(|field| *field != "*") {
            properties.entry(field).or_insert_with(|| json!({}));
        }
        if properties.keys().eq(["response"]) {
            return (None, Shape::Text);
        }
        let main = main.filter(|main| required.iter().any(|name| name == main));
        let closed = is_strict.then_some(false);
        let schema = json!({
            "type": "object",
            "required": required,
            "properties": properties,
            "additionalProperties": closed,
        });
        (Some(compact(schema)), Shape::Data(main))
    }

    /// The worker reads the agent's settings from the original file.
    fn task(&mut self, (id, kind): (&str, &str), agent: &Node, list: &mut List<'_>, is_failover: bool) {
        let mut input = vec![("agent", quoted(id)), ("input", "input".to_owned())];
        if agent.get("prompt").exists() {
            let (step, prompt) = (self.helper_id(id, "prompt"), self.prompt(agent, list));
            list.push(&step, json!({"template": prompt}));
            input.push(("prompt", format!("steps.{step}.output")));
        }
        if kind != "duckduckgo" {
            let answers = list.outputs.iter().filter(|output| !matches!(output.shape, Shape::Control));
            input.push(("previous_outputs", by_agent(answers)));
        }
        input.extend(list.repeat.as_ref().map(|_| ("loop_number", "iteration".to_owned())));
        input.extend(is_failover.then(|| ("failover", "true".to_owned())));
        self.notes.setup(agent, &format!("`{id}` {WORKER}"));
        let shape = Shape::Data((kind == "brain").then_some("response"));
        list.add((id, &self.ids.fresh(id)), shape, json!({"task": {"queue": QUEUE, "input": object(input)}}));
    }

    /// Each child is the recovery of the one before it.
    pub(super) fn failover(&mut self, id: &str, agent: &'a Node, list: &mut List<'a>) -> Result<(), String> {
        let mut children: Vec<(Vec<Value>, Output)> = Vec::new();
        for child in agent.get("children").items() {
            let (outputs, guards, repeat) = (list.outputs.clone(), list.guards.clone(), list.repeat.clone());
            let mut own = List { outputs, guards, repeat, ..List::default() };
            match (child.get("id").text(), child.get("type").text()) {
                (Some(name), Some(kind @ "duckduckgo")) => self.task((name, kind), child, &mut own, true),
                (_, Some("router" | "fork" | "join")) => self.notes.lost(child, IGNORED),
                _ => self.agent(child, &mut own)?,
            }
            children
                .extend(own.outputs.split_off(list.outputs.len()).pop().map(|output| (own.steps, output)));
        }
        let field = |output: &Output| output.response().strip_prefix(&output.path).map(str::to_owned);
        if children.windows(2).any(|pair| field(&pair[0].1) != field(&pair[1].1)) {
            self.notes.lost(
                agent,
                "the answers of its children have different shapes, and only the first is expected",
            );
        }
        let Some(shape) = children.first().map(|(_, output)| output.shape.clone()) else {
            self.notes.lost(agent, "expected a child that can succeed");
            return Ok(());
        };
        let shape = if matches!(shape, Shape::Text) { Shape::Data(None) } else { shape };
        let chain = children.into_iter().map(|(steps, _)| steps).rev().reduce(|recovery, mut steps| {
            if let Some(last) = steps.last_mut() {
                last["recover"] = json!({"max_attempts": 1, "steps": recovery});
            }
            steps
        });
        let mut chain = chain.unwrap_or_default();
        let mut last = chain.pop().unwrap_or_default();
        for step in chain {
            list.push(step["id"].as_str().unwrap_or_default(), step.clone());
        }
        let step = self.ids.fresh(id);
        last["id"] = step.as_str().into();
        list.add((id, &step), shape, last);
        Ok(())
    }
}

fn type_of(name: &str) -> Value {
    let kind = match name.to_lowercase().as_str() {
        "number" | "num" | "float" => "number",
        "integer" | "int" => "integer",
        "boolean" | "bool" => "boolean",
        "array" | "list" => "array",
        "object" | "dict" => "object",
        _ => "string",
    };
    json!({"type": kind})
}
