//! An index of what a session and its children have recorded: the ends of steps, the results of parts, and waits.

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, LazyLock},
};

use ids::{Digest, Seq, SessionId, StepId};
use machine::{
    Event, EventData, Key, NewWait, NodeKind, Part, Read, Row, SavedResult, SessionRow, WaitKind, hash,
    limits, rows_in_pages,
};
use offload::offload;
use proto::api;
use quick_cache::{Weighter, sync::Cache};

use super::place::{Place, Places, json_hash};
use crate::{
    conversation::OPENING,
    journal::{self, Bounds},
};

/// Approximate memory of all cached recordings, and of one of their entries, in bytes.
const CACHE_BYTES: u64 = 32 << 20;
const SOURCE_BYTES: usize = 256;
/// So few that the cache does not divide its memory into parts.
const RECORDINGS_EXPECTED: usize = 32;
/// Number of events that are read at once, and what reading one is taken to cost, in bytes.
const EVENTS_PER_SCAN: usize = 64;
const EVENT_BYTES: usize = 4 << 10;

/// By the original and the hash of its last event, so no entry is ever out of date.
static RECORDINGS: LazyLock<Cache<(SessionId, Digest), Arc<Recording>, Size>> =
    LazyLock::new(|| Cache::with_weighter(RECORDINGS_EXPECTED, headroom::scaled(CACHE_BYTES), Size));

#[derive(Clone)]
struct Size;

impl Weighter<(SessionId, Digest), Arc<Recording>> for Size {
    fn weight(&self, _: &(SessionId, Digest), recording: &Arc<Recording>) -> u64 {
        ((recording.count + 1) * SOURCE_BYTES) as u64
    }
}

/// An event of the original or of one of its children.
#[derive(Debug, Clone)]
pub struct Source {
    /// Its session.
    pub session: SessionId,
    /// Its step.
    pub step: StepId,
    /// Its number.
    pub seq: Seq,
    /// The agent of a tool's step, or the task of a result. Among equal sources, one with the trial's is preferred.
    owner: String,
    /// The [`stem`] of a result.
    stem: String,
}

impl Source {
    /// The result of a part or a wait as a worker gets it. `None` if that is missing, or has more than `bytes_max`.
    pub fn result(&self, view: &impl Read, bytes_max: usize) -> Option<api::SavedResult> {
        let bounds = Bounds { last: self.seq, count: 1, known: 0, bytes_max, needs_one: false };
        journal::read(view, self.session, bounds).ok()?.results.pop()
    }

    /// The result of a part as it is stored.
    pub fn saved(&self, view: &impl Read) -> Option<SavedResult> {
        match view.event(self.session, self.seq)?.data {
            EventData::ResultSaved { saved, .. } => Some(saved),
            _ => None,
        }
    }
}

/// What a session and its children have recorded.
#[derive(Debug, Default)]
pub struct Recording {
    /// Each list is in the order of the events.
    sources: HashMap<u128, Vec<Source>>,
    /// The number of their entries.
    count: usize,
    /// The number of events in all of the sessions.
    pub events: u64,
}

/// The name that a handler has given to the call with this stored name.
pub(super) fn stem(stored: &str) -> String {
    let masked = stored.replace("##", "\0");
    let own = masked.rsplit("#/").next().unwrap_or_default();
    own.split('#').next().unwrap_or_default().replace('\0', "#")
}

/// Whether a part calls this tool. Adapters put the agent and the id of the call around its name.
pub(super) fn names_tool(stem: &str, tool: &str) -> bool {
    stem == tool || stem.split(':').any(|segment| segment == tool)
}

/// The hash of what a part was given.
pub(super) fn input_hash(saved: &SavedResult) -> u128 {
    json_hash(saved.part.as_ref().and_then(|part| part.input.as_deref()).unwrap_or_default())
}

fn step_key(place: &Place, has_arguments: bool) -> u128 {
    let arguments = place.call.as_ref().filter(|_| has_arguments).map(|call| call.arguments.to_string());
    hash(&["step", &place.around.to_string(), &place.name, &arguments.unwrap_or_default()])
}

/// The key of something in the journal of a task that has started over `renewals` times.
fn task_key((place, renewals): (&Place, u32), kind: &str, subject: &str) -> u128 {
    let call = place.call.as_ref().map(|call| format!("{} {}", call.arguments, call.earlier[0]));
    hash(&[kind, &place.around.to_string(), &call.unwrap_or_default(), &renewals.to_string(), subject])
}

/// What a question is about.
#[must_use]
pub fn question_hash(prompt: &str, value: &[u8]) -> String {
    format!("{:032x}", hash(&[prompt, &json_hash(value).to_string()]))
}

