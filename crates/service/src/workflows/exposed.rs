//! The workflows that a tenant offers to clients of other protocols.

use std::sync::Arc;

use api::{Result, error};
use workflow::{Declared, Exposure};

use super::{WorkflowRef, Workflows};

impl Workflows {
    /// What a workflow declares, if it exists and is exposed at this endpoint.
    pub async fn exposed(
        &self,
        tenant: &str,
        name: &str,
        endpoint: Exposure,
    ) -> Result<Option<Arc<Declared>>> {
        match self.definition(tenant, &WorkflowRef::Name(name.to_owned())).await {
            Ok((_, definition)) => {
                Ok(Some(self.declared(&definition)).filter(|declared| declared.expose.contains(&endpoint)))
            }
            Err(refusal) if refusal.code == error::UNKNOWN_WORKFLOW => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The workflows that are exposed at an endpoint, sorted by name.
    pub async fn all_exposed(
        &self,
        tenant: &str,
        endpoint: Exposure,
    ) -> Result<Vec<(String, Arc<Declared>)>> {
        let mut all = Vec::new();
        for workflow in
            self.workflows(tenant).await?.workflows.into_iter().filter(|workflow| !workflow.built_in)
        {
            let declared = self.exposed(tenant, &workflow.name, endpoint).await?;
            all.extend(declared.map(|declared| (workflow.name, declared)));
        }
        Ok(all)
    }
}
