//! `sessions save`: writes a value of a session, or a file in it, to disk.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use api::{approvals, events, sessions};
use clap::Args;

use crate::{Remote, output, overwrite, values};

#[derive(Debug, Args)]
pub(crate) struct SaveArgs {
    /// Session id.
    id: String,
    /// File to write, or `-` for standard output.
    path: PathBuf,
    /// Replace a file that has other content.
    #[arg(long)]
    force: bool,
    /// Save only this part of the value, as a JSON Pointer such as /report or /pages/0.
    #[arg(long, value_name = "POINTER")]
    at: Option<String>,
    /// Save the value of this event instead of the output. Event 0 has the input.
    #[arg(long, value_name = "SEQ")]
    event: Option<u64>,
    /// Save the value of this approval instead of the output: the `ref` of its step.
    #[arg(long, value_name = "REF", conflicts_with = "event")]
    approval: Option<String>,
    #[command(flatten)]
    remote: Remote,
}

pub(super) async fn save(args: SaveArgs) -> anyhow::Result<()> {
    let client = args.remote.client()?;
    let json = match (args.event, &args.approval) {
        (Some(seq), _) => client.call(&events::VALUE).path(&args.id).path(seq).text().await?,
        (None, Some(step)) => client.call(&approvals::VALUE).path(&args.id).path(step).text().await?,
        (None, None) => client.call(&sessions::OUTPUT).path(&args.id).text().await?,
    };
    let value = crate::client::parse_response(json.as_bytes()).context("cannot read the value")?;
    let pointer = args.at.as_deref().unwrap_or_default();
    let part = value.pointer(pointer).with_context(|| {
        format!(
            "--at {pointer}: the value has no such part; expected a JSON Pointer, such as /report or /pages/0"
        )
    })?;
    let content = values::content(part)?;
    write(&args.path, &content, args.force)
}

/// Writes a file, or standard output for `-`. Only with `force` does it replace other content.
pub(super) fn write(path: &Path, content: &[u8], force: bool) -> anyhow::Result<()> {
    if path == Path::new("-") {
        output::file_content(content);
        return Ok(());
    }
    let is_free = force || overwrite::is_safe(path, |found| found == content)?;
    ensure!(is_free, "{} exists, so nothing was written; --force replaces it", path.display());
    std::fs::write(path, content).with_context(|| path.display().to_string())
}
