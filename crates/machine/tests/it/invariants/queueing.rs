//! Invariants of locks, schedules and tasks in several parts.

use std::collections::{BTreeMap, BTreeSet};

use ids::{Seq, StepId};
use machine::{
    Command, Feature, IfLocked, Key, LockRow, MemoryTables, Outcome, QueuedRow, Read as _, Resolution, Row,
    SessionStatus, StepDetail, StepStatus, TimerKind, open_approvals,
};

use super::Change;

/// Every session that has begun and needs a lock holds it until it ends, and for as long as it asked for, unless it is
/// a turn that has stepped aside. Every queued one has a time or a place in line, and no lock is free while a session
/// waits for it.
pub(super) fn locks_match_their_sessions(change: &Change<'_>) {
    let after = change.after;
    let mut locks: BTreeMap<(String, String), LockRow> = BTreeMap::new();
    let mut waiting = BTreeSet::new();
    for (key, row) in after.iter() {
        let (Key::Session(id), Row::Session(row)) = (key, row) else { continue };
        let queued = match after.get(&Key::Queued(*id)) {
            Some(Row::Queued(queued)) => Some(queued),
            _ => None,
        };
        let is_turn = row.conversation().is_some() && row.next_scope.0 > 0 && !row.status.is_ended();
        let is_aside = is_turn && queued.is_some_and(|queued| queued.place.is_some());
        assert_eq!(queued.is_some(), is_aside || row.status == SessionStatus::Queued, "{id}: {queued:?}");
        if let Some(at) = queued.and_then(|queued| queued.timer) {
            assert!(after.get(&Key::Timer(at, *id, TimerKind::Start)).is_some(), "{id} has no timer");
        }
        let hold_ms = row.admission.lock.as_ref().map_or(0, |lock| lock.hold_ms);
        let unlock = Key::Timer(row.began_at().plus_millis(hold_ms), *id, TimerKind::Unlock);
        let holds = !row.status.is_ended() || after.get(&unlock).is_some();
        let lock = row.admission.lock.as_ref().map(|lock| (row.tenant.clone(), lock.key.clone()));
        match (queued, lock) {
            (Some(QueuedRow { place: Some(place), .. }), Some(lock)) => {
                waiting.insert(Key::LockPlace(lock.0.clone(), lock.1.clone(), place, *id));
                if place != QueuedRow::ASIDE {
                    locks.entry(lock).or_default().waiting += 1;
                }
            }
            (Some(queued), _) => assert!(queued.timer.is_some(), "{id} waits forever"),
            (None, Some(lock)) if holds => locks.entry(lock).or_default().holders += 1,
            (None, _) => {}
        }
    }
    let places = after.iter().map(|(key, _)| key).filter(|key| matches!(key, Key::LockPlace(..)));
    assert!(places.eq(&waiting), "places without a session, or sessions without a place: {waiting:?}");
    for (key, row) in after.iter() {
        let (Key::Lock(tenant, key), Row::Lock(row)) = (key, row) else { continue };
        let counted = locks.remove(&(tenant.clone(), key.clone())).unwrap_or_default();
        assert_eq!((row.holders, row.waiting), (counted.holders, counted.waiting), "lock {key}");
        assert!(
            row.waiting == 0 || row.holders >= row.limit,
            "lock {key} is free, but sessions wait: {row:?}"
        );
        match row.replaceable {
            Some(id) => assert!(!after.session(id).unwrap().status.is_ended(), "lock {key} outlives {id}"),
            None => assert!(row.holders + row.waiting > 0, "nobody uses lock {key}"),
        }
        let is_first = |place: &Key| matches!(place, Key::LockPlace(.., at, _) if *at >= row.first);
        let of_lock = |place: &&Key| matches!(place, Key::LockPlace(_, of, ..) if of == key);
        assert!(waiting.iter().filter(of_lock).all(is_first), "lock {key} overlooks a session: {row:?}");
    }
    assert!(locks.is_empty(), "locks without a row: {locks:?}");
}

