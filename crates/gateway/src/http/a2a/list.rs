//! The tasks of an agent. A2A orders them by their latest change and counts them, for which sessions have no index. So
//! a list covers only the newest that match.

use api::{
    ApiError, Operation, Result,
    a2a::{place, task_page},
    cursor::{Scan, page, parse_cursor},
    sessions::{ListQuery, Summary},
};
use ids::Timestamp;
use machine::SessionStatus;
use serde::Deserialize;
use serde_json::Value;
use service::{attended::ENDPOINT_LABEL, reads::Filter};
use workflow::Exposure;

use super::{
    agent::{Exchange, declared},
    task::{self, CONTEXT_LABEL, State, Status},
};

const PAGE_DEFAULT: usize = 50;
const PAGE_MAX: usize = 100;
/// A list covers this many pages of this many sessions.
const SEARCHES_MAX: usize = 4;
const SEARCH_PAGE: usize = 500;
/// Maximum size of an output in a list.
const OUTPUT_BYTES_MAX: usize = 64 << 10;

/// The parameters of `ListTasks`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Query {
    #[serde(alias = "context_id")]
    context_id: Option<String>,
    status: Option<State>,
    #[serde(alias = "page_size")]
    page_size: Option<usize>,
    #[serde(alias = "page_token")]
    page_token: Option<String>,
    #[serde(alias = "status_timestamp_after")]
    status_timestamp_after: Option<String>,
    #[serde(alias = "include_artifacts")]
    include_artifacts: Option<bool>,
}

impl Exchange {
    pub(super) async fn list(&self, query: Query) -> Result<Value> {
        let size = query.page_size.unwrap_or(PAGE_DEFAULT);
        if !(1..=PAGE_MAX).contains(&size) {
            return Err(ApiError::invalid(format!("pageSize: expected 1 to {PAGE_MAX}; found {size}")));
        }
        let after =
            query.page_token.as_deref().filter(|token| !token.is_empty()).map(parse_cursor).transpose();
        let after =
            after.map_err(|_| ApiError::invalid("pageToken: expected the `nextPageToken` of a page"))?;
        let all = self.act(Operation::ListSessions, None, self.matching(&query)).await?;
        let total = all.len();
        let placed = all.into_iter().map(|status| (place(status.id, status.changed), status));
        let found = placed.filter(|(place, _)| Some(*place) > after).collect();
        let (listed, next) = page(vec![Scan { found, until: None }], size);
        let mut tasks = Vec::new();
        for status in listed {
            let mut task = status.task();
            if query.include_artifacts == Some(true) {
                task["artifacts"] = self.listed_artifacts(&status).await?.into();
            }
            tasks.push(task);
        }
        Ok(task_page(tasks, next, (size, total)))
    }

    async fn listed_artifacts(&self, status: &Status) -> Result<Vec<Value>> {
        if status.state != State::Completed {
            return Ok(Vec::new());
        }
        let attending = self.gateway.sessions.attended.attend(Exposure::A2a, &self.caller.tenant, status.id);
        let parts = match attending.await {
            Ok(mut session) => task::output(&mut session, OUTPUT_BYTES_MAX).await?,
            Err(removed) if removed.code == api::error::NOT_FOUND => Vec::new(),
            Err(error) => return Err(error),
        };
        Ok(if parts.is_empty() { Vec::new() } else { vec![task::artifact(parts)] })
    }

    /// The newest tasks that match, without their messages.
    async fn matching(&self, query: &Query) -> Result<Vec<Status>> {
        let tenant = &self.caller.tenant;
        declared(&self.gateway, tenant, &self.client.name).await?;
        let since =
            query.status_timestamp_after.as_deref().map(|at| service::parse_time("statusTimestampAfter", at));
        let since: Timestamp = since.transpose().map_err(ApiError::invalid)?.unwrap_or_default();
        let wanted = query.status.filter(|state| *state != State::Unspecified);
        let ended = SessionStatus::ALL.into_iter().find(|of| of.is_ended() && Some(State::of(*of)) == wanted);
        let endpoint = (ENDPOINT_LABEL.to_owned(), Exposure::A2a.name().to_owned());
        let label = match query.context_id.as_deref() {
            None | Some("") => format!("{}={}", endpoint.0, endpoint.1),
            Some(context) => format!("{CONTEXT_LABEL}={context}"),
        };
        let filter = Filter::new(&ListQuery {
            workflow: Some(self.client.name.clone()),
            label: Some(label),
            status: ended.map(|status| status.name().to_owned()),
            ..ListQuery::default()
        })?;
        let (mut all, mut cursor) = (Vec::new(), None::<String>);
        for _ in 0..SEARCHES_MAX {
            let found = self
                .gateway
                .sessions
                .reads
                .list(tenant, (SEARCH_PAGE, cursor.as_deref()), &filter, false)
                .await?;
            for summary in found.sessions {
                if summary.updated_at.0 >= since && summary.labels.contains(&endpoint) {
                    let state = self.listed_state(&summary).await?;
                    let status = Status::new(summary.id.0, &summary.labels, state, summary.updated_at.0);
                    all.extend(wanted.is_none_or(|wanted| wanted == state).then_some(status));
                }
            }
            cursor = found.next_cursor;
            if cursor.is_none() {
                break;
            }
        }
        Ok(all)
    }

    async fn listed_state(&self, summary: &Summary) -> Result<State> {
        let (id, listed) = (summary.id.0, State::of(summary.status.0));
        if listed.is_terminal() {
            return Ok(listed);
        }
        let Some(row) = self.gateway.sessions.store.try_row_of(id)? else { return Ok(listed) };
        // Only the listed status is known to be durable, so a later end does not count.
        let state = self.status(id, &row, 0).await?.state;
        Ok(if state == State::InputRequired { state } else { listed })
    }
}
