#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use super::*;
use crate::{Command, Input, MemoryTables, Refusal, Value, apply};

const HOUR_MS: u64 = 3_600_000;

struct World {
    tables: MemoryTables,
    now: Timestamp,
    requests: u128,
}

impl World {
    fn new() -> Self {
        Self { tables: MemoryTables::default(), now: Timestamp::from_millis(1_000_000), requests: 0 }
    }

    fn apply(&mut self, command: Command) -> Outcome {
        apply(&mut self.tables, &Input { now: self.now, command }).outcome
    }

    fn update(&mut self, update: MemoryUpdate) {
        let command = Command::Memory { tenant: "t".into(), namespace: "n".into(), update };
        assert_eq!(self.apply(command), Outcome::Done);
    }

    fn request(&mut self) -> MemoryRequest {
        self.requests += 1;
        MemoryRequest { id: self.requests, repeatable_ms: u64::MAX }
    }

    fn write(&mut self, keys: &[&str]) {
        let records = keys.iter().map(|key| new(key)).collect();
        let request = self.request();
        self.update(MemoryUpdate::Write { request, records });
    }

    fn remove(&mut self, key: &str) {
        let request = self.request();
        self.update(MemoryUpdate::Remove { request, keys: vec![key.into()], if_version: None });
    }

    fn advance(&mut self, ms: u64) {
        self.now = self.now.plus_millis(ms);
        while self.apply(Command::FireTimers) == (Outcome::Fired { more: true }) {}
    }

    fn changes(&self) -> Vec<(u64, String, bool)> {
        let changes = self.tables.iter().filter_map(|(key, row)| match (key, row) {
            (Key::MemoryChange(_, change), Row::MemoryChange(row)) => {
                Some((*change, row.key.clone(), row.removed))
            }
            _ => None,
        });
        changes.collect()
    }

    fn row(&self) -> NamespaceRow {
        namespace(&self.tables, "t", "n").unwrap().1
    }
}

fn new(key: &str) -> NewMemory {
    NewMemory {
        key: key.into(),
        content: "text".into(),
        metadata: Value::from_static(b"{}"),
        importance: 0,
        weight: 1_000,
        long_term: false,
        ttl_ms: 0,
        expires_at: None,
        if_version: None,
    }
}

#[test]
fn every_record_has_one_change_and_removals_are_known_for_a_while() {
    let mut world = World::new();
    world.write(&["a", "b"]);
    world.write(&["a"]);
    let change = |number, key: &str, removed| (number, String::from(key), removed);
    assert_eq!(world.changes(), [change(2, "b", false), change(3, "a", false)]);
    world.remove("b");
    world.remove("b");
    assert_eq!(world.changes(), [change(3, "a", false), change(4, "b", true)]);
    assert_eq!((world.row().records, world.row().bytes, world.row().forgotten), (1, 7, 0));
    world.advance(limits::MEMORY_REMOVAL_MS);
    assert_eq!(world.changes(), [change(3, "a", false)]);
    assert_eq!((world.row().change, world.row().forgotten), (4, 4));
}

#[test]
fn repeated_requests_have_no_further_effect() {
    let mut world = World::new();
    let request = MemoryRequest { id: 7, repeatable_ms: 5_000 };
    let write = MemoryUpdate::Write { request, records: vec![new("a")] };
    world.update(write.clone());
    world.remove("a");
    world.update(write.clone());
    world.advance(4_999);
    world.update(write.clone());
    assert_eq!(world.row().records, 0);
    world.advance(1);
    world.update(write);
    assert_eq!(world.row().records, 1);
}

#[test]
fn records_live_longer_the_more_important_they_are() {
    const DAY_MS: u64 = 24 * HOUR_MS;
    let life = |base_ms: u64, weight, importance, retention_ms| {
        let policy =
            MemoryPolicy { short_term_ms: 1, long_term_ms: base_ms, retention_ms, ..MemoryPolicy::default() };
        policy.life_ms(&NewMemory { weight, importance, long_term: true, ..new("a") })
    };
    assert_eq!(life(2 * HOUR_MS, 1_000, 0, 30 * DAY_MS), Some(7_200_000));
    assert_eq!(life(2 * HOUR_MS, 1_500, 500, 30 * DAY_MS), Some(16_200_000));
    assert_eq!(life(2 * HOUR_MS, 800, 300, 30 * DAY_MS), Some(7_488_000));
    assert_eq!(life(168 * HOUR_MS, 3_000, 1_000, 30 * DAY_MS), Some(2_592_000_000), "the retention");
    assert_eq!(life(168 * HOUR_MS, 3_000, 1_000, 90 * DAY_MS), Some(3_628_800_000));
    assert_eq!(life(90_000, 1_000, 700, 0), Some(153_000));
    assert_eq!(life(0, 1_000, 1_000, 0), None);
    assert_eq!(life(0, 1_000, 1_000, 5), Some(5));
    assert_eq!(life(u64::MAX, 1_000, 1_000, 0), Some(limits::MEMORY_LIFE_MS_MAX));
    assert_eq!(MemoryPolicy::default().life_ms(&NewMemory { ttl_ms: 9, ..new("a") }), Some(9));
}

