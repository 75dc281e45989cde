//! What tenants spend in a month, and the sessions that their budgets pause.

use std::sync::Arc;

use ids::{Seq, Timestamp};
use machine::{
    Command, Durability, EventData, Key, MemoryTables, Month, Outcome, PauseReason, RESUMED_PER_COMMAND,
    Read as _, Refusal, Resolution, Resume, Row, SessionLimits, SessionStatus, StartSession, Tables as _,
    Value, paused_tenants, tenant_spend,
};

use crate::{
    invariants::Change,
    trees::{LEAF, ONE, World, session, sessions},
};

/// It grows by the report of an accepted outcome, and nothing else changes it.
pub(crate) fn spend_only_grows_in_a_month(change: &Change<'_>) {
    let month = Month::containing(change.input.now);
    let mut expected = tenant_spend(change.before, month, "t");
    if let (Command::ResolveStep(resolve), Outcome::Done) = (&change.input.command, &change.output.outcome) {
        expected += resolve.report.as_ref().map(|report| report.usage).unwrap_or_default();
        // A repeated save adds no event.
        let next = |tables: &MemoryTables| tables.session(resolve.session).map_or(0, |row| row.next_seq.0);
        for seq in next(change.before)..next(change.after) {
            let event = change.after.event(resolve.session, Seq(seq)).unwrap();
            if let EventData::ResultSaved { saved, .. } = event.data {
                expected += saved.report().map(|report| report.usage).unwrap_or_default();
            }
        }
    }
    assert_eq!(tenant_spend(change.after, month, "t"), expected);
}

pub(crate) fn the_index_is_what_waits_for_the_tenant(change: &Change<'_>) {
    let waiting = sessions(change.after).filter_map(|(id, row)| {
        let paused = row.paused().filter(|paused| paused.reason.is_tenant_budget())?;
        Some(Key::TenantPause(row.tenant.clone(), paused.since, id))
    });
    let mut waiting: Vec<Key> = waiting.collect();
    waiting.sort();
    let indexed = change.after.iter().map(|(key, _)| key).filter(|key| matches!(key, Key::TenantPause(..)));
    assert!(indexed.eq(&waiting), "{waiting:?}");
}

fn time(text: &str) -> Timestamp {
    Timestamp::parse(text).unwrap()
}

fn start(world: &mut World, number: u128, tenant: &str) {
    let start = World::start(session(number), &world.definitions[LEAF], SessionLimits::default());
    world.apply(Command::StartSession(StartSession { tenant: tenant.into(), ..start }.into()));
}

fn pause(world: &mut World, number: u128) {
    let reason = PauseReason { code: PauseReason::TENANT_TOKENS.into(), limit: 1, spent: 2 };
    world.apply(Command::Pause { session: session(number), reason });
}

/// The months that have a row, with their tokens.
fn months(tables: &MemoryTables) -> Vec<String> {
    let rows = tables.iter().filter_map(|row| match row {
        (Key::Spend(month, _), Row::Spend(spent)) => Some(format!("{month} {}", spent.tokens_in)),
        _ => None,
    });
    rows.collect()
}

#[test]
fn months_follow_each_other_without_a_gap() {
    for month in (0..1_700).map(Month) {
        assert_eq!(Month::containing(Timestamp(month.end().0 - 1)), month);
        assert_eq!(Month::containing(month.end()), Month(month.0 + 1));
    }
    let leap = Month::containing(time("2028-02-29T23:59:59.999999Z"));
    assert_eq!((leap.to_string().as_str(), leap.end()), ("2028-02", time("2028-03-01T00:00:00.000000Z")));
}

#[test]
fn a_report_counts_in_the_month_of_its_command_and_old_months_expire() {
    let mut world = World::new(LEAF);
    let cases: [(&str, &[&str]); 4] = [
        ("2026-12-01T00:00:00.000000Z", &["2026-12 6"]),
        ("2026-12-31T23:59:59.999999Z", &["2026-12 12"]),
        ("2027-01-01T00:00:00.000000Z", &["2026-12 12", "2027-01 6"]),
        ("2027-02-01T00:00:00.000000Z", &["2027-01 6", "2027-02 6"]),
    ];
    for (number, (now, expected)) in (1..).zip(cases) {
        start(&mut world, number, "t");
        world.now = time(now);
        world.work(LEAF);
        assert_eq!(months(&world.tables), expected, "{now}");
    }
}

#[test]
fn repetitions_copies_and_removals_change_no_spend() {
    let mut world = World::new(LEAF);
    let resolve = world.resolve(world.pending()[0], Resolution::Completed(Value::from_static(b"1")), 7);
    world.apply(resolve.clone());
    world.apply(resolve);
    let (history, durability) = (Arc::new(world.history(session(0))), Durability::Local);
    world.apply(Command::ImportSession {
        session: session(1),
        tenant: "t".into(),
        history,
        durability,
        version: 0,
    });
    world.apply(Command::Delete { session: session(0) });
    assert_eq!([world.status(0), world.status(1)], [None, Some(SessionStatus::Completed)]);
    assert_eq!(months(&world.tables), ["1970-01 7"]);
}

#[test]
fn nothing_is_counted_below_feature_level_4() {
    let mut world = World::new(LEAF);
    let shard = machine::ShardRow { machine_version: 3, ..world.tables.shard() };
    world.tables.put(Key::Shard, Row::Shard(Box::new(shard)));
    assert_eq!(world.work(LEAF), Outcome::Done);
    assert!(months(&world.tables).is_empty());
}

#[test]
fn a_pause_for_the_tenant_outlasts_the_month_and_no_decision_ends_it() {
    let mut world = World::new(ONE);
    world.work(LEAF);
    pause(&mut world, 0);
    let work = world.pending()[0];
    world.apply(Command::Redispatch(vec![(work.session, work.step)]));
    let raise = SessionLimits { tokens: 1_000, ..SessionLimits::default() };
    for number in [0, 1] {
        let resume = Resume { session: session(number), pause: None, raise, by: "t".into() };
        let outcome = world.apply(Command::Resume(Box::new(resume))).outcome;
        assert!(
            matches!(outcome, Outcome::Refused(Refusal::Exceeded(_) | Refusal::HasParent(_))),
            "{outcome:?}"
        );
    }
    world.now = time("1970-02-01T00:00:01.000000Z");
    world.apply(Command::FireTimers);
    assert_eq!((world.status(0), world.pending().len()), (Some(SessionStatus::Waiting), 0));
    world.apply(Command::ResumeTenant { tenant: "t".into() });
    world.work(LEAF);
    assert_eq!(world.status(0), Some(SessionStatus::Completed));
}

#[test]
fn the_sessions_of_one_tenant_are_resumed_in_steps() {
    let mut world = World::new(LEAF);
    for number in 1..=RESUMED_PER_COMMAND as u128 + 2 {
        start(&mut world, number, if number == 1 { "tt" } else { "t" });
        pause(&mut world, number);
    }
    for expected in [&["t", "tt"][..], &["tt"]] {
        world.apply(Command::ResumeTenant { tenant: "t".into() });
        assert_eq!(paused_tenants(&world.tables), expected);
    }
}
