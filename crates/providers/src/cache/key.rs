//! What an answer is found by.

use ids::Digest;
use offload::offload;
use sha2::{Digest as _, Sha256};

use crate::{Content, Request, ToolResult, Turn};

/// Digest of everything that an answer depends on. `endpoint` is where the provider is: nodes may know different ones
/// by the same name.
///
/// The request's correction and idempotency key are left out: an answer that was corrected is an answer to the same
/// question.
pub(crate) fn key(scope: &str, endpoint: &str, request: &Request) -> Digest {
    offload(request.text_bytes(), || digest(scope, endpoint, request))
}

fn digest(scope: &str, endpoint: &str, request: &Request) -> Digest {
    let Request {
        provider, model, system, prompt, tools, turns, schema, json, max_tokens, temperature, ..
    } = request;
    let mut hash = Hash(Sha256::new());
    for text in [scope, endpoint, provider, model, system, prompt] {
        hash.text(text);
    }
    hash.number(tools.len() as u64);
    for tool in tools {
        hash.text(&tool.name);
        hash.text(&tool.description);
        hash.text(&tool.arguments.to_string());
    }
    hash.number(turns.len() as u64);
    for turn in turns {
        hash.turn(turn);
    }
    hash.text(&schema.as_ref().map(ToString::to_string).unwrap_or_default());
    hash.number(u64::from(*json) | u64::from(schema.is_some()) << 1 | u64::from(temperature.is_some()) << 2);
    hash.number((*max_tokens).into());
    // Adding zero turns −0 into 0.
    hash.number(temperature.map_or(0, |temperature| (temperature + 0.0).to_bits()));
    // Requests without these keep the keys under which nodes of release 0.3 share their answers.
    if !request.messages.is_empty() || !request.files.is_empty() || request.effort.is_some() {
        hash.text(request.effort.map_or("", crate::Effort::name));
        hash.content(&request.files);
        for message in &request.messages {
            hash.number(message.role as u64);
            hash.content(&message.content);
        }
    }
    if let Some(relay) = &request.relay {
        hash.text(&serde_json::to_string(relay).unwrap_or_default());
        for turn in turns {
            hash.number(turn.later.len() as u64);
            for message in &turn.later {
                hash.number(message.role as u64);
                hash.content(&message.content);
            }
        }
    }
    Digest(hash.0.finalize().into())
}

/// A turn without its results.
pub(super) fn json(turn: &Turn) -> String {
    serde_json::to_string(turn).unwrap_or_default()
}

/// Hashes fields so that no two requests have the same bytes: every text comes after its length.
struct Hash(Sha256);

impl Hash {
    fn number(&mut self, number: u64) {
        self.0.update(number.to_be_bytes());
    }

    fn text(&mut self, text: &str) {
        self.number(text.len() as u64);
        self.0.update(text);
    }

    fn content(&mut self, content: &[Content]) {
        self.number(content.len() as u64);
        for part in content {
            match part {
                Content::Text(text) => {
                    self.text("");
                    self.text(text);
                }
                Content::File(file) => {
                    self.text(file.media_type());
                    self.text(file.name());
                    self.0.update(file.digest().0);
                }
            }
        }
    }

    fn turn(&mut self, turn: &Turn) {
        self.text(&json(turn));
        self.number(turn.results.len() as u64);
        for ToolResult { text, rest, failed } in &turn.results {
            self.text(text);
            // Results without files keep the keys under which nodes of release 0.4 share their answers.
            self.number(u64::from(*failed) | u64::from(!rest.is_empty()) << 1);
            if !rest.is_empty() {
                self.content(rest);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;
    use crate::{Effort, Message, Tool, ToolCall, parse_files, parse_messages};

    fn said(role: &str, text: &str) -> Vec<Message> {
        parse_messages(json!([{"role": role, "content": text}])).unwrap()
    }

    fn file(media_type: &str, name: &str, base64: &str) -> Vec<Content> {
        parse_files(json!({"media_type": media_type, "name": name, "base64": base64})).unwrap()
    }

    fn request() -> Request {
        let call =
            ToolCall { id: "1".into(), tool: "t".into(), arguments: "{}".into(), vendor_data: json!(null) };
        let result = ToolResult { text: "r".into(), ..ToolResult::default() };
        Request {
            provider: "p".into(),
            model: "m".into(),
            system: "s".into(),
            prompt: "q".into(),
            tools: vec![Tool { name: "t".into(), description: "d".into(), arguments: json!({}) }],
            turns: vec![Turn { calls: vec![call], results: vec![result], ..Turn::default() }.into()],
            temperature: Some(0.0),
            ..Request::default()
        }
    }

    #[test]
    fn every_field_that_influences_the_answer_changes_the_key() {
        let changes: [fn(&mut Request); 24] = [
            |request| request.effort = Some(Effort::Low),
            |request| request.messages = said("user", "a"),
            |request| request.messages = said("user", "b"),
            |request| request.messages = said("assistant", "a"),
            |request| request.files = file("image/png", "a", "QUJD"),
            |request| request.files = file("image/png", "a", "QUJE"),
            |request| request.files = file("image/png", "b", "QUJD"),
            |request| request.files = file("image/gif", "a", "QUJD"),
            |request| request.provider.push('x'),
            |request| request.model.push('x'),
            |request| request.system.push('x'),
            |request| request.prompt.push('x'),
            |request| request.tools[0].name.push('x'),
            |request| request.tools[0].description.push('x'),
            |request| request.tools[0].arguments = json!({"type": "object"}),
            |request| request.turns[0].to_mut().calls[0].arguments.push(' '),
            |request| request.turns[0].to_mut().results[0].text.push('x'),
            |request| request.turns[0].to_mut().results[0].failed = true,
            |request| request.turns[0].to_mut().results[0].rest = file("image/png", "a", "QUJD"),
            |request| request.turns[0].to_mut().results[0].rest = file("image/png", "a", "QUJE"),
            |request| request.schema = Some(json!({})),
            |request| request.json = true,
            |request| request.max_tokens = 1,
            |request| request.temperature = None,
        ];
        let mut keys = vec![key("s", "e", &request())];
        for change in changes {
            let mut changed = request();
            change(&mut changed);
            keys.push(key("s", "e", &changed));
        }
        keys.extend([key("t", "e", &request()), key("s", "f", &request())]);
        let count = keys.len();
        keys.sort_unstable();
        keys.dedup();
        assert_eq!(keys.len(), count);
        let same = Request {
            temperature: Some(-0.0),
            correction: "c".into(),
            idempotency_key: "i".into(),
            ..request()
        };
        assert_eq!(key("s", "e", &same), key("s", "e", &request()));
    }

    #[test]
    fn a_request_without_messages_and_files_has_the_key_of_release_0_3() {
        let key = key("s", "e", &Request { prompt: "q".into(), ..Request::default() });
        assert_eq!(key.to_string(), "7fbeccd85d340a3bdba626e3d18b23d7fc35013235e8e38a35ad3ed851f037ed");
    }

    proptest! {
        #[test]
        fn moving_text_between_fields_changes_the_key(text in "[ab]{2,6}", cuts in (0usize..6, 0usize..6)) {
            let split = |cut: usize| {
                let (system, prompt) = text.split_at(cut % text.len());
                Request { system: system.into(), prompt: prompt.into(), ..Request::default() }
            };
            let (one, two) = (split(cuts.0), split(cuts.1));
            let keys = [&one, &two].map(|request| key("", "", request));
            prop_assert_eq!(keys[0] == keys[1], one == two);
        }
    }
}
