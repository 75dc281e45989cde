//! `import`.

use std::{path::PathBuf, process::ExitCode};

use anyhow::Context as _;
use api::history::{BEGIN_IMPORT, CONTINUE_IMPORT, FORMAT_IN_PARTS, IMPORT, ImportProgress, PART_KIND};
use clap::Args;
use serde_json::{Value, json};
use service::histories::ExportCheck;

use super::queued_import::{self, QueuedArgs};
use crate::{
    Remote,
    client::{Client, Problem, Reply, random_key},
    json_lines::Records,
    output::{Format, json, line, text, warn},
    progress,
};

/// The field of an exported session that only people and other programs read. It can be of any size.
pub(super) const UNREAD_FIELD: &str = "events";
pub(super) const NOTHING_IMPORTED: &str = "nothing was imported";

#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// File written by `export`; `-` for standard input. With --from, the URL of Redis.
    file: PathBuf,
    #[command(flatten)]
    queued: QueuedArgs,
    #[command(flatten)]
    remote: Remote,
}

/// Checks all lines, and then imports the sessions one by one. After a failure, those before it stay imported.
pub(crate) async fn import(args: ImportArgs) -> anyhow::Result<ExitCode> {
    if args.queued.is_given() {
        return Box::pin(queued_import::import(&args.file.to_string_lossy(), &args.queued, &args.remote))
            .await;
    }
    let (client, mut check) = (args.remote.client()?, ExportCheck::default());
    let records = Records::read_without(&args.file, Some(UNREAD_FIELD), |line| check_line(&mut check, line));
    let records = records.context(NOTHING_IMPORTED)?;
    check.finish().context(NOTHING_IMPORTED)?;
    send(&client, records, args.remote.output).await?;
    Ok(ExitCode::SUCCESS)
}

/// Checks a line of an export, and returns what [`send`] needs of it.
pub(super) fn check_line(check: &mut ExportCheck, line: Value) -> anyhow::Result<Value> {
    if line["kind"] == PART_KIND {
        check.part(&line)?;
        return Ok(line);
    }
    let export = line.get("export").filter(|export| export.is_object()).context(
        "no `export` to import: the session could not be exported, or this is not the output of `orchestra export`",
    )?;
    check.export(export)?;
    Ok(json!({"id": line.get("id").unwrap_or_else(|| &export["session"]), "export": export}))
}

/// Imports checked lines, and prints each copy. Leaves out the sessions that the cluster's own stand in the way of.
pub(super) async fn send(client: &Client, records: Records, format: Format) -> anyhow::Result<()> {
    let bar = progress::items("importing", records.total());
    // The exported session, and the id of its import if that is in parts.
    let (mut origin, mut import) = (Value::Null, String::new());
    let (mut refused, mut is_refused) = (0, false);
    for record in records {
        let record = record?;
        bar.inc(1);
        let is_part = record.value["kind"] == PART_KIND;
        if is_part && is_refused {
            continue;
        }
        // The body goes to the node as it is, which may be of a later release than this program.
        let body = if is_part { &record.value } else { &record.value["export"] };
        let (has_parts, body) = (body["format"] == FORMAT_IN_PARTS, body.to_string());
        if !is_part {
            origin = record.value["id"].clone();
        }
        let sent = if is_part || has_parts {
            send_piece(client, is_part.then_some(import.as_str()), body).await.map(|mut progress| {
                import = progress.body.id.to_string();
                progress.json["session"].take()
            })
        } else {
            client
                .call(&IMPORT)
                .bytes("application/json", body)
                .send_when_admitted()
                .await
                .map(|reply| reply.json)
        };
        let problem = sent.as_ref().err().and_then(|error| error.downcast_ref::<Problem>());
        is_refused = problem.is_some_and(|problem| ["conflict", "locked"].contains(&problem.code.as_str()));
        let session = match sent.context(record.location) {
            Err(error) if is_refused => {
                refused += 1;
                bar.suspend(|| warn(&format!("{error:#}")));
                continue;
            }
            sent => sent?,
        };
        bar.suspend(|| match format {
            _ if session.is_null() => {}
            Format::Json => json(&session),
            Format::Table | Format::Markdown => {
                line(format!("{} -> {}", text(&origin), text(&session["id"])))
            }
        });
    }
    bar.finish_and_clear();
    anyhow::ensure!(refused == 0, "{refused} of the sessions could not be imported; any others have been");
    Ok(())
}

/// Begins an import in parts, or sends the next part of one. Both may be repeated, also to another node.
async fn send_piece(
    client: &Client,
    import: Option<&str>,
    body: String,
) -> anyhow::Result<Reply<ImportProgress>> {
    if let Some(id) = import {
        return client
            .call(&CONTINUE_IMPORT)
            .path(id)
            .bytes("application/json", body)
            .send_when_allowed()
            .await;
    }
    let begin = client.call(&BEGIN_IMPORT).idempotency_key(&random_key());
    begin.bytes("application/json", body).send_with_retries().await
}
