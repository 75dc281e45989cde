//! Passes the output of tasks on to their leaders: in order, at most once, and before their results.

use std::sync::Arc;

use hashbrown::HashMap;
use proto::{
    api::{AnswerPiece, SavedResult},
    peer::{self, question},
};

use super::Pool;
use crate::{TaskId, TaskResult, request::request_leader, streams::saved_calls};

/// Maximum bytes of a task that wait to be sent.
const TASK_BYTES_MAX: usize = 256 << 10;
/// The same for all tasks of the node.
const NODE_BYTES_MAX: usize = 16 << 20;
/// Stands in for output that did not fit.
const DROPPED: &str = "\n[output dropped]\n";

/// The tasks that have a request with output under way.
#[derive(Default)]
pub(super) struct Outboxes {
    tasks: HashMap<TaskId, Outbox>,
    bytes: usize,
}

#[derive(Default)]
struct Outbox {
    text: String,
    is_full: bool,
    answers: Vec<AnswerPiece>,
    /// What the answers count towards the limits, until the next request takes them.
    answer_bytes: usize,
    /// The tenant and the result, if the task has finished meanwhile.
    result: Option<(Arc<str>, TaskResult)>,
}

impl Outbox {
    /// Adds a piece if it fits, and returns the bytes that it takes. Readers get a missing one from the log.
    fn add_answer(&mut self, piece: AnswerPiece, node_room: usize) -> usize {
        let len = size_of::<AnswerPiece>() + piece.agent.len() + piece.text.len();
        if len > node_room.min(TASK_BYTES_MAX - self.answer_bytes) {
            return 0;
        }
        self.answers.push(piece);
        self.answer_bytes += len;
        len
    }
}

impl Pool {
    /// Drops the waiting pieces of answers that are being saved. A new leader would take them for a call that goes on.
    pub(super) fn drop_saved_answers(&self, id: TaskId, results: &[SavedResult]) {
        for call in saved_calls(results) {
            let mut outboxes = self.outboxes.lock();
            let Some(outbox) = outboxes.tasks.get_mut(&id) else { return };
            outbox.answers.retain(|piece| piece.call != call);
        }
    }

    pub(super) fn send_output(self: &Arc<Self>, id: TaskId, text: &str, answers: Vec<AnswerPiece>) {
        let mut outboxes = self.outboxes.lock();
        let Outboxes { tasks, bytes } = &mut *outboxes;
        let outbox = tasks.entry(id).or_insert_with(|| {
            tokio::spawn(Arc::clone(self).forward_output(id));
            Outbox::default()
        });
        for piece in answers {
            *bytes += outbox.add_answer(piece, NODE_BYTES_MAX.saturating_sub(*bytes));
        }
        if outbox.is_full {
            return;
        }
        let before = outbox.text.len();
        let room = (TASK_BYTES_MAX - before).min(NODE_BYTES_MAX.saturating_sub(*bytes));
        outbox.text.push_str(&text[..text.floor_char_boundary(room)]);
        if text.len() > room {
            outbox.text.push_str(DROPPED);
            outbox.is_full = true;
        }
        *bytes += outbox.text.len() - before;
    }

    /// Delivers a result once the leader has the task's output. Readers do not look for any after the result.
    pub(super) fn deliver_after_output(self: &Arc<Self>, id: TaskId, tenant: Arc<str>, result: TaskResult) {
        let mut outboxes = self.outboxes.lock();
        if let Some(outbox) = outboxes.tasks.get_mut(&id) {
            outbox.result = Some((tenant, result));
            return;
        }
        drop(outboxes);
        self.deliver(id, tenant, result);
    }

    async fn forward_output(self: Arc<Self>, id: TaskId) {
        let result = loop {
            let (text, answers) = {
                let mut outboxes = self.outboxes.lock();
                let Some(outbox) = outboxes.tasks.get_mut(&id) else { return };
                if outbox.text.is_empty() && outbox.answer_bytes == 0 {
                    break outboxes.tasks.remove(&id).and_then(|outbox| outbox.result);
                }
                outbox.is_full = false;
                let (text, answers) = (std::mem::take(&mut outbox.text), std::mem::take(&mut outbox.answers));
                let len = text.len() + std::mem::take(&mut outbox.answer_bytes);
                outboxes.bytes -= len;
                (text, answers)
            };
            let body = question::Body::Output(peer::TaskOutput { id: Some(id.message()), text, answers });
            // Without a response the text may have arrived, so a repetition could double it.
            let _ = request_leader(&self.peers, id.session.shard(), body).await;
        };
        if let Some((tenant, result)) = result {
            self.deliver(id, tenant, result);
        }
    }
}
