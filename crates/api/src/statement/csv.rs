//! A statement as one table, whose column `section` says what each row is about.

use serde_json::{Value, json};

use super::Statement;
use crate::{cost::CostFigures, spreadsheet};

/// The columns before those of cost and sessions.
const COLUMNS: [&str; 22] = [
    "tenant",
    "month",
    "final",
    "section",
    "name",
    "workflow",
    "provider",
    "model",
    "region",
    "from",
    "until",
    "minutes",
    "state",
    "statistic",
    "comparator",
    "target",
    "value",
    "unit",
    "compliance",
    "budget_left",
    "n",
    "failed",
];

impl Statement {
    /// The statement as a table for spreadsheets.
    #[must_use]
    pub fn to_csv(&self) -> Vec<u8> {
        let covered =
            json!({"from": self.recorded_since.unwrap_or(self.since), "until": self.until.min(self.at)});
        let mut rows: Vec<(&str, Value)> = vec![("statement", covered)];
        rows.extend(self.objectives.iter().map(|objective| {
            let mut row = json!(objective);
            (row["p50_ms"], row["p95_ms"], row["p99_ms"]) =
                (objective.p50.into(), objective.p95.into(), objective.p99.into());
            ("objective", row)
        }));
        rows.push((
            "uptime",
            json!({"value": self.uptime, "unit": "share", "minutes": self.downtime_minutes}),
        ));
        rows.extend(self.outages.iter().map(|outage| ("outage", json!(outage))));
        rows.extend(self.takeovers.iter().map(|takeover| {
            (
                "takeover",
                json!({"from": takeover.at, "region": takeover.region, "failed": takeover.lost_sessions}),
            )
        }));
        rows.extend(self.maintenance.iter().map(|period| ("maintenance", json!({"name": period}))));
        rows.extend(self.workflows.iter().map(|group| ("workflow", group.to_row())));
        rows.extend(self.models.iter().map(|group| ("model", group.to_row())));
        rows.push(("total", self.total.to_row()));
        let rows = rows.into_iter().map(|(section, mut row)| {
            (row["tenant"], row["month"]) = (self.tenant.as_str().into(), self.month.as_str().into());
            (row["final"], row["section"]) = (self.is_final.into(), section.into());
            row
        });
        spreadsheet::table(&[&COLUMNS[..], &CostFigures::COLUMNS[..]].concat(), rows)
    }
}
