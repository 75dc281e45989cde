//! Agent memory: records that outlive the sessions that write them, in namespaces.
//!
//! Every write and every removal gets the next change number of its namespace. [`Key::MemoryChange`] has the latest
//! change of each record in that order, so an index learns what is new without reading everything else.

pub(crate) mod update;

use alloc::{boxed::Box, string::String, vec::Vec};

use ids::{NamespaceId, Timestamp};

use crate::{
    Effect, Embedding, Key, MemoryChangeRow, MemoryPolicy, MemoryRequest, MemoryRow, MemoryTimerKind,
    MemoryUpdate, MemoryUsageRow, NamespaceRow, NewMemory, NewVector, Outcome, Read, Refusal, Row, ShardRow,
    Tables,
    apply::{Result, check_len},
    limits, names, tally,
};

const HOUR_US: u64 = 3_600_000_000;

/// Finds a namespace.
pub fn namespace(tables: &impl Read, tenant: &str, name: &str) -> Option<(NamespaceId, NamespaceRow)> {
    let Some(Row::NamespaceName(id)) = tables.get(&Key::NamespaceName(tenant.into(), name.into())) else {
        return None;
    };
    row(tables, id).map(|row| (id, row))
}

fn row(tables: &impl Read, id: NamespaceId) -> Option<NamespaceRow> {
    match tables.get(&Key::Namespace(id)) {
        Some(Row::Namespace(row)) => Some(*row),
        _ => None,
    }
}

pub(crate) fn update<T: Tables>(
    tables: &mut T,
    now: Timestamp,
    (tenant, name): (&str, &str),
    update: &MemoryUpdate,
    effects: &mut Vec<Effect>,
) -> Result {
    check_len("tenant", tenant.len(), limits::NAME_BYTES_MAX)?;
    check_len("namespace", name.len(), limits::NAME_BYTES_MAX)?;
    match update {
        MemoryUpdate::Write { records, .. } => check_records(records)?,
        MemoryUpdate::Copy { records } => check_len("records", records.len(), limits::MEMORIES_PER_COMMAND)?,
        MemoryUpdate::Remove { keys, .. } => check_len("keys", keys.len(), limits::MEMORIES_PER_COMMAND)?,
        MemoryUpdate::Embed { vectors, .. } => {
            check_len("vectors", vectors.len(), limits::MEMORIES_PER_COMMAND)?;
            for of in vectors {
                check_len("vector", of.vector.len(), limits::MEMORY_VECTOR_BYTES_MAX)?;
            }
        }
        MemoryUpdate::Configure(_) | MemoryUpdate::Delete => {}
    }
    let found = namespace(tables, tenant, name);
    check_versions(tables, found.as_ref().map(|(id, _)| *id), update)?;
    let is_created =
        matches!(update, MemoryUpdate::Configure(_) | MemoryUpdate::Write { .. } | MemoryUpdate::Copy { .. });
    let (id, row) = match found {
        Some(found) => found,
        None if is_created => create(tables, now, tenant, name),
        None => return Ok(Outcome::Done),
    };
    let mut namespace = Namespace::new(tables, now, (id, row), effects);
    match update {
        MemoryUpdate::Configure(policy) => namespace.row.policy = *policy,
        MemoryUpdate::Write { request, records } => {
            if namespace.is_new(*request) {
                records.iter().for_each(|record| namespace.write(record));
            }
        }
        MemoryUpdate::Copy { records } => records.iter().for_each(|(key, row)| namespace.copy(key, row)),
        MemoryUpdate::Remove { request, keys, .. } => {
            if namespace.is_new(*request) {
                namespace.usage.deleted = keys.iter().map(|key| u64::from(namespace.remove(key))).sum();
            }
        }
        MemoryUpdate::Embed { id: read_in, model, vectors } => {
            if *read_in == id {
                vectors.iter().for_each(|of| namespace.embed(model, of));
            }
        }
        MemoryUpdate::Delete => {
            namespace.tables.delete(&Key::NamespaceName(tenant.into(), name.into()));
            names::keep_version(namespace.tables, (tenant, name), namespace.row.change);
            namespace.set_timer(now, MemoryTimerKind::Deleted);
        }
    }
    namespace.finish();
    Ok(Outcome::Done)
}

