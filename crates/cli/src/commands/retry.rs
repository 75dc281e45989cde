//! `sessions retry`.

use std::process::ExitCode;

use anyhow::Context as _;
use api::sessions::{RETRY, RetryRequest};
use clap::Args;

use super::selection::Selection;
use crate::{Remote, client::random_key};

/// A selection, in which `--workflow` has a second meaning.
#[derive(Debug, Args)]
pub(crate) struct RetryArgs {
    /// Session ids.
    #[arg(required_unless_present_any = ["workflow", "label"])]
    ids: Vec<String>,
    /// With ids: go on with the corrected workflow in this file, or with `latest` for the version that was applied
    /// last. Completed steps keep their outputs. Instead of ids: all sessions with this workflow name. Single tasks
    /// have the name of their queue.
    #[arg(long)]
    workflow: Option<String>,
    /// Instead of ids: all sessions with this label, as key=value.
    #[arg(long, conflicts_with = "ids")]
    label: Option<String>,
    #[command(flatten)]
    remote: Remote,
}

pub(super) async fn retry(RetryArgs { ids, workflow, label, remote }: RetryArgs) -> anyhow::Result<ExitCode> {
    let (name, corrected) = if ids.is_empty() { (workflow, None) } else { (None, workflow) };
    let mut request = RetryRequest::default();
    match corrected.as_deref() {
        None => {}
        Some("latest") => request.latest = true,
        Some(file) => {
            let unreadable = || format!("--workflow {file}: with ids, expected a workflow file or `latest`");
            request.workflow_source = textfile::read_to_string(file).with_context(unreadable)?;
            // Errors then name the file.
            workflow::compile(file, &request.workflow_source)?;
        }
    }
    let selection = Selection { ids, workflow: name, label, trials: false, remote };
    let retried = selection.each(&["failed"], "retried", |client| {
        client.call(&RETRY).body(&request).idempotency_key(&random_key())
    });
    retried.await
}
