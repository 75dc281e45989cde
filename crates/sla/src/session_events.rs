//! Derives indicators from the events of sessions.

use std::{collections::HashMap, sync::Arc};

use ids::{Digest, StepId, Timestamp};
use machine::{Definition, Event, EventData, NodeKind, Observation, ObservedSession, Report, Usage};
use parking_lot::Mutex;
use workflow::{Spec, Task};

use crate::{Indicator, Labels, ModelUsage, Recorder};

/// Maximum number of workflows whose roles are cached.
const CACHED_WORKFLOWS_MAX: usize = 1_024;

/// The sequence number of the first event after the start of a session.
const FIRST_SEQ: u64 = 1;
/// The role of the calls that workers report with their parts.
const WORKER_ROLE: &str = "worker";

/// Derives indicators from the events of sessions.
#[derive(Debug, Default)]
pub struct SessionEvents {
    recorder: Arc<Recorder>,
    usage: ModelUsage,
    /// The roles of a workflow's nodes; empty for nodes that are not agents.
    roles: Mutex<HashMap<Digest, Arc<[String]>>>,
}

impl SessionEvents {
    /// Counts events into a recorder.
    #[must_use]
    pub fn new(recorder: Arc<Recorder>) -> Self {
        Self { recorder, usage: ModelUsage::default(), roles: Mutex::default() }
    }

    /// Tokens and cost of model calls.
    #[must_use]
    pub fn usage(&self) -> &ModelUsage {
        &self.usage
    }

