//! A statement as a page that can be saved, sent and printed: it has no script, and refers to nothing else.
//!
//! **Invariant:** text enters the page only through the methods of [`Page`], which escape it.

use std::fmt::Write as _;

use ids::Timestamp;
use minijinja::HtmlEscape;

use super::{Statement, StatementObjective};
use crate::{
    cost::{CostFigures, CostGroup},
    display::{dollars, duration},
    sla::State,
};

const STYLE: &str = include_str!("style.css");
/// Stands for a figure that was not measured.
const ABSENT: &str = "–";

/// A cell of a table: its class, and its text.
type Cell = (&'static str, String);

/// HTML under construction. Writing to a string does not fail.
struct Page(String);

impl Page {
    fn markup(&mut self, markup: &'static str) {
        self.0.push_str(markup);
    }

    fn element(&mut self, tag: &'static str, class: &'static str, text: &str) {
        let _ = match class {
            "" => write!(self.0, "<{tag}>{}</{tag}>", HtmlEscape(text)),
            _ => write!(self.0, "<{tag} class=\"{class}\">{}</{tag}>", HtmlEscape(text)),
        };
    }

    /// Adds a table. A title is aligned like the first cell below it.
    fn table(&mut self, titles: &[&str], rows: &[Vec<Cell>], total: Option<Vec<Cell>>) {
        let Some(first) = rows.first().or(total.as_ref()) else { return };
        self.markup("\n<table><thead><tr>");
        for (title, (class, _)) in titles.iter().zip(first) {
            self.element("th", if *class == "text" { "text" } else { "" }, title);
        }
        self.markup("</tr></thead><tbody>\n");
        let total = total.iter().map(|row| ("<tr class=\"total\">", row));
        for (opening, row) in rows.iter().map(|row| ("<tr>", row)).chain(total) {
            self.markup(opening);
            row.iter().for_each(|(class, text)| self.element("td", class, text));
            self.markup("</tr>\n");
        }
        self.markup("</tbody></table>\n");
    }
}

impl Statement {
    /// The statement as a complete HTML document.
    #[must_use]
    pub fn to_html(&self) -> String {
        let mut page = Page(String::new());
        page.markup(concat!(
            "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\">\n",
            "<meta http-equiv=\"Content-Security-Policy\" content=\"default-src 'none'; style-src 'unsafe-inline'\">\n",
            "<meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n",
        ));
        page.element("title", "", &format!("Statement {}: {}", self.month, self.tenant));
        page.markup("\n<style>\n");
        page.markup(STYLE);
        page.markup("</style></head>\n<body><main>\n");
        self.write_summary(&mut page);
        self.write_objectives(&mut page);
        self.write_uptime(&mut page);
        self.write_sessions(&mut page);
        self.write_cost(&mut page);
        let footer = format!("Made by Orchestra at {}. All times are in UTC.", time(self.at.0));
        page.element("footer", "", &footer);
        page.markup("\n</main></body></html>\n");
        page.0
    }

    fn write_summary(&self, page: &mut Page) {
        page.markup("<header><p>Statement of service levels and cost</p>");
        page.element("h1", "", &format!("{} · {}", self.tenant, self.month));
        page.element("p", "", &format!("From {} until {} UTC", time(self.since.0), time(self.until.0)));
        page.markup("</header>\n");
        if !self.is_final {
            let notice =
                format!("Not final: the month has not ended. The figures are as of {}.", time(self.at.0));
            page.element("p", "notice", &notice);
        }
        if let Some(since) = self.recorded_since {
            page.element("p", "notice", &format!("The records begin at {}.", time(since.0)));
        }
        for takeover in self.takeovers.iter().filter(|takeover| takeover.lost_sessions != Some(0)) {
            let lost =
                takeover.lost_sessions.map_or_else(|| "not known".to_owned(), |count| count.to_string());
            let notice = format!(
                "A standby took over at {}, so the calls just before that may be missing from the cost. Sessions that \
                 lost changes: {lost}.",
                time(takeover.at.0)
            );
            page.element("p", "notice", &notice);
        }
        let count = |state| self.objectives.iter().filter(|objective| objective.state == state).count();
        let (met, breached) = (count(State::Met), count(State::Breached));
        let tiles = [
            (
                "Objectives met",
                if breached > 0 { "breached" } else { "" },
                format!("{met} of {}", met + breached),
            ),
            ("Uptime", "", optional(self.uptime, share)),
            ("Sessions completed", "", self.total.sessions.unwrap_or_default().completed.to_string()),
            ("Cost", "", dollars(self.total.cost.cost_microusd)),
        ];
        page.markup("\n<dl>");
        for (title, class, figure) in tiles {
            page.markup("<div>");
            page.element("dt", "", title);
            page.element("dd", class, &figure);
            page.markup("</div>");
        }
        page.markup("</dl>\n");
    }

    fn write_objectives(&self, page: &mut Page) {
        page.markup("<h2>Objectives</h2>");
        let titles = [
            "Objective",
            "Target",
            "Achieved",
            "Verdict",
            "P50",
            "P95",
            "P99",
            "Measured",
            "Failed",
            "Error budget left",
        ];
        page.table(&titles, &self.objectives.iter().map(objective_row).collect::<Vec<_>>(), None);
        page.markup(
            "<p class=\"note\">The error budget is the share of measurements that may miss a target. An objective \
             with too few measurements has no verdict. Uptime is measured in seconds.</p>\n",
        );
    }

    fn write_uptime(&self, page: &mut Page) {
        page.markup("<h2>Uptime and outages</h2>");
        let summary = format!(
            "Sessions could be started and advanced {} of the time. Minutes of downtime: {}.",
            optional(self.uptime, share),
            optional(self.downtime_minutes, minutes)
        );
        page.element("p", "", &summary);
        let has_regions = self.outages.iter().any(|outage| outage.region.is_some());
        let rows = self.outages.iter().map(|outage| {
            let until = if outage.open { "not ended".to_owned() } else { time(outage.until.0) };
            let mut row = vec![text(time(outage.from.0)), text(until), figure(minutes(outage.minutes))];
            row.extend(has_regions.then(|| figure(outage.region.as_deref().unwrap_or(ABSENT))));
            row
        });
        page.table(&["Outage from", "Until", "Minutes", "Region"], &rows.collect::<Vec<_>>(), None);
        let maintenance: Vec<_> = self.maintenance.iter().map(|period| vec![text(period)]).collect();
        page.table(&["Announced maintenance, which does not count as downtime"], &maintenance, None);
    }

    fn write_sessions(&self, page: &mut Page) {
        page.markup("<h2>Sessions</h2>");
        let row = |name: Cell, figures: &CostFigures| -> Vec<Cell> {
            let sessions = figures.sessions.unwrap_or_default();
            let counts =
                [sessions.started, sessions.completed, sessions.failed, sessions.canceled, sessions.retried];
            let percentiles =
                [sessions.p50, sessions.p95, sessions.p99].map(|ms| figure(optional(ms, duration)));
            [name].into_iter().chain(counts.map(figure)).chain(percentiles).collect()
        };
        let named = self.workflows.iter().filter(|group| !group.key["workflow"].is_null());
        let rows: Vec<_> = named.map(|group| row(label(group, "workflow"), &group.figures)).collect();
        let titles =
            ["Workflow", "Started", "Completed", "Failed", "Canceled", "Retries", "P50", "P95", "P99"];
        page.table(&titles, &rows, Some(row(text("Total"), &self.total)));
        page.markup(
            "<p class=\"note\">A session counts once, at its first end. Durations are those of completed sessions, \
             without waits for people.</p>\n",
        );
    }

    fn write_cost(&self, page: &mut Page) {
        let tables = [
            ("Cost by workflow", &self.workflows, &[("workflow", "Workflow")][..]),
            ("Cost by model", &self.models, &[("provider", "Provider"), ("model", "Model")][..]),
        ];
        for (heading, groups, keys) in tables {
            page.element("h2", "", heading);
            let mut titles: Vec<&str> = keys.iter().map(|(_, title)| *title).collect();
            titles.extend([
                "Calls",
                "Tokens in",
                "Of these cached",
                "Tokens out",
                "Of these reasoning",
                "Cost",
            ]);
            let row =
                |group: &CostGroup| cost_row(keys.iter().map(|(key, _)| label(group, key)), &group.figures);
            let total = cost_row(["Total", ""].into_iter().take(keys.len()).map(text), &self.total);
            // A call that was lost with a node has no model, and is only counted below.
            let used = groups.iter().filter(|group| {
                group.figures.cost.calls > 0
                    || group.key.values().any(|name| !name.is_null())
                    || group.figures.cost.cost_microusd > 0
            });
            page.table(&titles, &used.map(row).collect::<Vec<_>>(), Some(total));
        }
        page.markup("<h2>Calls to reconcile</h2>");
        let cost = &self.total.cost;
        let saved = format!("No model was called, which saved {}.", dollars(cost.saved_microusd));
        let rows = [
            (
                "Unpriced calls",
                "The model has no known price, so the cost leaves them out.",
                cost.unpriced_calls,
            ),
            (
                "Estimated calls",
                "The provider reported no tokens, so they were estimated.",
                cost.estimated_calls,
            ),
            (
                "Interrupted calls",
                "They were cut off, so the provider may have billed more.",
                cost.interrupted_calls,
            ),
            ("Answers from the cache", saved.as_str(), cost.cache_hits),
        ];
        let rows = rows.map(|(kind, meaning, count)| vec![text(kind), text(meaning), figure(count)]);
        page.table(&["Kind", "Meaning", "Number"], &rows, None);
    }
}

fn objective_row(objective: &StatementObjective) -> Vec<Cell> {
    let is_share = objective.unit == "share";
    let number = if is_share { share } else { duration };
    let target = match is_share {
        true => format!("≥ {}", number(objective.target)),
        false => format!("{} {} {}", objective.statistic, objective.comparator, number(objective.target)),
    };
    let (class, verdict) = match objective.state {
        State::Met => ("met", "met"),
        State::Breached => ("breached", "breached"),
        State::InsufficientData => ("unknown", "too little data"),
    };
    let achieved = figure(optional(objective.value, number));
    let region = objective.region.map(|number| format!(" (region {number})")).unwrap_or_default();
    let mut row =
        vec![text(objective.name.clone() + &region), figure(target), achieved, (class, verdict.to_owned())];
    row.extend([objective.p50, objective.p95, objective.p99].map(|ms| figure(optional(ms, duration))));
    row.extend([objective.n, objective.failed].map(figure));
    row.push(figure(optional(objective.budget_left, |left| format!("{:.1} %", 100.0 * left))));
    row
}

fn cost_row(labels: impl Iterator<Item = Cell>, CostFigures { cost, .. }: &CostFigures) -> Vec<Cell> {
    let counts = [cost.calls, cost.tokens_in, cost.tokens_cached, cost.tokens_out, cost.tokens_reasoning];
    let unpriced = if cost.unpriced_calls > 0 { " + unpriced" } else { "" };
    labels.chain(counts.map(figure)).chain([figure(dollars(cost.cost_microusd) + unpriced)]).collect()
}

fn label(group: &CostGroup, key: &str) -> Cell {
    text(group.key[key].as_str().unwrap_or("(none)"))
}

fn text(text: impl Into<String>) -> Cell {
    ("text", text.into())
}

fn figure(figure: impl ToString) -> Cell {
    ("", figure.to_string())
}

fn optional(number: Option<f64>, format: fn(f64) -> String) -> String {
    number.map_or_else(|| ABSENT.to_owned(), format)
}

/// A share in percent, rounded down, so that a month with an outage never reads as 100 %.
fn share(share: f64) -> String {
    // The addend keeps a share such as 0.999, which no float has exactly, from losing its last digit.
    format!("{} %", (share * 1e5 + 1e-6).floor() / 1e3)
}

fn minutes(minutes: f64) -> String {
    format!("{minutes:.2}")
}

/// A time in UTC, to the second.
fn time(at: Timestamp) -> String {
    format!("{:.19}", at.to_string().replace('T', " "))
}
