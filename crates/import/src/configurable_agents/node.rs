//! Nodes: prompts, tools and code.

use serde_json::{Map, Value, json};
use workflow::yaml::Node;

use super::{Converter, IGNORED, State, types};
use crate::names::{compact, duration, identifier, object, quoted, verbatim};

const WORKER: &str = "runs in the code of Configurable Agents, on a worker for the queue `python`";
/// The built-in tools: name, description, and arguments, of which those with `?` are optional.
const TOOLS: [(&str, &str, &str); 15] = [
    ("serper_search", "Searches the web.", "query"),
    ("web_search", "Searches the web.", "query num_results?"),
    ("web_scrape", "Gets the text of a web page, or of what a CSS selector finds in it.", "url selector?"),
    ("http_client", "Sends an HTTP request.", "method url headers? body?"),
    ("file_read", "Reads a file.", "path encoding?"),
    ("file_write", "Writes a file.", "path content encoding?"),
    ("file_glob", "Finds the files that match a pattern.", "pattern base_path?"),
    ("file_move", "Moves a file.", "source dest"),
    ("sql_query", "Runs a SELECT statement in SQLite.", "query connection_string?"),
    ("dataframe_to_csv", "Writes a list of objects to a CSV file.", "data path index?"),
    ("json_parse", "Parses JSON.", "json_string"),
    ("yaml_parse", "Parses YAML.", "yaml_string"),
    ("shell", "Runs a shell command.", "command timeout?"),
    ("process", "Starts a process in the background.", "command args?"),
    ("env_vars", "Lists environment variables.", "pattern?"),
];

/// Splits a prompt into texts, each with the placeholder after it.
fn pieces(prompt: &str) -> Vec<(&str, Option<&str>)> {
    let (mut pieces, mut from) = (Vec::new(), 0);
    for (at, _) in prompt.match_indices('{') {
        let rest = &prompt[at + 1..];
        let end = rest.find(|char: char| !(char.is_ascii_alphanumeric() || "_.".contains(char))).unwrap_or(0);
        if rest[end..].starts_with('}')
            && rest.starts_with(|first: char| first.is_ascii_alphabetic() || first == '_')
        {
            pieces
                .push((&prompt[from..at], Some(rest[..end].strip_prefix("state.").unwrap_or(&rest[..end]))));
            from = at + end + 2;
        }
    }
    pieces.push((&prompt[from..], None));
    pieces
}

