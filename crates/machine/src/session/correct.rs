//! `Correct`: gives a failed session a corrected workflow, right before it is retried.
//!
//! Only unfinished scopes change. Their counts of open steps and of predecessors are computed anew, and every step that
//! can run now becomes a canceled one, which the retry restarts like any other.
//!
//! - **Invariant:** no row of a completed step or of a finished scope changes.

use alloc::{
    boxed::Box,
    collections::{BTreeMap, BTreeSet},
    format,
    sync::Arc,
    vec::Vec,
};

use ids::{Digest, ScopeId, SessionId, StepId, Timestamp};

use crate::{
    Definition, EventData, Feature, Key, NodeKind, Read, Refusal, Row, ScopeRow, SessionLimits, SessionRow,
    StepDetail, StepRow, StepStatus, Tables, Wait,
    alignment::{Alignment, align},
    apply::check_len,
    catalog::reference_definition,
    limits,
    session::update::Update,
};

/// What a session keeps of the time before its workflow was corrected. Since feature level 4.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Corrections {
    /// Its earlier definitions, beginning with that of its start. An export needs their sources.
    pub definitions: Vec<Digest>,
    /// Its limits at its start.
    pub limits: SessionLimits,
}

impl SessionRow {
    /// The definitions that it has had, from the first to the current one.
    pub fn definitions(&self) -> impl Iterator<Item = Digest> + '_ {
        let earlier = self.corrections.iter().flat_map(|corrections| corrections.definitions.iter().copied());
        earlier.chain([self.definition])
    }

    /// The definition with which it started.
    #[must_use]
    pub fn first_definition(&self) -> Digest {
        self.definitions().next().unwrap_or(self.definition)
    }

    /// Whether a person has added to its limits.
    #[must_use]
    pub fn was_raised(&self) -> bool {
        self.unextended_limits().raised_since(&self.unraised_limits()) != SessionLimits::default()
    }

    /// Its limits without the extension of the time limit by a retry.
    pub(crate) fn unextended_limits(&self) -> SessionLimits {
        SessionLimits { duration_ms: self.limits.duration_ms.saturating_sub(self.extended_ms), ..self.limits }
    }

    /// Its limits as its start or its last correction has set them, without what resumptions have added.
    pub(crate) fn unraised_limits(&self) -> SessionLimits {
        self.tree.as_ref().and_then(|tree| tree.first_limits).unwrap_or_else(|| self.unextended_limits())
    }
}

/// A correction that has been checked, and the rows that it puts or deletes.
pub(super) struct Correction {
    workflow: Digest,
    definition: Definition,
    changes: Vec<(Key, Option<Row>)>,
}

