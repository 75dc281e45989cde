//! The comparison accepts the true reports of a small history, and notices each way of doctoring them.

use ids::Timestamp;
use serde_json::{Value, json};

use super::{
    counters::Counters,
    downtime::Bounds,
    evidence::Evidence,
    places::{Answer, Reports, SESSIONS, SPENDING},
    site::ADMIN,
    truth::{Loss, Session, TEAM},
    vendor::{BillItem, Usage},
};

const SECOND: u64 = 1_000_000;
const DEAR: (&str, &str) = ("dear", "large");
const CHEAP: (&str, &str) = ("cheap", "small");
const CALLS: [Call; 4] = [
    ("a", "dear", "large", 100),
    ("a", "cheap", "small", 140),
    ("b", "cheap", "small", 150),
    ("b", "cheap", "small", 160),
];

/// The session, the provider, the model and the tokens of the prompt. The answer has one token.
type Call = (&'static str, &'static str, &'static str, u64);

fn at(ms: u64) -> String {
    Timestamp::from_millis(ms).to_string()
}

fn event(ms: u64, kind: &str) -> Value {
    json!({"at": at(ms), "type": kind})
}

fn attempt(ms: u64, kind: &str, calls: &[Call]) -> Value {
    let calls: Value = calls.iter().map(|call| json!({"provider": call.1, "model": call.2})).collect();
    json!({"at": at(ms), "type": kind, "step": "writer", "data": {"started_at": at(0), "report": {"calls": calls}}})
}

/// `a` falls back, works for 300 ms, and waits a minute for approval. `b` fails, and completes after a retry. The
/// cluster is held down from 100 s to 110 s.
fn evidence() -> Evidence {
    let a = vec![
        event(0, "session_started"),
        attempt(200, "step_completed", &CALLS[..2]),
        event(200, "wait_started"),
        event(60_200, "approval_decided"),
        event(60_300, "session_completed"),
    ];
    let b = vec![
        event(0, "session_started"),
        attempt(10, "step_failed", &CALLS[2..3]),
        event(10, "session_failed"),
        attempt(90, "step_completed", &CALLS[3..]),
        event(90, "session_completed"),
    ];
    let labels = [
        ("region", "1"),
        ("tenant", "shop"),
        ("workflow", "ask"),
        ("root_workflow", "ask"),
        ("version", "1"),
        (TEAM, "red"),
    ];
    let session = |(id, events): (&str, Vec<Value>)| Session {
        id: id.into(),
        key: id.into(),
        labels: labels.map(|(name, value)| (name, value.to_owned())).into(),
        events,
        loss: None,
    };
    let (held, probed) = (100 * SECOND..110 * SECOND, 99 * SECOND..112 * SECOND);
    let mut evidence = Evidence {
        sessions: [("a", a), ("b", b)].map(session).into(),
        downtime: [(String::new(), Bounds::new(vec![held], vec![probed]))].into(),
        ..Evidence::default()
    };
    CALLS.into_iter().for_each(|call| bill(&mut evidence, call));
    evidence
}

fn bill(evidence: &mut Evidence, (key, provider, model, tokens_in): Call) {
    let item =
        BillItem { role: "writer".into(), provider, model, usage: Usage::priced(provider, tokens_in, 1) };
    evidence.bill.entry(key.into()).or_default().push(item);
}

fn row((session, provider, model, tokens_in): Call) -> Value {
    json!({"session": session, "region": "1", "tenant": "shop", "workflow": "ask", "version": 1,
        "labels": {"team": "red"}, "role": "writer", "provider": provider, "model": model, "interrupted": false,
        "tokens_in": tokens_in, "tokens_out": 1, "cost_microusd": Usage::priced(provider, tokens_in, 1).cost_microusd})
}

fn group(provider: &str, calls: u64, tokens_in: u64) -> Value {
    json!({"key": {"provider": provider}, "calls": calls, "tokens_in": tokens_in, "tokens_out": calls,
        "cost_microusd": Usage::priced(provider, tokens_in, calls).cost_microusd,
        "interrupted_calls": 0, "repeated_attempts": 0})
}

fn true_reports() -> Value {
    json!({
        "calls": CALLS.map(row),
        "groups": [group("dear", 1, 100), group("cheap", 3, 450)],
        "total": {"sessions": {"started": 2, "completed": 1, "failed": 1, "canceled": 0, "retried": 1,
            "p50": 300.0, "p95": 301.0, "p99": 298.0}},
        "outages": [{"from": at(99_000), "until": at(111_000), "region": null}],
        "takeovers": [],
        "downtime_minutes": 0.2,
        "objectives": [{"name": "uptime", "failed": 12}],
    })
}

/// The differences, one per line, after some values of the true reports were replaced.
fn compare(evidence: &Evidence, changes: &[(&str, Value)]) -> String {
    let mut body = true_reports();
    for (pointer, value) in changes {
        *body.pointer_mut(pointer).unwrap() = value.clone();
    }
    let answer = Answer::new("cost", ADMIN, body.clone());
    let reports = Reports {
        tables: vec![answer.table("/groups", &["provider"], SPENDING), answer.table("/total", &[], SESSIONS)],
        calls: body["calls"].as_array().unwrap().clone(),
        with_outages: vec![answer],
    };
    evidence.compare(&reports).unwrap().1.join("\n")
}

#[track_caller]
fn assert_found(found: &str, difference: &str) {
    assert!(found.contains(difference), "expected {difference:?} in {found:?}");
}

#[test]
fn true_reports_pass_and_doctored_ones_do_not() {
    assert_eq!(compare(&evidence(), &[]), "");
    let (truth, phantom) = (true_reports(), json!({"from": at(50_000), "until": at(53_000)}));
    let (calls, groups) = (truth["calls"].as_array().unwrap(), &truth["groups"]);
    for (pointer, value, difference) in [
        ("/total/sessions/completed", json!(0), "/sessions/completed 0 instead of 1"),
        ("/total/sessions/completed", json!(2), "/sessions/completed 2 instead of 1"),
        ("/total/sessions/canceled", json!(null), "/sessions/canceled none instead of 0"),
        ("/total/sessions/p95", json!(304), "/sessions/p95 304 instead of 300"),
        ("/total/sessions/p50", json!(60_300), "/sessions/p50 60300 instead of 300"),
        ("/groups/1/cost_microusd", json!(460), r#"["cheap"] has /cost_microusd 460 instead of 459"#),
        ("/groups", json!([groups[1]]), r#"["dear"] has /cost_microusd 0 instead of 3070"#),
        ("/groups", json!([groups[0], groups[1], groups[1]]), r#"["cheap"] has two rows"#),
        ("/calls/0/provider", json!("cheap"), "a (a) has a call that is not on the bill"),
        ("/calls/0/session", json!("c"), r#""c" has calls, but no client has started it"#),
        ("/calls", json!(calls[1..]), "a (a) lacks calls that are on the bill"),
        ("/calls", json!([&calls[..], &calls[3..]].concat()), "b (b) has a call that is not on the bill"),
        ("/calls/0/interrupted", json!(true), "a (a) has 1 whole calls, but its events have 2"),
        ("/groups/0/interrupted_calls", json!(1), "/interrupted_calls 1 instead of 0"),
        ("/groups/0/repeated_attempts", json!(1), "/repeated_attempts 1 instead of 0"),
        ("/takeovers", json!([{"lost_sessions": 0}]), "the takeovers have lost [0] sessions instead of []"),
        ("/outages", json!([]), "the outages have 0.0ns of the 10.0s of downtime"),
        ("/outages/0/until", json!(at(107_900)), "the outages have 7.9s of the 10.0s of downtime"),
        ("/outages/0/from", json!(at(96_900)), "lasts 14.1s, but probes only [12.0s]"),
        ("/outages", json!([phantom, truth["outages"][0]]), "lasts 3.0s, but probes only []"),
        ("/downtime_minutes", json!(0.1), "downtime_minutes has 6.0 s of downtime, and the outages 12.0 s"),
        ("/objectives/0/failed", json!(0), "the uptime has 0.0 s of downtime"),
    ] {
        assert_found(&compare(&evidence(), &[(pointer, value)]), difference);
    }
}

#[test]
fn an_outage_may_be_off_by_one_tick_in_either_direction() {
    for (from, until) in [(100, 108), (97, 111)] {
        let changes = [
            ("/outages/0", json!({"from": at(from * 1_000), "until": at(until * 1_000)})),
            ("/downtime_minutes", json!((until - from) as f64 / 60.0)),
            ("/objectives/0/failed", json!(until - from)),
        ];
        assert_eq!(compare(&evidence(), &changes), "");
    }
}

/// The evidence after `b` was cut off at 5 ms, during a further call of `dear` if that `is_billed`.
fn cut_evidence(is_billed: bool) -> Evidence {
    let mut evidence = evidence();
    evidence.sessions[1]
        .events
        .insert(1, json!({"at": at(5), "type": "step_redispatched", "step": "writer"}));
    if is_billed {
        bill(&mut evidence, ("b", "dear", "large", 300));
    }
    evidence
}

/// A row of `b` for a call that was cut off after its prompt.
fn interrupted((provider, model): (&'static str, &'static str), tokens_in: u64) -> Value {
    let mut row = row(("b", provider, model, tokens_in));
    (row["interrupted"], row["tokens_out"]) = (true.into(), 0.into());
    row["cost_microusd"] = Usage::priced(provider, tokens_in, 0).cost_microusd.into();
    row
}

/// The differences of reports that have only rows: the true ones, and these.
fn compare_rows(evidence: &Evidence, more: &[&Value]) -> String {
    let calls = CALLS.map(row).into_iter().chain(more.iter().copied().cloned()).collect();
    evidence.compare(&Reports { calls, ..Reports::default() }).unwrap().1.join("\n")
}

#[test]
fn a_call_that_was_cut_off_has_exactly_one_row_with_at_most_its_usage() {
    let (cut, partial) = (cut_evidence(true), interrupted(DEAR, 20));
    let (mut mispriced, mut whole) = (partial.clone(), partial.clone());
    (mispriced["cost_microusd"], whole["interrupted"]) = (1.into(), false.into());
    assert_eq!(compare_rows(&cut, &[&partial]), "");
    assert_eq!(compare_rows(&cut, &[&row(("b", "dear", "large", 300))]), "", "it may have ended in time");
    for (rows, difference) in [
        (&[][..], "b (b) lacks calls that are on the bill of dear"),
        (&[&interrupted(CHEAP, 20)], "b (b) lacks calls that are on the bill of dear"),
        (&[&partial, &partial], "b (b) has 2 interrupted and 0 lost calls of dear after 1 cuts"),
        (&[&interrupted(DEAR, 301)], "b (b) has a call that is not on the bill"),
        (&[&mispriced], "b (b) has a call that is not on the bill"),
        (&[&whole], "b (b) has a call that is not on the bill"),
    ] {
        assert_found(&compare_rows(&cut, rows), difference);
    }
}

#[test]
fn each_cut_explains_one_row_of_a_request_that_never_arrived() {
    let (cut, unsent) = (cut_evidence(false), interrupted(DEAR, 20));
    assert_eq!(compare_rows(&cut, &[&unsent]), "");
    assert_found(&compare_rows(&evidence(), &[&unsent]), "1 calls that no vendor has received after 0 cuts");
    let two = [&unsent, &interrupted(CHEAP, 20)];
    assert_found(&compare_rows(&cut, &two), "2 calls that no vendor has received after 1 cuts");
    assert_found(&compare_rows(&cut, &[&interrupted(DEAR, 200)]), "has a call that is not on the bill");
}

#[test]
fn only_a_fault_that_loses_the_journal_explains_a_missing_row() {
    let mut cut = cut_evidence(true);
    cut.lossy.push(SECOND..2 * SECOND);
    assert_found(&compare_rows(&cut, &[]), "b (b) lacks calls");
    cut.lossy.push(0..SECOND);
    assert_eq!(compare_rows(&cut, &[]), "");
    bill(&mut cut, ("b", "dear", "large", 310));
    assert_found(&compare_rows(&cut, &[]), "b (b) lacks calls");
    assert_found(&compare_rows(&cut, &[&interrupted(DEAR, 20)]), "1 interrupted and 1 lost calls of dear");
}

#[test]
fn interrupted_calls_and_repeated_attempts_are_counted_exactly() {
    let calls: Value = CALLS.map(row).into_iter().chain([interrupted(DEAR, 20)]).collect();
    let found = compare(&cut_evidence(true), &[("/calls", calls)]);
    assert_found(&found, r#"["dear"] has /interrupted_calls 0 instead of 1"#);
    assert_found(&found, r#"[""] has /repeated_attempts 0 instead of 1"#);
}

#[test]
fn of_lost_sessions_only_the_number_and_the_calls_count_once_the_former_owner_is_back() {
    let mut evidence = evidence();
    let lost =
        Session { id: "c".into(), key: "c".into(), loss: Some(Loss::Whole), ..evidence.sessions[1].clone() };
    evidence.sessions.push(Session { events: vec![event(0, "session_started")], ..lost });
    bill(&mut evidence, ("c", "cheap", "small", 100));
    let takeover = |lost: Option<u64>| ("/takeovers", json!([{"lost_sessions": lost}]));
    assert_eq!(compare(&evidence, &[takeover(None)]), "");
    assert_found(&compare(&evidence, &[]), "the takeovers have lost [] sessions instead of [null]");
    assert_found(&compare(&evidence, &[takeover(Some(0))]), "lost [0] sessions instead of [null]");

    evidence.has_returned = true;
    let calls = ("/calls", CALLS.into_iter().chain([("c", "cheap", "small", 100)]).map(row).collect());
    let salvaged = [calls.clone(), ("/groups/1", group("cheap", 4, 550)), takeover(Some(1))];
    let with = |change| compare(&evidence, &[&salvaged[..], &[change]].concat());
    assert_eq!(compare(&evidence, &salvaged), "");
    assert_found(&compare(&evidence, &[takeover(Some(1))]), "c (c) lacks calls that are on the bill");
    assert_found(&compare(&evidence, &[calls]), r#"["cheap"] has /calls 3 instead of 4"#);
    assert_found(&with(takeover(None)), "lost [null] sessions instead of [1]");
    assert_found(&with(takeover(Some(2))), "lost [2] sessions instead of [1]");
    assert_found(&with(("/total/sessions/started", json!(3))), "/sessions/started 3 instead of 2");
}

#[test]
fn a_router_lists_each_outage_under_its_region() {
    let mut evidence = evidence();
    let down = evidence.downtime.remove("").unwrap();
    evidence.downtime = [("1".into(), down), ("2".into(), Bounds::new(Vec::new(), Vec::new()))].into();
    let listed_in = |region: Value| compare(&evidence, &[("/outages/0/region", region)]);
    assert_eq!(listed_in(json!("1")), "");
    assert_found(&listed_in(json!("2")), "lasts 12.0s, but probes only []");
    assert_found(&listed_in(json!(null)), r#"the unknown region "" has outages"#);
}

#[test]
fn a_counter_that_repeats_calls_after_a_restart_is_caught() {
    let reports =
        Reports { calls: true_reports()["calls"].as_array().unwrap().clone(), ..Reports::default() };
    let facts = evidence().compare(&reports).unwrap().0;
    let metrics = |cost: u64| format!("orchestra_model_cost_microusd_total{{model=\"a b\"}} {cost}\n");
    let mut counters = Counters::default();
    counters.keep("node", &metrics(3_479));
    assert!(counters.differences("node", &metrics(50), &facts, false).is_empty());
    assert_eq!(
        counters.differences("node", &metrics(51), &facts, false),
        ["/metrics: orchestra_model_cost_microusd_total has increased by 3530 of 3529"]
    );
    assert!(counters.differences("node", &metrics(49), &facts, true)[0].ends_with("by 3528 of 3529"));
}
