//! The Rust SDK runs the programs of `conformance.json`, as the other SDKs do.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::{
    FutureExt as _,
    future::{BoxFuture, select_all, try_join_all},
};
use sdk::{
    api::{ModelUsage, StartSessionRequest},
    client::{Client, Session, Verdict},
    worker::{self, Child, DetailedFailure, Failure, Options, Part, Task},
};
use serde_json::{Value, json};
use testkit::wait_until;
use tonic::transport::Channel;

use crate::{
    fixture::{Fixture, TIMEOUT},
    parts::{failure, options},
};

pub(crate) type Calls = Mutex<Vec<String>>;

fn millis(op: &Value, field: &str) -> Option<Duration> {
    op[field].as_u64().map(Duration::from_millis)
}

fn interpret<'a>(
    task: &'a Task,
    program: &'a Value,
    calls: &'a Calls,
) -> BoxFuture<'a, Result<Value, Failure>> {
    Box::pin(async move {
        let mut results = Vec::new();
        for op in program.as_array().unwrap() {
            if op.get("attempt").is_some_and(|attempt| *attempt != task.attempt) {
                continue;
            }
            if let Some(name) = op["run"].as_str() {
                let described = match op["kind"].as_str() {
                    Some("tool") => Part::tool(name),
                    None if op.get("usage").is_none() => Part::new(name),
                    _ => Part::model(name).input(op),
                };
                results.push(match task.run_part(described, || part(task, op, calls)).await {
                    Err(caught) if op["catch"] == true => {
                        caught.data.unwrap_or_else(|| json!(caught.failure.code))
                    }
                    result => result?,
                });
            } else if let Some(programs) = op["branches"].as_array() {
                results.push(branches(task, programs, calls).await?);
            } else if let Some(waits) = op["any"].as_array() {
                let (result, index, _) = select_all(waits.iter().map(|op| wait(task, op))).await;
                results.push(json!([index, result?]));
            } else if let Some(program) = op.get("renew") {
                return task.renew(program).await;
            } else {
                let result = wait(task, op).await?;
                results.extend(op.get("sleep").is_none().then_some(result));
            }
        }
        Ok(json!(results))
    })
}

fn wait<'a>(task: &'a Task, op: &'a Value) -> BoxFuture<'a, Result<Value, Failure>> {
    if let Some(name) = op["signal"].as_str() {
        task.signal(name, millis(op, "timeout")).map(|payload| Ok(json!(payload?))).boxed()
    } else if let Some(prompt) = op["ask"].as_str() {
        let answer = task.ask(prompt, &op["value"], millis(op, "timeout"));
        answer.map(|answer| Ok(json!(answer?.map(|of| (of.decision.name(), of.value, of.reason))))).boxed()
    } else if let Some(program) = op.get("call") {
        let child = op["workflow"].as_str().map_or(Child::Queue("payments"), Child::Workflow);
        let caught = |ended: Result<Value, DetailedFailure>| match ended {
            Err(caught) if op["catch"] == true => Ok(json!(caught.failure.code)),
            ended => Ok(ended?),
        };
        task.call(child, program).map(caught).boxed()
    } else {
        task.sleep(millis(op, "sleep").unwrap()).map(|slept| slept.map(|()| Value::Null)).boxed()
    }
}

#[expect(clippy::result_large_err, reason = "handlers get this very type")]
async fn part(task: &Task, op: &Value, calls: &Calls) -> Result<Value, DetailedFailure> {
    let number = {
        let (mut calls, name) = (calls.lock().unwrap(), op["run"].as_str().unwrap());
        calls.push(name.to_owned());
        if Some(calls.iter().filter(|call| *call == name).count() as u64) <= op["fails"].as_u64() {
            return Err(DetailedFailure { failure: failure("broken"), data: op.get("data").cloned() });
        }
        calls.len()
    };
    if let Some(usage) = op.get("usage") {
        let [provider, model] = ["provider", "model"].map(|field| usage[field].as_str().unwrap().to_owned());
        let [input_tokens, output_tokens] =
            ["input_tokens", "output_tokens"].map(|field| usage[field].as_u64().unwrap());
        let cost_microusd = usage["cost_microusd"].as_u64();
        task.report_usage(ModelUsage {
            provider,
            model,
            input_tokens,
            output_tokens,
            cost_microusd,
            response_id: usage["response_id"].as_str().unwrap_or_default().to_owned(),
            ..Default::default()
        })?;
    }
    tokio::time::sleep(millis(op, "takes").unwrap_or_default()).await;
    match op.get("inside") {
        Some(program) => Ok(interpret(task, program, calls).await?),
        None => Ok(op.get("returns").cloned().unwrap_or_else(|| json!(number))),
    }
}