    /// Creates the series of a workflow before it runs: for its sessions, and for its agents with every
    /// provider in the fallback chain of their role.
    pub fn register_workflow<'p>(
        &self,
        (tenant, workflow): (&str, &str),
        definition: &Definition,
        providers: impl Fn(&str) -> Vec<&'p str>,
        at: Timestamp,
    ) {
        let labels = Labels { tenant, workflow, ..Labels::default() };
        self.recorder.register(Indicator::SessionCompletion, labels, at);
        for role in self.roles(definition).iter().filter(|role| !role.is_empty()) {
            for provider in providers(role) {
                self.recorder.register(Indicator::AgentResponse, Labels { role, provider, ..labels }, at);
            }
        }
    }

    /// Counts an event of a session.
    pub fn observe(&self, session: &ObservedSession<'_>, observation: Observation<'_>) {
        let labels =
            Labels { tenant: &session.row.tenant, workflow: &session.row.workflow, ..Labels::default() };
        match observation {
            Observation::Appended { event, .. } => self.event(session, event, labels),
            Observation::RecoveryEnded { failed_at, at, succeeded: true } => {
                let since = failed_at.unwrap_or(at);
                self.recorder.record_duration(Indicator::Recovery, labels, at, micros(since, at));
            }
            Observation::RecoveryEnded { at, succeeded: false, .. } => {
                self.recorder.record_outcome(Indicator::Recovery, labels, at, false);
            }
        }
    }

    fn event(&self, session: &ObservedSession<'_>, event: &Event, labels: Labels<'_>) {
        let (at, began_at) = (event.at, session.row.began_at());
        // Sessions that have to wait say nothing about how fast others begin.
        if event.seq.0 == FIRST_SEQ && !matches!(event.data, EventData::SessionQueued { .. }) {
            let started = match &event.data {
                EventData::StepCompleted { started_at, .. }
                | EventData::StepFailed { started_at, .. }
                | EventData::ToolsCalled { started_at, .. } => *started_at,
                _ => at,
            };
            self.recorder.record_duration(Indicator::SessionInit, labels, at, micros(began_at, started));
        }
        if let Some(report) = event.data.report().filter(|report| report.usage != Usage::default()) {
            let roles = self.roles(session.definition);
            let role =
                event.step.and_then(|step| roles.get(usize::from(step.node))).map_or("", String::as_str);
            let role = if matches!(event.data, EventData::ResultSaved { .. }) { WORKER_ROLE } else { role };
            // The report of a failed attempt names its provider only in its calls.
            let provider = report.calls.last().map_or(&report.provider, |call| &call.provider);
            self.recorder.record_usage(Labels { role, provider, ..labels }, at, report.usage);
        }
        match &event.data {
            EventData::SessionStarted { .. } => {
                self.recorder.register(Indicator::SessionCompletion, labels, at);
            }
            EventData::StepCompleted { started_at, report, .. }
            | EventData::ToolsCalled { started_at, report, .. } => {
                let Some(step) = event.step else { return };
                let took = micros(*started_at, at);
                if let Some(report) = report.as_ref().filter(|report| !report.calls.is_empty()) {
                    let roles = self.roles(session.definition);
                    let role = roles.get(usize::from(step.node)).map_or("", String::as_str);
                    let labels = Labels { role, provider: &report.provider, ..labels };
                    self.recorder.record_duration(Indicator::AgentResponse, labels, at, took);
                    self.usage.add(report, role);
                    if let Some(lost) = lost_to_fallback(report) {
                        self.recorder.record_duration(Indicator::ProviderFallback, labels, at, lost);
                    }
                } else if is_task(session.definition, step) {
                    self.recorder.record_duration(Indicator::TaskDuration, labels, at, took);
                }
            }
            EventData::ResultSaved { saved, .. } => {
                let Some(report) = saved.report() else { return };
                let labels = Labels { role: WORKER_ROLE, provider: &report.provider, ..labels };
                if saved.result.is_ok() {
                    let took_ms = report.calls.last().map_or(0, |call| call.latency_ms);
                    self.recorder.record_duration(
                        Indicator::AgentResponse,
                        labels,
                        at,
                        took_ms.saturating_mul(1_000),
                    );
                } else {
                    self.recorder.record_outcome(Indicator::AgentResponse, labels, at, false);
                }
                self.usage.add(report, WORKER_ROLE);
            }
            EventData::StepFailed { report, .. } => {
                let Some(step) = event.step else { return };
                let roles = self.roles(session.definition);
                let role = roles.get(usize::from(step.node)).map_or("", String::as_str);
                if !role.is_empty() {
                    let last = report.as_ref().and_then(|report| report.calls.last());
                    let provider = last.map_or("", |call| call.provider.as_str());
                    let labels = Labels { role, provider, ..labels };
                    self.recorder.record_outcome(Indicator::AgentResponse, labels, at, false);
                } else if is_task(session.definition, step) {
                    self.recorder.record_outcome(Indicator::TaskDuration, labels, at, false);
                }
            }
            EventData::SessionCompleted { .. } => {
                let took = micros(began_at, at);
                self.recorder.record_duration(Indicator::SessionCompletion, labels, at, took);
            }
            EventData::SessionFailed { .. } => {
                self.recorder.record_outcome(Indicator::SessionCompletion, labels, at, false);
            }
            _ => {}
        }
    }

    fn roles(&self, definition: &Definition) -> Arc<[String]> {
        let mut known = self.roles.lock();
        if let Some(roles) = known.get(&definition.hash) {
            return Arc::clone(roles);
        }
        if known.len() >= CACHED_WORKFLOWS_MAX {
            known.clear();
        }
        let role = |spec: &str| match Spec::parse(spec) {
            Ok(Spec { task: Task::Agent(agent), .. }) => agent.role,
            _ => String::new(),
        };
        let roles: Arc<[String]> = definition.nodes.iter().map(|node| role(&node.spec)).collect();
        known.insert(definition.hash, Arc::clone(&roles));
        roles
    }
}

fn is_task(definition: &Definition, step: StepId) -> bool {
    let node = definition.nodes.get(usize::from(step.node));
    node.is_some_and(|node| matches!(node.kind, NodeKind::Task { .. }))
}

/// Time lost to failed providers before another one answered, in microseconds; `None` without a fallback.
fn lost_to_fallback(report: &Report) -> Option<u64> {
    let failed = report.calls.iter().filter(|call| call.failure.is_some());
    let first = failed.clone().next()?;
    (first.provider != report.provider).then(|| 1_000 * failed.map(|call| call.latency_ms).sum::<u64>())
}

fn micros(from: Timestamp, to: Timestamp) -> u64 {
    to.0.saturating_sub(from.0)
}
