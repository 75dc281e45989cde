//! The connection of a worker's relay to the owner of one region.

use std::{convert::Infallible, sync::Arc};

use axum::http::header;
use edge::inbox::{Inbox, Memory};
use futures_util::{StreamExt as _, stream};
use headroom::Use;
use ids::RegionId;
use offload::offload;
use prost::Message as _;
use proto::{
    api::{FromWorker, from_worker, to_worker, worker_service_client::WorkerServiceClient},
    pieces::{self, WHOLE_BYTES_MAX},
};
use tokio::{sync::mpsc, task::AbortHandle};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status, metadata::MetadataMap};

use crate::{
    callers::{Account, Caller},
    regions::Region,
    state::Shared,
};

/// What a link has received. An error is the last event.
pub(super) struct Event {
    pub(super) region: RegionId,
    /// Tells the link from earlier ones to the same region.
    pub(super) link: u64,
    pub(super) message: Result<to_worker::Message, Status>,
    pub(super) memory: Memory,
}

/// A stream to a node. Dropping it disconnects.
pub(super) struct Link {
    pub(super) id: u64,
    /// The capacity that the node knows.
    pub(super) capacity: u32,
    /// Whether the node has been told to send no more tasks.
    pub(super) is_leaving: bool,
    sender: mpsc::Sender<FromWorker>,
    task: AbortHandle,
}

impl Link {
    /// Connects to a node. Up to `queue_len` messages may wait to be sent.
    pub(super) fn open(
        (router, caller): (&Shared, &Caller),
        (region, node): (&Arc<Region>, usize),
        queue_len: usize,
        events: mpsc::Sender<Event>,
    ) -> Self {
        let (id, (sender, outgoing)) = (rand::random(), mpsc::channel(queue_len));
        let way = region.way(node);
        let channel = router.clients.grpc.dedicated(way);
        // What a node takes whole is not split.
        let split = |message: FromWorker| {
            stream::iter(offload(message.encoded_len(), || pieces::split(message, WHOLE_BYTES_MAX)))
        };
        let mut request = Request::new(ReceiverStream::new(outgoing).flat_map(split));
        let headers = caller.authorization.iter().map(|value| (header::AUTHORIZATION, value.clone()));
        let mut headers = headers.collect();
        crate::detour::address(&mut headers, way, router.clients.key.as_ref());
        *request.metadata_mut() = MetadataMap::from_headers(headers);
        let (region, account) = (Arc::clone(region), Account::from(caller).name());
        let task = tokio::spawn(async move {
            let event = |message, memory| Event { region: region.number, link: id, message, memory };
            let receive = async {
                let mut client = WorkerServiceClient::new(channel.map_err(Status::unavailable)?);
                let incoming = client.work(request).await?.into_inner();
                let mut inbox = Inbox::new(incoming, headroom::pool(Use::Responses), &account);
                while let Some((received, memory)) = inbox.next().await? {
                    match received.message {
                        Some(to_worker::Message::Leave(_)) => region.avoid(node),
                        Some(message) => {
                            let _ = events.send(event(Ok(message), memory)).await;
                            continue;
                        }
                        None => continue,
                    }
                    break;
                }
                Err::<Infallible, _>(Status::unavailable("the node has ended the stream"))
            };
            let status = tokio::select! {
                Err(status) = receive => status,
                () = region.lost(node) => Status::unavailable("the node is lost or replaced"),
            };
            let _ = events.send(event(Err(status), None)).await;
        });
        Self { id, capacity: 0, is_leaving: false, sender, task: task.abort_handle() }
    }

    /// Whether the queue is short enough for a message that may be dropped.
    pub(super) fn has_room(&self) -> bool {
        /// Such messages may be large, so this also limits their memory.
        const QUEUED_MAX: usize = 256;
        let len = self.sender.max_capacity();
        len - self.sender.capacity() < QUEUED_MAX.min(len / 2)
    }

    /// Queues a message. Returns `false` if the node does not keep up.
    pub(super) fn send(&self, message: from_worker::Message) -> bool {
        // The end of a stream is reported as an event, after the refusal that may have caused it.
        !matches!(
            self.sender.try_send(FromWorker { message: Some(message) }),
            Err(mpsc::error::TrySendError::Full(_))
        )
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.task.abort();
    }
}
