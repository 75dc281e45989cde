//! Trials of past sessions, which call only models, and scores.

use providers::simulated::{Options, Rule};
use reqwest::{Method, StatusCode};
use sdk::api::{
    Awaited, ChildCall, RecordedCall, Save, Saved, Task, TaskWaits, awaited, from_worker, outcome,
    saved_result, to_worker,
};
use serde_json::{Value, json};
use testkit::wait_until;

use crate::{
    command_line::{run, text},
    fixture::{Fixture, TIMEOUT},
    roles::token,
    updates::{Worker, desk, question, received, start_with, until_asked},
    workers::WorkerProcess,
};

/// An agent with one tool, whose answer a person approves.
fn shop(tool: &str, prompt: &str) -> Value {
    let tool = json!({"name": tool, "description": "Pays back.", "task": {"queue": "refunds"}});
    json!({"name": "shop", "steps": [
        {"id": "desk", "agent": {"role": "support", "prompt": prompt, "tools": [tool]}},
        {"id": "check", "wait": {"approval": "desk"}},
    ]})
}

/// Starts a trial, and returns it once it has ended.
async fn try_out(node: &Fixture, original: &str, request: &Value) -> Value {
    let (status, started) = node.post(&format!("/v1/sessions/{original}/trials"), request).await;
    assert_eq!(status, StatusCode::CREATED, "{started}");
    node.until(started["id"].as_str().unwrap(), &["completed", "failed"]).await
}

fn findings(trial: &Value) -> Vec<String> {
    let findings = trial["trial"]["findings"].as_array().unwrap().iter();
    findings
        .map(|one| format!("{} {}", one["kind"].as_str().unwrap(), one["name"].as_str().unwrap()))
        .collect()
}

