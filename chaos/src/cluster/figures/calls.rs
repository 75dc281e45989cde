//! Compares the ledger's row for each call with the vendors' bill.
//!
//! Each item of the bill has exactly one row. Nobody outside the node knows how much of an interrupted answer had
//! arrived, so such a row may have fewer tokens than its item, and then counts as a fact. That lets all other places be
//! compared exactly.
//!
//! An attempt calls each model at most once. So each cut of a session explains:
//!
//! - one interrupted row for each model, or one missing row if the fault has lost the node's journal;
//! - one interrupted row without an item, for a request that had not reached the vendor.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{
    downtime::Period,
    table::text,
    truth::{Fact, Facts, Labels, Session, TEAM},
    vendor::{Bill, TOKENS_MIN, Usage},
};

/// The calls of one session, role and model.
#[derive(Default)]
struct Calls<'a> {
    billed: Vec<Usage>,
    whole: Vec<(Usage, &'a Value)>,
    interrupted: Vec<(Usage, &'a Value)>,
}

fn read_row(row: &Value) -> (Labels, Usage) {
    let names = ["region", "tenant", "workflow", "version", "root_workflow", "role", "provider", "model"];
    let mut labels: Labels = names.map(|name| (name, text(&row[name]))).into();
    labels.insert(TEAM, text(&row["labels"]["team"]));
    if labels["root_workflow"].is_empty() {
        labels.insert("root_workflow", text(&row["workflow"]));
    }
    let [tokens_in, tokens_out, cost_microusd] =
        ["tokens_in", "tokens_out", "cost_microusd"].map(|name| row[name].as_u64().unwrap_or_default());
    (labels, Usage { tokens_in, tokens_out, cost_microusd })
}

/// Adds the calls to the facts, and returns what is wrong with `rows`. In the periods `lossy`, a fault has lost the
/// journal of the calls in flight.
pub(super) fn reconcile<'a>(
    sessions: impl Iterator<Item = &'a Session>,
    (bill, lossy): (&Bill, &[Period]),
    rows: &[Value],
    facts: &mut Facts,
) -> Vec<String> {
    let mut by_session: BTreeMap<String, Vec<&Value>> = BTreeMap::new();
    for row in rows {
        by_session.entry(text(&row["session"])).or_default().push(row);
        let (labels, usage) = read_row(row);
        facts.extend((row["interrupted"] == true).then(|| (labels.clone(), Fact::Interrupted)));
        facts.push((labels, Fact::Call(usage)));
    }
    let mut differences = Vec::new();
    for session in sessions {
        let rows = by_session.remove(&session.id).unwrap_or_default();
        let found = reconcile_session(session, (bill, lossy), &rows).into_iter();
        differences.extend(found.map(|difference| format!("{} ({}) {difference}", session.id, session.key)));
    }
    differences.extend(by_session.keys().map(|id| format!("{id:?} has calls, but no client has started it")));
    differences
}

fn reconcile_session(session: &Session, (bill, lossy): (&Bill, &[Period]), rows: &[&Value]) -> Vec<String> {
    let mut by_labels: BTreeMap<Labels, Calls<'_>> = BTreeMap::new();
    for item in bill.get(&session.key).into_iter().flatten() {
        let labels = session.call_labels(&item.role, item.provider, item.model);
        by_labels.entry(labels).or_default().billed.push(item.usage);
    }
    for &row in rows {
        let (labels, usage) = read_row(row);
        let calls = by_labels.entry(labels).or_default();
        if row["interrupted"] == true { &mut calls.interrupted } else { &mut calls.whole }.push((usage, row));
    }
    let (cuts, lossy_cuts) = (session.cuts(), session.repetitions_within(lossy));
    let (mut unsent, mut differences) = (0, Vec::new());
    for (labels, mut calls) in by_labels {
        let (provider, interrupted) = (&labels["provider"], calls.interrupted.len());
        let is_own = session.labels.iter().all(|(name, value)| labels.get(name) == Some(value));
        calls.remove_pairs(provider);
        for (usage, row) in calls.whole.iter().chain(&calls.interrupted) {
            let is_unreachable = row["error"] == "unreachable" && usage.cost_microusd == 0;
            let is_prompt =
                usage.tokens_in <= TOKENS_MIN && *usage == Usage::priced(provider, usage.tokens_in, 0);
            let is_unsent = row["interrupted"] == true && is_prompt;
            unsent += usize::from(is_unsent);
            if !(is_own && (is_unreachable || is_unsent)) {
                differences.push(format!("has a call that is not on the bill: {row}"));
            }
        }
        let missing = calls.billed.len();
        if missing > lossy_cuts {
            differences.push(format!("lacks calls that are on the bill of {provider}: {:?}", calls.billed));
        } else if interrupted + missing > cuts {
            differences.push(format!(
                "has {interrupted} interrupted and {missing} lost calls of {provider} after {cuts} cuts"
            ));
        }
    }
    if unsent > cuts {
        differences.push(format!("has {unsent} calls that no vendor has received after {cuts} cuts"));
    }
    let (whole, committed) =
        (rows.iter().filter(|row| row["interrupted"] != true).count(), session.committed_calls());
    if whole < committed {
        differences.push(format!("has {whole} whole calls, but its events have {committed}"));
    }
    differences
}

impl Calls<'_> {
    /// Removes each row that has an item, and that item. Equal usage pairs first, because an estimate fits any item.
    fn remove_pairs(&mut self, provider: &str) {
        let mut take = |fits: &dyn Fn(&Usage) -> bool| {
            self.billed.iter().position(fits).map(|index| self.billed.swap_remove(index)).is_some()
        };
        for rows in [&mut self.whole, &mut self.interrupted] {
            rows.retain(|(usage, _)| !take(&|billed| billed == usage));
        }
        self.interrupted.retain(|(usage, _)| {
            let Usage { tokens_in, tokens_out, .. } = *usage;
            *usage != Usage::priced(provider, tokens_in, tokens_out)
                || !take(&|billed| tokens_in <= billed.tokens_in && tokens_out <= billed.tokens_out)
        });
    }
}
