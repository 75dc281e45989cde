//! What `eval` prints.

use std::collections::BTreeMap;

use api::{
    Text,
    display::{dollars, duration},
    sessions::{Failure, Finding, Score, Session},
};
use ids::SessionId;
use machine::SessionStatus;
use serde::Serialize;
use serde_json::Value;

use crate::{
    Remote,
    commands::scores::{self, Mean},
    output::{Format, json as print_json, line, table, text},
};

/// How much of an answer a table has without `--wide`, in characters.
const ANSWER_CHARS: usize = 120;

/// An evaluation.
#[derive(Serialize)]
pub(super) struct Report {
    evaluation: String,
    sessions: Vec<Comparison>,
    originals: Totals,
    trials: Totals,
}

/// A session and its trial.
#[derive(Serialize)]
pub(super) struct Comparison {
    input: Value,
    /// Whether they have ended alike, with equal outputs.
    same: bool,
    original: Side,
    pub(super) trial: Side,
    findings: Vec<Finding>,
}

/// One of the two.
#[derive(Serialize)]
pub(super) struct Side {
    id: Text<SessionId>,
    pub(super) status: Text<SessionStatus>,
    output: Value,
    /// Where to get an output that is too large to be here.
    #[serde(skip_serializing_if = "Option::is_none")]
    output_url: Option<String>,
    error: Option<Failure>,
    scores: BTreeMap<String, Score>,
    tokens: u64,
    cost_microusd: u64,
    /// Without waits for people.
    working_ms: Option<f64>,
}

/// The sums of all originals, or of all trials.
#[derive(Serialize)]
struct Totals {
    completed: usize,
    scores: BTreeMap<String, Mean>,
    tokens: u64,
    cost_microusd: u64,
    working_ms: f64,
}

impl Comparison {
    pub(super) fn new(original: Session, mut trial: Session) -> Self {
        let input = std::mem::take(&mut trial.input);
        let findings = trial.summary.trial.take().map(|trial| trial.findings).unwrap_or_default();
        let (original, trial) = (Side::new(original), Side::new(trial));
        let code = |side: &Side| side.error.as_ref().map(|error| error.code.clone());
        let same = original.status.0 == trial.status.0
            && code(&original) == code(&trial)
            && (&original.output, &original.output_url) == (&trial.output, &trial.output_url);
        Self { input, same, original, trial, findings }
    }
}

impl Side {
    fn new(Session { summary, output, output_url, .. }: Session) -> Self {
        let elapsed = summary.ended_at.map(|at| at.since(summary.created_at.0).as_secs_f64() * 1e3);
        Self {
            id: summary.id,
            status: summary.status,
            output,
            output_url,
            error: summary.error,
            scores: summary.scores,
            tokens: summary.usage.tokens_in.saturating_add(summary.usage.tokens_out),
            cost_microusd: summary.usage.cost_microusd,
            working_ms: summary.working_ms.or(elapsed),
        }
    }

    /// As JSON, so that no answer passes for an error or a time.
    fn answer(&self, chars_max: usize) -> String {
        let answer = match (&self.error, &self.output_url) {
            (Some(error), _) => format!("{}: {}", error.code, error.message),
            (None, Some(url)) => format!("too large: see {url}"),
            (None, None) => self.output.to_string(),
        };
        match answer.char_indices().nth(chars_max) {
            Some((end, _)) => text(&format!("{}…", &answer[..end])),
            None => text(&answer),
        }
    }

    fn row(&self, run: &str, chars_max: usize) -> [String; 7] {
        [
            run.to_owned(),
            text(&self.id),
            text(&self.status),
            dollars(self.cost_microusd),
            text(&self.working_ms.map(duration)),
            scores::cell(self.scores.iter().map(|(name, score)| (name, score.value))),
            self.answer(chars_max),
        ]
    }
}

impl Totals {
    fn new(sides: &[&Side]) -> Self {
        Self {
            completed: sides.iter().filter(|side| side.status.0 == SessionStatus::Completed).count(),
            scores: scores::means(sides.iter().map(|side| &side.scores)),
            tokens: sides.iter().map(|side| side.tokens).fold(0, u64::saturating_add),
            cost_microusd: sides.iter().map(|side| side.cost_microusd).fold(0, u64::saturating_add),
            working_ms: sides.iter().filter_map(|side| side.working_ms).sum(),
        }
    }

    fn row(&self, run: &str, count: usize) -> [String; 6] {
        [
            run.to_owned(),
            format!("{} of {count}", self.completed),
            text(&self.tokens),
            dollars(self.cost_microusd),
            duration(self.working_ms),
            scores::cell(self.scores.iter().map(|(name, mean)| (name, mean.mean))),
        ]
    }
}

impl Report {
    pub(super) fn new(evaluation: String, sessions: Vec<Comparison>) -> Self {
        let originals = Totals::new(&sessions.iter().map(|one| &one.original).collect::<Vec<_>>());
        let trials = Totals::new(&sessions.iter().map(|one| &one.trial).collect::<Vec<_>>());
        Self { evaluation, sessions, originals, trials }
    }

    pub(super) fn print(&self, remote: &Remote) {
        if remote.output == Format::Json {
            return print_json(self);
        }
        let chars_max = if remote.wide { usize::MAX } else { ANSWER_CHARS };
        let rows = self
            .sessions
            .iter()
            .flat_map(|one| [one.original.row("original", chars_max), one.trial.row("trial", chars_max)]);
        table(&["run", "session", "status", "cost", "time", "scores", "answer"], rows);
        let findings = self.sessions.iter().flat_map(|one| {
            let row = |Finding { kind, name, input }: &Finding| {
                [text(&one.trial.id), meaning(kind).to_owned(), text(name), text(input)]
            };
            one.findings.iter().map(row).collect::<Vec<_>>()
        });
        let findings: Vec<_> = findings.collect();
        if !findings.is_empty() {
            line("");
            table(&["trial", "finding", "call", "input"], findings);
        }
        line("");
        let count = self.sessions.len();
        let totals = [self.originals.row("originals", count), self.trials.row("trials", count)];
        table(&["total", "completed", "tokens", "cost", "time", "mean scores"], totals);
        let answered = self.sessions.iter().filter(|one| one.trial.status.0 == SessionStatus::Completed);
        let (changed, answers) = (answered.filter(|one| !one.same).count(), self.trials.completed);
        let failed =
            (answers < count).then(|| format!(", and {} trials have not completed", count - answers));
        let (name, failed) = (text(&self.evaluation), failed.unwrap_or_default());
        line(format!("\nevaluation {name}: {changed} of {answers} answers have changed{failed}"));
    }
}

fn meaning(kind: &str) -> &'static str {
    match kind {
        machine::Finding::MISSING => "not recorded, so not made",
        machine::Finding::DIFFERS => "got the result of another request",
        machine::Finding::UNCHECKED => "got the result of its name, whatever it was given",
        machine::Finding::ASSUMED => "not decided, so taken as approved",
        machine::Finding::READ => "read memory as it is now",
        _ => "unknown",
    }
}
