//! Task: its worker saves the results of finished parts, and can wait without keeping the task.
//!
//! Results and waits are events. Each leads to the one before it, so that the next worker learns what the task has done
//! without looking through the whole session. A renewal begins a new chain.

use alloc::string::String;

use ids::{Dispatch, Seq, StepId};

use crate::{
    EventData, Feature, OpenWait, PartItem, Read, Refusal, SavedResult, StepDetail, StepRow, Tables,
    TaskWait, Value,
    apply::{check_len, check_value},
    limits, part,
    session::update::Update,
    value_len,
};

/// What an event takes beside its texts, roughly. Bounds the number of results.
const RESULT_BYTES: usize = 32;

/// Number and size of what a task has saved, and the latest event about it.
pub(super) fn saved(row: &StepRow) -> (u32, u32, Option<Seq>) {
    match row.detail {
        StepDetail::Saved { results, bytes, last } => (results, bytes, Some(last)),
        _ => (0, 0, None),
    }
}

fn size(saved: &SavedResult) -> usize {
    size_without_output(saved) + saved.result.as_ref().map_or(0, value_len)
}

fn size_without_output(saved: &SavedResult) -> usize {
    let failure = saved.result.as_ref().err().map_or(0, |failure| failure.code.len() + failure.message.len());
    RESULT_BYTES + saved.name.len() + failure + saved.part.as_ref().map_or(0, |part| part.content_len())
}

/// Those results of a request that are not saved yet: workers repeat a request that was not answered.
pub(crate) fn new_results<'a>(row: &StepRow, after: u32, results: &'a [SavedResult]) -> &'a [SavedResult] {
    let known = saved(row).0.saturating_sub(after) as usize;
    results.get(known..).unwrap_or_default()
}

/// Checks that a task may save these results too.
pub(crate) fn check_results(
    tables: &impl Read,
    row: &StepRow,
    after: u32,
    results: &[SavedResult],
) -> Result<(), Refusal> {
    let results = new_results(row, after, results);
    for saved in results {
        check_len("name", saved.name.len(), limits::NAME_BYTES_MAX)?;
        if let Ok(output) = &saved.result {
            check_value("result", output)?;
        }
        saved.state().map_or(Ok(()), crate::conversation::check_state)?;
        let Some(part) = &saved.part else { continue };
        for value in part.input.iter().chain(&part.failure_data) {
            check_len("details of a part", value.len(), limits::PART_DETAIL_BYTES_MAX)?;
        }
        let items = part.items.iter().map(PartItem::content_len).sum();
        check_len("items of a part", items, limits::PART_ITEMS_BYTES_MAX)?;
        check_len("subject of a part", part.subject.len(), limits::NAME_BYTES_MAX)?;
        if part.report.as_ref().is_some_and(|report| report.transcript.is_some())
            || (!part.items.is_empty() && !tables.shard().has(Feature::PartItems))
            || (!part.subject.is_empty() && !tables.shard().has(Feature::Updates))
        {
            return Err(Refusal::WrongResolution);
        }
    }
    // The limit of the session applies instead.
    if tables.shard().has_level_4() {
        return Ok(());
    }
    let bytes = saved(row).1 as usize + results.iter().map(size).sum::<usize>();
    check_len("total size of the task's results", bytes, limits::SAVED_BYTES_MAX)
}

