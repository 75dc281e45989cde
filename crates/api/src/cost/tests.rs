//! Tests of reports of cost and lists of calls.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use ids::Timestamp;
use machine::{
    Charge, Pricing, Usage,
    ledger::{self, CallCursor},
};
use serde_json::{Value, json};
use sla::{Cell, Counts, Indicator, Measured, Sample, Series, SeriesRef, Span};

use super::*;

/// 2027-03-10T12:30:30Z.
pub(crate) const NOW: Timestamp = Timestamp(1_804_681_830_000_000);
pub(crate) const DAY: u64 = 86_400_000_000;

fn charge(cost_microusd: u64) -> Charge {
    let pricing = if cost_microusd == 0 { Pricing::Unpriced } else { Pricing::Table };
    Charge { usage: Usage { tokens_in: 10, tokens_out: 5, cost_microusd }, pricing, ..Charge::default() }
}

/// Adds a session that has completed after a second, with one call of a model.
pub(crate) fn add_session(
    measured: &mut Measured,
    session: SeriesRef<'_>,
    at: Timestamp,
    (model, cost): (&str, u64),
) {
    let call = Sample { spending: charge(cost).into(), ..Sample::duration(1_000) };
    for (series, sample) in [
        (SeriesRef { indicator: Indicator::SessionStart, ..session }, Sample::outcome(true)),
        (SeriesRef { indicator: Indicator::SessionCompletion, ..session }, Sample::duration(1_000_000)),
        (SeriesRef { indicator: Indicator::AgentResponse, provider: "p", model, ..session }, call),
    ] {
        let mut counts = Counts::default();
        counts.record(&sample);
        let slot = Span::Minute.slot(at);
        measured.add_cell(&Cell { span: Span::Minute, slot, series: series.to_series(), counts });
    }
}

pub(crate) fn session<'a>(tenant: &'a str, workflow: &'a str) -> SeriesRef<'a> {
    SeriesRef { tenant, workflow, ..SeriesRef::new(Indicator::SessionStart) }
}

/// The rows of a table, each by the names of the columns.
pub(crate) fn parse_csv(table: &[u8]) -> Vec<Value> {
    let mut reader = csv::Reader::from_reader(table);
    let names = reader.headers().unwrap().clone();
    reader.records().map(|row| names.iter().zip(&row.unwrap()).collect()).collect()
}

fn region() -> Measured {
    let mut measured = Measured::default();
    (measured.records_since, measured.labels) = (Some(Timestamp(NOW.0 - 5 * DAY)), vec!["team".into()]);
    add_session(&mut measured, SeriesRef { version: 10, ..session("a", "ask") }, NOW, ("m", 1));
    add_session(
        &mut measured,
        SeriesRef { version: 2, ..session("a", "ask") },
        Timestamp(NOW.0 - DAY),
        ("m", 20),
    );
    add_session(
        &mut measured,
        SeriesRef { root_workflow: "ask", ..session("a", "=part") },
        NOW,
        ("n", 1_000_300),
    );
    add_session(&mut measured, session("b", "free"), NOW, ("local", 0));
    measured
}

fn report(query: Value, regions: &[(&str, &Measured)]) -> crate::Result<CostReport> {
    serde_json::from_value::<CostQuery>(query).unwrap().request(NOW)?.report(regions)
}

fn costs(report: &CostReport) -> Value {
    let row = |group: &CostGroup| -> Value {
        group.key.values().cloned().chain([group.figures.cost.cost_microusd.into()]).collect()
    };
    report.groups.iter().map(row).collect()
}

#[test]
fn groups_of_every_kind_add_up_to_the_total() {
    let region = region();
    for (by, expected) in [
        ("version", json!([[null, 1_000_300], [2, 20], [10, 1]])),
        ("root_workflow", json!([["ask", 1_000_321], ["free", 0]])),
        ("model", json!([["local", 0], ["m", 21], ["n", 1_000_300]])),
        (
            "day,tenant",
            json!([["2027-03-09", "a", 20], ["2027-03-10", "a", 1_000_301], ["2027-03-10", "b", 0]]),
        ),
        ("label:team", json!([[null, 1_000_321]])),
    ] {
        let report = report(json!({"by": by}), &[("0", &region)]).unwrap();
        assert_eq!(costs(&report), expected, "{by}");
        let CostFigures { cost, sessions } = report.total;
        assert_eq!((cost.cost_microusd, cost.calls, cost.unpriced_calls), (1_000_321, 4, 1));
        assert_eq!(sessions.map(|sessions| (sessions.started, sessions.completed)), Some((4, 4)));
        assert_eq!(report.groups[0].figures.sessions.is_none(), by == "model");
    }
}

