//! A request as a model is to read it, whatever the wire format.

use std::borrow::Cow;

use serde_json::Value;

use super::{
    Change, Dialect, PastTurn, VendorMessage,
    history::{append_correction, past},
    opening, schema, tools,
};
use crate::{Effort, PromptCache, PromptCacheTtl, Request, Tool, Wire};

/// Ends a prompt whose answer must be JSON.
pub(crate) const JSON_RULE: &str = "Answer with JSON only, without any text around it.";
/// Follows [`JSON_RULE`], and is followed by a line with the schema.
pub(crate) const SCHEMA_INTRODUCTION: &str = " It has to be an instance of this JSON Schema:\n";
/// The token limit for wire formats that need one, if the step sets none.
const ANSWER_TOKENS: u32 = 32_000;

/// The wire format of a model, and its settings that decide how requests are written.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Target {
    pub(crate) wire: Wire,
    /// The effort of requests that have none.
    pub(crate) effort: Option<Effort>,
    pub(crate) prompt_cache: PromptCache,
    pub(crate) prompt_cache_ttl: PromptCacheTtl,
    pub(crate) refuses_pictures: bool,
    pub(crate) refuses_pdfs: bool,
}

impl From<Wire> for Target {
    fn from(wire: Wire) -> Self {
        Self {
            wire,
            effort: None,
            prompt_cache: PromptCache::default(),
            prompt_cache_ttl: PromptCacheTtl::default(),
            refuses_pictures: false,
            refuses_pdfs: false,
        }
    }
}

/// A request in the form that the vendor accepts.
#[derive(Debug)]
pub(crate) struct VendorRequest<'a> {
    pub(crate) target: Target,
    pub(crate) dialect: Dialect,
    pub(crate) model: &'a str,
    /// Empty for none.
    pub(crate) system: Cow<'a, str>,
    /// The earlier messages and the prompt. Never empty.
    pub(crate) messages: Vec<VendorMessage<'a>>,
    pub(crate) schema: Option<Cow<'a, Value>>,
    /// Whether the schema has the form that the vendor enforces.
    pub(crate) is_strict: bool,
    /// Whether to ask for a JSON object without sending its schema.
    pub(crate) object: bool,
    pub(crate) temperature: Option<f64>,
    pub(crate) effort: Option<Effort>,
    /// The token limit that the step sets.
    pub(crate) max_tokens: Option<u32>,
    /// That limit, or a default for wire formats that need one.
    pub(crate) answer_tokens: u32,
    pub(crate) tools: Vec<Cow<'a, Tool>>,
    pub(crate) turns: Vec<PastTurn<'a>>,
}

impl<'a> VendorRequest<'a> {
    pub(crate) fn new(target: Target, dialect: Dialect, request: &'a Request) -> Self {
        let wire = target.wire;
        let (schema, object) = output_format(wire, dialect, request);
        let strict = schema.and_then(|schema| strict_form(wire, dialect, request, schema));
        let tools: Vec<_> = request.tools.iter().map(|tool| tools::simplified(dialect, tool)).collect();
        let mut prompt = Cow::Borrowed(request.prompt.as_str());
        let mut system = opening::system(request);
        let preface =
            if dialect.has(Change::SystemInPrompt) { std::mem::take(&mut system) } else { Cow::Borrowed("") };
        let correction = request.turns.first().map_or(&request.correction, |turn| &turn.correction);
        if !correction.is_empty() {
            append_correction(prompt.to_mut(), correction);
        }
        for (sent, whole) in tools.iter().zip(&request.tools) {
            if let Cow::Owned(sent) = sent {
                tools::append_what_is_missing(prompt.to_mut(), sent, whole);
            }
        }
        if request.json {
            prompt.to_mut().extend(["\n\n", JSON_RULE]);
        }
        // Even if the request has a field for it: many servers accept that field and never show it to the model.
        if let Some(schema) = request.schema.as_ref().filter(|_| request.json) {
            prompt.to_mut().extend([SCHEMA_INTRODUCTION, &schema.to_string()]);
        }
        let max_tokens = (request.max_tokens > 0).then_some(request.max_tokens);
        let caps = [
            (Change::DefaultLimit, ANSWER_TOKENS),
            (Change::LowerLimit, 8_192),
            (Change::LowestLimit, 4_096),
        ];
        let caps = caps.into_iter().filter(|(change, _)| dialect.has(*change)).map(|(_, cap)| cap);
        Self {
            target,
            dialect,
            model: &request.model,
            system,
            messages: opening::messages(request, preface, prompt),
            is_strict: strict.is_some(),
            schema: strict.map(Cow::Owned).or_else(|| schema.map(Cow::Borrowed)),
            object,
            temperature: request.temperature.filter(|_| !dialect.has(Change::NoTemperature)),
            effort: request.effort.or(target.effort).filter(|_| !dialect.has(Change::NoEffort)),
            max_tokens: max_tokens.filter(|_| !dialect.has(Change::DefaultLimit)),
            answer_tokens: caps.fold(max_tokens.unwrap_or(ANSWER_TOKENS), u32::min),
            tools,
            turns: past(target, dialect, request),
        }
    }

    /// The value of a field, unless a change leaves it out.
    pub(crate) fn unless(&self, change: Change, value: impl Into<Value>) -> Option<Value> {
        (!self.dialect.has(change)).then(|| value.into())
    }
}

/// The form of the schema that the vendor enforces, unless the schema has to be sent as it is.
fn strict_form(wire: Wire, dialect: Dialect, request: &Request, given: &Value) -> Option<Value> {
    let strict = schema::strict(wire, given)?;
    // Anthropic takes no other form. A client of OpenAI's format has chosen the form itself.
    let is_wanted = !dialect.has(Change::NoStrict) && (request.relay.is_none() || strict == *given);
    (wire == Wire::Anthropic || is_wanted).then_some(strict)
}

/// The schema for the field of the output format, and whether that field asks for any object instead.
fn output_format(wire: Wire, dialect: Dialect, request: &Request) -> (Option<&Value>, bool) {
    // Servers that constrain the output format silently prevent tool calls.
    let schema =
        request.schema.as_ref().filter(|_| request.tools.is_empty() && !dialect.has(Change::JsonInPrompt));
    let is_object = schema.is_some_and(|schema| schema.get("type").and_then(Value::as_str) == Some("object"));
    if is_object && dialect.has(Change::JsonObject) && wire.has_json_mode() {
        (None, true)
    } else if request.relay.is_some() && request.json && request.schema.is_none() {
        (None, request.tools.is_empty() && !dialect.has(Change::JsonInPrompt) && wire.has_json_mode())
    } else {
        (schema, false)
    }
}
