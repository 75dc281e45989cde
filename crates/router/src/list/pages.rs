//! Merges the pages of sessions, or of the inbox, of all regions.
//!
//! Items stay plain JSON, so that they keep the fields that a node of a later release has added.

use api::{
    Operation,
    cursor::{Place, Scan, cursor_of, inbox_cursor, page, parse_cursor, parse_inbox_cursor},
};
use axum::http::Method;
use ids::{SessionId, Timestamp};
use machine::InboxEntry;
use reqwest::Url;
use serde_json::{Value, json};

/// Maximum number of items per page, as for the list of a single region.
const LIMIT_MAX: usize = 500;

/// A parameter in the query of a request.
pub(super) fn parameter(target: &str, name: &str) -> Option<String> {
    let url = Url::parse("http://router").and_then(|base| base.join(target)).ok()?;
    url.query_pairs().find(|(given, _)| given == name).map(|(_, value)| value.into_owned())
}

/// The page size that a request asks for.
pub(super) fn limit(target: &str) -> usize {
    let limit = parameter(target, "limit").and_then(|limit| limit.parse().ok());
    limit.unwrap_or_else(api::sessions::default_limit).clamp(1, LIMIT_MAX)
}

/// Merges the same page of all regions, which continue at the same cursor. `None` if one of them is no such page.
pub(super) fn merge_pages(pages: Vec<Value>, target: &str) -> Option<Value> {
    match Operation::from_http(&Method::GET, target.split('?').next()?)? {
        Operation::ListSessions => merge(pages, limit(target)),
        Operation::ListInbox => merge_inboxes(pages, limit(target)),
        _ => None,
    }
}

fn merge(pages: Vec<Value>, limit: usize) -> Option<Value> {
    merge_by(pages, ("sessions", limit), place, |cursor| parse_cursor(cursor).ok(), cursor_of)
}

/// Approvals and paused sessions share one order, and so one cursor.
fn merge_inboxes(mut pages: Vec<Value>, limit: usize) -> Option<Value> {
    for page in &mut pages {
        if let Some(Value::Array(paused)) = page.get_mut("paused").map(Value::take) {
            page.get_mut("approvals")?.as_array_mut()?.extend(paused);
        }
    }
    let parse = |cursor: &str| parse_inbox_cursor(cursor).ok();
    let mut merged = merge_by(pages, ("approvals", limit), inbox_entry, parse, inbox_cursor)?;
    let paused: Vec<Value> =
        merged["approvals"].as_array_mut()?.extract_if(.., |item| is_paused(item)).collect();
    if !paused.is_empty() {
        merged["paused"] = paused.into();
    }
    Some(merged)
}

fn is_paused(item: &Value) -> bool {
    item.get("pause").is_some()
}

/// Merges the lists in `field`, whose items are ordered by their `position`.
fn merge_by<P: Ord + Copy>(
    pages: Vec<Value>,
    (field, limit): (&str, usize),
    position: fn(&Value) -> Option<P>,
    parse_cursor: fn(&str) -> Option<P>,
    cursor: fn(P) -> String,
) -> Option<Value> {
    let scan = |mut page: Value| {
        let Value::Array(items) = page.get_mut(field)?.take() else { return None };
        let found: Option<_> = items.into_iter().map(|item| Some((position(&item)?, item))).collect();
        let until = match page["next_cursor"].as_str() {
            Some(cursor) => Some(parse_cursor(cursor)?),
            None => None,
        };
        Some(Scan { found: found?, until })
    };
    let pending = pages.iter().filter_map(|page| page["geo_pending"].as_array());
    let pending: Vec<Value> = pending.flatten().cloned().collect();
    let scans: Option<Vec<_>> = pages.into_iter().map(scan).collect();
    let (items, next) = page(scans?, limit);
    let mut merged = json!({field: items, "next_cursor": next.map(cursor)});
    if !pending.is_empty() {
        merged["geo_pending"] = pending.into();
    }
    Some(merged)
}

/// The place of a session in the list.
fn place(session: &Value) -> Option<Place> {
    let created: jiff::Timestamp = session["created_at"].as_str()?.parse().ok()?;
    let id: SessionId = session["id"].as_str()?.parse().ok()?;
    Some((u64::MAX - u64::try_from(created.as_microsecond()).ok()?, id))
}

