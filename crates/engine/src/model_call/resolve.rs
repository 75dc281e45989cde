//! The last stage: turns a model's reply into the resolution of its step, and lets the cache keep a usable answer.

use bytes::Bytes;
use machine::{Call, Failure, Pause, Report, Resolution, limits};
use providers::{Answer, Completion, PendingEntry, REASONING_TOO_LONG, Turn};
use workflow::{Agent, Format};

use super::{
    ask::Reply,
    embedding,
    prepare::Chat,
    relay::{self, AnswerConstraints},
    validation,
};
use crate::{
    job::Job,
    outcome::{Plan, check_len, completed, failed, failed_with_pause, wait_ms},
    values::with_omissions,
};

/// The outcome of the attempt, with the report of what its calls have used.
pub(super) async fn resolve(job: &Job, agent: &Agent, reply: Reply) -> Plan {
    match reply {
        Reply::Chat(answer, chat) => resolve_chat(job, agent, &chat, answer).await,
        Reply::Relayed(answer, constraints) => resolve_relayed(job, &constraints, answer).await,
        Reply::Vectors(result, report) => {
            let resolution = match result {
                Ok(vectors) => completed(embedding::output(&vectors)).unwrap_or_else(failed),
                Err((failure, pause)) => failed_with_pause(failure, pause),
            };
            Plan::with_report(resolution, report)
        }
    }
}

async fn resolve_chat(job: &Job, agent: &Agent, chat: &Chat, answer: Answer) -> Plan {
    let Answer { result, retry_after, asked, mut report, pending } = answer;
    let resolution = match result {
        Ok(completion) => {
            let mut resolution = match &completion.tool_calls {
                Some(turn) => tool_calls(job, agent, turn, chat, &mut report).await,
                None => text(job, &agent.output, &completion.text).await,
            };
            if resolution.is_err() || chat.is_last_turn && completion.tool_calls.is_some() {
                report_unusable(job, &completion, &mut report);
            }
            if let Some(conversation) = &chat.conversation {
                resolution = resolution.map(|resolution| conversation.reply(resolution, &completion.text));
            }
            cache_if_usable(resolution, completion, pending)
        }
        Err(failure) => failed_with_pause(failure, Pause { wait_ms: wait_ms(retry_after), untried: !asked }),
    };
    Plan::Billed(resolution, Box::new(report))
}

async fn resolve_relayed(job: &Job, constraints: &AnswerConstraints, answer: Answer) -> Plan {
    let Answer { result, retry_after, mut report, pending, .. } = answer;
    let resolution = match result {
        Ok(completion) => {
            let resolution = relay::message(job, constraints, &completion).await;
            if resolution.is_err() {
                report_unusable(job, &completion, &mut report);
            }
            cache_if_usable(resolution, completion, pending)
        }
        // A client that waits would rather have the error than wait for a circuit to close.
        Err(failure) => failed_with_pause(failure, Pause { wait_ms: wait_ms(retry_after), untried: false }),
    };
    Plan::Billed(resolution, Box::new(report))
}

/// Completes the step with a text answer.
async fn text(job: &Job, format: &Format, text: &str) -> Result<Resolution, Failure> {
    let value = validation::output(format, text)?;
    if let Format::Schema(schema) = format {
        job.evaluation().schema(schema, &value).await?;
    }
    completed(value.to_string().into())
}

/// Lets the step run the tools that the model has called.
async fn tool_calls(
    job: &Job,
    agent: &Agent,
    turn: &Turn,
    chat: &Chat,
    report: &mut Report,
) -> Result<Resolution, Failure> {
    let calls = validation::check_tool_calls(job, agent, turn, chat.calls_before).await?;
    let mut adjustments = Vec::new();
    let omissions = chat.conversation.as_ref().and_then(|conversation| conversation.omissions.for_turn());
    let answer = with_omissions(stored(turn, &mut adjustments)?, omissions);
    if let Some(call) = answering_call(report) {
        call.adjustments.append(&mut adjustments);
    }
    Ok(Resolution::Called { answer, calls })
}

/// A turn as its event stores it: without its reasoning, if it would be too large with it.
fn stored(turn: &Turn, adjustments: &mut Vec<String>) -> Result<Bytes, Failure> {
    let json = |turn: &Turn| serde_json::to_vec(turn).map(Bytes::from).unwrap_or_default();
    let whole = json(turn);
    if whole.len() <= limits::VALUE_BYTES_MAX {
        return Ok(whole);
    }
    let without_reasoning = json(&turn.without_reasoning());
    check_len("the answer with tool calls", without_reasoning.len(), limits::VALUE_BYTES_MAX)?;
    if whole.len() <= limits::TURN_BYTES_MAX {
        return Ok(whole);
    }
    adjustments.push(REASONING_TOO_LONG.to_owned());
    Ok(without_reasoning)
}

/// Keeps an answer in the report, because the step cannot go on with it.
fn report_unusable(job: &Job, completion: &Completion, report: &mut Report) {
    if let Some(call) = answering_call(report) {
        let calls = completion.tool_calls.as_ref().map(Turn::as_written);
        call.answer =
            Some(job.context.services.router.kept_answer(calls.as_ref().unwrap_or(&completion.text)));
    }
}

/// The call that gave the answer. An answer from the cache has none.
fn answering_call(report: &mut Report) -> Option<&mut Call> {
    report.calls.last_mut().filter(|call| call.failure.is_none())
}

/// Identical requests get a cached answer too, so only one that has resolved its step is kept.
fn cache_if_usable(
    resolution: Result<Resolution, Failure>,
    completion: Completion,
    pending: Option<PendingEntry>,
) -> Resolution {
    if let (Ok(_), Some(pending)) = (&resolution, pending) {
        pending.keep(completion);
    }
    resolution.unwrap_or_else(failed)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn reasoning_that_does_not_fit_is_left_out_with_a_word() {
        let turn = |reasoning_bytes| {
            let vendor_data = json!({"reasoning_content": "x".repeat(reasoning_bytes)});
            Turn { text: "Let me see.".into(), vendor_data, ..Turn::default() }
        };
        let kept = |turn: &Turn| {
            let mut adjustments = Vec::new();
            let bytes = stored(turn, &mut adjustments).unwrap();
            (serde_json::from_slice::<Turn>(&bytes).unwrap(), adjustments.len())
        };
        let (long, too_long) = (turn(limits::VALUE_BYTES_MAX), turn(limits::TURN_BYTES_MAX));
        assert_eq!(kept(&long), (long.clone(), 0));
        assert_eq!(kept(&too_long), (too_long.without_reasoning(), 1));
    }
}
