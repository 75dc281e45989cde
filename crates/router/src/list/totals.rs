//! Merges the lists that have no pages: workers, alerts, budgets, tenants and queues.

use std::collections::BTreeMap;

use api::queues::{Queue, QueueList};
use serde_json::{Value, json};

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

/// Adds up the queues of the same name. The limit is that of the first region.
pub(super) fn queues(lists: Vec<(&str, Value)>) -> Option<Value> {
    let mut totals: BTreeMap<String, Queue> = BTreeMap::new();
    for (_, list) in lists {
        for queue in serde_json::from_value::<QueueList>(list).ok()?.queues {
            let total = totals.entry(queue.queue.clone()).or_default();
            total.queue = queue.queue;
            total.waiting += queue.waiting;
            total.running += queue.running;
            total.workers += queue.workers;
            total.slots += queue.slots;
            total.stranded.extend(queue.stranded);
            if total.limit.is_none() {
                (total.limit, total.per_ms) = (queue.limit, queue.per_ms);
            }
        }
    }
    Some(json!({"queues": totals.into_values().collect::<Vec<_>>()}))
}
