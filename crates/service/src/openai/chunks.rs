//! A chat completion as chunks. They come from the stream of the session, which can take text back. Chunks cannot, so a
//! new attempt may only continue what has been sent.

use std::pin::Pin;

use api::{ApiError, error, openai::Error, stream::StreamItem};
use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};
use machine::SessionRow;
use serde_json::{Value, json};

use super::{Chat, Result};

type Items = Pin<Box<dyn Stream<Item = api::Result<StreamItem>> + Send>>;

struct Chunks {
    chat: Chat,
    /// Without them, the rest of the text comes at the end.
    items: Option<Items>,
    text: SentText,
    has_role: bool,
}

impl Chat {
    /// The chunks of the answer. An error is the last item, and nothing comes before the first token.
    pub async fn chunks(self) -> impl Stream<Item = Result<Value>> + Send + use<> {
        let (session, mut items) = (&self.call.session, None);
        let (streams, tenant, id) =
            (std::sync::Arc::clone(&self.call.openai.streams), session.tenant.clone(), session.id);
        if self.writer.is_some() {
            items = streams.stream(tenant, id, None).await.ok().map(|stream| stream.items().boxed());
        }
        let chunks = Chunks { chat: self, items, text: SentText::default(), has_role: false };
        let batches = stream::try_unfold(Some(Box::new(chunks)), |chunks| async move {
            let Some(mut chunks) = chunks else { return Ok::<_, Error>(None) };
            let (batch, is_last) = chunks.next_batch().await?;
            Ok(Some((stream::iter(batch).map(Ok::<_, Error>), (!is_last).then_some(chunks))))
        });
        batches.try_flatten()
    }
}

impl Chunks {
    /// The next chunks, and whether they are the last.
    async fn next_batch(&mut self) -> Result<(Vec<Value>, bool)> {
        loop {
            let items = &mut self.items;
            let item = tokio::select! {
                row = self.chat.call.completed() => return Ok((self.last_batch(&*row?)?, true)),
                item = async { items.as_mut()?.next().await?.ok() }, if items.is_some() => item,
            };
            let Some(item) = item.filter(|item| item.reason.as_deref() != Some("revised")) else {
                self.items = None;
                continue;
            };
            let is_writer = item.step.is_none() || item.step == self.chat.writer;
            match (&*item.r#type, item.kind.as_deref(), item.text) {
                ("delta", Some("text"), Some(text)) if is_writer => {
                    let new = self.text.push(&text).ok_or_else(interrupted)?;
                    if !new.is_empty() {
                        return Ok((vec![self.chunk(json!({"content": new}), &Value::Null)], false));
                    }
                }
                ("reset", None | Some("text"), _) if is_writer => self.text.written = 0,
                _ => {}
            }
        }
    }

    fn last_batch(&mut self, row: &SessionRow) -> Result<Vec<Value>> {
        let (mut message, finish_reason) = self.chat.message()?;
        let mut batch = Vec::new();
        let rest = self.text.rest(message["content"].as_str().unwrap_or_default()).ok_or_else(interrupted)?;
        if !rest.is_empty() {
            batch.push(self.chunk(json!({"content": rest}), &Value::Null));
        }
        for (index, call) in message["tool_calls"].as_array_mut().into_iter().flatten().enumerate() {
            call["index"] = index.into();
            batch.push(self.chunk(json!({"tool_calls": [call]}), &Value::Null));
        }
        let mut last = self.chunk(json!({}), &finish_reason);
        // LangChain keeps this of a stream, and not its id. A worker names the session, so that the call counts once.
        last["system_fingerprint"] = self.chat.id().to_string().into();
        if self.chat.has_usage_chunk {
            batch.push(std::mem::replace(&mut last, self.chat.envelope(OBJECT, Vec::new())));
        }
        batch.push(self.chat.with_usage(last, row)?);
        Ok(batch)
    }

    fn chunk(&mut self, mut delta: Value, finish_reason: &Value) -> Value {
        // Only once, because clients join the strings of all chunks.
        if !std::mem::replace(&mut self.has_role, true) {
            delta["role"] = "assistant".into();
        }
        self.chat.envelope(OBJECT, vec![json!({"index": 0, "delta": delta, "finish_reason": finish_reason})])
    }
}

const OBJECT: &str = "chat.completion.chunk";

fn interrupted() -> Error {
    let detail = "the answer was interrupted, and the attempt that replaced it has written another text";
    Error { code: Some("stream_interrupted".to_owned()), ..ApiError::new(error::CALL_FAILED, detail).into() }
}

/// The text that the client has.
#[derive(Debug, Default)]
struct SentText {
    sent: String,
    /// How much of it the current attempt has written.
    written: usize,
}

impl SentText {
    /// Takes the next text of the current attempt. Returns what is new in it; `None` if it contradicts what was sent.
    fn push<'a>(&mut self, text: &'a str) -> Option<&'a str> {
        let ahead = self.sent.get(self.written..)?;
        let new = if ahead.starts_with(text) { "" } else { text.strip_prefix(ahead)? };
        self.sent.push_str(new);
        self.written += text.len();
        Some(new)
    }

    /// What the client lacks of the committed answer. The agent of a workflow leaves out the reasoning that a model
    /// writes before its answer, so the client may have more.
    fn rest<'a>(&self, answer: &'a str) -> Option<&'a str> {
        answer
            .strip_prefix(&self.sent)
            .or_else(|| (!answer.is_empty() && self.sent.ends_with(answer)).then_some(""))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_attempt_may_only_continue_what_was_sent() {
        let mut text = SentText::default();
        assert_eq!([text.push("Grü"), text.push("ße, ")], [Some("Grü"), Some("ße, ")]);
        text.written = 0;
        assert_eq!([text.push("Grüß"), text.push("e, Welt")], [Some(""), Some("Welt")]);
        assert_eq!([text.rest("Grüße, Welt!"), text.rest("Grüße"), text.rest("")], [Some("!"), None, None]);
        text.written = 0;
        assert_eq!([text.push("Gr"), text.push("ö")], [Some(""), None]);
    }
}
