//! Cursors of lists, and how the results of several shards or regions become one page.

use ids::{SessionId, Timestamp};
use machine::InboxEntry;

use crate::error::{ApiError, Result};

/// Position of a session in a list: by age, newest first.
pub type Place = (u64, SessionId);

/// Result of scanning one shard, or one region, for a page.
pub struct Scan<T, P = Place> {
    /// Matches in order: up to one more than the page holds.
    pub found: Vec<(P, T)>,
    /// The last row scanned, if there may be more.
    pub until: Option<P>,
}

/// Merges the results of all shards into a page. Also returns where the next page continues, if there may be one.
pub fn page<T, P: Ord + Clone>(shards: Vec<Scan<T, P>>, limit: usize) -> (Vec<T>, Option<P>) {
    // End the page where the first shard with more rows stopped: what other shards have after that belongs to a
    // later page.
    let until = shards.iter().filter_map(|shard| shard.until.clone()).min();
    let mut found: Vec<(P, T)> = shards.into_iter().flat_map(|shard| shard.found).collect();
    found.retain(|(place, _)| until.as_ref().is_none_or(|until| place <= until));
    found.sort_by(|(a, _), (b, _)| a.cmp(b));
    let mut next = until;
    // The cursor could not tell items of one place apart, such as the questions of a task.
    let last = found.get(limit.saturating_sub(1)).map(|(place, _)| place);
    let len = found.partition_point(|(place, _)| last.is_none_or(|last| place <= last));
    if found.len() > len {
        found.truncate(len);
        next = found.last().map(|(place, _)| place.clone());
    }
    (found.into_iter().map(|(_, of)| of).collect(), next)
}

/// The text of a place, for clients.
pub fn cursor_of((age, id): Place) -> String {
    format!("{age}.{id}")
}

/// Reads what [`cursor_of`] has written.
pub fn parse_cursor(cursor: &str) -> Result<Place> {
    let parsed = cursor.split_once('.').and_then(|(age, id)| Some((age.parse().ok()?, id.parse().ok()?)));
    parsed.ok_or_else(|| ApiError::invalid("cursor: expected the `next_cursor` of a previous page"))
}

/// The text of a position in the inbox, for clients.
pub fn inbox_cursor(InboxEntry { since, session, step }: InboxEntry) -> String {
    format!("{}.{session}.{step}", since.0)
}

/// Reads what [`inbox_cursor`] has written.
pub fn parse_inbox_cursor(cursor: &str) -> Result<InboxEntry> {
    let parse = || {
        let (since, rest) = cursor.split_once('.')?;
        let (session, step) = rest.split_once('.')?;
        let since = Timestamp(since.parse().ok()?);
        Some(InboxEntry { since, session: session.parse().ok()?, step: step.parse().ok()? })
    };
    parse().ok_or_else(|| ApiError::invalid("cursor: expected the `next_cursor` of a previous page"))
}

#[cfg(test)]
mod tests {
    use ids::{RegionId, ShardId};

    use super::*;

    /// Few sessions match: one in 17, and a run of ten. A shard scans five rows per page.
    #[test]
    fn filtered_pages_list_every_session_exactly_once() {
        let rows: Vec<(u64, Place)> = (0..200u64)
            .map(|number| {
                let shard = u16::try_from(number * number % 3).unwrap_or(0);
                (number, (number / 4, SessionId::new(RegionId(0), ShardId(shard), number.into())))
            })
            .collect();
        let wanted = |number: &u64| number % 17 == 3 || (100..110).contains(number);
        for limit in [1, 3, 50] {
            let (mut listed, mut after) = (Vec::new(), None);
            loop {
                let shard = |shard: u16| {
                    let of_shard = rows.iter().filter(|(_, place)| place.1.shard() == ShardId(shard));
                    let scanned: Vec<_> = of_shard
                        .filter(|(_, place)| after.is_none_or(|after| *place > after))
                        .take(5)
                        .collect();
                    let last = scanned.last().map(|(_, place)| *place);
                    let until = last.filter(|_| scanned.len() == 5);
                    let found = scanned.into_iter().filter(|(number, _)| wanted(number));
                    Scan {
                        found: found.map(|(number, place)| (*place, *number)).take(limit + 1).collect(),
                        until,
                    }
                };
                let (found, next) = page((0..3).map(shard).collect(), limit);
                assert!(found.len() <= limit);
                listed.extend(found);
                let Some(next) = next else { break };
                assert!(after.is_none_or(|after| next > after), "every page makes progress");
                after = Some(next);
            }
            let mut all: Vec<u64> = rows.iter().map(|(number, _)| *number).filter(wanted).collect();
            listed.sort_unstable();
            all.sort_unstable();
            assert_eq!(listed, all, "pages of {limit}");
        }
    }
}
