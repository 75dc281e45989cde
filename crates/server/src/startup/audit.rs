//! Opens the audit log, and starts its tasks.

use std::sync::Arc;

use consensus::Node;
use gateway::Gateway;
use providers::Redactor;
use service::{
    Shards,
    audit::{Audit, Options},
};
use telemetry::audit::Sink;
use tokio::task::JoinHandle;

use crate::{Config, error::StartError};

/// Reads the secrets of `[audit]`, before any data is touched.
pub(super) fn read(config: &Config, redactor: &Redactor) -> Result<(Option<Options>, Vec<Sink>), StartError> {
    let Some(audit) = &config.audit else { return Ok((None, Vec::new())) };
    let options = audit.options(redactor).map_err(StartError::Secret)?;
    Ok((Some(options), audit.sinks(redactor).map_err(StartError::Secret)?))
}

/// Opens the log, and records that the node has started.
pub(super) fn open(
    config: &Config,
    node: &Arc<Node>,
    name: String,
    options: Option<Options>,
) -> Result<Option<Arc<Audit>>, StartError> {
    let Some(options) = options else { return Ok(None) };
    let audit = Audit::open(Shards::new(Arc::clone(node)), name, options).map_err(StartError::Audit)?;
    audit.record_start(&config.print());
    Ok(Some(Arc::new(audit)))
}

/// The tasks end when the node stops.
pub(super) fn spawn(gateway: &Gateway, sinks: Vec<Sink>) -> Vec<JoinHandle<()>> {
    let Some(audit) = &gateway.audit else { return Vec::new() };
    let deliver = |sink: Sink| tokio::spawn(sink.run(Arc::clone(audit), gateway.stopping.clone()));
    let mut tasks: Vec<_> = sinks.into_iter().map(deliver).collect();
    tasks.push(tokio::spawn(Arc::clone(audit).run(gateway.stopping.clone())));
    tasks
}
