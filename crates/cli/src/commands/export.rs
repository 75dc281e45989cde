//! `export`.

mod reading;

use std::process::ExitCode;

use anyhow::Context as _;
use api::{
    error::{CONFLICT, NOT_FOUND, TOO_LARGE},
    events::Event,
    history::{EXPORT_PARTS, PART_KIND},
    sessions::{ListQuery, ReadQuery, Session, Summary},
};
use clap::{Args, ValueEnum};
use reqwest::Response;
use serde::{Deserialize as _, Serialize};
use serde_json::Value;

use self::reading::{AT_ONCE, Fetched, History, Reader};
use super::{
    selection::{is_missing, matching},
    sessions::print_steps,
    standby::read_orphans,
};
use crate::{
    Remote,
    client::{Client, Problem},
    output::{self, Pieces, line, message, pretty, table, text, warn},
};

#[derive(Debug, Args)]
pub(crate) struct ExportArgs {
    /// Session ids; by default all sessions.
    ids: Vec<String>,
    /// Output format.
    #[arg(long, value_enum, default_value_t = Format::Jsonl)]
    format: Format,
    /// Export the sessions that were started or changed here after another cluster had taken over without these
    /// changes. If the cluster has copied its owner again since, ask the node that saved them.
    #[arg(long, conflicts_with = "ids")]
    orphaned: bool,
    #[command(flatten)]
    remote: Remote,
}

/// Output format. All formats are streamed session by session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Format {
    /// Everything, as a line of JSON for each session; a large one has further lines with its parts. `import`
    /// reads this format.
    Jsonl,
    /// One row per event, with a header (RFC 4180): session, workflow, status, seq, at, type, step, data, hash.
    Csv,
    /// One human-readable section per session, with its steps, events and output.
    Markdown,
}

const CSV_HEADER: [&str; 9] = ["session", "workflow", "status", "seq", "at", "type", "step", "data", "hash"];

