//! Derives from the events of a session when each of its steps worked, and when it waited.

use std::collections::BTreeMap;

use api::{
    Text,
    timeline::{ProviderCall, Span, SpanKind},
};
use ids::{Attempt, Seq, SessionId, StepId, Timestamp};
use machine::{
    Definition, Event, EventData, Key, NodeKind, Part, Read, Row, ScopeKind, SessionRow, StepRow, StepStatus,
    Usage, Wait, WaitKind,
};
use workers::Running;

use crate::show::to_failure;

/// Maximum number of events that a request reads.
pub(super) const EVENTS_MAX: u64 = 200_000;
/// Events read at a time, each with a value of up to 256 KiB.
const EVENTS_PER_SCAN: usize = 128;

/// The spans of a session.
#[derive(Default)]
pub(super) struct Timeline {
    pub(super) steps: BTreeMap<StepId, Track>,
    /// The periods in which the session as a whole could not go on.
    pub(super) session: Track,
    pub(super) children: Vec<SessionId>,
    /// When each step has last started steps within it.
    expanded_at: BTreeMap<StepId, Timestamp>,
}

/// The spans of one step. Only the last may lack an end.
#[derive(Default)]
pub(super) struct Track {
    pub(super) spans: Vec<Span>,
    /// The calls of models and tools that its handler has saved, with their names.
    pub(super) parts: Vec<(String, Span)>,
    /// What the open waits of a task are for, by their names.
    waits: BTreeMap<String, SpanKind>,
    /// Since when it has been ready for its next work, if that is known.
    ready_at: Option<Timestamp>,
    /// Until its first event: the step that has started it, if only that tells when it became ready.
    started_by: Option<StepId>,
    /// What it has used since its last span of work.
    unassigned: Option<Usage>,
    /// Whether its next outcome is that of other steps, so that it is no work of its own.
    delegates: bool,
}

/// A session, and what is known about it beyond its rows.
pub(super) struct Subject<'a> {
    pub(super) id: SessionId,
    pub(super) row: &'a SessionRow,
    pub(super) definition: &'a Definition,
    pub(super) running: &'a [Running],
    pub(super) now: Timestamp,
}

impl Timeline {
    /// Reads the spans of these steps from the session's first `events_max` events.
    pub(super) fn read(
        view: &impl Read,
        subject: &Subject<'_>,
        steps: &[(StepId, StepRow)],
        events_max: u64,
    ) -> Self {
        let track = |(step, row): &(StepId, StepRow)| {
            let ready_at = first_ready_at(view, subject, *step, row);
            let started_by = if ready_at.is_none() { started_by(view, subject, *step) } else { None };
            (*step, Track { ready_at, started_by, ..Track::default() })
        };
        let mut timeline = Self { steps: steps.iter().map(track).collect(), ..Self::default() };
        let (mut next, end) = (Seq(0), subject.row.next_seq.min(Seq(events_max)));
        while next < end {
            let rows =
                view.scan(&Key::Event(subject.id, next), &Key::Event(subject.id, end), EVENTS_PER_SCAN);
            next = end;
            for (_, row) in rows {
                let Row::Event(event, _) = row else { continue };
                timeline.add(subject.definition, &event);
                next = Seq(event.seq.0 + 1);
            }
        }
        for (step, row) in steps {
            let Some(track) = timeline.steps.get_mut(step) else { continue };
            if end == subject.row.next_seq {
                track.finish(subject, *step, row);
            } else {
                track.spans.retain(|span| span.to.is_some());
            }
        }
        timeline
    }

