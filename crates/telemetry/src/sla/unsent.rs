//! What only this node has measured, on its way to the ledger of shard 0.
//!
//! Batches are numbered, and one is repeated unchanged until it is committed. The ledger takes each number once, so a
//! reader can tell which of the batches that a node still holds it has already.

use std::collections::BTreeMap;

use consensus::Node;
use ids::Timestamp;
use machine::{Command, Feature, Read as _, ledger::LedgerUpdate};
use parking_lot::Mutex;
use sla::{Cell, Collector, Counts, Sample, Series, SeriesRef, Span};

use super::FIRST_SHARD;

/// Number of cells that wait behind a batch that cannot be committed. Beyond it, the oldest minutes are dropped.
const CELLS_MAX: usize = 4_096;

#[derive(Debug, Default)]
pub(super) struct Unsent {
    collector: Collector,
    batches: Mutex<Batches>,
}

#[derive(Debug, Default)]
struct Batches {
    /// Identifies this node in all its runs.
    source: u128,
    /// The batch that is being sent, with its number.
    sealed: Option<(u64, Vec<Cell>)>,
    /// The next batch, by minute and series.
    open: BTreeMap<(u64, Series), Counts>,
    /// Number of the next batch.
    next: u64,
}

impl Batches {
    fn open_cells(&self) -> Vec<Cell> {
        let cell = |((slot, series), counts): (&(u64, Series), &Counts)| Cell {
            span: Span::Minute,
            slot: *slot,
            series: series.clone(),
            counts: counts.clone(),
        };
        self.open.iter().map(cell).collect()
    }

    fn command(&self, (batch, cells): (u64, Vec<Cell>)) -> Command {
        Command::Ledger(Box::new(LedgerUpdate::Measure { source: self.source, batch, cells }))
    }
}

impl Unsent {
    /// Numbers the batches of this run after those of the node's earlier runs.
    pub(super) fn begin(&self, node: &Node) {
        let identity = node.identity();
        let mut batches = self.batches.lock();
        batches.source = machine::hash(&["node", &identity.cluster.to_string(), &identity.node.to_string()]);
        batches.next = (node.status().starts << 32) + 1;
    }

    pub(super) fn record(&self, series: SeriesRef<'_>, at: Timestamp, sample: &Sample) {
        self.collector.record(series, at, sample);
    }

    /// The batches, with everything that has been recorded.
    fn batches(&self) -> parking_lot::MutexGuard<'_, Batches> {
        let mut batches = self.batches.lock();
        for Cell { slot, series, counts, .. } in self.collector.take() {
            *batches.open.entry((slot, series)).or_default() += &counts;
        }
        while batches.sealed.is_some() && batches.open.len() > CELLS_MAX {
            batches.open.pop_first();
        }
        batches
    }

    /// Whether so much waits that it has to be sent before its time.
    pub(super) fn is_filling_up(&self) -> bool {
        self.batches().open.len() > CELLS_MAX / 2
    }

    /// The batch to propose now, if there is anything to send.
    fn seal(&self) -> Option<(u64, Command)> {
        let mut batches = self.batches();
        if batches.sealed.is_none() && !batches.open.is_empty() {
            batches.sealed = Some((batches.next, batches.open_cells()));
            batches.open.clear();
            batches.next += 1;
        }
        let sealed = batches.sealed.clone()?;
        Some((sealed.0, batches.command(sealed)))
    }

    fn confirm(&self, batch: u64) {
        self.batches.lock().sealed.take_if(|(sealed, _)| *sealed == batch);
    }

    /// Proposes what has been recorded so far. What cannot be committed now stays for the next call.
    pub(super) async fn send(&self, node: &Node) {
        let Some(group) = node.groups().get(&FIRST_SHARD) else { return };
        // The first round may only repeat an earlier batch.
        let rounds = 1 + usize::from(self.batches.lock().sealed.is_some());
        for _ in 0..rounds {
            let Some((batch, command)) = self.seal() else { return };
            if !group.is_owned() || !group.latest().shard().has(Feature::Ledger) {
                return;
            }
            if let Err(error) = node.propose(group, command).await {
                tracing::debug!(%error, "cannot send this node's measurements; retrying");
                return;
            }
            self.confirm(batch);
        }
    }

    /// Both batches, for a reader.
    pub(super) fn message(&self) -> proto::peer::Unsent {
        let batches = self.batches();
        let all = batches.sealed.clone().into_iter().chain([(batches.next, batches.open_cells())]);
        proto::peer::Unsent {
            commands: all.map(|batch| record::encode_command(&batches.command(batch))).collect(),
        }
    }
}

/// The cells in a node's message that a view of shard 0 lacks.
pub(super) fn missing_cells(
    message: &proto::peer::Unsent,
    last_batch: impl Fn(u128) -> u64,
) -> Result<Vec<Cell>, proto::envelope::Error> {
    let mut missing = Vec::new();
    for command in &message.commands {
        if let Command::Ledger(update) = record::decode_command(command)?
            && let LedgerUpdate::Measure { source, batch, cells } = *update
            && batch > last_batch(source)
        {
            missing.extend(cells);
        }
    }
    Ok(missing)
}

#[cfg(test)]
mod tests {
    use sla::Indicator;

    use super::*;

    fn unsent() -> Unsent {
        Unsent { batches: Mutex::new(Batches { next: 1, ..Batches::default() }), ..Unsent::default() }
    }

    fn hit(unsent: &Unsent, minute: u64) {
        unsent.record(
            SeriesRef::new(Indicator::CacheHit),
            Span::Minute.begin(minute),
            &Sample::outcome(true),
        );
    }

    #[test]
    fn a_reader_adds_only_the_batches_that_its_ledger_lacks() {
        let unsent = unsent();
        let hits = |last_batch| -> u64 {
            missing_cells(&unsent.message(), |_| last_batch)
                .unwrap()
                .iter()
                .map(|cell| cell.counts.good)
                .sum()
        };
        hit(&unsent, 7);
        let first = unsent.seal().unwrap();
        hit(&unsent, 7);
        hit(&unsent, 8);
        assert_eq!(unsent.seal().as_ref(), Some(&first), "a batch is repeated unchanged");
        assert_eq!([0, 1, 2].map(hits), [3, 2, 0]);
        unsent.confirm(first.0);
        assert_eq!((hits(1), unsent.seal().unwrap().0), (2, 2));
        unsent.confirm(2);
        assert!(unsent.seal().is_none());
    }

    #[test]
    fn the_oldest_minutes_are_dropped_while_nothing_can_be_committed() {
        let unsent = unsent();
        hit(&unsent, 0);
        unsent.seal().unwrap();
        for minute in 1..=5_000 {
            hit(&unsent, minute);
        }
        let waiting = missing_cells(&unsent.message(), |_| 1).unwrap();
        assert_eq!((waiting.len(), waiting[0].slot), (CELLS_MAX, 905));
    }
}
