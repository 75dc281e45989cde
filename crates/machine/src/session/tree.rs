//! Keeps parents and children in agreement: ends go up, and cancellations and pauses go down.
//!
//! An update changes one session, and leaves a notice for each one that may have to follow. A notice does not say what
//! has happened: the rows do, so it may be late or repeated. The command handles a bounded number of them, and turns
//! the others into timers that are due at once. Meanwhile [`Update::hold`] gives the descendants no work.
//!
//! A replay handles no notices. Whatever they have caused begins with an event, which [`replay_event`] applies.

use alloc::{format, sync::Arc, vec::Vec};

use ids::{SessionId, Timestamp};

use crate::{
    Effect, Event, EventData, Feature, Key, NodeKind, PauseReason, Read, Row, SessionLimits, SessionRow,
    SessionStatus, StepDetail, StepRow, StepStatus, Tables, TimerKind, limits,
    session::{
        retry::{Change, restart},
        update::Update,
    },
};

/// Handles the notices among the effects of a command, and removes them.
pub(crate) fn handle_notices<T: Tables>(tables: &mut T, now: Timestamp, effects: &mut Vec<Effect>) {
    let (mut next, mut count) = (0, 0);
    while let Some(effect) = effects.get(next) {
        next += 1;
        let &Effect::Notice { session } = effect else { continue };
        count += 1;
        if count <= limits::NOTICES_PER_COMMAND {
            reconcile(tables, now, session, effects);
        } else {
            tables.put(Key::Timer(now, session, TimerKind::Notice), Row::Present);
        }
    }
    if count > 0 {
        effects.retain(|effect| !matches!(effect, Effect::Notice { .. }));
    }
    if count > limits::NOTICES_PER_COMMAND {
        effects.push(Effect::Timer { at: now });
    }
}

fn reconcile<T: Tables>(tables: &mut T, now: Timestamp, id: SessionId, effects: &mut Vec<Effect>) {
    let Some(row) = tables.session(id) else { return };
    if row.status.is_ended() {
        if let Some(parent) = row.parent().filter(|_| is_awaited(&*tables, id, &row))
            && let Ok(mut update) = Update::load(tables, now, parent.session, effects)
        {
            update.child_ended(parent.step, id, &row);
            update.finish();
        }
        return;
    }
    follow_ancestors(tables, now, id, effects);
    if row.conversation().is_some()
        && let Ok(mut update) = Update::load(tables, now, id, effects)
        && update.place_aside().is_none()
        && update.step_aside()
    {
        update.finish();
    }
    let is_stuck =
        |row: &Arc<SessionRow>| row.tree.as_ref().is_some_and(|tree| tree.holds && tree.paused.is_none());
    let Some(row) = tables.session(id).filter(is_stuck) else { return };
    // The outermost limit first: if it stops the tree, nobody has to be asked about the others.
    let (ancestors, superiors) = (row.ancestors(&*tables), row.superiors(&*tables));
    // An independent session answers for the limits of those above it.
    let topmost = superiors.last().map_or(id, |(id, _)| *id);
    let above = ancestors.into_iter().skip(superiors.len()).map(|(_, row)| (topmost, row));
    let exceeded = above
        .chain(lineage(&*tables, id, row))
        .find_map(|(owner, row)| Some((owner, row.limits.exceeded_by(row.total_usage())?)));
    let owner = exceeded.as_ref().map_or(id, |(owner, _)| *owner);
    let Ok(mut update) = Update::load(tables, now, owner, effects) else { return };
    match exceeded {
        Some((_, reason)) => update.exceed(reason),
        None => update.release(),
    }
    update.finish();
    follow_ancestors(tables, now, id, effects);
}

/// A session behind its superiors, the outermost first.
fn lineage(
    tables: &impl Read,
    id: SessionId,
    row: Arc<SessionRow>,
) -> alloc::vec::IntoIter<(SessionId, Arc<SessionRow>)> {
    let mut all = row.superiors(tables);
    all.reverse();
    all.push((id, row));
    all.into_iter()
}

/// Cancels, pauses or resumes the sessions on the way down to this one, each as its parent demands.
fn follow_ancestors<T: Tables>(tables: &mut T, now: Timestamp, id: SessionId, effects: &mut Vec<Effect>) {
    let Some(row) = tables.session(id) else { return };
    for (id, row) in lineage(&*tables, id, row) {
        let Some(parent) = row.parent().filter(|_| !row.is_independent()) else { continue };
        let is_wanted = is_awaited(&*tables, id, &row);
        let must_pause = tables.session(parent.session).is_some_and(|row| row.paused().is_some());
        let is_inherited = row.paused().map(|paused| paused.reason.is_inherited());
        let Ok(mut update) = Update::load(tables, now, id, effects) else { continue };
        match (is_wanted, must_pause, is_inherited) {
            (false, ..) => {
                update.cancel(&format!("its parent {} no longer waits for it", parent.session));
                continue;
            }
            (true, true, None) => update.pause(PauseReason::new(PauseReason::PARENT, 0, 0)),
            (true, false, Some(true)) => update.resume_session(PauseReason::PARENT, SessionLimits::default()),
            _ => continue,
        }
        update.finish();
    }
}

