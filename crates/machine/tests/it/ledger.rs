//! The ledger: its invariants, and what its tests share.

mod calls;
mod sessions;
mod ticks;

use ids::{Seq, Timestamp};
use machine::{
    Command, EventData, Key, MemoryTables, Month, Read as _, Row, Usage,
    ledger::{
        Account, Counts, Detail, Indicator, LedgerUpdate, Series, Span, read_calls, read_cells, read_head,
    },
    tenants_with_spend,
};

use crate::{invariants::Change, script::Script, trees};

pub(crate) fn tick() -> Command {
    Command::Ledger(Box::new(LedgerUpdate::Tick { tick_ms: 2_000, labels: Vec::new(), counts_gap: true }))
}

/// The sum of some series over all months.
fn sum(tables: &MemoryTables, is_wanted: impl Fn(&Series) -> bool) -> Counts {
    let mut sum = Counts::default();
    read_cells(tables, Span::Month, Detail::Full, 0..u64::MAX, None, &mut |_, series, counts| {
        if is_wanted(series) {
            sum += counts;
        }
    });
    sum
}

fn total(tables: &MemoryTables, indicator: Indicator) -> Counts {
    sum(tables, |series| series.indicator == indicator)
}

/// A shard at a feature level that knows a workflow with these steps.
fn shard(level: u32, steps: &str) -> Script {
    let mut script = Script::new();
    script.run(&format!("finalize {level}"), "");
    script.run("define", &format!("name: w\nsteps: [{steps}]"));
    script
}

/// Runs commands that are separated by semicolons.
fn run(script: &mut Script, lines: &str) {
    for line in lines.split(';') {
        let result = script.run(line, "");
        assert!(!result.starts_with("refused"), "{line}: {result}");
    }
}

/// Starts, completions, failures, cancellations and later ends.
fn counted_sessions(tables: &MemoryTables) -> [u64; 5] {
    let [started, ended, canceled, retried] = [
        Indicator::SessionStart,
        Indicator::SessionCompletion,
        Indicator::SessionCancellation,
        Indicator::SessionRetry,
    ]
    .map(|indicator| total(tables, indicator));
    [started.good, ended.good, ended.bad, canceled.good, retried.good + retried.bad]
}

/// The counts of sessions grow by the new events of a command, and nothing else changes them.
pub(crate) fn the_ledger_counts_what_the_events_say(change: &Change<'_>) {
    if read_head(change.after).is_none() {
        assert!(trees::sessions(change.after).all(|(_, row)| row.account == Account::default()));
        assert!(change.after.iter().all(|(_, row)| !matches!(row, Row::Cell(_) | Row::BilledCall(_))));
        return;
    }
    let mut expected = counted_sessions(change.before);
    if let Command::ImportSession { session, .. } = change.input.command {
        expected[0] += u64::from(change.after.session(session).is_some_and(|row| !row.status.is_ended()));
        return assert_eq!(counted_sessions(change.after), expected);
    }
    for (key, row) in change.after.iter().filter(|(key, _)| change.before.get(key).is_none()) {
        let (Key::Event(id, seq), Row::Event(event, _)) = (key, row) else { continue };
        let is_end = |seq| change.after.event(*id, Seq(seq)).unwrap().data.ends_session();
        let index = match &event.data {
            EventData::SessionStarted { .. } => 0,
            data if data.ends_session() && (0..seq.0).any(is_end) => 4,
            EventData::SessionCompleted { .. } => 1,
            EventData::SessionFailed { .. } => 2,
            EventData::SessionCanceled { .. } => 3,
            _ => continue,
        };
        expected[index] += 1;
    }
    assert_eq!(counted_sessions(change.after), expected, "{:?}", change.input);
}

pub(crate) fn cells_calls_and_spend_agree(change: &Change<'_>) {
    if read_head(change.after).is_some() {
        check_cost(change.after, Month::containing(change.input.now));
    }
}

/// Checks that the cost is the same everywhere, if all of it is of one month. Returns it.
fn check_cost(tables: &MemoryTables, month: Month) -> Usage {
    let (mut spent, mut billed) = (Usage::default(), Usage::default());
    for tenant in tenants_with_spend(tables, month) {
        spent += machine::tenant_spend(tables, month, &tenant);
    }
    let calls = read_calls(tables, Timestamp(0)..month.end(), None, None, usize::MAX);
    for (_, call) in &calls {
        billed += call.charge.usage;
    }
    let counted = sum(tables, |_| true).spending;
    assert_eq!((counted.usage, billed, counted.calls), (spent, spent, calls.len() as u64));
    spent
}

/// A clock runs exactly while its session or a child works.
pub(crate) fn clocks_run_while_there_is_work(change: &Change<'_>) {
    for (id, row) in trees::sessions(change.after).filter(|(_, row)| row.account.is_kept) {
        let running = trees::sessions(change.after).filter(|(_, child)| {
            child.account.running_since.is_some()
                && child.superiors(change.after).first().is_some_and(|(parent, _)| *parent == id)
        });
        let Account { timers, running_children, running_since, .. } = row.account;
        assert_eq!(running_children as usize, running.count(), "{id}");
        assert!(timers <= row.waiting, "{id}");
        let works = (row.paused().is_none() && row.active + timers > 0) || running_children > 0;
        assert_eq!(running_since.is_some(), works && !row.status.is_ended(), "{id}");
    }
}
