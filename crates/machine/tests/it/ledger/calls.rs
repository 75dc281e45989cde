//! How calls of models are counted and listed.

use ids::{Seq, StepId, Timestamp};
use machine::{
    CachedAnswer, Call, Charge, Command, Failure, FailureClass, Month, Pricing, Read as _, Report, Usage,
    ledger::{CallCursor, Indicator, LedgerUpdate, Spending, read_calls},
    tenant_spend,
};

use super::{check_cost, run, shard, sum, total};
use crate::{script::Script, trees::session};

const AGENT: &str = "{id: a, agent: {role: writer, prompt: p}}";

fn usage(cost_microusd: u64) -> Usage {
    Usage { tokens_in: 2 * cost_microusd, tokens_out: 0, cost_microusd }
}

fn call(provider: &str, cost_microusd: u64) -> Call {
    let charge = Charge { usage: usage(cost_microusd), pricing: Pricing::Table, ..Charge::default() };
    Call { provider: provider.into(), model: "m".into(), charge: Some(charge), ..Call::default() }
}

/// A provider that was not asked, one that billed an answer that broke off, and one that answered.
fn fallback() -> Report {
    let failure = Some(Failure::new(FailureClass::Transient, "cut", ""));
    let calls = vec![
        Call { charge: None, failure: failure.clone(), ..call("closed", 0) },
        Call { failure, latency_ms: 300, ..call("dear", 200) },
        call("cheap", 2),
    ];
    Report { provider: "cheap".into(), model: "m".into(), usage: usage(202), calls, ..Report::default() }
}

/// Applies the outcome of the first step of session 1 with a report, and repeats that.
fn resolve(script: &mut Script, (name, rest): (&str, &[&str]), report: Report) {
    let Command::ResolveStep(mut resolve) = script.command(name, &[&["1", "0.0"], rest].concat()) else {
        unreachable!()
    };
    resolve.report = Some(Box::new(report));
    assert!(script.apply(Command::ResolveStep(resolve.clone())).starts_with("done"));
    assert!(script.apply(Command::ResolveStep(resolve)).starts_with("refused"));
}

fn spending(script: &Script) -> Spending {
    total(&script.tables, Indicator::AgentResponse).spending
}

#[test]
fn each_call_counts_under_its_own_provider() {
    let mut script = shard(5, AGENT);
    run(&mut script, "start 1");
    resolve(&mut script, ("complete", &["1"]), fallback());
    let by_provider = ["closed", "dear", "cheap"].map(|provider| {
        let counts = sum(&script.tables, |series| {
            series.indicator == Indicator::AgentResponse
                && series.provider == provider
                && series.role == "writer"
        });
        (counts.good, counts.spending.calls, counts.spending.usage.cost_microusd)
    });
    assert_eq!(by_provider, [(0, 0, 0), (0, 1, 200), (1, 1, 2)]);
    assert_eq!(total(&script.tables, Indicator::ProviderFallback).durations.sum, 300_000);
    let rows = read_calls(&script.tables, Timestamp(0)..Month(0).end(), Some("acme"), None, 9);
    let rows: Vec<_> = rows.iter().map(|(_, call)| (call.session, call.failure.as_deref())).collect();
    assert_eq!(rows, [(Some(session(1)), Some("cut")), (Some(session(1)), None)]);
    assert_eq!(check_cost(&script.tables, Month(0)), usage(202));
}

#[test]
fn charges_change_no_row_below_feature_level_5() {
    let mut without = fallback();
    without.calls.iter_mut().for_each(|call| call.charge = None);
    let [charged, uncharged] = [fallback(), without].map(|report| {
        [4, 5].map(|level| {
            let mut script = shard(level, AGENT);
            run(&mut script, "start 1");
            resolve(&mut script, ("complete", &["1"]), report.clone());
            assert_eq!(tenant_spend(&script.tables, Month(0), "acme"), usage(202));
            script.tables
        })
    });
    assert!(charged[0].iter().eq(uncharged[0].iter()));
    assert!(charged[1].event(session(1), Seq(1)).unwrap().data.needs_level_5());
    assert_ne!(charged[1].session(session(1)).unwrap().head, uncharged[1].session(session(1)).unwrap().head);
}

#[test]
fn the_usage_of_a_report_counts_whatever_its_charges_say_and_even_without_an_event() {
    for cost_microusd in [100, 202, 300] {
        let mut script = shard(5, AGENT);
        run(&mut script, "start 1");
        let report = Report { usage: usage(cost_microusd), ..fallback() };
        resolve(&mut script, ("fail", &["transient", "untried"]), report);
        assert_eq!(check_cost(&script.tables, Month(0)), usage(cost_microusd));
    }
}

