//! Derives measurements from what happens to a session.

use ids::{StepId, Timestamp};

use super::{
    Indicator, Sample, SeriesRef, Spending,
    account::{micros, precedes_work, was_retried},
    bill, cells,
};
use crate::{Event, EventData, NodeKind, Report, StepDetail, StepRow, Tables, session::update::Update};

/// A step, and the provider and the model that it has called.
type Callee<'a> = (StepId, &'a str, &'a str);

impl<T: Tables> Update<'_, T> {
    /// Takes the measurements that a new event completes.
    pub(crate) fn measure_event(&mut self, event: &Event) {
        if self.tables.is_replay() {
            return;
        }
        if self.row.account.awaits_work {
            self.measure_initialization(&event.data);
        }
        match (&event.data, event.step) {
            (EventData::SessionStarted { .. }, _) => {
                self.measure(Indicator::SessionStart, Sample::outcome(true));
            }
            (data, _) if data.ends_session() => self.measure_end(data),
            (data, Some(step)) => self.measure_step(step, data),
            _ => {}
        }
    }

    fn measure_initialization(&mut self, data: &EventData) {
        let waits_since = matches!(data, EventData::WaitStarted { .. }).then_some(self.now);
        let started_at = self.work_started_at.or(waits_since);
        // After a pause, or after work that was lost with a leader, the start of the first work tells nothing.
        self.row.account.awaits_work = started_at.is_none() && precedes_work(data);
        if let Some(started_at) = started_at {
            self.measure(Indicator::SessionInit, Sample::duration(micros(self.row.began_at(), started_at)));
        }
    }

    fn measure_end(&mut self, data: &EventData) {
        let account = &self.row.account;
        let has_ended =
            account.has_ended || (!account.is_kept && was_retried(&*self.tables, self.id, &self.row));
        let is_completed = matches!(data, EventData::SessionCompleted { .. });
        let (indicator, sample) = match data {
            _ if has_ended => (Indicator::SessionRetry, Sample::outcome(is_completed)),
            EventData::SessionCanceled { .. } => (Indicator::SessionCancellation, Sample::outcome(true)),
            EventData::SessionFailed { .. } => (Indicator::SessionCompletion, Sample::outcome(false)),
            _ => (Indicator::SessionCompletion, Sample::duration(account.working_micros(self.now))),
        };
        self.row.account.has_ended = true;
        self.measure(indicator, sample);
    }

    /// Durations run from the start of the work that the event ends. A task that has waited, or an agent whose tools
    /// have, was dispatched anew since, so they include no wait.
    fn measure_step(&mut self, step: StepId, data: &EventData) {
        let node = self.definition.node(step.node);
        let (is_task, is_agent) = (matches!(node.kind, NodeKind::Task { .. }), node.role.is_some());
        let is_search = matches!(node.kind, NodeKind::Memory);
        match data {
            // Without an output, it is a block that has completed the step, such as its recovery.
            EventData::StepCompleted { started_at, report, output: Some(_), .. }
            | EventData::ToolsCalled { started_at, report, .. } => {
                if is_task {
                    self.measure(Indicator::TaskDuration, Sample::duration(micros(*started_at, self.now)));
                }
                if let Some(report) =
                    report.as_deref().filter(|report| !is_search && !report.calls.is_empty())
                {
                    self.measure_answer(step, *started_at, report);
                }
            }
            EventData::ResultSaved { saved, .. } => {
                let Some(report) = saved.report() else { return };
                let took = report.calls.last().map_or(0, |call| call.latency_ms.saturating_mul(1_000));
                let sample =
                    if saved.result.is_ok() { Sample::duration(took) } else { Sample::outcome(false) };
                self.measure_call(Indicator::AgentResponse, (step, &report.provider, &report.model), sample);
            }
            EventData::StepFailed { .. } if is_task => {
                self.measure(Indicator::TaskDuration, Sample::outcome(false));
            }
            EventData::StepFailed { report, .. } if is_agent => {
                // The report of a failed attempt names its provider only in its calls.
                let last = report.as_ref().and_then(|report| report.calls.last());
                let (provider, model) = last.map_or(("", ""), |call| (&call.provider, &call.model));
                self.measure_call(Indicator::AgentResponse, (step, provider, model), Sample::outcome(false));
            }
            _ => {}
        }
    }

    /// Counts the attempt that an earlier leader may have begun for a step. That node reports its calls, if it can.
    pub(crate) fn measure_repeated_attempt(&mut self, step: StepId) {
        if !self.tables.is_replay() && self.definition.node(step.node).role.is_some() {
            let spending = Spending { repeated_attempts: 1, ..Spending::default() };
            let sample = Sample { spending, ..Sample::default() };
            self.measure_call(Indicator::AgentResponse, (step, "", ""), sample);
        }
    }

    fn measure_answer(&mut self, step: StepId, started_at: Timestamp, report: &Report) {
        let callee = (step, report.provider.as_str(), report.model.as_str());
        self.measure_call(Indicator::AgentResponse, callee, Sample::duration(micros(started_at, self.now)));
        let failed = || report.calls.iter().filter(|call| call.failure.is_some());
        if failed().next().is_some_and(|first| first.provider != report.provider) {
            let lost_ms = failed().fold(0u64, |sum, call| sum.saturating_add(call.latency_ms));
            self.measure_call(
                Indicator::ProviderFallback,
                callee,
                Sample::duration(lost_ms.saturating_mul(1_000)),
            );
        }
    }

    /// Notes in the row of a step that its recovery, or the repair by a loop, begins now.
    pub(crate) fn recovery_began(&self, row: &mut StepRow) {
        let account = &self.row.account;
        row.recovering_since = account.is_kept.then(|| account.working_micros(self.now));
    }

    /// Measures the recovery or the repair that a step is in, if any, by the clock of its session.
    pub(crate) fn recovery_ended(&mut self, row: &mut StepRow, succeeded: bool) {
        let took = match (row.detail, row.recovering_since.take()) {
            (StepDetail::Recovery { .. } | StepDetail::Iteration { .. }, Some(since)) => {
                self.row.account.working_micros(self.now).saturating_sub(since)
            }
            // It began below feature level 5, or in the original of this session.
            (StepDetail::Recovery { .. }, None) => {
                let failed = row.failed.and_then(|seq| self.tables.event(self.id, seq));
                let elapsed = failed.map_or(0, |event| micros(event.at, self.now));
                elapsed.min(self.row.account.working_micros(self.now))
            }
            _ => return,
        };
        self.measure(
            Indicator::Recovery,
            if succeeded { Sample::duration(took) } else { Sample::outcome(false) },
        );
    }

    fn measure(&mut self, indicator: Indicator, sample: Sample) {
        // Service levels are about real work. The calls of a trial are paid for, and so still count in the bill.
        if self.row.trial().is_some() {
            return;
        }
        let account = &self.row.account;
        cells::record(self.tables, (account.series(indicator, &self.row), self.now), sample, account.is_kept);
    }

    fn measure_call(&mut self, indicator: Indicator, (step, provider, model): Callee<'_>, sample: Sample) {
        if self.row.trial().is_some() {
            return;
        }
        let (account, role) = (&self.row.account, bill::role(&self.definition, step));
        let series = SeriesRef { role, provider, model, ..account.series(indicator, &self.row) };
        cells::record(self.tables, (series, self.now), sample, account.is_kept);
    }
}
