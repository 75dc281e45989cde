//! `sessions`.

use std::process::ExitCode;

use api::{
    approvals::{APPROVE, ApproveRequest},
    events::EventsQuery,
    history::{FORK, ForkRequest},
    sessions::{
        self, CancelRequest, ListQuery, ResumeRequest, Session, SessionQuery, SignalRequest, Step, Summary,
    },
};
use clap::Subcommand;
use serde_json::Value;

use super::{
    budget::{self, Amount},
    inbox::whole_value,
    retry::{RetryArgs, retry},
    save::{SaveArgs, save},
    scores::{self, ScoreArgs},
    search::{FilterArgs, search},
    selection::Selection,
    updates::{self, UpdateArgs},
};
use crate::{
    Remote,
    client::{Reply, Streamed, random_key},
    output::{Format, bounded, json as print_json, json_block, line, message, pretty, table, text},
    values::{self, Attachment},
};

/// Statuses of sessions that have ended.
const ENDED: [&str; 3] = ["completed", "failed", "canceled"];

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List sessions, newest first.
    List {
        #[command(flatten)]
        filter: Box<FilterArgs>,
        /// Maximum number of sessions.
        #[arg(long, default_value_t = 50)]
        limit: usize,
        /// Only sessions that were started or changed here after another cluster had taken over without these changes.
        #[arg(long)]
        orphaned: bool,
        /// Show what workers report about running sessions.
        #[arg(long)]
        progress: bool,
        #[command(flatten)]
        remote: Remote,
    },
    /// Count sessions by workflow and version, with their durations and their cost. Reads the ledger, as `sla cost`
    /// does. With --limit or a filter other than --workflow, or before feature level 5, it reads the sessions that are
    /// kept, and counts each by its present status.
    Stats {
        #[command(flatten)]
        filter: Box<FilterArgs>,
        /// Count at most this many, beginning with the newest; 10000 by default if a filter needs the sessions.
        #[arg(long)]
        limit: Option<usize>,
        /// Show the mean of each score. This reads the sessions too.
        #[arg(long)]
        scores: bool,
        #[command(flatten)]
        remote: Remote,
    },
    /// Show a session with its steps and output.
    Get {
        /// Session id.
        id: String,
        /// Accept a copy that may be out of date, such as that of a standby. Works while the owner is lost.
        #[arg(long)]
        stale: bool,
        #[command(flatten)]
        remote: Remote,
    },
    /// Write the output of a session to a file: a file object byte for byte, a string as it is, anything else as JSON.
    Save(SaveArgs),
    /// Explain what a session is waiting for.
    Describe {
        /// Session id.
        id: String,
        #[command(flatten)]
        remote: Remote,
    },
    /// Show where the time and the money of a session and its children went, and flag a step with more than half.
    Profile {
        /// Session id.
        id: String,
        #[command(flatten)]
        remote: Remote,
    },
    /// Show a session's events.
    Events {
        /// Session id.
        id: String,
        /// Keep printing new events until the session ends.
        #[arg(long)]
        follow: bool,
        /// Sequence number of the first event to show.
        #[arg(long, default_value_t = 0)]
        from: u64,
        #[command(flatten)]
        remote: Remote,
    },
    /// Show what a session's models were asked, and what they answered.
    Calls {
        /// Session id.
        id: String,
        /// Sequence number of the first event to look at.
        #[arg(long, default_value_t = 0)]
        from: u64,
        /// Show long texts and files whole.
        #[arg(long)]
        full: bool,
        #[command(flatten)]
        remote: Remote,
    },
    /// Print what a session's agents and workers write, until it ends. With `--output json`, one item per line.
    Stream {
        /// Session id.
        id: String,
        /// Resume after the item with this id, instead of beginning with the first step.
        #[arg(long, value_name = "ID")]
        after: Option<String>,
        #[command(flatten)]
        remote: Remote,
    },
    /// Send a signal to a session.
    Signal {
        /// Session id.
        id: String,
        /// Name of the signal.
        name: String,
        /// Payload of the signal: JSON, @PATH for a file that has it, or `-` for standard input.
        #[arg(default_value = "null")]
        payload: String,
        /// Add a file, such as a PDF or a picture, to the payload as the field NAME. May be repeated.
        #[arg(long = "file", value_name = "NAME=PATH", value_parser = Attachment::parse)]
        files: Vec<Attachment>,
        /// Idempotency key. A repetition with the same key sends nothing.
        #[arg(long)]
        key: Option<String>,
        #[command(flatten)]
        remote: Remote,
    },
    /// Send the handler of a session a request, and print its reply.
    Update(UpdateArgs),
    /// Show the values that a session has published, without waking its handler.
    Published {
        /// Session id.
        id: String,
        /// Print only the value of this name.
        name: Option<String>,
        #[command(flatten)]
        remote: Remote,
    },
    /// Approve, edit or reject a step that is waiting for approval.
    Approve {
        /// Session id.
        id: String,
        /// Step to decide on; this or --digest is required if the session has had several approvals.
        #[arg(long)]
        step: Option<String>,
        /// Approve with this value instead: JSON, @PATH for a file that has it, or `-` for standard input.
        #[arg(long, conflicts_with = "reject")]
        edit: Option<String>,
        /// Reject with this reason.
        #[arg(long)]
        reject: Option<String>,
        /// Digest of the approval that you have seen, from `sessions describe` or `inbox`. Required if the decision
        /// could be meant for an earlier approval of the session.
        #[arg(long)]
        digest: Option<String>,
        #[command(flatten)]
        remote: Remote,
    },
    /// Add to the limits of a session that has paused or failed at one, and let it go on.
    Resume {
        /// Session id.
        id: String,
        /// Amount to add to a limit: steps, iterations, tokens, cost_usd or duration. Can be repeated.
        #[arg(long, value_name = "LIMIT=AMOUNT", value_parser = budget::amount)]
        raise: Vec<Amount>,
        /// Number of the pause that you have seen in `inbox`. Required if the limits have been raised before.
        #[arg(long, value_name = "NUMBER")]
        pause: Option<u64>,
        #[command(flatten)]
        remote: Remote,
    },
    /// Give a session a score, which replaces the one of that name.
    Score(ScoreArgs),
    /// Cancel sessions.
    Cancel {
        #[command(flatten)]
        selection: Selection,
        /// Reason for canceling.
        #[arg(long, default_value = "")]
        reason: String,
    },
    /// Create a copy of a session that continues from one of its events. Completed work is not repeated.
    Fork {
        /// Session id.
        id: String,
        /// Sequence number of the last event to keep; by default the latest.
        #[arg(long)]
        at: Option<u64>,
        #[command(flatten)]
        remote: Remote,
    },
    /// Retry the failed steps of failed sessions.
    Retry {
        #[command(flatten)]
        args: RetryArgs,
    },
    /// Delete sessions that have ended, with everything about them.
    Delete {
        #[command(flatten)]
        selection: Selection,
        /// With --workflow or --label, only sessions with this status.
        #[arg(long, value_parser = ENDED, conflicts_with = "ids")]
        status: Option<String>,
    },
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::List { filter, limit, orphaned, progress, remote } => {
            list(&ListQuery { limit, orphaned, progress, ..filter.into_query() }, &remote).await?;
        }
        Command::Stats { filter, limit, scores, remote } => {
            super::stats::run(filter.into_query(), limit, scores, &remote).await?;
        }
        Command::Profile { id, remote } => super::profile::run(&id, &remote).await?,
        Command::Get { id, stale, remote } => {
            let query = SessionQuery { consistency: stale.then(|| "stale".to_owned()), links: false };
            let session = remote.client()?.call(&sessions::GET).path(id).query(&query).send().await?;
            match remote.output {
                Format::Json => print_json(&session.json),
                Format::Table | Format::Markdown => show(&session.body),
            }
        }
        Command::Save(args) => save(args).await?,
        Command::Describe { id, remote } => describe(&id, &remote).await?,
        Command::Events { id, follow, from, remote } => events(&id, follow, from, &remote).await?,
        Command::Calls { id, from, full, remote } => super::calls::run(&id, from, full, &remote).await?,
        Command::Stream { id, after, remote } => super::stream::run(&id, after, &remote).await?,
        Command::Signal { id, name, payload, files, key, remote } => {
            let payload = values::attach(values::read("payload", &payload)?, &files)?;
            let client = remote.client()?;
            let signal = client.call(&sessions::SIGNAL).path(id).body(&SignalRequest { name, payload });
            signal.idempotency_key(&key.unwrap_or_else(random_key)).send_with_retries().await?;
        }
        Command::Update(args) => updates::update(args).await?,
        Command::Score(args) => scores::score(args).await?,
        Command::Published { id, name, remote } => updates::published(&id, name.as_deref(), &remote).await?,
        Command::Approve { id, step, edit, reject, digest, remote } => {
            let decision = match (&edit, &reject) {
                (Some(_), _) => "edit",
                (None, Some(_)) => "reject",
                (None, None) => "approve",
            };
            let value = edit.map(|value| values::read("--edit", &value)).transpose()?;
            let reason = reject.unwrap_or_default();
            let body = ApproveRequest { decision: decision.to_owned(), step, digest, value, reason };
            remote.client()?.call(&APPROVE).path(id).body(&body).send().await?;
        }
        Command::Resume { id, raise, pause, remote } => {
            let body = ResumeRequest { raise: budget::raise(&raise)?, pause: pause.map(Into::into) };
            let client = remote.client()?;
            let resume = client.call(&sessions::RESUME).path(id).body(&body);
            resume.idempotency_key(&random_key()).send_with_retries().await?;
        }
        Command::Cancel { selection, reason } => {
            let body = CancelRequest { reason };
            let canceled = selection.each(&["queued", "running", "waiting"], "canceled", |client| {
                client.call(&sessions::CANCEL).idempotency_key(&random_key()).body(&body)
            });
            return canceled.await;
        }
        Command::Fork { id, at, remote } => {
            let body = ForkRequest { at: at.map(Into::into) };
            let forked = remote.client()?.call(&FORK).path(id).body(&body).send_when_admitted().await?;
            match remote.output {
                Format::Json => print_json(&forked.json),
                Format::Table | Format::Markdown => line(text(&forked.body.id)),
            }
        }
        Command::Retry { args } => return retry(args).await,
        Command::Delete { selection, status } => {
            let statuses = status.as_deref().map_or_else(|| ENDED.to_vec(), |status| vec![status]);
            // A trial has the labels and the data of its original, and may outlive that.
            let selection = Selection { trials: true, ..selection };
            return selection.each(&statuses, "deleted", |client| client.call(&sessions::DELETE)).await;
        }
    }
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn list(query: &ListQuery, remote: &Remote) -> anyhow::Result<()> {
    let Reply { body: page, json } = search(&remote.client()?, query).await?;
    if remote.output == Format::Json {
        print_json(&json);
        return Ok(());
    }
    let more = if query.progress { ["%", "progress"] } else { ["created", "steps"] };
    let rows = page.sessions.iter().map(|session| {
        let more = if query.progress {
            let (percent, message) =
                session.progress.as_ref().map(|progress| (progress.percent, &progress.message)).unzip();
            [text(&percent), text(&message)]
        } else {
            [text(&session.created_at), text(&session.usage.steps)]
        };
        heading(session).into_iter().chain(more)
    });
    table(&[&["session", "status", "workflow"][..], &more].concat(), rows);
    for region in &page.missing_regions {
        line(format!("region {} does not answer: its sessions are missing", text(region)));
    }
    for id in &page.geo_pending {
        line(format!("{} is not shown: no other region has its latest state", text(id)));
    }
    if let Some(cursor) = &page.next_cursor {
        line(format!("there are more: raise --limit, or use the API with cursor={}", text(cursor)));
    }
    Ok(())
}

