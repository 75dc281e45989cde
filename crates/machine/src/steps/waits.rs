//! A task that waits for several things at once: timers, signals, children and people.
//!
//! The leader opens each new wait with a command of its own, and then lets the task wait for all that are open. So the
//! events of a task grow with its waits, and not with how often it is given back.
//!
//! The machine only wakes the task when a child ends. The leader then saves the child's result like that of a part,
//! which makes the task's events complete without the child.
//!
//! **Invariant:** a task is in the inbox exactly while it has a question that nobody has decided.

use alloc::{collections::BTreeSet, string::String, vec::Vec};

use ids::{Seq, SessionId, StepId, Timestamp};

use super::{child, task::saved};
use crate::{
    Event, EventData, InboxEntry, Key, OpenWait, Opening, Outcome, Parent, Part, Row, SavedResult,
    SessionStatus, StepDetail, StepRow, StepStatus, Tables, WaitKind,
    apply::{Result, check_len},
    limits,
    session::{
        admission::pass_on_freed,
        retry::{Change, restart},
        update::Update,
    },
};

/// What the event and the row of a wait take beside its texts, roughly.
const WAIT_BYTES: usize = 64;

impl<T: Tables> Update<'_, T> {
    /// Opens a wait of a task that stays ready. Ends the update, because a child changes its parent's row.
    pub(crate) fn open_wait(mut self, step: StepId, mut row: StepRow, opening: &Opening) -> Result {
        let (wait, bytes) = (&opening.wait, WAIT_BYTES + opening.wait.name.len() + opening.wait.title.len());
        let earlier = row.waits.iter().find(|open| open.name == wait.name);
        // The command was repeated. Otherwise the earlier child is gone, or belongs to the original of this session.
        if earlier.is_some_and(|earlier| earlier.kind == wait.kind) {
            return Ok(Outcome::Done);
        }
        // Those that the task no longer wants are closed only when it waits.
        check_len("number of open waits", row.waits.len() + 1, 2 * limits::WAITS_MAX)?;
        self.check_room(wait.value.iter(), bytes)?;
        let start = opening.child.as_ref().map(|child| self.check_child(child)).transpose()?;
        self.close_waits(step, &mut row, |open| open.name == wait.name);
        let opened = self.event(Some(step), EventData::WaitOpened(wait.clone().into()));
        self.count_bytes(bytes);
        let (name, kind, since, until) =
            (wait.name.clone(), wait.kind.clone(), self.now, wait.until(self.now));
        let open = OpenWait { name, kind, opened, since, until, answered: None, rejoins: false };
        if let Some(child) = open.child() {
            self.row.tree_mut().children += 1;
            if self.row.paused().is_some() {
                self.notify(child);
            }
        }
        self.change_waits(step, &mut row, |waits| waits.push(open));
        self.put_step(step, row);
        let (now, parent) = (self.now, Parent { session: self.id, step });
        // The session has not ended, so it leaves no lock.
        let (tables, effects, _) = self.close();
        if let Some((start, child)) = start.zip(opening.child.as_ref()) {
            child::create(tables, now, (parent, &start), child.branch, effects);
        }
        Ok(Outcome::Done)
    }

    /// Takes a task from its worker until one of its open waits is over. Ends the update, as children may go on.
    pub(crate) fn wait_for_any(mut self, step: StepId, mut row: StepRow, closed: &[String]) {
        self.clear_pending(step, &mut row);
        let names: BTreeSet<&String> = closed.iter().collect();
        self.close_waits(step, &mut row, |open| names.contains(&open.name));
        let (results, bytes, previous) = saved(&row);
        let last = self.event(Some(step), EventData::TaskWaiting { previous, closed: closed.into() });
        row.detail = StepDetail::Saved { results, bytes, last };

        let (parent, mut stopped) = (Some(Parent { session: self.id, step }), Vec::new());
        for wait in &mut row.waits {
            let Some(id) = wait.awaited_child() else { continue };
            let rejoins = core::mem::take(&mut wait.rejoins);
            let child = self.tables.session(id).filter(|child| child.parent() == parent);
            let Some(child) = child.filter(|child| child.status.is_ended()) else { continue };
            // It has ended while the task ran. If it does not go on below, the notice wakes the task.
            self.notify(id);
            stopped.extend((rejoins && child.status != SessionStatus::Completed).then_some(id));
        }
        let signal =
            row.waits.iter().filter_map(OpenWait::signal).filter_map(|name| self.buffered_signal(name));
        let signal = signal.min_by_key(|(_, seq)| *seq).map(|(key, seq)| self.take_signal(&key, seq));
        if signal.is_some() || row.waits.iter().any(|wait| self.is_over(wait)) {
            self.end_waits(step, row, signal);
        } else {
            for name in row.waits.iter().filter_map(OpenWait::signal) {
                self.tables.put(Key::Listener(self.id, name.into(), step), Row::Present);
            }
            let until =
                row.waits.iter().filter(|wait| wait.answered.is_none()).filter_map(|wait| wait.until).min();
            self.start_waiting(step, row, None, until);
        }
        if self.row.status.is_ended() {
            return self.finish();
        }
        let now = self.now;
        let (tables, effects, freed) = self.close();
        pass_on_freed(tables, now, freed, effects);
        for child in stopped {
            let _ =
                Update::load_any(tables, now, child, effects).and_then(|child| restart(child, Change::None));
        }
    }

    fn is_over(&self, wait: &OpenWait) -> bool {
        match wait.answered {
            Some(_) => wait.kind == WaitKind::Question,
            None => wait.until.is_some_and(|until| until <= self.now),
        }
    }

    /// Gives a task to a worker again, with the result of the wait for a signal or else with those of all waits that
    /// are over. A signal comes alone, so that the loser of a race consumes none.
    pub(crate) fn end_waits(&mut self, step: StepId, mut row: StepRow, signal: Option<Seq>) {
        self.clear_pending(step, &mut row);
        let ended: Vec<(String, Option<Seq>)> = match signal.and_then(|seq| self.tables.event(self.id, seq)) {
            Some(Event { data: EventData::SignalReceived { name, .. }, .. }) => {
                let wait = row.waits.iter().find(|wait| wait.signal() == Some(&name));
                wait.map(|wait| (wait.name.clone(), signal)).into_iter().collect()
            }
            _ => {
                let over = row.waits.iter().filter(|wait| self.is_over(wait));
                over.map(|wait| (wait.name.clone(), wait.answered)).collect()
            }
        };
        let names: BTreeSet<&String> = ended.iter().map(|(name, _)| name).collect();
        self.close_waits(step, &mut row, |wait| names.contains(&wait.name));
        for (name, answer) in ended {
            self.add_resumption(step, &mut row, name, answer);
        }
        self.dispatch_again(step, row);
    }

    /// Dispatches a waiting task, so that the leader looks at its children.
    pub(crate) fn wake(&mut self, step: StepId, mut row: StepRow) {
        if row.status == StepStatus::Waiting {
            self.clear_pending(step, &mut row);
            self.event(Some(step), EventData::TaskWoken);
            self.dispatch_again(step, row);
        }
    }

    /// Records the decision on the question that was opened by the event `question`.
    pub(crate) fn answer(&mut self, step: StepId, mut row: StepRow, question: Seq, decision: Seq) {
        self.change_waits(step, &mut row, |waits| {
            waits
                .iter_mut()
                .filter(|wait| wait.opened == question)
                .for_each(|wait| wait.answered = Some(decision));
        });
        if row.status == StepStatus::Waiting {
            self.end_waits(step, row, None)
        } else {
            self.put_step(step, row)
        }
    }

    /// Removes some waits. Their children are canceled.
    pub(crate) fn close_waits(
        &mut self,
        step: StepId,
        row: &mut StepRow,
        is_closed: impl Fn(&OpenWait) -> bool,
    ) {
        for child in row.waits.iter().filter(|wait| is_closed(wait)).filter_map(OpenWait::awaited_child) {
            self.notify(child);
        }
        self.change_waits(step, row, |waits| waits.retain(|wait| !is_closed(wait)));
    }

    /// For a task that has ended or recovers. It remembers its children if a retry of the session may go on with it.
    pub(crate) fn leave_waits(&mut self, step: StepId, row: &mut StepRow) {
        let may_go_on = matches!(row.status, StepStatus::Failed | StepStatus::Canceled | StepStatus::Blocked);
        let kept: Vec<_> =
            row.waits.iter().filter(|wait| may_go_on && wait.child().is_some()).cloned().collect();
        self.close_waits(step, row, |_| true);
        row.waits = kept;
    }

    /// For a retry of the session: forgets the failures of children with which the task has ended, as it would forget
    /// that of a part. Those children then go on.
    pub(crate) fn rejoin_children(&mut self, row: &mut StepRow) {
        while let StepDetail::Saved { results, bytes, last } = row.detail
            && let Some(EventData::ResultSaved { previous, saved }) =
                self.tables.event(self.id, last).map(|event| event.data)
            && let SavedResult { result: Err(_), part: Some(part), .. } = saved
            && part.kind == Part::CHILD
        {
            let results = results.saturating_sub(1);
            row.detail = previous.map_or(StepDetail::None, |last| StepDetail::Saved { results, bytes, last });
            row.waits
                .iter_mut()
                .filter(|wait| wait.answered == Some(last))
                .for_each(|wait| wait.answered = None);
        }
        for wait in &mut row.waits {
            // Like the time limit of the session, that of the wait must not end it at once.
            let span = wait.until.map(|until| until.0 - wait.since.0);
            wait.until = span.map(|span| Timestamp(self.now.0.saturating_add(span)));
            (wait.since, wait.rejoins) = (self.now, true);
        }
    }

    /// The pending tasks that wait for a child, with their rows.
    pub(crate) fn tasks_with_children(&self) -> Vec<(StepId, StepRow)> {
        if self.row.tree.as_ref().is_none_or(|tree| tree.children == 0) {
            return Vec::new();
        }
        let [from, to] = [self.id, self.id.successor()].map(|id| Key::Pending(id, StepId::default()));
        let tasks = self.tables.scan(&from, &to, usize::MAX).into_iter().filter_map(|(key, _)| {
            let Key::Pending(_, step) = key else { return None };
            Some((step, self.step(step).filter(|row| awaited(row).next().is_some())?))
        });
        tasks.collect()
    }

    /// Tells the children of tasks that the session has paused, or goes on.
    pub(crate) fn notify_children_of_tasks(&mut self) {
        for (_, row) in self.tasks_with_children() {
            awaited(&row).for_each(|child| self.notify(child));
        }
    }

    /// Changes the waits of a task, and keeps the inbox in agreement.
    fn change_waits(&mut self, step: StepId, row: &mut StepRow, change: impl FnOnce(&mut Vec<OpenWait>)) {
        let oldest = |row: &StepRow| row.questions().next().map(|question| question.since);
        let before = oldest(row);
        change(&mut row.waits);
        let after = oldest(row);
        if before == after {
            return;
        }
        let key = |since| InboxEntry { since, session: self.id, step }.key(self.row.tenant.clone());
        let (before, after) = (before.map(key), after.map(key));
        if let Some(key) = before {
            self.tables.delete(&key);
        }
        if let Some(key) = after {
            self.tables.put(key, Row::Present);
        }
    }
}

fn awaited(row: &StepRow) -> impl Iterator<Item = SessionId> {
    row.waits.iter().filter_map(OpenWait::awaited_child)
}
