//! The inputs of a workflow: names with types and defaults, checked before a session starts.

use std::{collections::BTreeMap, fmt};

use bytes::BytesMut;
use machine::Durability;
use serde_json::{Map, Value, json};

use crate::{
    admission::{Admission, DeclaredAdmission},
    builtin::is_builtin,
    diagnostics::Diagnostics,
    document,
    duration::duration_ms,
    exposure::{Exposure, Exposures},
    payload::{self, Payload},
    suggestion::unknown,
    tree::{Fields, Reader, Text},
};

/// Maximum length of a value that an error quotes, in characters.
const QUOTED_CHARS_MAX: usize = 60;

/// The type of an input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Type {
    /// A string.
    String,
    /// An integer.
    Integer,
    /// A number.
    Number,
    /// `true` or `false`.
    Boolean,
    /// A list.
    List,
    /// An object.
    Object,
    /// Any JSON value except `null`.
    Any,
}

impl Type {
    /// Its name in workflows.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::Integer => "integer",
            Self::Number => "number",
            Self::Boolean => "boolean",
            Self::List => "list",
            Self::Object => "object",
            Self::Any => "any",
        }
    }

    pub(crate) fn accepts(self, value: &Value) -> bool {
        match self {
            Self::String => value.is_string(),
            // JSON has a single number type, so 5.0 is an integer.
            Self::Integer => {
                value.is_i64() || value.is_u64() || value.as_f64().is_some_and(|number| number.fract() == 0.0)
            }
            Self::Number => value.is_number(),
            Self::Boolean => value.is_boolean(),
            Self::List => value.is_array(),
            Self::Object => value.is_object(),
            Self::Any => !value.is_null(),
        }
    }
}

impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::String => "a string",
            Self::Integer => "an integer",
            Self::Number => "a number",
            Self::Boolean => "a boolean",
            Self::List => "a list",
            Self::Object => "an object",
            Self::Any => "a value",
        })
    }
}

/// The inputs of a workflow. A workflow that declares none accepts any JSON.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Inputs {
    declared: Option<BTreeMap<String, Input>>,
    /// Whether inputs that are not declared are passed on instead of refused.
    takes_others: bool,
}

/// An input.
#[derive(Debug, Clone, PartialEq)]
pub struct Input {
    /// Its type.
    pub kind: Type,
    /// The value if none is given. Without a default, the input is required.
    pub default: Option<Value>,
    /// What it is for.
    pub description: Option<String>,
}

/// Why a workflow cannot start with the given input.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Mismatch(String);

impl Inputs {
    /// The inputs by name; `None` if the workflow accepts any JSON.
    #[must_use]
    pub fn by_name(&self) -> Option<&BTreeMap<String, Input>> {
        self.declared.as_ref()
    }

    pub(crate) fn defaults(&self) -> impl Iterator<Item = &Value> {
        self.declared.iter().flat_map(BTreeMap::values).filter_map(|input| input.default.as_ref())
    }

    /// The inputs as a JSON Schema, for a model that calls the workflow as a tool.
    #[must_use]
    pub fn schema(&self) -> Value {
        let Some(inputs) = &self.declared else { return json!({"type": "object", "properties": {}}) };
        let property = |(name, input): (&String, &Input)| {
            let mut schema = match input.kind {
                Type::String => json!({"type": "string"}),
                Type::Integer => json!({"type": "integer"}),
                Type::Number => json!({"type": "number"}),
                Type::Boolean => json!({"type": "boolean"}),
                // Some vendors refuse a list without `items`.
                Type::List => json!({"type": "array", "items": {}}),
                Type::Object => json!({"type": "object"}),
                Type::Any => json!({}),
            };
            if let Some(description) = &input.description {
                schema["description"] = description.as_str().into();
            }
            (name.clone(), schema)
        };
        let properties: Map<String, Value> = inputs.iter().map(property).collect();
        let required: Vec<&String> =
            inputs.iter().filter(|(_, input)| input.default.is_none()).map(|(name, _)| name).collect();
        json!({"type": "object", "properties": properties, "required": required, "additionalProperties": false})
    }

    /// Returns the input of a session: the given values, and defaults for the others.
    ///
    /// # Errors
    ///
    /// An input is missing, unknown, or of the wrong type.
    pub fn complete(&self, given: Value) -> Result<Value, Mismatch> {
        let Some(inputs) = &self.declared else { return Ok(given) };
        let mut given = match given {
            Value::Object(given) => given,
            Value::Null => Map::new(),
            other => {
                let names: Vec<&str> = inputs.keys().map(String::as_str).collect();
                let (names, found) = (names.join(", "), quoted(&other));
                return Err(Mismatch(format!("input: expected an object with {names}; found {found}")));
            }
        };
        // An unknown name may be the misspelling of one that is missing.
        let is_complete =
            inputs.iter().all(|(name, input)| input.default.is_some() || given.contains_key(name));
        if !(self.takes_others && is_complete)
            && let Some(name) = given.keys().find(|name| !inputs.contains_key(*name))
        {
            let known = inputs.keys().map(String::as_str);
            return Err(Mismatch(format!("input: {}", unknown("input", name, known))));
        }
        for (name, input) in inputs {
            match (given.get(name), &input.default) {
                (Some(value), _) if input.kind.accepts(value) => {}
                (Some(value), _) => {
                    return Err(Mismatch(format!(
                        "input.{name}: expected {}, found {}",
                        input.kind,
                        quoted(value)
                    )));
                }
                (None, Some(default)) => {
                    given.insert(name.clone(), default.clone());
                }
                (None, None) => {
                    return Err(Mismatch(format!("input.{name}: missing; expected {}", input.kind)));
                }
            }
        }
        Ok(Value::Object(given))
    }

