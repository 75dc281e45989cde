#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use super::*;
use crate::{Collector, Error, Sample, SeriesRef, Spending, built_in as objectives};

fn rule(when: &str) -> Result<Rule, Error> {
    let text = format!("[[alerts]]\nname = \"x\"\nwhen = {when:?}\nseverity = \"warning\"\n");
    parse(&text).map(|mut rules| rules.remove(0))
}

fn at(seconds: u64) -> Timestamp {
    Timestamp(1_700_000_000_000_000 + seconds * 1_000_000)
}

/// Evaluates a rule with only the cells that it asks for.
fn evaluate(rule: &Rule, collector: &Collector, gauges: &Gauges) -> Option<Reading> {
    let (mut plan, mut measured) = (Plan::default(), Measured::default());
    rule.add_to(&mut plan, at(0));
    for (span, detail, slots) in plan.reads() {
        for cell in collector.cells() {
            let (slot, series) = (span.slot(cell.span.begin(cell.slot)), cell.series.as_ref());
            let series = if detail == Detail::Totals { series.totals() } else { series };
            if slots.contains(&slot) {
                measured.add(span, slot, &series.to_series(), &cell.counts);
            }
        }
    }
    rule.evaluate(&measured, gauges, at(0))
}

fn holds(when: &str, collector: &Collector, gauges: &Gauges) -> Option<bool> {
    evaluate(&rule(when).unwrap(), collector, gauges).map(|reading| reading.holds)
}

#[test]
fn built_in_rules_have_the_documented_thresholds() {
    let rules = parse(BUILT_IN).unwrap();
    assert_eq!((rules.len(), rules.clone()), (41, built_in()));
    let of = |name: &str| rules.iter().find(|rule| rule.name == name).unwrap();
    assert_eq!((of("high latency").hold_ms, of("high latency").severity), (300_000, Severity::Warning));
    assert_eq!(of("error spike").severity, Severity::Critical);
    // Where the documentation names no comparator, the plausible one: too few cache hits or workers are
    // bad.
    for (name, above, limit) in [
        ("high latency", true, 500e3),
        ("error spike", true, 0.05),
        ("queue depth", true, 1_000.0),
        ("task error rate", true, 0.05),
        ("task duration", true, 300e6),
        ("worker count", false, 2.0),
        ("Redis memory", true, 0.8),
        ("session initialization", true, 5e6),
        ("cache hit rate", false, 0.6),
        ("memory usage", true, 0.85),
        ("recovery activations", true, 5.0),
        ("agent fallback rate", true, 0.3),
    ] {
        let Condition::Threshold { above: is_above, limit: is, .. } = &of(name).condition else {
            panic!("{name}")
        };
        assert_eq!((*is_above, *is), (above, limit), "{name}");
    }
}

#[test]
fn rules_compare_in_the_right_direction_and_need_enough_data() {
    let (collector, series, mut gauges) =
        (Collector::default(), SeriesRef::new(Indicator::ApiLatency), Gauges::default());
    assert_eq!(holds("api_latency.p95 > 1s", &collector, &gauges), None, "no measurements");
    for ms in 1..=19 {
        collector.record(series, at(0), &Sample::duration(ms * 1_000));
    }
    assert_eq!(holds("api_latency.p95 > 1ms", &collector, &gauges), None, "too few measurements");
    collector.record(series, at(0), &Sample::duration(20_000));
    assert_eq!(holds("api_latency.p95 > 18ms", &collector, &gauges), Some(true));
    assert_eq!(holds("api_latency.p95 > 20ms", &collector, &gauges), Some(false));
    assert_eq!(holds("api_latency.mean > 10ms", &collector, &gauges), Some(true));
    assert_eq!(holds("api_latency.count > 19", &collector, &gauges), Some(true));
    assert_eq!(holds("api_latency.count > 20", &collector, &gauges), Some(false));
    collector.record(series, at(0), &Sample::outcome(false));
    assert_eq!(holds("api_latency.failed > 4%", &collector, &gauges), Some(true));
    assert_eq!(holds("api_latency.failed > 0.05", &collector, &gauges), Some(false));
    assert_eq!(holds("api_latency.ratio < 95.3%", &collector, &gauges), Some(true));
    assert_eq!(holds("workers < 2", &collector, &gauges), None);
    gauges.add(Gauge::Workers, 1.0);
    assert_eq!(holds("workers < 2", &collector, &gauges), Some(true));
    gauges.add(Gauge::Workers, 1.0);
    assert_eq!(holds("workers < 2", &collector, &gauges), Some(false));
    gauges.add(Gauge::ProcessMemoryShare, 0.5);
    gauges.add(Gauge::ProcessMemoryShare, 0.4);
    assert_eq!(gauges.get(Gauge::ProcessMemoryShare), Some(0.5), "the fullest node counts");
    let mut again = Gauges::default();
    again.add_encoded(&gauges.encode());
    assert_eq!(again, gauges);
}

