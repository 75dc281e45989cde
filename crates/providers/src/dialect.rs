//! Which parts of a request a model accepts.
//!
//! Many vendors implement another vendor's format but reject parts of it, and models differ in the parameters and
//! schemas that they take. If a refusal names such a part, the request is sent again with a [`Change`].

mod body;
mod hints;
mod history;
mod known;
mod opening;
mod remedies;
mod request;
mod results;
mod schema;
mod tools;

use offload::offload;

pub use self::body::ENCODED_BYTES_MAX;
use self::remedies::{LAST_RESORTS, REMEDIES, TOO_LOW_WORDS, words_of};
pub(crate) use self::{
    body::{Body, EncodedTurn},
    history::{PastBlock, PastCall, PastTurn, origin},
    known::KnownDialects,
    opening::{VendorMessage, VendorPart},
    request::{JSON_RULE, SCHEMA_INTRODUCTION, Target, VendorRequest},
};
use crate::Request;

/// A way in which a request differs from the usual form of its wire format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    /// It asks for a JSON object instead of an instance of the schema.
    JsonObject,
    /// Only the prompt asks for JSON.
    JsonInPrompt,
    /// The schemas of tools have no alternatives at their top.
    FlatTools,
    /// The schemas of tools have only the most common keywords.
    PlainTools,
    /// Tools take any object, and have short descriptions.
    BareTools,
    NoTemperature,
    /// The token limit is called `max_completion_tokens`, not `max_tokens`.
    NewLimitName,
    /// The step's token limit is left out, or replaced by the default where the wire format needs one.
    DefaultLimit,
    LowerLimit,
    LowestLimit,
    NoUsageOption,
    NoStream,
    NoStoreOption,
    NoCacheControl,
    SystemInPrompt,
    /// It does not ask for reasoning in a form that can be sent back.
    NoEncryptedReasoning,
    /// It tells the model not to reason, for which chat completions have `reasoning_effort`.
    NoReasoningEffort,
    /// Earlier turns without `reasoning_content` get a blank one.
    BlankReasoning,
    /// Earlier calls without Gemini's signature get the placeholder.
    PlaceholderSignatures,
    /// Earlier turns are sent without their reasoning.
    NoPastReasoning,
    /// It tells the model not to think, for which Anthropic's messages have `thinking`.
    NoThinking,
    /// The effort is a budget of tokens, or a switch, for models that know no levels.
    EffortAsBudget,
    NoEffort,
    /// The files in the results of tools are in a message after these.
    FilesAfterResults,
    /// Notes replace the files in the results of all turns but the last.
    NoOldResultFiles,
    /// Notes replace the files in all results.
    NoResultFiles,
    /// The schema is sent as it is, and the vendor is not asked to enforce it.
    NoStrict,
    NoVerbosity,
    NoCacheKey,
    NoTopP,
    NoSeed,
    NoPenalties,
    NoSerialCalls,
    /// All hints of a client are left out.
    NoHints,
}

/// What a change that has proved necessary is remembered for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scope {
    /// All requests to the model: the part is not one that a workflow chooses.
    Model,
    /// Requests with the same parameters, schema and tools.
    Form,
    /// Nothing: the cause is in the conversation.
    Request,
}

impl Change {
    fn scope(self) -> Scope {
        match self {
            Self::NewLimitName
            | Self::NoUsageOption
            | Self::NoStoreOption
            | Self::NoCacheControl
            | Self::NoEncryptedReasoning
            | Self::NoReasoningEffort
            | Self::BlankReasoning
            | Self::PlaceholderSignatures => Scope::Model,
            Self::NoStrict
            | Self::NoVerbosity
            | Self::NoCacheKey
            | Self::NoTopP
            | Self::NoSeed
            | Self::NoPenalties
            | Self::NoSerialCalls
            | Self::NoHints
            | Self::JsonObject
            | Self::JsonInPrompt
            | Self::FlatTools
            | Self::PlainTools
            | Self::BareTools
            | Self::NoTemperature
            | Self::DefaultLimit
            | Self::LowerLimit
            | Self::LowestLimit
            | Self::NoStream
            | Self::EffortAsBudget
            | Self::NoEffort
            | Self::FilesAfterResults
            | Self::SystemInPrompt => Scope::Form,
            Self::NoPastReasoning | Self::NoThinking | Self::NoOldResultFiles | Self::NoResultFiles => {
                Scope::Request
            }
        }
    }

