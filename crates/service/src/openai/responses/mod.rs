//! OpenAI's Responses API. A request becomes a chat completion, and its answer or its chunks become a response. The id
//! of a response is that of its session, whose input has the whole conversation, so continuing one reads one session.

mod events;
mod messages;
mod output;
mod parameters;
mod stored;

use std::{collections::BTreeMap, sync::Arc};

use api::openai::Object;
use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use ids::{SessionId, TRACE_LABEL};
use machine::SessionStatus;
use offload::offload;
use serde_json::Value;
use workflow::Exposure;

pub use self::stored::Access;
use self::{events::Events, messages::Messages, output::Head, stored::Stored};
use super::{Chat, OpenAi, Result, USER_LABELS, call::Call, take};
use crate::attended::{Arrival, ENDPOINT_LABEL};

/// A response whose session has started.
#[derive(Debug)]
pub struct PendingResponse {
    chat: Chat,
    head: Head,
}

impl OpenAi {
    /// Checks a request for a response, and starts its session. `len` is the size of its text.
    pub async fn respond(
        self: &Arc<Self>,
        arrival: Arrival,
        (mut body, len): (Object, usize),
        access: Access,
    ) -> Result<PendingResponse> {
        let repeated = offload(len, || parameters::repeated(&body));
        let previous: Option<String> = take(&mut body, "previous_response_id", "a string")?;
        let mut messages = Messages::new(take(&mut body, "instructions", "a string")?);
        let mut items = parameters::take_input(&mut body)?;
        offload(len, || parameters::translate(&mut body))?;

        let mut stored = Stored::new(Arc::clone(self), arrival.tenant.clone(), access);
        if let Some(id) = previous {
            let (earlier, output) = Box::pin(stored.conversation(&id)).await?;
            messages.continue_from(earlier, output)?;
        }
        Box::pin(stored.replace_references(&mut items)).await?;
        let len = len + stored.bytes;
        let (origins, messages) = offload(len, || messages.finish(items))?;
        body.insert("messages".to_owned(), messages.into());

        let chat = Box::pin(self.chat(arrival, (body, BTreeMap::new()), len)).await;
        let chat = chat.map_err(|error| parameters::renamed(error, &origins))?;
        Ok(PendingResponse { head: Head::new(&chat, repeated), chat })
    }

    /// A response as it is now. Of its request it repeats only `metadata`, as the rest is within a large input.
    pub async fn get_response(self: &Arc<Self>, tenant: &str, id: SessionId) -> Result<Value> {
        let mut session = self.attended.attend(Exposure::OpenAi, tenant, id).await?;
        let row = session.row().await?;
        let is_metadata = |key: &str| {
            ![ENDPOINT_LABEL, TRACE_LABEL].contains(&key)
                && !USER_LABELS.contains(&key)
                && !key.starts_with("orchestra.")
        };
        let metadata: Value = row.labels.iter().filter(|(key, _)| is_metadata(key)).cloned().collect();
        let chat = Chat::new(Call::resume(self, session), None)?;
        let head = Head::new(&chat, Object::from_iter([("metadata".to_owned(), metadata)]));
        Ok(match (row.status, &row.error) {
            (SessionStatus::Completed, _) => Box::pin(PendingResponse { chat, head }.whole()).await?,
            (SessionStatus::Failed, Some(error)) => head.failed(&chat.call.failed(&error.failure)),
            (status, _) if status.is_ended() => head.response("cancelled"),
            _ => head.response("in_progress"),
        })
    }
}

impl PendingResponse {
    /// The id of its session.
    #[must_use]
    pub fn id(&self) -> SessionId {
        self.chat.id()
    }

    /// Whether the client wants events.
    #[must_use]
    pub fn is_streamed(&self) -> bool {
        self.chat.is_streamed
    }

    /// Waits for the whole response.
    pub async fn whole(self) -> Result<Value> {
        let mut completion = self.chat.completion().await?;
        let mut choice = completion["choices"][0].take();
        let ending = output::ending(&choice["finish_reason"]);
        let items = output::items(self.head.session, choice["message"].take(), ending);
        Ok(self.head.finished(ending, items, completion))
    }

    /// Waits for the first token, so that an error before it has its status, and returns the events.
    pub async fn events(self) -> Result<BoxStream<'static, Value>> {
        let mut chunks = Box::pin(self.chat.chunks()).await.boxed();
        let first = chunks.next().await.transpose()?;
        let mut events = Events::new(self.head);
        let chunks = stream::iter(first).map(Ok).chain(chunks);
        Ok(chunks.flat_map(move |chunk| stream::iter(events.read(chunk))).boxed())
    }
}
