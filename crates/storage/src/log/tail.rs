//! In-memory tail of a shard's log: entries that are not durable yet, or are likely to be read soon.

use std::collections::VecDeque;

use bytes::Bytes;

/// Recent entries of a shard. Entries that are not durable yet are never evicted.
#[derive(Default)]
pub(super) struct Tail {
    pub(super) entries: VecDeque<(u64, Bytes)>,
    pub(super) bytes: usize,
    pub(super) durable: u64,
    /// Last recorded committed log id.
    pub(super) committed: Option<Bytes>,
    /// Whether the next batch has to write it.
    pub(super) is_committed_new: bool,
}

impl Tail {
    pub(super) fn push(&mut self, index: u64, bytes: Bytes) {
        // Appending at an existing index replaces that entry and all after it.
        while self.entries.back().is_some_and(|(last, _)| *last >= index) {
            if let Some((_, dropped)) = self.entries.pop_back() {
                self.bytes -= dropped.len();
            }
        }
        if self.entries.back().is_some_and(|(last, _)| last + 1 != index) {
            self.entries.clear();
            self.bytes = 0;
        }
        assert!(self.bytes == 0 || !self.entries.is_empty(), "an empty tail counts {} bytes", self.bytes);
        self.bytes += bytes.len();
        self.entries.push_back((index, bytes));
    }

    pub(super) fn shrink(&mut self, limit: usize) {
        while self.bytes > limit && self.entries.front().is_some_and(|(first, _)| *first <= self.durable) {
            if let Some((_, dropped)) = self.entries.pop_front() {
                self.bytes -= dropped.len();
            }
        }
    }

    pub(super) fn truncate(&mut self, from: u64) {
        while self.entries.back().is_some_and(|(last, _)| *last >= from) {
            if let Some((_, dropped)) = self.entries.pop_back() {
                self.bytes -= dropped.len();
            }
        }
        self.durable = self.durable.min(from.saturating_sub(1));
    }

    pub(super) fn purge(&mut self, to: u64) {
        while self.entries.front().is_some_and(|(first, _)| *first < to) {
            if let Some((_, dropped)) = self.entries.pop_front() {
                self.bytes -= dropped.len();
            }
        }
    }
}