fn check_records(records: &[NewMemory]) -> core::result::Result<(), Refusal> {
    check_len("records", records.len(), limits::MEMORIES_PER_COMMAND)?;
    for record in records {
        check_len("key", record.key.len(), limits::MEMORY_KEY_BYTES_MAX)?;
        check_len("content", record.content.len(), limits::MEMORY_CONTENT_BYTES_MAX)?;
        check_len("metadata", record.metadata.len(), limits::MEMORY_METADATA_BYTES_MAX)?;
    }
    let bytes = records.iter().map(|record| record.content.len() + record.metadata.len()).sum();
    check_len("records", bytes, limits::MEMORY_UPDATE_BYTES_MAX)
}

/// Checks that records have the versions that an update expects, unless it has been applied before.
fn check_versions(
    tables: &impl Read,
    id: Option<NamespaceId>,
    update: &MemoryUpdate,
) -> core::result::Result<(), Refusal> {
    let (request, expected): (_, Vec<(&String, u64)>) = match update {
        MemoryUpdate::Write { request, records } => {
            (request, records.iter().filter_map(|record| Some((&record.key, record.if_version?))).collect())
        }
        MemoryUpdate::Remove { request, keys, if_version: Some(version) } => {
            (request, keys.iter().map(|key| (key, *version)).collect())
        }
        _ => return Ok(()),
    };
    let is_repeated = || id.and_then(|id| tables.get(&Key::MemoryRequest(id, request.id))).is_some();
    for (key, expected) in expected {
        let version = match id.and_then(|id| tables.get(&Key::Memory(id, key.clone()))) {
            Some(Row::Memory(row)) => row.version,
            _ => 0,
        };
        if version != expected && !is_repeated() {
            return Err(Refusal::OtherVersion { key: key.clone(), version });
        }
    }
    Ok(())
}

fn create<T: Tables>(
    tables: &mut T,
    now: Timestamp,
    tenant: &str,
    name: &str,
) -> (NamespaceId, NamespaceRow) {
    let shard = tables.shard();
    let namespaces = shard.namespaces + 1;
    let id = NamespaceId(namespaces);
    tables.put(Key::Shard, Row::Shard(Box::new(ShardRow { namespaces, ..shard })));
    tables.put(Key::NamespaceName(tenant.into(), name.into()), Row::NamespaceName(id));
    // Above the changes of an earlier namespace with this name: versions must not repeat.
    let by_position = shard.position.0.saturating_mul(limits::MEMORY_CHANGES_PER_POSITION);
    let change = names::first_version(&*tables, now, (tenant, name)).unwrap_or(0).max(by_position);
    let row = NamespaceRow {
        tenant: tenant.into(),
        name: name.into(),
        created_at: now,
        policy: MemoryPolicy::default(),
        change,
        forgotten: 0,
        records: 0,
        bytes: 0,
    };
    (id, row)
}

/// Fires the timers of namespaces that are due. Returns whether there may be more.
pub(crate) fn fire_timers<T: Tables>(tables: &mut T, now: Timestamp, effects: &mut Vec<Effect>) -> bool {
    let first = MemoryTimerKind::Change(0);
    let from = Key::MemoryTimer(Timestamp(0), NamespaceId(0), first);
    let to = Key::MemoryTimer(Timestamp(now.0.saturating_add(1)), NamespaceId(0), first);
    let due = tables.scan(&from, &to, limits::TIMERS_PER_COMMAND);
    let mut more = due.len() == limits::TIMERS_PER_COMMAND;
    for (key, _) in due {
        tables.delete(&key);
        let Key::MemoryTimer(_, id, kind) = key else { continue };
        // The rows of a deleted namespace may be gone.
        let Some(row) = row(tables, id) else { continue };
        let mut namespace = Namespace::new(&mut *tables, now, (id, row), &mut *effects);
        match kind {
            MemoryTimerKind::Change(change) => namespace.change_is_due(change),
            MemoryTimerKind::Request(request) => namespace.tables.delete(&Key::MemoryRequest(id, request)),
            MemoryTimerKind::Deleted => {
                if !namespace.sweep() {
                    continue;
                }
                more = true;
            }
        }
        namespace.finish();
    }
    more
}

/// A namespace that is being updated.
struct Namespace<'a, T> {
    tables: &'a mut T,
    now: Timestamp,
    id: NamespaceId,
    row: NamespaceRow,
    /// What this update has written and removed.
    usage: MemoryUsageRow,
    effects: &'a mut Vec<Effect>,
}

