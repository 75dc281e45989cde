//! Turns an ordinary command into entries for the witness, so that a world follows the rules of a single cluster.

use alloc::{collections::BTreeMap, vec::Vec};

use ids::Timestamp;

use super::rows::{Entry, Item};
use crate::{
    Command, Key, Read, Refusal, Revision, Row, Tables, TenantStatus, TokenId, TokenUpdate, catalog, queue,
    read_tenant, spend, tenant, token,
};

/// The entries that a command would make of the rows of shard 0. It has none unless it concerns an [`Item`].
///
/// That item is among them even if it stays as it is. Its new revision keeps out an earlier draft that is still on its
/// way.
///
/// # Errors
///
/// The shard would refuse the command.
pub fn draft(tables: &dyn Read, now: Timestamp, command: &Command) -> Result<Vec<Entry>, Refusal> {
    let mut draft = Draft { base: tables, changes: BTreeMap::new() };
    let item = match command {
        Command::Token(update) => {
            token::update(&mut draft, now, update)?;
            Item::Token(match update {
                TokenUpdate::Create { token, .. } => TokenId::of(&token.digest),
                TokenUpdate::Revoke(id) | TokenUpdate::Use(id) => *id,
            })
        }
        Command::ApplyWorkflow { tenant, name, definition, revision } => {
            let item = Item::Workflow(tenant.clone(), name.clone());
            if !matches!(item.read(&draft), Some(Row::Workflow(row)) if row.definition == *definition) {
                // A merge compares these revisions.
                let revision = revision.or(Some(Revision::New(now.0)));
                catalog::apply_workflow(&mut draft, now, (tenant, name), *definition, revision)?;
            }
            item
        }
        Command::Tenant { tenant: name, update } => {
            // Nothing outlasts a deletion. If it has just ended at the witness, this row would begin it again.
            if read_tenant(&draft, name).status == TenantStatus::Deleting {
                return Ok(Vec::new());
            }
            tenant::update(&mut draft, now, name, update)?;
            Item::Tenant(name.clone())
        }
        Command::LimitTenant { tenant, budget } => {
            spend::set_budget(&mut draft, tenant, *budget)?;
            Item::Budget(tenant.clone())
        }
        Command::LimitQueue { tenant, queue, limit } => {
            queue::set_limit(&mut draft, (tenant, queue), *limit)?;
            Item::Queue(tenant.clone(), queue.clone())
        }
        _ => return Ok(Vec::new()),
    };
    let mut items: Vec<Item> = draft.changes.keys().cloned().filter_map(Item::of).collect();
    if !items.contains(&item) {
        items.push(item);
    }
    let entry = |item: Item| Entry { revision: 0, row: item.read(&draft), item, is_decided: true };
    Ok(items.into_iter().map(entry).collect())
}

/// Tables whose writes stay in memory.
struct Draft<'a> {
    base: &'a dyn Read,
    changes: BTreeMap<Key, Option<Row>>,
}

impl Read for Draft<'_> {
    fn get(&self, key: &Key) -> Option<Row> {
        self.changes.get(key).map_or_else(|| self.base.get(key), Clone::clone)
    }

    /// The commands of items scan only before they write.
    fn scan(&self, from: &Key, to: &Key, limit: usize) -> Vec<(Key, Row)> {
        debug_assert!(self.changes.is_empty(), "a scan would miss the writes of a draft");
        self.base.scan(from, to, limit)
    }
}

impl Tables for Draft<'_> {
    fn put(&mut self, key: Key, row: Row) {
        self.changes.insert(key, Some(row));
    }

    fn delete(&mut self, key: &Key) {
        self.changes.insert(key.clone(), None);
    }
}