impl<'a> Converter<'a, '_> {
    /// The fields that a node and its edges write. A node of the older dialect has its answer under its own name.
    pub(super) fn outputs(&self, id: &str) -> Vec<String> {
        let collected = self.graph.edges[id].each.and_then(|each| each.get("collect_field").text());
        let mut names = self.graph.nodes[id].get("outputs").texts();
        names.extend(names.is_empty().then_some(id).into_iter().chain(collected));
        names.into_iter().map(str::to_owned).collect()
    }

    pub(super) fn node(&mut self, id: &'a str, state: &mut State) -> Vec<Value> {
        let Some(node) = self.graph.nodes.get(id).copied() else { return Vec::new() };
        let (step, mut outputs) = (self.ids.fresh(id), node.get("outputs").texts());
        outputs.extend(outputs.is_empty().then_some(id));
        node.get("description").text();
        self.notes.unused(node, &["optimize", "log_artifacts", "mlflow", "gates"], IGNORED);
        let (mut schema, output) = (types::schema(node.get("output_schema")), format!("steps.{step}.output"));
        if let Some(code) = node.get("code").text() {
            let steps = self.code((&step, code), node, state);
            if outputs.len() > 1 {
                self.notes.lost(node.get("outputs"), "only the first of these gets the result of the code");
            }
            state.set(outputs[0], output, false);
            return steps;
        }
        self.notes.unused(node, &["memory", "sandbox"], "only the `code` of a node uses it");
        if !node.get("prompt").exists() {
            self.notes
                .lost(node.get("id").or(node.get("name")), "expected a `prompt` or `code` in this node");
        }
        let prompt = self.prompt(node, node.get("prompt"), state);
        self.variants(id, &step, state);
        let is_text = schema.get("type").is_none_or(|kind| kind == "string") && schema.get("enum").is_none();
        let has_fields = outputs.iter().all(|name| schema["properties"].get(name).is_some());
        if !has_fields && outputs.len() > 1 {
            self.notes.lost(node.get("outputs"), "expected the fields of `output_schema`");
        }
        if is_text {
            state.set(outputs[0], output, false);
        } else {
            if !has_fields {
                outputs.truncate(1);
                schema = types::closed(Map::from_iter([(outputs[0].to_owned(), schema)]));
            }
            outputs.iter().for_each(|name| state.set(name, member(&output, name), false));
        }
        let setting = |name| {
            let [own, shared] = [node, self.root.get("config")].map(|of| of.get("llm").get(name));
            if own.exists() {
                shared.skip();
            }
            own.or(shared)
        };
        let (provider, model) = (setting("provider").text().unwrap_or("google"), setting("model"));
        self.notes.without_model(model, [setting("provider"), setting("api_base")]);
        let (cache, tools) = (node.get("cache"), node.get("tools").items());
        let (is_cached, ttl) = (cache.get("enabled").flag(), cache.get("ttl").number().map(duration));
        let wanted = schema["description"].as_str().filter(|_| is_text);
        let agent = compact(json!({
            "role": self.settings.role_of(self.notes, model, (Some(provider), setting("api_base").text())),
            "temperature": setting("temperature").number(),
            "max_tokens": setting("max_tokens").whole(),
            "cache": ttl.filter(|_| is_cached != Some(false)).map_or_else(|| is_cached.into(), Value::from),
            "transcript": (!self.logs_prompts(node)).then_some(false),
            "system": wanted.map(|wanted| format!("Answer with only this: {}", verbatim(wanted))),
            "prompt": prompt,
            "tools": (!tools.is_empty()).then(|| tools.iter().filter_map(|tool| self.tool(tool)).collect::<Vec<_>>()),
            "output": (!is_text).then(|| json!({"schema": schema})),
        }));
        vec![json!({"id": step, "agent": agent})]
    }

    /// A template for a prompt of a node.
    pub(super) fn prompt(&mut self, node: &Node, prompt: &Node, state: &State) -> String {
        let (mut template, locals) = (String::new(), node.get("inputs").entries());
        locals.iter().for_each(|(_, local)| local.skip());
        for (text, name) in pieces(prompt.text().unwrap_or_default()) {
            template += &verbatim(text);
            match locals.iter().find(|(local, _)| Some(&**local) == name) {
                Some((_, local)) => template += &self.prompt(local, local, state),
                None => {
                    template.extend(name.map(|name| format!("{{{{ {} }}}}", self.path(prompt, name, state))))
                }
            }
        }
        template
    }

    /// The path for a placeholder.
    fn path(&mut self, at: &Node, name: &str, state: &State) -> String {
        let mut names = name.split('.');
        let first = names.next().unwrap_or_default();
        let root = state.get(first).map(|field| field.code.clone()).unwrap_or_else(|| {
            self.notes.setup(at, &format!("the state has no field `{first}`, so it is an input"));
            self.inputs.insert(identifier(first), json!({"type": "any"}));
            format!("input.{}", identifier(first))
        });
        names.fold(root, |path, name| member(&path, name))
    }

    fn tool(&mut self, tool: &Node) -> Option<Value> {
        let name = if tool.is_mapping() { tool.get("name") } else { tool }.text()?;
        if tool.is_mapping() {
            self.notes.unused(tool, &["on_error", "config"], IGNORED);
        }
        self.notes.setup(tool, &format!("the tool `{name}` {WORKER}"));
        let known = TOOLS.iter().find(|(known, ..)| *known == name);
        if known.is_none() {
            self.notes.lost(
                tool,
                &format!("the description and the arguments of `{name}` are in its code: add them"),
            );
        }
        let (_, description, arguments) = known.copied().unwrap_or(("", name, ""));
        let required: Vec<&str> = arguments.split_whitespace().filter(|name| !name.ends_with('?')).collect();
        let properties = arguments.split_whitespace().map(|name| name.trim_end_matches('?')).map(|name| {
            let schema = match name {
                "num_results" | "timeout" => json!({"type": "integer"}),
                "index" => json!({"type": "boolean"}),
                "headers" => json!({"type": "object"}),
                "args" => json!({"type": "array", "items": {"type": "string"}}),
                "data" => json!({"type": "array", "items": {"type": "object"}}),
                _ => json!({"type": "string"}),
            };
            (name.to_owned(), schema)
        });
        let input = object([("tool", quoted(name)), ("arguments", "arguments".to_owned())]);
        Some(json!({
            "name": identifier(name),
            "description": description,
            "arguments": {"type": "object", "required": required, "properties": properties.collect::<Map<_, _>>()},
            "task": {"queue": "python", "input": input},
        }))
    }

    fn code(&mut self, (step, code): (&str, &str), node: &Node, state: &State) -> Vec<Value> {
        self.notes.setup(node.get("code"), &format!("the code {WORKER}"));
        self.notes.unused(
            node,
            &["prompt", "llm", "tools", "log_prompts"],
            "a node with `code` asks no model",
        );
        let (sandbox, source) = (node.get("sandbox"), self.ids.fresh(&format!("{step}_code")));
        if !sandbox.exists() || sandbox.get("enabled").flag() == Some(false) {
            self.notes.lost(sandbox, "the code runs in the sandbox all the same");
            self.notes.lost(node.get("memory"), "the code has no `memory`; use memory steps");
        } else {
            self.notes.unused(node, &["memory"], "code in a sandbox cannot reach it");
        }
        let (mut inputs, mut texts) = (Vec::new(), Map::new());
        for (name, input) in node.get("inputs").entries() {
            let code = if let [("", Some(field)), ("", None)] = pieces(input.text().unwrap_or_default())[..] {
                self.path(input, field, state)
            } else {
                texts.insert(name.clone(), self.prompt(input, input, state).into());
                member(&format!("steps.{source}.output.texts"), name)
            };
            inputs.push((name, code));
        }
        let texts = Some(texts).filter(|texts| !texts.is_empty());
        let template = compact(json!({"code": verbatim(code), "sandbox": sandbox.json(), "texts": texts}));
        let input = object([("run", format!("steps.{source}.output")), ("inputs", object(inputs))]);
        vec![
            json!({"id": source, "template": template}),
            json!({"id": step, "task": {"queue": "python", "input": input}}),
        ]
    }

    /// Runs a node for each item of a list, and collects its first output.
    pub(super) fn map(&mut self, each: &Node, target: &'a str, state: &mut State) -> Value {
        let (step, mut inner) = (self.ids.fresh(&format!("each_{}", identifier(target))), state.clone());
        let items = each.get("items_field");
        let items = self.path(items.or(each), items.text().unwrap_or("items"), state);
        for (name, code) in [("_parallel_item", "item"), ("_parallel_index", "index")] {
            inner.set(name, code.to_owned(), false);
        }
        let mut steps = self.node(target, &mut inner);
        let outputs = self.graph.nodes.get(target).map(|node| node.get("outputs"));
        if let Some(outputs) = outputs.filter(|outputs| outputs.items().len() > 1) {
            self.notes.lost(outputs, "only the first of these is collected for each item");
        }
        let first = outputs.and_then(|outputs| outputs.texts().first().copied());
        steps.push(json!({"id": self.ids.fresh("collected"), "value": inner.code(first.unwrap_or(target))}));
        if let Some(field) = each.get("collect_field").text() {
            state.set(field, format!("steps.{step}.output"), false);
        }
        json!({"id": step, "map": {"items": items, "steps": steps}})
    }
}

fn member(path: &str, name: &str) -> String {
    if identifier(name) == name { format!("{path}.{name}") } else { format!("{path}[{}]", quoted(name)) }
}