impl<T: Tables> Update<'_, T> {
    /// Checks a correction, and writes nothing. `None` if the session has this workflow already.
    pub(super) fn plan_correction(&self, workflow: Digest) -> Result<Option<Correction>, Refusal> {
        let corrected = self.tables.definition(workflow).ok_or(Refusal::UnknownDefinition(workflow))?;
        if corrected.source == self.definition.source {
            return Ok(None);
        }
        check_len("number of corrections", self.row.definitions().count(), limits::CORRECTIONS_MAX)?;
        let too_many = || Refusal::TooLarge {
            what: "number of steps in all corrections".into(),
            limit: u16::MAX.into(),
        };
        let alignment = align(&self.definition, &corrected).ok_or_else(too_many)?;
        let mut planner = Planner {
            tables: &*self.tables,
            id: self.id,
            now: self.now,
            old: &self.definition,
            new: &alignment,
            // A history may hold a correction that was allowed when it was made.
            keeps_rejections: self.tables.shard().has(Feature::DistinctApprovals) && !self.tables.is_replay(),
            changes: Vec::new(),
        };
        planner.scope(ScopeId(0), "")?;
        let changes = planner.changes;
        Ok(Some(Correction { workflow, definition: alignment.definition, changes }))
    }

    /// Replaces the session's definition.
    pub(super) fn correct(&mut self, Correction { workflow, definition, changes }: Correction) {
        let hash = definition.hash;
        let definition = reference_definition(self.tables, hash).unwrap_or_else(|| {
            let definition = Arc::new(definition);
            self.tables.put(Key::Definition(hash), Row::Definition(Arc::clone(&definition)));
            definition
        });
        let first = self.row.unraised_limits();
        let limits = self.row.corrections.as_ref().map_or(first, |corrections| corrections.limits);
        let definitions = self.row.definitions().collect();
        self.row.corrections = Some(Arc::new(Corrections { definitions, limits }));
        let corrected = definition.limits.tightened(&requested(first, &self.definition.limits));
        // What people have granted has been spent, so the session could not go on without it.
        self.row.limits = corrected.raised(&self.row.unextended_limits().raised_since(&first));
        if let Some(first) = self.row.tree.as_mut().and_then(|tree| tree.first_limits.as_mut()) {
            *first = corrected;
        }
        (self.row.definition, self.row.extended_ms) = (hash, 0);
        self.definition = definition;
        self.event(None, EventData::SessionCorrected { definition: workflow });
        for (key, row) in changes {
            match row {
                Some(row) => self.tables.put(key, row),
                None => self.tables.delete(&key),
            }
        }
    }

    /// The row of a step that had begun before a correction made it wait for new predecessors. It holds the step's
    /// fencing token, and its turns or saved results.
    pub(super) fn postponed(&self, step: StepId) -> Option<StepRow> {
        self.row.corrections.as_ref()?;
        self.step(step).filter(has_begun).map(|row| StepRow { remaining: 0, ..row })
    }

    /// Whether a correction has removed a step from its scope.
    pub(super) fn is_removed(&self, step: StepId) -> bool {
        self.row.corrections.is_some()
            && self.tables.scope(self.id, step.scope).is_some_and(|scope| {
                !self.definition.blocks[usize::from(scope.block)].nodes.contains(&step.node)
            })
    }
}

/// Those limits of a session that do not come from its workflow, and so from its start.
fn requested(mut limits: SessionLimits, workflow: &SessionLimits) -> SessionLimits {
    fn clear<N: PartialEq + Default + Copy>(limit: &mut N, workflow: N) {
        if *limit == workflow {
            *limit = N::default();
        }
    }
    clear(&mut limits.steps, workflow.steps);
    clear(&mut limits.tokens, workflow.tokens);
    clear(&mut limits.cost_microusd, workflow.cost_microusd);
    clear(&mut limits.iterations, workflow.iterations);
    clear(&mut limits.duration_ms, workflow.duration_ms);
    clear(&mut limits.bytes, workflow.bytes);
    clear(&mut limits.on_exceeded, workflow.on_exceeded);
    clear(&mut limits.decide_within_ms, workflow.decide_within_ms);
    limits
}

/// Whether a row does more than count the predecessors of its step.
fn has_begun(row: &StepRow) -> bool {
    row.ready_at.0 > 0 || row.dispatch.0 > 1
}

fn is_done(row: &StepRow) -> bool {
    matches!(row.status, StepStatus::Completed | StepStatus::Skipped)
}

/// The row of a step that starts over. Its scopes no longer count.
fn emptied(row: StepRow) -> StepRow {
    StepRow {
        status: StepStatus::Canceled,
        detail: StepDetail::None,
        started_at: None,
        waits: Vec::new(),
        ..row
    }
}

fn refusal(path: &str, reason: &str) -> Refusal {
    Refusal::NotCorrectable { step: path.into(), reason: reason.into() }
}

struct Planner<'a, R> {
    tables: &'a R,
    id: SessionId,
    now: Timestamp,
    old: &'a Definition,
    new: &'a Alignment,
    keeps_rejections: bool,
    changes: Vec<(Key, Option<Row>)>,
}

