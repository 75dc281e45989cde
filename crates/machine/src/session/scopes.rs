//! Scopes: activations of a block, nested in the step that runs it.

use alloc::vec::Vec;
use core::ops::Range;

use ids::{Dispatch, ScopeId, StepId};

use crate::{
    Key, OutputRef, Row, ScopeKind, ScopeRow, StepDetail, StepRow, StepStatus, Tables,
    session::update::Update,
};

impl<T: Tables> Update<'_, T> {
    /// Allocates the numbers of `count` scopes.
    pub(crate) fn new_scopes(&mut self, count: u32) -> ScopeId {
        let first = self.row.next_scope;
        self.row.next_scope = ScopeId(first.0 + count);
        first
    }

    pub(crate) fn open_scope(&mut self, scope: ScopeId, parent: Option<StepId>, block: u16, kind: ScopeKind) {
        debug_assert!(scope.0 < self.row.next_scope.0, "scope {} of {} is not allocated", scope.0, self.id);
        let open = self.definition.blocks[usize::from(block)].nodes.len();
        let row =
            ScopeRow { parent, block, kind, open: u16::try_from(open).unwrap_or(u16::MAX), failed: None };
        let key = Key::Scope(self.id, scope);
        self.tables.expect_none(&key);
        self.tables.put(key, Row::Scope(row));
        self.activate_block(scope, block);
    }

    /// Marks a step as running the scopes in `detail`.
    pub(crate) fn run_scopes(&mut self, step: StepId, row: &mut StepRow, detail: StepDetail) {
        self.clear_pending(step, row);
        row.status = StepStatus::Running;
        row.started_at = row.started_at.or(Some(self.now));
        row.detail = detail;
    }

    /// Handles a scope whose nodes have all completed or been skipped.
    pub(crate) fn after_scope(&mut self, scope: ScopeId) {
        let Some(ScopeRow { parent, kind, .. }) = self.tables.scope(self.id, scope) else { return };
        let Some(step) = parent else {
            self.complete_session();
            return;
        };
        let Some(mut row) = self.step(step).filter(|row| row.status == StepStatus::Running) else { return };
        match kind {
            ScopeKind::Root => self.complete_session(),
            ScopeKind::Case | ScopeKind::Recovery(_) => {
                self.complete(step, row, OutputRef::Scope(scope), None, None);
            }
            ScopeKind::Branch(_) => self.branch_ended(step, row),
            ScopeKind::Item(_) => self.item_ended(step, row, false),
            ScopeKind::Call { .. } => self.call_ended(step, row),
            ScopeKind::Iteration(_) => {
                // The leader evaluates whether the loop runs again, under a new fencing token.
                row.dispatch = Dispatch(row.dispatch.0 + 1);
                self.dispatch_step(step, row);
            }
        }
    }

    /// Whether `scope` is one of `roots`, or nested in one at any depth.
    fn is_within(&self, mut scope: ScopeId, roots: &Range<u32>) -> bool {
        loop {
            if roots.contains(&scope.0) {
                return true;
            }
            match self.tables.scope(self.id, scope).and_then(|row| row.parent) {
                Some(parent) => scope = parent.scope,
                None => return false,
            }
        }
    }

    /// Cancels all pending steps within the scopes of these numbers; `None` for the whole session.
    pub(crate) fn cancel_pending(&mut self, within: Option<&Range<u32>>) {
        // Most sessions end with nothing pending. Skip the scan, which would read from storage.
        if self.row.active == 0 && self.row.waiting == 0 {
            return;
        }
        let from = Key::Pending(self.id, StepId::default());
        let to = Key::Pending(self.id.successor(), StepId::default());
        let pending: Vec<StepId> = self
            .tables
            .scan(&from, &to, usize::MAX)
            .into_iter()
            .filter_map(|(key, _)| match key {
                Key::Pending(_, step) => Some(step),
                _ => None,
            })
            .collect();
        for step in pending {
            if within.is_none_or(|roots| self.is_within(step.scope, roots)) {
                self.cancel_step(step, within);
            }
        }
    }

    fn cancel_step(&mut self, step: StepId, within: Option<&Range<u32>>) {
        let Some(mut row) = self.step(step) else { return };
        let had_work = row.status == StepStatus::Ready;
        self.clear_pending(step, &mut row);
        row.status = StepStatus::Canceled;
        row.ended_at = Some(self.now);
        self.put_step(step, row);
        if had_work {
            self.recall(step);
        }
        // Also cancel the containers between the step and the canceled root scope.
        let mut scope = step.scope;
        while within.is_none_or(|roots| !roots.contains(&scope.0)) {
            let Some(parent) = self.tables.scope(self.id, scope).and_then(|row| row.parent) else { break };
            let Some(mut row) = self.step(parent).filter(|row| row.status == StepStatus::Running) else {
                break;
            };
            row.status = StepStatus::Canceled;
            row.ended_at = Some(self.now);
            self.put_step(parent, row);
            scope = parent.scope;
        }
    }
}
