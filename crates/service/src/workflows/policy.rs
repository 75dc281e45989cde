//! Checks a workflow against the allow-list of its tenant. The engine checks again when a step runs.

use api::{ApiError, Result, error};
use machine::Definition;
use tokio::task::block_in_place;

use super::Workflows;

impl Workflows {
    /// Refuses a workflow that uses something that the tenant may not, with the positions in its source.
    pub(crate) fn check_policy(&self, tenant: &str, definition: &Definition) -> Result<()> {
        let policy = self.tools.policy();
        if !policy.restricts(tenant) && !definition.uses_level_4() {
            return Ok(());
        }
        let find = || block_in_place(|| self.specs.uses(definition));
        let uses = self.specs.cached_uses(definition).unwrap_or_else(find);
        uses.check("workflow", |used| policy.permit(tenant, used))
            .map_err(|errors| ApiError::new(error::INVALID_WORKFLOW, errors.to_string()))
    }
}