impl<R: Read> Planner<'_, R> {
    /// The rows of the steps of a scope, by their nodes.
    fn steps(&self, scope: ScopeId) -> BTreeMap<u16, StepRow> {
        let key = |node| Key::Step(self.id, StepId::new(scope, node));
        let entry = |entry: (Key, Row)| match entry {
            (Key::Step(_, step), Row::Step(row)) => Some((step.node, row.before_recovery())),
            _ => None,
        };
        self.tables.scan(&key(0), &key(u16::MAX), usize::MAX).into_iter().filter_map(entry).collect()
    }

    fn change(&mut self, step: StepId, row: Option<StepRow>) {
        self.changes.push((Key::Step(self.id, step), row.map(|row| Row::Step(Box::new(row)))));
    }

    /// Refuses to go on without an approval that a person has rejected.
    fn check_unrejected(&self, step: StepId, row: &StepRow, path: &str) -> Result<(), Refusal> {
        let failure = row.failed.and_then(|seq| self.tables.event(self.id, seq)).map(|event| event.data);
        let is_rejected = matches!(self.old.node(step.node).kind, NodeKind::Wait(_))
            && matches!(failure, Some(EventData::StepFailed { failure, .. }) if failure.code == "rejected");
        if is_rejected && self.keeps_rejections {
            let reason = "was rejected, so the session must ask again: keep the approval, its `when` and its place, or start anew";
            return Err(refusal(path, reason));
        }
        Ok(())
    }

    /// Whether the steps that waited for a node still do, directly or not, as far as they are kept.
    fn keeps_successors(&self, node: u16) -> bool {
        let new = &self.new.definition;
        let (mut behind, mut todo) = (BTreeSet::new(), Vec::from([node]));
        while let Some(node) = todo.pop() {
            todo.extend(new.node(node).next.iter().filter(|&&next| behind.insert(next)));
        }
        let kept = &new.blocks[usize::from(new.node(node).block)].nodes;
        self.old.node(node).next.iter().all(|next| behind.contains(next) || !kept.contains(next))
    }

    /// Whether work would be lost if an unfinished step started over.
    fn has_results(&self, row: &StepRow) -> bool {
        match row.detail {
            StepDetail::None | StepDetail::Recovery { .. } | StepDetail::Approved { .. } => false,
            StepDetail::Scopes { .. } | StepDetail::Iteration { iteration: 1, .. } => {
                row.detail.started_scopes().any(|scope| {
                    let steps = self.steps(ScopeId(scope));
                    steps.values().any(|row| row.status == StepStatus::Completed || self.has_results(row))
                })
            }
            _ => true,
        }
    }

    /// Plans a scope, unless it has ended. `prefix` is the path of the step that runs it.
    fn scope(&mut self, scope: ScopeId, prefix: &str) -> Result<(), Refusal> {
        let found = self.tables.scope(self.id, scope).filter(|row| row.open > 0 && row.failed.is_none());
        let Some(scope_row) = found else { return Ok(()) };
        let alignment = self.new;
        let new = &alignment.definition;
        let block = *alignment.successors.get(&scope_row.block).ok_or_else(|| {
            let reason =
                "is in the middle of a list of steps that the corrected workflow lacks: keep that list";
            refusal(prefix.trim_end_matches('/'), reason)
        })?;
        let members: BTreeSet<u16> = new.blocks[usize::from(block)].nodes.iter().copied().collect();
        let rows = self.steps(scope);
        let path = |node: u16| format!("{prefix}{}", new.node(node).name);
        let mut open = 0_u16;
        for (&node, row) in rows.iter().filter(|(node, _)| !members.contains(*node)) {
            open += u16::from(self.removed_step(StepId::new(scope, node), row, &path(node))?);
        }
        for &node in &members {
            let after = new.node(node).after.iter().copied();
            let awaited: Vec<u16> = after.filter(|before| !rows.get(before).is_some_and(is_done)).collect();
            let (step, remaining) =
                (StepId::new(scope, node), u16::try_from(awaited.len()).unwrap_or(u16::MAX));
            let too_late = |state: &str| {
                let before = awaited.first().map_or("", |&before| new.node(before).name.as_str());
                let reason = format!(
                    "{state}, so it cannot wait for `{before}`: move `{before}` behind it, or name its former \
                     predecessors in its `after`"
                );
                refusal(&path(node), &reason)
            };
            match rows.get(&node) {
                Some(row) if is_done(row) && remaining > 0 => return Err(too_late("has ended")),
                Some(row) if is_done(row) => continue,
                Some(row) if has_begun(row) => {
                    let goes_on = self.begun_step(step, row.clone(), remaining, &path(node))?;
                    if !goes_on {
                        return Err(too_late("has finished a part of its work"));
                    }
                }
                // The retry starts it.
                _ if remaining == 0 => {
                    let row = StepRow { ready_at: self.now, ..StepRow::blocked(0) };
                    self.change(step, Some(emptied(row)));
                }
                // Only a step with several predecessors counts them.
                _ if new.node(node).after.len() > 1 => self.change(step, Some(StepRow::blocked(remaining))),
                Some(_) => self.change(step, None),
                None => {}
            }
            open += 1;
        }
        let row = ScopeRow { block, open, ..scope_row };
        self.changes.push((Key::Scope(self.id, scope), Some(Row::Scope(row))));
        Ok(())
    }

    /// Plans a step that the corrected workflow lacks. Returns whether it stays open, until the retry skips it: that
    /// ends its scope in the usual way if nothing else is left.
    fn removed_step(&mut self, step: StepId, row: &StepRow, path: &str) -> Result<bool, Refusal> {
        const ADVICE: &str =
            "keep its id, its kind and its branches or cases, or fork the session from before it";
        if row.status == StepStatus::Skipped {
            return Ok(false);
        }
        if row.status == StepStatus::Completed {
            return Err(refusal(path, &format!("has completed, and its output would be lost: {ADVICE}")));
        }
        self.check_unrejected(step, row, path)?;
        if self.has_results(row) {
            return Err(refusal(
                path,
                &format!("has finished a part of its work, which would be lost: {ADVICE}"),
            ));
        }
        self.change(step, has_begun(row).then(|| emptied(row.clone())));
        Ok(has_begun(row))
    }

    /// Plans a step that has begun and not completed, and now has `remaining` predecessors to wait for. Returns false
    /// if it is too late for that.
    fn begun_step(
        &mut self,
        step: StepId,
        mut row: StepRow,
        remaining: u16,
        path: &str,
    ) -> Result<bool, Refusal> {
        let (old, new) = (self.old, self.new);
        let (old, new) = (old.node(step.node), new.definition.node(step.node));
        // With nothing to lose, it evaluates its items or conditions again.
        let is_changed = old.spec != new.spec;
        let asks = matches!(new.kind, NodeKind::Wait(Wait::Approval { .. }))
            && !(is_changed && new.conditional)
            && (old.recover.is_some() || new.recover.is_none());
        if matches!(old.kind, NodeKind::Wait(_)) && !(asks && self.keeps_successors(step.node)) {
            self.check_unrejected(step, &row, path)?;
        }
        // A child keeps its workflow and its input, so going on with it would ignore the correction.
        let needs_new_child = is_changed && row.detail.child().is_some();
        if needs_new_child || (remaining > 0 || is_changed) && !self.has_results(&row) {
            row = emptied(row);
        }
        if has_open_scopes(self.tables, self.id, &row) {
            if remaining > 0 {
                return Ok(false);
            }
            // The calls of the current turn name their tools by number.
            if let (NodeKind::Agent { tools: old, .. }, NodeKind::Agent { tools: new, .. }) =
                (&old.kind, &new.kind)
                && !old.iter().map(|(name, _)| name).eq(new.iter().take(old.len()).map(|(name, _)| name))
            {
                let reason =
                    "has unfinished tool calls: keep its tools in their order, and add new ones behind them";
                return Err(refusal(path, reason));
            }
            let prefix = format!("{path}/");
            for scope in row.detail.started_scopes() {
                self.scope(ScopeId(scope), &prefix)?;
            }
        }
        if remaining > 0 {
            (row.status, row.ended_at) = (StepStatus::Blocked, None);
        } else if row.status == StepStatus::Blocked {
            row.status = StepStatus::Canceled;
        }
        self.change(step, Some(StepRow { remaining, ..row }));
        Ok(true)
    }
}

/// Whether a step that is retried goes on in scopes that it has started.
pub(super) fn has_open_scopes(tables: &impl Read, id: SessionId, row: &StepRow) -> bool {
    match row.detail {
        StepDetail::None
        | StepDetail::Recovery { .. }
        | StepDetail::Saved { .. }
        | StepDetail::Approved { .. }
        | StepDetail::Child { .. } => false,
        StepDetail::Scopes { open, .. } => open > 0,
        StepDetail::Turn { open, .. } => open > 0,
        StepDetail::Iteration { scope, .. } => tables.scope(id, scope).is_some_and(|row| row.open > 0),
    }
}
