//! Whether a handler has failed because a model refuses what it was sent.
//!
//! The node sees only the text of the error that a vendor's client or a framework has raised. A status of HTTP alone is
//! not enough: a handler that a bank has refused must not call it more often than its attempts allow.

use machine::{Failure, FailureClass};

/// The codes with which a handler says so itself. They are those of agents.
const CODES: [&str; 3] = ["model_refused", "answer_withheld", "context_exceeded"];
/// Errors that say so without a status: those of Bedrock and LiteLLM.
const REFUSALS: [&str; 4] = [
    "(ValidationException) when calling the Converse",
    "(ValidationException) when calling the InvokeModel",
    "ContextWindowExceededError",
    "ContentPolicyViolationError",
];
/// Errors of the clients of OpenAI and Anthropic, Pydantic AI, the Vercel AI SDK and Google.
const MODEL_ERRORS: [&str; 5] =
    ["BadRequestError", "Error code: ", "ModelHTTPError", "AI_APICallError", "INVALID_ARGUMENT"];
const STATUSES: [&str; 3] = ["400", "413", "422"];
/// How the word before a status ends.
const LABELS: [&str; 4] = ["code", "status", "error", "http"];
/// How the stacks of Python and TypeScript begin, which quote code.
const STACKS: [&str; 2] = ["\nTraceback of ", "\nStack:\n"];
const OVERFLOWS: [&str; 3] = ["context", "too long", "number of tokens"];

fn without_stack(failure: &Failure) -> &str {
    let end = STACKS.iter().filter_map(|stack| failure.message.find(stack)).min();
    &failure.message[..end.unwrap_or(failure.message.len())]
}

pub(super) fn is_refusal(failure: &Failure) -> bool {
    let text = without_stack(failure);
    let names = |errors: &[&str]| errors.iter().any(|error| text.contains(error));
    let is_of_model = names(&MODEL_ERRORS) && has_status(text);
    CODES.contains(&failure.code.as_str())
        || match failure.class {
            FailureClass::Transient => is_of_model || names(&REFUSALS),
            FailureClass::Permanent => is_of_model,
            FailureClass::Limit => false,
        }
}

/// Whether a refusal says that the request exceeds the model's context.
pub(super) fn is_overflow(failure: &Failure) -> bool {
    let text = format!("{} {}", failure.code, without_stack(failure)).to_lowercase();
    OVERFLOWS.iter().any(|phrase| text.contains(phrase))
}

fn has_status(text: &str) -> bool {
    let text = text.to_lowercase();
    let words = || text.split(|char: char| !char.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    words()
        .zip(words().skip(1))
        .any(|(before, word)| STATUSES.contains(&word) && LABELS.iter().any(|label| before.ends_with(label)))
}

#[cfg(test)]
mod tests {
    use FailureClass::{Permanent, Transient};

    use super::*;

    #[test]
    fn refusals_are_told_from_outages_and_bugs() {
        for (class, message, expected) in [
            (Transient, "BadRequestError: Error code: 400 - {'error': {}}", true),
            (Permanent, "no\n\nDetails:\nCaused by BadRequestError: Error code: 400", true),
            (Transient, "ModelHTTPError: status_code: 413, model_name: m", true),
            (Transient, "ClientError: 400 INVALID_ARGUMENT.", true),
            (Transient, "Error: 400 Invalid image.\nCaused by: BadRequestError with status 400", true),
            (Transient, "HTTPError: HTTP Error 400: no such account", false),
            (Transient, "An error occurred (ValidationException) when calling the PutItem operation", false),
            (Transient, "AI_APICallError: Invalid image.\nCaused by: APICallError with status 400", true),
            (Transient, "An error occurred (ValidationException) when calling the Converse operation", true),
            (Transient, "AI_APICallError: Overloaded\nCaused by: APICallError with status 529", false),
            (Transient, "RateLimitError: Error code: 429 - limit 400", false),
            (Transient, "KeyError: 'a'\n\nDetails:\nTraceback of KeyError:\n  check(status == 400)", false),
            (Permanent, "the bank has answered with status 400", false),
        ] {
            assert_eq!(is_refusal(&Failure::new(class, "exception", message)), expected, "{message}");
        }
        assert!(is_refusal(&Failure::new(Permanent, "model_refused", "no")));
    }
}
