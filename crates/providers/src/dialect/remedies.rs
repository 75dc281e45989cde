//! Which change a refusal calls for.

use serde_json::Value;

use super::Change;

const SCHEMA_WORDS: &[&str] = &[
    "schema",
    "responseformat",
    "text.format",
    "outputconfig",
    "outputformat",
    "responsemimetype",
    "grammar",
];
const TOOL_WORDS: &[&str] = &["schema", "functiondeclarations", "tools[", "tools.", "tools/", "grammar"];
/// Words that may refer to a schema, but also occur in refusals of other parts.
const VAGUE_WORDS: &[&str] = &[
    "format",
    "json",
    "parameters",
    "properties",
    "anyof",
    "oneof",
    "allof",
    "$ref",
    "invalid argument",
    "invalid api parameter",
];
const LIMIT_WORDS: &[&str] = &["maxtokens", "maxcompletiontokens", "maxoutputtokens", "numpredict"];
/// Words with which a vendor refuses a token limit as too low. Leaving it out would cost what it was meant to prevent.
pub(super) const TOO_LOW_WORDS: &[&str] =
    &["below min", "at least", "too small", "too low", "greater than or equal"];
const SYSTEM_WORDS: &[&str] =
    &["system role", "'system'", "system message", "systeminstruction", "developer instruction"];
/// Only words that a workflow would not choose as names in a schema, because they are tried before those.
const EFFORT_WORDS: &[&str] = &[
    "reasoningeffort",
    "reasoning.effort",
    "outputconfig.effort",
    "effort parameter",
    "effort level",
    "adaptive thinking",
    "'adaptive'",
    "thinking.type",
    "budgettokens",
    "thinkingconfig",
    "thinkinglevel",
    "thinking level",
    "thinkingbudget",
    "thinking budget",
    "budget 0",
    "think value",
    "support thinking",
    "thinking is not supported",
];
const RESULT_WORDS: &[&str] =
    &["function response", "functionresponse", "functioncalloutput", ".output", "toolresult", "tool result"];

/// The changes in the order in which they are tried, each with the words of a refusal that lead to it, in lower case
/// and without underscores. Schemas come early, because their refusals quote names that a workflow chose.
pub(super) const REMEDIES: [(Change, &[&str]); 39] = [
    (Change::EffortAsBudget, EFFORT_WORDS),
    (Change::NoEffort, EFFORT_WORDS),
    (Change::NoStrict, &["strict", "additionalproperties", "invalid schema"]),
    (Change::JsonObject, SCHEMA_WORDS),
    (Change::JsonInPrompt, SCHEMA_WORDS),
    (Change::FlatTools, TOOL_WORDS),
    (Change::PlainTools, TOOL_WORDS),
    (Change::BareTools, TOOL_WORDS),
    (Change::NoTemperature, &["temperature"]),
    (Change::NoVerbosity, &["verbosity"]),
    (Change::NoCacheKey, &["promptcachekey"]),
    (Change::NoTopP, &["topp"]),
    (Change::NoSeed, &["seed"]),
    (Change::NoPenalties, &["penalty", "penalties"]),
    (Change::NoSerialCalls, &["parallel"]),
    (Change::NewLimitName, &["maxcompletiontokens"]),
    (Change::DefaultLimit, LIMIT_WORDS),
    (Change::LowerLimit, LIMIT_WORDS),
    (Change::LowestLimit, LIMIT_WORDS),
    (Change::NoUsageOption, &["streamoptions", "includeusage"]),
    (Change::NoStream, &["'stream'", "\"stream\"", "`stream`", "to stream", "streaming"]),
    (Change::NoStoreOption, &["'store'", "\"store\"", "`store`", ": store"]),
    (Change::NoCacheControl, &["cachecontrol"]),
    (Change::SystemInPrompt, SYSTEM_WORDS),
    (Change::NoReasoningEffort, &["reasoningeffort"]),
    (Change::BlankReasoning, &["reasoningcontent"]),
    (Change::PlaceholderSignatures, &["thoughtsignature", "thought signature"]),
    (Change::NoPastReasoning, &["signature", "thinking", "reasoning", "encrypted"]),
    (Change::NoEncryptedReasoning, &["encrypted", "'include'", "\"include\""]),
    (Change::NoThinking, &["thinking"]),
    (Change::FilesAfterResults, RESULT_WORDS),
    (Change::NoEffort, &["reasoning", "thinking", "effort"]),
    (Change::NoStrict, VAGUE_WORDS),
    (Change::JsonObject, VAGUE_WORDS),
    (Change::JsonInPrompt, VAGUE_WORDS),
    (Change::FlatTools, VAGUE_WORDS),
    (Change::PlainTools, VAGUE_WORDS),
    (Change::BareTools, VAGUE_WORDS),
    (Change::FilesAfterResults, &["invalid argument"]),
];
/// The changes that are tried whatever a refusal says. Vendors have too many ways to refuse a hint or a file.
pub(super) const LAST_RESORTS: [Change; 3] =
    [Change::NoHints, Change::NoOldResultFiles, Change::NoResultFiles];

/// The parameter that a refusal names in a field of its own, and all its texts, as [`REMEDIES`] spells them.
pub(super) fn words_of(refusal: &str) -> (String, String) {
    fn collect(value: &Value, texts: &mut String) {
        match value {
            Value::String(text) => texts.extend(["\"", text, "\" "]),
            Value::Array(items) => items.iter().for_each(|item| collect(item, texts)),
            // Validators quote the request in `input`, which would name every part of it.
            Value::Object(fields) => {
                fields
                    .iter()
                    .filter(|(name, _)| *name != "input")
                    .for_each(|(_, field)| collect(field, texts));
            }
            _ => {}
        }
    }
    let spelt = |text: &str| text.to_lowercase().replace('_', "");
    let Ok(body) = serde_json::from_str::<Value>(refusal) else { return (String::new(), spelt(refusal)) };
    let (mut parameter, mut texts) = (String::new(), String::new());
    collect(&body["error"]["param"], &mut parameter);
    collect(&body, &mut texts);
    // The refusal of `max_tokens` says in its text whether the limit has another name.
    let is_limit = LIMIT_WORDS.iter().any(|word| spelt(&parameter).contains(word));
    (if is_limit { String::new() } else { spelt(&parameter) }, spelt(&texts))
}
