//! What is measured of sessions and their steps.

use std::sync::Arc;

use machine::{
    Command, Durability, ImportStage, Key, Read as _, StartSession,
    ledger::{Indicator, LedgerUpdate},
};

use super::{counted_sessions, run, shard, sum, total};
use crate::{script::Script, stages::history, trees::session};

const VALUE: &str = "{id: a, value: '1'}";
const APPROVED: &str = "{id: a, value: '1'}, {id: b, wait: {approval: a}}";

/// The successes, the failures and the sum of the durations in milliseconds.
fn measured(script: &Script, indicator: Indicator) -> (u64, u64, u64) {
    let counts = total(&script.tables, indicator);
    (counts.good, counts.bad, counts.durations.sum / 1_000)
}

#[test]
fn timers_count_towards_completion_and_waits_for_people_do_not() {
    let mut script =
        shard(5, &format!("{APPROVED}, {{id: c, wait: {{for: 2s}}}}, {{id: d, wait: {{signal: go}}}}"));
    run(&mut script, "start 1; advance 100; complete 1 0.0 1; advance 20000; approve 1; advance 2000");
    run(&mut script, "advance 20000; signal 1 go 1 1");
    assert_eq!(measured(&script, Indicator::SessionCompletion), (1, 0, 2_100));
}

#[test]
fn the_sleep_of_a_task_counts_and_the_time_limit_of_its_question_does_not() {
    let mut script = shard(5, "{id: a, task: {queue: q}}");
    run(&mut script, "start 1; suspend 1 0.0 nap for=300; advance 300; open 1 0.0 rest for=40; wait 1 0.0");
    run(&mut script, "advance 40; open 1 0.0 ask question; open 1 0.0 limit for=9000; wait 1 0.0");
    run(&mut script, "advance 9000; advance 5; complete 1 0.0 1");
    assert_eq!(measured(&script, Indicator::SessionCompletion), (1, 0, 345));
    assert_eq!(measured(&script, Indicator::TaskDuration), (1, 0, 0));
}

#[test]
fn the_clock_of_a_parent_runs_with_that_of_any_child() {
    let mut script = shard(5, "{id: x, child: {workflow: w}}, {id: y, after: [], child: {workflow: w}}");
    run(&mut script, "start 1");
    script.run("define", &format!("name: child\nsteps: [{APPROVED}]"));
    run(&mut script, "child 1 0.0 2; child 1 0.1 3; advance 100; complete 2 0.0 1; advance 20");
    run(&mut script, "complete 3 0.0 1; advance 20000; approve 2; advance 20000; approve 3");
    let took = |root: &str| {
        let counts = sum(&script.tables, |series| {
            series.indicator == Indicator::SessionCompletion && series.root_workflow == root
        });
        (counts.good, counts.durations.sum / 1_000)
    };
    assert_eq!([took(""), took("script")], [(1, 120), (2, 220)]);
}

#[test]
fn initialization_runs_from_admission_to_the_first_work_or_wait() {
    let mut script = shard(5, VALUE);
    run(
        &mut script,
        "start 1 delay=500; advance 500; advance 7; signal 1 go 1 1; advance 3; complete 1 0.0 1",
    );
    run(&mut script, "start 2; start 3; advance 4000; cancel 2 enough; redispatch 3 0.0; complete 3 0.0 1");
    assert_eq!(measured(&script, Indicator::SessionInit), (1, 0, 10));
    script.run("define", "name: w\nsteps: [{id: a, wait: {signal: go}}]");
    run(&mut script, "start 4");
    assert_eq!(measured(&script, Indicator::SessionInit), (2, 0, 10));
}

#[test]
fn a_session_counts_at_its_first_end_also_if_that_was_before_the_ledger() {
    let mut script = shard(4, VALUE);
    run(&mut script, "start 1; fail 1 0.0 permanent; start 2; fail 2 0.0 permanent; retry 2; start 3");
    run(&mut script, "advance 60; finalize 5; retry 1; complete 1 0.0 1; complete 2 0.0 1; complete 3 0.0 1");
    assert_eq!(counted_sessions(&script.tables), [0, 1, 0, 0, 2]);
    assert_eq!(measured(&script, Indicator::SessionCompletion), (1, 0, 60));
    run(&mut script, "start 4; fail 4 0.0 permanent; retry 4; cancel 4 enough; start 5; cancel 5 enough");
    assert_eq!(counted_sessions(&script.tables), [2, 1, 1, 1, 3]);
}

#[test]
fn an_approval_that_outlasts_the_upgrade_is_no_slowness() {
    let mut script = shard(4, APPROVED);
    run(&mut script, "start 1; advance 30; complete 1 0.0 1; advance 20000; finalize 5; approve 1");
    assert_eq!(measured(&script, Indicator::SessionCompletion), (1, 0, 30));
}

