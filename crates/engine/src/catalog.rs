//! Finds workflows by name, for the steps and tools that run them as children.

use std::{sync::Arc, time::Duration};

use consensus::Group;
use ids::ShardId;
use machine::{Definition, Failure, FailureClass, Key, Read as _, Row};
use tokio::task::spawn_blocking;
use workflow::Declared;

use crate::{job::Job, outcome::permanent};

/// Pause before the catalog's shard is asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Resolves a name as a client's start does: a replica that lags may return an earlier version.
pub(crate) async fn find_workflow(
    job: &Job,
    tenant: &str,
    name: &str,
) -> Result<(Arc<Definition>, Arc<Declared>), Failure> {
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
        found = named(catalog, tenant, name)?;
    }
    let builtin = || services.specs.compile(name, workflow::builtin(name)?).ok();
    let definition = found.or_else(builtin).ok_or_else(unknown)?;
    if let Some(declared) = services.specs.cached_declared(&definition) {
        return Ok((definition, declared));
    }
    let (specs, source) = (Arc::clone(&services.specs), Arc::clone(&definition));
    Ok((definition, spawn_blocking(move || specs.declared(&source)).await.map_err(unavailable)?))
}

fn named(catalog: &Group, tenant: &str, name: &str) -> Result<Option<Arc<Definition>>, Failure> {
    let view = catalog.latest();
    let definition = match view.get(&Key::Workflow(tenant.into(), name.into())) {
        Some(Row::Workflow(row)) => view.definition(row.definition),
        _ => None,
    };
    view.check().map_err(unavailable)?;
    Ok(definition)
}

fn unavailable(error: impl std::fmt::Display) -> Failure {
    Failure::new(FailureClass::Transient, "value_unavailable", error.to_string())
}
