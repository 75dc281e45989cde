//! Tenants' expressions and templates run within limits, and a step that still crashes its node fails.

use std::time::Duration;

use evaluator::{Caller, Error, EvalRequest, EvalResponse, Evaluator, Limits, Options};
use futures_util::FutureExt as _;
use procfs::process::Process;
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use testkit::{NodeProcess, binary, free_address, wait_until};

use crate::fixture::{Fixture, TIMEOUT};

/// A CPU limit that no test reaches, even in an unoptimized build on a slow machine.
const AMPLE_CPU_MS: u64 = 60_000;

fn evaluator(memory_mib: u64, cpu_ms: u64) -> Evaluator {
    let limits = Limits { memory: memory_mib << 20, cpu: Duration::from_millis(cpu_ms) };
    Evaluator::new(Options { program: binary().unwrap(), children: 1, limits })
}

/// Variables with a list of `count` numbers.
fn numbers(count: usize) -> Value {
    json!({"input": (0..count).collect::<Vec<_>>()})
}

#[tokio::test(flavor = "multi_thread")]
async fn evaluator_process_beyond_its_limits_is_replaced() {
    let value = |expression: &str| EvalRequest::Value(expression.to_owned());
    let ask = async |evaluator: &Evaluator, question: &EvalRequest, variables: &Value| {
        evaluator.evaluate(Caller::request("a"), question, variables.to_string().as_bytes()).await
    };
    let render = EvalRequest::Render(vec!["{{ input }}{{ input }}{{ input }}".into()]);
    let texts = json!({"input": vec!["x".repeat(1_000); 1_200]});
    let pairs = value("input.all(a, input.all(b, a + b >= 0))");
    let memory = "ran out of memory or stack space (limits: 8 MiB of memory, 60000 ms of CPU time)";
    let time = "used more than 50 ms of CPU time (limits: 64 MiB of memory, 50 ms of CPU time)";
    // Each request exceeds one small limit. Without limits, they would be harmless.
    for (small, question, variables, reason) in [
        (evaluator(8, AMPLE_CPU_MS), value("input.size() + 1"), numbers(200_000), memory),
        (evaluator(8, AMPLE_CPU_MS), render, texts, memory),
        (evaluator(64, 50), pairs, numbers(900), time),
    ] {
        let refused = ask(&small, &question, &variables).await.unwrap_err();
        assert_eq!(refused.to_string(), format!("evaluation {reason}"), "{question:?}");
        // The next request gets a new process.
        let next = ask(&small, &value("2 + 1"), &json!({})).await;
        assert_eq!(next.unwrap(), EvalResponse::Value(json!(3)), "after {question:?}");
        assert_eq!(small.exceeded(), 1);
    }
    // With a node's default memory limit, the first request succeeds.
    let fine = ask(&evaluator(64, AMPLE_CPU_MS), &value("input.size() + 1"), &numbers(200_000)).await;
    assert_eq!(fine.unwrap(), EvalResponse::Value(json!(200_001)));
}

#[tokio::test]
async fn canceled_evaluations_free_their_places_in_the_queue() {
    let (evaluator, request) = (evaluator(64, AMPLE_CPU_MS), EvalRequest::Value("1 + 1".into()));
    let ask = || Box::pin(evaluator.evaluate(Caller::request("a"), &request, b"{}"));
    // One runs, and the others fill the queue.
    let mut pending: Vec<_> = (0..=16_384).map(|_| ask()).collect();
    let wait = async { pending.iter_mut().all(|evaluation| evaluation.now_or_never().is_none()) };
    assert!(tokio::task::unconstrained(wait).await);
    assert!(matches!(ask().now_or_never(), Some(Err(Error::Overloaded))));
    drop(pending);
    assert_eq!(ask().await.unwrap(), EvalResponse::Value(json!(2)));
}

