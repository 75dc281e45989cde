//! The tools: exposed workflows, and the server's own, with which a client without tasks follows a long session.

use api::{
    ApiError, Operation, Result,
    mcp::{OWN_TOOLS, SEPARATOR},
    sessions::ListQuery,
};
use axum::response::{IntoResponse as _, Response};
use machine::hash;
use serde::Deserialize;
use serde_json::{Value, json};
use service::{WorkflowRef, attended::Attended, reads::Filter};
use workflow::{Exposure, payload::Payload};

use super::{approvals::SEAL_LEN, call::Call, exchange::Exchange, protocol::SESSION_HEADER, results};
use crate::{
    decoding,
    http::{
        Json,
        attended::arrival,
        json_rpc::{Error, is_of_transport},
    },
    pipeline::Waited,
};

/// The label by which any node finds the session of a request that a client cancels.
const REQUEST_LABEL: &str = "mcp_request";

/// The call of one of the server's own tools.
#[derive(Deserialize)]
#[serde(tag = "name", content = "arguments", deny_unknown_fields)]
enum Own {
    #[serde(rename = "orchestra_start")]
    Start { workflow: String, input: Option<Value> },
    #[serde(rename = "orchestra_get")]
    Get { session: String },
    #[serde(rename = "orchestra_signal")]
    Signal { session: String, name: String, payload: Option<Value> },
    #[serde(rename = "orchestra_cancel")]
    Cancel { session: String },
}

fn own_tools() -> [Value; 4] {
    let tool = |name: &str, description: &str, properties: Value, required: &[&str]| {
        let schema = json!({"type": "object", "properties": properties, "required": required,
            "additionalProperties": false});
        json!({"name": format!("{OWN_TOOLS}{name}"), "description": description, "inputSchema": schema,
            "annotations": {"readOnlyHint": name == "get"}})
    };
    let text = |description: &str| json!({"type": "string", "description": description});
    let session = text("The id of the session, which begins with ses_.");
    let start = json!({"workflow": text("The name of the tool."), "input": {"type": "object"}});
    let signal = json!({"session": session, "name": text("The name of the signal."), "payload": {}});
    let session = json!({"session": session});
    [
        tool(
            "start",
            "Starts one of the other tools as a session, without waiting for it.",
            start,
            &["workflow"],
        ),
        tool(
            "get",
            "Returns the result of a session, or what it still waits for.",
            session.clone(),
            &["session"],
        ),
        tool("signal", "Sends a signal that a session waits for.", signal, &["session", "name"]),
        tool("cancel", "Cancels a session.", session, &["session"]),
    ]
}

/// What a call has led to.
enum Begun {
    Answered(Value),
    /// The caller waits for this session. With `needs_end`, it is an error if the session does not end in time.
    Waiting {
        session: Attended,
        needs_end: bool,
    },
}

impl Exchange {
    pub(super) async fn list_tools(&self, cursor: &Value) -> Result<Value> {
        if !cursor.is_null() && !cursor.is_string() {
            return Err(ApiError::invalid("cursor: expected the `nextCursor` of a previous page"));
        }
        let page = (cursor.as_str().filter(|cursor| !cursor.is_empty()), api::workflows::PAGE_MAX);
        let (exposed, next) =
            self.gateway.workflows.all_exposed(&self.caller.tenant, Exposure::Mcp, page).await?;
        let workflows = exposed.into_iter().map(|(name, declared)| {
            let unnamed = || format!("Runs the workflow {name}.");
            let description =
                Some(declared.description.clone()).filter(|text| !text.is_empty()).unwrap_or_else(unnamed);
            json!({"name": name, "description": description, "inputSchema": declared.inputs.schema()})
        });
        // Some clients read only the first page.
        let own = page.0.is_none().then(own_tools).into_iter().flatten();
        let mut list = json!({"tools": workflows.chain(own).collect::<Value>()});
        if let Some(next) = next {
            list["nextCursor"] = next.into();
        }
        if self.client.is_stateless {
            (list["ttlMs"], list["cacheScope"]) = (0.into(), "private".into());
        }
        Ok(list)
    }

    pub(super) async fn call_tool(
        self,
        mut params: Value,
        mut large: Option<Payload>,
    ) -> std::result::Result<Response, Error> {
        let name = params["name"].as_str().unwrap_or_default().to_owned();
        let is_own = name.starts_with(OWN_TOOLS) && own_tools().iter().any(|tool| tool["name"] == name);
        let arguments =
            Some(params["arguments"].take()).filter(|given| !given.is_null()).unwrap_or_else(|| json!({}));
        let begun = if !params["requestState"].is_null() {
            Ok(Begun::Waiting { session: self.resume(&params).await?, needs_end: !is_own })
        } else if is_own {
            self.call_own(json!({"name": name, "arguments": arguments}), large.take()).await
        } else {
            self.check_exposed(&name).await?;
            let input = large.take().unwrap_or_else(|| arguments.into());
            self.start(name, input).await.map(|session| Begun::Waiting { session, needs_end: true })
        };
        let progress_token = params["_meta"]["progressToken"].clone();
        drop((params, large));
        decoding::release();
        let result = match begun {
            Ok(Begun::Waiting { session, needs_end }) => {
                let (id, waited) = (self.id.clone(), Waited::from_now());
                let response = Call::new(self, session, progress_token, needs_end).respond().await;
                let mut response = response.unwrap_or_else(|error| error.response(&id));
                response.extensions_mut().insert(waited);
                return Ok(response);
            }
            Ok(Begun::Answered(result)) => result,
            Err(error) if is_of_transport(&error) => return Err(error.into()),
            Err(error) => results::refused(&error),
        };
        Ok(Json(self.response(result)).into_response())
    }

