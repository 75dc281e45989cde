//! Agent memory: namespaces of records that outlive sessions.

pub(crate) mod convert;
mod documents;
mod split;
pub(crate) mod steps;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use api::{
    ApiError, Result, error,
    memory::{
        Change, Changes, ChangesQuery, Copied, FoundRecords, NamespaceInfo, NamespacePage, NewRecord, Period,
        RECORDS_MAX, Record, RecordPage, SearchBody, Settings, Usage, VerifiedMemory,
    },
};
use consensus::Group;
use ids::{NamespaceId, Timestamp};
use machine::{
    Command, Feature, Key, MemoryPolicy, MemoryRequest, MemoryUpdate, MemoryUsageRow, Name, NameKind,
    NamespaceRow, Read as _, Row, limits,
};
use memory::{Memory, Namespace, WithRecords};
use storage::View;
use tokio::{sync::watch, time::Instant};

use crate::{
    errors,
    names::{Names, named},
    quotas::Quotas,
    shards::Shards,
    waits::WaitLimit,
};

/// Size of the contents at which a page or the result of a search ends, in bytes. gRPC clients take responses of up to
/// 4 MiB unless told otherwise.
const PAGE_BYTES: usize = 2 << 20;
/// Maximum number of namespaces per page.
const NAMESPACES_MAX: usize = 500;

/// How long a node may repeat a request, in milliseconds. It gives up after a few seconds.
const REPEATABLE_MS: u64 = 60_000;

/// How often a namespace is checked for changes while a request waits for them.
const CHANGES_INTERVAL: Duration = Duration::from_millis(200);
/// How long a request may wait for changes. Proxies end those that take much longer.
const CHANGES_WAIT_MAX: Duration = Duration::from_secs(20);

/// A new request, which the node repeats until its outcome is known.
fn request() -> MemoryRequest {
    MemoryRequest { id: rand::random(), repeatable_ms: REPEATABLE_MS }
}

/// The name of a namespace, if it is valid.
fn name_of(tenant: &str, namespace: &str) -> Result<Name> {
    memory::check_namespace(namespace).map_err(errors::invalid_memory)?;
    Ok(Name::new(NameKind::Namespace, tenant, namespace))
}

/// Reads, writes and searches the tenants' namespaces.
pub struct AgentMemory {
    shards: Shards,
    pub(crate) names: Names,
    memory: Arc<Memory>,
    quotas: Arc<Quotas>,
    wait_limit: WaitLimit,
    stopping: watch::Receiver<bool>,
}

impl AgentMemory {
    /// Creates the service. `memory` holds the search indexes, which it shares with the engines.
    #[must_use]
    pub fn new(
        names: Names,
        memory: Arc<Memory>,
        quotas: Arc<Quotas>,
        wait_limit: WaitLimit,
        stopping: watch::Receiver<bool>,
    ) -> Self {
        Self { shards: names.shards.clone(), names, memory, quotas, wait_limit, stopping }
    }

    /// What the searches of this node have taken, for steps and the API.
    #[must_use]
    pub fn statistics(&self) -> memory::Statistics {
        self.memory.statistics()
    }

