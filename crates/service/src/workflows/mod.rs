//! Workflows: resolving names and sources to definitions.

mod exposed;
pub(crate) mod graph;
mod inputs;
mod list;
mod policy;
mod roles;
mod room;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use api::{
    ApiError, Result, Text, error,
    workflows::{AppliedWorkflow, Workflow, WorkflowVersion},
};
use consensus::Group;
use engine::Services;
use evaluator::{Caller, EvalRequest, Evaluator};
use ids::ShardId;
use machine::{Command, Definition, Key, Read as _, Revision, Row, WorkflowRow};
use tokio::task::block_in_place;
use workflow::{Declared, SpecCache};

pub use self::roles::misspelt_roles;
use self::{graph::graph, roles::Roles, room::Room};
use crate::{errors, shards::Shards, world};

/// How long a start waits for a definition that is on its way from another region.
const FETCH_WAIT: Duration = Duration::from_secs(3);

/// A workflow, by name or in full.
#[derive(Debug, Clone)]
pub enum WorkflowRef {
    /// The name of an applied or built-in workflow.
    Name(String),
    /// A source in YAML or JSON.
    Source(String),
}

/// The workflow under which a session is counted.
#[derive(Debug, Clone)]
pub(crate) struct Release {
    pub(crate) name: String,
    /// 0 for a built-in workflow, or one that is given in full.
    pub(crate) version: u32,
}

/// Compiles workflows, and keeps them under their names in shard 0.
pub struct Workflows {
    shards: Shards,
    pub(crate) evaluator: Arc<Evaluator>,
    specs: Arc<SpecCache>,
    tools: Arc<tools::Tools>,
    pub(crate) roles: Roles,
    room: Room,
}

impl Workflows {
    /// Creates the service. `roles` names the roles for which this node has models.
    #[must_use]
    pub fn new(shards: Shards, services: &Services, roles: BTreeSet<String>) -> Self {
        Self {
            shards,
            evaluator: Arc::clone(&services.evaluator),
            specs: Arc::clone(&services.specs),
            tools: Arc::clone(&services.tools),
            roles: Roles::new(roles),
            room: Room::new(api::workflows::WORKFLOWS_MAX),
        }
    }

    /// Resolves a name or source to its definition. A replica that lags may return an earlier version of a name:
    /// asking the leader would add a round trip to every start.
    pub(crate) async fn definition(
        &self,
        tenant: &str,
        workflow: &WorkflowRef,
    ) -> Result<(Release, Arc<Definition>)> {
        match workflow {
            WorkflowRef::Source(source) => {
                let definition = Box::pin(self.compile(tenant, "workflow", source)).await?;
                Ok((Release { name: definition.name.clone(), version: 0 }, definition))
            }
            WorkflowRef::Name(name) => {
                let group = self.shards.group(ShardId(0))?;
                let (version, definition) = match named(group, tenant, name)? {
                    Some(found) => found,
                    None => {
                        // This replica may lag behind: catch up, then look again.
                        Box::pin(self.shards.read(group)).await?;
                        Box::pin(until_fetched(group, tenant, name)).await?;
                        self.named_or_builtin(group, tenant, name)?
                    }
                };
                Ok((Release { name: name.clone(), version }, definition))
            }
        }
    }

