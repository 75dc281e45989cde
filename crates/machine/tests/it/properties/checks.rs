//! What holds for the tables after every command, whichever it was.

use std::collections::{BTreeMap, BTreeSet};

use ids::{Digest, Seq, SessionId, StepId};
use machine::{
    Key, Read as _, Row, SessionStatus, StepStatus, TimerKind, Work, chain, pending_effects, read_exchange,
};

use super::World;

impl World {
    pub(super) fn check(&self) {
        let (pending, _) = pending_effects(&self.tables, None, usize::MAX - 1);
        let in_flight: Vec<Work> = self.in_flight.values().copied().collect();
        assert_eq!(in_flight, pending, "emitted minus resolved effects differ from the pending ones");
        let mut sessions = BTreeSet::new();
        for (key, row) in self.tables.iter() {
            if let (Key::Session(id), Row::Session(row)) = (key, row) {
                sessions.insert(*id);
                self.check_counters(*id, row);
                self.check_chain(*id, row);
            }
        }
        self.check_orphans(&sessions);
        self.check_conversations();
        crate::inbox::check_index(&self.tables);
        assert_eq!(machine::check_chunks(&self.tables), Ok(()));
    }

    pub(super) fn steps(&self, id: SessionId) -> Vec<(StepId, machine::StepRow)> {
        let (from, to) = (Key::Step(id, StepId::default()), Key::Step(id.successor(), StepId::default()));
        let rows = self.tables.scan(&from, &to, usize::MAX).into_iter();
        rows.filter_map(|(key, row)| match (key, row) {
            (Key::Step(_, step), Row::Step(row)) => Some((step, *row)),
            _ => None,
        })
        .collect()
    }

    /// A session's counters match its steps, and a session that has not ended has something pending.
    fn check_counters(&self, id: SessionId, row: &machine::SessionRow) {
        let steps = self.steps(id);
        let count = |of: &[StepStatus]| steps.iter().filter(|(_, row)| of.contains(&row.status)).count();
        assert_eq!(row.active as usize, count(&[StepStatus::Ready, StepStatus::Backoff]), "active of {id}");
        assert_eq!(row.waiting as usize, count(&[StepStatus::Waiting]), "waiting of {id}");
        if row.status.is_ended() || row.status == SessionStatus::Queued {
            assert_eq!((row.active, row.waiting), (0, 0), "{id} is {}", row.status.name());
        } else {
            assert!(row.active + row.waiting > 0, "{id} is stuck: it has not ended, but nothing is pending");
        }
    }

    /// Events are numbered without gaps, and each digest covers the previous one.
    fn check_chain(&self, id: SessionId, row: &machine::SessionRow) {
        let rows = self.tables.scan(&Key::Event(id, Seq(0)), &Key::Event(id, row.next_seq), usize::MAX);
        // Sweeping a session removes its events before its row.
        if rows.len() as u64 != row.next_seq.0 && row.status.is_ended() {
            return;
        }
        let events: Vec<_> = rows
            .iter()
            .filter_map(|(_, row)| match row {
                Row::Event(event, digest) => Some((event.as_ref(), digest)),
                _ => None,
            })
            .collect();
        assert_eq!(events.len() as u64, row.next_seq.0);
        assert_eq!(chain(Digest::default(), 0, events), Ok(row.head), "hash chain of {id}");
    }

