//! What applying a command reports to metrics and traces.

use ids::{SessionId, Timestamp};

use crate::{
    Definition, Event, SessionRow,
    ledger::{Sample, SeriesRef},
};

/// The session that an observation is about.
#[derive(Debug, Clone, Copy)]
pub struct ObservedSession<'a> {
    /// Its id.
    pub session: SessionId,
    /// Its row, which may not reflect the observation yet.
    pub row: &'a SessionRow,
    /// Its definition.
    pub definition: &'a Definition,
}

/// What happened, for metrics and traces.
#[derive(Debug, Clone, Copy)]
#[expect(
    clippy::large_enum_variant,
    reason = "it is never stored, and a box would cost each step an allocation"
)]
pub enum Observation<'a> {
    /// The session has a new event.
    Appended {
        /// The event.
        event: &'a Event,
        /// When the work was dispatched, if the event is the outcome of work.
        dispatched_at: Option<Timestamp>,
    },
    /// Something was measured.
    Measured {
        /// What it is counted under.
        series: SeriesRef<'a>,
        /// When it ended.
        at: Timestamp,
        /// The measurement.
        sample: Sample,
        /// Whether the ledger has counted it, which it does since feature level 5.
        is_in_ledger: bool,
    },
}
