//! Commands about several sessions.

use std::process::ExitCode;

use anyhow::{Context as _, bail};
use api::{
    Done,
    sessions::{LIST, ListQuery},
};
use clap::Args;
use futures_util::{StreamExt as _, stream};
use serde::Serialize;
use serde_json::json;

use crate::{
    Remote,
    client::{Call, Client, Problem},
    output::{Format, json as print_json, line, text, warn},
};

/// Number of requests that are sent at once.
const AT_ONCE: usize = 16;

/// The sessions that a command is about.
#[derive(Debug, Args)]
pub(crate) struct Selection {
    /// Session ids.
    #[arg(required_unless_present_any = ["workflow", "label"])]
    pub(super) ids: Vec<String>,
    /// Instead of ids: all sessions with this workflow name. Single tasks have the name of their queue.
    #[arg(long, conflicts_with = "ids")]
    pub(super) workflow: Option<String>,
    /// Instead of ids: all sessions with this label, as key=value.
    #[arg(long, conflicts_with = "ids")]
    pub(super) label: Option<String>,
    /// Whether a search finds trials too.
    #[arg(skip)]
    pub(super) trials: bool,
    #[command(flatten)]
    pub(super) remote: Remote,
}

impl Selection {
    /// Sends a request for each session. Without ids, these are the ones with one of the statuses, and their number is
    /// printed after the word `done`.
    pub(super) async fn each<Body: Serialize>(
        self,
        statuses: &[&str],
        done: &str,
        request: impl Fn(&Client) -> Call<'_, (), Body, Done>,
    ) -> anyhow::Result<ExitCode> {
        let (client, is_search) = (self.remote.client()?, self.ids.is_empty());
        let ids = if is_search {
            let filter = ListQuery { workflow: self.workflow, label: self.label, ..ListQuery::default() };
            let is_unknown = |problem: &Problem| problem.code == "invalid_request";
            match matching(&client, ListQuery { trials: self.trials, ..filter.clone() }, statuses).await {
                // A node of release 0.4 has no trials, and refuses that parameter.
                Err(error) if self.trials && error.downcast_ref::<Problem>().is_some_and(is_unknown) => {
                    matching(&client, filter, statuses).await?
                }
                found => found?,
            }
        } else {
            self.ids
        };
        let (client, request) = (&client, &request);
        let sent = ids.iter().map(|id| async move {
            match request(client).path(id).send_when_allowed().await.map(drop) {
                // It ended and was removed, maybe by this very request.
                Err(error) if is_search && is_missing(&error) => Ok(()),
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

/// Whether a session is gone. A cluster removes expired ones all the time, so also after they were listed.
pub(super) fn is_missing(error: &anyhow::Error) -> bool {
    error.downcast_ref().is_some_and(|problem: &Problem| problem.code == "not_found")
}

/// The ids of all sessions that match a filter and have one of the statuses, or any if there are none.
pub(super) async fn matching(
    client: &Client,
    filter: ListQuery,
    statuses: &[&str],
) -> anyhow::Result<Vec<String>> {
    let (mut all, mut query) = (Vec::new(), ListQuery { limit: 500, ..filter });
    loop {
        let page = client.call(&LIST).query(&query).send().await?.body;
        if let Some(region) = page.missing_regions.first() {
            bail!("region {} does not answer: select another one with --region", text(region));
        }
        if let Some(id) = page.geo_pending.first() {
            bail!("no other region has the latest state of {}: see `orchestra standby status`", text(id));
        }
        // Not by the server: a session whose status changes meanwhile could be in none of several lists.
        let selected = page
            .sessions
            .iter()
            .filter(|session| statuses.is_empty() || statuses.contains(&session.status.name()));
        all.extend(selected.map(|session| session.id.to_string()));
        match page.next_cursor {
            Some(next) => query.cursor = Some(next),
            None => return Ok(all),
        }
    }
}
