//! The card of an agent. It needs a token, because each tenant has its own workflows.

use std::sync::Arc;

use api::Result;
use axum::{
    extract::{Path, State},
    http::{StatusCode, header, request::Parts},
    response::{IntoResponse as _, Response},
};
use serde_json::json;

use super::{agent::declared, input::takes_files};
use crate::{
    http::{Json, Tenant},
    state::Gateway,
};

pub(in crate::http) async fn card(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
    request: Parts,
) -> Result<Response> {
    let declared = declared(&gateway, &tenant, &name).await?;
    let workflow = gateway.workflows.workflow(&tenant, &name, None).await?;
    let version = workflow.version.unwrap_or(1).to_string();
    let tag = format!("W/\"{version}-{}\"", workflow.definition);
    let is_known = request.headers.get(header::IF_NONE_MATCH).is_some_and(|known| *known == tag);
    // The URL follows from the request, so no cache may give the card to another caller.
    let headers = [
        (header::CACHE_CONTROL, "private, max-age=60".to_owned()),
        (header::VARY, "authorization".to_owned()),
        (header::ETAG, tag),
    ];
    if is_known {
        return Ok((StatusCode::NOT_MODIFIED, headers).into_response());
    }
    let description = match declared.description.as_str() {
        "" => format!("Runs the workflow {name}."),
        given => given.to_owned(),
    };
    let skill = json!({"id": name, "name": name, "tags": ["workflow"],
        "description": format!("{description}\n\nInputs: {}", declared.inputs)});
    let modes = ["text/plain", "application/json"];
    let input_modes: Vec<&str> = modes.into_iter().chain(takes_files(&declared).then_some("*/*")).collect();
    let mut card = json!({
        "name": name,
        "description": description,
        "version": version,
        "supportedInterfaces": api::a2a::interfaces(&gateway.edge.own_origin(&request)?, &name),
        "capabilities": {"streaming": true, "pushNotifications": false, "extendedAgentCard": false},
        "defaultInputModes": input_modes,
        "defaultOutputModes": modes,
        "skills": [skill],
    });
    if !gateway.tokens.is_anonymous() {
        card["securitySchemes"] = json!({"bearer": {"httpAuthSecurityScheme": {"scheme": "Bearer"}}});
        card["securityRequirements"] = json!([{"schemes": {"bearer": {"list": []}}}]);
    }
    Ok((headers, Json(card)).into_response())
}
