//! Commands about several sessions.

use std::process::ExitCode;

use anyhow::{Context as _, bail};
use clap::Args;
use futures_util::{StreamExt as _, stream};
use reqwest::Method;
use serde_json::{Value, json};

use crate::{
    Remote,
    client::{Client, Problem, random_key},
    output::{Format, json as print_json, line, text, warn},
};

/// Number of requests that are sent at once.
const AT_ONCE: usize = 16;

/// The sessions that a command is about.
#[derive(Debug, Args)]
pub(crate) struct Selection {
    /// Session ids.
    #[arg(required_unless_present_any = ["workflow", "label"])]
    ids: Vec<String>,
    /// Instead of ids: all sessions with this workflow name. Single tasks have the name of their queue.
    #[arg(long, conflicts_with = "ids")]
    workflow: Option<String>,
    /// Instead of ids: all sessions with this label, as key=value.
    #[arg(long, conflicts_with = "ids")]
    label: Option<String>,
    #[command(flatten)]
    remote: Remote,
}

impl Selection {
    /// Sends a request for each session. Without ids, these are the ones with one of the statuses, and their number is
    /// printed after the word `done`.
    pub(super) async fn each(
        self,
        statuses: &[&str],
        done: &str,
        request: impl Fn(&str) -> (Method, String, Value),
    ) -> anyhow::Result<ExitCode> {
        let (client, is_search) = (self.remote.client()?, self.ids.is_empty());
        let ids = if is_search {
            let filter = [("workflow", self.workflow), ("label", self.label)];
            let filter: Vec<_> =
                filter.into_iter().filter_map(|(name, value)| Some((name, value?))).collect();
            matching(&client, &filter, statuses).await?
        } else {
            self.ids
        };
        let (client, request) = (&client, &request);
        let sent = ids.iter().map(|id| async move {
            let ((method, path, body), key) = (request(id), random_key());
            let request = || {
                let request = client.request(method.clone(), &path)?;
                let has_body = !body.is_null();
                Ok(if has_body { request.header("idempotency-key", &key).json(&body) } else { request })
            };
            match client.send_when_allowed(request).await {
                // It ended and was removed, maybe by this very request.
                Err(error) if is_search && is_missing(&error) => Ok(Value::Null),
                answer => answer.with_context(|| id.clone()),
            }
        });
        let mut answers = stream::iter(sent).buffer_unordered(AT_ONCE);
        let mut count = 0;
        while let Some(answer) = answers.next().await {
            match answer {
                Ok(_) => count += 1,
                Err(error) if ids.len() == 1 && !is_search => return Err(error),
                Err(error) => warn(&format!("{error:#}")),
            }
        }
        match self.remote.output {
            _ if !is_search => {}
            Format::Json => print_json(&json!({"sessions": count})),
            Format::Table | Format::Markdown => {
                line(format!("{done} {count} session{}", if count == 1 { "" } else { "s" }));
            }
        }
        Ok(if count == ids.len() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }
}

fn is_missing(error: &anyhow::Error) -> bool {
    error.downcast_ref().is_some_and(|problem: &Problem| problem.code == "not_found")
}

/// The ids of all sessions that match a filter and have one of the statuses, or any if there are none.
pub(super) async fn matching(
    client: &Client,
    filter: &[(&str, String)],
    statuses: &[&str],
) -> anyhow::Result<Vec<String>> {
    let (mut all, mut cursor) = (Vec::new(), None);
    loop {
        let limit = [("limit", "500".to_owned())].into_iter();
        let parameters: Vec<_> = limit.chain(filter.iter().cloned()).chain(cursor).collect();
        let page = client.find("/v1/sessions", &parameters).await?;
        if let Some(region) = page.pointer("/missing_regions/0") {
            bail!("region {} does not answer: select another one with --region", text(region));
        }
        if let Some(id) = page.pointer("/geo_pending/0") {
            bail!("no other region has the latest state of {}: see `orchestra standby status`", text(id));
        }
        let sessions = page["sessions"].as_array().map(Vec::as_slice).unwrap_or_default().iter();
        // Not by the server: a session whose status changes meanwhile could be in none of several lists.
        let selected = sessions.filter(|session| {
            statuses.is_empty() || session["status"].as_str().is_some_and(|status| statuses.contains(&status))
        });
        all.extend(selected.filter_map(|session| session["id"].as_str().map(str::to_owned)));
        match page["next_cursor"].as_str() {
            Some(next) => cursor = Some(("cursor", next.to_owned())),
            None => return Ok(all),
        }
    }
}
