//! Long requests of other nodes, while their pieces arrive.

use std::{sync::Arc, time::Duration};

use hashbrown::HashMap;
use headroom::{Lease, Use};
use offload::offload;
use parking_lot::Mutex;
use prost::Message as _;
use proto::{
    peer::{Empty, Question, QuestionPiece, answer, question},
    pieces::Joiner,
};
use tokio::time::Instant;

/// A sender that is silent for this long has given up.
const ABANDONED_AFTER: Duration = Duration::from_secs(10);

/// The unfinished requests by their ids, each with its memory and the time of its latest piece.
#[derive(Debug, Default)]
pub(crate) struct Transfers(Mutex<HashMap<u64, (Joiner, Lease, Instant)>>);

/// What follows from a piece.
pub(crate) enum Received {
    /// It was the last one of this request.
    Request(Box<question::Body>),
    /// The answer to any other piece.
    Answer(answer::Body),
}

impl Transfers {
    /// Adds a piece. If earlier ones are missing, the answer makes its sender start over.
    pub(crate) fn add(&self, transfer: QuestionPiece) -> Received {
        self.join(transfer).unwrap_or(Received::Answer(answer::Body::NotLeader(Empty {})))
    }

    fn join(&self, QuestionPiece { id, offset, piece }: QuestionPiece) -> Option<Received> {
        let begun = self.0.lock().remove(&id).map(|(joiner, memory, _)| (joiner, memory));
        let (mut joiner, mut memory) =
            begun.unwrap_or_else(|| (Joiner::default(), headroom::pool(Use::Requests).lease("")));
        if joiner.received() as u64 != offset {
            return None;
        }
        let Some(encoded) = joiner.push(&piece?).ok()? else {
            // The sender has had room for it. Two nodes that refused each other's results would both stay full.
            memory.overdraw(joiner.received().saturating_sub(memory.bytes()));
            self.0.lock().insert(id, (joiner, memory, Instant::now()));
            return Some(Received::Answer(answer::Body::Done(Empty {})));
        };
        offload(encoded.len(), || Question::decode(encoded)).ok()?.body.map(Box::new).map(Received::Request)
    }
}

/// Frees the memory of requests whose senders are gone.
pub(crate) async fn expire(transfers: Arc<Transfers>) {
    loop {
        tokio::time::sleep(ABANDONED_AFTER).await;
        transfers.0.lock().retain(|_, (.., at)| at.elapsed() < ABANDONED_AFTER);
    }
}
