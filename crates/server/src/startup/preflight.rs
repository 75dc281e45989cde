//! Finds what would keep a node from starting on this machine, without starting anything.

use providers::Redactor;

use super::{access::load_tls, parts::copy_keys};
use crate::{Config, error::StartError};

/// Reads certificates, rules and secrets that a configuration names. [`Config::check`] leaves them out, because it may
/// run on another machine.
///
/// # Errors
///
/// The start of the node would fail in the same way.
pub fn preflight(config: &Config) -> Result<(), StartError> {
    let redactor = Redactor::default();
    load_tls(config)?;
    copy_keys(config)?;
    let objectives = config.sla.objectives(config.partner.is_some()).map_err(StartError::Objectives)?;
    config.alerts.rules(&objectives).map_err(StartError::Alerts)?;
    config.tools.build(&redactor).map_err(StartError::Secret)?;
    config.alerts.notifier(&redactor).map(drop).map_err(StartError::Secret)
}
