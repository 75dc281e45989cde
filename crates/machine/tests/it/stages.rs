//! Imports in stages.

use std::{collections::BTreeMap, sync::Arc};

use ids::{Digest, Position, RegionId, Seq, SessionId, ShardId, StepId, Timestamp};
use machine::{
    Chunk, Command, DefinitionSearch, Durability, Effect, Event, History, HistoryPart, ImportStage, Input,
    Key, MemoryTables, Outcome, Output, Read as _, Refusal, Row, Tables as _, Value, apply, check_chunks,
    chunk_digests, limits, limits_at_start, pending_effects, split_value,
};

use crate::script::Script;

const NOW: Timestamp = Timestamp(2_000_000_000);
const MAP: &str =
    "name: w\nsteps: [{id: each, map: {items: input, parallel: 2, steps: [{id: a, value: item}]}}]";

pub(crate) fn session(number: u128) -> SessionId {
    SessionId::new(RegionId(0), ShardId(0), number)
}

/// The id of the copy.
fn copy() -> SessionId {
    session(900)
}

pub(crate) fn history(tables: &MemoryTables, id: SessionId) -> History {
    let row = tables.session(id).unwrap();
    let events: Vec<Event> = (0..row.next_seq.0).map(|seq| tables.event(id, Seq(seq)).unwrap()).collect();
    let mut items: BTreeMap<StepId, Vec<Value>> = BTreeMap::new();
    for (key, row) in tables.iter().filter(|(key, _)| key.detail_of() == Some(id)) {
        if let (Key::Item(_, step, _), Row::Item(item)) = (key, row) {
            items.entry(*step).or_default().push(item.clone());
        }
    }
    History {
        lock: None,
        budgets: Vec::new(),
        origin: id,
        labels: row.labels.clone(),
        limits: limits_at_start(&row, &events),
        events,
        items,
    }
}

fn stage(tables: &mut MemoryTables, now: Timestamp, stage: ImportStage) -> Output {
    let command =
        Command::Import { session: copy(), tenant: "other".into(), stage: Arc::new(stage), version: 0 };
    apply(tables, &Input { now, command })
}

/// Begins an import, and returns its parts.
fn begin(
    tables: &mut MemoryTables,
    now: Timestamp,
    history: &History,
    events_max: usize,
) -> Vec<HistoryPart> {
    let (head, parts) = history.clone().into_parts(events_max).unwrap();
    let begun = stage(tables, now, ImportStage::Begin { head, durability: Durability::Geo });
    assert_eq!(begun.outcome, Outcome::Done);
    parts
}

/// Imports a history, and repeats every stage. Returns the new session and the effects of the last stage.
pub(crate) fn import(
    tables: &mut MemoryTables,
    now: Timestamp,
    history: &History,
    events_max: usize,
) -> (SessionId, Vec<Effect>) {
    let pending = pending_effects(&*tables, None, 1 << 20);
    for part in begin(tables, now, history, events_max) {
        let last = part.events.last().unwrap().seq;
        let digests = part.values().flat_map(chunk_digests).collect();
        assert_eq!(stage(tables, now, ImportStage::Chunks(digests)).outcome, Outcome::Done);
        let mut repetitions = 0;
        while repetitions < 2 {
            let output = stage(tables, now, ImportStage::Events(part.clone()));
            let Some(Row::Import(row)) = tables.get(&Key::Import(copy())) else {
                assert_eq!(output.outcome, Outcome::Started { session: copy(), created: true });
                let again = stage(tables, now, ImportStage::Events(part)).outcome;
                assert_eq!(again, Outcome::Started { session: copy(), created: false });
                return (copy(), output.effects);
            };
            assert_eq!(output.outcome, Outcome::Done);
            assert!(output.effects.iter().all(|effect| matches!(effect, Effect::Timer { .. })));
            assert_eq!((tables.session(copy()), &pending_effects(&*tables, None, 1 << 20)), (None, &pending));
            repetitions += usize::from(row.next > last);
        }
    }
    panic!("the last part has not made the session");
}

/// Stages of any size leave the same rows, and ask for the same work, as the single command.
pub(crate) fn check_stages_equal_one_command(tables: &MemoryTables, now: Timestamp, history: &History) {
    // The single command shares chunks only with a session of the same tenant.
    let (mut tables, mut origin) = (tables.clone(), tables.session(history.origin).unwrap());
    Arc::make_mut(&mut origin).tenant = "other".into();
    tables.put(Key::Session(history.origin), Row::Session(origin));
    let (mut expected, tenant) = (tables.clone(), "other".into());
    let command = Command::ImportSession {
        session: copy(),
        tenant,
        history: Arc::new(history.clone()),
        durability: Durability::Geo,
        version: 0,
    };
    let effects = apply(&mut expected, &Input { now, command }).effects;
    for events_max in [1, 7] {
        let mut staged = tables.clone();
        assert_eq!(import(&mut staged, now, history, events_max).1, effects);
        let difference = staged.iter().zip(expected.iter()).find(|(staged, expected)| staged != expected);
        assert_eq!((difference, staged.iter().len()), (None, expected.iter().len()), "parts of {events_max}");
    }
}