async fn listed(node: &Fixture, query: &str) -> usize {
    node.get(&format!("/v1/sessions{query}")).await.1["sessions"].as_array().unwrap().len()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_evaluation_calls_no_tool_and_asks_nobody() {
    let rule = Rule { contains: "paid back".into(), reply: "Done.".into() };
    let node =
        Fixture::with_vendor(Options { latency_max_ms: 2, ..Options::default() }, vec![rule], "").await;
    let made = node.directory().join("made");
    let script = format!("echo call >> '{}'; echo '\"paid back\"'", made.display());
    let _worker = WorkerProcess::start(&format!("http://{}", node.grpc), "refunds", &["sh", "-c", &script]);
    let id = &node.start_inline(&shop("refund", "Help."), &json!({})).await;
    until_asked(&node, 1).await;
    let (status, _) = node.post(&format!("/v1/sessions/{id}/trials"), &json!({})).await;
    assert_eq!(status, StatusCode::CONFLICT, "it has not ended");
    node.post(&format!("/v1/sessions/{id}/approve"), &json!({})).await;
    node.until(id, &["completed"]).await;

    assert!(run(&node, &["sessions", "score", id, "helpful", "true"]).status.success());
    std::fs::write(node.directory().join("new.yaml"), shop("refund", "Be kind.").to_string()).unwrap();
    let evaluated = run(&node, &["eval", "--workflow", "new.yaml", "--name", "kind", "--output", "json"]);
    assert!(evaluated.status.success(), "{}", text(&evaluated));
    let report: Value = serde_json::from_slice(&evaluated.stdout).unwrap();
    let compared = &report["sessions"][0];
    assert_eq!((&compared["same"], &compared["findings"]), (&json!(true), &json!([])), "{report}");
    assert_eq!(compared["original"]["scores"]["helpful"]["value"], 1.0);
    assert_ne!(compared["trial"]["tokens"], 0);
    let shown = text(&run(&node, &["eval", "--show", "kind"]));
    assert!(shown.contains("0 of 1 answers have changed"), "{shown}");
    assert!(text(&run(&node, &["eval", "--show", "rude"])).contains("no evaluation \"rude\""));
    assert!(text(&run(&node, &["eval", id, "--scorer", "./absent"])).contains("there is no file ./absent"));
    let unscored = run(&node, &["eval", "--show", "kind", "--scorer", "false"]);
    assert_eq!(unscored.status.code(), Some(1), "{}", text(&unscored));

    let renamed = try_out(&node, id, &json!({"workflow_source": shop("cancel", "Help.").to_string()})).await;
    assert_eq!(findings(&renamed)[0], "missing cancel", "{renamed}");
    assert_eq!(std::fs::read_to_string(&made).unwrap(), "call\n");
    until_asked(&node, 0).await;
    assert_eq!((listed(&node, "").await, listed(&node, "?trials=true").await), (1, 3));

    let mut other = shop("refund", "Help.");
    other["name"] = "other".into();
    try_out(&node, id, &json!({"workflow_source": other.to_string()})).await;
    let deleted = text(&run(&node, &["sessions", "delete", "--workflow", "other"]));
    assert!(deleted.contains("deleted 1 session"), "{deleted}");

    let live = try_out(&node, id, &json!({"live": ["refund"]})).await;
    assert_eq!(std::fs::read_to_string(&made).unwrap(), "call\ncall\n", "{live}");

    let trial = &format!("/v1/sessions/{}", live["id"].as_str().unwrap());
    assert_eq!(node.post(&format!("{trial}/fork"), &json!({})).await.0, StatusCode::CONFLICT);
    node.send(node.request(Method::DELETE, &format!("/v1/sessions/{id}"))).await;
    let is_gone = async || (node.get(trial).await.0 == StatusCode::NOT_FOUND).then_some(());
    wait_until("the trial to go with its original", TIMEOUT, is_gone).await.unwrap();
}

/// Plays a handler that calls a tool and gives a score, and returns its session once that has completed.
async fn handle(node: &Fixture, worker: &mut Worker) -> String {
    let id = node.start_inline(&desk(), &json!({})).await;
    let task = worker.task().await;
    assert!(!task.trial);
    worker.save(&task, &[("tool", &json!(7), json!("paid")), ("score", &json!("polite"), json!(0.5))]).await;
    worker.end(&task, outcome::Result::OutputJson("1".into()));
    assert_eq!(node.until(&id, &["completed"]).await["scores"]["polite"]["value"], 0.5);
    id
}

/// Asks what becomes of the call of a tool.
async fn ask(worker: &mut Worker, task: &Task, tool: &str, input: &str) -> Saved {
    let call = RecordedCall { tool: tool.into(), input_json: input.into(), ..RecordedCall::default() };
    let save = Save { task: task.id.clone(), recorded: Some(Box::new(call)), ..Save::default() };
    worker.send(from_worker::Message::Save(save));
    loop {
        if let to_worker::Message::Saved(saved) = worker.next().await {
            return saved;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_in_a_trial_gets_recorded_results_and_its_questions_stay_out_of_the_inbox() {
    let (node, mut worker) = start_with(true).await;
    let id = &handle(&node, &mut worker).await;
    let (status, _) = node.post(&format!("/v1/sessions/{id}/trials"), &json!({})).await;
    assert_eq!(status, StatusCode::BAD_REQUEST, "without a queue, nothing would run");
    let unknown = json!({"queues": ["desk"], "version": "v9"});
    let (status, _) = node.post(&format!("/v1/sessions/{id}/trials"), &unknown).await;
    assert_eq!(status, StatusCode::BAD_REQUEST, "no worker has had that version");

    let play = async {
        let task = worker.task().await;
        assert!(task.trial);
        let same = ask(&mut worker, &task, "tool 7", "7").await;
        assert_eq!(same.recorded.unwrap().result, Some(saved_result::Result::OutputJson("\"paid\"".into())));
        let other = ask(&mut worker, &task, "tool 7", "8").await;
        let Some(saved_result::Result::Failure(failure)) = other.recorded.unwrap().result else { panic!() };
        assert_eq!((failure.code.as_str(), same.runs, other.runs), ("not_recorded", false, false));
        assert!(ask(&mut worker, &task, "search", "1").await.runs);
        worker.wait(&task, vec![("ask", question(""))]);
        let task = worker.task().await;
        assert_eq!(received(&task)["decision"], "reject", "a live tool must not run upon a made-up approval");
        worker.end(&task, outcome::Result::OutputJson("2".into()));
    };
    let request = json!({"queues": ["desk"], "live": ["search"]});
    let (trial, ()) = tokio::join!(try_out(&node, id, &request), play);
    assert_eq!(trial["output"], 2);
    assert_eq!(findings(&trial), ["missing tool 7", "missing Pay?"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn equal_questions_get_their_decisions_in_order_whatever_their_names() {
    let (node, mut worker) = start_with(true).await;
    let id = &node.start_inline(&desk(), &json!({})).await;
    let mut task = worker.task().await;
    for (name, decision) in [("pay:a", "approve"), ("pay:b", "reject")] {
        worker.wait(&task, vec![(name, question(""))]);
        until_asked(&node, 1).await;
        let (status, _) =
            node.post(&format!("/v1/sessions/{id}/approve"), &json!({"decision": decision})).await;
        assert_eq!(status, StatusCode::OK);
        task = worker.task().await;
    }
    worker.end(&task, outcome::Result::OutputJson("1".into()));
    node.until(id, &["completed"]).await;

    let play = async {
        let mut task = worker.task().await;
        for (name, decision) in [("pay:c", "approve"), ("pay:d", "reject")] {
            worker.wait(&task, vec![(name, question(""))]);
            task = worker.task().await;
            assert_eq!(received(&task)["decision"], decision);
        }
        worker.end(&task, outcome::Result::OutputJson("1".into()));
    };
    let request = json!({"queues": ["desk"]});
    let (trial, ()) = tokio::join!(try_out(&node, id, &request), play);
    assert!(findings(&trial).is_empty(), "{trial}");
}

#[tokio::test(flavor = "multi_thread")]
async fn equal_children_get_their_own_results_before_a_signal_that_came_later() {
    let (node, mut worker) = start_with(true).await;
    let child = || awaited::Event::Child(ChildCall { queue: "desk".into(), ..ChildCall::default() });
    let stop = || ("stop", awaited::Event::Signal("stop".into()));
    let id = &node.start_inline(&desk(), &json!({})).await;
    let mut task = worker.task().await;
    for (name, state) in [("poll", "open"), ("poll#2", "done")] {
        worker.wait(&task, vec![(name, child()), stop()]);
        let called = worker.task().await;
        worker.save(&called, &[("tool", &json!(7), json!(state))]).await;
        worker.end(&called, outcome::Result::OutputJson("1".into()));
        task = worker.task().await;
    }
    worker.wait(&task, vec![stop()]);
    node.post(&format!("/v1/sessions/{id}/signal"), &json!({"name": "stop", "payload": "now"})).await;
    let task = worker.task().await;
    worker.end(&task, outcome::Result::OutputJson("1".into()));
    node.until(id, &["completed"]).await;

    let play = async {
        let mut task = worker.task().await;
        for (name, state) in [("poll", "open"), ("poll#2", "done")] {
            worker.wait(&task, vec![(name, child()), stop()]);
            let called = worker.task().await;
            assert_ne!(called.session, task.session, "the signal has overtaken the child");
            let recorded = ask(&mut worker, &called, "tool 7", "7").await.recorded.unwrap();
            assert_eq!(recorded.result, Some(saved_result::Result::OutputJson(json!(state).to_string())));
            worker.end(&called, outcome::Result::OutputJson("1".into()));
            task = worker.task().await;
        }
        worker.wait(&task, vec![stop()]);
        let task = worker.task().await;
        assert_eq!(received(&task), "now");
        worker.end(&task, outcome::Result::OutputJson("1".into()));
    };
    let request = json!({"queues": ["desk"]});
    let (trial, ()) = tokio::join!(try_out(&node, id, &request), play);
    assert_eq!(trial["status"], "completed", "{trial}");
}

#[tokio::test(flavor = "multi_thread")]
async fn time_stops_for_a_trial_that_would_never_end() {
    let (node, mut worker) = start_with(true).await;
    let id = &handle(&node, &mut worker).await;
    let play = async {
        loop {
            let task = worker.task().await;
            let waits = vec![Awaited { name: "sleep".into(), for_ms: 86_400_000, event: None }];
            let sleep = outcome::Result::Waits(TaskWaits { waits });
            worker.end(
                &task,
                if task.saved.is_empty() { sleep } else { outcome::Result::RenewJson("1".into()) },
            );
        }
    };
    let request = json!({"queues": ["desk"]});
    let trial = tokio::select! {
        trial = try_out(&node, id, &request) => trial,
        () = play => unreachable!(),
    };
    assert_eq!(trial["error"]["code"], "not_recorded", "{trial}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_that_takes_no_trials_gets_none() {
    let (node, mut worker) = start_with(false).await;
    let id = &handle(&node, &mut worker).await;
    let trial = try_out(&node, id, &json!({"queues": ["desk"]})).await;
    assert_eq!(trial["error"]["code"], "not_supported", "{trial}");

    let root = &token("a", "root");
    let evaluate = |queue: &str| text(&run(&node, &["eval", id, "--queue", queue, "--token", root]));
    let (failed, unserved) = (evaluate("desk"), evaluate("typo"));
    assert!(failed.contains("0 of 0 answers have changed, and 1 trials have not completed"), "{failed}");
    assert!(unserved.contains("no worker serves the queue typo"), "{unserved}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_score_is_replaced_and_removed() {
    let node = Fixture::start("").await;
    let id =
        &node.start_inline(&json!({"name": "w", "steps": [{"id": "a", "value": "1"}]}), &json!({})).await;
    node.until(id, &["completed"]).await;
    let path = format!("/v1/sessions/{id}/scores");
    for value in [json!(1.0), json!(-0.5), Value::Null] {
        assert_eq!(node.post(&path, &json!({"name": "helpful", "value": value})).await.0, StatusCode::OK);
        assert_eq!(node.until(id, &["completed"]).await["scores"]["helpful"]["value"], value);
    }
    for unfit in
        [json!({"name": "helpful"}), json!({"name": "", "value": 1}), json!({"name": "a", "value": "1"})]
    {
        assert!(node.post(&path, &unfit).await.0.is_client_error(), "{unfit}");
    }
}
