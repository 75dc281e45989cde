//! `LimitQueue`: how many tasks of a queue may run at once. Limits live in shard 0, and the engine enforces them.

use alloc::{boxed::Box, format, string::String, vec::Vec};

use crate::{
    Key, Outcome, Read, Row, ShardRow, Tables,
    apply::{Result, check_len},
    limits,
};

/// The limit of a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueLimit {
    /// How many tasks may run at once.
    pub tasks: u32,
    /// No more than these may be handed out within any period of this many milliseconds; 0 for any rate.
    pub per_ms: u32,
}

pub(crate) fn set_limit(
    tables: &mut impl Tables,
    (tenant, queue): (&str, &str),
    limit: Option<QueueLimit>,
) -> Result {
    check_len("name", tenant.len().max(queue.len()), limits::NAME_BYTES_MAX)?;
    let key = Key::QueueLimit(tenant.into(), queue.into());
    if limit.is_some() && tables.get(&key).is_none() {
        let count = queue_limits(tables, Some(tenant)).len() + 1;
        check_len("queues with a limit", count, limits::QUEUE_LIMITS_MAX)?;
    }
    match limit {
        Some(limit) => tables.put(key, Row::QueueLimit(limit)),
        None => tables.delete(&key),
    }
    let row = tables.shard();
    tables.put(Key::Shard, Row::Shard(Box::new(ShardRow { limited_at: row.position, ..row })));
    Ok(Outcome::Done)
}

/// Tenant, name and limit of the queues that have one: of one tenant, or of all.
pub fn queue_limits(tables: &impl Read, tenant: Option<&str>) -> Vec<(String, String, QueueLimit)> {
    let from = Key::QueueLimit(tenant.unwrap_or_default().into(), String::new());
    let to = Key::QueueLimit(
        tenant.map_or_else(|| char::MAX.into(), |tenant| format!("{tenant}\0")),
        String::new(),
    );
    let limit = |row| match row {
        (Key::QueueLimit(tenant, queue), Row::QueueLimit(limit)) => Some((tenant, queue, limit)),
        _ => None,
    };
    tables.scan(&from, &to, usize::MAX).into_iter().filter_map(limit).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemoryTables;

    #[test]
    fn each_tenant_has_a_bounded_number_of_limits() {
        let mut tables = MemoryTables::default();
        let limit = |tasks| QueueLimit { tasks, per_ms: 0 };
        let mut set = |tenant, queue: &str, tasks: Option<u32>| {
            set_limit(&mut tables, (tenant, queue), tasks.map(limit)).is_ok()
        };
        assert!((0..limits::QUEUE_LIMITS_MAX).all(|number| set("a", &format!("{number}"), Some(1))));
        assert!(!set("a", "more", Some(1)) && set("a", "0", Some(2)) && set("ab", "q", Some(0)));
        assert!(set("a", "0", None) && set("a", "more", Some(1)));
        assert_eq!(queue_limits(&tables, Some("ab")), [("ab".into(), "q".into(), limit(0))]);
        assert_eq!(queue_limits(&tables, None).len(), limits::QUEUE_LIMITS_MAX + 1);
    }
}
