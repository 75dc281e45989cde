//! The list of A2A, which at a router has the tasks of all regions.

use api::{
    Text, a2a,
    cursor::{Place, Scan, page, parse_cursor},
    error::{self, ApiError},
};
use axum::response::{IntoResponse as _, Response};
use edge::Json;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{
    callers::Caller,
    forward::Outgoing,
    state::{Shared, read_json},
};

/// Answers `ListTasks`.
pub(crate) async fn list(router: &Shared, caller: &Caller, request: &Outgoing) -> Result<Response, ApiError> {
    let gathered = router.gather(caller, request).await;
    if let Some(refusal) = gathered.refusal {
        return Ok(refusal);
    }
    let (mut id, mut pages) = (Value::Null, Vec::new());
    for (_, response) in gathered.responses {
        let mut message: Value = read_json(response).await?;
        // An error of JSON-RPC has the status 200.
        let Some(page) = message.get_mut("result").map(Value::take) else {
            return Ok(Json(message).into_response());
        };
        id = message["id"].take();
        pages.push(page);
    }
    let mut merged = merge(pages)
        .ok_or_else(|| ApiError::new(error::REGION_UNAVAILABLE, "no region has listed its tasks"))?;
    if !gathered.missing.is_empty() {
        merged["missingRegions"] = json!(gathered.missing);
    }
    Ok(Json(json!({"jsonrpc": "2.0", "id": id, "result": merged})).into_response())
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct TaskPage {
    tasks: Vec<Value>,
    next_page_token: String,
    page_size: usize,
    total_size: usize,
}

/// Merges the same page of several regions. `None` without a page, or if one cannot be read.
fn merge(pages: Vec<Value>) -> Option<Value> {
    let (mut scans, mut size, mut total) = (Vec::new(), None, 0);
    for page in pages {
        let TaskPage { tasks, next_page_token, page_size, total_size } = serde_json::from_value(page).ok()?;
        let found: Option<_> = tasks.into_iter().map(|task| Some((place(&task)?, task))).collect();
        scans.push(Scan { found: found?, until: parse_cursor(&next_page_token).ok() });
        (size, total) = (Some(page_size), total + total_size);
    }
    let (tasks, next) = page(scans, size?);
    Some(a2a::task_page(tasks, next, (size?, total)))
}

fn place(task: &Value) -> Option<Place> {
    let Text(changed) = Text::deserialize(&task["status"]["timestamp"]).ok()?;
    Some(a2a::place(task["id"].as_str()?.parse().ok()?, changed))
}

#[cfg(test)]
mod tests {
    use ids::{RegionId, SessionId, ShardId, Timestamp};

    use super::*;

    #[test]
    fn a_page_has_the_latest_tasks_of_all_regions() {
        let task = |at: u64| {
            let id = SessionId::new(RegionId(1), ShardId(0), at.into());
            json!({"id": id.to_string(), "status": {"timestamp": Timestamp(at).to_string()}})
        };
        let eu = a2a::task_page(vec![task(9), task(5)], place(&task(5)), (2, 3));
        let us = a2a::task_page(vec![task(7)], None, (2, 1));
        assert_eq!(
            merge(vec![eu, us]),
            Some(a2a::task_page(vec![task(9), task(7)], place(&task(7)), (2, 4)))
        );
    }
}
