//! Cuts the merged pages of workers, queues, tokens, tenants or budgets to one page.

use api::{
    Text,
    cursor::Scan,
    paging::{Listed, Paging, Position},
};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::pages::parameter;

/// The items of type `T` are in `field`. The page ends where the first page of a region does, because what follows
/// lacks that region's part.
pub(super) fn merge<'a, T: Listed + DeserializeOwned>(
    lists: Vec<(&'a str, Value)>,
    (field, target): (&str, &str),
    add_up: impl FnOnce(Vec<(&'a str, Value)>) -> Option<Value>,
) -> Option<Value> {
    let until = lists.iter().filter_map(|(_, list)| position(&list["next_cursor"])).min().map(|Text(at)| at);
    let mut merged = add_up(lists)?;
    let Value::Array(items) = merged.get_mut(field)?.take() else { return None };
    let found = items.into_iter().map(|item| Some((T::deserialize(&item).ok()?.position(), item)));
    let paging = Paging {
        limit: parameter(target, "limit").and_then(|limit| limit.parse().ok()),
        cursor: parameter(target, "cursor").and_then(|cursor| position(&cursor.into())),
    };
    let (items, next) = paging.select_from(Scan { found: found.collect::<Option<_>>()?, until });
    merged[field] = items.into();
    merged["next_cursor"] = json!(next);
    Some(merged)
}

fn position(cursor: &Value) -> Option<Text<Position>> {
    serde_json::from_value(cursor.clone()).ok()
}

#[cfg(test)]
mod tests {
    use api::{Operation, queues::Queue};

    use super::{super::merge_lists, *};

    #[test]
    fn pages_have_every_queue_once_with_the_tasks_of_all_regions() {
        let (mut listed, mut cursor) = (Vec::new(), None::<Text<Position>>);
        loop {
            let page = |names: &str| {
                let queue = |name: char| Queue { queue: name.into(), waiting: 1, ..Queue::default() };
                let paging = Paging { limit: Some(2), cursor: cursor.clone() };
                let (queues, next) = paging.select(names.chars().map(queue));
                json!({"queues": queues, "next_cursor": next})
            };
            let lists = vec![("eu", page("abcf")), ("us", page("bdef"))];
            let after = cursor.map(|cursor| format!("&cursor={cursor}")).unwrap_or_default();
            let target = format!("/v1/queues?limit=2{after}");
            let merged = merge_lists(Operation::ListQueues, lists, &target).unwrap();
            let queues = merged["queues"].as_array().unwrap();
            assert!(queues.len() <= 2);
            listed.extend(queues.iter().map(|of| json!([of["queue"], of["waiting"]])));
            cursor = position(&merged["next_cursor"]);
            if cursor.is_none() {
                break;
            }
        }
        assert_eq!(json!(listed), json!([["a", 1], ["b", 2], ["c", 1], ["d", 1], ["e", 1], ["f", 2]]));
    }
}