impl Recording {
    /// That of a trial's original. It is empty if that has been removed.
    pub fn of(view: &storage::Latest<'_>, trial: &SessionRow) -> Arc<Self> {
        let original = trial.trial().and_then(|of| Some((of.original, view.session(of.original)?)));
        // The id of a session that has been removed is free for any tenant.
        let Some((id, row)) = original.filter(|(_, row)| row.tenant == trial.tenant) else {
            return Arc::default();
        };
        if let Some(cached) = RECORDINGS.get(&(id, row.head)) {
            return cached;
        }
        let events = usize::try_from(row.next_seq.0).unwrap_or(usize::MAX);
        let recording = Arc::new(offload(events.saturating_mul(EVENT_BYTES), || Self::read(view, id)));
        // Rows that cannot be read look like missing ones.
        if view.check().is_ok() {
            RECORDINGS.insert((id, row.head), Arc::clone(&recording));
        }
        recording
    }

    fn read(view: &impl Read, root: SessionId) -> Self {
        let places = Places::new(view, Some(root));
        let mut reader = Reader {
            view,
            places,
            recording: Self::default(),
            unread: vec![root],
            questions: HashMap::new(),
        };
        let mut next = 0;
        while let Some(&id) = reader.unread.get(next) {
            reader.read_session(id);
            next += 1;
        }
        reader.recording
    }

    fn add(&mut self, key: u128, source: &Source) {
        self.sources.entry(key).or_default().push(source.clone());
        self.count += 1;
    }

    fn get(&self, key: u128, owner: &str) -> Vec<&Source> {
        let all = self.sources.get(&key).map(Vec::as_slice).unwrap_or_default();
        let has_own = all.iter().any(|source| source.owner == owner);
        all.iter().filter(|source| !has_own || source.owner == owner).collect()
    }

    /// The end of the step at this place: its completion, or its last failure.
    #[must_use]
    pub fn step(&self, place: &Place) -> Option<&Source> {
        let number = place.call.as_ref().map_or(0, |call| call.earlier[0]);
        self.get(step_key(place, true), &place.caller).get(number).copied()
    }

    /// The same in a call of the same tool with any arguments.
    #[must_use]
    pub fn similar_step(&self, place: &Place) -> Option<&Source> {
        let number = place.call.as_ref()?.earlier[1];
        self.get(step_key(place, false), &place.caller).get(number).copied()
    }

    /// The result of a task with this stored name, unless that is the call of a tool.
    #[must_use]
    pub fn result(&self, task: (&Place, u32), name: &str) -> Option<&Source> {
        self.get(task_key(task, "result", name), &task.0.owner()).pop()
    }

    /// The first result of a task's turn in a conversation.
    #[must_use]
    pub fn opening(&self, task: (&Place, u32)) -> Option<&Source> {
        self.result(task, OPENING)
    }

    /// The end of the wait with this stored name.
    #[must_use]
    pub fn wait(&self, task: (&Place, u32), name: &str) -> Option<&Source> {
        self.get(task_key(task, "wait", name), &task.0.owner()).pop()
    }

    /// The ends of the questions with this [`question_hash`]: those that were decided, and those whose time ran out.
    #[must_use]
    pub fn answers(&self, task: (&Place, u32), question: &str) -> [Vec<&Source>; 2] {
        ["decided", "undecided"].map(|kind| self.get(task_key(task, kind, question), &task.0.owner()))
    }

    /// The calls of a tool by a task, with these arguments or with any.
    pub(super) fn tool_calls(
        &self,
        task: (&Place, u32),
        tool: &str,
        arguments: Option<u128>,
    ) -> Vec<&Source> {
        let subject = arguments.map(|arguments| arguments.to_string()).unwrap_or_default();
        let mut calls = self.get(task_key(task, "tool", &subject), &task.0.owner());
        calls.retain(|source| names_tool(&source.stem, tool));
        calls
    }
}

/// Makes a recording.
struct Reader<'a, R> {
    view: &'a R,
    places: Places<'a, R>,
    recording: Recording,
    /// The sessions of the tree that have been found.
    unread: Vec<SessionId>,
    /// The [`question_hash`] of each question that has not ended, by its task and its name.
    questions: HashMap<(SessionId, StepId, String), String>,
}

