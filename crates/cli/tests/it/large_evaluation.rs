//! Steps that read large values: they get what they name, and the same results as with small ones.

use std::time::Duration;

use evaluator::{Caller, EvalRequest, EvalResponse, Evaluator, Limits, Options};
use providers::simulated::{self, Rule};
use serde_json::{Value, json};
use testkit::binary;

use crate::fixture::Fixture;

async fn run(node: &Fixture, steps: &Value, input: &Value) -> Value {
    let id = node.start_inline(&json!({"name": "w", "steps": steps}), input).await;
    node.until(&id, &["completed", "failed"]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn results_and_messages_do_not_depend_on_the_size_of_the_input() {
    let node = Fixture::start("").await;
    let input = |len: usize| json!({"items": ["a", "b"], "names": {"a": 1}, "text": "x".repeat(len)});
    let value = |text: &str| json!({"id": "v", "value": text});
    let agent = |prompt: &str| json!({"id": "v", "agent": {"role": "r", "prompt": prompt}});
    for (step, status) in [
        (value("input.items[index] + string(size(input.items))"), "completed"),
        (json!({"id": "v", "when": "input.names.a == index", "value": "input.names"}), "completed"),
        (value("input.language"), "failed"),
        (value("input.items[index + 2]"), "failed"),
        (value("input.items[2]"), "failed"),
        (value("input.names[item]"), "failed"),
        (agent("{{ input.names.b }} of {{ input.items | length }}"), "failed"),
    ] {
        let steps = json!([{"id": "each", "map": {"items": "input.items", "parallel": 1, "steps": [step]}}]);
        let (small, large) = (run(&node, &steps, &input(1)).await, run(&node, &steps, &input(100_000)).await);
        assert_eq!(small["status"], status, "{small}");
        assert_eq!(large["output"], small["output"], "{step}");
        assert_eq!(large["error"]["message"], small["error"]["message"], "{step}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn steps_make_and_read_values_of_several_mebibytes() {
    let rule = Rule { contains: "the end.".into(), reply: "read".into() };
    let options = simulated::Options { latency_min_ms: 0, latency_max_ms: 2, ..Default::default() };
    let node = Fixture::with_vendor(options, vec![rule], "[evaluation]\ncpu_ms = 30000\n").await;
    let steps = json!([
        {"id": "small", "value": "{'text': input + 'the end.', 'n': 7}"},
        {"id": "large", "value": "{'pages': [1, 2, 3, 4, 5, 6, 7, 8].map(n, steps.small.output.text)}"},
        {"id": "same", "value": "steps.large.output"},
        {"id": "pages", "map": {"items": "steps.same.output.pages", "steps": [{"id": "page", "value": "item"}]}},
        {"id": "read", "agent": {"role": "r", "prompt": "{{ steps.small.output.text }}"}},
        {"id": "result", "value": "[steps.pages.output == steps.large.output.pages, size(steps.pages.output[7]), \
            steps.small.output.n, steps.read.output]"},
    ]);
    let done = run(&node, &steps, &json!("x".repeat(400_000))).await;
    assert_eq!(done["output"], json!([true, 400_008, 7, "read"]), "{}", done["error"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_limits_of_an_evaluation_grow_with_its_variables() {
    let limits = Limits { memory: 8 << 20, cpu: Duration::from_secs(60) };
    let evaluator = Evaluator::new(Options { program: binary().unwrap(), children: 1, limits });
    let variables = json!({"input": "x".repeat(12 << 20)}).to_string();
    let request = EvalRequest::ValueJson("size(input + input)".into());
    let response = evaluator.evaluate(Caller::request("a"), &request, variables.as_bytes()).await;
    assert_eq!(response.unwrap(), EvalResponse::Texts(vec![(24 << 20).to_string()]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_model_sees_the_beginning_of_a_large_tool_result() {
    let node = Fixture::start("").await;
    let steps = json!([{"id": "a", "agent": {"role": "r", "prompt": "go", "tools": [{"name": "page",
        "description": "Reads.", "steps": [{"id": "text", "value": "input + input"}]}]}}]);
    let done = run(&node, &steps, &json!("ä\n".repeat(50_000))).await;
    assert_eq!(done["status"], "completed", "{}", done["error"]);
    let (_, page) = node.get(&format!("/v1/sessions/{}/events", done["id"].as_str().unwrap())).await;
    assert!(page.to_string().contains("the result of `page` was truncated to 64 KiB"));
}
