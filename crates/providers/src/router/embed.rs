//! Vectors of texts, in batches that the vendor takes, and what they cost.

use std::{collections::VecDeque, ops::Range, time::Duration};

use futures_util::future::join_all;
use machine::{Call, Report};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{
    Link, Router,
    meter::{Meter, add},
    round::{Lane, Round},
};
use crate::{CallError, Caller, Supervisor, answer::Counts, gate::Gate};

/// Maximum number of batches of one caller in flight. Each takes a slot.
const BATCHES_AT_ONCE: usize = 4;
/// How often in a row a caller that has some of its vectors waits for a rate limit.
const PAUSES_MAX: u32 = 3;
/// How long it waits if the vendor does not say.
const PAUSE: Duration = Duration::from_secs(2);
/// How long it waits at most.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// How much one request for vectors may have. A batch that is refused nevertheless is halved.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchLimits {
    /// Maximum number of texts.
    pub texts: usize,
    /// Maximum number of tokens of all texts.
    pub tokens: u64,
}

impl Default for BatchLimits {
    /// The texts that Gemini takes, and the tokens that OpenAI and Azure take. These two take 2,048 texts, but the
    /// response to those can exceed 100 MB.
    fn default() -> Self {
        Self { texts: 100, tokens: 300_000 }
    }
}

impl BatchLimits {
    /// Takes the next batch from the ranges of texts that have no vectors yet. It has at least one text.
    fn cut(self, texts: &[String], pending: &mut VecDeque<Range<usize>>) -> Option<Range<usize>> {
        let range = pending.pop_front().filter(|range| !range.is_empty())?;
        let mut tokens = 0;
        let fitting = texts[range.clone()].iter().take(self.texts).take_while(|text| {
            tokens += crate::estimate::embedded(text.len()).tokens_in;
            tokens <= self.tokens
        });
        let end = range.start + fitting.count().max(1);
        if end < range.end {
            pending.push_front(end..range.end);
        }
        Some(range.start..end)
    }
}

/// A call for vectors that was billed.
#[derive(Debug, Clone, Copy)]
pub struct FinishedEmbedding<'a> {
    /// The provider and the model.
    pub link: &'a Link,
    /// Its tokens and cost.
    pub usage: machine::Usage,
}

impl Router {
    /// What the vectors of texts with this size may use at most, roughly.
    #[must_use]
    pub fn estimate_embedding(&self, link: &Link, bytes: usize) -> machine::Usage {
        self.tariff(link).charge(&crate::estimate::embedded(bytes)).usage
    }

    /// Turns texts into vectors, one for each, and reports the calls that were made, even if they have failed. The
    /// smaller the angle between two vectors, the more similar are their texts.
    pub async fn embed(
        &self,
        link: &Link,
        caller: Caller<'_>,
        texts: &[String],
        deadline: Option<Instant>,
    ) -> (Result<Vec<Vec<f32>>, CallError>, Report) {
        let Some(gate) = self.providers.get(&link.provider) else {
            let message = format!("provider {} is not configured", link.provider);
            return (Err(CallError::permanent("no_provider", message)), Report::default());
        };
        if caller.needs_price
            && let Err(error) = self.check_price(link)
        {
            return (Err(error), Report::default());
        }
        let job = Job { router: self, gate, link, caller, texts, deadline, report: Mutex::default() };
        let result = job.run().await;
        let mut report = job.report.into_inner();
        if result.is_ok() {
            (report.provider, report.model) = (link.provider.clone(), link.model.clone());
            report.simulated = gate.provider.is_simulated();
        }
        (result, report)
    }
}

/// The calls for the vectors of some texts.
struct Job<'a> {
    router: &'a Router,
    gate: &'a Gate,
    link: &'a Link,
    caller: Caller<'a>,
    texts: &'a [String],
    deadline: Option<Instant>,
    report: Mutex<Report>,
}

