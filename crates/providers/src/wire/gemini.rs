//! Google's Gemini (<https://ai.google.dev/api/generate-content>).

use serde::Deserialize;
use serde_json::{Value, json};

use super::{fields, parse};
use crate::{
    Effort, File,
    answer::{self, Answer, Counts, FinishReason, tokens},
    dialect::{Change, PastBlock, PastCall, PastTurn, VendorMessage, VendorPart, VendorRequest},
    relay::{Parameter, ToolChoice},
};

/// The signature for calls that have none (<https://ai.google.dev/gemini-api/docs/thought-signatures>).
pub(super) const PLACEHOLDER_SIGNATURE: &str = "skip_thought_signature_validator";
/// The field in which the parts with reasoning are kept.
const THOUGHTS: &str = "thoughts";

pub(super) fn path(model: &str) -> String {
    format!("{}:streamGenerateContent", resource(model))
}

/// The resource name of a model. Those of tuned models already contain their collection.
pub(super) fn resource(model: &str) -> String {
    if model.contains('/') { model.to_owned() } else { format!("models/{model}") }
}

pub(super) fn body(request: &VendorRequest<'_>) -> Value {
    let is_json = request.schema.is_some() || request.object;
    let config = fields([
        ("temperature", request.temperature.map(Value::from)),
        ("maxOutputTokens", request.max_tokens.map(Value::from)),
        ("responseMimeType", is_json.then(|| "application/json".into())),
        ("responseJsonSchema", request.schema.as_deref().cloned()),
        ("thinkingConfig", request.effort.map(|effort| thinking(effort, request))),
    ]);
    let tools = request.tools.iter().map(|tool| {
        json!({"name": tool.name, "description": tool.description, "parametersJsonSchema": tool.arguments})
    });
    let tools: Vec<Value> = tools.collect();
    let contents: Vec<Value> = request.messages.iter().map(opening_message).collect();
    let system = (!request.system.is_empty()).then(|| json!({"parts": [{"text": request.system}]}));
    fields([
        ("systemInstruction", system),
        ("contents", Some(contents.into())),
        ("tools", (!tools.is_empty()).then(|| json!([{"functionDeclarations": tools}]))),
        ("generationConfig", Some(config)),
    ])
}

pub(super) fn set_parameter(body: &mut Value, parameter: Parameter<'_>) -> bool {
    match parameter {
        Parameter::TopP(_) => body["generationConfig"]["topP"] = parameter.value(),
        Parameter::Stop(_) => body["generationConfig"]["stopSequences"] = parameter.value(),
        Parameter::Seed(_) => body["generationConfig"]["seed"] = parameter.value(),
        Parameter::PresencePenalty(_) => body["generationConfig"]["presencePenalty"] = parameter.value(),
        Parameter::FrequencyPenalty(_) => body["generationConfig"]["frequencyPenalty"] = parameter.value(),
        Parameter::ToolChoice(choice) => {
            body["toolConfig"]["functionCallingConfig"] = match choice {
                ToolChoice::None => json!({"mode": "NONE"}),
                ToolChoice::Required => json!({"mode": "ANY"}),
                ToolChoice::Named(name) => json!({"mode": "ANY", "allowedFunctionNames": [name]}),
            }
        }
        Parameter::SerialCalls(_) => return false,
    }
    true
}

fn thinking(effort: Effort, request: &VendorRequest<'_>) -> Value {
    if effort == Effort::None || request.dialect.has(Change::EffortAsBudget) {
        return json!({"thinkingBudget": effort.budget()});
    }
    let level = if effort == Effort::Max { Effort::Xhigh } else { effort };
    json!({"thinkingLevel": level.name().to_ascii_uppercase()})
}

fn inline_data(file: &File) -> Value {
    json!({"inlineData": {"mimeType": file.media_type(), "data": file.placeholder()}})
}

fn opening_message(message: &VendorMessage<'_>) -> Value {
    let parts = message.parts.iter().map(|part| match part {
        VendorPart::Text(text) => json!({"text": text}),
        VendorPart::File(file) => inline_data(file),
    });
    let role = if message.is_user { "user" } else { "model" };
    fields([("role", Some(role.into())), ("parts", Some(parts.collect()))])
}

pub(super) fn turn(turn: &PastTurn<'_>) -> Vec<Value> {
    let message = model_message(turn, turn.dialect.has(Change::PlaceholderSignatures));
    let results = turn.calls.iter().map(function_response).collect();
    let results = fields([("role", Some("user".into())), ("parts", Some(results))]);
    [message, results].into_iter().chain(turn.later.iter().map(opening_message)).collect()
}

/// With `signs_all`, the model's own calls get the placeholder too if it has not signed them.
fn model_message(turn: &PastTurn<'_>, signs_all: bool) -> Value {
    let is_unsigned =
        turn.calls.first().is_some_and(|call| call.vendor_data.get("thoughtSignature").is_none());
    let call = |call: &PastCall<'_>| {
        let function =
            fields([("id", id(call)), ("name", Some(call.tool.into())), ("args", Some(call.object()))]);
        // The signature of the model's reasoning. Calls without one, such as those of other vendors, get the
        // placeholder that Google documents.
        let needs_placeholder = call.vendor_data.is_null() || signs_all && is_unsigned;
        let signature = call.vendor_data.get("thoughtSignature").cloned();
        let signature = signature.or_else(|| needs_placeholder.then(|| PLACEHOLDER_SIGNATURE.into()));
        fields([("functionCall", Some(function)), ("thoughtSignature", signature)])
    };
    let parts = turn.blocks(THOUGHTS).into_iter().map(|block| match block {
        PastBlock::Reasoning(part) => part.clone(),
        PastBlock::Text { text, signature, .. } => {
            fields([("text", Some(text.into())), ("thoughtSignature", signature.map(Value::from))])
        }
        PastBlock::Call(past) => call(past),
    });
    json!({"role": "model", "parts": parts.collect::<Vec<_>>()})
}