#[test]
fn the_capacity_alert_fires_at_exactly_80_percent() {
    let capacity = built_in().into_iter().find(|rule| rule.name == "capacity").unwrap();
    for (share, expected) in [(0.79, false), (8.0 / 10.0, true)] {
        let mut gauges = Gauges::default();
        gauges.add(Gauge::CapacityShare, share);
        let reading = evaluate(&capacity, &Collector::default(), &gauges);
        assert_eq!(reading.unwrap().holds, expected, "{share}");
    }
}

#[test]
fn metrics_are_selected_by_their_labels() {
    let (collector, gauges) = (Collector::default(), Gauges::default());
    for (role, micros) in [("auditor", 90_000), ("executor", 1_000)] {
        for _ in 0..30 {
            let series = SeriesRef { role, provider: "p", ..SeriesRef::new(Indicator::AgentResponse) };
            collector.record(series, at(0), &Sample::duration(micros));
        }
    }
    let of = |role: &str| format!("agent_response{{role={role},provider=\"p\"}}.p95 > 60ms over 1m");
    assert_eq!(holds(&of("auditor"), &collector, &gauges), Some(true));
    assert_eq!(holds(&of("executor"), &collector, &gauges), Some(false));
    assert_eq!(holds("fallback_rate > 30%", &collector, &gauges), Some(false));
}

