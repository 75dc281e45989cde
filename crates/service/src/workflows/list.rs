//! Lists and counts the workflows that are applied.

use std::{collections::BTreeMap, sync::Arc};

use api::{
    Result, Text,
    workflows::{PAGE_MAX, WorkflowList, WorkflowSummary},
};
use consensus::Group;
use ids::ShardId;
use machine::{Definition, Key, Read, Row, WorkflowRow, rows_in_pages};

use super::{Workflows, applied_row};
use crate::{errors, pages::names_after};

/// Number of names after which a page ends, even if most are those of deleted workflows.
const PAGE_NAMES_MAX: usize = 10_000;
/// Number of workflows of a tenant, and of all tenants, that metrics can have series for before they run.
const MEASURED_MAX: (usize, usize) = (128, 4_096);

impl Workflows {
    /// The tenant's workflows, by name. A page begins after the workflow `after`; the first has the built-in ones too.
    pub async fn workflows(&self, tenant: &str, after: Option<&str>, limit: usize) -> Result<WorkflowList> {
        let group = self.shards.group(ShardId(0))?;
        self.shards.read(group).await?;
        let view = group.latest();
        let mut list = page(&view, tenant, after, limit.clamp(1, PAGE_MAX));
        view.check().map_err(errors::storage)?;
        for (name, _) in workflow::BUILTIN {
            if after.is_none() && applied_row(group, tenant, name)?.is_none() {
                list.workflows.push(WorkflowSummary {
                    name: name.to_owned(),
                    definition: None,
                    version: None,
                    applied_at: None,
                    built_in: true,
                    revision: 0,
                });
            }
        }
        Ok(list)
    }

    /// For metrics: the tenant, name and definition of the first workflows of each tenant, as this replica has them.
    pub fn applied(&self) -> Vec<(String, String, Arc<Definition>)> {
        let Ok(group) = self.shards.group(ShardId(0)) else { return Vec::new() };
        let (view, (of_tenant_max, all_max)) = (group.latest(), MEASURED_MAX);
        let first_of = |tenant: String| Key::Workflow(tenant, String::new());
        let (mut applied, mut from, end) = (Vec::new(), String::new(), first_of(char::MAX.to_string()));
        while applied.len() < all_max
            && let Some((Key::Workflow(tenant, _), _)) = view.scan(&first_of(from), &end, 1).pop()
        {
            let first = rows(&view, &tenant, None, of_tenant_max).take(of_tenant_max);
            applied
                .extend(first.filter_map(|(name, row)| {
                    Some((tenant.clone(), name, view.definition(row.definition)?))
                }));
            from = format!("{tenant}\0");
        }
        applied
    }
}

/// The number of a tenant's workflows on this replica.
pub(super) fn count(group: &Group, tenant: &str) -> Result<usize> {
    let view = group.latest();
    let applied =
        rows(&view, tenant, None, PAGE_MAX).filter(|(_, row)| row.definition != WorkflowRow::DELETED);
    let count = applied.count();
    view.check().map(|()| count).map_err(errors::storage)
}

/// The names that follow `after` with their rows, including those of deleted workflows.
fn rows(
    view: &impl Read,
    tenant: &str,
    after: Option<&str>,
    page_rows: usize,
) -> impl Iterator<Item = (String, Box<WorkflowRow>)> {
    rows_in_pages(view, names_after(Key::Workflow, tenant, after), page_rows).filter_map(|row| match row {
        (Key::Workflow(_, name), Row::Workflow(row)) => Some((name, row)),
        _ => None,
    })
}

fn page(view: &impl Read, tenant: &str, after: Option<&str>, limit: usize) -> WorkflowList {
    let (mut workflows, mut deleted, mut last) = (Vec::new(), BTreeMap::new(), None);
    for (name, row) in rows(view, tenant, after, limit + 1) {
        if workflows.len() == limit || workflows.len() + deleted.len() == PAGE_NAMES_MAX {
            return WorkflowList { workflows, next_cursor: last, deleted };
        }
        last = Some(name.clone());
        if row.definition == WorkflowRow::DELETED {
            deleted.insert(name, row.revision);
        } else {
            workflows.push(WorkflowSummary {
                name,
                definition: Some(Text(row.definition)),
                version: Some(row.version),
                applied_at: Some(Text(row.applied_at)),
                built_in: false,
                revision: row.revision,
            });
        }
    }
    WorkflowList { workflows, next_cursor: None, deleted }
}