/// The id of a call, if the model gave it one. Otherwise results are matched by their order, and Vertex refuses ids.
fn id(call: &PastCall<'_>) -> Option<Value> {
    call.vendor_data.get("id").map(|_| call.id.as_ref().into())
}

fn function_response(call: &PastCall<'_>) -> Value {
    let name = if call.result.failed { "error" } else { "output" };
    let files: Vec<Value> = call.result.files().map(inline_data).collect();
    let response = fields([
        ("id", id(call)),
        ("name", Some(call.tool.into())),
        ("response", Some(json!({name: call.result.text()}))),
        ("parts", (!files.is_empty()).then(|| files.into())),
    ]);
    json!({"functionResponse": response})
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Piece {
    candidates: Option<Vec<Candidate>>,
    prompt_feedback: Option<Feedback>,
    usage_metadata: Option<Usage>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Candidate {
    index: Option<u64>,
    content: Option<Content>,
    finish_reason: Option<String>,
    /// Quotes a call that the vendor could not read.
    finish_message: Option<String>,
}

#[derive(Debug, Deserialize)]
struct Content {
    parts: Option<Vec<Part>>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Part {
    text: Option<String>,
    thought: Option<bool>,
    function_call: Option<Call>,
    thought_signature: Option<String>,
}

#[derive(Debug, Deserialize)]
struct Call {
    id: Option<String>,
    name: Option<String>,
    args: Option<Value>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Feedback {
    block_reason: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Usage {
    #[serde(default, deserialize_with = "tokens")]
    prompt_token_count: Option<u64>,
    #[serde(default, deserialize_with = "tokens")]
    candidates_token_count: Option<u64>,
    #[serde(default, deserialize_with = "tokens")]
    thoughts_token_count: Option<u64>,
    #[serde(default, deserialize_with = "tokens")]
    cached_content_token_count: Option<u64>,
    #[serde(default, deserialize_with = "tokens")]
    tool_use_prompt_token_count: Option<u64>,
    #[serde(default, deserialize_with = "tokens")]
    total_token_count: Option<u64>,
}

/// Reads a chunk of a stream, or an unstreamed answer. Without `alt=sse`, which some proxies drop, all chunks
/// come in one array.
pub(super) fn read(data: Value, answer: &mut Answer) -> Result<(), serde_json::Error> {
    let pieces = match data {
        Value::Array(pieces) => pieces,
        piece => vec![piece],
    };
    pieces.into_iter().try_for_each(|piece| {
        read_piece(parse(piece)?, answer);
        Ok(())
    })
}

impl Call {
    /// Calls are never split across chunks.
    fn read(self, signature: Option<String>) -> answer::Call {
        let vendor_data = fields([
            ("id", self.id.clone().map(Value::from)),
            ("thoughtSignature", signature.map(Value::from)),
        ]);
        answer::Call {
            id: self.id.unwrap_or_default(),
            tool: self.name.unwrap_or_default(),
            arguments: self.args.map(|args| args.to_string()).unwrap_or_default(),
            vendor_data,
            ..answer::Call::default()
        }
    }
}

pub(super) fn read_piece(piece: Piece, answer: &mut Answer) {
    if let Some(reason) = piece.prompt_feedback.and_then(|feedback| feedback.block_reason) {
        answer.finish_reason = Some(FinishReason::PromptFilter(reason));
    }
    for candidate in piece.candidates.into_iter().flatten().filter(|of| of.index.unwrap_or(0) == 0) {
        let parts = candidate.content.and_then(|content| content.parts).into_iter().flatten();
        parts.for_each(|part| read_part(part, answer));
        if let Some(reason) = candidate.finish_reason {
            let reason = FinishReason::parse(&reason);
            if reason == FinishReason::Malformed {
                answer.add_text(&candidate.finish_message.unwrap_or_default());
            }
            answer.finish_reason = Some(reason);
        }
    }
    if let Some(usage) = piece.usage_metadata {
        // Reasoning and the results of the vendor's own tools are billed, but counted separately.
        let sum = |counts: [Option<u64>; 2]| counts.into_iter().flatten().reduce(u64::saturating_add);
        answer.usage.update(Counts {
            sent: sum([usage.prompt_token_count, usage.tool_use_prompt_token_count]),
            received: sum([usage.candidates_token_count, usage.thoughts_token_count]),
            cached: usage.cached_content_token_count,
            reasoning: usage.thoughts_token_count,
            total: usage.total_token_count,
            ..Counts::default()
        });
    }
}

fn read_part(part: Part, answer: &mut Answer) {
    let Part { text, thought, function_call, thought_signature: signature } = part;
    let thought = thought.unwrap_or_default();
    if let Some(call) = function_call {
        answer.add_text(&text.filter(|_| !thought).unwrap_or_default());
        answer.add_call(call.read(signature));
    } else if thought {
        answer.note_reasoning(text.as_deref().unwrap_or_default());
        let part = fields([
            ("text", text.map(Value::from)),
            ("thought", Some(true.into())),
            ("thoughtSignature", signature.map(Value::from)),
        ]);
        answer.add_reasoning(THOUGHTS, part);
    } else if let Some(signature) = signature {
        answer.add_signed_text(&text.unwrap_or_default(), signature);
    } else {
        answer.add_text(&text.unwrap_or_default());
    }
}