/// A turn that lacks its conversation is given no work, and is in line if it has any. One that has its conversation
/// has all its work given out, and does not only wait for a person.
pub(super) fn a_turn_has_its_conversation_while_it_works(change: &Change<'_>) {
    let after = change.after;
    for (key, row) in after.iter() {
        let (Key::Session(id), Row::Session(row)) = (key, row) else { continue };
        if row.conversation().is_none() || row.next_scope.0 == 0 || row.status.is_ended() {
            continue;
        }
        let place =
            if let Some(Row::Queued(queued)) = after.get(&Key::Queued(*id)) { queued.place } else { None };
        let [from, to] = [*id, id.successor()].map(|id| Key::Pending(id, StepId::default()));
        for entry in after.scan(&from, &to, usize::MAX) {
            let (Key::Pending(_, step), Row::Pending(pending)) = entry else { continue };
            if after.step(*id, step).unwrap().status == StepStatus::Ready {
                assert_eq!(pending.work, place.is_none(), "{id} {step}, at {place:?}");
                assert_ne!(place, Some(QueuedRow::ASIDE), "{id} {step} waits forever");
            }
        }
        let may_step_aside = after.shard().has(Feature::Turns)
            && row.admission.lock.as_ref().is_some_and(|lock| lock.hold_ms == 0);
        let only_asks = row.active == 0 && !open_approvals(after, *id, &change.definition(*id)).is_empty();
        assert!(
            if place.is_some() { may_step_aside } else { !(may_step_aside && only_asks) },
            "{id}: {place:?}"
        );
    }
}

/// Whoever gets a lock after waiting has come before all that still wait for it.
pub(super) fn the_first_in_line_goes_first(change: &Change<'_>) {
    let line = |tables: &MemoryTables| {
        let places = tables.iter().filter_map(|(key, _)| match key {
            Key::LockPlace(tenant, key, place, id) if *place != QueuedRow::ASIDE => {
                Some((tenant.clone(), key.clone(), *place, *id))
            }
            _ => None,
        });
        places.collect::<BTreeSet<_>>()
    };
    let has_begun = |tables: &MemoryTables, id| tables.session(id).is_some_and(|row| row.next_scope.0 > 0);
    let (before, mut after) = (line(change.before), line(change.after));
    // A turn that comes back, or a session whose time has come, may get in line after this command has passed the
    // lock on.
    after.retain(|place| before.contains(place) || change.before.session(place.3).is_none());
    // A turn in line can also end without the lock.
    let got_lock = |id| {
        let goes_on = change.after.session(id).is_some_and(|row| !row.status.is_ended());
        has_begun(change.after, id) && (goes_on || !has_begun(change.before, id))
    };
    for first in before.difference(&after).filter(|(.., id)| got_lock(*id)) {
        let waiting = after.iter().find(|of| (&of.0, &of.1) == (&first.0, &first.1));
        assert!(waiting.is_none_or(|waiting| waiting > first), "{first:?} went before {waiting:?}");
    }
}

/// The slots that the leader looks for are the next ones of the schedules.
pub(super) fn the_slots_of_schedules_are_indexed(change: &Change<'_>) {
    let (mut slots, mut indexed) = (Vec::new(), Vec::new());
    for (key, row) in change.after.iter() {
        match (key, row) {
            (Key::Schedule(tenant, name), Row::Schedule(row)) => {
                assert!(!row.paused || row.next.is_none(), "{name} is paused, but has a next slot");
                slots.extend(row.next.map(|at| (at, tenant, name)));
            }
            (Key::ScheduleSlot(at, tenant, name), _) => indexed.push((*at, tenant, name)),
            _ => {}
        }
    }
    slots.sort_unstable();
    assert_eq!(slots, indexed);
}