#[tokio::test(flavor = "multi_thread")]
async fn evaluator_process_handles_every_kind_of_request() {
    let evaluator = evaluator(64, AMPLE_CPU_MS);
    let ask = async |question: EvalRequest, payload: &str| {
        evaluator.evaluate(Caller::request("a"), &question, payload.as_bytes()).await
    };
    let variables = r#"{"input": {"n": 3, "files": ["a", "b"]}}"#;
    let texts = vec!["{{ input.files | join('+') }}".into(), "n={{ input.n }}".into()];
    assert_eq!(
        ask(EvalRequest::Render(texts), variables).await.unwrap(),
        EvalResponse::Texts(vec!["a+b".into(), "n=3".into()])
    );
    let cases = ["input.n > 5", "input.n > 2", "true"].map(str::to_owned).to_vec();
    assert_eq!(ask(EvalRequest::Choose(cases), variables).await.unwrap(), EvalResponse::Chosen(Some(1)));
    let items = ask(EvalRequest::List("input.files.map(f, f + '!')".into()), variables).await.unwrap();
    assert_eq!(items, EvalResponse::Items(vec![json!("a!"), json!("b!")]));
    let schema = || EvalRequest::Schema(json!({"type": "object", "required": ["x"]}));
    assert_eq!(ask(schema(), r#"{"x": 1}"#).await.unwrap(), EvalResponse::Valid);
    assert!(ask(schema(), "{}").await.unwrap_err().to_string().contains("\"x\""));
    let source = "name: w\nsteps:\n  - {id: a, value: 'input.'}\n";
    let invalid = ask(EvalRequest::Compile("w.yaml".into()), source).await.unwrap_err().to_string();
    assert!(invalid.starts_with("w.yaml:3:"), "{invalid}");
    let error = ask(EvalRequest::Value("input.m + 1".into()), variables).await.unwrap_err().to_string();
    assert!(error.contains("`input.m` does not exist; `input` has"), "{error}");
}

#[tokio::test]
async fn a_tenant_does_not_wait_for_the_evaluations_of_another() {
    let (evaluator, request) = (evaluator(64, AMPLE_CPU_MS), EvalRequest::Value("1 + 1".into()));
    let endless = std::future::pending::<()>;
    let hog = || Box::pin(evaluator.evaluate_holding(Caller::request("a"), &request, b"{}", endless()));
    let mut pending: Vec<_> = (0..10).map(|_| hog()).collect();
    assert!(pending.iter_mut().all(|evaluation| evaluation.now_or_never().is_none()));
    let other =
        tokio::time::timeout(TIMEOUT, evaluator.evaluate(Caller::request("b"), &request, b"{}")).await;
    assert_eq!(other.unwrap().unwrap(), EvalResponse::Value(json!(2)));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_deepest_expressions_and_templates_are_evaluated() {
    let node = Fixture::start(&format!("[evaluation]\ncpu_ms = {AMPLE_CPU_MS}\n")).await;
    let chain =
        |first: &str, link: &str, last: &str, links: usize| format!("{first}{}{last}", link.repeat(links));
    let links = workflow::evaluate::TEMPLATE_DEPTH_MAX - 10;
    let texts = [
        ("value", chain("index", "+1", "", 997), json!(997)),
        ("value", chain(&"(".repeat(96), "1+", &chain("index", ")", "", 96), 900), json!(900)),
        ("value", chain("has(input", ".a", ") || true", 990), json!(true)),
        ("value", chain("size([index]", ".map(a,[[[[[[[[a]]]]]]]])", ")", 75), json!(1)),
        ("template", chain("={{ index", " + 1", " }}", links), json!(format!("={links}"))),
        ("template", chain("={{ index", " | int", " }}", links), json!("=0")),
        ("template", chain("={{ ", "1 if index else ", "2 }}", links), json!("=2")),
        ("template", chain("={% if index %}", "{% elif index %}", "{% endif %}", links), json!("=")),
        (
            "template",
            chain("{% set a = 1 %}", "{% set a = [[[[[[[[[a]]]]]]]]] %}", "={{ a | tojson | first }}", 490),
            json!("=["),
        ),
    ];
    // So large that the node looks for the paths of each text.
    let input = json!({"items": [0], "padding": "x".repeat(10_000)});
    for (number, (kind, text, expected)) in texts.into_iter().enumerate() {
        let mut step = json!({"id": "a"});
        step[kind] = json!(if kind == "template" { text + "{{ input.padding[:0] }}" } else { text });
        let steps = json!([{"id": "each", "map": {"items": "input.items", "steps": [step]}}]);
        let id = node.start_inline(&json!({"name": "deep", "steps": steps}), &input).await;
        let ended = node.until(&id, &["completed", "failed"]).await;
        assert_eq!(ended["output"], json!([expected]), "text {number}: {}", ended["error"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_result_is_as_deep_as_a_value_may_be() {
    let evaluator = evaluator(64, AMPLE_CPU_MS);
    let variables = json!({"input": (0..127).fold(json!(1), |inner, _| json!([inner]))}).to_string();
    let ask = async |text: &str| {
        evaluator.evaluate(Caller::request("a"), &EvalRequest::Value(text.into()), variables.as_bytes()).await
    };
    ask("[input][0]").await.unwrap();
    let refused = ask("[input]").await.unwrap_err().to_string();
    assert!(refused.ends_with("nested 128 levels deep; the limit is 127"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn largest_workflow_compiles_in_a_used_evaluator_process() {
    let evaluator = evaluator(32, AMPLE_CPU_MS);
    let step = |number: usize| {
        format!("  - {{id: s{number}, agent: {{role: r, prompt: '{{{{ input.x | upper }}}}'}}}}\n")
    };
    let source = format!("name: long\nsteps:\n{}", (0..10_000).map(step).collect::<String>());
    for _ in 0..5 {
        let request = EvalRequest::Compile("w.yaml".into());
        let compiled = evaluator.evaluate(Caller::request("a"), &request, source.as_bytes()).await;
        assert_eq!(compiled.unwrap(), EvalResponse::Valid);
        let rest = EvalRequest::Value("input.map(x, x + x).size()".into());
        let rest =
            evaluator.evaluate(Caller::request("a"), &rest, numbers(20_000).to_string().as_bytes()).await;
        assert_eq!(rest.unwrap(), EvalResponse::Value(json!(20_000)));
    }
}

/// Processor time that a node has used, in clock ticks.
fn cpu_ticks(fixture: &Fixture) -> u64 {
    let stat = Process::new(fixture.node.pid().try_into().unwrap()).unwrap().stat().unwrap();
    stat.utime + stat.stime
}

/// Posts `body`, and returns whether the node kept answering health checks meanwhile: it spent less than a quarter of
/// the request's processor time between any two. Parsing takes about three quarters, whatever the machine's speed.
async fn stays_responsive(fixture: &Fixture, path: &str, body: &Value) -> bool {
    let mut samples = vec![cpu_ticks(fixture)];
    let health_checks = wait_until("the response", TIMEOUT, async || {
        assert_eq!(fixture.get("/health/live").await.0, StatusCode::OK);
        samples.push(cpu_ticks(fixture));
        None::<()>
    });
    tokio::select! {
        (status, response) = fixture.post(path, body) => assert!(status.is_success(), "{response}"),
        timeout = health_checks => panic!("{timeout:?}\n{}", fixture.node.log_tail()),
    }
    samples.push(cpu_ticks(fixture));
    let gaps = || samples.windows(2).map(|pair| pair[1] - pair[0]);
    gaps().max().unwrap() * 4 < gaps().sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn parsing_a_workflow_does_not_block_other_requests() {
    let one_worker = [("TOKIO_WORKER_THREADS".to_owned(), "1".to_owned())];
    let fixture = Fixture::with_env(&format!("[evaluation]\ncpu_ms = {AMPLE_CPU_MS}\n"), &one_worker).await;
    let steps: Vec<_> =
        (0..10_000).map(|n| json!({"id": format!("s{n}"), "wait": {"signal": "go"}})).collect();
    // A busy machine can delay the health checks too, so there are several attempts. Each needs an uncached workflow.
    let mut attempt = 0;
    let responsive =
        wait_until("health checks to pass during an apply and a first start", TIMEOUT, async || {
            attempt += 1;
            let name = format!("w{attempt}");
            let applied =
                stays_responsive(&fixture, "/v1/workflows", &json!({"name": name, "steps": steps})).await;
            let started = stays_responsive(&fixture, "/v1/sessions", &json!({"workflow": name})).await;
            (applied && started).then_some(())
        });
    responsive.await.unwrap_or_else(|error| panic!("{error}\n{}", fixture.node.log_tail()));
}

#[tokio::test(flavor = "multi_thread")]
async fn step_beyond_the_evaluation_limits_fails_without_harming_the_node() {
    let node = Fixture::start("[evaluation]\nmemory_mib = 8\ncpu_ms = 50\nprocesses = 1\n").await;
    let costly = json!({"name": "costly", "steps": [
        {"id": "begin", "value": "input.map(n, n)"},
        {"id": "turn", "value": "input.all(a, input.all(b, a + b >= 0))"},
    ]});
    let many: Vec<usize> = (0..900).collect();
    let id = node.start_inline(&costly, &json!(many)).await;
    let failed = node.until(&id, &["failed"]).await;
    assert_eq!(failed["error"]["code"], "evaluation_failed", "{failed}");
    let message = failed["error"]["message"].as_str().unwrap();
    assert!(message.starts_with("step turn: ") && message.contains("50 ms of CPU time"), "{message}");
    let plain = json!({"name": "plain", "steps": [{"id": "a", "value": "input.n + 1"}]});
    let id = node.start_inline(&plain, &json!({"n": 1})).await;
    assert_eq!(node.until(&id, &["completed"]).await["output"], 2);
    let metrics = node.request(Method::GET, "/metrics").send().await.unwrap().text().await.unwrap();
    assert!(metrics.contains("orchestra_evaluations_ended_total 1\n"), "{metrics}");
    // Workflows are parsed in a child process, too.
    let (status, problem) = node.post("/v1/workflows", &json!({"name": "w", "steps": [{"id": "a"}]})).await;
    assert_eq!((status, &problem["code"]), (StatusCode::UNPROCESSABLE_ENTITY, &json!("invalid_workflow")));
}

#[tokio::test(flavor = "multi_thread")]
async fn step_that_crashes_its_node_three_times_fails_alone() {
    let poison = || vec![("ORCHESTRA_TEST_POISON".to_owned(), "end-the-node".to_owned())];
    let fixture = Fixture::with_env("[evaluation]\ncpu_ms = 30000\nprocesses = 2\n", &poison()).await;
    let workflow = json!({"name": "w", "steps": [
        {"id": "wait", "wait": {"signal": "go"}},
        {"id": "a", "value": "input.text + '!'"},
    ]});
    let poisoned = fixture.start_inline(&workflow, &json!({"text": "end-the-node"})).await;
    // Slow enough to be unfinished at every crash, if it ran beside the poisoned step.
    let slow =
        json!({"name": "slow", "steps": [{"id": "a", "value": "input.all(a, input.all(b, a + b >= 0))"}]});
    let fine = fixture.start_inline(&slow, &numbers(900)["input"]).await;
    let (http, url) = (reqwest::Client::new(), fixture.node.url());
    let go =
        http.post(format!("{url}/v1/sessions/{poisoned}/signal")).json(&json!({"name": "go"})).send().await;
    // The response may be lost with the node.
    drop(go);
    let Fixture { temp, mut node, vendor, .. } = fixture;
    let config = std::fs::read_to_string(temp.path().join("config.toml")).unwrap();
    let mut starts = 1;
    let failed = loop {
        let id = &poisoned;
        let ended = wait_until("the node or the session to end", TIMEOUT, async || {
            let Ok(response) = http.get(format!("{}/v1/sessions/{id}", node.url())).send().await else {
                return Some(None);
            };
            let session: Value = response.json().await.ok()?;
            (session["status"] == "failed").then_some(Some(session))
        });
        match ended.await.unwrap() {
            Some(session) => break session,
            None => {
                starts += 1;
                assert!(starts <= 4, "{}", node.log_tail());
                let (address, grpc) = (free_address().unwrap(), free_address().unwrap());
                // The node may die before it is ready.
                let again = NodeProcess::start_with_env(temp.path(), address, grpc, &config, &poison()).await;
                match again {
                    Ok(again) => node = again,
                    Err(error) => {
                        assert!(starts <= 4, "{error:#}");
                        continue;
                    }
                }
            }
        }
    };
    assert_eq!(failed["error"]["code"], "poisoned", "{failed}");
    assert!(failed["error"]["message"].as_str().unwrap().contains("(start "), "{failed}");
    let done = wait_until("the other session to end", TIMEOUT, async || {
        let response = http.get(format!("{}/v1/sessions/{fine}", node.url())).send().await.ok()?;
        let session: Value = response.json().await.ok()?;
        (session["status"] == "completed" || session["status"] == "failed").then_some(session)
    });
    let done = done.await.unwrap();
    assert_eq!(done["output"], true, "{done}");
    for (id, expected) in [(poisoned, 3..=3), (fine, 0..=1)] {
        let events = http.get(format!("{}/v1/sessions/{id}/events", node.url())).send().await.unwrap();
        let events: Value = events.json().await.unwrap();
        let suspected =
            events["events"].as_array().unwrap().iter().filter(|of| of["type"] == "step_suspected");
        assert!(expected.contains(&suspected.count()), "{events}");
    }
    drop(vendor);
}

#[tokio::test(flavor = "multi_thread")]
async fn quarantined_session_runs_after_a_restart_without_quarantine() {
    let id = "ses_00000_00000000000000000001";
    let node = Fixture::with_node(&format!("quarantine = [\"{id}\"]\n")).await;
    let workflow = json!({"name": "w", "steps": [{"id": "a", "value": "1 + 1"}]});
    let (status, body) = node.post("/v1/sessions", &json!({"workflow": workflow, "id": id})).await;
    assert_eq!(status, StatusCode::CREATED, "{body}");
    let other = node.start_inline(&workflow, &json!(null)).await;
    node.until(&other, &["completed"]).await;
    let (_, described) = node.get(&format!("/v1/sessions/{id}/describe")).await;
    assert_eq!(described["status"], "running", "{described}");
    assert!(described["coming"][0]["waits_for"].as_str().unwrap().contains("--quarantine"), "{described}");
    let config = std::fs::read_to_string(node.directory().join("config.toml")).unwrap();
    let released =
        config.lines().filter(|line| !line.starts_with("quarantine")).collect::<Vec<_>>().join("\n");
    std::fs::write(node.directory().join("config.toml"), released).unwrap();
    let node = node.killed_and_restarted().await;
    node.until(id, &["completed"]).await;
}
