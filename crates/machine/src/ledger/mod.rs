//! The ledger: service levels and cost, counted exactly once in replicated state. Since feature level 5.
//!
//! Applying a command adds each of its measurements to the open cell of its minute and series. Ticks fold the open
//! cells of past minutes into minutes, hours, days and months, remove what has expired, and record gaps as outages.
//!
//! - **Invariant:** a measurement is either in an open cell, or in one cell of each [`Span`] and [`Detail`] that is
//!   still kept.
//! - **Invariant:** a tenant's cost in a month is the same in its cells, in its rows of calls and in
//!   [`tenant_spend`](crate::tenant_spend).
//! - **Invariant:** a replay counts nothing, so a fork or an import counts only what happens after it.
//! - **Invariant:** nothing that a session does depends on the ledger.

pub(crate) mod account;
pub(crate) mod bill;
mod calls;
mod cells;
mod counts;
mod head;
mod histogram;
pub(crate) mod measure;
mod series;
mod span;
pub(crate) mod update;

pub use self::{
    account::{Account, Attribution},
    calls::{BilledCall, CallCursor, InvalidCursor, oldest_call, read_calls},
    cells::{Cell, CellRow, read_cells},
    counts::{Counts, Sample, Spending},
    head::{Head, Outage, read_head, read_outages},
    histogram::Histogram,
    series::{Indicator, Series, SeriesRef},
    span::{Detail, Span},
    update::{LABELS_MAX, LedgerUpdate, SALVAGED_MAX, SourceRow, last_batch},
};
