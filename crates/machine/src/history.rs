//! Histories of sessions: whole, or since feature level 4 in parts, for those that one command cannot import.

use alloc::{collections::BTreeMap, string::String, vec::Vec};

use ids::{Digest, Seq, SessionId, StepId, Timestamp};

use crate::{Durability, Event, EventData, Lock, SavedResult, SessionLimits, Value, event_digest, limits};

/// Exported history of a session, from which it can be recreated.
#[derive(Debug, Clone, PartialEq)]
pub struct History {
    /// The session.
    pub origin: SessionId,
    /// Searchable labels.
    pub labels: Vec<(String, String)>,
    /// Budget limits at its start.
    pub limits: SessionLimits,
    /// All its events, starting with the first.
    pub events: Vec<Event>,
    /// The item lists of its maps.
    pub items: BTreeMap<StepId, Vec<Value>>,
    /// The lock that a copy needs, which must be in the copy's shard. Since feature level 5.
    pub lock: Option<Lock>,
    /// The budget keys of the session. Since feature level 5.
    pub budgets: Vec<crate::KeyBudget>,
}

impl EventData {
    /// Whether it has fields that replicas before feature level 5 would drop, which breaks its digest.
    #[must_use]
    pub fn needs_level_5(&self) -> bool {
        matches!(
            self,
            Self::SessionStarted { keys: Some(_), .. } | Self::SessionImported { inherits: true, .. }
        ) || self.report().is_some_and(|report| report.calls.iter().any(|call| call.charge.is_some()))
            || matches!(self, Self::ResultSaved { saved, .. } if !saved.items().is_empty() || saved.subject().is_some())
            || matches!(self, Self::WaitOpened(wait) if wait.role.is_some())
    }
}

impl History {
    /// Whether only a shard at feature level 5 can import it.
    #[must_use]
    pub fn needs_level_5(&self) -> bool {
        !self.budgets.is_empty() || self.events.iter().any(|event| event.data.needs_level_5())
    }

    /// The values of its events, and its items.
    pub(crate) fn values(&self) -> impl Iterator<Item = &Value> {
        self.events.iter().flat_map(|event| event.data.values()).chain(self.items.values().flatten())
    }

    /// Splits the history into parts of at most `events_max` events. `None` unless it begins with a start.
    #[must_use]
    pub fn into_parts(self, events_max: usize) -> Option<(HistoryHead, Vec<HistoryPart>)> {
        let Self { origin, labels, limits, events, items, lock, budgets } = self;
        let EventData::SessionStarted { definition, .. } = events.first()?.data else { return None };
        let completion = |event: &Event| match event.data {
            EventData::StepCompleted { started_at, .. } => Some((event.step?, started_at)),
            _ => None,
        };
        let started: BTreeMap<StepId, Timestamp> = events.iter().filter_map(completion).collect();
        let count = events.len() as u64;
        let (mut parts, mut part, mut bytes) = (Vec::new(), HistoryPart::default(), 0);
        for event in events {
            if part.is_full(bytes) || (event.seq.0 > 1 && part.events.len() >= events_max) {
                let next = HistoryPart { before: part.digest(), ..HistoryPart::default() };
                parts.push(core::mem::replace(&mut part, next));
                bytes = 0;
            }
            let step = HistoryPart::needs_start(&event);
            part.started.extend(step.and_then(|step| Some((step, *started.get(&step)?))));
            if let (EventData::MapExpanded { .. }, Some(step)) = (&event.data, event.step)
                && let Some(list) = items.get(&step)
            {
                bytes += list.iter().map(Value::len).sum::<usize>();
                part.items.insert(step, list.clone());
            }
            bytes += HistoryPart::event_len(&event);
            part.events.push(event);
        }
        let head = HistoryHead {
            origin,
            labels,
            limits,
            definition,
            events: count,
            digest: part.digest(),
            lock,
            budgets,
        };
        parts.push(part);
        Some((head, parts))
    }
}