    fn add(&mut self, definition: &Definition, event: &Event) {
        match event.data {
            EventData::SessionQueued { .. } => self.session.open(SpanKind::Admission, event.at),
            EventData::SessionPaused { .. } => self.session.open(SpanKind::Paused, event.at),
            EventData::SessionFailed { .. } | EventData::SessionCanceled { .. } => {
                self.session.open(SpanKind::Failed, event.at);
            }
            EventData::SessionAdmitted | EventData::SessionResumed { .. } | EventData::SessionRetried => {
                self.session.close(event.at);
            }
            EventData::ChildStarted { child, again: false, .. } => self.children.push(child),
            EventData::WaitOpened(ref wait) => {
                if let WaitKind::Child(child) = wait.kind {
                    self.children.push(child);
                }
            }
            _ => {}
        }
        let Some(step) = event.step else { return };
        if let (Some(track), Some(node)) =
            (self.steps.get_mut(&step), definition.nodes.get(usize::from(step.node)))
        {
            if let Some(parent) = track.started_by.take() {
                track.ready_at = self.expanded_at.get(&parent).copied();
            }
            track.add(&node.kind, event);
        }
        if matches!(
            event.data,
            EventData::ToolsCalled { .. }
                | EventData::MapExpanded { .. }
                | EventData::IterationStarted { .. }
                | EventData::BranchChosen { .. }
                | EventData::RecoveryStarted { .. }
                | EventData::Forked
        ) {
            self.expanded_at.insert(step, event.at);
        }
    }
}

impl Track {
    fn add(&mut self, node: &NodeKind, event: &Event) {
        let at = event.at;
        if let Some(report) = event.data.report() {
            *self.unassigned.get_or_insert_default() += report.usage;
        }
        match &event.data {
            EventData::StepCompleted { attempt, started_at, .. }
            | EventData::ToolsCalled { attempt, started_at, .. } => {
                self.add_outcome(node, event, *attempt, *started_at);
            }
            EventData::StepFailed { attempt, started_at, retry_at, .. } => {
                self.add_outcome(node, event, *attempt, *started_at);
                retry_at.iter().for_each(|until| self.back_off(at, *until));
            }
            EventData::StepDeferred { until, .. } => {
                self.wait_in_queue(Some(at));
                self.back_off(at, *until);
            }
            EventData::WaitStarted { .. } => match node {
                NodeKind::Wait(Wait::Approval { .. }) => self.open(SpanKind::Approval, at),
                NodeKind::Wait(Wait::Signal { .. }) => self.open(SpanKind::Signal, at),
                _ => self.open(SpanKind::Timer, at),
            },
            EventData::ChildStarted { .. } if *node == NodeKind::Child => self.open(SpanKind::Child, at),
            EventData::TaskSuspended { signal, .. } => {
                self.give_back(at);
                self.open(if signal.is_some() { SpanKind::Signal } else { SpanKind::Timer }, at);
            }
            EventData::TaskRenewed { .. } => self.give_back(at),
            EventData::WaitOpened(wait) => {
                let kind = match wait.kind {
                    WaitKind::Timer => SpanKind::Timer,
                    WaitKind::Signal(_) => SpanKind::Signal,
                    WaitKind::Question => SpanKind::Approval,
                    WaitKind::Child(_) => SpanKind::Child,
                };
                self.waits.insert(wait.name.clone(), kind);
            }
            EventData::TaskWaiting { closed, .. } => {
                for name in closed {
                    self.waits.remove(name);
                }
                self.give_back(at);
                // A timer beside another wait is most likely its time limit.
                let kinds = [SpanKind::Approval, SpanKind::Child, SpanKind::Signal];
                let kind = kinds.into_iter().find(|kind| self.waits.values().any(|open| open == kind));
                self.open(kind.unwrap_or(SpanKind::Timer), at);
            }
            EventData::TaskResumed { name, .. } => {
                self.waits.remove(name);
                self.wake(at);
            }
            EventData::TaskWoken => self.wake(at),
            EventData::ResultSaved { saved, .. } => {
                self.waits.remove(&saved.name);
                let is_call =
                    |part: &&Part| part.report.is_some() || [Part::MODEL, Part::TOOL].contains(&&*part.kind);
                if let Some(part) = saved.part.as_deref().filter(is_call) {
                    let from = Timestamp(at.0.saturating_sub(part.duration_ms.saturating_mul(1_000)));
                    let span = Span {
                        error: saved.result.as_ref().err().map(to_failure),
                        spend: part.report.as_ref().map(|report| report.usage.into()),
                        ..span(SpanKind::Work, from, Some(at))
                    };
                    self.parts.push((saved.name.clone(), span));
                }
            }
            EventData::RecoveryStarted { .. } => self.delegates = true,
            _ => {}
        }
    }

