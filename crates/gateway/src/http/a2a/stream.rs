//! A task as a stream: the task, its changes, and the text of its answer while that is written.

use std::{future::ready, time::Duration};

use api::stream::StreamItem;
use axum::response::Response;
use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{
    error::{Fault, Result},
    task::{State, Status, artifact},
    watch::Watch,
};
use crate::http::attended::event_stream;

/// How often a stream repeats a status that has not changed.
const REPEAT_INTERVAL: Duration = Duration::from_secs(3_600);

/// When a stream ends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Until {
    End,
    /// Also when the task needs input, because its client then has to send a message.
    Interruption,
}

enum Change {
    /// With the parts of the output.
    Status(Status, Vec<Value>),
    Written(Box<StreamItem>),
    Failed(Fault),
}

/// `first` is the status that the stream begins with.
pub(super) async fn respond(watch: Watch, first: &Status, until: Until) -> Result<Response> {
    let (exchange, (_, definition)) = (&watch.exchange, watch.session.read()?);
    let (gateway, tenant) = (&exchange.gateway, exchange.caller.tenant.clone());
    let mut written: BoxStream<'static, Change> = stream::empty().boxed();
    // Without these items, the text comes at the end.
    if let Some(writer) = gateway.workflows.text_writer(&definition)
        && let Ok(items) = gateway.sessions.streams.stream(tenant, first.id, None).await
    {
        let of_writer = move |item: &StreamItem| item.step.as_ref().is_none_or(|step| *step == writer);
        let change = move |item: api::Result<StreamItem>| ready(item.ok().filter(&of_writer).map(Box::new));
        written = items.items().filter_map(change).map(Change::Written).boxed();
    }
    let head = exchange.success(json!({"task": first.task()}));
    let events = Events {
        envelope: exchange.success(Value::Null),
        ids: json!({"taskId": first.id.to_string(), "contextId": first.context}),
        until,
        sent: None,
        is_over: false,
    };
    let changes = stream::select(statuses(watch), written);
    let rest = stream::unfold((changes, events), |(mut changes, mut events)| async move {
        if events.is_over {
            return None;
        }
        let messages = events.messages(changes.next().await?);
        Some((stream::iter(messages), (changes, events)))
    });
    Ok(event_stream(stream::iter([head]).chain(rest.flatten()).map(|message| message.to_string())))
}

fn statuses(watch: Watch) -> BoxStream<'static, Change> {
    let changes = stream::unfold(Box::new(watch), |mut watch| async move {
        let change = match next(&mut watch).await {
            Ok(change) => change,
            Err(error) => Change::Failed(error.into()),
        };
        Some((change, watch))
    });
    changes.boxed()
}

async fn next(watch: &mut Watch) -> api::Result<Change> {
    let status = watch.next(Instant::now() + REPEAT_INTERVAL).await?;
    let output = watch.output(&status).await?;
    Ok(Change::Status(status, output))
}

/// Turns changes into the messages of one stream.
struct Events {
    /// A response that lacks its result.
    envelope: Value,
    /// The ids of the task and its context.
    ids: Value,
    until: Until,
    /// The text of the artifact that the client has, unless the next chunk replaces that.
    sent: Option<String>,
    is_over: bool,
}

impl Events {
    fn messages(&mut self, change: Change) -> Vec<Value> {
        let mut results = Vec::new();
        match change {
            Change::Failed(fault) => {
                self.is_over = true;
                return vec![fault.message(&self.envelope["id"])];
            }
            Change::Written(item) => results.extend(self.chunk(&item)),
            Change::Status(status, output) => {
                let is_interrupted =
                    status.state == State::InputRequired && self.until == Until::Interruption;
                self.is_over = status.state.is_terminal() || is_interrupted;
                results.extend((!output.is_empty()).then(|| self.last_chunk(output)));
                results.push(status.update());
            }
        }
        let message = |result| {
            let mut message = self.envelope.clone();
            message["result"] = result;
            message
        };
        results.into_iter().map(message).collect()
    }

    fn chunk(&mut self, item: &StreamItem) -> Option<Value> {
        match (&*item.r#type, item.kind.as_deref(), &item.text) {
            ("delta", Some("text"), Some(text)) => {
                let update = self.update(vec![json!({"text": text})], (self.sent.is_some(), false));
                self.sent.get_or_insert_default().push_str(text);
                return Some(update);
            }
            ("reset", None | Some("text"), _) => self.sent = None,
            // What a model writes before it calls tools is not the answer.
            ("committed", ..) if item.turn.is_some() => self.sent = None,
            _ => {}
        }
        None
    }

    /// What the client lacks of the output, or else all of it, in place of what it has.
    fn last_chunk(&self, output: Vec<Value>) -> Value {
        let text = output.first().and_then(|part| part["text"].as_str());
        match text.zip(self.sent.as_deref()).and_then(|(text, sent)| text.strip_prefix(sent)) {
            Some(rest) => self.update(vec![json!({"text": rest})], (true, true)),
            None => self.update(output, (false, true)),
        }
    }

    fn update(&self, parts: Vec<Value>, (appends, is_last): (bool, bool)) -> Value {
        let mut result = json!({"artifactUpdate": self.ids});
        let update = &mut result["artifactUpdate"];
        (update["append"], update["lastChunk"]) = (appends.into(), is_last.into());
        update["artifact"] = artifact(parts);
        result
    }
}