/// A lock has more holders than its limit only if the limit was lowered after the last of them got it.
pub(super) fn no_lock_is_taken_beyond_its_limit(change: &Change<'_>) {
    // Timers of one command can pass a lock on, and then let a delayed session lower its limit.
    let highest_limit = |key: &Key| {
        let limits = change.after.iter().filter_map(|(of, row)| {
            let (Key::Session(id), Row::Session(row)) = (of, row) else { return None };
            let lock = row.admission.lock.as_ref()?;
            let has_asked = change.before.get(&Key::Queued(*id)) != change.after.get(&Key::Queued(*id));
            (has_asked && *key == Key::Lock(row.tenant.clone(), lock.key.clone())).then_some(lock.limit)
        });
        limits.max().unwrap_or(0)
    };
    for (key, row) in change.after.iter() {
        let (Some(Row::Lock(before)), Row::Lock(after)) = (change.before.get(key), row) else { continue };
        if after.holder != before.holder {
            let limit = before.limit.max(after.limit).max(highest_limit(key));
            assert!(after.holders <= limit, "{key:?}: {before:?} became {after:?}");
        }
    }
}

/// After a start that replaces, its predecessor no longer waits. So one session is left of a debounced burst.
pub(super) fn a_replacement_cancels_its_predecessor(change: &Change<'_>) {
    let (Command::StartSession(start), Outcome::Started { created: true, .. }) =
        (&change.input.command, &change.output.outcome)
    else {
        return;
    };
    let Some(lock) = &start.admission.lock else { return };
    let Some(Row::Lock(row)) = change.before.get(&Key::Lock(start.tenant.clone(), lock.key.clone())) else {
        return;
    };
    let Some(previous) = row.replaceable.and_then(|id| change.after.session(id)) else { return };
    match lock.if_locked {
        IfLocked::Replace => assert!(previous.status.is_ended(), "{previous:?} is not replaced"),
        IfLocked::ReplaceQueued => {
            assert!(previous.status.is_ended() || previous.next_scope.0 > 0, "{previous:?} still waits")
        }
        IfLocked::Wait | IfLocked::Refuse => {}
    }
}

/// A command fires at most one slot of a schedule: the next one, once it is due, and later than all before it.
pub(super) fn slots_fire_once_and_in_order(change: &Change<'_>) {
    for (key, row) in change.after.iter() {
        let (Some(Row::Schedule(before)), Row::Schedule(after)) = (change.before.get(key), row) else {
            continue;
        };
        let [previous, slot] = [&before.last, &after.last].map(|last| last.as_ref().map(|(slot, _)| *slot));
        let is_valid = match (after.started + after.skipped) - (before.started + before.skipped) {
            0 => slot == previous,
            1 => slot == before.next && slot > previous && slot <= Some(change.input.now),
            _ => false,
        };
        assert!(is_valid, "{key:?}: {before:?} became {after:?}");
    }
}

/// A task never has more results than its worker has sent, however often the worker repeats them, and loses none.
pub(super) fn a_part_has_one_result(change: &Change<'_>) {
    let (Command::ResolveStep(resolve), None) = (&change.input.command, change.refusal()) else { return };
    let Resolution::Saved { after: offset, results } = &resolve.resolution else { return };
    let [before, after] = [change.before, change.after].map(|tables| {
        match tables.step(resolve.session, resolve.step).unwrap().detail {
            StepDetail::Saved { results, .. } => results as usize,
            _ => 0,
        }
    });
    let sent = *offset as usize + results.len();
    assert!((before..=before.max(sent)).contains(&after), "{before} results became {after} with {resolve:?}");
}

/// No step waits for a signal that has arrived.
pub(super) fn no_step_sleeps_through_its_signal(change: &Change<'_>) {
    for (key, _) in change.after.iter() {
        let Key::Listener(session, name, _) = key else { continue };
        let signal = |seq| Key::Signal(*session, name.clone(), Seq(seq));
        let arrived = change.after.scan(&signal(0), &signal(u64::MAX), 1);
        assert!(arrived.is_empty(), "{key:?} overlooks {arrived:?}");
    }
}
