//! `eval`: starts a trial of each of some past sessions, and compares them. The nodes see to it that a trial changes
//! nothing outside.

mod report;
mod scorer;

use std::{
    cell::Cell,
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::{Context as _, bail, ensure};
use api::sessions::{
    Budget, GET, ListQuery, Raise, RecordedTools, START_TRIAL, Session, SessionQuery, Summary, TrialRequest,
};
use clap::Args;
use futures_util::{StreamExt as _, stream};
use machine::{SessionStatus, TRIAL_LABEL};

use self::report::{Comparison, Report};
use super::{
    budget::{self, Amount},
    merged::warn_of_missing,
    search::{search, time},
    workflow_files::compile_file,
};
use crate::{
    Remote,
    client::{Client, random_key},
    output::{note, text, warn},
};

/// The exit code if a trial has not completed.
const NOT_COMPLETED: u8 = 3;
/// Number of sessions that are tried, and that are shown, unless `--limit` says otherwise.
const TRIED_DEFAULT: usize = 20;
const SHOWN_DEFAULT: usize = 10_000;

#[derive(Debug, Args)]
pub(crate) struct EvalArgs {
    /// Session ids. Without any, and without --label and --of: those of the workflow or queue that is tried.
    #[arg(conflicts_with_all = ["label", "of", "since", "status", "limit"])]
    ids: Vec<String>,
    /// Only sessions with this label: key=value.
    #[arg(long)]
    label: Option<String>,
    /// Only sessions of this workflow or queue.
    #[arg(long, value_name = "NAME")]
    of: Option<String>,
    /// Only sessions started at or after this time: an age such as 2h, a date in UTC, or a time in RFC 3339.
    #[arg(long, value_name = "TIME", value_parser = time)]
    since: Option<String>,
    /// Only sessions with this status; by default completed.
    #[arg(long, value_parser = ["completed", "failed", "canceled"])]
    status: Option<String>,
    /// Number of sessions, beginning with the newest; by default 20.
    #[arg(long)]
    limit: Option<usize>,
    #[command(flatten)]
    change: Change,
    /// A program that scores both answers. It reads `{"input", "output", "original_output"}`, and prints an object of
    /// numbers. They are stored; an original keeps the scores that it has.
    #[arg(long, value_name = "PROGRAM")]
    scorer: Option<PathBuf>,
    /// Number of trials that run at once.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..))]
    parallel: u16,
    /// Start nothing, and show the evaluation of this name again, with the scores that it has by now.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["ids", "label", "of", "since", "status"])]
    #[arg(conflicts_with_all = ["workflow", "queues", "tools", "live", "budget", "name"])]
    show: Option<String>,
    #[command(flatten)]
    remote: Remote,
}

// What the trials run. A doc comment would become the description of the command.
#[derive(Debug, Args)]
struct Change {
    /// The changed workflow: a file, or the name of an applied one. By default, each session's own.
    #[arg(long, value_name = "FILE")]
    workflow: Option<String>,
    /// Run the file with the changes of this profile.
    #[arg(long, requires = "workflow")]
    profile: Option<String>,
    /// Run the handlers of this queue, which for a session of a single task may be another than its own. Their code
    /// outside of parts runs too, so their workers need the option `trials`. Can be repeated.
    #[arg(long = "queue", value_name = "QUEUE")]
    queues: Vec<String>,
    /// The version of their workers; by default the newest.
    #[arg(long, value_name = "VERSION", requires = "queues")]
    worker_version: Option<String>,
    /// `recorded` gives a tool the result of a call with the same arguments, and `by-name` otherwise that of the same
    /// tool. A call that gets none is reported, and not made.
    #[arg(long, value_parser = ["recorded", "by-name"], default_value = "recorded")]
    tools: String,
    /// Run the tool, step or part of this name for real, such as a search. Can be repeated.
    #[arg(long, value_name = "NAME")]
    live: Vec<String>,
    /// Limit of each trial: steps, iterations, tokens, cost_usd or duration, which is 1h by default. Can be repeated.
    #[arg(long, value_name = "LIMIT=AMOUNT", value_parser = budget::amount)]
    budget: Vec<Amount>,
    /// Name of the evaluation, for --show; by default a random one.
    #[arg(long)]
    name: Option<String>,
}

impl Change {
    /// The request for each trial, and the name of the workflow or queue whose sessions it probably fits.
    fn into_request(self) -> anyhow::Result<(TrialRequest, Option<String>)> {
        let Raise { steps, iterations, tokens, cost_microusd, duration_ms } = budget::raise(&self.budget)?;
        let mut fitting = self.queues.first().cloned();
        let mut request = TrialRequest {
            queues: self.queues,
            version: self.worker_version,
            tools: if self.tools == "by-name" { RecordedTools::ByName } else { RecordedTools::Recorded },
            live: self.live,
            evaluation: Some(self.name.unwrap_or_else(|| format!("eval-{:08x}", rand::random::<u32>()))),
            budget: Some(Budget {
                steps,
                iterations,
                tokens,
                cost_microusd,
                duration_ms,
                ..Budget::default()
            }),
            ..TrialRequest::default()
        };
        match self.workflow {
            Some(file) if file.contains(['.', '/']) || Path::new(&file).is_file() => {
                let (source, name) = compile_file(Path::new(&file), self.profile.as_deref())?;
                (request.workflow_source, fitting) = (Some(source), Some(name));
            }
            Some(name) => {
                ensure!(
                    self.profile.is_none(),
                    "--profile needs a file, and there is none of the name {name:?}"
                );
                (request.workflow, fitting) = (Some(name.clone()), Some(name));
            }
            None => {}
        }
        Ok((request, fitting))
    }
}

pub(crate) async fn eval(args: EvalArgs) -> anyhow::Result<ExitCode> {
    let EvalArgs { ids, label, of, since, status, limit, change, scorer, parallel, show, remote } = args;
    if let Some(program) = scorer.as_ref().filter(|program| program.components().count() > 1) {
        ensure!(program.is_file(), "--scorer: there is no file {}", program.display());
    }
    let client = remote.client()?;
    let (request, fitting) = change.into_request()?;
    let name = show.clone().or_else(|| request.evaluation.clone()).unwrap_or_default();
    let pairs: Vec<(String, Option<String>)> = if show.is_some() {
        let label = Some(format!("{TRIAL_LABEL}={name}"));
        let query = ListQuery { label, limit: limit.unwrap_or(SHOWN_DEFAULT), ..ListQuery::default() };
        let trials = find(&client, &query).await?.into_iter().filter(|session| session.parent.is_none());
        trials
            .filter_map(|trial| Some((trial.trial?.original.to_string(), Some(trial.id.to_string()))))
            .collect()
    } else if ids.is_empty() {
        let workflow = of.or_else(|| fitting.filter(|_| label.is_none()));
        ensure!(workflow.is_some() || label.is_some(), "name the sessions, with ids, --label or --of");
        let (status, limit) =
            (status.or_else(|| Some("completed".to_owned())), limit.unwrap_or(TRIED_DEFAULT));
        let query = ListQuery { workflow, label, since, status, limit, ..ListQuery::default() };
        find(&client, &query).await?.iter().map(|session| (session.id.to_string(), None)).collect()
    } else {
        ids.into_iter().map(|id| (id, None)).collect()
    };
    ensure!(
        !pairs.is_empty() || show.is_none(),
        "there is no evaluation {name:?}, or its trials are removed"
    );
    ensure!(!pairs.is_empty(), "no session matches: `orchestra sessions list --trials` shows all");
    if show.is_none() {
        note(&format!("evaluation {}: trying {} sessions", text(&name), pairs.len()));
        warn_of_unserved(&client, &request.queues).await;
    }
    let evaluation = Evaluation {
        client: &client,
        request: &request,
        scorer: scorer.as_deref(),
        lacks_scores: Cell::new(false),
    };
    let compared = pairs.iter().map(|(original, trial)| evaluation.compare(original, trial.as_deref()));
    let compared: Vec<_> = stream::iter(compared).buffered(parallel.into()).collect().await;
    let (mut comparisons, mut refused) = (Vec::new(), Vec::new());
    for ((original, _), result) in pairs.iter().zip(compared) {
        match result {
            Ok(comparison) => comparisons.push(comparison),
            Err(error) => refused.push(error.context(original.clone())),
        }
    }
    // A mistake in the command refuses all of them alike.
    if comparisons.is_empty() {
        bail!(refused.swap_remove(0));
    }
    let has_completed = comparisons.iter().all(|one| one.trial.status.0 == SessionStatus::Completed);
    Report::new(name, comparisons).print(&remote);
    refused.iter().for_each(|error| warn(&format!("{error:#}")));
    Ok(match (refused.is_empty() && !evaluation.lacks_scores.get(), has_completed) {
        (false, _) => ExitCode::FAILURE,
        (true, false) => ExitCode::from(NOT_COMPLETED),
        (true, true) => ExitCode::SUCCESS,
    })
}

async fn find(client: &Client, query: &ListQuery) -> anyhow::Result<Vec<Summary>> {
    let page = search(client, query).await?.body;
    warn_of_missing(&page.missing_regions, "sessions");
    Ok(page.sessions)
}

/// The trials of such a queue wait in silence. A token that may not list queues gets no warning.
async fn warn_of_unserved(client: &Client, queues: &[String]) {
    let Ok(list) = client.call(&api::queues::LIST).send().await else { return };
    let is_served =
        |name: &String| list.body.queues.iter().any(|queue| queue.queue == *name && queue.workers > 0);
    for queue in queues.iter().filter(|queue| !is_served(queue)) {
        warn(&format!("no worker serves the queue {}: its trials wait until one does", text(queue)));
    }
}

struct Evaluation<'a> {
    client: &'a Client,
    request: &'a TrialRequest,
    scorer: Option<&'a Path>,
    /// Whether the scorer has failed for any session.
    lacks_scores: Cell<bool>,
}

