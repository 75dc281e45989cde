//! Child: runs another workflow as a session of its own, in the same shard.
//!
//! One command lets the step wait and creates the child, under the step's fencing token, so an attempt starts one
//! child whoever leads. The step's own events hold the child's output, so the parent never refers to a child's rows.

use alloc::{boxed::Box, format, sync::Arc, vec::Vec};

use ids::{Dispatch, ScopeId, SessionId, StepId, Timestamp};

use crate::{
    Admission, ChildStart, Effect, EffectKeys, EventData, Failure, FailureClass, Key, Outcome, OutputRef,
    Parent, Pause, Read, Refusal, Row, SessionLimits, SessionRow, SessionStatus, StartSession, StepDetail,
    StepRow, StepStatus, Tables, Tree, Value,
    apply::{Result, check_len},
    chunk::holding::check_room,
    key_budget, limits,
    session::{
        admission::pass_on_freed,
        retry::{Change, restart},
        start,
        update::Update,
    },
    staging::is_staged,
};

/// The child that a step has started for its current attempt. The copy of a session has none of the original's.
pub fn child_of(
    tables: &impl Read,
    session: SessionId,
    step: StepId,
) -> Option<(SessionId, Arc<SessionRow>)> {
    let child = tables.step(session, step)?.detail.child()?;
    let row = tables.session(child).filter(|row| row.parent() == Some(Parent { session, step }))?;
    Some((child, row))
}

/// The output of a completed session, unless it consists of several stored values.
fn stored_output(tables: &impl Read, id: SessionId, row: &SessionRow) -> Option<Value> {
    let definition = tables.definition(row.definition)?;
    let mut output = OutputRef::Scope(ScopeId(0));
    loop {
        match output {
            OutputRef::None => return Some(Value::from_static(b"null")),
            OutputRef::Event(seq) => return tables.value(id, seq),
            OutputRef::Scope(scope) => {
                let block = definition.blocks.get(usize::from(tables.scope(id, scope)?.block))?;
                output = tables.step(id, StepId::new(scope, *block.nodes.last()?))?.output;
            }
            OutputRef::Branches { .. } | OutputRef::Items { .. } => return None,
        }
    }
}

/// Creates a child whose start has been checked.
pub(super) fn create<T: Tables>(
    tables: &mut T,
    now: Timestamp,
    (parent, child): (Parent, &StartSession),
    branch: u128,
    effects: &mut Vec<Effect>,
) {
    let tree = Tree { parent: Some(parent), ..Tree::default() };
    let keys = (branch != 0).then(|| {
        let root = tables.session(parent.session).and_then(|row| Some(row.keys.as_ref()?.root));
        Arc::new(EffectKeys { root: root.unwrap_or(parent.session), branch, numbered_scopes: 0 })
    });
    let started = start::start_in(tables, now, child, (Some(Box::new(tree)), keys), effects);
    debug_assert!(started.is_ok(), "the checked start of {} was refused", child.session);
    let ancestors = tables.session(child.session).map(|row| row.ancestors(&*tables));
    for (id, mut row) in ancestors.unwrap_or_default() {
        let tree = Arc::make_mut(&mut row).tree_mut();
        tree.descendants = tree.descendants.saturating_add(1);
        tables.put(Key::Session(id), Row::Session(row));
    }
}

