//! Why a model stopped, and what that means for its answer.

use crate::{CallError, MALFORMED_OUTPUT};

/// Why a model stopped. Only [`FinishReason::Stop`] means a complete answer, and [`FinishReason::ToolCalls`]
/// if tools were offered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum FinishReason {
    /// The answer is complete.
    Stop,
    /// The answer reached the token limit.
    Length,
    /// The vendor withheld the answer, or the rest of it.
    Filter,
    /// The vendor blocked the prompt, for the reason that it names.
    PromptFilter(String),
    /// The model refused to answer.
    Refusal,
    /// The model calls tools.
    ToolCalls,
    /// The vendor paused a long turn.
    Pause,
    /// Prompt and answer exceed the model's context window.
    Context,
    /// The vendor could not read what the model wrote, usually a tool call.
    Malformed,
    /// An unknown reason, as the vendor names it.
    Other(String),
}

impl FinishReason {
    /// Parses a vendor's name for the reason. Many vendors use OpenAI's names; some have their own.
    pub(crate) fn parse(name: &str) -> Self {
        match name.to_ascii_lowercase().as_str() {
            "stop" | "eos" | "eos_token" | "end_turn" | "stop_sequence" | "complete" | "completed" => {
                Self::Stop
            }
            "length" | "max_tokens" | "max_output_tokens" | "model_length" | "continuation" => Self::Length,
            "content_filter"
            | "safety"
            | "recitation"
            | "blocklist"
            | "prohibited_content"
            | "spii"
            | "image_safety"
            | "sensitive"
            | "language"
            | "model_armor"
            | "image_prohibited_content"
            | "image_recitation"
            | "escalation"
            | "pup_limited_disabled"
            | "content_filtered"
            | "guardrail_intervened" => Self::Filter,
            "refusal" => Self::Refusal,
            "tool_calls" | "function_call" | "tool_use" | "unexpected_tool_call" => Self::ToolCalls,
            "pause_turn" => Self::Pause,
            "model_context_window_exceeded" => Self::Context,
            "malformed_function_call"
            | "malformed_response"
            | "malformed_tool_use"
            | "malformed_model_output"
            | "schema_enforcement_failed" => Self::Malformed,
            _ => Self::Other(name.to_owned()),
        }
    }

    /// The error that it means; `None` for a complete answer.
    pub(super) fn error(&self, refusal: &str) -> Option<CallError> {
        let permanent = |code, message: &str| Some(CallError::permanent(code, message));
        match self {
            Self::Stop => None,
            Self::Length => permanent(
                "answer_cut",
                "the answer was truncated at the token limit: raise the step's max_tokens, or ask for less",
            ),
            Self::Filter => permanent("answer_withheld", "the vendor's content filter blocked the answer"),
            Self::PromptFilter(reason) => permanent(
                "answer_withheld",
                &format!("the vendor's content filter blocked the prompt: {reason}"),
            ),
            Self::Refusal if refusal.is_empty() => permanent("model_refused", "the model refused to answer"),
            Self::Refusal => permanent("model_refused", &format!("the model refused to answer: {refusal}")),
            Self::ToolCalls => {
                permanent("unexpected_tool_call", "the model called a tool, but the step offers none")
            }
            Self::Pause => {
                Some(CallError::transient("paused", "the vendor paused the model before it finished", false))
            }
            Self::Context => {
                permanent("context_exceeded", "prompt and answer exceed the model's context window")
            }
            Self::Malformed => {
                let message = "the vendor could not read the answer or its tool call";
                Some(CallError::transient(MALFORMED_OUTPUT, message, false))
            }
            Self::Other(name) => {
                let message = format!("the model stopped for an unknown reason: {name:?}");
                Some(CallError::transient("ended_abnormally", message, false))
            }
        }
    }
}
