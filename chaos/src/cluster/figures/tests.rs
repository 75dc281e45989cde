//! The comparison accepts the true reports of a small history, and notices each way of doctoring them.

use ids::Timestamp;
use serde_json::{Value, json};

use super::{
    Evidence,
    counters::Counters,
    downtime::Bounds,
    places::{Answer, Reports, SESSIONS, SPENDING},
    site::ADMIN,
    truth::{Session, TEAM},
    vendor::{ATTEMPT_COST_MAX, BillItem, Usage},
};

const SECOND: u64 = 1_000_000;
/// The provider, the model and the cost of each call, by session.
const CALLS: [(&str, &str, &str, u64); 4] = [
    ("a", "dear", "large", 900),
    ("a", "cheap", "small", 40),
    ("b", "cheap", "small", 50),
    ("b", "cheap", "small", 60),
];

fn at(ms: u64) -> String {
    Timestamp::from_millis(ms).to_string()
}

fn event(ms: u64, kind: &str) -> Value {
    json!({"at": at(ms), "type": kind})
}

fn attempt(ms: u64, kind: &str, calls: &[(&str, &str, &str, u64)]) -> Value {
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
    let labels =
        [("tenant", "shop"), ("workflow", "ask"), ("root_workflow", "ask"), ("version", "1"), (TEAM, "red")];
    let session = |(id, events): (&str, Vec<Value>)| Session {
        id: id.into(),
        key: id.into(),
        labels: labels.map(|(name, value)| (name, value.to_owned())).into(),
        events,
    };
    let (held, probed) = (100 * SECOND..110 * SECOND, 99 * SECOND..112 * SECOND);
    let mut evidence = Evidence {
        sessions: [("a", a), ("b", b)].map(session).into(),
        bill: super::Bill::new(),
        downtime: Bounds::new(vec![held], vec![probed]),
    };
    CALLS.into_iter().for_each(|call| bill(&mut evidence, call));
    evidence
}

fn bill(
    evidence: &mut Evidence,
    (key, provider, model, cost_microusd): (&str, &'static str, &'static str, u64),
) {
    let usage = Usage { tokens_in: 10, tokens_out: 1, cost_microusd };
    evidence.bill.entry(key.into()).or_default().push(BillItem {
        role: "writer".into(),
        provider,
        model,
        usage,
    });
}

fn true_reports() -> Value {
    let row = |(session, provider, model, cost): (&str, &str, &str, u64)| {
        json!({"session": session, "tenant": "shop", "workflow": "ask", "version": 1, "labels": {"team": "red"},
            "role": "writer", "provider": provider, "model": model, "interrupted": false,
            "tokens_in": 10, "tokens_out": 1, "cost_microusd": cost})
    };
    let group = |provider: &str, calls: u64, cost: u64| {
        json!({"key": {"provider": provider}, "calls": calls, "tokens_in": 10 * calls, "tokens_out": calls,
            "cost_microusd": cost})
    };
    json!({
        "calls": CALLS.map(row),
        "interrupted": 0,
        "groups": [group("dear", 1, 900), group("cheap", 3, 150)],
        "total": {"sessions": {"started": 2, "completed": 1, "failed": 1, "canceled": 0, "retried": 1,
            "p50": 300.0, "p95": 301.0, "p99": 298.0}},
        "outages": [{"from": at(99_000), "until": at(111_000)}],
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
        interrupted_calls: body["interrupted"].as_u64().unwrap(),
        with_outages: vec![("report".into(), body)],
    };
    evidence.compare(&reports).unwrap().1.join("\n")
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
        ("/groups/1/cost_microusd", json!(151), r#"["cheap"] has /cost_microusd 151 instead of 150"#),
        ("/groups", json!([groups[1]]), r#"["dear"] has /cost_microusd 0 instead of 900"#),
        ("/groups", json!([groups[0], groups[1], groups[1]]), r#"["cheap"] has two rows"#),
        ("/calls/0/provider", json!("cheap"), "a (a) has a call that is not on the bill"),
        ("/calls/0/session", json!("c"), r#""c" has calls, but no client has started it"#),
        ("/calls", json!(calls[1..]), "a (a) lacks calls that are on the bill"),
        ("/calls", json!([&calls[..], &calls[3..]].concat()), "b (b) has a call that is not on the bill"),
        ("/interrupted", json!(1), "1 calls are interrupted, but at most 0 attempts were"),
        ("/outages", json!([]), "the outages have 0.0ns of the 10.0s of downtime"),
        ("/outages/0/until", json!(at(106_000)), "the outages have 6.0s of the 10.0s of downtime"),
        ("/outages/0/from", json!(at(95_000)), "lasts 16.0s, but probes only [12.0s]"),
        ("/outages", json!([phantom, truth["outages"][0]]), "lasts 3.0s, but probes only []"),
        ("/downtime_minutes", json!(0.1), "downtime_minutes has 6.0 s of downtime, and the outages 12.0 s"),
        ("/objectives/0/failed", json!(0), "the uptime has 0.0 s of downtime"),
    ] {
        let found = compare(&evidence(), &[(pointer, value)]);
        assert!(found.contains(difference), "{pointer}: expected {difference:?} in {found:?}");
    }
}

#[test]
fn the_bill_exceeds_the_ledger_only_by_interrupted_calls() {
    let mut evidence = evidence();
    bill(&mut evidence, ("b", "dear", "large", ATTEMPT_COST_MAX));
    let counted = [("/interrupted", json!(1))];
    assert!(compare(&evidence, &counted).contains("b (b) lacks calls"), "no call of it was cut off");
    evidence.sessions[1].events.insert(1, event(5, "step_redispatched"));
    assert_eq!(compare(&evidence, &counted), "");
    assert!(compare(&evidence, &[]).ends_with("with 0 interrupted"));
    bill(&mut evidence, ("b", "cheap", "small", 1));
    assert!(compare(&evidence, &counted).ends_with("with 1 interrupted"));
}

#[test]
fn a_counter_that_repeats_calls_after_a_restart_is_caught() {
    let reports =
        Reports { calls: true_reports()["calls"].as_array().unwrap().clone(), ..Reports::default() };
    let facts = evidence().compare(&reports).unwrap().0;
    let metrics = |cost: u64| format!("orchestra_model_cost_microusd_total{{model=\"a b\"}} {cost}\n");
    let mut counters = Counters::default();
    counters.keep("node", &metrics(1_000));
    assert!(counters.differences("node", &metrics(50), &facts, false).is_empty());
    assert_eq!(
        counters.differences("node", &metrics(51), &facts, false),
        ["/metrics: orchestra_model_cost_microusd_total has increased by 1051 of 1050"]
    );
    assert!(counters.differences("node", &metrics(49), &facts, true)[0].ends_with("by 1049 of 1050"));
}