    async fn check_exposed(&self, name: &str) -> Result<()> {
        let declared = self.gateway.workflows.exposed(&self.caller.tenant, name, Exposure::Mcp).await?;
        let name: String = name.chars().take(machine::limits::NAME_BYTES_MAX).collect();
        let detail = format!("no tool is named {name:?}; a workflow is one if it has `expose: mcp`");
        declared.map(drop).ok_or_else(|| ApiError::new(api::error::UNKNOWN_WORKFLOW, detail))
    }

    async fn start(&self, workflow: String, input: Payload) -> Result<Attended> {
        let mut arrival = arrival(&self.gateway, &self.caller, &self.request.headers)?;
        // A retry under an idempotency key has another request id, and must have the same labels.
        let label = self.request_label(&self.id).filter(|_| arrival.idempotency_key.is_none());
        arrival.labels.extend(label.map(|label| (REQUEST_LABEL.to_owned(), label)));
        let starting = self.gateway.sessions.attended.start(
            Exposure::Mcp,
            arrival,
            (WorkflowRef::Name(workflow), input),
        );
        self.act(Operation::StartSession, None, starting).await
    }

    /// Takes the answers with which a client repeats a call. The state names the session, and what was asked.
    async fn resume(&self, params: &Value) -> Result<Attended> {
        let mut state = params["requestState"].as_str().unwrap_or_default().split(SEPARATOR);
        let (id, seals) = (state.next(), state.collect::<Vec<_>>());
        if seals.is_empty() || seals.iter().any(|seal| seal.len() != SEAL_LEN) {
            return Err(ApiError::invalid("requestState: expected the state that the server has sent"));
        }
        let mut session = self.session(id).await?;
        let answers = &params["inputResponses"];
        self.decide(&mut session, |approval| {
            answers.get(&approval.path).filter(|_| seals.contains(&&*approval.seal))
        })
        .await?;
        Ok(session)
    }

    async fn call_own(&self, call: Value, large: Option<Payload>) -> Result<Begun> {
        let call =
            serde_json::from_value(call).map_err(|error| ApiError::invalid(format!("arguments: {error}")))?;
        Ok(Begun::Answered(match call {
            Own::Start { workflow, input } => {
                self.check_exposed(&workflow).await?;
                let input = large.unwrap_or_else(|| input.unwrap_or_else(|| json!({})).into());
                let mut session = self.start(workflow, input).await?;
                session.detach();
                results::pending(session.id, &[], false)
            }
            Own::Get { session } => {
                return Ok(Begun::Waiting { session: self.session(Some(&session)).await?, needs_end: false });
            }
            Own::Signal { session, name, payload } => {
                let (id, payload) = (
                    self.session(Some(&session)).await?.id,
                    large.unwrap_or_else(|| payload.unwrap_or_default().into()),
                );
                let key = crate::http::sessions::idempotency_key(&self.request.headers)?;
                let sending = self.gateway.sessions.steering.signal(
                    &self.caller.tenant,
                    id,
                    name,
                    payload,
                    key.as_deref(),
                );
                self.act(Operation::SignalSession, Some(id), sending).await?;
                results::text(format!("Session {id} has the signal."), false)
            }
            Own::Cancel { session } => {
                let id = self.session(Some(&session)).await?.id;
                self.cancel(id).await?;
                results::text(format!("Session {id} has ended."), false)
            }
        }))
    }

    /// Stands for a request of a client that has made a handshake. Others cancel by closing their connection.
    fn request_label(&self, request: &Value) -> Option<String> {
        let session = self.request.headers.get(SESSION_HEADER)?.to_str().ok()?;
        Some(format!("{:032x}", hash(&[session, &request.to_string()])))
    }

    /// Cancels the session that a request has started.
    pub(super) async fn cancel_call(&self, request: &Value) -> std::result::Result<(), Error> {
        let Some(label) = self.request_label(request) else { return Ok(()) };
        let query = ListQuery { label: Some(format!("{REQUEST_LABEL}={label}")), ..ListQuery::default() };
        let filter = Filter::new(&query)?;
        for session in
            self.gateway.sessions.reads.list(&self.caller.tenant, (1, None), &filter, false).await?.sessions
        {
            self.cancel(session.id.0).await?;
        }
        Ok(())
    }
}