impl<T: Tables> Update<'_, T> {
    /// Checks that the session may have this child, and returns its start.
    pub(super) fn check_child(&self, child: &ChildStart) -> core::result::Result<StartSession, Refusal> {
        let ancestors = self.row.ancestors(&*self.tables);
        check_len("depth of children", ancestors.len() + 1, limits::CHILD_DEPTH_MAX)?;
        let root = ancestors.last().map_or(&self.row, |(_, row)| &**row);
        let descendants = root.tree.as_ref().map_or(0, |tree| tree.descendants as usize);
        check_len("number of children in a tree", descendants + 1, limits::DESCENDANTS_MAX)?;
        let of_trial =
            self.row.labels.iter().find(|(key, _)| key == crate::TRIAL_LABEL && self.row.trial().is_some());
        let start = StartSession {
            session: child.session,
            tenant: self.row.tenant.clone(),
            workflow: child.workflow.clone(),
            version: child.version,
            definition: child.definition,
            input: child.input.clone(),
            labels: child.labels.iter().chain(of_trial).cloned().collect(),
            // Those of its ancestors bound it as they are, and not by a share of them.
            limits: SessionLimits::default(),
            durability: self.row.durability,
            idempotency: None,
            admission: Admission {
                not_before: None,
                delay_ms: 0,
                lock: None,
                budgets: key_budget::inherited(&self.row.admission.budgets, child.budget.as_ref()),
                ..self.row.admission.clone()
            },
        };
        start::check(&start)?;
        if self.tables.session(child.session).is_some() || is_staged(&*self.tables, child.session) {
            return Err(Refusal::IdReused(child.session));
        }
        let definition =
            self.tables.definition(child.definition).ok_or(Refusal::UnknownDefinition(child.definition))?;
        // Whatever would refuse the start must do so before the step waits for it.
        check_room(&*self.tables, (child.session, &definition.limits, 0), core::iter::once(&child.input))?;
        Ok(start)
    }

    /// Lets a step wait for a new child. Ends the update, because the child changes its parent's row.
    pub(crate) fn start_child(mut self, step: StepId, row: StepRow, child: &ChildStart) -> Result {
        let start = self.check_child(child)?;
        self.await_child(step, row, (child.session, &child.workflow), false);
        if self.row.paused().is_some() {
            self.notify(child.session);
        }
        let (now, parent) = (self.now, Parent { session: self.id, step });
        let (tables, effects, freed) = self.close();
        create(tables, now, (parent, &start), child.branch, effects);
        pass_on_freed(tables, now, freed, effects);
        Ok(Outcome::Done)
    }

    /// After a retry of the session: lets a step wait again for its child, which goes on with what it has done.
    pub(crate) fn rejoin_child(mut self, step: StepId, row: StepRow) -> Result {
        let (id, child) = child_of(&*self.tables, self.id, step).ok_or(Refusal::WrongResolution)?;
        self.await_child(step, row, (id, &child.workflow), true);
        self.notify(id);
        let now = self.now;
        let (tables, effects, freed) = self.close();
        pass_on_freed(tables, now, freed, effects);
        if matches!(child.status, SessionStatus::Failed | SessionStatus::Canceled) {
            // If the child cannot go on, the notice fails the step.
            let _ = Update::load_any(tables, now, id, effects).and_then(|child| restart(child, Change::None));
        }
        Ok(Outcome::Done)
    }

    pub(crate) fn await_child(
        &mut self,
        step: StepId,
        mut row: StepRow,
        (child, workflow): (SessionId, &str),
        again: bool,
    ) {
        self.clear_pending(step, &mut row);
        self.event(Some(step), EventData::ChildStarted { child, workflow: workflow.into(), again });
        self.row.tree_mut().children += u32::from(!again);
        // Now, because no event shows when the leader is asked for the child's output.
        row.dispatch = Dispatch(row.dispatch.0 + 1);
        row.started_at = Some(self.now);
        row.detail = StepDetail::Child { child };
        let timeout_ms = self.definition.node(step.node).timeout_ms;
        let until = (timeout_ms > 0).then(|| self.now.plus_millis(timeout_ms));
        self.start_waiting(step, row, None, until);
    }

    /// Ends the wait of a step for its child, which has ended.
    pub(crate) fn child_ended(&mut self, step: StepId, id: SessionId, child: &SessionRow) {
        let Some(row) = self.step(step) else { return };
        if !row.waits.is_empty() {
            return self.wake(step, row);
        }
        let Some(error) = &child.error else {
            let fits = |output: &Value| self.check_room(core::iter::once(output), 0).is_ok();
            match stored_output(&*self.tables, id, child).filter(fits) {
                Some(output) => self.complete(step, row, OutputRef::None, Some(output), None),
                // Joining thousands of values is more than a command may do. The leader also reports an output that
                // does not fit.
                None => self.ask_leader(step, row),
            }
            return;
        };
        let Failure { class, code, message } = &error.failure;
        // Another attempt would undo a person's cancellation, or get around the child's limit.
        let is_final = child.status == SessionStatus::Canceled || *class == FailureClass::Limit;
        let class = if is_final { FailureClass::Permanent } else { FailureClass::Transient };
        let message = format!("child {id} of workflow {} ended with {code}: {message}", child.workflow);
        self.child_failed(step, row, id, Failure::new(class, "child_failed", message));
    }

    /// Handles the timeout of a step that waits for a child. During a pause it is ignored, and set again afterwards.
    pub(crate) fn child_timed_out(&mut self, step: StepId, row: StepRow) {
        let Some(child) = row.detail.child().filter(|_| self.row.paused().is_none()) else { return };
        let timeout_ms = self.definition.node(step.node).timeout_ms;
        let message = format!("child {child} did not end within {timeout_ms} milliseconds");
        self.child_failed(step, row, child, Failure::new(FailureClass::Transient, "timeout", message));
    }

    fn child_failed(&mut self, step: StepId, row: StepRow, child: SessionId, failure: Failure) {
        // The leader has drawn the id, so it serves for the jitter.
        let random = u16::try_from(child.unique() % 1_001).unwrap_or_default();
        self.attempt_failed(step, row, failure, random, Pause::default(), None);
    }

    /// Dispatches a step that has waited for a child. The leader reads its output, or starts another one.
    pub(crate) fn ask_leader(&mut self, step: StepId, mut row: StepRow) {
        self.clear_pending(step, &mut row);
        self.dispatch_step(step, row);
    }

    /// The steps that wait for a child, with their rows and their children.
    pub(crate) fn awaited_children(&self) -> Vec<(StepId, StepRow, SessionId)> {
        let awaited = self.idle_steps().into_iter().filter_map(|step| {
            let row = self.step(step).filter(|row| row.status == StepStatus::Waiting)?;
            row.detail.child().map(|child| (step, row, child))
        });
        awaited.collect()
    }
}
