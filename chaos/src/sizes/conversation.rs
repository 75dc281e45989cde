//! The session under test, with its model and its tool. The model checks every byte of every request, and answers only
//! as far as the run lets it, so that each fault hits a session that is running.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use anyhow::{Context as _, bail, ensure};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use sdk::worker::{Failure, Options, Task};
use serde_json::{Value, json};
use testkit::{Piece, wait_until};
use tokio::sync::watch;

use crate::{api::Api, noise};

/// Size of each result of the tool.
pub(super) const RESULT_BYTES: usize = 20_000;
/// Timeout of one turn, with a takeover in it.
const TURN_TIMEOUT: Duration = Duration::from_secs(120);
const ANSWER: &str = "I have read all pages.";
const QUEUE: &str = "pages";

pub(super) struct Conversation {
    /// The PDF, as a file object.
    document: Value,
    /// The result of each turn.
    results: Vec<String>,
    /// The model answers requests with fewer results than this.
    allowed: watch::Sender<usize>,
    /// The largest number of results in a request so far.
    reached: AtomicUsize,
    violation: OnceLock<String>,
}

impl Conversation {
    pub(super) fn new(seed: u64, pdf: &[u8], turns: usize) -> Self {
        Self {
            document: json!({"media_type": "application/pdf", "base64": STANDARD.encode(pdf), "name": "a.pdf"}),
            results: (0..turns).map(|turn| noise::text(seed, turn, RESULT_BYTES)).collect(),
            allowed: watch::Sender::new(0),
            reached: AtomicUsize::new(0),
            violation: OnceLock::new(),
        }
    }

    /// The body of the request that starts the session. The answer is one more turn.
    pub(super) fn start_request(&self) -> Value {
        let arguments =
            json!({"type": "object", "required": ["page"], "properties": {"page": {"type": "integer"}}});
        let tool = json!({"name": "page", "description": "Returns a page.", "arguments": arguments,
            "task": {"queue": QUEUE}});
        let agent = json!({"role": "reader", "prompt": "Read it.", "files": "input.document",
            "turns": self.results.len() + 1, "tools": [tool]});
        let workflow = json!({
            "name": "reader",
            "retry": {"max_attempts": 20, "backoff": "constant", "delay": "50ms"},
            "steps": [{"id": "read", "agent": agent}, {"id": "document", "value": "input.document"}],
        });
        json!({"workflow": workflow, "input": {"document": self.document}})
    }

    /// Runs the worker of the tool.
    pub(super) async fn work(self: Arc<Self>, name: &str, endpoints: Vec<String>) {
        let (name, queues) = (name.to_owned(), vec![QUEUE.to_owned()]);
        let options = Options { endpoints, name, queues, capacity: 4, ca: None, token: None };
        let conversation = Arc::clone(&self);
        let handler = move |task: Task| {
            let page = task.input["page"].as_u64().and_then(|page| usize::try_from(page).ok());
            let result = page.and_then(|page| conversation.results.get(page));
            std::future::ready(Ok::<_, Failure>(json!(result)))
        };
        let ended = sdk::worker::run(options, handler, std::future::pending()).await;
        self.violation.get_or_init(|| format!("a worker gave up: {ended:?}"));
    }