    fn add_outcome(&mut self, node: &NodeKind, event: &Event, attempt: Attempt, started_at: Timestamp) {
        let error = match &event.data {
            EventData::StepFailed { failure, .. } => Some(to_failure(failure)),
            _ => None,
        };
        let delegates = std::mem::take(&mut self.delegates) && error.is_none();
        if !self.close(event.at) {
            if works(node) && !delegates {
                // The clock of a worker's node may differ from that of the shard.
                let from = started_at.max(self.ready_at.unwrap_or_default()).min(event.at);
                self.wait_in_queue(Some(from));
                self.work(from, Some(event.at));
            } else if error.is_some() {
                self.work(event.at, Some(event.at));
            } else {
                return;
            }
        }
        self.ready_at = None;
        let Some(span) = self.spans.last_mut() else { return };
        let call = |call: &machine::Call| ProviderCall {
            provider: call.provider.clone(),
            model: call.model.clone(),
            latency_ms: call.latency_ms,
            error: call.failure.as_ref().map(|failure| failure.code.clone()),
            charge: call.charge.map(Into::into),
        };
        span.calls = event.data.report().iter().flat_map(|report| &report.calls).map(call).collect();
        (span.attempt, span.seq, span.error) = (Some(attempt.0), Some(event.seq.0), error);
    }

    /// Adds what the step is doing now, or did when it was canceled.
    fn finish(&mut self, subject: &Subject<'_>, step: StepId, row: &StepRow) {
        let ended_at = row.ended_at.or(subject.row.ended_at);
        if let Some(last) = self.spans.last_mut().filter(|last| last.kind == SpanKind::Backoff) {
            let is_over = |to: &Text<Timestamp>| to.0 <= ended_at.unwrap_or(subject.now);
            last.to = last.to.filter(|to| row.status != StepStatus::Backoff && is_over(to));
        }
        if ended_at.is_some_and(|at| self.close(at)) {
            return;
        }
        if !subject.definition.nodes.get(usize::from(step.node)).is_some_and(|node| works(&node.kind)) {
            return;
        }
        let is_dispatched =
            self.spans.last().is_none_or(|last| last.to.is_some_and(|to| to.0 <= row.ready_at));
        match row.status {
            StepStatus::Ready => {
                self.close(row.ready_at);
                let is_current = |work: &&Running| work.step == step && work.dispatch == row.dispatch;
                let started_at = subject.running.iter().find(is_current).and_then(|work| work.started_at);
                self.ready_at = self.ready_at.or(Some(row.ready_at));
                // What it has used so far shows that it works, even if the leader has not said so.
                let started_at = started_at
                    .or_else(|| self.unassigned.map(|_| row.ready_at))
                    .map(|at| at.max(row.ready_at));
                self.wait_in_queue(started_at);
                if let Some(from) = started_at {
                    self.work(from, None).attempt = Some(row.attempt.0);
                }
            }
            StepStatus::Canceled if is_dispatched && row.ready_at.0 > 0 => {
                let spend = self.unassigned.take().map(Into::into);
                self.push(SpanKind::Interrupted, row.ready_at, ended_at).spend = spend;
            }
            _ => {}
        }
    }

    /// Ends the work of a task that has no outcome yet. No event says when its worker took it.
    fn give_back(&mut self, at: Timestamp) {
        self.work(self.ready_at.unwrap_or(at).min(at), Some(at));
        self.ready_at = Some(at);
    }

