//! Large values: their chunks, who holds them, and the size of sessions.

use std::sync::Arc;

use ids::{Digest, RegionId, Seq, SessionId, ShardId, Timestamp};
use machine::{
    Admission, Chunk, Command, Durability, EventData, History, Input, Key, MACHINE_VERSION, MemoryTables,
    Outcome, Read as _, Refusal, Report, Resolution, ResolveStep, Row, SavedResult, SessionLimits, Split,
    StartSession, Tables as _, Value, apply, check_chunks, chunk_digest, chunk_digests, is_chunked, limits,
    pending_effects, split_value, value_len,
};

use crate::stages::{check_stages_equal_one_command, history};

const MIB: usize = 1 << 20;
const TASK: &str = "name: w\nretention: 1s\nsteps: [{id: a, task: {queue: q}}]\n";
const MAP: &str = "name: w\nsteps: [{id: m, map: {items: input, steps: [{id: a, value: item}]}}]\n";

/// A JSON string of `len` bytes with random base64.
fn text(seed: u64, len: usize) -> Value {
    const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let mut state = seed;
    let next = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        ALPHABET[usize::from(state.to_be_bytes()[0] >> 2)]
    };
    let mut text: Vec<u8> = std::iter::repeat_with(next).take(len).collect();
    (text[0], text[len - 1]) = (b'"', b'"');
    text.into()
}

fn session(unique: u128) -> SessionId {
    SessionId::new(RegionId(0), ShardId(0), unique)
}

struct Shard {
    tables: MemoryTables,
    now: Timestamp,
    definition: Digest,
}

impl Shard {
    fn new(machine_version: u32, source: &str) -> Self {
        let definition = Arc::new(workflow::compile("w", source).unwrap());
        let mut shard = Self {
            tables: MemoryTables::default(),
            now: Timestamp::from_millis(1),
            definition: definition.hash,
        };
        shard.run(Command::Finalize { machine_version }).unwrap();
        shard.run(Command::PutDefinition(definition)).unwrap();
        shard
    }

    fn run(&mut self, command: Command) -> Result<Outcome, Refusal> {
        match apply(&mut self.tables, &Input { now: self.now, command }).outcome {
            Outcome::Refused(refusal) => Err(refusal),
            outcome => Ok(outcome),
        }
    }

    /// Does what a proposer does with the values of one command.
    fn store_all(&mut self, texts: &[Value]) -> Vec<Value> {
        let split = Split::new(texts);
        let mut digests = Vec::new();
        for chunk in (0..split.chunk_count()).map(|index| split.chunk(index)) {
            digests.push(chunk_digest(&chunk));
            self.run(Command::PutChunk(Chunk::new(chunk))).unwrap();
        }
        split.values(&digests)
    }

    fn store(&mut self, text: Value) -> Value {
        self.store_all(&[text]).remove(0)
    }

    fn start(&mut self, unique: u128, input: Value) -> Result<Outcome, Refusal> {
        self.run(Command::StartSession(Arc::new(StartSession {
            version: 0,
            session: session(unique),
            tenant: "t".into(),
            workflow: "w".into(),
            definition: self.definition,
            input,
            labels: vec![],
            limits: SessionLimits::default(),
            durability: Durability::Local,
            idempotency: None,
            admission: Admission::default(),
        })))
    }

    fn resolve(&mut self, resolution: Resolution) -> Result<Outcome, Refusal> {
        let work = pending_effects(&self.tables, None, 1).0[0];
        let (session, step, dispatch) = (work.session, work.step, work.dispatch);
        let started_at = self.now;
        self.run(Command::ResolveStep(ResolveStep {
            session,
            step,
            dispatch,
            started_at,
            resolution,
            report: None,
        }))
    }

    fn signal(&mut self, id: u128, payload: Value) -> Result<Outcome, Refusal> {
        self.run(Command::Signal { session: session(1), name: "s".into(), payload, id })
    }

    fn import(&mut self, tenant: &str, history: History) -> Result<Outcome, Refusal> {
        let (session, history, durability) = (session(9), Arc::new(history), Durability::Local);
        self.run(Command::ImportSession { session, tenant: tenant.into(), history, durability, version: 0 })
    }

    fn cancel(&mut self, unique: u128) {
        self.run(Command::Cancel { session: session(unique), reason: String::new() }).unwrap();
    }

