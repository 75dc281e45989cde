//! Finds workflows by name, for the steps and tools that run them as children.

use std::{sync::Arc, time::Duration};

use consensus::Group;
use ids::ShardId;
use machine::{Definition, Failure, FailureClass, Key, Read as _, Row, WorkflowRow};
use tokio::task::spawn_blocking;
use workflow::Declared;

use crate::{job::Job, outcome::permanent};

/// Pause before the catalog's shard is asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A workflow that can run as a child.
pub(crate) struct Callee {
    pub(crate) definition: Arc<Definition>,
    pub(crate) declared: Arc<Declared>,
    /// 0 unless the workflow was applied.
    pub(crate) version: u32,
}

/// Resolves a name as a client's start does: a replica that lags may return an earlier version.
pub(crate) async fn find_workflow(job: &Job, tenant: &str, name: &str) -> Result<Callee, Failure> {
    let services = &job.context.services;
    let unknown = || {
        let message =
            format!("no workflow is named {name:?}: create it with `orchestra workflows apply FILE`");
        permanent("unknown_workflow", message)
    };
    let catalog = services.groups.get(&ShardId(0)).ok_or_else(unknown)?;
    let mut found = named(catalog, tenant, name)?;
    if found.is_none() {
        // No session fails because the catalog has no leader.
        while catalog.linearize().await.is_err() || !catalog.is_owned() {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        // Nor because the definition is still on its way from the region in which it was applied.
        while is_unfetched(catalog, tenant, name) {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        found = named(catalog, tenant, name)?;
    }
    let builtin = || {
        let source = workflow::builtin(name, job.context.group.latest().shard().machine_version)?;
        Some((services.specs.compile(name, source).ok()?, 0))
    };
    let (definition, version) = found.or_else(builtin).ok_or_else(unknown)?;
    if let Some(declared) = services.specs.cached_declared(&definition) {
        return Ok(Callee { definition, declared, version });
    }
    let (specs, source) = (Arc::clone(&services.specs), Arc::clone(&definition));
    let declared = spawn_blocking(move || specs.declared(&source)).await.map_err(unavailable)?;
    Ok(Callee { definition, declared, version })
}

/// The definition of an applied workflow, and its version.
fn named(catalog: &Group, tenant: &str, name: &str) -> Result<Option<(Arc<Definition>, u32)>, Failure> {
    let view = catalog.latest();
    let found = match view.get(&Key::Workflow(tenant.into(), name.into())) {
        Some(Row::Workflow(row)) => {
            view.definition(row.definition).map(|definition| (definition, row.version))
        }
        _ => None,
    };
    view.check().map_err(unavailable)?;
    Ok(found)
}

fn is_unfetched(catalog: &Group, tenant: &str, name: &str) -> bool {
    let view = catalog.latest();
    let Some(Row::Workflow(row)) = view.get(&Key::Workflow(tenant.into(), name.into())) else { return false };
    row.definition != WorkflowRow::DELETED
        && view.definition(row.definition).is_none()
        && view.check().is_ok()
}

fn unavailable(error: impl std::fmt::Display) -> Failure {
    Failure::new(FailureClass::Transient, "value_unavailable", error.to_string())
}
