//! The workflows that a tenant offers to clients of other protocols.

use std::sync::Arc;

use api::{Result, error, workflows::PAGE_MAX};
use machine::Definition;
use workflow::{Declared, Exposure, Format, Task};

use super::{WorkflowRef, Workflows};

/// The name of a workflow, and what it declares.
type Exposed = (String, Arc<Declared>);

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

    /// The last step of a workflow, if it is an agent whose last text is the output.
    pub fn text_writer(&self, definition: &Definition) -> Option<String> {
        let last = *definition.blocks.first()?.nodes.last()?;
        let spec = self.specs.get(definition, last).ok()?;
        let writes_text = matches!(&spec.task, Task::Agent(agent) if agent.output == Format::Text);
        definition.nodes.get(usize::from(last)).filter(|_| writes_text).map(|node| node.name.clone())
    }

    /// The first `limit` workflows after `after` that are exposed at an endpoint, sorted by name. Also returns the last
    /// name, if there are more.
    pub async fn all_exposed(
        &self,
        tenant: &str,
        endpoint: Exposure,
        (after, limit): (Option<&str>, usize),
    ) -> Result<(Vec<Exposed>, Option<String>)> {
        let (mut all, mut after) = (Vec::<Exposed>::new(), after.map(str::to_owned));
        loop {
            let page = self.workflows(tenant, after.as_deref(), PAGE_MAX).await?;
            for workflow in page.workflows.into_iter().filter(|workflow| !workflow.built_in) {
                let Some(declared) = self.exposed(tenant, &workflow.name, endpoint).await? else { continue };
                if all.len() == limit {
                    let last = all.last().map(|(name, _)| name.clone());
                    return Ok((all, last));
                }
                all.push((workflow.name, declared));
            }
            after = page.next_cursor;
            if after.is_none() {
                return Ok((all, None));
            }
        }
    }
}