fn heading(session: &Summary) -> [String; 3] {
    [text(&session.id), text(&session.status), text(&session.workflow)]
}

/// Prints the parent, the children, the pause, the original and the scores of a session, where it has them.
fn print_relations(session: &Summary) {
    if let Some(parent) = session.parent {
        line(format!("child of {parent}"));
    }
    if let Some(count) = session.children {
        line(format!("children: {count}; `orchestra sessions list --parent {}` lists them", session.id));
    }
    if let Some(pause) = &session.paused {
        line(budget::explain(pause));
    }
    if let Some(trial) = &session.trial {
        line(format!("trial of {}", trial.original));
        for finding in &trial.findings {
            line(format!("{}: {} {}", text(&finding.kind), text(&finding.name), text(&finding.input)));
        }
    }
    for (name, score) in &session.scores {
        line(format!(
            "score {}: {}, by {} {}",
            text(name),
            score.value,
            text(&score.by),
            text(&score.comment)
        ));
    }
}

pub(super) fn print_steps(steps: &[Step]) {
    let rows = steps.iter().map(|step| {
        let provider = step.models.as_ref().map(|models| &models.provider);
        [
            text(&step.id),
            text(&step.kind),
            text(&step.status),
            text(&step.attempt),
            text(&provider),
            text(&step.ended_at),
        ]
    });
    table(&["step", "kind", "status", "attempt", "provider", "ended"], rows);
}

