//! `PutDefinition`, `ApplyWorkflow` and `Unreferenced`.

use alloc::{boxed::Box, collections::BTreeSet, sync::Arc, vec::Vec};

use ids::{Digest, Position, ScopeId, SessionId, Timestamp};

use crate::{
    Definition, Key, Outcome, Read, Refusal, Revision, Row, Tables, UnreferencedRow, WorkflowRow,
    apply::{Result, check_len},
    limits,
};

impl WorkflowRow {
    /// Stands for the definition of a deleted workflow. Its row stays if it has a revision, so that no region that has
    /// missed the deletion brings the workflow back.
    pub const DELETED: Digest = Digest([0; 32]);
}

pub(crate) fn put_definition<T: Tables>(tables: &mut T, definition: &Arc<Definition>) -> Result {
    check_len("workflow", definition.source.len(), limits::VALUE_BYTES_MAX * 4)?;
    definition.check().map_err(|_| Refusal::InvalidDefinition)?;
    if reference_definition(tables, definition.hash).is_none() {
        tables.put(Key::Definition(definition.hash), Row::Definition(Arc::clone(definition)));
    }
    Ok(Outcome::Done)
}

pub(crate) fn apply_workflow<T: Tables>(
    tables: &mut T,
    now: Timestamp,
    (tenant, name): (&str, &str),
    definition: Digest,
    revision: Option<Revision>,
) -> Result {
    check_len("workflow name", name.len(), limits::NAME_BYTES_MAX)?;
    let deletes = definition == WorkflowRow::DELETED && tables.shard().has_level_4();
    if !deletes && reference_definition(tables, definition).is_none() {
        return Err(Refusal::UnknownDefinition(definition));
    }
    let key = Key::Workflow(tenant.into(), name.into());
    let before = if let Some(Row::Workflow(row)) = tables.get(&key) { Some(*row) } else { None };
    let stored = before.as_ref().map(|row| row.revision);
    let revision = match revision.filter(|_| tables.shard().has_level_4()) {
        None => stored.unwrap_or(0),
        Some(Revision::New(revision)) => revision.max(stored.unwrap_or(0).saturating_add(1)),
        Some(Revision::Copy(revision)) if stored < Some(revision) => revision,
        Some(Revision::Copy(_)) => return Ok(Outcome::Done),
    };
    if deletes && revision == 0 {
        if before.is_some() {
            tables.delete(&key);
        }
        return Ok(Outcome::Done);
    }
    // The versions end with the workflow, and begin anew with the next one of its name.
    let before = before.filter(|row| !deletes && row.definition != WorkflowRow::DELETED);
    let row = match before {
        Some(row) if row.definition == definition && row.revision == revision => return Ok(Outcome::Done),
        Some(row) if row.definition == definition => WorkflowRow { revision, ..row },
        Some(row) => {
            let earlier = row.versions().take(limits::WORKFLOW_VERSIONS_MAX - 1);
            let earlier = tables.shard().has_level_4().then(|| earlier.collect());
            WorkflowRow { definition, version: row.version + 1, applied_at: now, revision, earlier }
        }
        None => WorkflowRow { definition, version: 1, applied_at: now, revision, earlier: None },
    };
    tables.put(key, Row::Workflow(Box::new(row)));
    Ok(Outcome::Done)
}

/// Returns a definition that is about to be referenced, and removes its unreferenced mark.
pub(crate) fn reference_definition<T: Tables>(tables: &mut T, definition: Digest) -> Option<Arc<Definition>> {
    let found = tables.definition(definition)?;
    let unreferenced = Key::Unreferenced(definition);
    if tables.get(&unreferenced).is_some() {
        tables.delete(&unreferenced);
    }
    Some(found)
}

pub(crate) fn unreferenced<T: Tables>(tables: &mut T, definitions: &[Digest], at: Position) -> Result {
    check_len("definitions", definitions.len(), limits::UNREFERENCED_PER_COMMAND)?;
    let since = tables.shard().position;
    for &definition in definitions {
        let key = Key::Unreferenced(definition);
        match tables.get(&key) {
            // The scan began after the mark was set and found no reference; a later reference would have
            // removed the mark.
            Some(Row::Unreferenced(row)) if row.since <= at => {
                tables.delete(&key);
                tables.delete(&Key::Definition(definition));
            }
            // The scan is older than the mark.
            Some(_) => {}
            None if tables.definition(definition).is_some() => {
                tables.put(key, Row::Unreferenced(UnreferencedRow { since }));
            }
            None => {}
        }
    }
    Ok(Outcome::Done)
}

