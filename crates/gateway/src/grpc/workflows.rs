//! Workflows over gRPC. Their methods belong to `SessionService`.

use ::api::workflows::{AppliedWorkflow, PAGE_MAX, Workflow};
use proto::api;
use tonic::{Request, Response};

use super::{Reply, convert::optional};
use crate::{audit, pipeline::revision, state::Gateway};

pub(super) async fn apply(
    gateway: &Gateway,
    tenant: &str,
    request: Request<api::ApplyWorkflowRequest>,
) -> Reply<api::ApplyWorkflowResponse> {
    let revision = revision(request.metadata().as_ref())?;
    let AppliedWorkflow { name, definition, version, warnings } =
        gateway.workflows.apply_workflow(tenant, &request.get_ref().source, revision).await?;
    audit::name(request.extensions(), &format!("{name}@{version}"));
    let definition = definition.to_string();
    Ok(Response::new(api::ApplyWorkflowResponse { name, definition, version, warnings }))
}

pub(super) async fn list(
    gateway: &Gateway,
    tenant: &str,
    request: api::ListWorkflowsRequest,
) -> Reply<api::ListWorkflowsResponse> {
    let limit = if request.limit == 0 { PAGE_MAX } else { request.limit as usize };
    let list = gateway.workflows.workflows(tenant, optional(request.cursor).as_deref(), limit).await?;
    let next_cursor = list.next_cursor.unwrap_or_default();
    let workflows = list.workflows.into_iter().map(|workflow| api::Workflow {
        name: workflow.name,
        definition: workflow.definition.map(|hash| hash.to_string()).unwrap_or_default(),
        version: workflow.version.unwrap_or_default(),
        built_in: workflow.built_in,
        source: String::new(),
    });
    Ok(Response::new(api::ListWorkflowsResponse { workflows: workflows.collect(), next_cursor }))
}

pub(super) async fn get(
    gateway: &Gateway,
    tenant: &str,
    request: api::GetWorkflowRequest,
) -> Reply<api::Workflow> {
    let wanted = Some(request.version).filter(|version| *version > 0);
    let Workflow { name, definition, source, version, .. } =
        gateway.workflows.workflow(tenant, &request.name, wanted).await?;
    let (definition, built_in, version) =
        (definition.to_string(), version.is_none(), version.unwrap_or_default());
    Ok(Response::new(api::Workflow { name, definition, version, built_in, source }))
}