    /// No row outlives its session, and ended sessions have timers only for their retention and their lock.
    fn check_orphans(&self, sessions: &BTreeSet<SessionId>) {
        for (key, _) in self.tables.iter() {
            let of = match key {
                Key::Scope(id, _)
                | Key::Step(id, _)
                | Key::Item(id, ..)
                | Key::Event(id, _)
                | Key::Pending(id, _)
                | Key::Listener(id, ..)
                | Key::Signal(id, ..)
                | Key::SignalId(id, _)
                | Key::Timer(_, id, _)
                | Key::ByTenant(_, _, id)
                | Key::Holding(id, _)
                | Key::Queued(id)
                | Key::Expired(_, id)
                | Key::Import(id)
                | Key::Staged(id, _)
                | Key::LockPlace(_, _, _, id)
                | Key::TenantPause(_, _, id)
                | Key::KeyPause(id)
                | Key::Pinned(_, id)
                | Key::Inbox(_, _, id, _) => id,
                Key::Shard
                | Key::Definition(_)
                | Key::Workflow(..)
                | Key::Session(_)
                | Key::Idempotency(..)
                | Key::Alert(_)
                | Key::Unreferenced(_)
                | Key::CacheCleared(_)
                | Key::QueueLimit(..)
                | Key::Versions(_)
                | Key::TenantBudget(_)
                | Key::Spend(..)
                | Key::KeySpend(..)
                | Key::KeySpendTimer(..)
                | Key::LedgerHead
                | Key::LedgerSource(_)
                | Key::OpenCell(..)
                | Key::Cell(..)
                | Key::Outage(_)
                | Key::BilledCall(..)
                | Key::Tenant(_)
                | Key::Tally(_)
                | Key::TallyCursor
                | Key::AuditHead
                | Key::AuditSent
                | Key::Audit(_)
                | Key::AuditId(_)
                | Key::InboxCursor(..)
                | Key::NamespaceName(..)
                | Key::Namespace(_)
                | Key::Memory(..)
                | Key::MemoryChange(..)
                | Key::MemoryRequest(..)
                | Key::MemoryTimer(..)
                | Key::MemoryUsage(..)
                | Key::Chunk(_)
                | Key::ChunkHolders(_)
                | Key::ChunkTimer(..)
                | Key::Conversation(..)
                | Key::Exchange(..)
                | Key::ConversationTimer(..)
                | Key::IdempotencyTimer(..)
                | Key::Ownership(_)
                | Key::RegionUse(..)
                | Key::Tenures
                | Key::Marker(_)
                | Key::MarkerReview(..)
                | Key::Pointer(_)
                | Key::Directory(_)
                | Key::World(_)
                | Key::Token(_)
                | Key::TenantToken(..)
                | Key::Schedule(..)
                | Key::ScheduleSlot(..)
                | Key::Lock(..) => continue,
            };
            assert!(sessions.contains(of), "{key:?} outlives its session");
            let ended = self.tables.session(*of).unwrap().status.is_ended();
            match key {
                Key::Timer(_, _, kind) => {
                    let is_last = matches!(kind, TimerKind::Retention | TimerKind::Unlock);
                    assert_eq!(ended, is_last, "{key:?}, session ended: {ended}");
                }
                Key::Pending(..) | Key::Listener(..) => assert!(!ended, "{key:?} of an ended session"),
                _ => {}
            }
        }
    }

    /// A conversation has the exchanges that it counts, and each exchange has one timer that will remove it.
    fn check_conversations(&self) {
        let mut timers = BTreeMap::new();
        for (key, _) in self.tables.iter() {
            if let Key::ConversationTimer(at, id, first, ..) = key {
                assert_eq!(timers.insert(*id, (*at, *first)), None, "conversation {id} has two timers");
            }
        }
        for (key, row) in self.tables.iter() {
            match (key, row) {
                (_, Row::Conversation(row)) => {
                    let exchanges = (1..).map_while(|number| read_exchange(&self.tables, row.id, number));
                    let sizes: Vec<u64> = exchanges.map(|found| found.exchange.bytes()).collect();
                    let notes =
                        read_exchange(&self.tables, row.id, 0).map_or(0, |notes| notes.exchange.bytes());
                    assert_eq!(
                        (sizes.len() as u64, notes + sizes.iter().sum::<u64>()),
                        (row.exchanges, row.bytes),
                        "{key:?}"
                    );
                    assert!((1..=row.exchanges).contains(&row.context_from), "{row:?}");
                    assert_eq!(timers.get(&row.id), Some(&(row.expires_at, 1)), "{key:?}");
                }
                (Key::Exchange(id, number), _) => {
                    assert!(
                        timers.get(id).is_some_and(|(_, first)| first <= number.max(&1)),
                        "{key:?} is left over"
                    );
                }
                _ => {}
            }
        }
    }
}
