//! Calls to other systems: HTTP requests and the tools of MCP servers.

use std::{pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use headroom::Intake;
use machine::{Failure, Read as _, Resolution, ScopeKind};
use serde_json::Value;
use tools::{Body, Caller, HttpRequest, mcp::Audience};
use workflow::{HttpCall, McpCall, evaluate};

use super::task;
use crate::{
    job::{Job, StepRows},
    outbound,
    outcome::{Plan, failed_with_pause},
    permits::{Line, Permit},
    texts,
};

/// How many times the arguments of an MCP call are in memory: the library copies them, and then writes them.
const MCP_COPIES: usize = 4;
/// For how long the result of an MCP tool waits for its check. Until it is committed, a crash repeats the call.
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) async fn send_http(job: &Job, call: &HttpCall, permit: &mut Permit<'_>) -> Result<Plan, Failure> {
    let tools = &job.context.services.tools;
    let send =
        |caller, intake: Arc<Intake>, request| async move { tools.http(&caller, &intake, request).await };
    job.holdings.lock().describe(1, None);
    run_call(job, permit, http_request(job, call), send).await
}

pub(super) async fn call_mcp(job: &Job, call: &McpCall, permit: &mut Permit<'_>) -> Result<Plan, Failure> {
    let tools = &job.context.services.tools;
    let Some(is_for_model) = job.read(|rows| Ok(is_result_of_tool(job, rows)))? else {
        return Ok(Plan::Gone);
    };
    let audience = if is_for_model { Audience::Model } else { Audience::Workflow };
    let send = |caller: Caller, intake: Arc<Intake>, arguments: Value| async move {
        let check = move |schema: Value, content: String| mismatch(job, schema, content);
        let tool = (call.server.as_str(), call.tool.as_str());
        tools.mcp(&caller, &intake, tool, arguments, audience, check).await
    };
    job.holdings.lock().describe(MCP_COPIES, None);
    run_call(job, permit, texts::parsed(job, &call.arguments, "invalid_request"), send).await
}

/// Why the structured content of an MCP tool does not match its `outputSchema`. A schema that does not compile, refers
/// to another document or costs too much checks nothing.
async fn mismatch(job: &Job, schema: Value, content: String) -> Option<String> {
    let (evaluation, session, step) = (job.evaluation(), job.work.session, job.work.step);
    let checked = tokio::time::timeout(CHECK_TIMEOUT, evaluation.validate(schema, content.as_bytes())).await;
    // The errors quote the tenant's data, so the log has none of them.
    match checked {
        Ok(Ok(())) => None,
        Ok(Err(evaluator::Error::Text(evaluate::Error::Mismatch(reason)))) => {
            tracing::info!(%session, %step, "the result of an MCP tool does not match its output schema");
            Some(reason)
        }
        Ok(Err(_)) | Err(_) => {
            tracing::info!(%session, %step, "cannot check the result of an MCP tool against its output schema");
            None
        }
    }
}

/// Whether the step is the last of an agent's tool, so that a model reads its output, and no expression does.
fn is_result_of_tool(job: &Job, rows: &StepRows<'_>) -> bool {
    let step = job.work.step;
    rows.view.scope(job.work.session, step.scope).is_some_and(|scope| {
        let last = rows.definition.blocks.get(usize::from(scope.block)).and_then(|block| block.nodes.last());
        matches!(scope.kind, ScopeKind::Call { .. }) && last == Some(&step.node)
    })
}

/// Makes a call under the step's key, within its tenant's line, and so that a change of leader waits for it.
///
/// `request` gives `None` if the step is no longer needed.
async fn run_call<Request, Sent: Future<Output = Result<Bytes, tools::Error>>>(
    job: &Job,
    permit: &mut Permit<'_>,
    request: impl Future<Output = Result<Option<Request>, Failure>>,
    send: impl FnOnce(Caller, Arc<Intake>, Request) -> Sent,
) -> Result<Plan, Failure> {
    let reused = task::reuse_call(job)?;
    if let Some(plan) = reused {
        return Ok(plan);
    }
    let Some(caller) = outbound::caller(job)? else { return Ok(Plan::Gone) };
    permit.enter(caller.tenant.clone(), Line::Calls, || job.release()).await;
    let Some(request) = request.await? else { return Ok(Plan::Gone) };
    let intake = job.intake(&caller.tenant);
    permit.released_if_pending(pin!(job.begin_call())).await;
    Ok(call_outcome(permit.released(pin!(send(caller, intake, request))).await))
}

async fn http_request<'a>(job: &Job, call: &'a HttpCall) -> Result<Option<HttpRequest<'a>>, Failure> {
    // No slot is kept: the server decides how long a request takes.
    if let Some(arguments) = &call.arguments {
        let Some(approved) = texts::value(job, arguments, None).await? else { return Ok(None) };
        job.arguments.get_or_init(|| approved);
    }
    let rendered = texts::render_templates(job, call.templates()).await?;
    let Some(mut rendered) = rendered.map(Vec::into_iter) else { return Ok(None) };
    let mut json = None;
    if let Some(text) = &call.json {
        // Requests that send the same stored value share its memory.
        let stored = job.read(|rows| Ok(rows.values.stored(job.work.step.scope, text)))?.flatten();
        let Some(value) = texts::value(job, text, stored).await? else { return Ok(None) };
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

fn call_outcome(output: Result<Bytes, tools::Error>) -> Plan {
    Plan::Resolved(output.map_or_else(
        |error| {
            let pause = outbound::pause(&error);
            failed_with_pause(outbound::failure(error), pause)
        },
        Resolution::Completed,
    ))
}

#[cfg(test)]
mod tests {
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
        let request = tokio::time::timeout(TIMEOUT, Box::pin(http_request(&job, &call))).await;
        let request = request.expect("no evaluator is needed").unwrap().unwrap();
        assert_eq!(request.values, ["Oslo"]);
        assert!(matches!(&request.body, Some(Body::Json(json)) if json == "[1,2]"), "{:?}", request.body);
        drop(turn);
        fixture.stop().await;
    }
}