    /// Like [`Self::complete`], but reads only the top level of a large input.
    ///
    /// # Errors
    ///
    /// An input is missing, unknown, or of the wrong type.
    pub fn complete_payload(&self, given: Payload) -> Result<Payload, Mismatch> {
        let (text, inputs) = match (given, &self.declared) {
            (Payload::Parsed(given), _) => return self.complete(given).map(Payload::Parsed),
            (given, None) => return Ok(given),
            (Payload::Text(text), Some(inputs)) => (text, inputs),
        };
        if !text.starts_with(b"{") {
            return self.complete(payload::outline(&text)).map(Payload::Parsed);
        }
        let (mut outline, mut has_unknown) = (Map::new(), false);
        for (key, value) in payload::fields(&text) {
            let Value::String(name) = payload::outline(&text[key]) else { continue };
            // One unknown name is enough for the error, and there may be millions.
            if inputs.contains_key(&name) || !std::mem::replace(&mut has_unknown, true) {
                outline.insert(name, payload::outline(&text[value]));
            }
        }
        let given = outline.len();
        let Value::Object(completed) = self.complete(Value::Object(outline))? else {
            return Ok(Payload::Text(text));
        };
        // Defaults follow the given fields.
        let defaults: Map<String, Value> = completed.into_iter().skip(given).collect();
        if defaults.is_empty() {
            return Ok(Payload::Text(text));
        }
        let mut text = BytesMut::from(text);
        text.truncate(text.len() - 1);
        text.extend_from_slice(Value::Object(defaults).to_string().replacen('{', ",", 1).as_bytes());
        Ok(Payload::Text(text.freeze()))
    }
}

/// Describes the inputs, such as `text (a string), limit (an integer; default 5)`.
impl fmt::Display for Inputs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(inputs) = self.declared.as_ref().filter(|inputs| !inputs.is_empty()) else {
            return f.write_str(if self.declared.is_none() { "any JSON" } else { "nothing" });
        };
        for (number, (name, input)) in inputs.iter().enumerate() {
            let comma = if number == 0 { "" } else { ", " };
            write!(f, "{comma}{name} ({}", input.kind)?;
            if let Some(default) = &input.default {
                write!(f, "; default {}", quoted(default))?;
            }
            f.write_str(")")?;
        }
        Ok(())
    }
}

fn quoted(value: &Value) -> String {
    let text = value.to_string();
    let cut: String = text.chars().take(QUOTED_CHARS_MAX).collect();
    if cut.len() < text.len() { format!("{cut}…") } else { cut }
}

/// What a workflow declares about its sessions.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Declared {
    /// What it does; empty if it does not say.
    pub description: String,
    /// Its inputs.
    pub inputs: Inputs,
    /// The durability of its sessions, unless a request says otherwise; `None` for the default of the cluster.
    pub durability: Option<Durability>,
    /// The lock, priority and fairness of its sessions, unless a request says otherwise.
    pub admission: DeclaredAdmission,
    /// The budget that its sessions share by a key.
    pub budget: Option<crate::DeclaredBudget>,
    /// The endpoints that offer it.
    pub expose: Vec<Exposure>,
}