    /// The tenant's namespaces, by name. A page begins after the namespace `after`.
    pub async fn namespaces(&self, tenant: &str, after: Option<&str>, limit: usize) -> Result<NamespacePage> {
        let read = |view: &View<'_>, (_, row)| {
            let Row::NamespaceName(id) = row else { return None };
            let Some(Row::Namespace(row)) = view.get(&Key::Namespace(id)) else { return None };
            Some((row.name.clone(), NamespaceInfo::from(row.as_ref())))
        };
        let limit = limit.clamp(1, NAMESPACES_MAX);
        let (namespaces, next_cursor) =
            self.shards.page_by_name(Key::NamespaceName, tenant, (after, limit), read).await?;
        self.shards.until_all_copied().await?;
        Ok(NamespacePage { namespaces, next_cursor, missing_regions: Vec::new() })
    }

    /// A namespace.
    pub async fn namespace(&self, tenant: &str, name: &str) -> Result<NamespaceInfo> {
        let read = |group: &Group| self.find_namespace(group, tenant, name);
        self.read(tenant, name, read).await.map(|(_, row)| NamespaceInfo::from(&row))
    }

    /// Changes the given settings of a namespace.
    pub async fn configure_memory(
        &self,
        tenant: &str,
        name: &str,
        settings: &Settings,
    ) -> Result<NamespaceInfo> {
        let policy = convert::policy(self.policy(tenant, name).await?, settings)?;
        self.update_memory(tenant, name, MemoryUpdate::Configure(policy)).await?;
        self.namespace(tenant, name).await
    }

    /// The settings of a namespace, or those of a new one.
    async fn policy(&self, tenant: &str, name: &str) -> Result<MemoryPolicy> {
        let group = self.names.locate(&name_of(tenant, name)?).await?;
        let view = group.latest();
        let found = machine::namespace(&view, tenant, name);
        view.check().map_err(errors::storage)?;
        Ok(found.map(|(_, row)| row.policy).unwrap_or_default())
    }

    /// Deletes a namespace with all its records.
    pub async fn delete_namespace(&self, tenant: &str, name: &str) -> Result<()> {
        self.update_memory(tenant, name, MemoryUpdate::Delete).await?;
        self.names.give_up(&name_of(tenant, name)?).await;
        Ok(())
    }

    /// Writes records, all or none. Returns their keys.
    pub async fn write_records(
        &self,
        tenant: &str,
        name: &str,
        records: Vec<NewRecord>,
    ) -> Result<Vec<String>> {
        let mut records = records.into_iter().map(convert::new_memory).collect::<Result<Vec<_>>>()?;
        if records.iter().any(|record| record.expires_at.is_some()) {
            let (node, group) = (self.shards.node(), self.group_of_memory(tenant, name)?);
            if !node.reaches_level(group, Feature::MemoryExpiry.level()).await.map_err(errors::request)? {
                let (policy, now) = (self.policy(tenant, name).await?, node.clock().wall());
                records.iter_mut().for_each(|record| convert::approximate_expiry(record, policy, now));
            }
        }
        let keys = records.iter().map(|record| record.key.clone()).collect();
        self.update_memory(tenant, name, MemoryUpdate::Write { request: request(), records }).await?;
        Ok(keys)
    }

    /// Deletes a record, if it exists; with `if_version`, only this version.
    pub async fn delete_record(
        &self,
        tenant: &str,
        name: &str,
        key: String,
        if_version: Option<u64>,
    ) -> Result<()> {
        let update = MemoryUpdate::Remove { request: request(), keys: vec![key], if_version };
        self.update_memory(tenant, name, update).await
    }

    async fn update_memory(&self, tenant: &str, name: &str, update: MemoryUpdate) -> Result<()> {
        match &update {
            MemoryUpdate::Write { records, .. } => {
                records
                    .iter()
                    .try_for_each(|record| memory::check_key(&record.key))
                    .map_err(errors::invalid_memory)?;
            }
            MemoryUpdate::Remove { keys, .. } => {
                keys.iter().try_for_each(|key| memory::check_key(key)).map_err(errors::invalid_memory)?
            }
            MemoryUpdate::Configure(_)
            | MemoryUpdate::Copy { .. }
            | MemoryUpdate::Embed { .. }
            | MemoryUpdate::Delete => {}
        }
        let (group, of) = (self.group_of_memory(tenant, name)?, name_of(tenant, name)?);
        let held = match update {
            _ if self.shards.mesh().is_none() => None,
            MemoryUpdate::Configure(_) | MemoryUpdate::Write { .. } | MemoryUpdate::Copy { .. } => {
                self.names.claim(of).await?
            }
            MemoryUpdate::Remove { .. } | MemoryUpdate::Embed { .. } | MemoryUpdate::Delete => {
                self.names.locate(&of).await.map(|_| None)?
            }
        };
        let _reservation = self.quotas.admit_update(group, (tenant, name), &update).await?;
        let (tenant, namespace) = (tenant.to_owned(), name.to_owned());
        self.shards.propose(group, named(held, Command::Memory { tenant, namespace, update })).await.map(drop)
    }

    /// A record.
    pub async fn record(&self, tenant: &str, name: &str, key: &str) -> Result<Record> {
        let read = |group: &Group| {
            let view = group.latest();
            let found = machine::namespace(&view, tenant, name);
            let record = found.and_then(|(id, _)| view.get(&Key::Memory(id, key.into())));
            view.check().map_err(errors::storage)?;
            match record {
                Some(Row::Memory(record)) => Ok(convert::record(key.to_owned(), &record)),
                _ => Err(ApiError::not_found(format!("record {key:?} in the namespace {name:?}"))),
            }
        };
        self.read(tenant, name, read).await
    }

    /// The records whose keys begin with `prefix`, by key. A page begins after the record `after`.
    pub async fn records(
        &self,
        tenant: &str,
        name: &str,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<RecordPage> {
        let read = |group: &Group| {
            let (id, _) = self.find_namespace(group, tenant, name)?;
            let limit = limit.clamp(1, RECORDS_MAX);
            let from = after.map_or_else(String::new, |after| format!("{after}\0"));
            let (from, to) =
                (Key::Memory(id, from.max(prefix.into())), Key::Memory(NamespaceId(id.0 + 1), String::new()));
            let view = group.latest();
            let (mut records, mut room, mut is_last) = (Vec::<Record>::new(), PAGE_BYTES, true);
            for (key, row) in view.scan(&from, &to, limit + 1) {
                let (Key::Memory(_, key), Row::Memory(row)) = (key, row) else { continue };
                if !key.starts_with(prefix) {
                    break;
                }
                if records.len() == limit || room == 0 {
                    is_last = false;
                    break;
                }
                room = room.saturating_sub(row.content.len() + row.metadata.len());
                records.push(convert::record(key, &row));
            }
            view.check().map_err(errors::storage)?;
            let next_cursor = records.last().filter(|_| !is_last).map(|last| last.key.clone());
            Ok(RecordPage { records, next_cursor })
        };
        self.read(tenant, name, read).await
    }

    /// The records that match a text best.
    pub async fn search_memory(&self, tenant: &str, name: &str, search: SearchBody) -> Result<FoundRecords> {
        let query = convert::query(search)?;
        let group = self.names.locate(&name_of(tenant, name)?).await?;
        let namespace = Namespace { group: group.clone(), tenant: tenant.into(), name: name.into() };
        let found = self.memory.search(&namespace, query).await.map_err(errors::memory)?;
        self.shards.until_copied(group).await?;
        let mut room = PAGE_BYTES;
        let fitting = found.matches.into_iter().take_while(|found| {
            let is_fitting = room > 0;
            room = room.saturating_sub(found.record.content.len() + found.record.metadata.len());
            is_fitting
        });
        let (records, without_vector) = (fitting.map(convert::record_match).collect(), found.without_vector);
        Ok(FoundRecords { records, degraded: found.degraded.or(found.embedding_failure), without_vector })
    }

    /// Compares the vectors of a namespace in Redis with its records.
    pub async fn verify_memory(&self, tenant: &str, name: &str) -> Result<VerifiedMemory> {
        let namespace = self.memory_namespace(tenant, name).await?;
        self.memory.verify(&namespace).await.map(convert::verified).map_err(errors::memory)
    }

    /// Removes the vectors of a namespace from Redis, so that the next searches write them again.
    pub async fn reindex_memory(&self, tenant: &str, name: &str) -> Result<()> {
        let namespace = self.memory_namespace(tenant, name).await?;
        self.memory.reindex(&namespace).await.map_err(errors::memory)
    }

    /// An existing namespace, whose shard is read with all that was acknowledged.
    async fn memory_namespace(&self, tenant: &str, name: &str) -> Result<Namespace> {
        let group = self.names.locate(&name_of(tenant, name)?).await?;
        self.find_namespace(group, tenant, name)?;
        Ok(Namespace { group: group.clone(), tenant: tenant.into(), name: name.into() })
    }

    /// Copies all records of a namespace into a new one in the same region, as they are at one moment.
    pub async fn copy_memory(&self, tenant: &str, from: &str, to: &str) -> Result<Copied> {
        let target = self.group_of_memory(tenant, to)?;
        let source = self.names.locate(&name_of(tenant, from)?).await?;
        self.shards.read(target).await?;
        let exists = {
            let view = target.latest();
            let exists = machine::namespace(&view, tenant, to).is_some();
            view.check().map(|()| exists).map_err(errors::storage)?
        };
        if exists {
            let detail = format!("the namespace {to:?} exists: delete it first, or choose another name");
            return Err(ApiError::new(error::CONFLICT, detail));
        }
        let view = source.view();
        let found = machine::namespace(&view, tenant, from);
        view.check().map_err(errors::storage)?;
        let (id, row) = found.ok_or_else(|| ApiError::not_found(format!("namespace {from:?}")))?;
        // Each page is admitted again, but a copy that cannot be complete should not begin.
        drop(self.quotas.admit_records(tenant, row.records).await?);
        self.names.take(name_of(tenant, to)?).await?;
        self.update_memory(tenant, to, MemoryUpdate::Configure(row.policy)).await?;
        let (mut next, end) = (String::new(), Key::Memory(NamespaceId(id.0 + 1), String::new()));
        loop {
            let page = view.scan(&Key::Memory(id, next.clone()), &end, limits::MEMORIES_PER_COMMAND);
            view.check().map_err(errors::storage)?;
            let (mut records, mut bytes) = (Vec::new(), 0);
            for of in page {
                let (Key::Memory(_, key), Row::Memory(row)) = of else { continue };
                next = format!("{key}\0");
                bytes += row.content.len() + row.metadata.len() + limits::MEMORY_VECTOR_BYTES_MAX;
                records.push((key, *row));
                if bytes >= limits::MEMORY_UPDATE_BYTES_MAX {
                    break;
                }
            }
            if records.is_empty() {
                return Ok(Copied { records: row.records, change: row.change });
            }
            self.update_memory(tenant, to, MemoryUpdate::Copy { records }).await?;
        }
    }

    /// What has changed in a namespace. If nothing has, waits for a change or until the node is stopping.
    pub async fn next_memory_changes(
        &self,
        tenant: &str,
        name: &str,
        query: ChangesQuery,
    ) -> Result<Changes> {
        let ChangesQuery { mut after, wait_ms } = query;
        let _permit = (wait_ms > 0).then(|| self.wait_limit.acquire(tenant)).transpose()?;
        let mut stopping = self.stopping.clone();
        let until = Instant::now() + Duration::from_millis(wait_ms).min(CHANGES_WAIT_MAX);
        loop {
            let changes = self.memory_changes(tenant, name, after).await?;
            if !changes.changes.is_empty() || Instant::now() >= until || *stopping.borrow_and_update() {
                return Ok(changes);
            }
            after = Some(changes.next);
            // Times out, unless the node is stopping.
            let _ = tokio::time::timeout(CHANGES_INTERVAL, stopping.changed()).await;
        }
    }

    /// What has changed in a namespace after one of its changes; without one, only the number of the last change.
    async fn memory_changes(&self, tenant: &str, name: &str, after: Option<u64>) -> Result<Changes> {
        let read = |group: &Group| {
            let (id, row) = self.find_namespace(group, tenant, name)?;
            let view = group.view();
            let after = after.unwrap_or(row.change).min(row.change);
            let (from, to) = (Key::MemoryChange(id, after + 1), Key::MemoryChange(id, row.change + 1));
            let (mut changes, mut next, mut room) = (Vec::new(), row.change, PAGE_BYTES);
            let page = WithRecords(&view).scan(&from, &to, RECORDS_MAX);
            let is_last = page.len() < RECORDS_MAX;
            let mut last = after;
            for (key, change) in page {
                let (Key::MemoryChange(_, number), Row::MemoryChange(change)) = (key, change) else {
                    continue;
                };
                if room == 0 {
                    next = last;
                    break;
                }
                last = number;
                if !is_last {
                    next = number;
                }
                let record = match view.get(&Key::Memory(id, change.key.clone())) {
                    // Since then, the record has only got a vector.
                    Some(Row::Memory(row)) if row.version <= after => continue,
                    Some(Row::Memory(row)) => {
                        room = room.saturating_sub(row.content.len() + row.metadata.len());
                        Some(convert::record(change.key.clone(), &row))
                    }
                    _ => None,
                };
                changes.push(Change { key: change.key, record });
            }
            view.check().map_err(errors::storage)?;
            // Removals are remembered for an hour.
            Ok(Changes { changes, next, complete: after >= row.forgotten })
        };
        self.read(tenant, name, read).await
    }

    /// What happened in a namespace in the last 90 days, by hour or by day in UTC. Periods without changes are left
    /// out.
    pub async fn memory_usage(&self, tenant: &str, name: &str, period: Period) -> Result<Vec<Usage>> {
        let read = |group: &Group| {
            let (id, _) = self.find_namespace(group, tenant, name)?;
            let view = group.latest();
            let hour = view.shard().now.0 / 3_600_000_000;
            // Older rows remain until there is a new one.
            let oldest = hour.saturating_sub(limits::MEMORY_USAGE_HOURS);
            let (from, to) = (Key::MemoryUsage(id, oldest), Key::MemoryUsage(NamespaceId(id.0 + 1), 0));
            let mut periods: BTreeMap<u64, MemoryUsageRow> = BTreeMap::new();
            for (key, row) in view.scan(&from, &to, usize::MAX) {
                let (Key::MemoryUsage(_, hour), Row::MemoryUsage(row)) = (key, row) else { continue };
                let begin = hour - hour % period.hours();
                let before = periods.entry(begin).or_default();
                *before = MemoryUsageRow {
                    written: before.written + row.written,
                    deleted: before.deleted + row.deleted,
                    expired: before.expired + row.expired,
                    ..row
                };
            }
            view.check().map_err(errors::storage)?;
            let from = |hour: u64| Timestamp::from_millis(hour * 3_600_000);
            Ok(periods.iter().map(|(hour, row)| Usage::new(from(*hour), row)).collect())
        };
        self.read(tenant, name, read).await
    }

    /// Reads from the shard of a namespace, and waits until what was read cannot be lost.
    async fn read<T>(&self, tenant: &str, name: &str, read: impl FnOnce(&Group) -> Result<T>) -> Result<T> {
        let group = self.names.locate(&name_of(tenant, name)?).await?;
        let result = read(group);
        self.shards.until_copied(group).await?;
        result
    }

    fn group_of_memory(&self, tenant: &str, name: &str) -> Result<&Group> {
        self.names.group(&name_of(tenant, name)?)
    }

    fn find_namespace(&self, group: &Group, tenant: &str, name: &str) -> Result<(NamespaceId, NamespaceRow)> {
        let view = group.latest();
        let found = machine::namespace(&view, tenant, name);
        view.check().map_err(errors::storage)?;
        found.ok_or_else(|| ApiError::not_found(format!("namespace {name:?}")))
    }
}
