//! The tables of a shard in memory, for tests that count the rows which a request reads.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    ops::Range,
    sync::Arc,
};

use ids::{Digest, RegionId, SessionId, ShardId, Timestamp};
use machine::{
    Admission, Command, Durability, Input, Key, MemoryTables, Outcome, Read, Row, SessionLimits, StartSession,
};

use crate::session_store::Rows;

pub(crate) struct Counting {
    tables: MemoryTables,
    /// The workflow of its sessions, which has one task.
    definition: Digest,
    now: Timestamp,
    reads: Cell<usize>,
    round_trips: Cell<usize>,
    prefetched: RefCell<BTreeSet<Key>>,
}

impl Counting {
    pub(crate) fn new() -> Self {
        let source = "name: task\nsteps:\n  - {id: a, task: {queue: q, input: input}}\n";
        let definition = Arc::new(workflow::compile("test", source).unwrap());
        let (tables, now) = (MemoryTables::default(), Timestamp::from_millis(1_000));
        let (reads, round_trips, prefetched) = Default::default();
        let mut counting = Self { tables, definition: definition.hash, now, reads, round_trips, prefetched };
        counting.apply(Command::Finalize { machine_version: machine::MACHINE_VERSION });
        counting.apply(Command::PutDefinition(definition));
        counting
    }

    /// Lets a millisecond pass.
    pub(crate) fn tick(&mut self) {
        self.now = self.now.plus_millis(1);
    }

    /// Applies a command a millisecond after the one before.
    pub(crate) fn apply(&mut self, command: Command) {
        self.tick();
        let outcome = machine::apply(&mut self.tables, &Input { now: self.now, command }).outcome;
        assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
    }

    /// Starts a session for each number.
    pub(crate) fn start(&mut self, tenant: &str, numbers: Range<u128>) {
        for number in numbers {
            let start = StartSession {
                session: id(number),
                tenant: tenant.into(),
                workflow: "task".into(),
                version: 0,
                definition: self.definition,
                input: "null".into(),
                labels: Vec::new(),
                limits: SessionLimits::default(),
                durability: Durability::Local,
                idempotency: None,
                admission: Admission::default(),
            };
            self.apply(Command::StartSession(Arc::new(start)));
        }
    }

    /// Cancels the sessions with these numbers.
    pub(crate) fn end(&mut self, numbers: Range<u128>) {
        for number in numbers {
            self.apply(Command::Cancel { session: id(number), reason: String::new() });
        }
    }

    /// The number of rows that were read since the last call.
    pub(crate) fn take_reads(&self) -> usize {
        self.reads.take()
    }

    /// The number of round trips since the last call, if the rows were on another node.
    pub(crate) fn take_round_trips(&self) -> usize {
        self.round_trips.take()
    }
}

pub(crate) fn id(number: u128) -> SessionId {
    SessionId::new(RegionId(0), ShardId(0), number + 1)
}

impl Read for &Counting {
    fn get(&self, key: &Key) -> Option<Row> {
        self.reads.set(self.reads.get() + 1);
        self.round_trips.update(|trips| trips + usize::from(!self.prefetched.borrow().contains(key)));
        self.tables.get(key)
    }

    fn scan(&self, from: &Key, to: &Key, limit: usize) -> Vec<(Key, Row)> {
        let rows = self.tables.scan(from, to, limit);
        self.reads.set(self.reads.get() + rows.len());
        self.round_trips.update(|trips| trips + 1);
        rows
    }
}

impl Rows for &Counting {
    fn check(&self) -> api::Result<()> {
        Ok(())
    }

    fn prefetch(&self, keys: &[Key]) {
        self.round_trips.update(|trips| trips + 1);
        self.prefetched.borrow_mut().extend(keys.iter().cloned());
    }
}
