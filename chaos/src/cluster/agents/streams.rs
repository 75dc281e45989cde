//! The joined stream of a session equals its committed answers.

use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};
use reqwest::Method;
use serde_json::Value;
use testkit::ServerEvents;

use super::client::{Client, RETRY_PAUSE};

/// Number of items after which the client resumes at another node, in the middle of an answer.
const ITEMS_PER_CONNECTION: usize = 7;

/// What a client has received of a stream.
#[derive(Default)]
pub(super) struct Transcript {
    items: Vec<Value>,
    last_id: String,
}

impl Transcript {
    /// Reads the stream to its end. It may be canceled, and called again.
    pub(super) async fn follow(&mut self, client: &Client, id: &str) {
        while !self.has_ended() {
            // Faults break connections. The caller limits how long that may go on.
            if !self.read(client, id).await.unwrap_or(false) {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// Reads from one connection. Returns whether the client has ended it.
    async fn read(&mut self, client: &Client, id: &str) -> anyhow::Result<bool> {
        let request = client.request(Method::GET, &format!("/v1/sessions/{id}/stream"))?;
        let mut events = ServerEvents::resume(request, &self.last_id).await?;
        for _ in 0..ITEMS_PER_CONNECTION {
            let Some((id, item)) = events.read().await? else { return Ok(false) };
            self.last_id = id;
            self.items.push(item);
            if self.has_ended() {
                break;
            }
        }
        Ok(true)
    }

    fn has_ended(&self) -> bool {
        self.items.last().is_some_and(|item| item["type"] == "ended")
    }

    /// The number of items of a type.
    pub(super) fn count(&self, kind: &str) -> usize {
        self.items.iter().filter(|item| item["type"] == kind).count()
    }

    /// Compares the stream with the events of its session.
    pub(super) fn check(&self, events: &[Value]) -> anyhow::Result<()> {
        let is_answer =
            |event: &&Value| event["type"] == "step_completed" && !event["data"]["report"].is_null();
        let answer =
            |event: &Value| Some((event["seq"].as_u64()?, event["data"]["output"].as_str()?.to_owned()));
        let committed: BTreeMap<u64, String> = events.iter().filter(is_answer).filter_map(answer).collect();
        ensure!(!committed.is_empty(), "the session has no answer");
        let joined = self.join()?;
        ensure!(joined == committed, "the stream has the answers {joined:?}, but the log has {committed:?}");
        Ok(())
    }

    /// The answers that a client ends up with, by the number of their event.
    fn join(&self) -> anyhow::Result<BTreeMap<u64, String>> {
        let (mut open, mut answers) = (BTreeMap::<&str, String>::new(), BTreeMap::new());
        for item in &self.items {
            match (item["type"].as_str(), item["step"].as_str()) {
                (Some("delta"), Some(step)) if item["kind"] == "text" => {
                    let text = open.entry(step).or_default();
                    ensure!(item["offset"] == text.len(), "the stream has {item} after {text:?}");
                    text.push_str(item["text"].as_str().context("a delta has no text")?);
                }
                (Some("reset"), Some(step)) => {
                    open.remove(step);
                }
                (Some("reset"), None) => {
                    open.clear();
                    answers.clear();
                }
                (Some("committed"), Some(step)) => {
                    let seq = item["seq"].as_u64().context("a commit has no event")?;
                    let earlier = answers.insert(seq, open.remove(step).unwrap_or_default());
                    ensure!(earlier.is_none(), "the stream has the answer of event {seq} twice");
                }
                _ => {}
            }
        }
        ensure!(open.is_empty(), "the stream has neither committed nor reset {open:?}");
        Ok(answers)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn delta(offset: u64, text: &str) -> Value {
        json!({"type": "delta", "step": "a", "kind": "text", "offset": offset, "text": text})
    }

    #[test]
    fn a_stream_that_differs_from_the_committed_answer_is_caught() {
        let events = [json!({"seq": 3, "type": "step_completed", "data": {"output": "né b", "report": {}}})];
        let (first, second, lost) = (delta(0, "né"), delta(3, " b"), delta(0, "old"));
        let (reset, takeover) = (json!({"type": "reset", "step": "a"}), json!({"type": "reset"}));
        let commit = json!({"type": "committed", "step": "a", "seq": 3});
        let check = |items: &[&Value]| {
            let items = items.iter().copied().cloned().collect();
            Transcript { items, last_id: String::new() }.check(&events)
        };
        check(&[&lost, &reset, &first, &second, &commit]).unwrap();
        check(&[&lost, &commit, &takeover, &first, &second, &commit]).unwrap();
        for (items, violation) in [
            (vec![&lost, &first, &second, &commit], "after \"old\""),
            (vec![&first, &second, &second, &commit], "after \"né b\""),
            (vec![&lost, &second, &commit], "but the log has"),
            (vec![&first, &commit], "but the log has"),
            (vec![], "but the log has"),
            (vec![&first, &second, &commit, &first, &second, &commit], "twice"),
            (vec![&first, &second, &commit, &lost], "neither committed nor reset"),
        ] {
            let error = check(&items).unwrap_err().to_string();
            assert!(error.contains(violation), "{error}");
        }
    }
}