/// A search for definitions that neither a workflow name nor a session references.
///
/// It reads every session, unless each definition turns out to be referenced before that. The tables may change between
/// its pages: a reference that it misses is newer than the search, and has removed the mark of its definition.
#[derive(Debug, Clone)]
pub struct DefinitionSearch {
    at: Position,
    unreferenced: BTreeSet<Digest>,
    /// The first key of the next page.
    next: Key,
}

impl DefinitionSearch {
    /// Begins a search at the current position of the shard.
    #[must_use]
    pub fn new(tables: &impl Read) -> Self {
        let next = Key::Definition(Digest::default());
        Self { at: tables.shard().position, unreferenced: BTreeSet::new(), next }
    }

    /// Reads a page of `rows` rows, at least one. After the last page, returns the fields of
    /// [`Command::Unreferenced`](crate::Command::Unreferenced).
    pub fn advance(&mut self, tables: &impl Read, rows: usize) -> Option<(Vec<Digest>, Position)> {
        // The tables of definitions, workflows and sessions are adjacent, in this order.
        let end = Key::Scope(SessionId::default(), ScopeId::default());
        let mut page = tables.scan(&self.next, &end, rows + 1);
        let next = if page.len() > rows { page.pop() } else { None };
        for entry in page {
            match entry {
                (Key::Definition(definition), _) => self.unreferenced.insert(definition),
                (_, Row::Workflow(row)) => {
                    self.keep(row.versions().map(|version| version.definition));
                    continue;
                }
                (_, Row::Session(row)) => {
                    self.keep(row.definitions());
                    continue;
                }
                _ => continue,
            };
        }
        match next {
            Some((key, _)) if matches!(key, Key::Definition(_)) || !self.unreferenced.is_empty() => {
                self.next = key;
                None
            }
            _ => {
                // An import that has ended meanwhile has removed the marks of its definitions.
                let from = Key::Import(SessionId::default());
                let to = Key::Staged(SessionId::default(), Box::new(Key::Shard));
                for (_, row) in tables.scan(&from, &to, usize::MAX) {
                    if let Row::Import(row) = row {
                        self.keep(row.definitions.iter().copied());
                    }
                }
                Some((self.unreferenced.iter().copied().collect(), self.at))
            }
        }
    }

    fn keep(&mut self, definitions: impl Iterator<Item = Digest>) {
        for definition in definitions {
            self.unreferenced.remove(&definition);
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::String;

    use super::*;
    use crate::{MemoryTables, SessionLimits, ShardRow};

    #[test]
    fn a_copy_never_replaces_a_later_revision_and_a_client_always_does() {
        let mut tables = MemoryTables::default();
        tables.put(Key::Shard, Row::Shard(Box::new(ShardRow { machine_version: 4, ..ShardRow::default() })));
        let mut apply = |number: u8, revision| {
            let (hash, limits) = (Digest([number; 32]), SessionLimits::default());
            let (name, source, blocks, nodes) = (String::new(), String::new(), Vec::new(), Vec::new());
            let definition =
                Definition { hash, name, source, blocks, nodes, limits, retention_ms: 0, level_min: 0 };
            tables.put(Key::Definition(hash), Row::Definition(Arc::new(definition)));
            apply_workflow(&mut tables, Timestamp(1), ("t", "w"), hash, revision).unwrap();
            let Some(Row::Workflow(row)) = tables.get(&Key::Workflow("t".into(), "w".into())) else {
                panic!("no row")
            };
            (row.definition.0[0], row.revision)
        };
        assert_eq!(apply(1, Some(Revision::Copy(0))), (1, 0));
        assert_eq!(apply(2, Some(Revision::New(50))), (2, 50));
        assert_eq!(apply(3, Some(Revision::Copy(50))), (2, 50));
        assert_eq!(apply(3, Some(Revision::New(40))), (3, 51), "the clock of this router is behind");
        assert_eq!(apply(4, None), (4, 51), "only this region is meant");
        assert_eq!(apply(5, Some(Revision::Copy(60))), (5, 60));
        assert_eq!(apply(0, Some(Revision::New(70))), (0, 70), "deleted");
        assert_eq!(apply(5, Some(Revision::Copy(60))), (0, 70));
    }
}
