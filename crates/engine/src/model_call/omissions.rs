//! Leaves out what a vendor refuses of a conversation's history.
//!
//! Vendors check the whole request each time, so one such part would fail every later message. What is left out is
//! stored with the turn and with the exchange. So any node sends the same request, and none searches again.
//!
//! - **Invariant:** the new message, the agent's own `messages` and the texts of its tools are never left out.

use std::{collections::BTreeSet, fmt, time::Duration};

use machine::{FailureClass, Report};
use providers::{Answer, Caller, Content, Delta, Request, Reuse, Router, blames_content};
use serde_json::{Value, json};

use super::{result_files, search::Search};

pub(super) const CONTEXT_EXCEEDED: &str = "context_exceeded";
/// Maximum number of parts that the report names.
const NAMED_MAX: usize = 20;

/// Where a conversation is in a request: its last messages are the summary, and two for each exchange.
#[derive(Clone, Copy)]
pub(super) struct History {
    /// The number of the first exchange.
    pub(super) first: u64,
    pub(super) exchanges: usize,
    /// The hash of the summary, if the request has one.
    pub(super) summary: Option<u128>,
}

impl History {
    /// The number of each exchange and the index of its first message, newest first.
    fn places(self, request: &Request) -> Vec<(u64, usize)> {
        let start = request.messages.len() - 2 * self.exchanges;
        (0..self.exchanges).rev().map(|index| (self.first + index as u64, start + 2 * index)).collect()
    }
}

/// A part of a request that may be left out. The index of a file begins at 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Summary(u128),
    Exchange(u64),
    File { exchange: u64, index: usize },
}

impl Part {
    /// Its stored name.
    fn key(self) -> String {
        match self {
            Self::Summary(hash) => format!("summary/{hash:x}"),
            Self::Exchange(number) => format!("exchange/{number}"),
            Self::File { exchange, index } => format!("file/{exchange}/{index}"),
        }
    }

    fn is_file(self) -> bool {
        matches!(self, Self::File { .. })
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Summary(_) => f.write_str("the summary"),
            Self::Exchange(number) => write!(f, "exchange {number}"),
            Self::File { exchange, index } => write!(f, "file {} of exchange {exchange}", index + 1),
        }
    }
}

/// What is left out for the models of one role.
#[derive(Default)]
pub(super) struct Omissions {
    /// Other models get the whole request again.
    models: String,
    /// The keys of the parts that the agent's last turn has left out.
    of_turn: BTreeSet<String>,
    /// The same for the exchanges of its conversation.
    of_exchanges: BTreeSet<String>,
    /// The parts that the last request lacked, and that later ones are to lack.
    parts: BTreeSet<Part>,
}

impl Omissions {
    /// `of_turn` is what [`Omissions::for_turn`] has returned in the agent's last turn, or null.
    pub(super) fn new(router: &Router, role: &str, of_turn: &Value) -> Self {
        let (role, _) = router.capacity(role);
        let links = router.roles().get(role).into_iter().flatten();
        let models: Vec<String> = links.map(|link| format!("{}/{}", link.provider, link.model)).collect();
        let models = if models.is_empty() { role.to_owned() } else { models.join(" ") };
        Self { of_turn: keys(of_turn, &models), models, ..Self::default() }
    }

    /// Adds what [`Omissions::for_exchange`] has returned for an earlier message.
    pub(super) fn recall(&mut self, stored: &Value) {
        self.of_exchanges.extend(keys(stored, &self.models));
    }

    /// What the agent's next turn has to know.
    pub(super) fn for_turn(&self) -> Option<Value> {
        self.stored(|_| true)
    }

    /// What the conversation's next message has to know, and no exchange says yet.
    pub(super) fn for_exchange(&self) -> Option<Value> {
        self.stored(|part| !self.of_exchanges.contains(&part.key()))
    }

    fn stored(&self, is_wanted: impl Fn(Part) -> bool) -> Option<Value> {
        let keys: Vec<String> =
            self.parts.iter().copied().filter(|part| is_wanted(*part)).map(Part::key).collect();
        (!keys.is_empty()).then(|| json!({"models": self.models, "parts": keys}))
    }

    /// Asks the models of a role. If they refuse, searches for the most of the request that they accept.
    pub(super) async fn ask(
        &mut self,
        router: &Router,
        (role, request, history): (&str, &Request, History),
        caller: Caller<'_>,
        reuse: Option<&Reuse>,
    ) -> Answer {
        let mut parts = parts(request, history);
        if !self.of_turn.is_empty() || !self.of_exchanges.is_empty() {
            let is_known = |key: String| self.of_turn.contains(&key) || self.of_exchanges.contains(&key);
            self.parts.extend(parts.iter().filter(|part| is_known(part.key())));
        }
        let mut answer =
            result_files::ask(router, (role, without(request, history, &self.parts)), caller, reuse).await;
        describe(&self.parts, &mut answer.report);
        parts.retain(|part| !self.parts.contains(part));
        // A conversation has its own way to get shorter.
        let is_too_long = answer.result.as_ref().is_err_and(|failure| failure.code == CONTEXT_EXCEEDED);
        if parts.is_empty() || is_too_long || !is_refused(&answer) {
            return answer;
        }
        Box::pin(self.search(router, (role, request, history), caller, (parts, answer))).await
    }