/// The row of the step that has started a session, unless it has gone on to another attempt.
fn parent_step(tables: &impl Read, id: SessionId, row: &SessionRow) -> Option<StepRow> {
    let parent = row.parent()?;
    tables.step(parent.session, parent.step).filter(|step| {
        [step.detail, step.interrupted].contains(&StepDetail::Child { child: id })
            || step.waits.iter().any(|wait| wait.child() == Some(id))
    })
}

fn is_awaited(tables: &impl Read, id: SessionId, row: &SessionRow) -> bool {
    parent_step(tables, id, row).is_some_and(|step| {
        // A task keeps its children while it runs.
        let is_open = step.waits.iter().any(|wait| wait.awaited_child() == Some(id));
        if step.waits.is_empty() {
            step.status == StepStatus::Waiting
        } else {
            is_open && step.status.is_pending()
        }
    })
}

/// The parent of an ended session, if it has yet to read the output, or if a retry would go on with the session.
pub(crate) fn needed_by(tables: &impl Read, id: SessionId, row: &SessionRow) -> Option<SessionId> {
    let is_open = |id, row: &SessionRow| {
        parent_step(tables, id, row).is_some_and(|step| step.status != StepStatus::Completed)
    };
    let parent = row.parent().filter(|_| is_open(id, row))?;
    for (id, row) in row.ancestors(tables) {
        match row.status {
            SessionStatus::Completed => return None,
            // It goes on only with its own parent.
            SessionStatus::Canceled if !is_open(id, &row) => return None,
            SessionStatus::Canceled => {}
            _ => return Some(parent.session),
        }
    }
    None
}

/// Postpones the end of a session's retention, whose timer has fired, if its parent needs it.
pub(crate) fn keep_for_parent<T: Tables>(
    tables: &mut T,
    now: Timestamp,
    (id, row): (SessionId, &SessionRow),
    effects: &mut Vec<Effect>,
) -> bool {
    if needed_by(&*tables, id, row).is_none() {
        return false;
    }
    let mut row = row.clone();
    let at = now.plus_millis(limits::KEEP_CHILD_MS);
    row.tree_mut().kept_until = Some(at);
    tables.put(Key::Session(id), Row::Session(Arc::new(row)));
    tables.put(Key::Timer(at, id, TimerKind::Retention), Row::Present);
    effects.push(Effect::Timer { at });
    true
}

/// For replay: applies an event that a relative, a budget or a decision about it has caused. Returns false if the event
/// is left to a command.
pub(crate) fn replay_event<T: Tables>(tables: &mut T, id: SessionId, event: &Event) -> bool {
    if !tables.shard().has_level_4() {
        return false;
    }
    let effects = &mut Vec::new();
    let Ok(mut update) = Update::load_any(tables, event.at, id, effects) else { return false };
    if update.row.status.is_ended() {
        if let EventData::SessionResumed { by, raise } = &event.data {
            return update.row.status == SessionStatus::Failed
                && update.tables.shard().has(Feature::RaisedRetries)
                && restart(update, Change::Limits(by, **raise)).is_ok();
        }
        let goes_on = update.row.status == SessionStatus::Canceled && event.data == EventData::SessionRetried;
        return goes_on && update.has_begun() && restart(update, Change::None).is_ok();
    }
    match (&event.data, event.step.and_then(|step| Some((step, update.step(step)?)))) {
        (EventData::SessionPaused { reason, .. }, None) if update.may_pause() => update.pause(reason.clone()),
        (EventData::SessionResumed { by, raise }, None) => update.resume_session(by, **raise),
        (EventData::SessionFailed { failure }, None) if failure.code != "limit_duration" => {
            update.fail_session(None, failure.clone());
        }
        (EventData::ChildStarted { child, workflow, again }, Some((step, row)))
            if update.definition.node(step.node).kind == NodeKind::Child
                && matches!(row.status, StepStatus::Ready | StepStatus::Backoff) =>
        {
            update.await_child(step, row, (*child, workflow), *again);
        }
        (EventData::TaskWoken, Some((step, row))) if !row.waits.is_empty() => update.wake(step, row),
        // The child has ended, or its time was over. Either is replayed as an outcome from the leader.
        (_, Some((step, row))) if row.status == StepStatus::Waiting && row.detail.child().is_some() => {
            update.ask_leader(step, row);
            update.finish();
            return false;
        }
        _ => return false,
    }
    update.finish();
    true
}

impl<T: Tables> Update<'_, T> {
    /// Asks for a session to be brought into agreement with its relatives and its budget, after this update.
    pub(crate) fn notify(&mut self, session: SessionId) {
        self.effects.push(Effect::Notice { session });
    }

    /// For a session that ends: drops what only a running one has, and tells its parent.
    pub(crate) fn leave_tree(&mut self) {
        self.end_pause();
        let Some(tree) = &mut self.row.tree else { return };
        (tree.holds, tree.kept_until) = (false, None);
        if is_awaited(&*self.tables, self.id, &self.row) {
            self.notify(self.id);
        }
    }

    /// For the copy of a running session: the pause and the unfinished children belong to the original. The copy asks
    /// for a decision of its own, and starts children of its own.
    pub(crate) fn detach(&mut self) {
        if self.row.tree.is_none() {
            return;
        }
        self.end_pause();
        for (step, row, _) in self.awaited_children() {
            self.ask_leader(step, row);
        }
        for (step, _) in self.tasks_with_children() {
            // The one before may have ended the session at a limit.
            let Some(row) = self.step(step) else { continue };
            self.wake(step, row);
        }
        self.set_timer(self.now, TimerKind::Notice);
    }
}
