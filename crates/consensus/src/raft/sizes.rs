//! Sizes of the entries that a replica has applied, for the lag of a standby in bytes.

use std::collections::VecDeque;

use ids::Position;

/// Maximum size of the entries between two marks, unless there is only one. This is the precision of a lag.
const MARK_BYTES: u64 = 64 << 10;
/// Enough for about a gibibyte. Older entries count as if they had the mean size of these.
const MARKS_MAX: usize = 16_384;

/// A running total of bytes, sampled at some positions. Not replicated: it starts anew with the process.
#[derive(Debug, Default)]
pub(super) struct Sizes {
    marks: VecDeque<Mark>,
    last: Mark,
}

#[derive(Debug, Clone, Copy, Default)]
struct Mark {
    position: u64,
    bytes: u64,
}

impl Sizes {
    /// Counts an entry.
    pub(super) fn push(&mut self, Position(position): Position, bytes: usize) {
        if position != self.last.position + 1 {
            // After a restart, a snapshot or a refused entry.
            self.marks.clear();
            self.last.position = position.saturating_sub(1);
        }
        let next = Mark { position, bytes: self.last.bytes + bytes as u64 };
        if self.marks.back().is_none_or(|mark| next.bytes - mark.bytes > MARK_BYTES) {
            if self.marks.len() == MARKS_MAX {
                self.marks.pop_front();
            }
            self.marks.push_back(self.last);
        }
        self.last = next;
    }

    /// The mean size of the entries after a position, in bytes. `None` until an entry is counted.
    pub(super) fn mean_after(&self, position: Position) -> Option<u64> {
        let earlier = self.marks.partition_point(|mark| mark.position <= position.0);
        let from = self.marks.get(earlier.saturating_sub(1))?;
        let to = self.marks.get(earlier.max(1)).unwrap_or(&self.last);
        // Interpolates between the two.
        let mean = (to.bytes - from.bytes).checked_div(to.position - from.position)?;
        let position = position.0.clamp(from.position, to.position - 1);
        let bytes = self.last.bytes - to.bytes + mean * (to.position - position);
        Some(bytes / (self.last.position - position))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mean_covers_only_what_a_standby_lacks() {
        let mut sizes = Sizes::default();
        assert_eq!(sizes.mean_after(Position(0)), None);
        (501..=600).for_each(|position| sizes.push(Position(position), 99_000));
        (601..=700).for_each(|position| sizes.push(Position(position), 1_000));
        let means = [0, 500, 600, 699].map(|position| sizes.mean_after(Position(position)));
        assert_eq!(means, [50_000, 50_000, 1_000, 1_000].map(Some));
        sizes.push(Position(9_000), 7);
        assert_eq!(sizes.mean_after(Position(600)), Some(7), "a snapshot has skipped the entries between");
    }
}