#[test]
fn rules_watch_the_usage_of_a_workflow_and_its_longest_session() {
    let (collector, gauges) = (Collector::default(), Gauges::default());
    let (memo, other) = (
        SeriesRef { workflow: "memo", ..SeriesRef::new(Indicator::AgentResponse) },
        SeriesRef::new(Indicator::AgentResponse),
    );
    let usage = machine::Usage { tokens_in: 70, tokens_out: 20, cost_microusd: 60_000 };
    let call = Sample { spending: Spending { usage, ..Spending::default() }, ..Sample::default() };
    collector.record(SeriesRef { role: "writer", ..memo }, at(0), &call);
    collector.record(other, at(0), &call);
    collector.record(
        SeriesRef { indicator: Indicator::SessionCompletion, ..other },
        at(0),
        &Sample::duration(9_000_000),
    );
    let cost = "session_cost_usd{workflow=memo}.mean > 0.019 over 24h";
    assert_eq!(holds(cost, &collector, &gauges), None, "no session has ended");
    collector.record(
        SeriesRef { indicator: Indicator::SessionCompletion, ..memo },
        at(0),
        &Sample::duration(1_000_000),
    );
    collector.record(
        SeriesRef { indicator: Indicator::SessionCompletion, ..memo },
        at(0),
        &Sample::duration(3_000_000),
    );
    collector.record(
        SeriesRef { indicator: Indicator::SessionCompletion, ..memo },
        at(0),
        &Sample::outcome(false),
    );
    for (when, expected) in [
        (cost, true),
        ("session_cost_usd{workflow=memo}.mean > 0.02", false),
        ("session_tokens{workflow=memo,role=writer}.mean > 29", true),
        ("session_tokens{workflow=memo}.mean < 30", false),
        ("session_completion{workflow=memo}.max > 2900ms", true),
        ("session_completion{workflow=memo}.max > 3100ms", false),
    ] {
        assert_eq!(holds(when, &collector, &gauges), Some(expected), "{when}");
    }
    let exported = crate::prometheus::rules(&[], &[rule(cost).unwrap()]);
    assert!(exported.contains(r#"max(orchestra_alert{rule=\"x\"}) > 0"#), "{exported}");
}

#[test]
fn burn_rate_alerts_need_both_windows() {
    let objectives = objectives(3);
    let rules = burn_rate_rules(&objectives);
    let fast = rules.iter().find(|rule| rule.name == "audit: budget burns 14.4 times over 1h").unwrap();
    let reading = |collector: &Collector| evaluate(fast, collector, &Gauges::default());
    let series = SeriesRef { role: "auditor", ..SeriesRef::new(Indicator::AgentResponse) };
    let answers = |seconds_ago: u64, late: u64| {
        let collector = Collector::default();
        for number in 0..20 {
            let micros = if number < late { 31_000_000 } else { 1_000_000 };
            let time = Timestamp(at(0).0 - seconds_ago * 1_000_000);
            collector.record(series, time, &Sample::duration(micros));
        }
        collector
    };
    assert_eq!(reading(&Collector::default()), None);
    assert!(reading(&answers(0, 15)).unwrap().holds, "75 % are late, where 72 % are 14.4 times 5 %");
    assert!(!reading(&answers(0, 14)).unwrap().holds);
    assert!(!reading(&answers(1_800, 15)).unwrap().holds, "the short window has recovered");
}

#[test]
fn the_mean_of_an_objective_has_a_rule_on_its_target() {
    let mut rules = burn_rate_rules(&objectives(3));
    rules.retain(|rule| rule.name.starts_with("file generation"));
    let [rule] = rules.as_slice() else { panic!("{rules:?}") };
    assert_eq!(rule.text, r#"mean of "file generation" > 10 s over 1h"#);
    let collector = Collector::default();
    for (role, seconds, expected) in [("executor", 9, false), ("auditor", 90, false), ("executor", 12, true)]
    {
        let series = SeriesRef { role, ..SeriesRef::new(Indicator::AgentResponse) };
        collector.record(series, at(0), &Sample::duration(seconds * 1_000_000));
        assert_eq!(
            evaluate(rule, &collector, &Gauges::default()).unwrap().holds,
            expected,
            "{role} {seconds}"
        );
    }
}

#[test]
fn failing_sessions_raise_an_alert() {
    let rule = built_in().into_iter().find(|rule| rule.name == "session failures").unwrap();
    let (collector, series) = (Collector::default(), SeriesRef::new(Indicator::SessionCompletion));
    (0..18).for_each(|_| collector.record(series, at(0), &Sample::duration(1)));
    for expected in [None, Some(false), Some(true)] {
        collector.record(series, at(0), &Sample::outcome(false));
        assert_eq!(evaluate(&rule, &collector, &Gauges::default()).map(|reading| reading.holds), expected);
    }
}

#[test]
fn the_rules_of_an_objective_apply_only_in_its_region() {
    let regional = objectives(3).into_iter().map(|objective| Objective { region: Some(2), ..objective });
    let rules = burn_rate_rules(&regional.collect::<Vec<_>>());
    assert!(!rules.is_empty());
    assert!(rules.iter().all(|rule| rule.applies_in(2) && !rule.applies_in(1)));
    assert!(built_in().iter().all(|rule| rule.applies_in(1)));
}

#[test]
fn invalid_rules_are_rejected_with_what_was_expected() {
    let refused = |when: &str| rule(when).unwrap_err().to_string();
    assert!(refused("queue_depth").contains("metric > value"));
    assert!(refused("speed > 5").contains("api_latency.p95"));
    assert!(refused("queue_depth >= 5").contains("expected > or <"));
    assert!(refused("api_latency.p95 > 5").contains("expected a duration"));
    assert!(refused("api_latency.failed > much").contains("5% or 0.05"));
    assert!(refused("api_latency.p95 < 5ms").contains("not <"));
    assert!(refused("api_latency.p95 > 5ms over 2h").contains("24h"));
    assert!(refused("api_latency.p95 > 5ms during 2h").contains("over window"));
    assert!(refused("queue_depth > 5 over 1h").contains("instead of `over`"));
    assert!(refused("uptime.max > 5ms").contains("uptime.ratio"));
    assert!(refused("session_tokens.p95 > 5").contains("session_tokens.mean"));
    assert!(refused("uptime.p95 > 5ms").contains("uptime.ratio"));
    assert!(refused("api_latency{color=red}.p95 > 5ms").contains("tenant, workflow"));
}

#[test]
fn a_rule_names_the_measurements_that_it_judges() {
    let subject = |when: &str| rule(when).unwrap().subject(at(0));
    assert!(subject("queue_depth > 1").is_none());
    let slow = subject("agent_response{workflow=audit}.p95 > 2s over 1h").unwrap();
    assert_eq!((&*slow.indicator, slow.failures, slow.limit_ms), ("agent_response", false, Some(2_000.0)));
    assert_eq!((slow.covers.workflow.as_deref(), slow.covers.tenant), (Some("audit"), None));
    assert_eq!((slow.period.name.as_str(), slow.objective), ("1h", None));
    let failed = subject("session_completion.failed > 10%").unwrap();
    assert_eq!((failed.failures, failed.limit_ms), (true, None));
    assert_eq!(subject("fallback_rate > 30%").unwrap().indicator, "provider_fallback");
    for rule in burn_rate_rules(&objectives(3)) {
        assert!(rule.name.starts_with(&rule.subject(at(0)).unwrap().objective.unwrap()), "{}", rule.name);
    }
}