    fn wake(&mut self, at: Timestamp) {
        if self.close(at) {
            self.ready_at = Some(at);
        }
    }

    fn back_off(&mut self, from: Timestamp, until: Timestamp) {
        self.push(SpanKind::Backoff, from, Some(until));
        self.ready_at = Some(until);
    }

    fn wait_in_queue(&mut self, until: Option<Timestamp>) {
        if let Some(from) = self.ready_at.filter(|from| until.is_none_or(|until| *from < until)) {
            self.push(SpanKind::Queue, from, until);
        }
    }

    fn work(&mut self, from: Timestamp, to: Option<Timestamp>) -> &mut Span {
        let spend = self.unassigned.take().map(Into::into);
        let span = self.push(SpanKind::Work, from, to);
        span.spend = spend;
        span
    }

    fn open(&mut self, kind: SpanKind, at: Timestamp) {
        self.close(at);
        self.push(kind, at, None);
    }

    /// Ends the last span, and returns whether that had no end yet.
    fn close(&mut self, at: Timestamp) -> bool {
        let open = self.spans.last_mut().filter(|last| last.to.is_none());
        open.map(|span| span.to = Some(Text(at.max(span.from.0)))).is_some()
    }

    fn push(&mut self, kind: SpanKind, from: Timestamp, to: Option<Timestamp>) -> &mut Span {
        // A retry of the session cuts a backoff short.
        if let Some(last) = self.spans.last_mut() {
            last.to = last.to.map(|to| to.min(Text(from)).max(last.from));
        }
        let index = self.spans.len();
        self.spans.push(span(kind, from, to));
        &mut self.spans[index]
    }
}

fn span(kind: SpanKind, from: Timestamp, to: Option<Timestamp>) -> Span {
    let (from, to) = (Text(from), to.map(Text));
    Span { kind, from, to, attempt: None, seq: None, error: None, spend: None, calls: Vec::new() }
}

/// Whether steps of this kind do work of their own, instead of waiting or running other steps.
fn works(kind: &NodeKind) -> bool {
    match kind {
        NodeKind::Work
        | NodeKind::Task { .. }
        | NodeKind::Agent { .. }
        | NodeKind::Memory
        | NodeKind::Call => true,
        NodeKind::Branch { .. }
        | NodeKind::Fork { .. }
        | NodeKind::Map { .. }
        | NodeKind::Loop { .. }
        | NodeKind::Wait(_)
        | NodeKind::Child => false,
    }
}

/// When a step first became ready, if that can be told. Its row only has the time of its latest dispatch.
fn first_ready_at(view: &impl Read, subject: &Subject<'_>, step: StepId, row: &StepRow) -> Option<Timestamp> {
    if row.dispatch.0 <= 1 && row.status != StepStatus::Waiting {
        return Some(row.ready_at).filter(|at| at.0 > 0);
    }
    let node = subject.definition.nodes.get(usize::from(step.node))?;
    let ended_at = |before: &u16| view.step(subject.id, StepId::new(step.scope, *before))?.ended_at;
    node.after.iter().filter_map(ended_at).max().or_else(|| (node.block == 0).then(|| subject.row.began_at()))
}

/// The step that contains a step, unless that had to wait for its turn among items or calls.
fn started_by(view: &impl Read, subject: &Subject<'_>, step: StepId) -> Option<StepId> {
    let scope = view.scope(subject.id, step.scope)?;
    let parent = scope.parent?;
    let is_late = match (&subject.definition.nodes.get(usize::from(parent.node))?.kind, scope.kind) {
        (NodeKind::Map { parallel, .. }, ScopeKind::Item(index)) => index >= u32::from(*parallel),
        (NodeKind::Agent { parallel, .. }, ScopeKind::Call { place: index, .. }) => index >= *parallel,
        _ => false,
    };
    (!is_late).then_some(parent)
}
