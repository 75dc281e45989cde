//! CSV that is safe to open in a spreadsheet.

use serde_json::{Value, json};

use crate::sla::{Outcome, ServiceLevels};

/// The media type of such a table.
pub const MEDIA_TYPE: &str = "text/csv; charset=utf-8";

/// The columns of a report. They are named after the fields of an objective or a series.
const COLUMNS: [&str; 31] = [
    "at",
    "window",
    "region",
    "objective",
    "indicator",
    "tenant",
    "workflow",
    "role",
    "provider",
    "node",
    "state",
    "statistic",
    "target",
    "value",
    "unit",
    "compliance",
    "budget_left",
    "n",
    "failed",
    "p50",
    "p95",
    "p99",
    "mean",
    "max",
    "cost_microusd",
    // A total has a column of its own, so that `cost_microusd` adds up.
    "total_cost_microusd",
    "unpriced_calls",
    "estimated_calls",
    "interrupted_calls",
    "from",
    "until",
];

/// Keeps a spreadsheet from evaluating a field as a formula.
fn text(field: &str) -> String {
    let is_formula = field.trim_start().starts_with(['=', '+', '-', '@']) || field.starts_with(['\t', '\r']);
    if is_formula { format!("'{field}") } else { field.to_owned() }
}

/// A value as a field. Numbers stay numbers, even negative ones.
#[must_use]
pub fn field(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(string) => text(string),
        other => other.to_string(),
    }
}

/// Objects as rows, each with the fields that the columns name.
pub(crate) fn rows(columns: &[&str], objects: impl IntoIterator<Item = Value>) -> Vec<u8> {
    let mut writer = csv::Writer::from_writer(Vec::new());
    for object in objects {
        // Writing rows of one length into memory does not fail.
        let _ = writer.write_record(columns.iter().map(|column| field(&object[*column])));
    }
    writer.into_inner().unwrap_or_default()
}

/// The names of the columns, followed by objects as rows.
pub(crate) fn table(columns: &[&str], objects: impl IntoIterator<Item = Value>) -> Vec<u8> {
    let names: Value = columns.iter().map(|column| (*column, *column)).collect();
    rows(columns, [names].into_iter().chain(objects))
}

impl ServiceLevels {
    /// The report as a table: the objectives in total and by region, what is missing from them, all series, the
    /// outages and the total cost.
    #[must_use]
    pub fn to_csv(&self) -> Vec<u8> {
        let objective = |region: &str, outcome: &Outcome| {
            let mut row = json!(outcome);
            (row["region"], row["objective"]) = (region.into(), outcome.name.as_str().into());
            row
        };
        let mut rows: Vec<Value> = self.objectives.iter().map(|outcome| objective("", outcome)).collect();
        for region in &self.regions {
            rows.extend(region.objectives.iter().map(|outcome| objective(&region.region, outcome)));
        }
        rows.extend(self.missing_regions.iter().map(|region| json!({"region": region, "state": "missing"})));
        rows.extend(self.nodes_missing.iter().map(|node| json!({"node": node, "state": "missing"})));
        rows.extend(self.series.iter().map(|series| {
            let mut row = json!(series);
            row["window"] = self.series_window.as_ref().into();
            row
        }));
        rows.extend(self.outages.iter().map(|outage| {
            json!({"state": "outage", "region": outage.region, "value": outage.minutes, "unit": "min",
                "from": outage.from, "until": outage.until})
        }));
        rows.extend(self.cost.zip(self.period.as_ref()).map(|(cost, period)| {
            json!({"state": "total", "window": period.name, "from": period.since, "until": period.until,
                "total_cost_microusd": cost.cost_microusd, "unpriced_calls": cost.unpriced_calls,
                "estimated_calls": cost.estimated_calls, "interrupted_calls": cost.interrupted_calls})
        }));
        rows.iter_mut().for_each(|row| row["at"] = json!(self.at));
        table(&COLUMNS, rows)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formulas_stay_text_and_numbers_stay_numbers() {
        for formula in ["=1+1", "+1", "-A1", "@SUM(A1)", " =1", "\tx"] {
            assert_eq!(field(&json!(formula)), format!("'{formula}"));
        }
        assert_eq!(
            [json!({"a": "=1"}), json!(-1.5), json!(null)].map(|value| field(&value)),
            [r#"{"a":"=1"}"#, "-1.5", ""]
        );
    }
}