#[test]
fn a_region_that_is_younger_than_the_period_is_no_error() {
    let (old, mut young) = (region(), Measured::default());
    young.records_since = Some(NOW);
    let query = json!({"by": "region", "since": "2027-03-09", "until": "2027-03-10"});
    assert_eq!(costs(&report(query.clone(), &[("us", &young), ("eu", &old)]).unwrap()), json!([["eu", 20]]));
    assert!(report(query, &[("us", &young)]).unwrap_err().detail.contains("the records begin"));
}

#[test]
fn mistakes_in_a_query_are_named() {
    for (query, expected) in [
        (json!({"by": "label:owner"}), "sla.labels"),
        (json!({"by": "workflow,colour"}), "found \"colour\""),
        (json!({"by": "day,day"}), "twice"),
        (json!({"window": "2025-01"}), "no longer kept"),
    ] {
        let refusal = report(query, &[("0", &region())]).unwrap_err();
        assert!(refusal.detail.contains(expected), "{refusal}");
    }
}

#[test]
fn a_table_has_exact_money_and_no_formulas() {
    let rows =
        parse_csv(&report(json!({"by": "workflow", "model": "n"}), &[("0", &region())]).unwrap().to_csv());
    let cells = |row: &Value| json!([row["row"], row["workflow"], row["cost_usd"], row["sessions_started"]]);
    let expected = json!([["group", "'=part", "1.000300", ""], ["total", "", "1.000300", ""]]);
    assert_eq!(rows.iter().map(cells).collect::<Value>(), expected);
}

#[test]
fn pages_of_several_regions_have_every_call_once() {
    let call = |number: u64| {
        let (at, series) = (Timestamp(NOW.0 - 100 + number / 2), Series::new(Indicator::AgentResponse));
        let charge = charge(number);
        let call = ledger::BilledCall {
            at,
            session: None,
            step: None,
            series,
            latency_ms: 1,
            failure: None,
            charge,
        };
        (CallCursor { tenant: "a.b".into(), at, origin: number.into(), number: 0 }, call)
    };
    for limit in [1, 3, 20, 50] {
        let (mut query, mut listed) = (BilledCallsQuery::default(), Vec::new());
        loop {
            let position = query.position(None, NOW).unwrap();
            let page = |region: u64| {
                let calls = (0..20).filter(|number| u64::from(number % 5 == 0) == region).map(call);
                let found = calls.filter(|(cursor, _)| Some(cursor) > position.after.as_ref());
                let page = BilledCallPage::new("0", (&position, limit), found.take(limit + 1).collect());
                (format!("r{region}"), page)
            };
            let page = BilledCallPage::merge(vec![page(0), page(1)], &position, limit).unwrap();
            assert!(page.calls.len() <= limit);
            listed
                .extend(page.calls.into_iter().map(|call| (call.charge.cost_microusd, call.region == "r1")));
            query.cursor = page.next_cursor;
            if query.cursor.is_none() {
                break;
            }
        }
        assert_eq!(listed, (0..20).map(|number| (number, number % 5 == 0)).collect::<Vec<_>>(), "{limit}");
    }
}

#[test]
fn a_cursor_keeps_its_period_and_old_calls_are_refused() {
    let hour = BilledCallsQuery { window: Some("1h".into()), ..BilledCallsQuery::default() };
    let first = hour.position(None, NOW).unwrap();
    let next = BilledCallsQuery { cursor: Some(first.to_string()), ..hour };
    assert_eq!(next.position(None, Timestamp(NOW.0 + DAY)).unwrap().period, first.period);
    for (query, expected) in [
        (json!({"window": "2026-12"}), "kept only since 2027-01-01"),
        (json!({"window": "2026-10"}), "the records begin"),
        (json!({"cursor": "1.2.x"}), "cursor: expected"),
    ] {
        let query: BilledCallsQuery = serde_json::from_value(query).unwrap();
        let refusal = query.position(Some(Timestamp(NOW.0 - 90 * DAY)), NOW).unwrap_err();
        assert!(refusal.detail.contains(expected), "{refusal}");
    }
}
