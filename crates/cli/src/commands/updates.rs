//! `sessions update` and `sessions published`: talks to the handler of a running session.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use api::sessions::{PUBLISHED, UPDATE, UpdateQuery, UpdateRequest};
use clap::Args;
use tokio::time::Instant;

use super::arguments::duration;
use crate::{
    Remote,
    client::random_key,
    output::{self, Format},
    values,
};

/// How long a node holds one request. It is shorter than the time for which a request is retried, so that the loss of
/// that node ends no wait.
const POLL: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
pub(crate) struct UpdateArgs {
    /// Session id.
    id: String,
    /// Name of the update.
    name: String,
    /// Payload of the update: JSON, @PATH for a file that has it, or `-` for standard input.
    #[arg(default_value = "null")]
    payload: String,
    /// Idempotency key. A repetition with the same key sends nothing, and prints the same reply.
    #[arg(long)]
    key: Option<String>,
    /// Stop waiting after this time, such as 30s. The handler still gets the update.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    timeout: Option<u64>,
    #[command(flatten)]
    remote: Remote,
}

pub(super) async fn update(args: UpdateArgs) -> anyhow::Result<()> {
    let UpdateArgs { id, name, payload, key, timeout, remote } = args;
    let request = UpdateRequest { name, payload: values::read("payload", &payload)? };
    let (client, key, began) = (remote.client()?, key.unwrap_or_else(random_key), Instant::now());
    loop {
        let left =
            timeout.map_or(Duration::MAX, |ms| Duration::from_millis(ms).saturating_sub(began.elapsed()));
        let query = UpdateQuery { wait_ms: u64::try_from(left.min(POLL).as_millis())? };
        let call = client.call(&UPDATE).path(&id).query(&query).body(&request).idempotency_key(&key);
        let updated = call.send_with_retries().await?;
        if let Some(reply) = &updated.body.reply {
            match remote.output {
                Format::Json => output::json(&updated.json),
                Format::Table | Format::Markdown => output::line(output::pretty(reply)),
            }
            return Ok(());
        }
        ensure!(left > POLL, "no reply yet: to go on waiting, repeat the command with --key {key}");
    }
}

pub(super) async fn published(id: &str, name: Option<&str>, remote: &Remote) -> anyhow::Result<()> {
    let published = remote.client()?.call(&PUBLISHED).path(id).send().await?;
    let values = &published.body.values;
    let value = |name| values.get(name).with_context(|| format!("session {id} has not published {name:?}"));
    match (name.map(value).transpose()?, remote.output) {
        (Some(value), Format::Json) => output::json(value),
        (None, Format::Json) => output::json(&published.json),
        (Some(value), _) => output::line(output::pretty(value)),
        (None, _) => {
            let rows = values.iter().map(|(name, value)| [output::text(name), output::shortened(value)]);
            output::table(&["name", "value"], rows);
        }
    }
    Ok(())
}
