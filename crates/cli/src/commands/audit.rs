//! `audit`.

use std::process::ExitCode;

use api::sessions::{AUDIT, ListQuery};
use clap::Subcommand;

use super::selection::matching;
use crate::{
    Remote,
    output::{Format, json, line, text},
};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Verify the hash chain over the events of sessions. Exit code 4 if one is broken.
    Verify {
        /// Session ids; by default all sessions.
        ids: Vec<String>,
        #[command(flatten)]
        remote: Remote,
    },
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    let Command::Verify { ids, remote } = command;
    let client = remote.client()?;
    let mut broken = 0;
    let ids = if ids.is_empty() { matching(&client, ListQuery::default(), &[]).await? } else { ids };
    for id in ids {
        let verified = client.call(&AUDIT).path(&id).send().await?;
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
