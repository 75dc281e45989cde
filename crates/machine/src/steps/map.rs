//! Map: runs a block for every item of a list.

use ids::{ScopeId, StepId};

use crate::{
    EventData, Key, NodeKind, OutputRef, Row, ScopeKind, StepDetail, StepRow, Tables, Value,
    session::update::Update,
};

impl<T: Tables> Update<'_, T> {
    /// Starts the first items, as many as may run at once.
    pub(crate) fn expand(&mut self, step: StepId, mut row: StepRow, items: &[Value]) {
        let NodeKind::Map { block, parallel, .. } = self.definition.node(step.node).kind else { return };
        let count = u32::try_from(items.len()).unwrap_or(u32::MAX);
        self.event(Some(step), EventData::MapExpanded { count });
        let first = self.new_scopes(count);
        if count == 0 {
            self.complete(step, row, OutputRef::Items { first, count }, None, None);
            return;
        }
        for (index, item) in (0u32..).zip(items) {
            self.hold(item);
            self.tables.put(Key::Item(self.id, step, index), Row::Item(item.clone()));
        }
        let started = count.min(u32::from(parallel.max(1)));
        self.run_scopes(
            step,
            &mut row,
            StepDetail::Scopes { first, count, started, open: started, failed: 0 },
        );
        // Reversed, because `todo` is a stack.
        for index in (0..started).rev() {
            self.open_scope(ScopeId(first.0 + index), Some(step), block, ScopeKind::Item(index));
        }
        self.put_step(step, row);
    }

    /// Handles the end of an item: starts the next one, or completes the step.
    pub(crate) fn item_ended(&mut self, step: StepId, mut row: StepRow, has_failed: bool) {
        let NodeKind::Map { block, .. } = self.definition.node(step.node).kind else { return };
        let StepDetail::Scopes { first, count, mut started, mut open, mut failed } = row.detail else {
            return;
        };
        debug_assert!(started <= count, "map {step} of {} started {started} of {count} items", self.id);
        open = open.saturating_sub(1);
        failed += u32::from(has_failed);
        let next = (started < count).then_some(started);
        if next.is_some() {
            started += 1;
            open += 1;
        }
        row.detail = StepDetail::Scopes { first, count, started, open, failed };
        if open == 0 {
            self.complete(step, row, OutputRef::Items { first, count }, None, None);
            return;
        }
        self.put_step(step, row);
        if let Some(index) = next {
            self.open_scope(ScopeId(first.0 + index), Some(step), block, ScopeKind::Item(index));
        }
    }
}
