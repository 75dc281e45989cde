//! `archive`.

use std::process::ExitCode;

use anyhow::Context as _;
use api::history::IMPORT;
use backup::archive::{Archive, Entry};
use clap::{Args, Subcommand};
use ids::SessionId;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{
    Remote,
    output::{self, Format, json, line, table, text},
};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List the sessions in an archive. Does not need a node.
    List {
        /// A directory, or s3://bucket/prefix.
        #[arg(long)]
        from: String,
        /// List only the sessions of this tenant.
        #[arg(long)]
        tenant: Option<String>,
        /// Output format.
        #[arg(long, value_enum, default_value_t = Format::Table)]
        output: Format,
    },
    /// Write archived sessions to standard output, as `export` does. Does not need a node.
    Get {
        #[command(flatten)]
        selection: Selection,
    },
    /// Create sessions from archived ones. They get new ids, and belong to the tenant of the token.
    Import {
        #[command(flatten)]
        selection: Selection,
        #[command(flatten)]
        remote: Remote,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Selection {
    /// Session ids.
    #[arg(required = true)]
    ids: Vec<String>,
    /// A directory, or s3://bucket/prefix.
    #[arg(long)]
    from: String,
    /// The tenant that the sessions belonged to.
    #[arg(long, default_value = "default")]
    tenant: String,
}

/// The part of an archived session that an import needs.
#[derive(Deserialize)]
struct Importable {
    export: Option<Value>,
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::List { from, tenant, output } => list(&from, tenant.as_deref(), output).await?,
        Command::Get { selection } => {
            let archive = Archive::open(&selection.from).await?;
            for id in &selection.ids {
                line(fetch(&archive, &selection.tenant, id).await?.trim_end());
            }
        }
        Command::Import { selection, remote } => import(&selection, &remote).await?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn list(from: &str, tenant: Option<&str>, format: Format) -> anyhow::Result<()> {
    output::set_format(format, false);
    let entries = Archive::open(from).await?.list(tenant).await?;
    if format == Format::Json {
        let shown = |entry: &Entry| {
            json!({"id": entry.id.to_string(), "tenant": entry.tenant, "version": entry.version,
                "archived_at": entry.archived_at.to_string(), "bytes": entry.bytes})
        };
        json(&json!({"sessions": entries.iter().map(shown).collect::<Vec<_>>()}));
        return Ok(());
    }
    let rows = entries.iter().map(|entry| {
        let (id, archived_at) = (entry.id.to_string(), entry.archived_at.to_string());
        [id, text(&entry.tenant), text(&entry.version), archived_at, text(&entry.bytes)]
    });
    table(&["session", "tenant", "version", "archived", "bytes"], rows);
    Ok(())
}

async fn fetch(archive: &Archive, tenant: &str, id: &str) -> anyhow::Result<String> {
    let session = id.parse::<SessionId>().map_err(|error| anyhow::anyhow!("{error}"))?;
    archive.get(tenant, session).await?.with_context(|| {
        format!("the archive has no session {id} of tenant {tenant:?} (see `archive list`, and --tenant)")
    })
}

/// Checks all sessions, and then imports them one by one. If the node refuses one, those before it stay imported.
async fn import(selection: &Selection, remote: &Remote) -> anyhow::Result<()> {
    let (client, archive) = (remote.client()?, Archive::open(&selection.from).await?);
    let mut exports = Vec::new();
    for id in &selection.ids {
        exports.push(read_export(&archive, &selection.tenant, id).await.context("nothing was imported")?);
    }
    for (id, export) in selection.ids.iter().zip(exports) {
        let imported = client.call(&IMPORT).bytes("application/json", export).send().await;
        let imported = imported.with_context(|| format!("cannot import {id}"))?;
        match remote.output {
            Format::Json => json(&imported.json),
            Format::Table | Format::Markdown => line(format!("{id} -> {}", text(&imported.body.id))),
        }
    }
    Ok(())
}

async fn read_export(archive: &Archive, tenant: &str, id: &str) -> anyhow::Result<String> {
    let archived = fetch(archive, tenant, id).await?;
    let Importable { export } =
        serde_json::from_str(&archived).with_context(|| format!("cannot read {id}"))?;
    let export =
        export.with_context(|| format!("{id} is too large to be imported; `archive get` shows it"))?;
    service::sessions::check_export(&export).with_context(|| format!("cannot read {id}"))?;
    Ok(export.to_string())
}
