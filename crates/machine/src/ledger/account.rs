//! What a session is counted under, and its clock, which stops while it only waits for people.

use alloc::{string::String, sync::Arc, vec::Vec};

use ids::{Seq, SessionId, StepId, Timestamp};

use super::{Head, Indicator, Sample, SeriesRef, cells, read_head};
use crate::{
    EventData, Key, NodeKind, Read, Row, SessionRow, SessionStatus, StepDetail, StepRow, StepStatus, Tables,
    Wait, WaitKind, tables::rows,
};

/// Number of events after which a session without an account is taken to have started its work.
const FIRST_EVENTS_MAX: u64 = 8;
/// Number of its latest events in which a session without an account is searched for a retry.
const LAST_EVENTS_MAX: u64 = 1_024;

/// What the ledger needs to know of a session. No event shows this, so a replay does not have it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Account {
    /// Whether the session has one: it has changed since the shard reached feature level 5. Otherwise all is default.
    pub is_kept: bool,
    /// The version of its workflow; 0 for none.
    pub version: u32,
    /// Its other labels in the ledger, if it has any.
    pub attribution: Option<Arc<Attribution>>,
    /// Whether its initialization is still to be measured.
    pub awaits_work: bool,
    /// Whether its first end has been counted.
    pub has_ended: bool,
    /// How long its clock had run when it last stopped, in microseconds.
    pub worked_micros: u64,
    /// Since when its clock runs.
    pub running_since: Option<Timestamp>,
    /// Number of its steps that wait for a timer.
    pub timers: u32,
    /// Number of its children whose clock runs.
    pub running_children: u32,
}

/// The labels of a session in the ledger that its row does not have by itself.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Attribution {
    /// The workflow at the root of its tree; empty for a root.
    pub root_workflow: String,
    /// The labels that were declared at its start, sorted by name.
    pub labels: Vec<(String, String)>,
}

impl Attribution {
    /// Its form in an [`Account`]: `None` if it is empty.
    #[must_use]
    pub fn shared(self) -> Option<Arc<Self>> {
        (!self.root_workflow.is_empty() || !self.labels.is_empty()).then(|| Arc::new(self))
    }
}

impl Account {
    /// How long the session or one of its descendants has worked or waited for a timer, in microseconds.
    #[must_use]
    pub fn working_micros(&self, now: Timestamp) -> u64 {
        self.worked_micros.saturating_add(self.running_since.map_or(0, |since| micros(since, now)))
    }

    /// The series of an indicator for the session with this account.
    #[must_use]
    pub fn series<'a>(&'a self, indicator: Indicator, row: &'a SessionRow) -> SeriesRef<'a> {
        let (tenant, workflow, version) = (row.tenant.as_str(), row.workflow.as_str(), self.version);
        let series = SeriesRef { tenant, workflow, version, ..SeriesRef::new(indicator) };
        self.attribution.as_deref().map_or(series, |Attribution { root_workflow, labels }| SeriesRef {
            root_workflow,
            labels,
            ..series
        })
    }
}

pub(super) fn micros(from: Timestamp, to: Timestamp) -> u64 {
    to.0.saturating_sub(from.0)
}

/// The account of a session that starts.
pub(crate) fn open(tables: &impl Tables, row: &SessionRow, version: u32) -> Account {
    let account = Account { awaits_work: true, ..Account::default() };
    // The tables of a replay have no head.
    let Some(head) = read_head(tables) else { return account };
    Account { is_kept: true, version, attribution: attribution(tables, row, &head), ..account }
}

/// Opens the account of a copy whose rows are in the shard. Unless it has ended, it counts as started now.
pub(crate) fn open_copy(tables: &mut impl Tables, now: Timestamp, id: SessionId, version: u32) {
    let Some(mut row) = tables.session(id).map(Arc::unwrap_or_clone) else { return };
    row.account = Account {
        awaits_work: row.status == SessionStatus::Queued,
        has_ended: row.status.is_ended(),
        timers: count_timers(&*tables, id, &row),
        ..open(&*tables, &row, version)
    };
    if !row.status.is_ended() {
        let series = row.account.series(Indicator::SessionStart, &row);
        cells::record(tables, (series, now), Sample::outcome(true), row.account.is_kept);
    }
    if row.account.is_kept {
        set_clock(&mut row, now);
        tables.put(Key::Session(id), Row::Session(Arc::new(row)));
    }
}

/// Gives a session that has no account what its rows tell. Below feature level 5, that lasts for one update.
pub(crate) fn restore(tables: &impl Tables, now: Timestamp, id: SessionId, row: &mut SessionRow) {
    if row.account.is_kept || tables.is_replay() {
        return;
    }
    let mut account = open(tables, row, 0);
    account.awaits_work = row.next_seq.0 <= FIRST_EVENTS_MAX
        && (1..row.next_seq.0).all(|seq| has_event(tables, id, seq, precedes_work));
    account.has_ended = row.status.is_ended();
    let mut until = row.ended_at.unwrap_or(now);
    if account.is_kept {
        account.has_ended = account.has_ended || was_retried(tables, id, row);
        account.timers = count_timers(tables, id, row);
        // Of its waits for people, only the present one is known.
        let has_children = row.tree.as_ref().is_some_and(|tree| tree.children > 0);
        if let Some(paused) = row.paused() {
            until = paused.since;
        } else if row.status == SessionStatus::Waiting && account.timers == 0 && !has_children {
            until = row.updated_at;
        }
    }
    if row.status != SessionStatus::Queued {
        account.worked_micros = micros(row.began_at(), until);
    }
    row.account = account;
}

