//! `start --inputs`: starts a session for each line of a file.

use std::{path::Path, process::ExitCode};

use anyhow::{Context as _, ensure};
use api::sessions::{START, StartRequest};
use futures_util::{StreamExt as _, stream};
use machine::limits::{LARGE_VALUE_BYTES_MAX, NAME_BYTES_MAX};
use serde_json::Value;
use workflow::Inputs;

use crate::{
    client::Client,
    json_lines::Records,
    output::{Format, line, text},
};

/// Number of sessions that are started at once.
const AT_ONCE: usize = 64;

/// Reads the inputs, and refuses the first one that a node would refuse.
pub(super) fn read(path: &Path, declared: &Inputs) -> anyhow::Result<Records> {
    let check = |input: Value| {
        let bytes = declared.complete(input.clone())?.to_string().len();
        ensure!(
            bytes <= LARGE_VALUE_BYTES_MAX,
            "input: expected at most {LARGE_VALUE_BYTES_MAX} bytes, found {bytes}"
        );
        Ok(input)
    };
    Records::read(path, check).context("nothing was started")
}

/// Starts the sessions, whose requests differ only in their inputs, and prints their ids in the order of the lines. If
/// that fails, the same `key` continues where it ended.
pub(super) async fn start_all(
    client: &Client,
    (inputs, key): (Records, &str),
    body: &StartRequest,
    format: Format,
) -> anyhow::Result<ExitCode> {
    let key_bytes_max = NAME_BYTES_MAX - format!("/{}", inputs.total()).len();
    ensure!(
        key.len() <= key_bytes_max,
        "--idempotency-key: expected at most {key_bytes_max} bytes for this file"
    );
    // Empty lines do not count, so adding or removing them changes no key.
    let starts = stream::iter(inputs).enumerate().map(|(index, input)| async move {
        let input = input?;
        let (mut body, key) = (body.clone(), format!("{key}/{}", index + 1));
        body.input = input.value;
        client
            .call(&START)
            .idempotency_key(&key)
            .body(&body)
            .send_when_allowed()
            .await
            .context(input.location)
    });
    let mut starts = std::pin::pin!(starts.buffered(AT_ONCE));
    while let Some(started) = starts.next().await {
        let started = started.with_context(|| {
            let region = client.region().map(|region| format!(" --region {region}")).unwrap_or_default();
            format!(
                "repeat the command with --idempotency-key {key}{region} to start only the others; remove or move no \
                 line before that, because later ones may have been started"
            )
        })?;
        match format {
            Format::Json => line(started.json),
            Format::Table | Format::Markdown => line(text(&started.body.id)),
        }
    }
    Ok(ExitCode::SUCCESS)
}