    /// Compiles a workflow and publishes it under its name.
    pub async fn apply_workflow(
        &self,
        tenant: &str,
        source: &str,
        revision: Option<Revision>,
    ) -> Result<AppliedWorkflow> {
        let definition = self.compile(tenant, "workflow", source).await?;
        self.check_policy(tenant, &definition)?;
        let (name, hash) = (definition.name.clone(), definition.hash);
        let group = self.shards.group(ShardId(0))?;
        // A copy was admitted where it was applied.
        if !matches!(revision, Some(Revision::Copy(_))) && applied_row(group, tenant, &name)?.is_none() {
            self.room.take(tenant, || block_in_place(|| list::count(group, tenant)))?;
        }
        let of_roles = self.roles.check(&definition).unwrap_or_default();
        self.put(group, definition).await?;
        if world::is_shared(&self.shards) {
            // The other regions fetch the definition from this one, which may be lost before they do.
            self.shards.until_copied(group).await?;
        }
        let apply =
            Command::ApplyWorkflow { tenant: tenant.into(), name: name.clone(), definition: hash, revision };
        world::change(&self.shards, || Ok(apply.clone())).await?;
        // A start reads its own node's replica, and must not take the version that lacks a new approval.
        group.spread().await;
        let row = group.latest().get(&Key::Workflow(tenant.into(), name.clone()));
        let version = if let Some(Row::Workflow(row)) = row { row.version } else { 0 };
        let warnings = block_in_place(|| workflow::warnings("workflow", source));
        let warnings = warnings.iter().map(ToString::to_string).chain(of_roles.iter().cloned()).collect();
        Ok(AppliedWorkflow { name, definition: Text(hash), version, warnings })
    }

    /// Deletes a name. Its sessions keep their definition.
    pub async fn delete_workflow(
        &self,
        tenant: &str,
        name: String,
        revision: Option<Revision>,
    ) -> Result<()> {
        let group = self.shards.group(ShardId(0))?;
        self.shards.read(group).await?;
        let may_delete = applied_row(group, tenant, &name)?.is_some()
            || match revision {
                None => false,
                // A router repeats a deletion that has not reached every region.
                Some(Revision::New(_)) => {
                    group.latest().get(&Key::Workflow(tenant.into(), name.clone())).is_some()
                }
                Some(Revision::Copy(_)) => true,
            };
        if !may_delete {
            return Err(ApiError::new(
                error::UNKNOWN_WORKFLOW,
                format!("no applied workflow is named {name:?}"),
            ));
        }
        let delete = Command::ApplyWorkflow {
            tenant: tenant.into(),
            name,
            definition: WorkflowRow::DELETED,
            revision,
        };
        world::change(&self.shards, || Ok(delete.clone())).await?;
        group.spread().await;
        Ok(())
    }

    /// Stores a definition in a shard.
    pub(crate) async fn put(&self, group: &Group, definition: Arc<Definition>) -> Result<()> {
        self.shards.check_level(group, definition.level_min, "this workflow needs").await?;
        self.shards.propose(group, Command::PutDefinition(definition)).await.map(drop)
    }

    /// Compiles a client's source: first in a separate process, under limits. What compiles there is compiled
    /// again here, by the same program and with the same result.
    async fn compile(&self, tenant: &str, file: &str, source: &str) -> Result<Arc<Definition>> {
        if let Some(definition) = self.specs.compiled(source) {
            return Ok(definition);
        }
        let invalid = |error: &evaluator::Error| ApiError::new(error::INVALID_WORKFLOW, error.to_string());
        let request = EvalRequest::Compile(file.to_owned());
        let answer = self.evaluator.evaluate(Caller::request(tenant), &request, source.as_bytes()).await;
        answer.map_err(|error| match &error {
            evaluator::Error::Unavailable(_) => ApiError::new(error::UNAVAILABLE, error.to_string()),
            evaluator::Error::Overloaded => ApiError {
                retry_after_ms: Some(1_000),
                ..ApiError::new(error::OVERLOADED, error.to_string())
            },
            _ => invalid(&error),
        })?;
        // This takes as long as it took there, up to the CPU limit of an evaluation.
        block_in_place(|| self.compile_here(file, source))
    }

    /// Returns what a definition declares about its sessions. The first call parses its whole source.
    pub(crate) fn declared(&self, definition: &Definition) -> Arc<Declared> {
        let parse = || block_in_place(|| self.specs.declared(definition));
        self.specs.cached_declared(definition).unwrap_or_else(parse)
    }

    fn compile_here(&self, file: &str, source: &str) -> Result<Arc<Definition>> {
        self.specs
            .compile(file, source)
            .map_err(|error| ApiError::new(error::INVALID_WORKFLOW, error.to_string()))
    }