    /// Fires all timers that are due after this long. Returns how many chunks are left.
    fn chunks_after(&mut self, ms: u64) -> u64 {
        self.now = self.now.plus_millis(ms);
        while self.run(Command::FireTimers) == Ok(Outcome::Fired { more: true }) {
            assert_eq!(check_chunks(&self.tables), Ok(()));
        }
        assert_eq!(check_chunks(&self.tables), Ok(()));
        self.tables.shard().chunks
    }

    fn bytes(&self, unique: u128) -> u64 {
        self.tables.session(session(unique)).unwrap().usage.bytes
    }
}

#[test]
fn a_large_value_is_stored_packed_and_read_back() {
    let (mut shard, input) = (Shard::new(MACHINE_VERSION, TASK), text(1, 8 * MIB));
    let stored = shard.store(input.clone());
    assert_eq!(stored, split_value(&input).0);
    shard.start(1, stored).unwrap();
    let stored = shard.tables.value(session(1), Seq(0)).unwrap();
    assert!(is_chunked(&stored) && stored.len() < 4_000);
    assert_eq!((value_len(&stored), shard.bytes(1)), (8 * MIB, 8 << 20));
    assert!(shard.tables.content(&stored) == Some(input));
    assert_eq!(shard.tables.write_content(&stored, &mut |_| false), Some(false));
    assert!((40..=90).contains(&shard.chunks_after(limits::CHUNK_GRACE_MS)));
    assert!(shard.tables.shard().chunk_bytes < (8 << 20) * 4 / 5);
}

#[test]
fn a_document_in_two_values_is_stored_once() {
    let (mut shard, document) = (Shard::new(MACHINE_VERSION, TASK), text(2, 8 * MIB));
    let wrapped = [b"{\"name\":\"a.pdf\",\"base64\":".as_slice(), &document[..], b"}".as_slice()].concat();
    let (input, payload) = (shard.store(document), shard.store(wrapped.into()));
    shard.start(1, input).unwrap();
    shard.signal(1, payload).unwrap();
    assert!(shard.bytes(1) < (8 << 20) * 6 / 5, "{}", shard.bytes(1));
}

#[test]
fn chunks_that_nobody_holds_go_after_their_grace_period() {
    let mut shard = Shard::new(MACHINE_VERSION, TASK);
    let stored = shard.store(text(3, 4 * MIB));
    let count = shard.chunks_after(limits::CHUNK_GRACE_MS - 1);
    assert_eq!(count, chunk_digests(&stored).len() as u64);
    shard.store(text(3, 4 * MIB));
    assert_eq!(shard.chunks_after(limits::CHUNK_GRACE_MS - 1), count, "the second put renews it");
    assert_eq!((shard.chunks_after(1), shard.tables.shard().chunk_bytes), (0, 0));

    let before = shard.tables.clone();
    assert_eq!(shard.start(1, stored.clone()), Err(Refusal::MissingChunk(chunk_digests(&stored)[0])));
    assert!(before.iter().eq(shard.tables.iter()));
    assert_eq!(shard.tables.content(&stored), None);
}

#[test]
fn every_way_of_removing_the_last_holder_frees_its_chunks() {
    let ways: [fn(&mut Shard); 3] = [
        |shard| drop(shard.run(Command::Delete { session: session(2) }).unwrap()),
        |shard| shard.now = shard.now.plus_millis(1_000),
        |shard| {
            shard.run(Command::SetArchiving(true)).unwrap();
            assert!(shard.chunks_after(1_000) > 0, "the archive has yet to read them");
            let expired = machine::expired_sessions(&shard.tables, None, 9);
            shard.run(Command::Archived(expired)).unwrap();
        },
    ];
    for remove in ways {
        let mut shard = Shard::new(MACHINE_VERSION, TASK);
        let input = shard.store(text(4, MIB));
        shard.start(1, input.clone()).unwrap();
        shard.start(2, input.clone()).unwrap();
        shard.cancel(1);
        assert_eq!(shard.chunks_after(1_000), chunk_digests(&input).len() as u64);
        assert!(shard.tables.session(session(1)).is_none() && shard.tables.content(&input).is_some());
        shard.cancel(2);
        remove(&mut shard);
        assert_eq!(shard.chunks_after(0), 0);
    }
}

