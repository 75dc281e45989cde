//! Helps to read all pages of a list.

use api::{
    queues::{self, QueueList, QueuesQuery},
    sessions::{DESCRIBE, DescribeQuery, Description},
    workflows::{self, WorkflowList},
};
use serde_json::Value;

use crate::client::{Client, Reply};

/// Number of entries to ask for when all pages of a list are read. A node may send fewer.
pub(super) const PAGE_SIZE: usize = 500;

/// The entries of a list in a response as they came, for JSON output. They may have fields of a later release.
pub(super) fn raw_entries(mut response: Value, list: &str) -> Vec<Value> {
    response.get_mut(list).and_then(Value::as_array_mut).map(std::mem::take).unwrap_or_default()
}

/// All workflows, as if they were one page: the tenant's by name, and then the built-in ones.
pub(super) async fn workflows(client: &Client) -> anyhow::Result<Reply<WorkflowList>> {
    let read = async |cursor: Option<String>| {
        let query = workflows::ListQuery { limit: workflows::PAGE_MAX, cursor };
        client.call(&workflows::LIST).query(&query).send().await
    };
    let mut first = read(None).await?;
    let (mut all, mut cursor) = (first.take_json_list("workflows"), first.body.next_cursor);
    while cursor.is_some() {
        let mut page = read(cursor).await?;
        all.extend(page.take_json_list("workflows"));
        for (name, revision) in page.body.deleted {
            first.json["deleted"][name] = revision.into();
        }
        cursor = page.body.next_cursor;
    }
    all.sort_by_key(|workflow| workflow["built_in"] == true);
    (first.json["workflows"], first.json["next_cursor"]) = (all.into(), Value::Null);
    Reply::from_json(first.json)
}

/// All queues, each with all its stranded sessions.
pub(super) async fn queues(client: &Client) -> anyhow::Result<QueueList> {
    let mut all = client.call(&queues::LIST).send().await?.body;
    for queue in &mut all.queues {
        while let Some(cursor) = queue.next_cursor.take() {
            let query = QueuesQuery { limit: None, cursor: Some(cursor) };
            let page = client.call(&queues::LIST).query(&query).send().await?.body;
            all.nodes_missing.extend(page.nodes_missing);
            all.missing_regions.extend(page.missing_regions);
            if let Some(next) = page.queues.into_iter().find(|next| next.queue == queue.queue) {
                queue.stranded.extend(next.stranded);
                queue.missing_versions.extend(next.missing_versions);
                queue.next_cursor = next.next_cursor;
            }
        }
    }
    all.nodes_missing.sort_unstable();
    all.nodes_missing.dedup();
    all.missing_regions.sort_unstable();
    all.missing_regions.dedup();
    Ok(all)
}

/// The description of a session, with all steps that run or wait.
pub(super) async fn description(client: &Client, id: &str) -> anyhow::Result<Reply<Description>> {
    let mut all = client.call(&DESCRIBE).path(id).send().await?;
    let mut steps = all.take_json_list("coming");
    while let Some(cursor) = all.body.next_cursor.take() {
        let query = DescribeQuery { cursor: Some(cursor) };
        let mut page = client.call(&DESCRIBE).path(id).query(&query).send().await?;
        steps.extend(page.take_json_list("coming"));
        all.body.pending.extend(page.body.pending);
        all.body.next_cursor = page.body.next_cursor;
    }
    all.json["coming"] = steps.into();
    if let Some(fields) = all.json.as_object_mut() {
        fields.shift_remove("next_cursor");
    }
    Ok(all)
}