    /// The answer to the trial with the most parts, or else the last failure. Its report has all calls.
    async fn search(
        &mut self,
        router: &Router,
        (role, request, history): (&str, &Request, History),
        mut caller: Caller<'_>,
        (parts, mut best): (Vec<Part>, Answer),
    ) -> Answer {
        // Clients are shown only the answer that is used.
        let on_delta = caller.on_delta.take();
        caller.timeout = time_left(caller.timeout, &best.report);
        let (files, texts): (Vec<Part>, Vec<Part>) = parts.iter().copied().partition(|part| part.is_file());
        let mut search = Search::new(texts, files, self.parts.iter().any(|part| part.is_file()));
        let mut found = None;
        for number in 1_u32.. {
            let mut left_out: BTreeSet<Part> = self.parts.iter().chain(&parts).copied().collect();
            for part in search.trial() {
                left_out.remove(&part);
            }
            let mut trial = without(request, history, &left_out);
            // A vendor may refuse a key that it has seen with another body, or repeat its refusal.
            trial.idempotency_key = format!("{}/o{number}", request.idempotency_key);
            let mut answer = result_files::ask(router, (role, trial), caller, None).await;
            describe(&left_out, &mut answer.report);
            caller.timeout = time_left(caller.timeout, &answer.report);
            let (is_accepted, is_refused) = (answer.result.is_ok(), is_refused(&answer));
            if is_accepted || best.result.is_err() {
                std::mem::swap(&mut best, &mut answer);
            }
            if let Some(call) = answer.report.calls.last_mut().filter(|_| answer.result.is_ok()) {
                call.adjustments
                    .push("its answer is not used, as a call with less left out has one".to_owned());
            }
            // Readers take the last call for the one that has answered.
            let place = if is_accepted || best.result.is_err() {
                0
            } else {
                best.report.calls.len().saturating_sub(1)
            };
            add_report(&mut best.report, place, answer.report);
            best.asked |= answer.asked;
            if is_accepted {
                found = Some(left_out);
            } else if !is_refused {
                // An outage says nothing about the remaining parts, so the next request has them again.
                found = None;
                break;
            }
            if !search.advance(is_accepted) {
                break;
            }
        }
        self.parts.extend(found.into_iter().flatten());
        if let (Some(on_delta), Ok(completion)) = (on_delta, &best.result) {
            on_delta(Delta::Restart);
            on_delta(Delta::Text(completion.tool_calls.as_ref().map_or(&completion.text, |turn| &turn.text)));
        }
        best
    }
}

/// The keys in stored omissions, unless those were for other models.
fn keys(stored: &Value, models: &str) -> BTreeSet<String> {
    let keys = stored["parts"].as_array().filter(|_| stored["models"] == models);
    keys.into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
}

/// Whether a model of the chain has blamed the request's content, and none may answer it later.
pub(super) fn is_refused(answer: &Answer) -> bool {
    let Err(failure) = &answer.result else { return false };
    let failures = answer.report.calls.iter().filter_map(|call| call.failure.as_ref());
    let (refusals, others): (Vec<_>, Vec<_>) = failures.partition(|failure| blames_content(&failure.code));
    // Local servers refuse a picture with status 500, which counts as transient.
    !refusals.is_empty() && (failure.class == FailureClass::Permanent || others.is_empty())
}

/// All that may be left out of a request, newest first.
fn parts(request: &Request, history: History) -> Vec<Part> {
    let mut parts = Vec::new();
    for (exchange, place) in history.places(request) {
        // The prompt is the last part. The texts before it are those of files.
        let content = &request.messages[place].content;
        let files = content.len() - usize::from(matches!(content.last(), Some(Content::Text(_))));
        parts.push(Part::Exchange(exchange));
        parts.extend((0..files).map(|index| Part::File { exchange, index }));
    }
    parts.extend(history.summary.map(Part::Summary));
    parts
}

/// The request without these parts. The model is told of a file that it lacks, so that it does not make one up.
fn without(request: &Request, history: History, parts: &BTreeSet<Part>) -> Request {
    let (mut request, places) = (request.clone(), history.places(request));
    let start = request.messages.len() - 2 * history.exchanges;
    for (exchange, place) in places {
        for (index, content) in request.messages[place].content.iter_mut().enumerate() {
            if parts.contains(&Part::File { exchange, index }) {
                *content = Content::Text("[A file is left out here: it cannot be shown to you.]".to_owned());
            }
        }
        if parts.contains(&Part::Exchange(exchange)) {
            request.messages.drain(place..place + 2);
        }
    }
    if history.summary.is_some_and(|hash| parts.contains(&Part::Summary(hash))) {
        request.messages.remove(start - 1);
    }
    request
}

/// Says in each call of a report what its request lacked.
fn describe(parts: &BTreeSet<Part>, report: &mut Report) {
    if parts.is_empty() {
        return;
    }
    let mut names: Vec<String> = parts.iter().take(NAMED_MAX).map(Part::to_string).collect();
    if parts.len() > NAMED_MAX {
        names.push(format!("and {} more", parts.len() - NAMED_MAX));
    }
    let sentence = format!("left out after a refusal: {}", names.join(", "));
    report.calls.iter_mut().for_each(|call| call.adjustments.push(sentence.clone()));
}

/// What is left of a time limit after the calls of a report.
pub(super) fn time_left(timeout: Option<Duration>, report: &Report) -> Option<Duration> {
    let took = Duration::from_millis(report.calls.iter().map(|call| call.latency_ms).sum());
    timeout.map(|left| left.saturating_sub(took))
}

/// Inserts the calls of another report at this place, and adds what they have used.
pub(super) fn add_report(report: &mut Report, place: usize, other: Report) {
    drop(report.calls.splice(place..place, other.calls));
    report.usage += other.usage;
    report.token_details += other.token_details;
}
