//! Merges the items of the lists of workers, alerts, tokens and queues.

use std::collections::BTreeMap;

use api::{
    queues::{Queue, QueueList},
    versions::VersionList,
};
use serde_json::{Value, json};

use super::limits;

/// The items in a field of a region's list, each with the name of the region.
pub(super) fn items(region: &str, list: &mut Value, field: &str) -> Option<Vec<Value>> {
    let Value::Array(mut items) = list.get_mut(field)?.take() else { return None };
    for item in &mut items {
        item.as_object_mut()?.insert("region".to_owned(), region.into());
    }
    Some(items)
}

pub(super) fn concatenate(lists: Vec<(&str, Value)>, field: &str) -> Option<Value> {
    let lists: Option<Vec<_>> =
        lists.into_iter().map(|(region, mut list)| items(region, &mut list, field)).collect();
    Some(json!({field: lists?.concat()}))
}

/// A region of release 0.4 lists no deliveries.
pub(super) fn alerts(mut lists: Vec<(&str, Value)>) -> Option<Value> {
    let deliveries: Vec<Value> =
        lists.iter_mut().filter_map(|(region, list)| items(region, list, "deliveries")).flatten().collect();
    let mut merged = concatenate(lists, "alerts")?;
    merged["deliveries"] = deliveries.into();
    Some(merged)
}

/// Merges lists, and keeps the nodes that any of them lacks.
pub(super) fn with_missing_nodes<'a>(
    lists: Vec<(&'a str, Value)>,
    merge: impl FnOnce(Vec<(&'a str, Value)>) -> Option<Value>,
) -> Option<Value> {
    let missing = lists.iter().filter_map(|(_, list)| list["nodes_missing"].as_array());
    let missing: Vec<Value> = missing.flatten().cloned().collect();
    let mut merged = merge(lists)?;
    if !missing.is_empty() {
        merged["nodes_missing"] = missing.into();
    }
    Some(merged)
}

/// Lists a token once if all regions have the same, with its last use in any. Otherwise, each region's copy is listed.
pub(super) fn tokens(lists: Vec<(&str, Value)>) -> Option<Value> {
    let regions = lists.len();
    let mut copies: BTreeMap<(String, String, String), Vec<Value>> = BTreeMap::new();
    for (region, mut list) in lists {
        for token in items(region, &mut list, "tokens")? {
            let text = |field: &str| token[field].as_str().unwrap_or_default().to_owned();
            copies.entry((text("tenant"), text("created_at"), text("id"))).or_default().push(token);
        }
    }
    let mut tokens = Vec::new();
    for mut copies in copies.into_values() {
        if copies.len() == regions && copies.iter().all(|copy| copy["revoked_at"] == copies[0]["revoked_at"])
        {
            copies.sort_by(|one, other| other["used_on"].as_str().cmp(&one["used_on"].as_str()));
            copies.truncate(1);
            copies[0].as_object_mut()?.remove("region");
        }
        tokens.append(&mut copies);
    }
    Some(json!({"tokens": tokens}))
}

/// Adds up the queues of the same name. The limit is that of the first region.
pub(super) fn queues(lists: Vec<(&str, Value)>) -> Option<Value> {
    let mut totals: BTreeMap<String, (Queue, Vec<(u64, u64)>)> = BTreeMap::new();
    for (_, list) in lists {
        for queue in serde_json::from_value::<QueueList>(list).ok()?.queues {
            let (total, running) = totals.entry(queue.queue.clone()).or_default();
            total.queue = queue.queue;
            total.waiting += queue.waiting;
            running.push((queue.running, queue.running_elsewhere.unwrap_or(0)));
            total.running = limits::total(running.iter().copied());
            total.workers += queue.workers;
            total.slots += queue.slots;
            total.missing_versions.extend(queue.missing_versions);
            total.add_stranded(queue.stranded, queue.next_cursor);
            if total.limit.is_none() {
                (total.limit, total.per_ms) = (queue.limit, queue.per_ms);
            }
        }
    }
    Some(json!({"queues": totals.into_values().map(|(total, _)| total).collect::<Vec<_>>()}))
}

/// Adds up the versions of the same queue and name.
pub(super) fn versions(lists: Vec<(&str, Value)>) -> Option<Value> {
    let mut total = VersionList::default();
    for (_, list) in lists {
        for version in serde_json::from_value::<VersionList>(list).ok()?.versions {
            total.add(version);
        }
    }
    Some(json!({"versions": total.versions}))
}
