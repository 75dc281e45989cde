//! `archive`.

use std::{
    io::{BufReader, Seek as _, Write as _},
    process::ExitCode,
};

use anyhow::Context as _;
use backup::archive::{Archive, Entry, Reader};
use clap::{Args, Subcommand};
use ids::SessionId;
use serde_json::json;
use service::histories::ExportCheck;
use tempfile::SpooledTempFile;

use super::{
    import::{NOTHING_IMPORTED, UNREAD_FIELD, check_line, send},
    masters::MasterArgs,
};
use crate::{
    Remote,
    json_lines::Records,
    output::{self, Format, Pieces, json, table, text},
};

/// Bytes of unpacked sessions that are kept in memory.
const IN_MEMORY_BYTES: usize = 16 << 20;
const CANNOT_KEEP: &str = "cannot unpack the sessions into a temporary file; TMPDIR names its directory";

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
    #[command(flatten)]
    keys: MasterArgs,
}

impl Selection {
    async fn open(&self) -> anyhow::Result<Archive> {
        Ok(Archive::open(&self.from).await?.with_keys(self.keys.masters()?, Vec::new()))
    }
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::List { from, tenant, output } => list(&from, tenant.as_deref(), output).await?,
        Command::Get { selection } => {
            let archive = selection.open().await?;
            for id in &selection.ids {
                let (mut file, mut printed) =
                    (fetch(&archive, &selection.tenant, id).await?, Pieces::default());
                while let Some(piece) = file.next_piece().await? {
                    printed.print(&piece);
                }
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

async fn fetch(archive: &Archive, tenant: &str, id: &str) -> anyhow::Result<Reader> {
    let session = id.parse::<SessionId>().map_err(|error| anyhow::anyhow!("{error}"))?;
    archive.get(tenant, session).await?.with_context(|| {
        format!("the archive has no session {id} of tenant {tenant:?} (see `archive list`, and --tenant)")
    })
}

/// Checks all sessions, and then imports them one by one. After a failure, those before it stay imported.
async fn import(selection: &Selection, remote: &Remote) -> anyhow::Result<()> {
    let (client, archive) = (remote.client()?, selection.open().await?);
    let mut lines = SpooledTempFile::new(IN_MEMORY_BYTES);
    for id in &selection.ids {
        unpack(&archive, &selection.tenant, id, &mut lines).await.context(NOTHING_IMPORTED)?;
    }
    lines.rewind().context(CANNOT_KEEP)?;
    let (name, mut check) = (selection.ids.join(", "), ExportCheck::default());
    let records = Records::from_reader(name, BufReader::new(lines), Some(UNREAD_FIELD), |line| {
        check_line(&mut check, line)
    });
    let records = records.context(NOTHING_IMPORTED)?;
    check.finish().context(NOTHING_IMPORTED)?;
    send(&client, records, remote.output).await
}

async fn unpack(
    archive: &Archive,
    tenant: &str,
    id: &str,
    lines: &mut SpooledTempFile,
) -> anyhow::Result<()> {
    let mut file = fetch(archive, tenant, id).await?;
    while let Some(piece) = file.next_piece().await? {
        lines.write_all(&piece).context(CANNOT_KEEP)?;
    }
    Ok(())
}