impl Job<'_> {
    /// Sends the texts in rounds of batches. Every call of a round ends before the job does, so all are in the report.
    async fn run(&self) -> Result<Vec<Vec<f32>>, CallError> {
        let mut limits = self.gate.provider.batch_limits(&self.link.model);
        let mut vectors = vec![Vec::new(); self.texts.len()];
        let mut pending = VecDeque::new();
        pending.push_back(0..self.texts.len());
        // Batches go alone until one is accepted. Only work that is paid for is worth a pause.
        let (mut width, mut pauses_left) = (1, 0_u32);
        while !pending.is_empty() {
            let batches: Vec<_> = (0..width).map_while(|_| limits.cut(self.texts, &mut pending)).collect();
            let round = self.caller.supervisor.filter(|_| batches.len() > 1).map(Round::new);
            let mut calls = Vec::with_capacity(batches.len());
            for (number, batch) in batches.iter().enumerate() {
                let lane = round.as_ref().map(|round| round.lane(number));
                calls.push(self.send(&self.texts[batch.clone()], lane));
            }
            let results = join_all(calls).await;
            let mut rate_limit = None;
            width = BATCHES_AT_ONCE;
            for (batch, result) in batches.into_iter().zip(results) {
                match result {
                    Ok(received) => {
                        vectors[batch].iter_mut().zip(received).for_each(|(place, vector)| *place = vector);
                        pauses_left = PAUSES_MAX;
                        continue;
                    }
                    Err(error) if batch.len() > 1 && error.may_be_too_large() => {
                        limits.texts = limits.texts.min(batch.len().div_ceil(2));
                    }
                    Err(error) if error.is_rate_limit() => rate_limit = Some(error),
                    Err(error) => return Err(error),
                }
                width = 1;
                pending.push_front(batch);
            }
            if let Some(error) = rate_limit {
                let pause = error.retry_after.unwrap_or(PAUSE);
                let is_late =
                    pause > PAUSE_MAX || self.deadline.is_some_and(|at| Instant::now() + pause >= at);
                if pauses_left == 0 || is_late {
                    return Err(error);
                }
                pauses_left -= 1;
                tokio::time::sleep(pause).await;
            }
        }
        Ok(vectors)
    }

    /// Sends one batch when it is the caller's turn.
    async fn send(&self, batch: &[String], lane: Option<Lane<'_>>) -> Result<Vec<Vec<f32>>, CallError> {
        let supervisor = lane.as_ref().map(|lane| lane as &dyn Supervisor).or(self.caller.supervisor);
        let meter = self.router.meter(self.link, Caller { supervisor, ..self.caller });
        let calls = async {
            let (mut result, call) = embed(self.gate, &meter, batch).await;
            self.add(call);
            // Servers answer a text that is too long with 500, too. Only if a trivial one fails as well does that count
            // against them, or a tenant's record could open the circuit.
            if let Some(error) = result.as_mut().err().filter(|error| error.unhealthy) {
                let (probed, call) = embed(self.gate, &meter, &["text".to_owned()]).await;
                self.add(call);
                error.unhealthy = probed.is_err();
            }
            result
        };
        let result = self.gate.embed(self.caller, self.deadline, self.texts.len() == 1, calls).await;
        if result.is_err() {
            // The deadline may have cut a call off.
            self.add(meter.end(Err(&mut CallError::timeout())));
        }
        result
    }

    /// Adds a call to the report, if it was made.
    fn add(&self, call: Call) {
        let Some(usage) = call.charge.map(|charge| charge.usage) else { return };
        if let Some(observer) = self.router.options.observer.as_ref().filter(|_| usage.tokens_in > 0) {
            observer.embedded(&FinishedEmbedding { link: self.link, usage });
        }
        add(&mut self.report.lock(), call);
    }
}

/// Makes one call for vectors.
pub(super) async fn embed(
    gate: &Gate,
    meter: &Meter<'_>,
    texts: &[String],
) -> (Result<Vec<Vec<f32>>, CallError>, Call) {
    meter.progress(Counts::default().usage(texts.iter().map(String::len).sum(), 0));
    let mut result = gate.provider.embed(meter.model, texts).await;
    let call = meter.end(result.as_mut().map(|embeddings| embeddings.usage));
    (result.map(|embeddings| embeddings.vectors), call)
}
