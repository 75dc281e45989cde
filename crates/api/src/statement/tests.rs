//! Tests of statements and their formats.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use machine::ledger::Outage;
use serde_json::{Value, json};
use sla::{Objective, Statistic, Ticks, Window};

use super::*;
use crate::{
    cost::tests::{DAY, NOW, add_session, parse_csv, session},
    sla::Scope,
};

const WORKFLOW: &str = "=<script>alert(1)</script>";

/// The statement of February 2027, in which writes stopped for a minute and a half.
fn february() -> Statement {
    let (since, at) = (Timestamp(NOW.0 - 60 * DAY), Timestamp(NOW.0 - 20 * DAY));
    let month = StatementQuery::default().period(Some(since), NOW).unwrap();
    let mut objectives = sla::built_in(3);
    let nodes = Objective::new(Indicator::NodeAvailability, Statistic::Ratio, 0.9, Window::Month);
    objectives.push(Objective { name: "probes of nodes".into(), ..nodes });
    let scope = Scope { region: "0", objectives: &objectives, maintenance: &[], now: NOW };
    let mut measured = Measured::new(Some("a&b"));
    measured.records_since = Some(since);
    add_session(&mut measured, session("a&b", WORKFLOW), at, ("<m>", 37_110_001));
    add_session(&mut measured, session("a&b", "ask"), at, ("local", 0));
    add_session(&mut measured, session("a&b", "march"), NOW, ("<m>", 5));
    add_session(&mut measured, session("rival", "secret"), at, ("<m>", 7));
    let outages = vec![Outage { from: at, until: at.plus_millis(90_000), counts: true }];
    let ticks = Ticks { since, ticked_at: NOW, tick_ms: 2_000, outages };
    measured.add_uptime(&ServiceLevels::plan(&scope, Some(month)), &[ticks], &[], NOW);
    let report = ServiceLevels::new(&scope, Some(month), &measured).unwrap();
    Statement::new("a&b", month, report, &[("0", &measured)]).unwrap()
}

#[test]
fn the_default_month_is_the_last_full_one_with_records() {
    let month =
        |days_ago| StatementQuery::default().period(Some(Timestamp(NOW.0 - days_ago * DAY)), NOW).unwrap();
    let names = [9, 10, 100].map(|days| (month(days).name().into_owned(), month(days).is_past()));
    assert_eq!(json!(names), json!([["2027-03", false], ["2027-02", true], ["2027-02", true]]));
    for wrong in ["24h", "month", "2027-13", "2027-2", "2027-04", "2020-01"] {
        let query = StatementQuery { month: Some(wrong.into()), ..StatementQuery::default() };
        assert!(query.period(None, NOW).unwrap_err().detail.contains(wrong));
    }
}

#[test]
fn a_page_has_the_figures_and_only_text_from_users() {
    let page = february().to_html();
    for expected in
        ["a&amp;b · 2027-02", "$37.110001", "99.996 %", "1.50", "2027-02-18 12:30:30", "&lt;m&gt;"]
    {
        assert!(page.contains(expected), "{expected}: {page}");
    }
    for absent in
        ["<script", "<m>", "http:", "https:", "url(", "rival", "secret", "march", "probes", "Not final"]
    {
        assert!(!page.contains(absent), "{absent}: {page}");
    }
}

#[test]
fn a_takeover_that_may_have_lost_calls_is_named() {
    let with = |lost_sessions| {
        let takeover = TakeoverSummary { at: Text(NOW), epoch: 2, lost_sessions, region: None };
        Statement { takeovers: vec![takeover], ..february() }
    };
    assert!(with(None).to_html().contains("lost changes: not known"));
    assert!(with(Some(7)).to_html().contains("lost changes: 7"));
    assert!(!with(Some(0)).to_html().contains("took over"));
    assert!(
        parse_csv(&with(Some(7)).to_csv())
            .iter()
            .any(|row| row["section"] == "takeover" && row["failed"] == "7")
    );
}

#[test]
fn the_sections_of_a_table_agree() {
    let rows = parse_csv(&february().to_csv());
    let column = |section: &str, name: &str| -> Value {
        rows.iter().filter(|row| row["section"] == section).map(|row| row[name].clone()).collect()
    };
    assert_eq!(column("workflow", "workflow"), json!([format!("'{WORKFLOW}"), "ask"]));
    assert_eq!(column("workflow", "cost_microusd"), json!(["37110001", "0"]));
    assert_eq!(column("model", "cost_microusd"), json!(["37110001", "0"]));
    let total =
        ["cost_usd", "unpriced_calls", "sessions_completed", "final"].map(|name| column("total", name));
    assert_eq!(json!(total), json!([["37.110001"], ["1"], ["2"], ["true"]]));
    assert_eq!([column("outage", "minutes"), column("uptime", "minutes")], [json!(["1.5"]), json!(["1.5"])]);
}
