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
        permit.released_if_pending(pin!(self.begin_call())).await;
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
        let Some(arguments) = self.parsed(&call.arguments, "invalid_request").await? else {
            return Ok(Plan::Gone);
        };
        let tools = &self.context.services.tools;
        permit.released_if_pending(pin!(self.begin_call())).await;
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
                        None => self.parsed(&format!("steps.{step}.output"), "value_unavailable").await?,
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
        let step = self.work.step;
        self.read(|rows| {
            Ok(Caller {
                tenant: rows.session.tenant.clone(),
                idempotency_key: rows.values.call_key(rows.session, step)?,
                timeout: Duration::from_millis(rows.definition.nodes[usize::from(step.node)].timeout_ms),
                bytes_max: rows.view.shard().value_bytes_max(),
            })
        })
    }

    async fn http_request<'a>(&self, call: &'a HttpCall) -> Result<Option<HttpRequest<'a>>, Failure> {
        // No slot is kept: the server decides how long a request takes.
        if let Some(arguments) = &call.arguments {
            let Some(approved) = self.value(arguments, None).await? else { return Ok(None) };
            self.arguments.get_or_init(|| approved);
        }
        let rendered = self.render_templates(call.templates()).await?;
        let Some(mut rendered) = rendered.map(Vec::into_iter) else { return Ok(None) };
        let mut json = None;
        if let Some(text) = &call.json {
            // Requests that send the same stored value share its memory.
            let stored = self.read(|rows| Ok(rows.values.stored(self.work.step.scope, text)))?.flatten();
            let Some(value) = self.value(text, stored).await? else { return Ok(None) };
            json = Some(Body::Json(value));
        }
        let values = rendered.by_ref().take(call.url.values.len()).collect();
        let mut named = |fields: &[(String, String)]| -> Vec<(String, String)> {
            fields.iter().map(|(name, _)| name.clone()).zip(rendered.by_ref()).collect()
        };
        let (query, headers) = (named(&call.query), named(&call.headers));
        let body = json.or_else(|| rendered.next().map(Body::Text));
        Ok(Some(HttpRequest { call, values, query, headers, body }))
    }

    fn call_outcome(&self, output: Result<Bytes, tools::Error>) -> Plan {
        Plan::Resolved(output.map_or_else(
            |error| {
                let wait_ms = u32::try_from(error.retry_after.as_millis()).unwrap_or(u32::MAX);
                let untried = error.code == providers::SECRET_STORE_UNAVAILABLE;
                self.failed_with_pause(failure(error), Pause { wait_ms, untried })
            },
            Resolution::Completed,
        ))
    }
}

fn failure(error: tools::Error) -> Failure {
    let class = if error.is_transient { FailureClass::Transient } else { FailureClass::Permanent };
    Failure::new(class, error.code, error.message)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;
    use workflow::{Spec, Task};

    use super::*;
    use crate::fixture::{Fixture, TIMEOUT};

    #[tokio::test(flavor = "multi_thread")]
    async fn a_request_reads_only_what_it_names_of_a_large_input() {
        let fixture = Fixture::start().await;
        fixture.finalize().await;
        let input = json!({"city": "Oslo", "days": [1, 2], "text": "x".repeat(1 << 20)});
        let job =
            Job::new(Arc::clone(&fixture.context), fixture.start_with_input(1, input.to_string()).await);
        let source =
            "name: w\nsteps: [{id: a, http: {post: 'https://h.example/{{ input.city }}', json: input.days}}]";
        let spec = Spec::parse(&workflow::compile("w", source).unwrap().nodes[0].spec).unwrap();
        let Task::Http(call) = spec.task else { panic!("no request") };

        // The whole input is too large for this process, and no other one gets its turn. The request is not sent.
        let turn = fixture.context.services.guard.turn(true).await;
        let request = tokio::time::timeout(TIMEOUT, Box::pin(job.http_request(&call))).await;
        let request = request.expect("no evaluator is needed").unwrap().unwrap();
        assert_eq!(request.values, ["Oslo"]);
        assert!(matches!(&request.body, Some(Body::Json(json)) if json == "[1,2]"), "{:?}", request.body);
        drop(turn);
        fixture.stop().await;
    }
}