#[test]
fn answers_from_the_cache_and_calls_that_were_cut_off_are_counted_apart() {
    let mut script = shard(5, AGENT);
    run(&mut script, "start 1; redispatch 1 0.0");
    let cached = Some(CachedAnswer { age_ms: 1, saved_microusd: 40 });
    resolve(&mut script, ("complete", &["1"]), Report { cached, ..Report::default() });
    let mut expected =
        Spending { cache_hits: 1, saved_microusd: 40, repeated_attempts: 1, ..Spending::default() };
    assert_eq!(spending(&script), expected);

    let tokens = Usage { tokens_in: 5, ..Usage::default() };
    let calls = [(Usage::default(), false), (tokens, true)].map(|(usage, is_interrupted)| Call {
        charge: Some(Charge { usage, is_interrupted, ..Charge::default() }),
        ..Call::default()
    });
    let stopped = Command::CountStopped { session: session(1), step: StepId::default(), calls: calls.into() };
    for _ in 0..2 {
        script.apply(stopped.clone().once(session(1), 1, 0));
    }
    expected +=
        Spending { usage: tokens, calls: 2, unpriced_calls: 1, interrupted_calls: 1, ..Spending::default() };
    assert_eq!((spending(&script), script.tables.session(session(1)).unwrap().stopped), (expected, tokens));
}

#[test]
fn an_agent_that_is_given_back_repeats_no_attempt() {
    let commands =
        [Command::Redispatch, Command::GiveBack].map(|new| new(vec![(session(1), StepId::default())]));
    let [lost, given_back] = commands.map(|command| {
        [4, 5].map(|level| {
            let mut script = shard(level, AGENT);
            run(&mut script, "start 1");
            assert!(script.apply(command.clone()).starts_with("done"));
            script
        })
    });
    assert!(lost[0].tables.iter().eq(given_back[0].tables.iter()));
    assert_eq!([&lost[1], &given_back[1]].map(|script| spending(script).repeated_attempts), [1, 0]);
    assert_eq!(lost[1].tables.session(session(1)), given_back[1].tables.session(session(1)));
}

#[test]
fn the_call_of_a_worker_counts_once_however_often_it_is_saved() {
    let mut script = shard(5, "{id: a, task: {queue: q}}");
    run(&mut script, "start 1; save 1 0.0 ask 1 used=9; save 1 0.0 ask 1 used=9");
    let counts = sum(&script.tables, |series| series.role == "worker");
    assert_eq!((counts.good, counts.spending.calls, counts.spending.usage.tokens_in), (1, 1, 9));
}

#[test]
fn the_calls_of_a_lost_history_are_salvaged_once() {
    let [mut former, mut owner] = [(); 2].map(|()| shard(5, AGENT));
    for script in [&mut former, &mut owner] {
        let (tenant, role, calls) = ("t".into(), "embedding".into(), vec![call("shared", 7)]);
        let update = LedgerUpdate::Calls { id: 1, at: Timestamp(5), tenant, role, calls };
        script.apply(Command::Ledger(Box::new(update)));
    }
    run(&mut former, "start 1");
    resolve(&mut former, ("complete", &["1"]), fallback());
    let calls = |script: &Script| read_calls(&script.tables, Timestamp(0)..Month(0).end(), None, None, 9);
    run(&mut owner, "advance 600000");
    owner.apply(super::tick());
    for _ in 0..2 {
        owner.apply(Command::Ledger(Box::new(LedgerUpdate::Salvage(calls(&former)))));
        owner.apply(super::tick());
        assert_eq!((calls(&owner), spending(&owner)), (calls(&former), spending(&former)));
        assert_eq!(check_cost(&owner.tables, Month(0)), usage(209));
    }
}

#[test]
fn calls_are_paged_by_tenant_and_time_across_months() {
    let mut script = shard(5, AGENT);
    let times = [Timestamp(5), Timestamp(7), Month(0).end(), Month(1).end()];
    for (id, at) in (0..).zip(times) {
        for tenant in ["b", "a", "ab", "a"] {
            let (tenant, role, calls) = (tenant.into(), "embedding".into(), vec![call("p", 1), call("q", 1)]);
            script.apply(Command::Ledger(Box::new(LedgerUpdate::Calls { id, at, tenant, role, calls })));
        }
    }
    assert_eq!(spending(&script).calls, 24);
    for (tenant, tenants) in [(None, &["a", "ab", "b"][..]), (Some("a"), &["a"]), (Some("c"), &[])] {
        let (mut found, mut after) = (Vec::new(), None::<CallCursor>);
        loop {
            let page = read_calls(&script.tables, times[1]..times[3], tenant, after.as_ref(), 3);
            let Some((last, _)) = page.last() else { break };
            after = Some(last.to_string().parse().unwrap());
            found.extend(page.into_iter().map(|(_, call)| (call.series.tenant, call.at)));
        }
        let expected =
            tenants.iter().flat_map(|&tenant| [1, 1, 2, 2].map(|index| (tenant.to_owned(), times[index])));
        assert_eq!(found, expected.collect::<Vec<_>>());
    }
    assert!("a.b".parse::<CallCursor>().is_err());
}
