//! Checks what a model has written. A wrong form is a transient failure, so the call is retried with the reason.

use machine::{Failure, FailureClass, limits};
use providers::{MALFORMED_OUTPUT, ToolCall, Turn};
use serde_json::Value;
use workflow::{Agent, Format};

use crate::job::Job;

/// The tool of each call, by its index. No call runs unless all of them are valid.
pub(super) async fn check_tool_calls(
    job: &Job,
    agent: &Agent,
    turn: &Turn,
    calls_before: usize,
) -> Result<Vec<u16>, Failure> {
    let (count, max) = (turn.calls.len(), limits::CALLS_MAX);
    if count == 0 || count > max {
        return Err(malformed(format!("the answer has {count} tool calls; expected 1 to {max}")));
    }
    if let Some(max) = agent.calls_max.filter(|max| calls_before + count > *max as usize) {
        let message = format!("the model did not finish within its limit of {max} tool calls");
        return Err(Failure::new(FailureClass::Permanent, "calls_exhausted", message));
    }
    let mut calls = Vec::with_capacity(turn.calls.len());
    for call in &turn.calls {
        let Some(index) = agent.tools.iter().position(|tool| tool.name == call.tool) else {
            let known: Vec<&str> = agent.tools.iter().map(|tool| tool.name.as_str()).collect();
            return Err(malformed(format!("unknown tool `{}`; available: {}", call.tool, known.join(", "))));
        };
        let tool = &agent.tools[index];
        match check_arguments(job, call, &tool.arguments).await {
            // The schema is at fault, and only its MCP server can mend it. That checks the arguments anyway.
            Err(failure) if tool.listing.is_some() && failure.class == FailureClass::Permanent => {}
            checked => checked?,
        }
        calls.push(u16::try_from(index).unwrap_or(u16::MAX));
    }
    Ok(calls)
}

/// Checks that the arguments of a call are JSON, and satisfy the schema of its tool.
pub(super) async fn check_arguments(job: &Job, call: &ToolCall, schema: &Value) -> Result<(), Failure> {
    let invalid = |reason: &str| format!("invalid arguments for `{}`: {reason}", call.tool);
    let arguments = workflow::json::parse(call.arguments.as_bytes())
        .map_err(|error| malformed(invalid(&format!("not valid JSON: {error}"))))?;
    let checked = job.evaluation().schema(schema, &arguments).await;
    checked.map_err(|failure| Failure { message: invalid(&failure.message), ..failure })
}

/// The value that a text answer stands for in a format.
pub(crate) fn output(format: &Format, text: &str) -> Result<Value, Failure> {
    match format {
        Format::Text => Ok(Value::String(text.to_owned())),
        Format::Code => Ok(Value::String(without_fence(text).to_owned())),
        Format::Json | Format::Schema(_) | Format::Message | Format::Vectors => parse(text),
    }
}

/// Parses an answer that has to be JSON.
pub(super) fn parse(text: &str) -> Result<Value, Failure> {
    workflow::json::parse(without_fence(text).as_bytes())
        .map_err(|error| malformed(format!("not valid JSON: {error}")))
}

/// The content of a Markdown code fence that encloses the whole text; otherwise the text itself.
fn without_fence(text: &str) -> &str {
    let trimmed = text.trim();
    let inside = trimmed
        .strip_prefix("```")
        .and_then(|rest| rest.strip_suffix("```"))
        .and_then(|rest| rest.split_once('\n'))
        .map(|(_language, inside)| inside);
    match inside {
        Some(inside) if !inside.contains("\n```") => inside,
        _ => text,
    }
}

fn malformed(reason: String) -> Failure {
    Failure::new(FailureClass::Transient, MALFORMED_OUTPUT, reason)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_fences_around_the_whole_text_are_removed() {
        assert_eq!(without_fence("```rust\nfn main() {}\n```"), "fn main() {}\n");
        assert_eq!(without_fence("  ```\nx\n```\n"), "x\n");
        assert_eq!(without_fence("see ```x```"), "see ```x```");
        let two = "```\na\n```\ntext\n```\nb\n```";
        assert_eq!(without_fence(two), two);
    }

    #[test]
    fn malformed_answers_are_transient_failures_with_a_reason() {
        let schema = Format::Schema(json!({"type": "object", "required": ["files"]}));
        for text in ["I am sorry", "[1"] {
            let failure = output(&schema, text).unwrap_err();
            assert_eq!((failure.class, failure.code.as_str()), (FailureClass::Transient, "malformed_output"));
            assert!(failure.message.contains("not valid JSON"), "{}", failure.message);
        }
        assert_eq!(output(&schema, "```json\n{\"files\": []}\n```").unwrap(), json!({"files": []}));
        assert_eq!(output(&Format::Text, "x").unwrap(), json!("x"));
    }
}