    /// What the event of the step says about it.
    fn note(self) -> &'static str {
        match self {
            Self::JsonObject => {
                "the schema was refused: it is only in the prompt, and a JSON object was asked for"
            }
            Self::JsonInPrompt => "the output format was refused: the schema is only in the prompt",
            Self::FlatTools => {
                "a tool's schema was refused: anyOf, oneOf, allOf and the like at its top were moved into the prompt"
            }
            Self::PlainTools => "a tool's schema was refused: it was simplified, and is whole in the prompt",
            Self::BareTools => {
                "a tool was refused: the schemas and long descriptions were moved into the prompt"
            }
            Self::NoStrict => "strict was refused: the vendor does not enforce the schema",
            Self::NoVerbosity => "verbosity was refused, and left out",
            Self::NoCacheKey => "prompt_cache_key was refused, and left out",
            Self::NoTopP => "top_p was refused, and left out",
            Self::NoSeed => "seed was refused, and left out",
            Self::NoPenalties => "a penalty was refused, and both were left out",
            Self::NoSerialCalls => "parallel_tool_calls was refused, and left out",
            Self::NoHints => "the request was refused: the client's hints were left out",
            Self::NoTemperature => "temperature was refused, and left out",
            Self::NewLimitName => crate::LIMIT_RENAMED_NOTE,
            Self::DefaultLimit => "max_tokens was refused, and left out: the default limit applies",
            Self::LowerLimit => "max_tokens was refused, and lowered to 8192",
            Self::LowestLimit => "max_tokens was refused, and lowered to 4096",
            Self::NoUsageOption => "stream_options was refused, and left out",
            Self::NoStream => crate::NO_STREAM_NOTE,
            Self::NoStoreOption => "store was refused, and left out",
            Self::NoCacheControl => "cache_control was refused, and left out",
            Self::SystemInPrompt => "the system message was refused, and moved into the prompt",
            Self::NoEncryptedReasoning => "reasoning.encrypted_content was refused, and not asked for",
            Self::NoReasoningEffort => {
                "tools were refused while the model reasons: reasoning_effort is none; \
                 the wire openai-responses allows both"
            }
            Self::BlankReasoning => {
                "earlier turns without reasoning_content were refused, and got a blank one"
            }
            Self::PlaceholderSignatures => {
                "earlier calls without a thought signature were refused, and got a placeholder"
            }
            Self::NoPastReasoning => "the reasoning of earlier turns was refused, and left out",
            Self::NoThinking => "earlier turns without thinking were refused: thinking is disabled",
            Self::EffortAsBudget => {
                "the level of effort was refused, and sent as a budget or a switch for reasoning"
            }
            Self::NoEffort => "effort was refused, and left out",
            Self::FilesAfterResults => "files in the results of tools were refused, and sent after them",
            Self::NoOldResultFiles => "the request was refused: the files of earlier results were left out",
            Self::NoResultFiles => "the request was refused: the files in the results of tools were left out",
        }
    }
}

/// The changes with which a request is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Dialect(u64);

impl Dialect {
    pub(crate) fn has(self, change: Change) -> bool {
        self.0 & 1 << change as u32 != 0
    }

    #[must_use]
    pub(crate) fn with(self, change: Change) -> Self {
        Self(self.0 | 1 << change as u32)
    }

    #[must_use]
    fn without(self, change: Change) -> Self {
        Self(self.0 & !(1 << change as u32))
    }

    /// Only the changes that a wire format needs to write a turn. The others leave its encoding as it is.
    fn for_turns(self) -> Self {
        let changes = [Change::BlankReasoning, Change::PlaceholderSignatures, Change::NoPastReasoning];
        changes.into_iter().filter(|change| self.has(*change)).fold(Self::default(), Self::with)
    }

    fn changes(self) -> impl Iterator<Item = Change> {
        let mut left = self;
        REMEDIES.into_iter().map(|(change, _)| change).chain(LAST_RESORTS).filter(move |&change| {
            let is_first = left.has(change);
            left = left.without(change);
            is_first
        })
    }

    /// The idempotency key of a request in this dialect. A vendor may refuse a key that it has seen with another body.
    pub(crate) fn idempotency_key(self, request: &Request) -> String {
        match self.0 {
            0 => request.idempotency_key.clone(),
            changes => format!("{}/v{changes}", request.idempotency_key),
        }
    }

    /// The body of a request in this dialect.
    pub(crate) fn body(self, target: impl Into<Target>, request: &Request) -> Body {
        let target: Target = target.into();
        let mut body = Body::new(&VendorRequest::new(target, self, request));
        if let Some(relay) = &request.relay {
            hints::write(target.wire, self, relay, &mut body.fields);
        }
        body
    }