impl<'a, T: Tables> Namespace<'a, T> {
    fn new(
        tables: &'a mut T,
        now: Timestamp,
        (id, row): (NamespaceId, NamespaceRow),
        effects: &'a mut Vec<Effect>,
    ) -> Self {
        Self { tables, now, id, row, usage: MemoryUsageRow::default(), effects }
    }

    fn finish(mut self) {
        if self.usage != MemoryUsageRow::default() {
            self.record_usage();
        }
        tally::put(self.tables, Key::Namespace(self.id), Row::Namespace(Box::new(self.row)));
    }

    /// Adds this update to the current hour.
    fn record_usage(&mut self) {
        let hour = self.now.0 / HOUR_US;
        let key = Key::MemoryUsage(self.id, hour);
        let before = match self.tables.get(&key) {
            Some(Row::MemoryUsage(row)) => row,
            _ => {
                let oldest = Key::MemoryUsage(self.id, hour.saturating_sub(limits::MEMORY_USAGE_HOURS));
                // Each new hour removes up to two, so that old ones do not pile up.
                let old = self.tables.scan(&Key::MemoryUsage(self.id, 0), &oldest, 2);
                old.iter().for_each(|(key, _)| self.tables.delete(key));
                MemoryUsageRow::default()
            }
        };
        let row = MemoryUsageRow {
            written: before.written + self.usage.written,
            deleted: before.deleted + self.usage.deleted,
            expired: before.expired + self.usage.expired,
            records: self.row.records,
            bytes: self.row.bytes,
        };
        self.tables.put(key, Row::MemoryUsage(row));
    }

    fn set_timer(&mut self, at: Timestamp, kind: MemoryTimerKind) {
        self.tables.put(Key::MemoryTimer(at, self.id, kind), Row::Present);
        self.effects.push(Effect::Timer { at });
    }

    /// Whether a request was not seen before.
    fn is_new(&mut self, MemoryRequest { id, repeatable_ms }: MemoryRequest) -> bool {
        let key = Key::MemoryRequest(self.id, id);
        if self.tables.get(&key).is_some() {
            return false;
        }
        self.tables.put(key, Row::Present);
        let until = self.now.plus_millis(repeatable_ms.min(limits::MEMORY_REQUEST_MS));
        self.set_timer(until, MemoryTimerKind::Request(id));
        true
    }

    fn write(&mut self, new: &NewMemory) {
        self.take(&new.key);
        let expires_at = self.row.policy.expiry(new, self.now);
        let change = self.changed(&new.key, false);
        let row = MemoryRow {
            change,
            version: change,
            written_at: self.now,
            expires_at,
            importance: new.importance,
            content: new.content.clone(),
            metadata: new.metadata.clone(),
            embeddings: Vec::new(),
        };
        self.add(&new.key, row);
    }

    fn copy(&mut self, key: &str, row: &MemoryRow) {
        let is_expired = row.expires_at.is_some_and(|at| at <= self.now);
        if is_expired || self.tables.get(&Key::Memory(self.id, key.into())).is_some() {
            return;
        }
        let change = self.changed(key, false);
        // The clocks of two shards may differ.
        let written_at = row.written_at.min(self.now);
        self.add(key, MemoryRow { change, version: change, written_at, ..row.clone() });
    }

    fn add(&mut self, key: &str, row: MemoryRow) {
        self.usage.written += 1;
        self.row.records += 1;
        self.row.bytes += bytes(key, &row);
        self.put(key, row);
    }

    /// Stores a record whose last change is new.
    fn put(&mut self, key: &str, row: MemoryRow) {
        let (change, expires_at) = (row.change, row.expires_at);
        self.tables.put(Key::Memory(self.id, key.into()), Row::Memory(Box::new(row)));
        if let Some(at) = expires_at {
            self.set_timer(at, MemoryTimerKind::Change(change));
        }
    }

    /// Stores the vector of a record. That is a change, because indexes need it.
    fn embed(&mut self, model: &str, new: &NewVector) {
        let Some(Row::Memory(row)) = self.tables.get(&Key::Memory(self.id, new.key.clone())) else { return };
        if row.change != new.change {
            return;
        }
        self.forget_change(&row);
        let mut embeddings = row.embeddings;
        embeddings.retain(|of| of.model != model);
        if embeddings.len() >= limits::MEMORY_MODELS_MAX {
            embeddings.remove(0);
        }
        embeddings.push(Embedding { model: model.into(), vector: new.vector.clone() });
        let change = self.changed(&new.key, false);
        self.put(&new.key, MemoryRow { change, embeddings, ..*row });
    }