impl<T: Tables> Update<'_, T> {
    /// Checks that the session has room for those results that are not saved yet.
    pub(crate) fn check_room_for_results(
        &self,
        row: &StepRow,
        after: u32,
        results: &[SavedResult],
    ) -> Result<(), Refusal> {
        let results = new_results(row, after, results);
        self.check_published(results)?;
        self.row.check_saved_scores(results)?;
        let outputs = results.iter().filter_map(|saved| saved.result.as_ref().ok());
        self.check_room(outputs, results.iter().map(size_without_output).sum())
    }

    /// Saves results of a task that its worker goes on with.
    pub(crate) fn save_results(
        &mut self,
        step: StepId,
        mut row: StepRow,
        after: u32,
        results: &[SavedResult],
    ) {
        let results = new_results(&row, after, results);
        self.row.usage.models += part::usage(results);
        for result in results {
            let (_, _, previous) = saved(&row);
            let mut stored = result.clone();
            if let Some(report) = stored.part.as_mut().and_then(|part| part.report.as_mut()) {
                report.fit_to(&self.tables.shard());
            }
            let event = self.event(Some(step), EventData::ResultSaved { previous, saved: stored });
            self.count_bytes(size_without_output(result));
            if let Some(state) = result.state() {
                self.save_state(state);
            }
            add_result(&mut row, size(result), event);
            self.apply_subject(step, &mut row, result, event);
            let is_for = |wait: &&mut OpenWait| wait.child().is_some() && wait.name == result.name;
            if let Some(wait) = row.waits.iter_mut().find(is_for) {
                wait.answered = Some(event);
            }
        }
        self.put_step(step, row);
    }

    /// Takes a task from its worker until a wait is over.
    pub(crate) fn suspend(&mut self, step: StepId, mut row: StepRow, wait: &TaskWait) {
        self.clear_pending(step, &mut row);
        self.close_waits(step, &mut row, |_| true);
        let until = (wait.for_ms > 0).then(|| self.now.plus_millis(wait.for_ms));
        let (results, bytes, previous) = saved(&row);
        let (name, signal) = (wait.name.clone(), wait.signal.clone());
        let last = self.event(Some(step), EventData::TaskSuspended { previous, name, signal, until });
        row.detail = StepDetail::Saved { results, bytes, last };
        match wait.signal.as_deref().and_then(|name| self.take_buffered_signal(name)) {
            Some(signal) => self.resume(step, row, Some(signal)),
            None => self.start_waiting(step, row, wait.signal.as_deref(), until),
        }
    }

    /// Gives a task to a worker again after a wait, which a signal ended or which took its time.
    pub(crate) fn resume(&mut self, step: StepId, mut row: StepRow, signal: Option<Seq>) {
        if !row.waits.is_empty() {
            return self.end_waits(step, row, signal);
        }
        self.clear_pending(step, &mut row);
        let (_, _, Some(previous)) = saved(&row) else { return };
        let name = match self.tables.event(self.id, previous).map(|event| event.data) {
            Some(EventData::TaskSuspended { name, .. }) => name,
            _ => String::new(),
        };
        self.add_resumption(step, &mut row, name, signal);
        self.dispatch_again(step, row);
    }

    /// Adds the result of a wait, which the event `signal` has ended or which took its time.
    pub(super) fn add_resumption(
        &mut self,
        step: StepId,
        row: &mut StepRow,
        name: String,
        signal: Option<Seq>,
    ) {
        let (_, _, Some(previous)) = saved(row) else { return };
        let payload = signal.and_then(|seq| self.tables.event(self.id, seq));
        let payload = payload.as_ref().and_then(|event| event.data.value()).map_or(0, value_len);
        let bytes = RESULT_BYTES + name.len() + payload;
        let event = self.event(Some(step), EventData::TaskResumed { previous, name, signal });
        add_result(row, bytes, event);
    }

    /// Lets a task start over with another input.
    pub(crate) fn renew(&mut self, step: StepId, mut row: StepRow, input: &Value) {
        self.clear_pending(step, &mut row);
        self.close_waits(step, &mut row, |_| true);
        let last = self.event(Some(step), EventData::TaskRenewed { input: input.clone() });
        row.detail = StepDetail::Saved { results: 0, bytes: 0, last };
        row.renewals = row.renewals.saturating_add(self.row.keys.is_some().into());
        // It counts as a step, so that a budget ends a handler that renews itself forever.
        if let Some(failure) = self.limit_reached(true) {
            self.fail_step_and_session(step, row, failure);
            return;
        }
        self.row.usage.steps += 1;
        self.dispatch_again(step, row);
    }

    pub(super) fn dispatch_again(&mut self, step: StepId, mut row: StepRow) {
        if let Some(failure) = self.limit_reached(false) {
            self.fail_step_and_session(step, row, failure);
            return;
        }
        row.dispatch = Dispatch(row.dispatch.0 + 1);
        self.dispatch_step(step, row);
    }
}

fn add_result(row: &mut StepRow, size: usize, event: Seq) {
    let (results, bytes, _) = saved(row);
    let bytes = bytes.saturating_add(u32::try_from(size).unwrap_or(u32::MAX));
    row.detail = StepDetail::Saved { results: results + 1, bytes, last: event };
}
