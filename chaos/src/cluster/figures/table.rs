//! Compares a table of a report with the facts.

use std::collections::BTreeMap;

use serde_json::Value;

use super::truth::{Fact, Facts, Figure, Labels};

/// The share by which a percentile may be off.
const PERCENTILE_ERROR_MAX: f64 = 0.01;

/// The figures of a row, each with its JSON pointer.
pub(super) type Columns = &'static [(&'static str, Figure)];

/// What a place reports about the facts that have the labels of `filter`.
pub(super) struct Table {
    pub(super) place: String,
    pub(super) filter: Labels,
    /// The labels that tell its rows apart. A missing row claims that nothing has happened.
    pub(super) by: Vec<&'static str>,
    pub(super) columns: Columns,
    pub(super) rows: Vec<Value>,
}

/// A label of a report as text; empty if it does not apply.
pub(super) fn text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// A label of a row. Groups of cost have it in `key`, groups of a series as `name`, and other rows as a field.
fn label(row: &Value, name: &str) -> String {
    let found = [&row["key"][name], &row[name], &row["name"]].into_iter().find(|value| !value.is_null());
    found.map(text).unwrap_or_default()
}

impl Table {
    /// Keeps the rows in which a field has this value.
    pub(super) fn only(mut self, field: &str, value: &str) -> Self {
        self.rows.retain(|row| row[field] == value);
        self.place += &format!(" ({value})");
        self
    }

    /// Every figure that is wrong, in words.
    pub(super) fn differences(&self, facts: &Facts) -> Vec<String> {
        let (place, mut differences) = (&self.place, Vec::new());
        let mut groups: BTreeMap<Vec<String>, (Vec<Fact>, Option<&Value>)> = BTreeMap::new();
        for (labels, fact) in facts {
            if self.filter.iter().all(|(name, value)| labels.get(name) == Some(value)) {
                let key = self.by.iter().map(|name| labels.get(name).cloned().unwrap_or_default());
                groups.entry(key.collect()).or_default().0.push(*fact);
            }
        }
        for row in &self.rows {
            let key: Vec<String> = self.by.iter().map(|name| label(row, name)).collect();
            if groups.entry(key.clone()).or_default().1.replace(row).is_some() {
                differences.push(format!("{place}: {key:?} has two rows"));
            }
        }
        for (key, (facts, row)) in groups {
            for (pointer, figure) in self.columns {
                let expected = figure.value(facts.iter().copied());
                let reported = match row {
                    Some(row) => row.pointer(pointer).and_then(Value::as_f64),
                    None => figure.value([]),
                };
                let error = if figure.percentile().is_some() { PERCENTILE_ERROR_MAX } else { 0.0 };
                let is_right = match (reported, expected) {
                    (Some(reported), Some(expected)) => (reported - expected).abs() <= error * expected,
                    (reported, expected) => reported.is_none() && expected.is_none(),
                };
                if !is_right {
                    let [reported, expected] = [reported, expected]
                        .map(|number| number.map_or_else(|| "none".into(), |n| n.to_string()));
                    differences
                        .push(format!("{place}: {key:?} has {pointer} {reported} instead of {expected}"));
                }
            }
        }
        differences
    }
}