#[test]
fn a_session_with_more_chunks_than_one_sweep_releases_them_all() {
    let mut shard = Shard::new(MACHINE_VERSION, TASK);
    shard.start(1, "1".into()).unwrap();
    for id in 0..600u64 {
        let payload = shard.store(text(id, 64));
        shard.signal(id.into(), payload).unwrap();
    }
    shard.cancel(1);
    assert_eq!((shard.chunks_after(0), shard.chunks_after(1_000)), (600, 0));
}

#[test]
fn the_items_of_a_map_are_slices_of_one_list() {
    for (count, len) in [(10_000, 6_000), (10, 6_000_000)] {
        let mut shard = Shard::new(MACHINE_VERSION, MAP);
        shard.start(1, "1".into()).unwrap();
        let step = pending_effects(&shard.tables, None, 1).0[0].step;
        let items: Vec<Value> = (0..count).map(|seed| text(seed, len)).collect();
        let stored = shard.store_all(&items);
        assert!(stored.iter().map(Value::len).sum::<usize>() < MIB / 2);
        shard.resolve(Resolution::Items(stored)).unwrap();
        assert!(shard.chunks_after(limits::CHUNK_GRACE_MS) < 600);
        for (index, item) in (0u32..).zip(&items).step_by(items.len() / 10 + 1) {
            let Some(Row::Item(stored)) = shard.tables.get(&Key::Item(session(1), step, index)) else {
                panic!()
            };
            assert!(shard.tables.content(&stored).as_ref() == Some(item), "item {index} of {count}");
        }
    }
}

#[test]
fn a_list_has_the_same_chunks_as_its_items() {
    let items = [text(5, MIB), "7".into(), text(6, 100), text(7, MIB)];
    let joined = items.iter().map(|item| item.to_vec()).collect::<Vec<_>>().join(&b',');
    let list = Value::from([b"[".as_slice(), &joined[..], b"]".as_slice()].concat());
    let split = Split::new(&items);
    assert!((0..split.chunk_count()).map(|index| split.chunk(index)).eq(split_value(&list).1));
}

#[test]
fn a_session_stores_no_more_than_its_limit() {
    let mut shard = Shard::new(MACHINE_VERSION, &format!("{TASK}limits: {{size: 2MiB}}\n"));
    let is_full = |result| matches!(result, Err(Refusal::TooLarge { limit, .. }) if limit == 2 << 20);
    let (large, input) = (shard.store(text(8, 3 * MIB)), shard.store(text(9, 2 * MIB - 10)));
    assert!(is_full(shard.start(1, large.clone())));
    shard.start(1, input.clone()).unwrap();
    assert!(is_full(shard.signal(1, text(1, 11))));
    shard.signal(2, text(1, 10)).unwrap();
    assert!(is_full(shard.resolve(Resolution::Completed(large))));
    // It holds these chunks already.
    shard.resolve(Resolution::Completed(input)).unwrap();
    assert_eq!(shard.bytes(1), 2 << 20);
}

#[test]
fn only_the_session_limits_what_a_task_saves() {
    let mut shard = Shard::new(MACHINE_VERSION, &format!("{TASK}limits: {{size: 5MiB}}\n"));
    shard.start(1, "1".into()).unwrap();
    let mut save = |after: u32| {
        let result = Ok(shard.store(text(after.into(), 2 * MIB)));
        shard.resolve(Resolution::Saved {
            after,
            results: vec![SavedResult { name: after.to_string(), result, part: None }],
        })
    };
    assert_eq!([0, 1, 1].map(|after| save(after).is_ok()), [true; 3], "a repetition takes no room");
    assert!(matches!(save(2), Err(Refusal::TooLarge { .. })));
}

#[test]
fn a_manifest_is_limited_by_its_text_and_its_chunks() {
    let mut shard = Shard::new(MACHINE_VERSION, TASK);
    let stored = shard.store(text(10, 30_000));
    let repeated = Value::from([vec![0], stored[1..].repeat(2_300)].concat());
    let limit = limits::LARGE_VALUE_BYTES_MAX as u64;
    assert_eq!(shard.start(1, repeated), Err(Refusal::TooLarge { what: "input".into(), limit }));
    let mut longer = stored.to_vec();
    *longer.last_mut().unwrap() += 1;
    assert!(matches!(shard.start(1, longer.into()), Err(Refusal::MissingChunk(_))));
    let chunk = Chunk::new(text(10, limits::CHUNK_BYTES_MAX + 1));
    assert!(matches!(shard.run(Command::PutChunk(chunk)), Err(Refusal::TooLarge { .. })));
}

