//! Hash chain over a session's events.
//!
//! `digest(event) = SHA-256(previous digest ‖ encoding(event))`, where the digest before the first event is zero.
//! The encoding is defined by this module: fields in order, numbers big-endian, texts and values prefixed with
//! their length, options prefixed with a byte 0 or 1. It is independent of how rows are stored, so storage formats
//! may change while old chains stay valid. It never changes for an existing kind of event.

use alloc::vec::Vec;

use aws_lc_rs::digest::{SHA256, digest};
use ids::{Digest, SessionId, StepId, Timestamp};

use crate::{
    Approver, CachedAnswer, Call, Event, EventData, Failure, FailureClass, NewWait, Part, Report,
    TokenDetails, Usage, WaitKind,
};

/// Room for the encoding of a typical event without its value, in bytes.
const FIELDS_BYTES: usize = 256;

/// The digest of an event whose predecessor has the digest `before`.
#[must_use]
pub fn event_digest(before: Digest, event: &Event) -> Digest {
    let mut hash = Hash(Vec::with_capacity(FIELDS_BYTES + event.data.value().map_or(0, |value| value.len())));
    hash.raw(&before.0);
    hash.number(event.seq.0);
    hash.time(event.at);
    hash.step(event.step);
    hash.text(event.data.kind());
    hash.data(&event.data);
    // AWS-LC, because `sha2` is slower on processors without instructions for SHA-256.
    let mut hashed = Digest::default();
    hashed.0.copy_from_slice(digest(&SHA256, &hash.0).as_ref());
    hashed
}

/// Verifies consecutive events against the digest before them and the digest stored with each. Returns the last
/// digest.
///
/// # Errors
///
/// The index in `events` of the first event with a wrong number or digest.
pub fn chain<'a>(
    mut before: Digest,
    first_seq: u64,
    events: impl IntoIterator<Item = (&'a Event, &'a Digest)>,
) -> Result<Digest, u64> {
    for (index, (event, digest)) in (0u64..).zip(events) {
        if event.seq.0 != first_seq + index || event_digest(before, event) != *digest {
            return Err(index);
        }
        before = *digest;
    }
    Ok(before)
}

/// The bytes to hash.
struct Hash(Vec<u8>);

