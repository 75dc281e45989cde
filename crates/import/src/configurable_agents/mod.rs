//! Configurable Agents: nodes that read and write the fields of one state, and edges between them.
//!
//! There is no state here. Each field is replaced by the path of the step that has written it last, and a branch, a
//! fork or a loop ends with a step that collects the fields which it has changed.

mod condition;
mod config;
mod edges;
mod flow;
mod gates;
mod node;
#[cfg(test)]
mod tests;
mod types;

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};
use workflow::yaml::Node;

use self::edges::Graph;
use crate::{
    Settings,
    names::{Ids, compact, identifier, object, title},
    notes::Notes,
};

const IGNORED: &str = "Configurable Agents does not read it";
/// The step that gives null for the inputs that have no default and were left out.
const OPTIONAL: &str = "optional";

/// Where a field of the state is at some point of the workflow.
#[derive(Debug, Clone, PartialEq)]
struct Field {
    /// A path, which means the same in expressions and templates.
    code: String,
    may_be_null: bool,
    is_flag: bool,
}

/// The fields, in the order of their declaration.
#[derive(Debug, Clone, Default)]
struct State(Vec<(String, Field)>);

impl State {
    fn get(&self, name: &str) -> Option<&Field> {
        self.0.iter().find(|(known, _)| known == name).map(|(_, field)| field)
    }

    fn set(&mut self, name: &str, code: String, may_be_null: bool) {
        match self.0.iter_mut().find(|(known, _)| known == name) {
            Some((_, field)) => (field.code, field.may_be_null) = (code, may_be_null),
            None => self.0.push((name.to_owned(), Field { code, may_be_null, is_flag: false })),
        }
    }

    fn code(&self, name: &str) -> String {
        self.get(name).map_or_else(|| "null".to_owned(), |field| field.code.clone())
    }

    /// An expression for an object with these fields.
    fn object(&self, names: &[String]) -> String {
        object(names.iter().map(|name| (identifier(name), self.code(name))))
    }

    /// The names of the fields that differ in any of the other states.
    fn changed<'s>(&self, others: impl IntoIterator<Item = &'s Self>) -> Vec<String> {
        let mut names = Vec::new();
        for (name, field) in others.into_iter().flat_map(|other| &other.0) {
            if self.get(name) != Some(field) && !names.contains(name) {
                names.push(name.clone());
            }
        }
        names
    }
}

struct Converter<'a, 'b> {
    root: &'a Node,
    notes: &'b mut Notes,
    settings: &'b mut Settings,
    graph: &'b Graph<'a>,
    ids: Ids,
    /// The declarations of all fields that may be inputs.
    inputs: Map<String, Value>,
    /// The changes of each variant of an A/B test.
    profiles: Value,
    /// The variants that have been carried.
    variants: BTreeSet<*const Node>,
}

/// The workflow; `None` if the file has only settings.
pub(crate) fn convert(
    root: &Node,
    notes: &mut Notes,
    settings: &mut Settings,
) -> Result<Option<Value>, String> {
    let has_settings = config::settings(root, notes, settings);
    if !root.get("nodes").exists() {
        let error = notes.error(root, "a workflow of Configurable Agents requires `nodes`");
        return has_settings.then_some(None).ok_or(error);
    }
    let graph = Graph::read(root, notes).map_err(|error| notes.error(root, &error))?;
    let (ids, inputs, profiles, variants) = Default::default();
    let mut converter = Converter { root, notes, settings, graph: &graph, ids, inputs, profiles, variants };
    converter.workflow().map(Some).map_err(|error| converter.notes.error(root, &error))
}

impl Converter<'_, '_> {
    fn workflow(&mut self) -> Result<Value, String> {
        let (root, flow) = (self.root, self.root.get("flow"));
        self.ids.fresh(OPTIONAL);
        let mut state = self.state();
        let mut steps = self.all(&mut state)?;
        let names: Vec<String> = state.0.iter().map(|(name, _)| name.clone()).collect();
        steps.push(json!({"id": self.ids.fresh("result"), "value": state.object(&names)}));
        let text = json!([steps, self.profiles]).to_string();
        let is_read = |path: String| {
            let mut ends = text.match_indices(&path).map(|(at, _)| &text[at + path.len()..]);
            ends.any(|rest| !rest.starts_with(|next: char| next.is_alphanumeric() || next == '_'))
        };
        let optional: Vec<String> = self
            .inputs
            .keys()
            .filter(|name| is_read(format!("steps.{OPTIONAL}.output.{name}")))
            .cloned()
            .collect();
        let mut inputs = std::mem::take(&mut self.inputs);
        inputs.retain(|name, input| {
            input.get("default").is_none() || optional.contains(name) || is_read(format!("input.{name}"))
        });
        if !optional.is_empty() {
            let value = object(
                optional.iter().map(|name| (name, format!("input.{name} == '' ? null : input.{name}"))),
            );
            steps.insert(0, json!({"id": OPTIONAL, "value": value}));
        }
        root.get("schema_version").text();
        for block in [root, flow] {
            self.notes.unused(block, &["version", "tags", "author"], "it changes no run");
        }
        let name = title(flow.get("name").or(root.get("name")).text().unwrap_or("workflow"));
        let (limits, retry) = self.limits(&name);
        self.other_variants();
        Ok(compact(json!({
            "name": name,
            "description": flow.get("description").or(root.get("description")).text(),
            "inputs": inputs,
            "limits": limits,
            "retry": retry,
            "profiles": self.profiles,
            "steps": steps,
        })))
    }

    /// The state at the start. In the older dialect, it is a JSON Schema.
    fn state(&mut self) -> State {
        let (declared, mut state) = (self.root.get("state"), State::default());
        let is_schema = declared.get("properties").exists()
            && declared.get("type").text().is_none_or(|of| of == "object");
        let required = declared.get("required").texts();
        for (name, field) in declared.get("fields").or(declared.get("properties")).entries() {
            let schema = types::schema(field);
            let kind = match schema["type"].as_str() {
                Some("array") => "list",
                kind => kind.unwrap_or("any"),
            };
            let (default, input) = (field.get("default").json(), identifier(name));
            // Without a list of them, the fields that no node writes can only be inputs.
            let is_given = is_schema && required.is_empty() && default.is_null() && !self.graph.writes(name);
            let is_required =
                field.get("required").flag() == Some(true) || required.contains(&&**name) || is_given;
            let may_be_null = !is_required && default.is_null();
            let (kind, default) = match (is_required, may_be_null) {
                (true, _) => (kind, Value::Null),
                (_, true) => ("any", "".into()),
                _ => (kind, default),
            };
            let declaration = json!({"type": kind, "default": default, "description": schema["description"]});
            if self.inputs.insert(input.clone(), compact(declaration)).is_some() {
                self.notes.lost(field, &format!("an earlier field is the input `{input}` too; rename one"));
            }
            if field.is_mapping() && schema.get("enum").is_some() {
                self.notes.lost(field.get("enum"), "an input is checked only for its type");
            }
            let code = if may_be_null {
                format!("steps.{OPTIONAL}.output.{input}")
            } else {
                format!("input.{input}")
            };
            state.0.push((name.clone(), Field { code, may_be_null, is_flag: schema["type"] == "boolean" }));
        }
        state
    }
}
