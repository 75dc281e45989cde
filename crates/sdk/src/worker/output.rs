//! The output of a task on its way to the connection. Texts that wait together become one message.

use std::sync::Arc;

use proto::api::{TaskOutput, from_worker};

use super::{HandlerMessage, Task, driver::Parts};

/// Maximum bytes of a task that wait to be sent. With [`DROPPED`], they stay within what a node takes at once.
const BYTES_MAX: usize = 255 << 10;
/// Stands in for output that did not fit.
const DROPPED: &str = "\n[output dropped]\n";

/// Output that has not been sent.
#[derive(Debug, Default)]
pub(super) struct Unsent {
    text: String,
    is_full: bool,
    /// Whether the connection's queue has a message that makes it take the text.
    is_announced: bool,
}

impl Unsent {
    fn push(&mut self, text: &str) {
        if self.is_full {
            return;
        }
        let room = BYTES_MAX - self.text.len();
        self.text.push_str(&text[..text.floor_char_boundary(room)]);
        if text.len() > room {
            self.text.push_str(DROPPED);
            self.is_full = true;
        }
    }
}

impl Task {
    /// Appends text to the task's output, which those who follow the session's stream see at once.
    ///
    /// It is not stored, and is no part of the result. This never waits: beyond 255 KiB that could not be sent yet, the
    /// line `[output dropped]` replaces further text.
    ///
    /// ```
    /// fn announce(task: &sdk::worker::Task, file: &str) {
    ///     task.output(format!("compiling {file}\n"));
    /// }
    /// ```
    pub fn output(&self, text: impl AsRef<str>) {
        let mut unsent = self.parts.output.lock();
        unsent.push(text.as_ref());
        if !unsent.is_announced && !unsent.text.is_empty() {
            // If the queue is full, the next text or the outcome announces this one.
            unsent.is_announced =
                self.parts.sender.try_send(HandlerMessage::Output(Arc::clone(&self.parts))).is_ok();
        }
    }
}

impl Parts {
    /// Queues the output that found the queue full, so that it precedes the outcome.
    pub(super) async fn flush_output(self: &Arc<Self>) {
        let is_empty = self.output.lock().text.is_empty();
        if !is_empty {
            // Fails if the worker has ended.
            let _ = self.sender.send(HandlerMessage::Output(Arc::clone(self))).await;
        }
    }

    /// Takes the output that waits, if there is any.
    pub(super) fn take_output(&self) -> Option<from_worker::Message> {
        let Unsent { text, .. } = std::mem::take(&mut *self.output.lock());
        let output = TaskOutput { task: self.task.clone(), text, answers: Vec::new() };
        (!output.text.is_empty()).then_some(from_worker::Message::Output(output))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_that_does_not_fit_is_marked_once() {
        let mut unsent = Unsent::default();
        for text in ["a", "é".repeat(BYTES_MAX).as_str(), "b"] {
            unsent.push(text);
        }
        assert_eq!(unsent.text, format!("a{}{DROPPED}", "é".repeat(BYTES_MAX / 2 - 1)));
    }
}