pub(crate) async fn export(args: ExportArgs) -> anyhow::Result<ExitCode> {
    let client = args.remote.client()?;
    match args.format {
        Format::Csv => line(csv(&[CSV_HEADER.map(str::to_owned).to_vec()])?),
        Format::Markdown => output::set_format(output::Format::Markdown, false),
        Format::Jsonl => {}
    }
    // Their cluster is a standby by now, so it only says what it has.
    let query = ReadQuery { consistency: args.orphaned.then(|| "stale".to_owned()) };
    let filter = ListQuery { orphaned: args.orphaned, ..ListQuery::default() };
    let all = args.ids.is_empty();
    let ids = if all { matching(&client, filter, &[]).await } else { Ok(args.ids) };
    let ids = match ids {
        Err(refusal) if args.orphaned && has_code(&refusal, CONFLICT.name) => {
            let printed = match args.format {
                Format::Jsonl => copy_saved(&client).await,
                format => read_orphans(&client, |orphan| print_saved(orphan, format)).await,
            };
            return match printed {
                Err(failure) if has_code(&failure, NOT_FOUND.name) => Err(refusal),
                printed => printed.map(|()| ExitCode::SUCCESS),
            };
        }
        ids => ids?,
    };
    let reader = Reader { client: &client, query: &query, is_importable: args.format == Format::Jsonl };
    for ids in ids.chunks(AT_ONCE) {
        for fetched in reader.fetch_all(ids).await {
            match fetched {
                Err(error) if all && is_missing(&error) => {}
                fetched => print(fetched?, args.format).await?,
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn print(Fetched { session, mut history }: Fetched<'_>, format: Format) -> anyhow::Result<()> {
    match format {
        Format::Jsonl => print_session(&session.json, history).await?,
        Format::Csv => {
            while let Some(page) = history.next_page().await? {
                line(csv(&rows(&session.body.summary, &page.body.events))?);
            }
        }
        Format::Markdown => {
            let mut all = Vec::new();
            while let Some(page) = history.next_page().await? {
                // The table does not show their data.
                all.extend(page.body.events.into_iter().map(|event| Event { data: Value::Null, ..event }));
            }
            markdown(&session.body, &all);
        }
    }
    Ok(())
}

/// Prints the line of a session, and those of its parts if it has any. Nothing that grows with it is held in memory.
async fn print_session(session: &Value, mut history: History<'_>) -> anyhow::Result<()> {
    let (Reader { client, query, .. }, id, mut printed) = (history.reader, history.id, Pieces::default());
    printed.print(b"{");
    for (name, value) in session.as_object().into_iter().flatten() {
        // The list of the events takes the place of their number.
        if name != "events" {
            printed.print(format!("{}:{value},", Value::from(name.as_str())).as_bytes());
            continue;
        }
        printed.print(b"\"events\":[");
        let mut separator = "";
        while let Some(mut page) = history.next_page().await? {
            for event in page.take_json_list("events") {
                printed.print(format!("{separator}{event}").as_bytes());
                separator = ",";
            }
        }
        printed.print(b"],");
    }
    printed.print(b"\"export\":");
    let parts = match history.export().await {
        Ok(whole) if whole.body.fits_one_request() => {
            printed.print(format!("{}}}\n", whole.json).as_bytes());
            return Ok(());
        }
        Err(error) if !has_code(&error, TOO_LARGE.name) => Err(error),
        _ => client.call(&EXPORT_PARTS).path(id).query(query).response().await,
    };
    match parts {
        Ok(parts) => {
            print_parts(parts, printed).await.with_context(|| format!("the export of {id} is incomplete"))
        }
        Err(error) => {
            printed.print(b"null}\n");
            warn(&format!("the export of {id} cannot be imported: {error:#}"));
            Ok(())
        }
    }
}

/// Ends the line of a session with the first line of its export in parts, and prints the others behind it.
async fn print_parts(mut parts: Response, mut printed: Pieces) -> anyhow::Result<()> {
    let mut is_first_line = true;
    while let Some(chunk) = parts.chunk().await? {
        let end = if is_first_line { chunk.iter().position(|byte| *byte == b'\n') } else { None };
        if let Some(end) = end {
            printed.print(&[&chunk[..end], &b"}"[..], &chunk[end..]].concat());
            is_first_line = false;
        } else {
            printed.print(&chunk);
        }
    }
    Ok(())
}

/// Prints those lines of the orphans that a node has saved which are sessions or their parts.
async fn copy_saved(client: &Client) -> anyhow::Result<()> {
    // A node writes the kind first. Every line is longer than this.
    const START_BYTES: usize = 24;
    let wanted = ["session", PART_KIND].map(|kind| format!("{{\"kind\":\"{kind}\""));
    let mut response = client.call(&api::standby::ORPHANS).response().await?;
    let (mut printed, mut start, mut is_wanted) = (Pieces::default(), Vec::new(), None);
    while let Some(chunk) = response.chunk().await.context("cannot read the orphans")? {
        for piece in chunk.split_inclusive(|byte| *byte == b'\n') {
            match is_wanted {
                Some(true) => printed.print(piece),
                Some(false) => {}
                None => start.extend_from_slice(piece),
            }
            if is_wanted.is_none() && start.len() >= START_BYTES {
                is_wanted = Some(wanted.iter().any(|kind| start.starts_with(kind.as_bytes())));
                if is_wanted == Some(true) {
                    printed.print(&start);
                }
            }
            if piece.ends_with(b"\n") {
                (start, is_wanted) = (Vec::new(), None);
            }
        }
    }
    anyhow::ensure!(start.is_empty(), "the orphans end in the middle of a line");
    Ok(())
}

fn has_code(error: &anyhow::Error, code: &str) -> bool {
    error.downcast_ref::<Problem>().is_some_and(|problem| problem.code == code)
}

/// Prints a line of the orphans that a node has saved as CSV or Markdown, if it is a session.
fn print_saved(orphan: &str, format: Format) -> anyhow::Result<()> {
    let mut json: Value = serde_json::from_str(orphan).context("cannot read the orphans")?;
    if json["kind"] != "session" {
        return Ok(());
    }
    let events = Vec::<Event>::deserialize(&json["events"]).context("cannot read the orphans")?;
    // In a session, this field is the number of its events.
    json["events"] = events.len().into();
    let session = Session::deserialize(&json).context("cannot read the orphans")?;
    if format == Format::Markdown {
        markdown(&session, &events);
    } else if !events.is_empty() {
        line(csv(&rows(&session.summary, &events))?);
    }
    Ok(())
}

fn rows(session: &Summary, events: &[Event]) -> Vec<Vec<String>> {
    let row = |event: &Event| {
        vec![
            field(&session.id),
            field(&session.workflow),
            field(&session.status),
            field(&event.seq),
            field(&event.at),
            field(&event.kind),
            field(&event.step),
            field(&event.data),
            field(&event.hash),
        ]
    };
    events.iter().map(row).collect()
}

/// Formats a value as a field; empty for null.
fn field(value: &impl Serialize) -> String {
    api::spreadsheet::field(&serde_json::to_value(value).unwrap_or_default())
}

/// Formats rows as CSV, without the final newline.
fn csv(rows: &[Vec<String>]) -> anyhow::Result<String> {
    let mut writer = csv::Writer::from_writer(Vec::new());
    for row in rows {
        writer.write_record(row)?;
    }
    let mut text = String::from_utf8(writer.into_inner()?)?;
    text.truncate(text.trim_end_matches('\n').len());
    Ok(text)
}

fn markdown(session: &Session, events: &[Event]) {
    let summary = &session.summary;
    line(format!("## {}\n", text(&summary.id)));
    line(format!("- workflow: {}", text(&summary.workflow)));
    line(format!("- status: {}", text(&summary.status)));
    line(format!("- created_at: {}", text(&summary.created_at)));
    line(format!("- ended_at: {}", text(&summary.ended_at)));
    line("\n### Steps\n");
    print_steps(&session.steps);
    line("\n### Events\n");
    let row = |event: &Event| [text(&event.seq), text(&event.at), text(&event.kind), text(&event.step)];
    table(&["seq", "at", "type", "step"], events.iter().map(row));
    if let Some(error) = &summary.error {
        line(format!("\n### Error\n\n{} ({})", message(&error.message), text(&error.code)));
    }
    line(format!("\n### Output\n{}", pretty(&session.output)));
}