#[test]
fn level_3_has_no_chunks_and_counts_no_bytes() {
    let mut shard = Shard::new(3, TASK);
    let (manifest, chunks) = split_value(&text(11, 100));
    assert!(shard.run(Command::PutChunk(Chunk::new(chunks[0].clone()))).is_err());
    assert!(matches!(shard.start(1, manifest), Err(Refusal::TooLarge { .. })));
    shard.start(1, text(11, 100)).unwrap();
    assert_eq!(shard.bytes(1), 0);
}

#[test]
fn a_session_that_outgrew_its_limit_before_level_4_can_be_copied() {
    // This limit stands for the default, which a test cannot afford to reach.
    let mut shard = Shard::new(3, &format!("{TASK}limits: {{size: 256KiB}}\n"));
    shard.start(1, "1".into()).unwrap();
    for id in 0..2 {
        shard.signal(id, text(16, 200_000)).unwrap();
    }
    shard.run(Command::Finalize { machine_version: MACHINE_VERSION }).unwrap();
    let original = history(&shard.tables, session(1));
    check_stages_equal_one_command(&shard.tables, shard.now, &original);
    shard.import("t", original).unwrap();
    let more = Command::Signal { session: session(9), name: "s".into(), payload: "1".into(), id: 2 };
    assert!(matches!(shard.run(more), Err(Refusal::TooLarge { .. })), "the copy is limited");
}

#[test]
fn a_fork_holds_the_chunks_of_its_original() {
    let mut shard = Shard::new(MACHINE_VERSION, TASK);
    let input = shard.store(text(12, MIB));
    shard.start(1, input.clone()).unwrap();
    let original = history(&shard.tables, session(1));
    let elsewhere = Shard::new(MACHINE_VERSION, TASK).import("t", original.clone());
    assert!(matches!(elsewhere, Err(Refusal::MissingChunk(_))));
    shard.import("t", original).unwrap();
    shard.cancel(1);
    assert_eq!(shard.chunks_after(1_000), chunk_digests(&input).len() as u64);
    assert_eq!(shard.bytes(9), 1 << 20);
}

#[test]
fn an_imported_transcript_reaches_no_chunk_of_another_tenant() {
    let mut shard = Shard::new(MACHINE_VERSION, TASK);
    let secret = shard.store(text(15, 100));
    shard.start(1, "1".into()).unwrap();
    shard.resolve(Resolution::Completed("1".into())).unwrap();
    shard.start(2, secret.clone()).unwrap();
    let mut forged = history(&shard.tables, session(1));
    let EventData::StepCompleted { report, .. } = &mut forged.events[1].data else { panic!("{forged:?}") };
    *report = Some(Box::new(Report { transcript: Some(secret.clone()), ..Report::default() }));

    let refused = Err(Refusal::MissingChunk(chunk_digests(&secret)[0]));
    for origin in [session(1), session(2), session(3)] {
        assert_eq!(shard.import("other", History { origin, ..forged.clone() }), refused, "{origin}");
    }
    shard.import("t", History { origin: session(2), ..forged }).unwrap();
}

#[test]
fn the_check_notices_any_missing_row() {
    let mut shard = Shard::new(MACHINE_VERSION, TASK);
    let (held, waiting) = (shard.store(text(13, 100)), shard.store(text(14, 100)));
    shard.start(1, held.clone()).unwrap();
    let (held, waiting) = (chunk_digests(&held)[0], chunk_digests(&waiting)[0]);
    let timer = Key::ChunkTimer(shard.now.plus_millis(limits::CHUNK_GRACE_MS), waiting);
    assert_eq!(check_chunks(&shard.tables), Ok(()));
    for key in [Key::Holding(session(1), held), Key::Chunk(held), Key::ChunkHolders(held), timer] {
        let mut damaged = shard.tables.clone();
        damaged.delete(&key);
        assert!(check_chunks(&damaged).is_err(), "{key:?}");
    }
}
