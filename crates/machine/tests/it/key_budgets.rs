//! What budget keys spend, how that expires, and who inherits a key.

use std::sync::Arc;

use ids::{SessionId, Timestamp};
use machine::{
    Admission, Command, Durability, History, Key, KeyBudget, KeyLimits, KeySpend, Month, OnExceeded, Outcome,
    PauseReason, Read as _, Resume, SessionLimits, StartSession, TenantUpdate, paused_by_keys,
    read_key_spend,
};
use proptest::prelude::*;

use crate::trees::{LEAF, ONE, World, session};

/// What [`World::work`] reports of a call.
const TOKENS: u64 = 6;
const PERIOD_MS: u64 = 32_000;

fn budget(period_ms: u64) -> KeyBudget {
    let limits = KeyLimits { cost_microusd: 0, tokens: 10, period_ms };
    KeyBudget { key: "c1".into(), limits, on_exceeded: OnExceeded::Pause }
}

/// A world whose first session has ended.
fn world() -> World {
    let mut world = World::new(LEAF);
    world.work(LEAF);
    world
}

fn start(world: &mut World, number: u128, definition: usize, period_ms: u64) {
    let start = World::start(session(number), &world.definitions[definition], SessionLimits::default());
    let admission = Admission { budgets: vec![budget(period_ms)], ..Admission::default() };
    world.apply(Command::StartSession(StartSession { admission, ..start }.into()));
}

fn spend(world: &World) -> KeySpend {
    read_key_spend(&world.tables, "t", "c1").map(|row| row.spend(world.now)).unwrap_or_default()
}

fn rows(world: &World) -> usize {
    world.tables.iter().filter(|(key, _)| matches!(key, Key::KeySpend(..) | Key::KeySpendTimer(..))).count()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn a_call_counts_for_its_period_and_then_leaves_no_row(gaps_ms in prop::collection::vec(0..20_000_u64, 1..40)) {
        let (mut world, mut calls) = (world(), Vec::<Timestamp>::new());
        for (number, gap_ms) in (1..).zip(gaps_ms) {
            world.now = world.now.plus_millis(gap_ms);
            world.apply(Command::FireTimers);
            start(&mut world, number, LEAF, PERIOD_MS);
            world.work(LEAF);
            calls.push(world.now);
            let within = |ms: u64| calls.iter().filter(|at| at.plus_millis(ms) > world.now).count() as u64 * TOKENS;
            let possible = within(PERIOD_MS)..=within(PERIOD_MS + PERIOD_MS / 32);
            prop_assert!(possible.contains(&spend(&world).spent.tokens_in));
            prop_assert_eq!(rows(&world), 2);
        }
        world.now = world.now.plus_millis(PERIOD_MS + PERIOD_MS / 32);
        world.apply(Command::FireTimers);
        prop_assert_eq!(rows(&world), 0);
    }
}

#[test]
fn a_child_spends_for_the_key_of_its_parent_until_the_month_ends() {
    let mut world = world();
    // Children take the numbers from 1.
    start(&mut world, 9, ONE, 0);
    world.work(LEAF);
    world.work(LEAF);
    let end = Month::containing(world.now).end();
    world.now = Timestamp(end.0 - 1);
    assert_eq!(spend(&world).spent.tokens_in, TOKENS);
    world.now = end;
    assert_eq!(spend(&world), KeySpend::default());
}

#[test]
fn a_copy_keeps_the_key_and_spends_nothing_for_its_past() {
    let mut world = world();
    start(&mut world, 1, LEAF, 0);
    world.work(LEAF);
    let history = Arc::new(History { budgets: vec![budget(0)], ..world.history(session(1)) });
    let (tenant, durability) = ("t".into(), Durability::Local);
    world.apply(Command::ImportSession { session: session(2), tenant, history, durability, version: 0 });
    assert_eq!(world.tables.session(session(2)).unwrap().admission.budgets, [budget(0)]);
    assert_eq!(spend(&world).spent.tokens_in, TOKENS);
}

#[test]
fn a_raise_goes_to_the_key_once_and_a_reset_removes_it() {
    let mut world = world();
    start(&mut world, 1, LEAF, PERIOD_MS);
    let reason = PauseReason { code: PauseReason::KEY_TOKENS.into(), limit: 10, spent: 12 };
    world.apply(Command::Pause { session: session(1), reason });
    assert_eq!(paused_by_keys(&world.tables, SessionId::default(), 9), [session(1)]);
    let raise = SessionLimits { tokens: 5, ..SessionLimits::default() };
    let resume =
        Command::Resume(Box::new(Resume { session: session(1), pause: None, raise, by: "t".into() }));
    assert_eq!(world.apply(resume.clone()).outcome, Outcome::Done);
    world.apply(resume);
    assert_eq!(budget(PERIOD_MS).ceiling(spend(&world).raised).tokens, 15);
    assert_eq!(paused_by_keys(&world.tables, SessionId::default(), 9), []);
    world.apply(Command::Tenant { tenant: "t".into(), update: TenantUpdate::ResetBudgetKey("c1".into()) });
    assert_eq!(rows(&world), 0);
}