    /// The script of the model.
    pub(super) fn answer(&self, request: &Value) -> BoxStream<'static, Piece> {
        let turn = match self.check_request(request) {
            Ok(turn) => turn,
            Err(error) => {
                self.violation.get_or_init(|| format!("{error:#}"));
                return stream::empty().boxed();
            }
        };
        self.reached.fetch_max(turn, Ordering::SeqCst);
        let pieces = if turn < self.results.len() {
            vec![Piece::Call { number: turn, tool: "page", arguments: json!({"page": turn}) }]
        } else {
            vec![Piece::Text(ANSWER.to_owned()), Piece::End]
        };
        let mut allowed = self.allowed.subscribe();
        let answer = async move {
            // Fails if the run is over.
            drop(allowed.wait_for(|allowed| turn < *allowed).await);
            stream::iter(pieces)
        };
        stream::once(answer).flatten().boxed()
    }

    /// Returns the number of results in a request.
    fn check_request(&self, request: &Value) -> anyhow::Result<usize> {
        let messages = request["messages"].as_array().context("the model got no messages")?;
        let parts = messages.iter().filter_map(|message| message["content"].as_array()).flatten();
        let files: Vec<Option<&str>> = parts
            .filter_map(|part| part["file"]["file_data"].as_str())
            .map(|url| url.strip_prefix("data:application/pdf;base64,"))
            .collect();
        ensure!(files == [self.document["base64"].as_str()], "the model did not get the PDF as it was sent");
        let results = messages.iter().filter(|message| message["role"] == "tool");
        self.check_results(results.map(|message| &message["content"])).context("a request to the model")
    }

    /// Checks that these are the first results, and returns their number.
    fn check_results<'a>(&self, results: impl Iterator<Item = &'a Value>) -> anyhow::Result<usize> {
        let mut turn = 0;
        for result in results {
            let is_same = self.results.get(turn).is_some_and(|sent| result.as_str() == Some(sent.as_str()));
            ensure!(is_same, "result {turn} is not what the tool returned: {:.200}", result.to_string());
            turn += 1;
        }
        Ok(turn)
    }

    /// Lets the model go on until it has been sent this many results.
    pub(super) fn allow(&self, turns: usize) {
        self.allowed.send_replace(turns);
    }

    /// Waits until the model has been sent this many results.
    pub(super) async fn until_turn(&self, last: usize) -> anyhow::Result<()> {
        for turn in 1..=last {
            let is_over = || self.reached.load(Ordering::SeqCst) >= turn || self.violation.get().is_some();
            wait_until(&format!("turn {turn}"), TURN_TIMEOUT, async || is_over().then_some(())).await?;
            if let Some(violation) = self.violation.get() {
                bail!("{violation}");
            }
        }
        Ok(())
    }

    /// Checks that a node has the PDF as the input of a session.
    pub(super) async fn check_input(&self, api: &Api, id: &str) -> anyhow::Result<()> {
        let input = api.get(&format!("/v1/sessions/{id}/events/0/value")).await?;
        ensure!(input["document"] == self.document, "the input is not the PDF that was sent");
        Ok(())
    }

    /// Checks that a node has the completed session, byte for byte.
    pub(super) async fn check_session(&self, api: &Api, id: &str) -> anyhow::Result<()> {
        self.check_input(api, id).await?;
        let output = api.get(&format!("/v1/sessions/{id}/output")).await?;
        ensure!(output == self.document, "the output is not the PDF that was sent");
        let events = api.events(id).await?;
        let completed = events.iter().filter(|event| event["type"] == "step_completed");
        let outputs = completed.map(|event| &event["data"]["output"]);
        let texts: Vec<&Value> = outputs.filter(|output| output.is_string()).collect();
        let (answer, results) = texts.split_last().context("the session has no answer")?;
        let turns = self.check_results(results.iter().copied())?;
        ensure!(turns == self.results.len(), "the session has {turns} of {} results", self.results.len());
        ensure!(answer.as_str() == Some(ANSWER), "the answer is not what the model wrote");
        let audit = api.get(&format!("/v1/sessions/{id}/audit")).await?;
        ensure!(audit["intact"] == true, "broken hash chain: {audit}");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_model_notices_a_changed_pdf_and_a_missing_or_doubled_result() {
        let conversation = Conversation::new(1, b"%PDF-1", 3);
        let check = |base64: &str, turns: &[usize]| {
            let file = json!({"file": {"file_data": format!("data:application/pdf;base64,{base64}")}});
            let mut messages = vec![json!({"role": "user", "content": [file]})];
            let result = |turn: &usize| json!({"role": "tool", "content": conversation.results[*turn]});
            messages.extend(turns.iter().map(result));
            conversation.check_request(&json!({"messages": messages})).ok()
        };
        assert_eq!(check("JVBERi0x", &[0, 1]), Some(2));
        assert_eq!([check("JVBERi0y", &[0]), check("JVBERi0x", &[1]), check("JVBERi0x", &[0, 0])], [None; 3]);
    }
}
