//! `audit`.

use std::process::ExitCode;

use api::{
    audit::Anchor,
    sessions::{AUDIT, ListQuery},
};
use clap::Subcommand;

use super::{
    audit_log,
    selection::{is_missing, matching},
};
use crate::{
    Remote,
    output::{Format, json, line, text},
};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show administrative actions and denials, oldest first. With --output json, each is a line.
    Log(audit_log::Log),
    /// Verify the hash chain over the events of sessions, or the audit log. Exit code 4 if one is broken.
    Verify {
        /// Session ids; by default all sessions.
        ids: Vec<String>,
        /// Verify the audit log instead, and name the rows that were changed, removed or added.
        #[arg(long, conflicts_with = "ids")]
        cluster: bool,
        /// A row that the audit log must have: the head that an earlier verification has printed, or one from a sink.
        #[arg(long, value_name = "SEQ:MAC", requires = "cluster", conflicts_with = "ids")]
        head: Option<Anchor>,
        #[command(flatten)]
        remote: Remote,
    },
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Log(args) => audit_log::log(args).await,
        Command::Verify { cluster: true, head, remote, .. } => audit_log::verify(&remote, head).await,
        Command::Verify { ids, remote, .. } => verify_sessions(ids, &remote).await,
    }
}

async fn verify_sessions(ids: Vec<String>, remote: &Remote) -> anyhow::Result<ExitCode> {
    let client = remote.client()?;
    let mut broken = 0;
    let is_search = ids.is_empty();
    let ids = if is_search { matching(&client, ListQuery::default(), &[]).await? } else { ids };
    for id in ids {
        let verified = match client.call(&AUDIT).path(&id).send().await {
            Err(error) if is_search && is_missing(&error) => continue,
            verified => verified?,
        };
        let intact = verified.body.intact;
        broken += usize::from(!intact);
        match (remote.output, intact) {
            (Format::Json, _) => json(&verified.json),
            (Format::Table | Format::Markdown, true) => {
                line(format!(
                    "{id}: intact, {} events, head {}",
                    verified.body.events,
                    text(&verified.body.head)
                ));
            }
            (Format::Table | Format::Markdown, false) => {
                line(format!("{id}: BROKEN at event {}", text(&verified.body.first_broken_seq)));
            }
        }
    }
    Ok(if broken == 0 { ExitCode::SUCCESS } else { ExitCode::from(4) })
}