impl Evaluation<'_> {
    /// Compares a session with a trial. If none is given, starts one and waits for its end.
    async fn compare(&self, original: &str, trial: Option<&str>) -> anyhow::Result<Comparison> {
        let trial = match trial {
            Some(trial) => trial.to_owned(),
            None => {
                let start = self.client.call(&START_TRIAL).path(original).body(self.request);
                let id = start.idempotency_key(&random_key()).send_when_allowed().await?.body.id.to_string();
                self.client.follow(&id, 0, |_, _| {}).await.with_context(|| format!("its trial {id}"))?;
                id
            }
        };
        if let Some(program) = self.scorer {
            let sessions = [self.get(original).await?, self.get(&trial).await?];
            // The trial has been paid for, and is still worth showing.
            if let Err(error) = scorer::score(self.client, program, &sessions).await {
                warn(&format!("{original}: {error:#}"));
                self.lacks_scores.set(true);
            }
        }
        Ok(Comparison::new(self.get(original).await?, self.get(&trial).await?))
    }

    async fn get(&self, id: &str) -> anyhow::Result<Session> {
        let query = SessionQuery { consistency: None, links: self.scorer.is_none() };
        Ok(self.client.call(&GET).path(id).query(&query).send_when_allowed().await?.body)
    }
}