#[test]
fn only_the_retention_shortens_a_given_expiry() {
    let expiry = |retention_ms, wanted| {
        let policy = MemoryPolicy { short_term_ms: 1, retention_ms, ..MemoryPolicy::default() };
        policy.expiry(&NewMemory { expires_at: Some(wanted), ..new("a") }, Timestamp(5))
    };
    assert_eq!(expiry(0, Timestamp(7_654)), Some(Timestamp(7_654)));
    assert_eq!(expiry(3, Timestamp(7_654)), Some(Timestamp(3_005)));
    assert_eq!(expiry(0, NewMemory::NEVER), None);
    assert_eq!(expiry(3, NewMemory::NEVER), Some(Timestamp(3_005)));
    assert_eq!(expiry(0, Timestamp(1)), Some(Timestamp(5)));
}

#[test]
fn records_expire_unless_they_are_written_again() {
    let mut world = World::new();
    let policy = MemoryPolicy { short_term_ms: HOUR_MS, ..MemoryPolicy::default() };
    world.update(MemoryUpdate::Configure(policy));
    world.write(&["a", "b"]);
    world.advance(HOUR_MS / 2);
    world.write(&["a"]);
    world.advance(HOUR_MS / 2);
    assert_eq!(world.row().records, 1);
    assert!(world.tables.get(&Key::Memory(NamespaceId(1), "a".into())).is_some());
    world.advance(HOUR_MS / 2);
    assert_eq!((world.row().records, world.row().bytes), (0, 0));
}

#[test]
fn records_are_written_and_removed_only_if_they_have_the_expected_version() {
    let mut world = World::new();
    let write = |id, if_version| {
        let request = MemoryRequest { id, repeatable_ms: 9 };
        MemoryUpdate::Write { request, records: vec![new("a"), NewMemory { if_version, ..new("lock") }] }
    };
    let remove = |id, version| MemoryUpdate::Remove {
        request: MemoryRequest { id, repeatable_ms: 9 },
        keys: vec!["lock".into()],
        if_version: Some(version),
    };
    let mut update =
        |update| world.apply(Command::Memory { tenant: "t".into(), namespace: "n".into(), update });
    let refused = |version| Outcome::Refused(Refusal::OtherVersion { key: "lock".into(), version });
    assert_eq!(update(remove(1, 7)), refused(0));
    assert_eq!(update(write(2, Some(1))), refused(0));
    assert_eq!(update(write(2, Some(0))), Outcome::Done);
    assert_eq!(update(write(3, Some(0))), refused(2), "nothing is written, not even the other record");
    assert_eq!(update(write(2, Some(0))), Outcome::Done, "repeated");
    let vector = NewVector { key: "lock".into(), change: 2, vector: "1234".into() };
    let embed = MemoryUpdate::Embed { id: NamespaceId(1), model: "m".into(), vectors: vec![vector] };
    assert_eq!(update(embed), Outcome::Done);
    assert_eq!(update(write(4, Some(2))), Outcome::Done, "a vector is no new version");
    assert_eq!(update(remove(5, 2)), refused(5));
    assert_eq!(update(remove(5, 5)), Outcome::Done);
    assert_eq!((world.row().records, world.row().change), (1, 6));
}

#[test]
fn copied_records_keep_their_age_their_end_and_their_vectors() {
    let mut world = World::new();
    let vector = Embedding { model: "m".into(), vector: "1234".into() };
    let row = |written_at, expires_at| MemoryRow {
        change: 70,
        version: 60,
        written_at: Timestamp::from_millis(written_at),
        expires_at: Some(Timestamp::from_millis(expires_at)),
        importance: 500,
        content: "text".into(),
        metadata: "{}".into(),
        embeddings: vec![vector.clone()],
    };
    world.write(&["newer"]);
    let (future, past) = (row(2_000_000, 1_005_000), row(5, 1_000_000));
    let copied = ["old", "new", "expired", "newer"].map(String::from).into_iter();
    let copied = copied.zip([row(5, 1_005_000), future, past.clone(), row(5, 1_005_000)]).collect();
    let read = |world: &World, key: &str| match world.tables.get(&Key::Memory(NamespaceId(1), key.into())) {
        Some(Row::Memory(row)) => Some(*row),
        _ => None,
    };
    world.update(MemoryUpdate::Copy { records: copied });
    assert_eq!(read(&world, "newer").unwrap().written_at, world.now, "not replaced");
    assert_eq!(read(&world, "old"), Some(MemoryRow { change: 2, version: 2, ..row(5, 1_005_000) }));
    assert_eq!(read(&world, "new"), Some(MemoryRow { change: 3, version: 3, ..row(1_000_000, 1_005_000) }));
    assert_eq!(world.row().records, 3);
    world.advance(5_000);
    assert_eq!(world.row().records, 1);
}

