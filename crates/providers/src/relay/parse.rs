//! Reads the parameters of a chat completion and of embeddings. Null stands for a parameter that is left out.

use std::{collections::BTreeSet, ops::RangeInclusive};

use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use super::{InvalidParameter, Relay, ToolChoice, hints, history, tokens};
use crate::{Request, Tool};

/// Maximum number of tools in a request.
const TOOLS_MAX: usize = 512;
/// Maximum number of texts in a request for vectors.
const TEXTS_MAX: usize = 2_048;

pub(super) type Parsed<T> = Result<T, InvalidParameter>;

/// The fields of an object, which are taken out one by one.
struct Parameters {
    /// What comes before their names in a path.
    prefix: String,
    fields: Map<String, Value>,
}

impl Parameters {
    fn of(path: &str, value: Value) -> Parsed<Self> {
        let Value::Object(fields) = value else {
            return Err(InvalidParameter::wrong(path, "expected an object"));
        };
        Ok(Self { prefix: if path.is_empty() { String::new() } else { format!("{path}.") }, fields })
    }

    fn path(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    fn take(&mut self, name: &str) -> Value {
        self.fields.get_mut(name).map(Value::take).unwrap_or_default()
    }

    fn optional<T: DeserializeOwned>(&mut self, name: &str, expected: &str) -> Parsed<Option<T>> {
        serde_json::from_value(self.take(name)).map_err(|_| self.expected(name, expected))
    }

    fn expected(&self, name: &str, expected: &str) -> InvalidParameter {
        InvalidParameter::wrong(&self.path(name), format!("expected {expected}"))
    }

    fn number(&mut self, name: &str, range: RangeInclusive<f64>) -> Parsed<Option<f64>> {
        let expected = format!("a number from {} to {}", range.start(), range.end());
        match self.optional(name, &expected)? {
            Some(number) if !range.contains(&number) => Err(self.expected(name, &expected)),
            number => Ok(number),
        }
    }

    /// A list of strings, or one that stands for such a list.
    fn strings(&mut self, name: &str) -> Parsed<Vec<String>> {
        if let Some(one @ Value::String(_)) = self.fields.get_mut(name) {
            *one = vec![one.take()].into();
        }
        Ok(self.optional(name, "a string or a list of strings")?.unwrap_or_default())
    }

    fn nested(&mut self, name: &str) -> Parsed<Self> {
        Self::of(&self.path(name), self.take(name))
    }

    /// Accepts a parameter with the one value that describes what happens anyway.
    fn allow(&mut self, name: &str, neutral: &Value) {
        if self.fields.get(name) == Some(neutral) {
            self.take(name);
        }
    }

    /// Refuses what nobody has taken, unless it is a hint.
    fn finish(self) -> Parsed<()> {
        let left = self.fields.iter().find(|(name, value)| !hints::is_hint(name, value));
        left.map_or(Ok(()), |(name, _)| Err(InvalidParameter::unsupported(&self.path(name))))
    }
}

/// Reads the body of a request for a chat completion, without `model` and what concerns only its delivery.
///
/// # Errors
///
/// A parameter is wrong, or is not supported.
pub fn parse_chat(body: Value) -> Result<Request, InvalidParameter> {
    let mut body = Parameters::of("", body)?;
    let mut relay = Relay {
        top_p: body.number("top_p", 0.0..=1.0)?.filter(|share| *share < 1.0),
        stop: body.strings("stop")?,
        seed: body.optional("seed", "an integer")?,
        presence_penalty: body.number("presence_penalty", -2.0..=2.0)?.filter(|penalty| *penalty != 0.0),
        frequency_penalty: body.number("frequency_penalty", -2.0..=2.0)?.filter(|penalty| *penalty != 0.0),
        ..Relay::default()
    };
    for name in hints::PASSED_ON {
        if let Some(hint) = body.optional::<String>(name, "a string")? {
            relay.hints.insert(name.to_owned(), hint.into());
        }
    }
    let mut request = Request {
        temperature: body.number("temperature", 0.0..=2.0)?,
        effort: body.optional("reasoning_effort", "none, minimal, low, medium, high, xhigh or max")?,
        tools: tools(&mut body, &mut relay)?,
        ..Request::default()
    };
    for name in ["max_tokens", "max_completion_tokens"] {
        match body.optional::<std::num::NonZeroU32>(name, "a whole number above 0")? {
            Some(limit) if ![0, limit.get()].contains(&request.max_tokens) => {
                return Err(body.expected(name, "the value of max_tokens, or only one of the two"));
            }
            limit => request.max_tokens = limit.map_or(request.max_tokens, Into::into),
        }
    }
    let choice = keep_allowed_tools(body.take("tool_choice"), &mut request.tools)?;
    relay.tool_choice = tool_choice(choice, &request.tools)?;
    let is_parallel = body.optional("parallel_tool_calls", "true or false")?.unwrap_or(true);
    relay.is_serial = !is_parallel && !request.tools.is_empty();
    response_format(body.take("response_format"), &mut request)?;
    let messages = body.take("messages");
    body.finish()?;
    history::read(messages, &mut request)?;
    Ok(Request { relay: Some(Box::new(relay)), ..request })
}

/// Reads the body of a request for embeddings, without `model` and what concerns only its delivery.
///
/// # Errors
///
/// A parameter is wrong, or is not supported.
pub fn parse_texts(body: Value) -> Result<Vec<String>, InvalidParameter> {
    const TOKENS: &str = "a list of token numbers, or a list of such lists";
    let mut body = Parameters::of("", body)?;
    let first = body.fields.get("input").and_then(|input| input.get(0));
    let texts = match first.map(|first| (first.is_number(), first.is_array())) {
        Some((true, _)) => tokens::decode(Vec::from_iter(body.optional("input", TOKENS)?))?,
        Some((_, true)) => tokens::decode(body.optional("input", TOKENS)?.unwrap_or_default())?,
        // LangChain asks for the vector of an empty text in this way. Vendors refuse one in a list.
        _ if body.fields.get("input").and_then(Value::as_str) == Some("") => {
            body.take("input");
            vec![" ".to_owned()]
        }
        _ => body.strings("input")?,
    };
    if !(1..=TEXTS_MAX).contains(&texts.len()) || texts.iter().any(String::is_empty) {
        return Err(body.expected("input", &format!("1 to {TEXTS_MAX} texts that are not empty")));
    }
    body.finish().map(|()| texts)
}

fn tools(body: &mut Parameters, relay: &mut Relay) -> Parsed<Vec<Tool>> {
    let given: Vec<Value> = body.optional("tools", "a list")?.unwrap_or_default();
    if given.len() > TOOLS_MAX {
        return Err(body.expected("tools", &format!("at most {TOOLS_MAX} tools")));
    }
    let mut tools: Vec<Tool> = Vec::with_capacity(given.len());
    for (index, tool) in given.into_iter().enumerate() {
        let mut tool = Parameters::of(&format!("tools[{index}]"), tool)?;
        tool.allow("type", &json!("function"));
        let function = tool.nested("function");
        tool.finish()?;
        let mut function = function?;
        let name: String = function.optional("name", "a string")?.unwrap_or_default();
        if name.is_empty() || tools.iter().any(|tool| tool.name == name) {
            return Err(function.expected("name", "a name that no other tool has"));
        }
        if function.optional("strict", "true or false")?.unwrap_or(false) {
            relay.strict_tools.push(name.clone());
        }
        let description = function.optional("description", "a string")?.unwrap_or_default();
        let schema: Option<Map<String, Value>> = function.optional("parameters", "a JSON Schema")?;
        let mut arguments = schema.unwrap_or_default();
        // Some vendors refuse a schema without these.
        arguments.entry("type").or_insert_with(|| "object".into());
        arguments.entry("properties").or_insert_with(|| json!({}));
        function.finish()?;
        tools.push(Tool { name, description, arguments: arguments.into() });
    }
    Ok(tools)
}

/// Takes out the tools that a choice does not allow, and returns the choice among the others.
fn keep_allowed_tools(choice: Value, tools: &mut Vec<Tool>) -> Parsed<Value> {
    if choice["type"] != "allowed_tools" {
        return Ok(choice);
    }
    let allowed = choice["allowed_tools"]["tools"].as_array().map(Vec::as_slice).unwrap_or_default();
    let names: BTreeSet<_> = allowed.iter().map(|tool| tool["function"]["name"].as_str()).collect();
    tools.retain(|tool| names.contains(&Some(tool.name.as_str())));
    if tools.len() < names.len() {
        return Err(InvalidParameter::wrong(
            "tool_choice",
            "expected only functions of `tools` as allowed ones",
        ));
    }
    Ok(choice["allowed_tools"]["mode"].clone())
}

fn tool_choice(choice: Value, tools: &[Tool]) -> Parsed<Option<ToolChoice>> {
    let named = tools.iter().find(|tool| choice["function"]["name"] == tool.name);
    match (choice.as_str(), named) {
        _ if choice.is_null() => Ok(None),
        (Some("auto"), _) => Ok(None),
        (Some("none"), _) => Ok((!tools.is_empty()).then_some(ToolChoice::None)),
        (Some("required"), _) if !tools.is_empty() => Ok(Some(ToolChoice::Required)),
        (_, Some(tool)) => Ok(Some(ToolChoice::Named(tool.name.clone()))),
        _ => Err(InvalidParameter::wrong(
            "tool_choice",
            "expected auto or none; or, with `tools`, required or one of those functions",
        )),
    }
}

fn response_format(format: Value, request: &mut Request) -> Parsed<()> {
    if format.is_null() {
        return Ok(());
    }
    let mut format = Parameters::of("response_format", format)?;
    match format.take("type").as_str() {
        Some("text") => {}
        Some("json_object") => request.json = true,
        Some("json_schema") => {
            let mut named = format.nested("json_schema")?;
            let schema: Option<Map<String, Value>> = named.optional("schema", "a JSON Schema")?;
            let mut schema = schema.ok_or_else(|| named.expected("schema", "a JSON Schema"))?;
            for (name, keyword) in [("name", "title"), ("description", "description")] {
                if let Some(text) = named.optional::<String>(name, "a string")? {
                    schema.entry(keyword).or_insert_with(|| text.into());
                }
            }
            // Every answer is checked, so it is always strict.
            named.optional::<bool>("strict", "true or false")?;
            named.finish()?;
            (request.json, request.schema) = (true, Some(schema.into()));
        }
        _ => return Err(format.expected("type", "text, json_object or json_schema")),
    }
    format.finish()
}
