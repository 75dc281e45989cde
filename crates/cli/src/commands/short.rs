//! `run`, `status`, `stop` and `list`: the short forms that users of other systems expect.

use std::process::ExitCode;

use clap::Parser;

use super::{selection::Selection, sessions, start, workflows};
use crate::Remote;

/// The options of `start`, with the defaults that it has on the command line.
#[derive(Parser)]
struct Start {
    #[command(flatten)]
    args: start::StartArgs,
}

pub(crate) async fn run(
    file: &str,
    input: Option<String>,
    profile: Option<String>,
    remote: Remote,
) -> anyhow::Result<ExitCode> {
    let input = input.map(|text| {
        // A mistake in an object or a list is reported, instead of being sent as a string.
        let is_json = text == "-"
            || text.starts_with(['@', '{', '['])
            || workflow::json::parse::<serde_json::Value>(text.as_bytes()).is_ok();
        format!("--input={}", if is_json { text } else { serde_json::Value::from(text).to_string() })
    });
    let line = ["start".to_owned(), format!("--file={file}"), "--wait".to_owned()].into_iter();
    let mut args =
        Start::try_parse_from(line.chain(input).chain(profile.map(|name| format!("--profile={name}"))))?.args;
    args.remote = remote;
    start::start(args).await
}

pub(crate) async fn status(id: String, remote: Remote) -> anyhow::Result<ExitCode> {
    sessions::run(sessions::Command::Get { id, stale: false, remote }).await
}

pub(crate) async fn stop(selection: Selection) -> anyhow::Result<ExitCode> {
    sessions::run(sessions::Command::Cancel { selection, reason: String::new() }).await
}

pub(crate) async fn list(what: &str, remote: Remote) -> anyhow::Result<ExitCode> {
    if what == "workflows" {
        return workflows::run(workflows::Command::List { remote }).await;
    }
    sessions::list(&api::sessions::ListQuery { limit: 50, ..Default::default() }, &remote).await?;
    Ok(ExitCode::SUCCESS)
}