/// What a workflow declares; nothing if the source is not a workflow.
///
/// ```
/// # use serde_json::json;
/// let source = "name: w\ninputs: {limit: {type: integer, default: 5}}\nsteps: [{id: a, value: input.limit}]";
/// let inputs = workflow::declared(source).inputs;
/// assert_eq!(inputs.complete(json!({})), Ok(json!({"limit": 5})));
/// assert!(inputs.complete(json!({"limit": "many"})).is_err());
/// ```
#[must_use]
pub fn declared(source: &str) -> Declared {
    let diagnostics = Diagnostics::new("");
    let reader = Reader { source, diagnostics: &diagnostics };
    let Some(tree) = document::parse(reader) else { return Declared::default() };
    let inputs: Option<BTreeMap<String, document::Input>> = document::field(&tree, reader, "inputs");
    let input = |(name, input): (String, document::Input)| {
        let description = input.description.map(|text| text.value);
        (name, Input { kind: input.kind, default: input.default, description })
    };
    // The built-in workflows take further inputs, such as a ticket's number. The language has no field for that.
    let takes_others = is_builtin(source);
    let inputs =
        Inputs { declared: inputs.map(|inputs| inputs.into_iter().map(input).collect()), takes_others };
    let fields = Fields::of(&tree, "a workflow", reader);
    let admission = fields.map(|mut fields| Admission::read(&mut fields)).unwrap_or_default();
    let hold_ms = admission.hold().and_then(|hold| duration_ms(&hold.value)).unwrap_or_default();
    let durability = document::field(&tree, reader, "durability");
    let description =
        document::field::<Text>(&tree, reader, "description").map(|text| text.value).unwrap_or_default();
    let Exposures(expose) = document::field(&tree, reader, "expose").unwrap_or_default();
    let limits = document::field::<document::Limits>(&tree, reader, "limits");
    let budget = limits.and_then(|limits| limits.key_budget());
    Declared { description, inputs, durability, admission: admission.declared(hold_ms), budget, expose }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const SOURCE: &str = "
name: w
inputs:
  task: {type: string, description: What is to be done.}
  files: {type: list, default: []}
  approve: {type: boolean, default: false}
steps:
  - {id: a, value: input.task}
";

    #[test]
    fn missing_inputs_get_their_defaults() {
        let inputs = declared(SOURCE).inputs;
        let complete = |given| inputs.complete(given).map_err(|error| error.to_string());
        assert_eq!(complete(json!({"task": "t"})), Ok(json!({"task": "t", "files": [], "approve": false})));
        assert_eq!(complete(json!({"task": "t", "approve": true})).unwrap()["approve"], json!(true));
        for (given, expected) in [
            (json!({}), "input.task: missing; expected a string"),
            (json!(null), "input.task: missing; expected a string"),
            (json!({"task": 3}), "input.task: expected a string, found 3"),
            (json!({"task": "t", "files": {}}), "input.files: expected a list, found {}"),
            (json!([1]), "input: expected an object with approve, files, task; found [1]"),
        ] {
            assert_eq!(complete(given).unwrap_err(), expected);
        }
        let described = "approve (a boolean; default false), files (a list; default []), task (a string)";
        assert_eq!(inputs.to_string(), described);
        let error = complete(json!({"task": "t", "file": []})).unwrap_err();
        assert!(error.contains("`file`") && error.contains("`files`"), "{error}");
        assert!(
            complete(json!({"task": "x".repeat(500), "approve": "y".repeat(500)})).unwrap_err().len() < 200
        );
    }

    #[test]
    fn large_inputs_are_completed_like_small_ones() {
        let (inputs, long) = (declared(SOURCE).inputs, "x".repeat(2_000));
        let complete = |given: &Value| inputs.complete_payload(Payload::Text(given.to_string().into()));
        for given in [json!({"task": long}), json!({"files": [long], "approve": true, "task": ""})] {
            let expected = inputs.complete(given.clone()).unwrap().to_string();
            assert_eq!(complete(&given).unwrap().into_text(), expected);
        }
        for given in [json!({"task": [long]}), json!({"task": long, "tsk": 1}), json!([long])] {
            assert!(complete(&given).is_err());
        }
    }

    #[test]
    fn workflows_declare_the_durability_of_their_sessions() {
        assert_eq!(declared(SOURCE).durability, None);
        let geo = SOURCE.replace("name: w", "name: w\ndurability: geo");
        assert_eq!(declared(&geo).durability, Some(Durability::Geo));
        assert!(crate::compile("w", &geo).is_ok());
        let error = crate::compile("w", &geo.replace("geo", "global")).unwrap_err();
        assert!(error[0].message.contains("expected one of local, geo"), "{error}");
    }

    #[test]
    fn the_built_in_workflow_takes_further_inputs() {
        let inputs = declared(crate::builtin("code", machine::MACHINE_VERSION).unwrap()).inputs;
        let completed = json!({"task": "t", "ticket": 7, "approve": false, "files": []});
        assert_eq!(inputs.complete(json!({"task": "t", "ticket": 7})), Ok(completed));
        let error = |given| inputs.complete(given).unwrap_err().to_string();
        assert_eq!(error(json!({"tsk": "t"})), "input: unknown input `tsk` (did you mean `task`?)");
        assert_eq!(error(json!({"task": 1, "ticket": 7})), "input.task: expected a string, found 1");
        assert!(declared(SOURCE).inputs.complete(json!({"task": "t", "ticket": 7})).is_err());
    }

    #[test]
    fn a_workflow_without_declared_inputs_accepts_any_json() {
        let inputs = declared("name: w\nsteps: [{id: a, value: input}]").inputs;
        assert_eq!(inputs.complete(json!([1])).unwrap(), json!([1]));
    }

    #[test]
    fn undeclared_inputs_and_invalid_defaults_are_rejected() {
        let error =
            crate::compile("w", &SOURCE.replace("value: input.task", "value: input.tasks")).unwrap_err();
        assert!(error.len() == 1 && error[0].line == 8, "{error}");
        assert!(error[0].message.contains("`tasks`") && error[0].message.contains("`task`"), "{error}");
        let error = crate::compile("w", &SOURCE.replace("default: []", "default: 3")).unwrap_err();
        assert!(error[0].message.contains("input `files`: expected a list as default, found 3"), "{error}");
        assert!(crate::compile("w", &SOURCE.replace("type: list", "type: array")).is_err());
    }
}
