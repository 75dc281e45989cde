//! Turns what one call uses into its entry in a report, however the call ends.

use std::time::Duration;

use machine::{Call, Charge, Failure, Report};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{CallError, Redactor, SECRET_STORE_UNAVAILABLE, Supervisor, Tariff, Usage};

/// How often a supervisor learns what a call has used so far.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// A call in flight.
#[derive(Clone, Copy)]
pub(super) struct Running {
    began: Instant,
    /// Its tokens so far.
    tokens: Usage,
    /// When the supervisor last learned them.
    told_at: Option<Instant>,
}

/// Follows the calls of one model, one at a time. If it is dropped during a call, its supervisor learns what that has
/// used so far.
pub(super) struct Meter<'a> {
    pub(super) provider: &'a str,
    pub(super) model: &'a str,
    pub(super) tariff: Tariff,
    pub(super) redactor: &'a Redactor,
    pub(super) supervisor: Option<&'a dyn Supervisor>,
    pub(super) running: Mutex<Option<Running>>,
}

impl Meter<'_> {
    /// Notes the tokens of the call so far. The first note begins the call.
    pub(super) fn progress(&self, tokens: Usage) {
        let (now, mut running) = (Instant::now(), self.running.lock());
        let running = running.get_or_insert(Running { began: now, tokens, told_at: None });
        running.tokens = tokens;
        // A call has no tokens until its request is ready.
        let is_due =
            tokens != Usage::default() && running.told_at.is_none_or(|at| now >= at + PROGRESS_INTERVAL);
        if let Some(supervisor) = self.supervisor.filter(|_| is_due) {
            running.told_at = Some(now);
            supervisor.progressed(&self.entry(Some(self.interrupted(*running)), None));
        }
    }

    /// When a call that is cut off now began, and what it has used.
    fn interrupted(&self, running: Running) -> (Instant, Charge) {
        (running.began, Charge { is_interrupted: true, ..self.tariff.charge(&running.tokens) })
    }

    /// Ends the call, and returns its entry. That has no charge if the call was not made.
    ///
    /// An error loses its secrets, and gains the tokens so far if the node gave the call up.
    pub(super) fn end(&self, result: Result<Usage, &mut CallError>) -> Call {
        let mut running = self.running.lock().take();
        let (tokens, failure) = match result {
            Ok(tokens) => (tokens, None),
            Err(error) => {
                running = running.filter(|_| error.code != SECRET_STORE_UNAVAILABLE);
                // The vendor bills the prompt, even if nothing of the answer has arrived.
                if error.is_abandoned() && error.usage.is_none() {
                    error.usage = running.map(|running| running.tokens);
                }
                error.message = self.redactor.redact(&error.message);
                let failure = Failure::new(error.class, error.code, error.message.clone());
                (error.usage.unwrap_or_default(), Some(failure))
            }
        };
        let made = running.map(|running| (running.began, self.tariff.charge(&tokens)));
        self.report(made, failure)
    }

    /// Builds the entry of a call, and tells the supervisor if the call was made.
    fn report(&self, made: Option<(Instant, Charge)>, failure: Option<Failure>) -> Call {
        let call = self.entry(made, failure);
        if let Some(supervisor) = self.supervisor.filter(|_| made.is_some()) {
            supervisor.ended(&call);
        }
        call
    }

    fn entry(&self, made: Option<(Instant, Charge)>, failure: Option<Failure>) -> Call {
        let latency_ms = made.map_or(0, |(began, _)| began.elapsed().as_millis());
        Call {
            provider: self.provider.to_owned(),
            model: self.model.to_owned(),
            latency_ms: u64::try_from(latency_ms).unwrap_or(u64::MAX),
            failure,
            charge: made.map(|(_, charge)| charge),
            ..Call::default()
        }
    }
}

impl Drop for Meter<'_> {
    fn drop(&mut self) {
        if let Some(running) = self.running.get_mut().take() {
            self.report(Some(self.interrupted(running)), None);
        }
    }
}

/// Adds a call to a report, with its tokens and cost.
pub(super) fn add(report: &mut Report, call: Call) {
    if let Some(charge) = &call.charge {
        report.usage += charge.usage;
        report.token_details += charge.token_details;
    }
    report.calls.push(call);
}