#[test]
fn every_hour_says_what_happened_in_it() {
    let mut world = World::new();
    let usage = |world: &World| -> Vec<(u64, MemoryUsageRow)> {
        let rows = world.tables.iter().filter_map(|(key, row)| match (key, row) {
            (Key::MemoryUsage(_, hour), Row::MemoryUsage(row)) => Some((*hour, *row)),
            _ => None,
        });
        rows.collect()
    };
    let row = |written, deleted, expired, records| {
        // Each record has 7 bytes.
        MemoryUsageRow { written, deleted, expired, records, bytes: 7 * records }
    };
    let policy = MemoryPolicy { short_term_ms: HOUR_MS, ..MemoryPolicy::default() };
    world.update(MemoryUpdate::Configure(policy));
    assert_eq!(usage(&world), []);
    world.write(&["a", "b"]);
    world.write(&["a"]);
    world.remove("b");
    world.remove("unknown");
    assert_eq!(usage(&world), [(0, row(3, 1, 0, 1))]);
    world.advance(HOUR_MS);
    assert_eq!(usage(&world), [(0, row(3, 1, 0, 1)), (1, row(0, 0, 1, 0))]);
    world.advance((limits::MEMORY_USAGE_HOURS - 1) * HOUR_MS);
    world.write(&["a"]);
    assert_eq!(usage(&world).len(), 3, "nothing is older than 90 days");
    world.advance(HOUR_MS);
    let hours: Vec<u64> = usage(&world).into_iter().map(|(hour, _)| hour).collect();
    assert_eq!(hours, [1, limits::MEMORY_USAGE_HOURS, limits::MEMORY_USAGE_HOURS + 1]);
}

#[test]
fn vectors_belong_to_the_content_they_were_made_of() {
    let mut world = World::new();
    world.write(&["a", "b"]);
    world.write(&["b"]);
    let mut embed = |id, model: &str, vectors: &[(&str, u64)]| {
        let vector =
            |&(key, change): &(&str, u64)| NewVector { key: key.into(), change, vector: "1234".into() };
        let vectors = vectors.iter().map(vector).collect();
        world.update(MemoryUpdate::Embed { id: NamespaceId(id), model: model.into(), vectors });
        let embedded =
            ["a", "b"].map(|key| match world.tables.get(&Key::Memory(NamespaceId(1), key.into())) {
                Some(Row::Memory(row)) => {
                    (row.change, row.embeddings.into_iter().map(|of| of.model).collect::<Vec<_>>().join(" "))
                }
                _ => panic!("no {key}"),
            });
        embedded.map(|(change, models)| format!("{change}: {models}"))
    };
    assert_eq!(embed(2, "m", &[("a", 1)]), ["1: ", "3: "], "of an earlier namespace with this name");
    assert_eq!(embed(1, "m", &[("a", 1), ("b", 2)]), ["4: m", "3: "], "b has been written again");
    assert_eq!(embed(1, "n", &[("a", 4)]), ["5: m n", "3: "]);
    assert_eq!(embed(1, "m", &[("a", 5)]), ["6: n m", "3: "]);
    assert_eq!(embed(1, "o", &[("a", 6)]), ["7: m o", "3: "]);
    assert_eq!(world.row().records, 2);
}

#[test]
fn deleted_namespaces_disappear_at_once_and_leave_nothing_behind() {
    let mut world = World::new();
    for page in 0..20 {
        let keys: Vec<String> = (0..64).map(|number| format!("{page}/{number}")).collect();
        world.write(&keys.iter().map(String::as_str).collect::<Vec<_>>());
    }
    world.update(MemoryUpdate::Delete);
    assert_eq!(namespace(&world.tables, "t", "n"), None);
    world.write(&["new"]);
    world.advance(0);
    assert_eq!(world.row().records, 1);
    world.update(MemoryUpdate::Delete);
    world.advance(limits::MEMORY_REQUEST_MS);
    let left: Vec<&Key> = world.tables.iter().map(|(key, _)| key).collect();
    assert_eq!(left, [&Key::Shard]);
}

#[test]
fn records_beyond_a_limit_are_refused_together() {
    let mut world = World::new();
    let long = NewMemory { content: "x".repeat(limits::MEMORY_CONTENT_BYTES_MAX + 1), ..new("b") };
    let update = MemoryUpdate::Write { request: world.request(), records: vec![new("a"), long] };
    let outcome = world.apply(Command::Memory { tenant: "t".into(), namespace: "n".into(), update });
    let refusal =
        Refusal::TooLarge { what: "content".into(), limit: limits::MEMORY_CONTENT_BYTES_MAX as u64 };
    assert_eq!(outcome, Outcome::Refused(refusal));
    assert_eq!(world.tables.iter().count(), 0);
}
