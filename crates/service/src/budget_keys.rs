//! Lists and resets what budget keys have spent. The engine enforces their limits.

use std::sync::Arc;

use api::{
    ApiError, Result,
    budget_keys::{BudgetKeyPage, KeyBalance, KeysQuery, PAGE_MAX, add_up, check_key},
    error,
};
use consensus::Group;
use futures_util::future::try_join_all;
use itertools::Itertools as _;
use machine::{Command, Key, Row, TenantUpdate, read_key_spend, rows_in_pages};
use proto::peer::{SpendAnswer, SpendQuestion, spend_question::Subject};
use shares::Shares;
use storage::View;

use crate::{errors, pages, shards::Shards};

/// Number of rows that are read from a shard at once. A key may have one in every shard.
const ROWS_PER_READ: usize = 64;

/// Reads and resets the budget keys of tenants.
#[derive(Debug)]
pub struct BudgetKeys {
    pub(crate) shards: Shards,
    pub(crate) shares: Arc<Shares>,
}

impl BudgetKeys {
    /// A page of a tenant's keys in this region, with everything that was acknowledged before.
    ///
    /// # Errors
    ///
    /// The query is invalid, or a shard cannot be read.
    pub async fn list(&self, tenant: &str, query: KeysQuery) -> Result<BudgetKeyPage> {
        let limit = query.limit.clamp(1, PAGE_MAX);
        let mut keys = pages::names_after(Key::KeySpend, tenant, query.cursor.as_deref());
        if let Some(key) = &query.key {
            check_key("key", key)?;
            if query.cursor.is_some() {
                return Err(ApiError::invalid("key, cursor: expected only one of them"));
            }
            keys =
                Key::KeySpend(tenant.into(), key.clone())..Key::KeySpend(tenant.into(), format!("{key}\0"));
        }
        let groups = self.shards.read_all().await?;
        let wall = self.shards.node().clock().wall();
        let views: Vec<View<'_>> = groups.iter().map(|group| group.view()).collect();
        let of_shards = groups.iter().zip(&views).map(|(group, view)| {
            let now = group.now().unwrap_or(wall);
            rows_in_pages(view, keys.clone(), ROWS_PER_READ.min(limit + 1)).filter_map(move |row| match row {
                (Key::KeySpend(_, key), Row::KeySpend(row)) => Some(KeyBalance::new(key, &row, now)),
                _ => None,
            })
        });
        let sorted = of_shards.kmerge_by(|one: &KeyBalance, other: &KeyBalance| one.key < other.key);
        let (mut keys, has_more) = add_up(sorted, limit);
        views.iter().try_for_each(View::check).map_err(errors::storage)?;
        let next_cursor = keys.last().filter(|_| has_more).map(|last| last.key.clone());
        if keys.is_empty() {
            keys.extend(query.key.map(|key| KeyBalance { key, ..KeyBalance::default() }));
        }
        Ok(BudgetKeyPage { keys, next_cursor, missing_regions: Vec::new() })
    }

    /// Removes what a key has spent in all regions. The sessions that it has paused then go on.
    ///
    /// # Errors
    ///
    /// The key is invalid, or a shard or a region does not answer.
    pub async fn reset(&self, tenant: &str, key: &str) -> Result<()> {
        check_key("key", key)?;
        self.reset_here(tenant, key).await?;
        Box::pin(self.shares.reset_key_elsewhere(tenant, key)).await.map_err(|region| {
            let detail = format!("region number {} has not reset the key: repeat the request", region.0);
            ApiError::new(error::UNAVAILABLE, detail)
        })
    }

    async fn reset_here(&self, tenant: &str, key: &str) -> Result<()> {
        let groups = self.shards.read_all().await?;
        try_join_all(groups.into_iter().map(|group| self.reset_shard(group, tenant, key))).await.map(drop)
    }

    async fn reset_shard(&self, group: &Group, tenant: &str, key: &str) -> Result<()> {
        // A shard that has the row is at the feature level of the command.
        let has_row = {
            let view = group.view();
            let has_row = read_key_spend(&view, tenant, key).is_some();
            view.check().map_err(errors::storage)?;
            has_row
        };
        if has_row {
            let update = TenantUpdate::ResetBudgetKey(key.to_owned());
            self.shards.propose(group, Command::Tenant { tenant: tenant.to_owned(), update }).await?;
        }
        Ok(())
    }

    /// Answers another region.
    ///
    /// # Errors
    ///
    /// A shard cannot be read or changed, or the question is of a later release.
    pub async fn answer(&self, SpendQuestion { tenant, subject }: SpendQuestion) -> Result<SpendAnswer> {
        match subject.ok_or_else(|| ApiError::invalid("the question is of a later release"))? {
            Subject::Key(key) => self.shares.answer_key(&tenant, &key).await.map_err(errors::storage),
            Subject::ResetKey(key) => self.reset_here(&tenant, &key).await.map(|()| SpendAnswer::default()),
            Subject::Session(id) => {
                let id = id.parse().map_err(|_| ApiError::invalid("expected the id of a session"))?;
                Ok(Box::pin(self.shares.session_usage(&tenant, id)).await.unwrap_or_default())
            }
        }
    }
}
