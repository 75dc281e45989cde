//! Rebuilds sessions from their events, as forks and imports do.

use std::{collections::BTreeMap, sync::Arc};

use ids::{Seq, SessionId, StepId};
use machine::{
    Admission, Command, Durability, Event, EventData, History, Key, MemoryTables, Read as _, Row,
    SessionLimits, SessionStatus, StartSession, StepStatus, TimerKind, Value, limits_at_start, replay,
};

use super::{World, ops::session};

impl World {
    /// A session can be rebuilt from its events, up to any of them.
    pub(super) fn check_replay(&self, id: SessionId, row: &machine::SessionRow) {
        let rows = self.tables.scan(&Key::Event(id, Seq(0)), &Key::Event(id, row.next_seq), usize::MAX);
        let events: Vec<Event> = rows
            .into_iter()
            .filter_map(|(_, row)| match row {
                Row::Event(event, _) => Some((*event).clone()),
                _ => None,
            })
            .collect();
        if events.len() as u64 != row.next_seq.0 {
            return;
        }
        let items = self.tables.scan(
            &Key::Item(id, StepId::default(), 0),
            &Key::Item(id.successor(), StepId::default(), 0),
            usize::MAX,
        );
        let mut lists: BTreeMap<StepId, Vec<Value>> = BTreeMap::new();
        for (key, row) in items {
            if let (Key::Item(_, step, _), Row::Item(value)) = (key, row) {
                lists.entry(step).or_default().push(value);
            }
        }
        let (copy, level) = (session(77), self.tables.shard().machine_version);
        let (definition, limits) =
            (self.tables.definition(row.definition).unwrap(), limits_at_start(row, &events));
        assert_eq!(limits.duration_ms, definition.limits.duration_ms, "the first time limit of {id}");
        let start = |id| {
            let EventData::SessionStarted { tenant, workflow, definition, input, .. } =
                events[0].data.clone()
            else {
                panic!("{id} does not begin with its start");
            };
            StartSession {
                version: 0,
                session: id,
                tenant,
                workflow,
                definition,
                input,
                labels: row.labels.clone(),
                limits,
                durability: Durability::Local,
                idempotency: None,
                admission: Admission::default(),
            }
        };
        let shown = || {
            let lines = events.iter().map(|of| format!("{} {:?} {} {:?}", of.seq.0, of.step, of.at, of.data));
            lines.collect::<Vec<_>>().join("\n")
        };
        let replayed = replay(&definition, level, start(copy), &events, &lists);
        let replayed = replayed.unwrap_or_else(|diverged| panic!("{diverged:?} of {id}:\n{}", shown()));
        let new = replayed.session(copy).unwrap();
        assert_eq!(
            (new.status, new.head, new.next_seq, new.next_scope, new.usage, new.limits, new.error.clone()),
            (row.status, row.head, row.next_seq, row.next_scope, row.usage, row.limits, row.error.clone()),
            "{id}"
        );
        assert_eq!((new.active, new.waiting), (row.active, row.waiting), "{id}");
        for (step, of) in self.steps(id) {
            let new = replayed.step(copy, step).unwrap_or_else(|| panic!("{id} has no step {step}"));
            // No event records the end of a backoff, or whether an attempt counts before the next one has
            // ended.
            if of.status != StepStatus::Ready || new.status != StepStatus::Backoff {
                assert_eq!(new.status, of.status, "{id} {step}");
            }
            assert_eq!(
                (new.dispatch, new.output, new.failed),
                (of.dispatch, of.output, of.failed),
                "{id} {step}"
            );
            assert_eq!((new.remaining, new.detail), (of.remaining, of.detail), "{id} {step}");
        }
        let kept = |tables: &MemoryTables, of: SessionId| {
            let rows = tables.iter().filter(|(key, _)| match key {
                Key::Scope(id, _) | Key::Listener(id, ..) | Key::Signal(id, ..) => *id == of,
                // Idempotency keys of requests stay with the original session.
                Key::SignalId(id, request) => *id == of && request >> 64 == 0,
                Key::Timer(_, id, TimerKind::Deadline | TimerKind::Retention) => *id == of,
                _ => false,
            });
            rows.count()
        };
        assert_eq!(kept(&replayed, copy), kept(&self.tables, id), "{id}");
        for end in 1..events.len() {
            replay(&definition, level, start(copy), &events[..end], &lists).unwrap();
        }
        self.check_import(id, &events, lists, limits);
    }

    /// An imported session is a session like any other and can itself be exported and imported.
    fn check_import(
        &self,
        origin: SessionId,
        events: &[Event],
        items: BTreeMap<StepId, Vec<Value>>,
        limits: SessionLimits,
    ) {
        let new = session(78);
        let labels = self.tables.session(origin).unwrap().labels.clone();
        let history = History {
            lock: None,
            budgets: vec![],
            origin,
            labels,
            limits,
            events: events.to_vec(),
            items: items.clone(),
        };
        if self.tables.shard().has_level_4() {
            crate::stages::check_stages_equal_one_command(&self.tables, self.now, &history);
        }
        let history = Arc::new(history);
        // The chunks of another tenant come only in stages.
        let owner = if self.tables.session(origin).unwrap().usage.chunks > 0 { "t" } else { "other" };
        let (tenant, durability) = (owner.into(), Durability::Geo);
        let command = Command::ImportSession { session: new, tenant, history, durability, version: 0 };
        let mut world = Self {
            tables: self.tables.clone(),
            replica: self.tables.clone(),
            definitions: self.definitions.clone(),
            now: self.now,
            in_flight: self.in_flight.clone(),
            scanned: self.scanned.clone(),
        };
        world.apply(command);
        let retries = events.iter().filter(|event| event.data == EventData::SessionRetried).count();
        assert!(retries < 100, "too many retries to import: {retries}");
        let row = world.tables.session(new).unwrap();
        assert_eq!(row.tenant, owner);
        // The copy of a queued session begins at once, unless its time has yet to come.
        let was_queued = self.tables.session(origin).unwrap().status == SessionStatus::Queued;
        let added = row.next_seq.0 - events.len() as u64;
        assert!(added == 1 || was_queued, "the import of {origin} added {added} events");
        let events: Vec<Event> =
            (0..row.next_seq.0).map(|seq| world.tables.event(new, Seq(seq)).unwrap()).collect();
        assert_eq!(limits_at_start(&row, &events), limits, "limits of the import of {origin}");
        let again = session(79);
        let history =
            History { lock: None, budgets: vec![], origin: new, labels: vec![], limits, events, items };
        let (tenant, history) = ("t".into(), Arc::new(history));
        world.apply(Command::ImportSession {
            session: again,
            tenant,
            history,
            durability: Durability::Local,
            version: 0,
        });
        assert_eq!(world.tables.session(again).map(|of| of.status), Some(row.status));
    }
}
