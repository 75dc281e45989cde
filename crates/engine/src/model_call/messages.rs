//! The earlier messages of an agent and its files, from the values of their expressions.

use machine::{Failure, FailureClass};
use providers::{Content, InvalidMessage, Message, parse_files, parse_messages};
use serde_json::Value;
use workflow::Agent;

use super::transcript::Transcript;
use crate::{job::Job, texts};

/// The failure code of messages and files that have none of the known shapes.
const INVALID_MESSAGES: &str = "invalid_messages";

/// What a model is given besides the texts of the agent's templates.
#[derive(Default)]
pub(super) struct Given {
    pub(super) messages: Vec<Message>,
    pub(super) files: Vec<Content>,
    /// The JSON of the files, if a conversation keeps them.
    pub(super) files_json: Option<String>,
    /// The transcript of the attempt, which has both now.
    pub(super) transcript: Option<Transcript>,
}

/// Evaluates `messages` and `files`; `None` if they are no longer needed.
pub(super) async fn given(
    job: &Job,
    agent: &Agent,
    mut transcript: Option<Transcript>,
) -> Result<Option<Given>, Failure> {
    if agent.messages.is_none() && agent.files.is_none() {
        return Ok(Some(Given { transcript, ..Given::default() }));
    }
    let Some(messages) = value_or_null(job, agent.messages.as_deref()).await? else { return Ok(None) };
    let Some(files) = value_or_null(job, agent.files.as_deref()).await? else { return Ok(None) };
    let is_kept = agent.conversation.is_some();
    // Every byte of a file is checked and hashed.
    let parsing = tokio::task::spawn_blocking(move || -> Result<Given, InvalidMessage> {
        if let Some(transcript) = &mut transcript {
            transcript.add_given(&messages, &files);
        }
        let files_json = is_kept.then(|| files.to_string());
        Ok(Given { messages: parse_messages(messages)?, files: parse_files(files)?, files_json, transcript })
    });
    match parsing.await {
        Ok(given) => given.map(Some).map_err(|error| invalid(error.to_string())),
        Err(error) => Err(Failure::new(FailureClass::Transient, INVALID_MESSAGES, error.to_string())),
    }
}

async fn value_or_null(job: &Job, expression: Option<&str>) -> Result<Option<Value>, Failure> {
    let Some(expression) = expression else { return Ok(Some(Value::Null)) };
    texts::parsed(job, expression, INVALID_MESSAGES).await
}

/// The failure of an agent whose model would have nothing to answer.
pub(super) fn nothing_to_answer() -> Failure {
    invalid("messages: expected the user's message last, or a `prompt` that is not empty".to_owned())
}

fn invalid(message: String) -> Failure {
    Failure::new(FailureClass::Permanent, INVALID_MESSAGES, message)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::*;
    use crate::fixture::Fixture;

    #[tokio::test(flavor = "multi_thread")]
    async fn messages_that_would_take_too_much_memory_are_refused() {
        let fixture = Fixture::start().await;
        let work = fixture.start_with_input(1, format!("[{}0]", "[[[[0]]]],".repeat(20_000))).await;
        let job = Job::new(Arc::clone(&fixture.context), work);
        let agent: Agent =
            serde_json::from_value(json!({"role": "r", "prompt": "", "messages": "input"})).unwrap();
        let Err(failure) = Box::pin(given(&job, &agent, None)).await else { panic!("they are accepted") };
        assert!(
            failure.code == INVALID_MESSAGES && failure.message.contains("bytes of memory"),
            "{failure:?}"
        );
        fixture.stop().await;
    }
}