    /// Returns whether the record existed.
    fn remove(&mut self, key: &str) -> bool {
        let existed = self.take(key);
        if existed {
            let change = self.changed(key, true);
            let until = self.now.plus_millis(limits::MEMORY_REMOVAL_MS);
            self.set_timer(until, MemoryTimerKind::Change(change));
        }
        existed
    }

    /// Records the next change.
    fn changed(&mut self, key: &str, removed: bool) -> u64 {
        self.row.change += 1;
        let row = MemoryChangeRow { key: key.into(), removed };
        self.tables.put(Key::MemoryChange(self.id, self.row.change), Row::MemoryChange(row));
        self.row.change
    }

    /// Removes the rows of a record. Returns whether it existed.
    fn take(&mut self, name: &str) -> bool {
        let key = Key::Memory(self.id, name.into());
        let Some(Row::Memory(row)) = self.tables.get(&key) else { return false };
        self.tables.delete(&key);
        self.forget_change(&row);
        self.row.records -= 1;
        self.row.bytes -= bytes(name, &row);
        true
    }

    /// Removes the last change of a record and its timer.
    fn forget_change(&mut self, row: &MemoryRow) {
        self.tables.delete(&Key::MemoryChange(self.id, row.change));
        if let Some(at) = row.expires_at {
            self.tables.delete(&Key::MemoryTimer(at, self.id, MemoryTimerKind::Change(row.change)));
        }
    }

    /// Removes the record of a change, as it expires; or forgets the change if it removed a record.
    fn change_is_due(&mut self, change: u64) {
        let key = Key::MemoryChange(self.id, change);
        match self.tables.get(&key) {
            Some(Row::MemoryChange(MemoryChangeRow { key, removed: false })) => {
                self.usage.expired += u64::from(self.remove(&key));
            }
            Some(_) => {
                self.tables.delete(&key);
                self.row.forgotten = change;
            }
            None => {}
        }
    }

    /// Removes rows of a deleted namespace. Returns whether more remain.
    fn sweep(&mut self) -> bool {
        let (id, next) = (self.id, NamespaceId(self.id.0 + 1));
        let ranges = [
            Key::Memory(id, String::new())..Key::Memory(next, String::new()),
            Key::MemoryChange(id, 0)..Key::MemoryChange(next, 0),
            Key::MemoryRequest(id, 0)..Key::MemoryRequest(next, 0),
            Key::MemoryUsage(id, 0)..Key::MemoryUsage(next, 0),
        ];
        let limit = limits::SWEEP_ROWS_PER_COMMAND;
        if self.tables.delete_ranges(&ranges, limit) == limit {
            self.set_timer(self.now, MemoryTimerKind::Deleted);
            return true;
        }
        // Timers of its records and requests remain. They have no effect once this row is gone.
        tally::delete(self.tables, &Key::Namespace(id));
        false
    }
}

fn bytes(key: &str, row: &MemoryRow) -> u64 {
    (key.len() + row.content.len() + row.metadata.len()) as u64
}

impl MemoryPolicy {
    /// When a record expires that is written now; `None` for never.
    fn expiry(&self, new: &NewMemory, now: Timestamp) -> Option<Timestamp> {
        let Some(wanted) = new.expires_at else { return self.life_ms(new).map(|ms| now.plus_millis(ms)) };
        let longest_ms = match self.retention_ms {
            0 if wanted == NewMemory::NEVER => return None,
            0 => limits::MEMORY_LIFE_MS_MAX,
            retention_ms => retention_ms.min(limits::MEMORY_LIFE_MS_MAX),
        };
        Some(wanted.min(now.plus_millis(longest_ms)).max(now))
    }

    /// How long a record is kept, in milliseconds; `None` for as long as its namespace.
    fn life_ms(&self, new: &NewMemory) -> Option<u64> {
        let base = if new.long_term { self.long_term_ms } else { self.short_term_ms };
        let weighted =
            u128::from(base) * u128::from(new.weight) * (1_000 + u128::from(new.importance)) / 1_000_000;
        let weighted = u64::try_from(weighted).unwrap_or(u64::MAX).max(1);
        let lives = [(base, weighted), (self.retention_ms, self.retention_ms), (new.ttl_ms, new.ttl_ms)];
        let shortest = lives.into_iter().filter(|(limit, _)| *limit > 0).map(|(_, life)| life).min();
        shortest.map(|life| life.min(limits::MEMORY_LIFE_MS_MAX))
    }
}

#[cfg(test)]
mod tests;
