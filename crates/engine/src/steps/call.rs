//! Calls to other systems: HTTP requests and the tools of MCP servers.

use std::{borrow::Cow, collections::HashMap, pin::pin, time::Duration};

use bytes::Bytes;
use machine::{Failure, FailureClass, Pause, Read as _, Resolution};
use serde_json::Value;
use tools::{Body, Caller, HttpRequest};
use workflow::{Agent, HttpCall, ListSource, Listing, McpCall, Use};

use super::Plan;
use crate::{
    permits::{Line, Permit},
    work::Job,
};

impl Job {
    /// Checks that a tenant may use a queue or a workflow. `used` is not called for a tenant that may use all.
    pub(crate) fn check_policy(&self, tenant: &str, used: impl FnOnce() -> Use) -> Result<(), Failure> {
        let tools = &self.context.services.tools;
        if tools.policy().restricts(tenant) { tools.permit(tenant, &used()).map_err(failure) } else { Ok(()) }
    }

    pub(super) async fn send_http(&self, call: &HttpCall, permit: &mut Permit<'_>) -> Result<Plan, Failure> {
        let reused = self.reuse_call()?;
        if let Some(plan) = reused {
            return Ok(plan);
        }
        let Some(caller) = self.caller()? else { return Ok(Plan::Gone) };
        let _room = permit.enter(caller.tenant.clone(), Line::Calls, || {}).await;
        let Some(request) = self.http_request(call).await? else { return Ok(Plan::Gone) };
        let output = permit.released(pin!(self.context.services.tools.http(&caller, request))).await;
        Ok(self.call_outcome(output))
    }

    pub(super) async fn call_mcp(&self, call: &McpCall, permit: &mut Permit<'_>) -> Result<Plan, Failure> {
        let reused = self.reuse_call()?;
        if let Some(plan) = reused {
            return Ok(plan);
        }
        let Some(caller) = self.caller()? else { return Ok(Plan::Gone) };
        let _room = permit.enter(caller.tenant.clone(), Line::Calls, || {}).await;
        let Some(arguments) = self.parsed_value(&call.arguments).await? else { return Ok(Plan::Gone) };
        let tools = &self.context.services.tools;
        let output = permit.released(pin!(tools.mcp(&caller, &call.server, &call.tool, arguments))).await;
        Ok(self.call_outcome(output))
    }

    /// The agent with the descriptions and schemas of its MCP tools; `None` if it is no longer needed.
    pub(super) async fn with_mcp_tools<'a>(
        &self,
        agent: &'a Agent,
        permit: &mut Permit<'_>,
    ) -> Result<Option<Cow<'a, Agent>>, Failure> {
        if agent.tools.iter().all(|tool| tool.listing.is_none()) {
            return Ok(Some(Cow::Borrowed(agent)));
        }
        let Some(caller) = self.caller()? else { return Ok(None) };
        let (mut agent, mut lists) = (agent.clone(), HashMap::<String, Value>::new());
        for tool in &mut agent.tools {
            let Some(Listing { source, tool: name }) = tool.listing.take() else { continue };
            let described = match source {
                ListSource::Server(server) => {
                    permit.released(pin!(self.context.services.tools.describe(&caller, &server, &name))).await
                }
                ListSource::Step(step) => {
                    let list = match lists.remove(&step) {
                        Some(list) => Some(list),
                        None => self.parsed_value(&format!("steps.{step}.output")).await?,
                    };
                    let Some(list) = list else { return Ok(None) };
                    tools::mcp::describe(lists.entry(step).or_insert(list), &name)
                }
            };
            (tool.description, tool.arguments) = described.map_err(failure)?;
        }
        Ok(Some(Cow::Owned(agent)))
    }

    fn caller(&self) -> Result<Option<Caller>, Failure> {
        let (session, step) = (self.work.session, self.work.step);
        self.read(|rows| {
            Ok(Caller {
                tenant: rows.session.tenant.clone(),
                // Without the attempt: after a timeout, the server may well have done the work.
                idempotency_key: format!("{session}/{step}"),
                timeout: Duration::from_millis(rows.definition.nodes[usize::from(step.node)].timeout_ms),
                bytes_max: rows.view.shard().value_bytes_max(),
            })
        })
    }

    async fn http_request<'a>(&self, call: &'a HttpCall) -> Result<Option<HttpRequest<'a>>, Failure> {
        let mut templates: Vec<&str> = call.url.values.iter().map(String::as_str).collect();
        templates.extend(call.query.iter().chain(&call.headers).map(|(_, value)| value.as_str()));
        templates.extend(call.text.as_deref());
        let mut texts = templates.clone();
        texts.extend(call.json.as_deref());
        let Some(mut variables) = self.variables(&texts)? else { return Ok(None) };
        if let Some(arguments) = &call.arguments {
            let Some(arguments) = self.parsed_value(arguments).await? else { return Ok(None) };
            variables = tokio::task::block_in_place(|| with_arguments(&variables, arguments));
        }
        let rendered = self.evaluation().render(&templates, &variables).await?;
        let json = match &call.json {
            Some(json) => Some(self.evaluation().value(json, &variables).await?),
            None => None,
        };
        let mut rendered = rendered.into_iter();
        let values = rendered.by_ref().take(call.url.values.len()).collect();
        let mut named = |fields: &[(String, String)]| -> Vec<(String, String)> {
            fields.iter().map(|(name, _)| name.clone()).zip(rendered.by_ref()).collect()
        };
        let (query, headers) = (named(&call.query), named(&call.headers));
        let json = json.map(|json| Body::Json(tokio::task::block_in_place(|| json.to_string().into())));
        let body = json.or_else(|| rendered.next().map(Body::Text));
        Ok(Some(HttpRequest { call, values, query, headers, body }))
    }

    async fn parsed_value(&self, text: &str) -> Result<Option<Value>, Failure> {
        let Some(variables) = self.variables(&[text])? else { return Ok(None) };
        self.evaluation().value(text, &variables).await.map(Some)
    }

    fn call_outcome(&self, output: Result<Bytes, tools::Error>) -> Plan {
        Plan::Resolved(output.map_or_else(
            |error| {
                let wait_ms = u32::try_from(error.retry_after.as_millis()).unwrap_or(u32::MAX);
                self.failed_with_pause(failure(error), Pause { wait_ms, untried: false })
            },
            Resolution::Completed,
        ))
    }
}

/// The variables with other `arguments`.
fn with_arguments(variables: &[u8], arguments: Value) -> Vec<u8> {
    let mut fields: serde_json::Map<String, Value> = serde_json::from_slice(variables).unwrap_or_default();
    fields.insert("arguments".to_owned(), arguments);
    Value::Object(fields).to_string().into_bytes()
}

fn failure(error: tools::Error) -> Failure {
    let class = if error.is_transient { FailureClass::Transient } else { FailureClass::Permanent };
    Failure::new(class, error.code, error.message)
}