impl Hash {
    fn raw(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    fn number(&mut self, number: u64) {
        self.raw(&number.to_be_bytes());
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.number(bytes.len() as u64);
        self.raw(bytes);
    }

    fn text(&mut self, text: &str) {
        self.bytes(text.as_bytes());
    }

    fn option<T>(&mut self, value: Option<T>, some: impl FnOnce(&mut Self, T)) {
        match value {
            None => self.raw(&[0]),
            Some(value) => {
                self.raw(&[1]);
                some(self, value);
            }
        }
    }

    fn time(&mut self, time: Timestamp) {
        self.number(time.0);
    }

    fn step(&mut self, step: Option<StepId>) {
        self.option(step, |hash, step| {
            hash.number(u64::from(step.scope.0));
            hash.number(u64::from(step.node));
        });
    }

    fn session(&mut self, id: SessionId) {
        self.number(id.region().0.into());
        self.number(id.shard().0.into());
        self.raw(&id.unique().to_be_bytes());
    }

    fn failure(&mut self, failure: &Failure) {
        self.raw(&[match failure.class {
            FailureClass::Transient => 0,
            FailureClass::Permanent => 1,
            FailureClass::Limit => 2,
        }]);
        self.text(&failure.code);
        self.text(&failure.message);
    }

    fn usage(&mut self, usage: &Usage) {
        self.number(usage.tokens_in);
        self.number(usage.tokens_out);
        self.number(usage.cost_microusd);
    }

    fn report(&mut self, report: &Report) {
        self.text(&report.provider);
        self.text(&report.model);
        self.usage(&report.usage);
        self.number(report.calls.len() as u64);
        for call in &report.calls {
            self.text(&call.provider);
            self.text(&call.model);
            self.number(call.latency_ms);
            self.option(call.failure.as_ref(), |hash, failure| hash.failure(failure));
        }
        // Reports from before feature level 3 end here, with a byte 0 or 1.
        let has_details = report.token_details != TokenDetails::default();
        let has_call_details = report.calls.iter().any(Call::has_details);
        let has_charges = report.calls.iter().any(|call| call.charge.is_some());
        let flags = [
            report.simulated,
            has_details,
            report.cached.is_some(),
            has_call_details,
            report.transcript.is_some(),
            has_charges,
            !report.counted_keys.is_empty(),
        ];
        self.raw(&[flags.into_iter().rev().fold(0, |byte, flag| byte << 1 | u8::from(flag))]);
        if has_details {
            self.token_details(report.token_details);
        }
        if let Some(CachedAnswer { age_ms, saved_microusd }) = report.cached {
            [age_ms, saved_microusd].into_iter().for_each(|number| self.number(number));
        }
        for call in report.calls.iter().filter(|_| has_call_details) {
            self.option(call.answer.as_ref(), |hash, answer| hash.text(answer));
            self.number(call.adjustments.len() as u64);
            call.adjustments.iter().for_each(|adjustment| self.text(adjustment));
        }
        if let Some(transcript) = &report.transcript {
            self.number(transcript.len() as u64);
            self.raw(transcript);
        }
        for call in report.calls.iter().filter(|_| has_charges) {
            self.option(call.charge, |hash, charge| {
                hash.usage(&charge.usage);
                hash.token_details(charge.token_details);
                hash.raw(&[charge.pricing as u8, charge.is_interrupted.into()]);
            });
        }
        if !report.counted_keys.is_empty() {
            self.number(report.counted_keys.len() as u64);
            report.counted_keys.iter().for_each(|key| self.text(key));
        }
    }

    fn token_details(&mut self, TokenDetails { cached, cache_written, reasoning, estimated }: TokenDetails) {
        [cached, cache_written, reasoning].into_iter().for_each(|tokens| self.number(tokens));
        self.raw(&[u8::from(estimated)]);
    }

    #[expect(clippy::too_many_lines, reason = "an arm for every event")]
    fn data(&mut self, data: &EventData) {
        match data {
            EventData::SessionStarted { tenant, workflow, definition, input, keys } => {
                self.text(tenant);
                self.text(workflow);
                self.raw(&definition.0);
                self.bytes(input);
                if let Some(keys) = keys {
                    self.session(keys.root);
                    self.raw(&keys.branch.to_be_bytes());
                    self.number(keys.numbered_scopes.into());
                }
            }
            EventData::StepCompleted { attempt, dispatch, started_at, output, report } => {
                self.number(u64::from(attempt.0));
                self.number(u64::from(dispatch.0));
                self.time(*started_at);
                self.option(output.as_ref(), |hash, output| hash.bytes(output));
                self.option(report.as_ref(), |hash, report| hash.report(report));
            }
            EventData::StepFailed { attempt, dispatch, started_at, failure, report, retry_at } => {
                self.number(u64::from(attempt.0));
                self.number(u64::from(dispatch.0));
                self.time(*started_at);
                self.failure(failure);
                self.option(report.as_ref(), |hash, report| hash.report(report));
                self.option(*retry_at, Self::time);
            }
            EventData::StepDeferred { attempt, dispatch, failure, until } => {
                self.number(u64::from(attempt.0));
                self.number(u64::from(dispatch.0));
                self.failure(failure);
                self.time(*until);
            }
            EventData::ToolsCalled {
                attempt,
                dispatch,
                started_at,
                turn,
                previous,
                first,
                calls,
                answer,
                report,
            } => {
                for number in [attempt.0, dispatch.0, u32::from(*turn), first.0] {
                    self.number(number.into());
                }
                self.time(*started_at);
                self.option(*previous, |hash, previous| hash.number(previous.0));
                self.number(calls.len() as u64);
                calls.iter().for_each(|&tool| self.number(tool.into()));
                self.bytes(answer);
                self.option(report.as_ref(), |hash, report| hash.report(report));
            }
            EventData::ResultSaved { .. }
            | EventData::TaskSuspended { .. }
            | EventData::TaskRenewed { .. }
            | EventData::TaskWaiting { .. }
            | EventData::TaskResumed { .. } => self.task_data(data),
            EventData::WaitOpened(wait) => self.wait(wait),
            EventData::ChildStarted { .. }
            | EventData::SessionPaused { .. }
            | EventData::SessionResumed { .. } => self.tree_data(data),
            EventData::BranchChosen { case } => self.option(*case, |hash, case| hash.number(u64::from(case))),
            EventData::MapExpanded { count: number }
            | EventData::IterationStarted { iteration: number }
            | EventData::RecoveryStarted { recovery: number }
            | EventData::ItemFailed { index: number } => self.number(u64::from(*number)),
            EventData::WaitStarted { until } => self.option(*until, Self::time),
            EventData::SignalReceived { name, payload, id } => {
                self.text(name);
                self.bytes(payload);
                self.raw(&id.to_be_bytes());
            }
            EventData::ApprovalDecided { .. } | EventData::ApprovalGiven { .. } => self.approval_data(data),
            EventData::StepRedispatched { dispatch } => self.number(u64::from(dispatch.0)),
            EventData::StepSuspected { end } => {
                self.number(end.node.0);
                self.number(end.start.0);
            }
            EventData::SessionCompleted { usage } => self.usage(usage),
            EventData::SessionFailed { failure } => self.failure(failure),
            EventData::SessionCanceled { reason } => self.text(reason),
            EventData::SessionCorrected { definition } => self.raw(&definition.0),
            EventData::SessionImported { origin, events, inherits } => {
                self.session(*origin);
                self.number(*events);
                if *inherits {
                    self.raw(&[1]);
                }
            }
            EventData::SessionQueued { lock, until } => {
                self.option(lock.as_ref(), |hash, lock| hash.text(lock));
                self.option(*until, Self::time);
            }
            EventData::StepSkipped
            | EventData::Forked
            | EventData::TaskWoken
            | EventData::SessionRetried
            | EventData::SessionAdmitted => {}
        }
    }

    fn approver(&mut self, approver: &Approver) {
        self.text(&approver.subject);
        self.text(&approver.role);
        self.text(&approver.credential);
    }

    fn approval_data(&mut self, data: &EventData) {
        match data {
            EventData::ApprovalDecided { decision, value, reason, by, approver, question } => {
                self.text(decision);
                self.option(value.as_ref(), |hash, value| hash.bytes(value));
                self.text(reason);
                self.text(by);
                // Decisions from before feature level 4 end here.
                if let Some(approver) = approver {
                    self.approver(approver);
                }
                if let Some(question) = question {
                    self.number(question.0);
                }
            }
            EventData::ApprovalGiven { approver, previous } => {
                self.approver(approver);
                self.option(*previous, |hash, previous| hash.number(previous.0));
            }
            _ => {}
        }
    }

    /// What concerns children and pauses.
    fn tree_data(&mut self, data: &EventData) {
        match data {
            EventData::ChildStarted { child, workflow, again } => {
                self.session(*child);
                self.text(workflow);
                self.raw(&[u8::from(*again)]);
            }
            EventData::SessionPaused { reason, until } => {
                self.text(&reason.code);
                self.number(reason.limit);
                self.number(reason.spent);
                self.option(*until, Self::time);
            }
            EventData::SessionResumed { by, raise } => {
                self.text(by);
                let (steps, iterations) = (raise.steps.into(), raise.iterations.into());
                for number in [steps, iterations, raise.tokens, raise.cost_microusd, raise.duration_ms] {
                    self.number(number);
                }
            }
            _ => {}
        }
    }

    fn part(&mut self, part: &Part) {
        self.text(&part.kind);
        self.option(part.input.as_ref(), |hash, input| hash.bytes(input));
        self.number(part.duration_ms);
        self.option(part.failure_data.as_ref(), |hash, data| hash.bytes(data));
        self.option(part.report.as_ref(), |hash, report| hash.report(report));
        // Parts from before feature level 5 end here.
        for item in &part.items {
            for text in [&item.kind, &item.agent, &item.tool, &item.tool_call, &item.text] {
                self.text(text);
            }
            self.number(item.call);
            self.raw(&[u8::from(item.failed), u8::from(item.hidden)]);
        }
        if !part.subject.is_empty() {
            self.text(&part.subject);
        }
    }

    fn wait(&mut self, wait: &NewWait) {
        self.text(&wait.name);
        match &wait.kind {
            WaitKind::Timer => self.raw(&[0]),
            WaitKind::Signal(name) => {
                self.raw(&[1]);
                self.text(name);
            }
            WaitKind::Question => self.raw(&[2]),
            WaitKind::Child(child) => {
                self.raw(&[3]);
                self.session(*child);
            }
        }
        self.number(wait.for_ms);
        self.text(&wait.title);
        self.option(wait.value.as_ref(), |hash, value| hash.bytes(value));
        // Waits from before feature level 5 end here.
        if let Some(role) = &wait.role {
            self.text(role);
        }
    }

    /// What happened while workers had a task.
    fn task_data(&mut self, data: &EventData) {
        match data {
            EventData::ResultSaved { previous, saved } => {
                self.option(*previous, |hash, previous| hash.number(previous.0));
                self.text(&saved.name);
                match &saved.result {
                    Ok(output) => {
                        self.raw(&[1]);
                        self.bytes(output);
                    }
                    Err(failure) => {
                        self.raw(&[0]);
                        self.failure(failure);
                    }
                }
                // Results from before feature level 4 end here.
                if let Some(part) = &saved.part {
                    self.part(part);
                }
            }
            EventData::TaskSuspended { previous, name, signal, until } => {
                self.option(*previous, |hash, previous| hash.number(previous.0));
                self.text(name);
                self.option(signal.as_ref(), |hash, signal| hash.text(signal));
                self.option(*until, Self::time);
            }
            EventData::TaskWaiting { previous, closed } => {
                self.option(*previous, |hash, previous| hash.number(previous.0));
                self.number(closed.len() as u64);
                closed.iter().for_each(|name| self.text(name));
            }
            EventData::TaskRenewed { input } => self.bytes(input),
            EventData::TaskResumed { previous, name, signal } => {
                self.number(previous.0);
                self.text(name);
                self.option(*signal, |hash, signal| hash.number(signal.0));
            }
            _ => {}
        }
    }
}