    fn named_or_builtin(&self, group: &Group, tenant: &str, name: &str) -> Result<(u32, Arc<Definition>)> {
        if let Some(found) = named(group, tenant, name)? {
            return Ok(found);
        }
        if applied_row(group, tenant, name)?.is_some() {
            return Err(not_fetched(name));
        }
        let source = workflow::builtin(name, group.latest().shard().machine_version).ok_or_else(|| {
            ApiError::new(error::UNKNOWN_WORKFLOW, format!("no workflow is named {name:?}"))
        })?;
        Ok((0, self.compile_here(name, source)?))
    }

    /// A version of a workflow, by default the latest.
    pub async fn workflow(&self, tenant: &str, name: &str, version: Option<u32>) -> Result<Workflow> {
        let group = self.shards.group(ShardId(0))?;
        self.shards.read(group).await?;
        let view = group.latest();
        let versions: Vec<_> = match view.get(&Key::Workflow(tenant.into(), name.into())) {
            Some(Row::Workflow(row)) if row.definition != WorkflowRow::DELETED => row.versions().collect(),
            _ => Vec::new(),
        };
        let chosen = versions.iter().find(|kept| version.is_none_or(|version| kept.version == version));
        let stored = chosen.and_then(|chosen| view.definition(chosen.definition));
        view.check().map_err(errors::storage)?;
        let definition = match (stored, version) {
            (Some(definition), _) => definition,
            (None, _) if chosen.is_some() => return Err(not_fetched(name)),
            (None, None) => self.named_or_builtin(group, tenant, name)?.1,
            (None, Some(version)) => {
                return Err(ApiError::not_found(format!("version {version} of workflow {name:?}")));
            }
        };
        let listed = |kept: &machine::WorkflowVersion| WorkflowVersion {
            version: kept.version,
            definition: Text(kept.definition),
            applied_at: Text(kept.applied_at),
        };
        Ok(Workflow {
            name: name.into(),
            definition: Text(definition.hash),
            source: definition.source.clone(),
            version: chosen.map(|chosen| chosen.version),
            versions: versions.iter().map(listed).collect(),
            inputs: block_in_place(|| inputs::in_order(&self.declared(&definition), &definition.source)),
            graph: block_in_place(|| graph(&self.specs, &definition)),
        })
    }
}

/// Resolves a name to its version and definition on this replica.
fn named(group: &Group, tenant: &str, name: &str) -> Result<Option<(u32, Arc<Definition>)>> {
    // Hot path of every start. Needs no consistent view: definitions are immutable, and only the name's row
    // changes.
    let view = group.latest();
    let row = view.get(&Key::Workflow(tenant.into(), name.into()));
    let found = match row {
        Some(Row::Workflow(row)) => {
            view.definition(row.definition).map(|definition| (row.version, definition))
        }
        _ => None,
    };
    view.check().map_err(errors::storage)?;
    Ok(found)
}

/// The row of a workflow that is applied, whether or not its definition has arrived.
fn applied_row(group: &Group, tenant: &str, name: &str) -> Result<Option<WorkflowRow>> {
    let view = group.latest();
    let row = match view.get(&Key::Workflow(tenant.into(), name.into())) {
        Some(Row::Workflow(row)) if row.definition != WorkflowRow::DELETED => Some(*row),
        _ => None,
    };
    view.check().map(|()| row).map_err(errors::storage)
}

/// Waits a moment if a workflow was applied in another region, and its definition has not arrived.
async fn until_fetched(group: &Group, tenant: &str, name: &str) -> Result<()> {
    let until = tokio::time::Instant::now() + FETCH_WAIT;
    loop {
        let position = group.standing().lineage.position;
        if applied_row(group, tenant, name)?.is_none()
            || named(group, tenant, name)?.is_some()
            || tokio::time::timeout_at(until, group.until_beyond(position)).await.is_err()
        {
            return Ok(());
        }
    }
}

fn not_fetched(name: &str) -> ApiError {
    let detail = format!(
        "workflow {name:?} was applied in another region, and its source has not reached this one. Repeat the \
         request, or apply the workflow again if that region is lost"
    );
    ApiError { retry_after_ms: Some(1_000), ..ApiError::new(error::UNAVAILABLE, detail) }
}