#[test]
fn a_copy_counts_from_its_own_start_and_only_if_it_goes_on() {
    let mut script = shard(5, &format!("{VALUE}, {{id: b, value: '1'}}"));
    let copy = |script: &mut Script, number| {
        let (history, tenant) = (Arc::new(history(&script.tables, session(1))), "acme".into());
        let (session, durability) = (session(number), Durability::Local);
        script.apply(Command::ImportSession { session, tenant, history, durability, version: 0 });
    };
    run(&mut script, "start 1; advance 1000; complete 1 0.0 1 cost=7");
    copy(&mut script, 2);
    run(&mut script, "advance 5; complete 1 0.1 1; complete 2 0.1 1 cost=2");
    copy(&mut script, 3);
    assert_eq!(counted_sessions(&script.tables), [2, 2, 0, 0, 0]);
    assert_eq!(measured(&script, Indicator::SessionCompletion), (2, 0, 1_010));
    assert_eq!(total(&script.tables, Indicator::AgentResponse).spending.usage.cost_microusd, 9);
}

#[test]
fn a_copy_in_another_shard_has_the_version_of_its_command_since_feature_level_5() {
    for (level, expected) in [(4, 0), (5, 7)] {
        let mut source = shard(level, VALUE);
        run(&mut source, "start 1");
        let history = Arc::new(history(&source.tables, session(1)));
        let (mut script, durability, version) = (shard(level, VALUE), Durability::Local, 7);
        let (head, parts) = (*history).clone().into_parts(9).unwrap();
        let tenant = String::from("acme");
        script.apply(Command::ImportSession {
            session: session(2),
            tenant: tenant.clone(),
            history,
            durability,
            version,
        });
        let begin = ImportStage::Begin { head, durability };
        for stage in std::iter::once(begin).chain(parts.into_iter().map(ImportStage::Events)).map(Arc::new) {
            script.apply(Command::Import { session: session(3), tenant: tenant.clone(), stage, version });
        }
        let versions = [2, 3].map(|number| script.tables.session(session(number)).unwrap().account.version);
        assert_eq!(versions, [expected; 2]);
    }
}

#[test]
fn a_recovery_is_measured_without_its_approval_and_is_no_success_of_its_task() {
    let recovery = "{id: r, value: '1'}, {id: w, wait: {approval: r}}";
    let mut script = shard(5, &format!("{{id: a, task: {{queue: q}}, recover: {{steps: [{recovery}]}}}}"));
    run(&mut script, "start 1; advance 900; fail 1 0.0 permanent; advance 40; complete 1 1.1 1");
    run(&mut script, "advance 20000; approve 1");
    assert_eq!(measured(&script, Indicator::Recovery), (1, 0, 40));
    assert_eq!(measured(&script, Indicator::TaskDuration), (0, 1, 0));
}

#[test]
fn a_loop_that_repairs_is_a_recovery_from_its_first_failed_check() {
    let first = "advance 30; complete 1 1.1 1";
    let second = "again 1 0.0 true; advance 4; complete 1 2.1 1";
    for (when, lines, expected) in [
        ("", format!("{first}; again 1 0.0 false"), (0, 0, 0)),
        ("", format!("{first}; {second}; again 1 0.0 false"), (1, 0, 4)),
        ("", format!("{first}; {second}; again 1 0.0 true"), (0, 1, 0)),
        ("when: 'true', ", "skip 1 0.0".into(), (0, 0, 0)),
        ("when: 'true', ", format!("enter 1 0.0; {first}; again 1 0.0 false"), (1, 0, 30)),
        ("when: 'true', ", format!("enter 1 0.0; {first}; {second}; again 1 0.0 false"), (1, 0, 34)),
        ("when: 'true', ", "enter 1 0.0; fail 1 1.1 permanent".into(), (0, 1, 0)),
    ] {
        let repeat = format!(
            "until: 'true', max_iterations: 2, on_exhausted: continue, repairs: true, steps: [{VALUE}]"
        );
        let mut script = shard(5, &format!("{{id: l, {when}loop: {{{repeat}}}}}"));
        run(&mut script, &format!("start 1; {lines}"));
        assert_eq!(measured(&script, Indicator::Recovery), expected, "{when}{lines}");
    }
}

#[test]
fn a_session_has_its_version_and_the_declared_labels_and_passes_those_on() {
    let mut script = shard(5, "{id: x, child: {workflow: w}}");
    let (tick_ms, labels) = (2_000, vec!["team".into(), "absent".into()]);
    script.apply(Command::Ledger(Box::new(LedgerUpdate::Tick { tick_ms, labels, counts_gap: true })));
    let Command::StartSession(start) = script.command("start", &["1"]) else { unreachable!() };
    let labels = vec![("other".into(), "1".into()), ("team".into(), "red".into())];
    script.apply(Command::StartSession(StartSession { version: 3, labels, ..(*start).clone() }.into()));
    run(&mut script, "child 1 0.0 2");
    let team = [("team".to_owned(), "red".to_owned())];
    let started = |version| {
        let counts = sum(&script.tables, |series| {
            series.indicator == Indicator::SessionStart && series.version == version && series.labels == team
        });
        counts.good
    };
    assert_eq!([started(3), started(0)], [1, 1]);
}

#[test]
fn a_step_without_a_model_or_a_task_changes_no_row_of_the_ledger() {
    let mut script = shard(5, &format!("{VALUE}, {{id: b, value: '1'}}, {{id: c, value: '1'}}"));
    let ledger = |script: &Script| script.tables.scan(&Key::LedgerHead, &Key::TallyCursor, usize::MAX);
    run(&mut script, "start 1; complete 1 0.0 1");
    let before = ledger(&script);
    run(&mut script, "complete 1 0.1 1");
    assert_eq!((ledger(&script), before.len()), (before.clone(), 3));
}