/// What precedes the parts of a history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistoryHead {
    /// The session.
    pub origin: SessionId,
    /// Searchable labels.
    pub labels: Vec<(String, String)>,
    /// Budget limits at its start.
    pub limits: SessionLimits,
    /// The definition with which it started.
    pub definition: Digest,
    /// Number of events in all parts.
    pub events: u64,
    /// Digest of the last of them.
    pub digest: Digest,
    /// The lock that a copy needs, which must be in the copy's shard. Since feature level 5.
    pub lock: Option<Lock>,
    /// The budget keys of the session. Since feature level 5.
    pub budgets: Vec<crate::KeyBudget>,
}

/// Consecutive events of a history, with all that their replay needs.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct HistoryPart {
    /// Digest of the event before the first one.
    pub before: Digest,
    /// The events.
    pub events: Vec<Event>,
    /// The item lists of the maps that these events expand.
    pub items: BTreeMap<StepId, Vec<Value>>,
    /// When the work of steps began that complete later, perhaps in another part: only their completion records it.
    pub started: BTreeMap<StepId, Timestamp>,
}

/// A stage of an import.
#[derive(Debug, Clone, PartialEq)]
pub enum ImportStage {
    /// Announces the history.
    Begin {
        /// Its head, whose definition must already be stored.
        head: HistoryHead,
        /// What must have the state of the new session before anybody learns of it.
        durability: Durability,
    },
    /// Lets the new session hold stored chunks, whose content the importer has shown. Its values can use no others.
    Chunks(Vec<Digest>),
    /// Replays events. The stage may stop early, so it has to be repeated until [`ImportRow::next`] is behind them.
    /// After the last event of the history, the session appears.
    Events(HistoryPart),
}

/// An import that has begun, and whose session does not exist yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImportRow {
    /// Owning tenant.
    pub tenant: String,
    /// The head of its history.
    pub head: HistoryHead,
    /// Durability of the new session.
    pub durability: Durability,
    /// The first event that has not been replayed.
    pub next: Seq,
    /// Digest of the event before it, in the history. The new session's differ if it belongs to another tenant.
    pub chain: Digest,
    /// The definitions that the session has had so far.
    pub definitions: Vec<Digest>,
    /// Number of chunks that it holds.
    pub chunks: u64,
    /// When it is removed unless another stage arrives; `None` once its removal has begun.
    pub expires_at: Option<Timestamp>,
}

impl HistoryPart {
    /// Whether a part with this many bytes of values and items takes no further event.
    #[must_use]
    pub fn is_full(&self, bytes: usize) -> bool {
        match &self.events[..] {
            // The second event of a session tells whether its start has to wait.
            [only] if only.seq == Seq(0) => false,
            // A part comes with at most one corrected workflow.
            [.., Event { data: EventData::SessionCorrected { .. }, .. }] => true,
            events => events.len() >= limits::PART_EVENTS_MAX || bytes >= limits::PART_BYTES,
        }
    }

    /// Size of the values and texts of an event, in bytes.
    #[must_use]
    pub fn event_len(event: &Event) -> usize {
        let text = match &event.data {
            EventData::StepFailed { failure, .. }
            | EventData::StepDeferred { failure, .. }
            | EventData::SessionFailed { failure }
            | EventData::ResultSaved { saved: SavedResult { result: Err(failure), .. }, .. } => {
                failure.message.len()
            }
            EventData::SessionCanceled { reason } | EventData::ApprovalDecided { reason, .. } => reason.len(),
            _ => 0,
        };
        let calls = event.data.report().into_iter().flat_map(|report| &report.calls);
        let failures = calls.filter_map(|call| call.failure.as_ref()).map(|failure| failure.message.len());
        event.data.content_len() + text + failures.sum::<usize>()
    }

    /// The digest of its last event.
    #[must_use]
    pub fn digest(&self) -> Digest {
        self.events.iter().fold(self.before, event_digest)
    }

    /// The values of its events, and its items.
    pub fn values(&self) -> impl Iterator<Item = &Value> {
        self.events.iter().flat_map(|event| event.data.values()).chain(self.items.values().flatten())
    }

    /// The step of an event, if its replay needs an entry in [`HistoryPart::started`].
    #[must_use]
    pub fn needs_start(event: &Event) -> Option<StepId> {
        let has_start = matches!(
            event.data,
            EventData::StepCompleted { .. } | EventData::StepFailed { .. } | EventData::ToolsCalled { .. }
        );
        event.step.filter(|_| !has_start)
    }
}
