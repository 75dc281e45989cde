//! Compares the ledger's row for each call with the vendors' bill.
//!
//! A session whose calls were not cut off has exactly the rows of its bill. Otherwise, nobody outside the node knows
//! how much of an answer had arrived, so those rows are checked against bounds, and then count as facts. That lets all
//! other places be compared exactly.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{
    table::text,
    truth::{Fact, Facts, Labels, Session, TEAM},
    vendor::{ATTEMPT_CALLS_MAX, ATTEMPT_COST_MAX, Bill, Usage},
};

fn read_row(row: &Value) -> (Labels, Usage) {
    let names = ["tenant", "workflow", "version", "root_workflow", "role", "provider", "model"];
    let mut labels: Labels = names.map(|name| (name, text(&row[name]))).into();
    labels.insert(TEAM, text(&row["labels"]["team"]));
    if labels["root_workflow"].is_empty() {
        labels.insert("root_workflow", text(&row["workflow"]));
    }
    let [tokens_in, tokens_out, cost_microusd] =
        ["tokens_in", "tokens_out", "cost_microusd"].map(|name| row[name].as_u64().unwrap_or_default());
    (labels, Usage { tokens_in, tokens_out, cost_microusd })
}

/// Adds the calls to the facts, and returns what is wrong with `rows`. `interrupted` is the number of calls that the
/// ledger reports as interrupted.
pub(super) fn reconcile(
    (sessions, bill): (&[Session], &Bill),
    (rows, interrupted): (&[Value], u64),
    facts: &mut Facts,
) -> Vec<String> {
    let mut by_session: BTreeMap<String, Vec<&Value>> = BTreeMap::new();
    for row in rows {
        by_session.entry(text(&row["session"])).or_default().push(row);
    }
    let mut differences = Vec::new();
    for session in sessions {
        let rows = by_session.remove(&session.id).unwrap_or_default();
        let found = reconcile_session(session, bill, &rows, facts).into_iter();
        differences.extend(found.map(|difference| format!("{} ({}) {difference}", session.id, session.key)));
    }
    differences.extend(by_session.keys().map(|id| format!("{id:?} has calls, but no client has started it")));

    let billed: u64 = bill.values().flatten().map(|item| item.usage.cost_microusd).sum();
    let listed: u64 = rows.iter().map(|row| read_row(row).1.cost_microusd).sum();
    if billed.abs_diff(listed) > interrupted * ATTEMPT_COST_MAX {
        differences
            .push(format!("the calls cost {listed} instead of {billed}, with {interrupted} interrupted"));
    }
    // The old leader may report the calls that it has stopped, and the new one the step that it has inherited.
    let cuts: u64 = sessions.iter().map(Session::cuts).sum();
    if interrupted > cuts * (ATTEMPT_CALLS_MAX + 1) {
        differences.push(format!("{interrupted} calls are interrupted, but at most {cuts} attempts were"));
    }
    differences
}

fn reconcile_session(session: &Session, bill: &Bill, rows: &[&Value], facts: &mut Facts) -> Vec<String> {
    let items = bill.get(&session.key).into_iter().flatten();
    let mut unlisted: Vec<(Labels, Usage)> =
        items.map(|item| (session.call_labels(&item.role, item.provider, item.model), item.usage)).collect();
    let (is_cut, mut differences) = (session.cuts() > 0, Vec::new());
    for row in rows {
        let call = read_row(row);
        let is_own = session.labels.iter().all(|(name, value)| call.0.get(name) == Some(value));
        let is_partial = is_cut && row["interrupted"] == true && call.1.cost_microusd <= ATTEMPT_COST_MAX;
        let is_unsent = row["error"] == "unreachable" && call.1.cost_microusd == 0;
        if let Some(index) = unlisted.iter().position(|billed| *billed == call) {
            unlisted.swap_remove(index);
        } else if !(is_own && (is_partial || is_unsent)) {
            differences.push(format!("has a call that is not on the bill: {row}"));
            continue;
        }
        facts.push((call.0, Fact::Call(call.1)));
    }
    let whole = rows.iter().filter(|row| row["interrupted"] != true).count();
    if whole < session.committed_calls() || !(is_cut || unlisted.is_empty()) {
        differences.push(format!("lacks calls that are on the bill: {unlisted:?}"));
    }
    differences
}