impl<R: Read> Reader<'_, R> {
    fn read_session(&mut self, id: SessionId) {
        let view = self.view;
        let Some(row) = view.session(id) else { return };
        let Some(definition) = view.definition(row.definition) else { return };
        self.recording.events += row.next_seq.0;
        let (mut ends, mut recovered) = (HashMap::new(), HashSet::new());
        let mut tasks: HashMap<StepId, (Option<Place>, u32)> = HashMap::new();
        let events = Key::Event(id, Seq(0))..Key::Event(id, row.next_seq);
        for (_, row) in rows_in_pages(view, events, EVENTS_PER_SCAN) {
            let Row::Event(event, _) = row else { continue };
            let Some(step) = event.step else { continue };
            match &event.data {
                EventData::RecoveryStarted { .. } => _ = recovered.insert(step),
                // The steps of its recovery have places of their own.
                EventData::StepCompleted { output: None, .. } if recovered.contains(&step) => {}
                EventData::StepCompleted { .. } | EventData::StepFailed { .. } => {
                    _ = ends.insert(step, event.seq)
                }
                EventData::ChildStarted { child, again: false, .. } => self.add_child(id, *child),
                EventData::WaitOpened(wait) => self.open_wait((id, step), wait),
                EventData::TaskRenewed { .. }
                | EventData::ResultSaved { .. }
                | EventData::TaskResumed { .. } => {
                    let (place, renewals) =
                        tasks.entry(step).or_insert_with(|| (self.places.find(id, step), 0));
                    *renewals += u32::from(matches!(event.data, EventData::TaskRenewed { .. }));
                    if let Some(place) = place {
                        self.add_result((id, step), (place, *renewals), &event);
                    }
                }
                _ => {}
            }
        }
        // By their scopes, which are in the order in which a model has asked for its calls.
        let mut ends: Vec<(StepId, Seq)> = ends.into_iter().collect();
        ends.sort_unstable();
        for (step, seq) in ends {
            let kind = definition.nodes.get(usize::from(step.node)).map(|node| &node.kind);
            let is_replaced = matches!(
                kind,
                Some(NodeKind::Task { .. } | NodeKind::Call | NodeKind::Memory | NodeKind::Wait(_))
            );
            let Some(place) = is_replaced.then(|| self.places.find(id, step)).flatten() else { continue };
            let source = Source { session: id, step, seq, owner: place.caller.clone(), stem: String::new() };
            self.recording.add(step_key(&place, true), &source);
            if place.call.is_some() {
                self.recording.add(step_key(&place, false), &source);
            }
        }
    }

    /// The events of a copy name the children of its original, and an imported history may name any session.
    fn add_child(&mut self, id: SessionId, child: SessionId) {
        if self.view.session(child).and_then(|row| row.parent()).is_some_and(|parent| parent.session == id) {
            self.unread.push(child);
        }
    }

    fn open_wait(&mut self, (session, step): (SessionId, StepId), wait: &NewWait) {
        if let WaitKind::Child(child) = wait.kind {
            self.places.waits.insert(child, wait.name.clone());
            self.add_child(session, child);
        }
        // Only a question has a value.
        let value = wait.value.as_ref().filter(|value| machine::value_len(value) <= limits::VALUE_BYTES_MAX);
        if let Some(value) = value.and_then(|value| self.view.content(value)) {
            self.questions.insert((session, step, wait.name.clone()), question_hash(&wait.title, &value));
        }
    }

    fn add_result(&mut self, (session, step): (SessionId, StepId), task: (&Place, u32), event: &Event) {
        let source =
            |name: &str| Source { session, step, seq: event.seq, owner: task.0.owner(), stem: stem(name) };
        match &event.data {
            EventData::ResultSaved { saved, .. } => {
                let source = source(&saved.name);
                if saved.part.as_ref().is_some_and(|part| part.kind == Part::TOOL) {
                    self.recording.add(task_key(task, "tool", &input_hash(saved).to_string()), &source);
                    self.recording.add(task_key(task, "tool", ""), &source);
                } else {
                    self.recording.add(task_key(task, "result", &saved.name), &source);
                }
            }
            EventData::TaskResumed { name, signal, .. } => {
                let source = source(name);
                self.recording.add(task_key(task, "wait", name), &source);
                if let Some(question) = self.questions.remove(&(session, step, name.clone())) {
                    let kind = if signal.is_some() { "decided" } else { "undecided" };
                    self.recording.add(task_key(task, kind, &question), &source);
                }
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tool_is_found_in_the_names_of_all_adapters() {
        for stored in
            ["refund", "refund#2", "refund:call_1:ab12cd3400", "desk:refund:c1@2", "a##/b#/refund#@0f"]
        {
            assert!(names_tool(&stem(stored), "refund"), "{stored}");
        }
        assert!(!names_tool(&stem("refund#/notify"), "refund") && !names_tool(&stem("refunds"), "refund"));
        assert_eq!(stem("order ##7#2"), "order #7");
    }
}