fn inbox_entry(approval: &Value) -> Option<InboxEntry> {
    let since: jiff::Timestamp = approval["since"].as_str()?.parse().ok()?;
    Some(InboxEntry {
        since: Timestamp(u64::try_from(since.as_microsecond()).ok()?),
        session: approval["session"].as_str()?.parse().ok()?,
        step: if is_paused(approval) { InboxEntry::PAUSE } else { approval["ref"].as_str()?.parse().ok()? },
    })
}

#[cfg(test)]
mod tests {
    use ids::{RegionId, ShardId};

    use super::*;

    fn session(region: u16, created: u64) -> Value {
        let id = SessionId::new(RegionId(region), ShardId(0), created.into());
        json!({"id": id.to_string(), "created_at": Timestamp(created * 1_000_000).to_string()})
    }

    #[test]
    fn pages_of_all_regions_have_every_session_once() {
        // Region 1 has every third session, region 2 the others.
        let region_of = |number: u64| if number.is_multiple_of(3) { 1 } else { 2 };
        let all: Vec<Value> = (1..=20).rev().map(|number| session(region_of(number), number)).collect();
        let (mut listed, mut after) = (Vec::new(), None);
        loop {
            let page_of = |region: &str| {
                let is_of = |session: &&Value| session["id"].as_str().unwrap().starts_with(region);
                let rest = all.iter().filter(is_of).filter(|session| place(session) > after);
                let mut found: Vec<Value> = rest.take(4).cloned().collect();
                let has_more = found.len() == 4;
                found.truncate(3);
                let next = found.last().and_then(place).filter(|_| has_more).map(cursor_of);
                json!({"sessions": found, "next_cursor": next})
            };
            let merged = merge(vec![page_of("ses_01"), page_of("ses_02")], 3).unwrap();
            let sessions = merged["sessions"].as_array().unwrap();
            assert!(sessions.len() <= 3);
            listed.extend(sessions.iter().cloned());
            let Some(next) = merged["next_cursor"].as_str() else { break };
            after = Some(parse_cursor(next).unwrap());
        }
        assert_eq!(listed, all);
        assert_eq!(merge(vec![json!({"code": "unauthenticated"})], 3), None);
    }

    #[test]
    fn the_inbox_of_all_regions_is_oldest_first() {
        let approval = |region, since: u64| json!({"session": session(region, 1)["id"], "ref": "0.1", "since": Timestamp(since).to_string()});
        let pages = [[approval(1, 1), approval(1, 4)], [approval(2, 2), approval(2, 3)]];
        let pages = pages.map(|approvals| json!({"approvals": approvals, "next_cursor": null}));
        let merged = merge_pages(pages.to_vec(), "/v1/inbox?limit=3").unwrap();
        assert_eq!(merged["approvals"], json!([approval(1, 1), approval(2, 2), approval(2, 3)]));
        assert_eq!(
            parse_inbox_cursor(merged["next_cursor"].as_str().unwrap()).ok(),
            inbox_entry(&approval(2, 3))
        );
    }

    #[test]
    fn items_keep_the_fields_of_a_later_release() {
        let mut item = session(1, 1);
        item["added_later"] = json!({"a": 1});
        assert_eq!(merge(vec![json!({"sessions": [item]})], 3).unwrap()["sessions"], json!([item]));
    }

    #[test]
    fn page_sizes_are_those_of_a_region() {
        assert_eq!(
            ["/v1/sessions", "/v1/sessions?label=a&limit=7", "/v1/sessions?limit=1000"].map(limit),
            [50, 7, 500]
        );
    }

    #[test]
    fn pending_sessions_of_all_regions_are_named() {
        let pages = ["a", "b"].map(|id| json!({"sessions": [], "geo_pending": [id]}));
        assert_eq!(merge(pages.to_vec(), 3).unwrap()["geo_pending"], json!(["a", "b"]));
    }

    #[test]
    fn paused_sessions_take_their_place_in_the_inbox() {
        let session = SessionId::default().to_string();
        let since = |second: u8| format!("2027-01-01T00:00:0{second}Z");
        let paused = |second| json!({"session": session, "pause": 3, "since": since(second)});
        let approval = json!({"session": session, "ref": "0.1", "since": "2027-01-01T00:00:02Z"});
        let pages = vec![
            json!({"approvals": [approval], "paused": [paused(3)]}),
            json!({"approvals": [], "paused": [paused(1)]}),
        ];
        let merged = merge_inboxes(pages, 2).unwrap();
        assert_eq!((&merged["paused"], &merged["approvals"]), (&json!([paused(1)]), &json!([approval])));
        assert!(merged["next_cursor"].as_str().unwrap().ends_with(".0.1"));
    }
}