    /// What it changes of a request, in words.
    pub(crate) fn notes(self, target: impl Into<Target>, request: &Request) -> Vec<String> {
        if self == Self::default() {
            return Vec::new();
        }
        let target: Target = target.into();
        offload(request.text_bytes(), || {
            let body = self.body(target, request);
            let has_effect = |change: &Change| self.without(*change).body(target, request) != body;
            self.changes().filter(has_effect).map(|change| change.note().to_owned()).collect()
        })
    }

    /// The next change to try after a refusal; `None` if nothing is left that could help.
    pub(crate) fn remedy(
        self,
        target: impl Into<Target>,
        request: &Request,
        refusal: &str,
    ) -> Option<Change> {
        let target: Target = target.into();
        let (parameter, text) = words_of(refusal);
        let names = |text: &str, words: &[&str]| words.iter().any(|word| text.contains(word));
        let keeps_limit = names(&text, TOO_LOW_WORDS);
        offload(request.text_bytes(), || {
            let body = self.body(target, request);
            let helps = |change: &Change| {
                // A client's effort is a hint, and a temperature of 1 is what models have without one.
                let drops_parameter = *change == Change::DefaultLimit
                    || *change == Change::NoTemperature && request.temperature != Some(1.0);
                !(keeps_limit && *change == Change::DefaultLimit
                    || drops_parameter && request.relay.is_some())
                    && self.with(*change).body(target, request) != body
            };
            let named = [&parameter, &text].into_iter().find_map(|text| {
                REMEDIES.iter().filter(|(_, words)| names(text, words)).map(|(change, _)| *change).find(helps)
            });
            named.or_else(|| LAST_RESORTS.into_iter().find(helps))
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::Wire;

    fn request(schema: Option<Value>) -> Request {
        Request { model: "m".into(), prompt: "List.".into(), json: true, schema, ..Request::default() }
    }

    /// The changes that are tried if a vendor repeats a refusal.
    fn tried(wire: Wire, request: &Request, refusal: &str) -> Vec<Change> {
        let mut dialect = Dialect::default();
        let next =
            || dialect.remedy(wire, request, refusal).inspect(|change| dialect = dialect.with(*change));
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn a_refused_schema_gives_way_to_an_object_and_then_to_the_prompt() {
        let request = request(Some(json!({"type": "object"})));
        let refusal = "unknown field response_format";
        assert_eq!(tried(Wire::OpenAi, &request, refusal), [Change::JsonObject, Change::JsonInPrompt]);
        assert_eq!(tried(Wire::Anthropic, &request, "output_config: too complex"), [Change::JsonInPrompt]);
        assert_eq!(tried(Wire::OpenAi, &request, "no such model"), []);
        let both = Dialect::default().with(Change::JsonObject).with(Change::JsonInPrompt);
        assert_eq!(both.notes(Wire::OpenAi, &request), [Change::JsonInPrompt.note()]);
    }

    #[test]
    fn json_without_a_schema_is_requested_in_the_prompt() {
        let body = Dialect::default().body(Wire::OpenAi, &request(None));
        assert_eq!(body.fields["messages"][0]["content"], format!("List.\n\n{JSON_RULE}"));
    }

    #[test]
    fn token_limit_adapts_to_the_model() {
        let limited = Request { max_tokens: 9_000, ..request(None) };
        let message = "Unsupported parameter: 'max_tokens'. Use 'max_completion_tokens' instead.";
        let renamed = json!({"error": {"param": "max_tokens", "message": message}}).to_string();
        assert_eq!(tried(Wire::OpenAi, &limited, &renamed)[0], Change::NewLimitName);
        assert_eq!(tried(Wire::Gemini, &limited, "maxOutputTokens is too large"), [Change::DefaultLimit]);
        for request in [&limited, &request(None)] {
            let lowered = tried(Wire::Anthropic, request, "max_tokens: more than 8192");
            assert_eq!(lowered, [Change::LowerLimit, Change::LowestLimit]);
        }
        let small = Request { max_tokens: 5, ..request(None) };
        assert_eq!(tried(Wire::Responses, &small, "'max_output_tokens': integer below minimum value"), []);
    }

    #[test]
    fn what_a_refusal_quotes_of_the_request_is_not_changed() {
        let request = Request { temperature: Some(0.0), ..request(Some(json!({"type": "object"}))) };
        let quoted = json!({"detail": [{"loc": ["body", "stream_options"], "msg": "Extra inputs are not permitted",
            "input": {"messages": ["the temperature, as the schema says"]}}]});
        assert_eq!(tried(Wire::OpenAi, &request, &quoted.to_string()), [Change::NoUsageOption]);
        let property = "Invalid schema for response_format: 'temperature' is not required";
        assert_eq!(tried(Wire::OpenAi, &request, property)[0], Change::JsonObject);
    }
}