/// Ends an update: starts or stops the clocks of the session and its ancestors.
pub(crate) fn close(tables: &mut impl Tables, now: Timestamp, row: &mut SessionRow) {
    if !row.account.is_kept {
        row.account = Account::default();
        return;
    }
    let Some(runs) = set_clock(row, now).filter(|_| row.parent().is_some()) else { return };
    let mut change = Some(runs);
    for (id, superior) in row.superiors(&*tables) {
        let Some(runs) = change else { break };
        let mut superior = Arc::unwrap_or_clone(superior);
        restore(&*tables, now, id, &mut superior);
        let running = &mut superior.account.running_children;
        *running = running.saturating_add_signed(if runs { 1 } else { -1 });
        change = set_clock(&mut superior, now);
        tables.put(Key::Session(id), Row::Session(Arc::new(superior)));
    }
}

/// Starts or stops the clock of a session. If that changes it, returns whether it runs now.
fn set_clock(row: &mut SessionRow, now: Timestamp) -> Option<bool> {
    let works = row.paused().is_none() && (row.active > 0 || row.account.timers > 0);
    let runs = !row.status.is_ended() && (works || row.account.running_children > 0);
    if runs == row.account.running_since.is_some() {
        return None;
    }
    row.account.worked_micros = row.account.working_micros(now);
    row.account.running_since = runs.then_some(now);
    Some(runs)
}

/// The root workflow of a session, and those labels that are declared: its own, or else its nearest ancestor's.
pub(super) fn attribution(tables: &impl Read, row: &SessionRow, head: &Head) -> Option<Arc<Attribution>> {
    let ancestors = row.ancestors(tables);
    let lineage = || core::iter::once(row).chain(ancestors.iter().map(|(_, row)| &**row));
    let label = |name: &String| lineage().flat_map(|row| &row.labels).find(|label| label.0 == *name).cloned();
    // A trial has the labels of its original, whose customer does not pay for it.
    let declared = head.labels.iter().filter(|name| row.trial().is_none() || *name == crate::TRIAL_LABEL);
    let mut labels: Vec<_> = declared.filter_map(label).collect();
    labels.sort_unstable();
    labels.dedup();
    let root_workflow = ancestors.last().map(|(_, root)| root.workflow.clone()).unwrap_or_default();
    Attribution { root_workflow, labels }.shared()
}

/// Whether an event can come before the first work or wait of a session without delaying it.
pub(super) fn precedes_work(data: &EventData) -> bool {
    matches!(
        data,
        EventData::SessionStarted { .. }
            | EventData::SessionQueued { .. }
            | EventData::SessionAdmitted
            | EventData::SignalReceived { .. }
            | EventData::Forked
            | EventData::IterationStarted { .. }
    )
}

/// Whether the latest events of a session show that it has ended before.
pub(super) fn was_retried(tables: &impl Read, id: SessionId, row: &SessionRow) -> bool {
    let mut latest = (row.next_seq.0.saturating_sub(LAST_EVENTS_MAX)..row.next_seq.0).rev();
    let is_retry = |seq| match tables.get(&Key::Event(id, Seq(seq)))? {
        Row::Event(event, _) if matches!(event.data, EventData::SessionRetried) => Some(true),
        // Earlier events are those of the original.
        Row::Event(event, _) if matches!(event.data, EventData::SessionImported { .. }) => Some(false),
        _ => None,
    };
    latest.find_map(is_retry).unwrap_or(false)
}

fn has_event(tables: &impl Read, id: SessionId, seq: u64, is_wanted: fn(&EventData) -> bool) -> bool {
    matches!(tables.get(&Key::Event(id, Seq(seq))), Some(Row::Event(event, _)) if is_wanted(&event.data))
}

/// Whether a waiting step waits for a timer. Beside a signal or a question, a timer is only their time limit.
pub(crate) fn waits_for_timer(tables: &impl Read, id: SessionId, kind: &NodeKind, row: &StepRow) -> bool {
    match (kind, row.detail) {
        (NodeKind::Wait(Wait::Timer { .. }), _) => true,
        (NodeKind::Task { .. }, _) if !row.waits.is_empty() => {
            row.waits.iter().any(|wait| wait.kind == WaitKind::Timer)
                && row.waits.iter().all(|wait| matches!(wait.kind, WaitKind::Timer | WaitKind::Child(_)))
        }
        (NodeKind::Task { .. }, StepDetail::Saved { last, .. }) => has_event(tables, id, last.0, |data| {
            matches!(data, EventData::TaskSuspended { signal: None, .. })
        }),
        _ => false,
    }
}

fn count_timers(tables: &impl Read, id: SessionId, row: &SessionRow) -> u32 {
    let Some(definition) = tables.definition(row.definition).filter(|_| row.waiting > 0) else { return 0 };
    let [from, to] = [id, id.successor()].map(|id| Key::Pending(id, StepId::default()));
    let is_timer = |(key, _): (Key, Row)| {
        let Key::Pending(_, step) = key else { return false };
        let row = tables.step(id, step).filter(|row| row.status == StepStatus::Waiting);
        row.is_some_and(|row| waits_for_timer(tables, id, &definition.node(step.node).kind, &row))
    };
    rows(tables, from..to).map(is_timer).map(u32::from).sum()
}