fn show(session: &Session) {
    line(heading(&session.summary).join("  "));
    if let Some(at) = session.as_of {
        line(format!("as of {at}: later changes are missing"));
    }
    print_relations(&session.summary);
    print_steps(&session.steps);
    if let Some(error) = &session.summary.error {
        line(format!("error: {} ({})", message(&error.message), text(&error.code)));
    }
    let save = format!("{} PATH", session.summary.id);
    line(format!("output: {}", bounded(pretty(&session.output), &save)));
}

async fn describe(id: &str, remote: &Remote) -> anyhow::Result<()> {
    let client = remote.client()?;
    let Reply { body: described, json } = super::pages::description(&client, id).await?;
    if remote.output == Format::Json {
        print_json(&json);
        return Ok(());
    }
    let session = &described.summary;
    line(heading(session).join("  "));
    print_relations(session);
    if let Some(waits_for) = &described.queued {
        line(format!("waiting for {waits_for}"));
    } else if described.pending.is_empty() {
        line(format!(
            "ended after {} steps, {} tokens in and {} out ({} to {})",
            session.usage.steps,
            session.usage.tokens_in,
            session.usage.tokens_out,
            text(&session.created_at),
            text(&session.ended_at),
        ));
    } else {
        let rows = described.pending.iter().map(|step| {
            let error = step.last_error.as_ref().map(|error| &error.message);
            [text(&step.path), text(&step.attempt), text(&step.waits_for), text(&error)]
        });
        table(&["step", "attempt", "waiting for", "last error"], rows);
        for step in &described.pending {
            let Some(shown) = &step.shown else { continue };
            let (name, digest) = (text(&step.path), shown.digest);
            line(format!("\n{name} asks for approval of this value, with the digest {digest}:"));
            if let Some(prompt) = &shown.prompt {
                line(text(prompt));
            }
            let save = format!("{} PATH --approval {}", session.id, step.number);
            line(format!("{}\n", bounded(json_block(whole_value(&client, shown).await?), &save)));
        }
    }
    if let Some(error) = &session.error {
        line(format!("error: {} ({})", message(&error.message), text(&error.code)));
        if let Some(answer) = &error.answer {
            line(format!("the model's answer: {}", message(answer)));
        }
    }
    let circuits = described.providers.iter();
    let rows =
        circuits.map(|circuit| [text(&circuit.provider), text(&circuit.circuit), text(&circuit.in_flight)]);
    table(&["provider", "circuit", "calls in flight"], rows);
    if let Some(reason) = &described.writes_stopped {
        line(format!("writes are stopped: {reason}"));
    }
    Ok(())
}

async fn events(id: &str, follow: bool, from: u64, remote: &Remote) -> anyhow::Result<()> {
    let client = remote.client()?;
    let print = |item: Streamed<'_>, json: &Value| match remote.output {
        Format::Json => line(json),
        Format::Table | Format::Markdown => line(event_line(item)),
    };
    if follow {
        return client.follow(id, from, print).await;
    }
    let mut query = EventsQuery { from, ..EventsQuery::default() };
    loop {
        let mut page = client.call(&api::events::LIST).path(id).query(&query).send().await?;
        if page.body.events.is_empty() {
            return Ok(());
        }
        for (json, event) in page.take_json_list("events").iter().zip(&page.body.events) {
            print(Streamed::Event(event), json);
        }
        query.from = page.body.next;
    }
}

fn event_line(item: Streamed<'_>) -> String {
    let [seq, at, kind, step, data] = match item {
        Streamed::Event(event) => {
            let data: String = event.data.to_string().chars().take(100).collect();
            [text(&event.seq), text(&event.at), text(&event.kind), text(&event.step), text(&data)]
        }
        Streamed::Reset => ["-", "-", "reset", "-", "null"].map(str::to_owned),
    };
    format!("{seq:>5}  {at}  {kind:<20} {step:<24} {data}")
}