async fn branches(task: &Task, programs: &[Value], calls: &Calls) -> Result<Value, Failure> {
    let order = &Mutex::new(Vec::new());
    let branch = |index: usize| async move {
        let results = interpret(task, &programs[index], calls).await;
        order.lock().unwrap().push(index);
        results
    };
    let mut results = try_join_all((0..programs.len()).map(branch)).await?;
    let order = json!(*order.lock().unwrap());
    results.push(json!(task.run("order", || std::future::ready(Ok(order.clone()))).await? == order));
    Ok(json!(results))
}

/// Starts a worker that runs the input of each task as a program. Returns the names of the parts that it runs.
pub(crate) fn serve_programs(options: Options) -> Arc<Calls> {
    let calls = Arc::<Calls>::default();
    let recorded = Arc::clone(&calls);
    let handler = move |task: Task| {
        let calls = Arc::clone(&recorded);
        async move { interpret(&task, &task.input, &calls).await }
    };
    tokio::spawn(worker::run(options, handler, std::future::pending()));
    calls
}

pub(crate) fn connect(url: String) -> Client {
    Client::new(Channel::from_shared(url).unwrap().connect_lazy())
}

/// The entry of the inbox in which a session asks this, once there is one.
pub(crate) async fn until_asked(client: &Client, session: &Session, prompt: &str) -> Value {
    let asked = wait_until(prompt, TIMEOUT, async || {
        let inbox: Value = client.http("GET", "/v1/inbox", None).await.ok()?;
        let is_meant = |entry: &&Value| entry["session"] == session.id() && entry["prompt"] == prompt;
        inbox["approvals"].as_array()?.iter().find(is_meant).cloned()
    });
    asked.await.unwrap()
}

/// The statuses of a session's children, sorted.
pub(crate) async fn statuses_of_children(client: &Client, session: &Session) -> Value {
    let page: Value =
        client.http("GET", &format!("/v1/sessions?parent={}", session.id()), None).await.unwrap();
    let mut statuses: Vec<_> =
        page["sessions"].as_array().unwrap().iter().map(|of| of["status"].as_str()).collect();
    statuses.sort_unstable();
    json!(statuses)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rust_sdk_passes_the_conformance_suite() {
    let suite: Value = serde_json::from_str(include_str!("../../../sdk/conformance.json")).unwrap();
    let node = Fixture::start("").await;
    let (calls, client) =
        (serve_programs(options(&node, "payments")), connect(format!("http://{}", node.grpc)));
    for case in suite["cases"].as_array().unwrap() {
        let (name, workflow_source) = (&case["name"], suite["workflow"].as_str().unwrap().to_owned());
        let start = StartSessionRequest {
            workflow_source,
            input_json: case["program"].to_string(),
            ..Default::default()
        };
        let session = client.start(start).await.unwrap();
        for payload in case["signals"].as_array().unwrap() {
            session.signal("go", payload).await.unwrap();
        }
        for decision in case["decisions"].as_array().into_iter().flatten() {
            let asked = until_asked(&client, &session, decision["prompt"].as_str().unwrap()).await;
            let verdict = match decision["decision"].as_str().unwrap() {
                "approve" => Verdict::Approve,
                "edit" => Verdict::Edit(&decision["value"]),
                _ => Verdict::Reject(decision["reason"].as_str().unwrap()),
            };
            let [step, digest] = ["step", "digest"].map(|field| asked[field].as_str().unwrap());
            session.decide(step, digest, verdict).await.unwrap();
        }
        let output = tokio::time::timeout(TIMEOUT, session.result::<Value>()).await;
        let output = output.unwrap_or_else(|_| panic!("{name} hangs"));
        let code = output.as_ref().err().map(|error| error.code().unwrap_or_default());
        assert_eq!(code, case["error"].as_str(), "{name}: {output:?}");
        let output = output.unwrap_or_default();
        let mut calls = std::mem::take(&mut *calls.lock().unwrap());
        if case["sorted"] == true {
            calls.sort();
        }
        assert_eq!((&output, &json!(calls)), (&case["output"], &case["calls"]), "{name}");
        if let Some(expected) = case.get("children") {
            assert_eq!(&statuses_of_children(&client, &session).await, expected, "{name}");
        }
        if let Some(expected) = case.get("usage") {
            let used = &node.get(&format!("/v1/sessions/{}", session.id())).await.1["usage"];
            let used = json!({"input_tokens": used["tokens_in"], "output_tokens": used["tokens_out"],
                "cost_microusd": used["cost_microusd"]});
            assert_eq!(&used, expected, "{name}");
        }
    }
}
