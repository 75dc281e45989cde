//! Removes the data of deleted tenants, with the commands that the tenant could have sent itself.
//!
//! The leader of shard 0 does it, and keeps no state: whoever leads next finds what is left. In a world, every
//! region removes its own data, and none ends the deletion before all have.

use std::{collections::BTreeSet, ops::Range, time::Duration};

use api::Result;
use consensus::Group;
use futures_util::future::try_join_all;
use ids::Timestamp;
use machine::{
    Command, Key, MemoryUpdate, Read, Row, ScheduleUpdate, TenantStatus, TenantUpdate, tenant_ranges,
    tenant_rows,
};
use storage::View;
use tokio::time::sleep;

use super::{POLL, Quotas};
use crate::{errors, world};

/// Number of things that are removed at the same time, so that the other work of a shard goes on.
const PAGE: usize = 32;
/// Minimum duration of a deletion. Requests that were admitted before it began have arrived by then.
const DURATION_MIN: Duration = Duration::from_secs(2);

impl Quotas {
    pub(super) async fn keep_deleting(&self) {
        loop {
            sleep(POLL).await;
            let Ok(catalog) = self.catalog() else { continue };
            if !catalog.is_leader() || !self.look_for_rows() {
                continue;
            }
            let mut rows = tenant_rows(&catalog.latest(), usize::MAX);
            rows.retain(|(_, row)| row.status == TenantStatus::Deleting);
            for (tenant, row) in rows {
                let may_end = catalog.now().is_none_or(|now| now.since(row.since) >= DURATION_MIN);
                if let Err(error) = self.continue_deletion(&tenant, row.since, may_end).await {
                    tracing::debug!(tenant, %error, "the deletion of a tenant was interrupted; retrying");
                }
            }
        }
    }

    /// Asks for the removal of all that a tenant has, or ends its deletion if that is nothing.
    async fn continue_deletion(&self, tenant: &str, since: Timestamp, may_end: bool) -> Result<()> {
        let mut is_empty = true;
        for group in self.shards.read_all().await? {
            for (_, keys) in tenant_ranges(tenant) {
                is_empty &= !self.remove(group, tenant, keys).await?;
            }
        }
        if !is_empty || !may_end {
            return Ok(());
        }
        if !world::report_cleared(&self.shards, tenant, since).await? || !self.is_deleting(tenant).await? {
            return Ok(());
        }
        // The budget goes last, because its removal would have resumed the sessions that it has paused.
        let last = [
            Command::LimitTenant { tenant: tenant.into(), budget: None },
            Command::ClearCache { tenant: Some(tenant.into()) },
            Command::Tenant { tenant: tenant.into(), update: TenantUpdate::SetStatus(TenantStatus::Deleted) },
        ];
        self.propose_in_turn(self.catalog()?, last.into()).await?;
        tracing::info!(tenant, "deleted a tenant");
        Ok(())
    }

    /// Asks for the removal of what a range of keys stands for. Returns whether there was anything.
    async fn remove(&self, group: &Group, tenant: &str, mut keys: Range<Key>) -> Result<bool> {
        let mut is_found = false;
        loop {
            let (page, next) = read_page(group, &keys)?;
            if page.is_empty() {
                return Ok(is_found);
            }
            is_found = true;
            // A former leader must not remove what a new tenant of the same name has.
            if !self.is_deleting(tenant).await? {
                return Ok(true);
            }
            try_join_all(page.into_iter().map(|commands| self.propose_in_turn(group, commands))).await?;
            let Some(next) = next else { return Ok(true) };
            keys.start = next;
        }
    }

    /// Ignores refusals, such as that of a child which its parent still needs: the next round finds it again.
    async fn propose_in_turn(&self, group: &Group, commands: Vec<Command>) -> Result<()> {
        for command in commands {
            self.shards.propose_any(group, command).await?;
        }
        Ok(())
    }

    async fn is_deleting(&self, tenant: &str) -> Result<bool> {
        let catalog = self.catalog()?;
        self.shards.read(catalog).await?;
        Ok(catalog.is_leader() && self.tenant(tenant)?.status == TenantStatus::Deleting)
    }
}

/// The kinds of a tenant's data that any shard has.
pub(super) fn remaining(views: &[View<'_>], tenant: &str) -> Vec<String> {
    let is_left =
        |keys: &Range<Key>| views.iter().any(|view| !view.scan(&keys.start, &keys.end, 1).is_empty());
    let left = tenant_ranges(tenant).into_iter().filter(|(_, keys)| is_left(keys));
    let kinds: BTreeSet<_> = left.map(|(kind, _)| kind).collect();
    kinds.into_iter().map(str::to_owned).collect()
}

/// The commands that remove each of the first rows of a range, and the key of the next row.
fn read_page(group: &Group, keys: &Range<Key>) -> Result<(Vec<Vec<Command>>, Option<Key>)> {
    // Not the latest rows, whose tallies may be those of a summary.
    let view = group.view();
    let mut rows = view.scan(&keys.start, &keys.end, PAGE + 1);
    let next = if rows.len() > PAGE { rows.pop().map(|(key, _)| key) } else { None };
    let session = |(key, _): &(Key, Row)| match key {
        Key::ByTenant(_, _, id) => Some(Key::Session(*id)),
        _ => None,
    };
    view.prefetch(&rows.iter().filter_map(session).collect::<Vec<_>>());
    let page = rows.into_iter().map(|row| removal(&view, row)).collect();
    view.check().map_err(errors::storage)?;
    Ok((page, next))
}

fn removal(view: &impl Read, row: (Key, Row)) -> Vec<Command> {
    vec![match row {
        (Key::ByTenant(_, _, session), _)
            if view.session(session).is_some_and(|row| !row.status.is_ended()) =>
        {
            let reason = "its tenant is deleted".to_owned();
            return vec![Command::Cancel { session, reason }, Command::Delete { session }];
        }
        (Key::ByTenant(_, _, session), _) => Command::Delete { session },
        (Key::Schedule(tenant, name), _) => {
            Command::Schedule { tenant, name, update: ScheduleUpdate::Remove }
        }
        (Key::NamespaceName(tenant, namespace), _) => {
            Command::Memory { tenant, namespace, update: MemoryUpdate::Delete }
        }
        (Key::Conversation(tenant, name), Row::Conversation(row)) => {
            Command::DeleteConversation { tenant, name, id: row.id }
        }
        (Key::QueueLimit(tenant, queue), _) => Command::LimitQueue { tenant, queue, limit: None },
        (
            Key::Workflow(tenant, _)
            | Key::TenantToken(tenant, _)
            | Key::Tally(tenant)
            | Key::KeySpend(tenant, _)
            | Key::Versions(tenant),
            _,
        ) => Command::Tenant { tenant, update: TenantUpdate::Forget },
        _ => return Vec::new(),
    }]
}