/// A shard whose session 1 is in the middle of a map. `Script::apply` would compare all events for each command.
fn with_map(items: Vec<Value>, completed: u32) -> MemoryTables {
    let mut script = Script::new();
    for (line, body) in [("finalize", ""), ("define", MAP), ("start 1", "")] {
        script.run(line, body);
    }
    let mut commands = Vec::new();
    let mut stored = Vec::new();
    for item in items {
        let (item, chunks) = split_value(&item);
        commands.extend(chunks.into_iter().map(|text| Command::PutChunk(Chunk::new(text))));
        stored.push(item);
    }
    let Command::ResolveStep(mut expand) = script.command("empty", &["1", "0.0"]) else { unreachable!() };
    expand.resolution = machine::Resolution::Items(stored);
    commands.push(Command::ResolveStep(expand));
    let now = Timestamp::from_millis(1_000_001);
    for command in commands {
        assert_eq!(apply(&mut script.tables, &Input { now, command }).outcome, Outcome::Done);
    }
    for scope in 1..=completed {
        let command = script.command("complete", &["1", &format!("{scope}.1"), "1"]);
        assert_eq!(apply(&mut script.tables, &Input { now, command }).outcome, Outcome::Done);
    }
    script.tables
}

fn large_items() -> Vec<Value> {
    (0..3).map(|index| format!("\"{index}{}\"", "x".repeat(100)).into()).collect()
}

#[test]
fn a_stage_that_writes_many_rows_leaves_the_rest_to_the_next() {
    let mut tables = with_map(vec![Value::from("1"); limits::MAP_ITEMS_MAX], 1_020);
    let original = history(&tables, session(1));
    let mut first_stage = tables.clone();
    let part = begin(&mut first_stage, NOW, &original, limits::PART_EVENTS_MAX).remove(0);
    stage(&mut first_stage, NOW, ImportStage::Events(part.clone()));
    let Some(Row::Import(row)) = first_stage.get(&Key::Import(copy())) else {
        panic!("one stage did it all")
    };
    assert!((2..part.events.len() as u64).contains(&row.next.0), "{}", row.next);

    let (new, effects) = import(&mut tables, NOW, &original, limits::PART_EVENTS_MAX);
    assert_eq!(history(&tables, new).events[1..original.events.len()], original.events[1..]);
    assert_eq!(effects.iter().filter(|effect| matches!(effect, Effect::Dispatch(_))).count(), 2);
}

#[test]
fn an_import_holds_its_chunks_like_the_single_command() {
    let tables = with_map(large_items(), 1);
    check_stages_equal_one_command(&tables, NOW, &history(&tables, session(1)));
}

#[test]
fn a_refused_stage_changes_nothing() {
    let mut tables = with_map(large_items(), 2);
    let original = history(&tables, session(1));
    let parts = begin(&mut tables, NOW, &original, 3);
    let refusal = |tables: &mut MemoryTables, part: &HistoryPart| {
        let before = tables.clone();
        let output = stage(tables, NOW, ImportStage::Events(part.clone()));
        assert!(before.iter().eq(tables.iter()) && output.effects.is_empty());
        let Outcome::Refused(refusal) = output.outcome else { panic!("{:?}", output.outcome) };
        refusal
    };
    // The shard has these chunks, but for another session.
    assert!(matches!(refusal(&mut tables, &parts[0]), Refusal::MissingChunk(_)));
    stage(&mut tables, NOW, ImportStage::Chunks(parts[0].values().flat_map(chunk_digests).collect()));
    assert_eq!(refusal(&mut tables, &parts[1]), Refusal::NotReplayable(Seq(3)));
    let mut altered = parts[0].clone();
    altered.events[2].step = Some("3.1".parse().unwrap());
    assert_eq!(refusal(&mut tables, &altered), Refusal::NotReplayable(Seq(2)));
    assert_eq!(stage(&mut tables, NOW, ImportStage::Events(parts[0].clone())).outcome, Outcome::Done);
    let unchained = HistoryPart { before: Digest([1; 32]), ..parts[1].clone() };
    assert_eq!(refusal(&mut tables, &unchained), Refusal::NotReplayable(Seq(3)));

    let start = Script::new().command("start", &["900"]);
    let started = apply(&mut tables, &Input { now: NOW, command: start }).outcome;
    assert_eq!(started, Outcome::Refused(Refusal::IdReused(copy())));
}

#[test]
fn an_abandoned_import_keeps_its_definition_and_then_removes_itself() {
    let source = with_map(large_items(), 2);
    let original = history(&source, session(1));
    let mut script = Script::new();
    script.run("finalize", "");
    script.run("define", MAP);
    let (empty, mut tables) = (script.tables.clone(), script.tables);
    let part = begin(&mut tables, NOW, &original, 3).remove(0);
    let digests: Vec<Digest> = part.values().flat_map(chunk_digests).collect();
    for digest in &digests {
        let command = Command::PutChunk(Chunk::new(source.chunk(*digest).unwrap()));
        apply(&mut tables, &Input { now: NOW, command });
    }
    for next in [ImportStage::Chunks(digests), ImportStage::Events(part)] {
        assert_eq!(stage(&mut tables, NOW, next).outcome, Outcome::Done);
    }
    assert_eq!(check_chunks(&tables), Ok(()));
    assert_eq!(DefinitionSearch::new(&tables).advance(&tables, 100), Some((Vec::new(), Position(2))));

    for (idle_ms, is_gone) in [(limits::IMPORT_IDLE_MS - 1, false), (limits::IMPORT_IDLE_MS, true)] {
        let fire = Input { now: NOW.plus_millis(idle_ms), command: Command::FireTimers };
        while apply(&mut tables, &fire).outcome == (Outcome::Fired { more: true }) {}
        assert_eq!(tables.iter().eq(empty.iter()), is_gone, "{tables:?}");
    }
}
