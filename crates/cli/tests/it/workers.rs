//! External workers: no result is lost or duplicated if a worker or a leader fails.

use std::{
    net::SocketAddr,
    process::{Command, Stdio},
    time::Duration,
};

use proto::api::{
    FromWorker, Heartbeat, Hello, Outcome, Save, SavedResult, Task, ToWorker, from_worker, outcome,
    saved_result, to_worker, worker_service_client::WorkerServiceClient,
};
use reqwest::StatusCode;
use rustix::process::Signal;
use serde_json::{Value, json};
use testkit::{Daemon, binary, wait_until};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    sync::mpsc,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use crate::fixture::{Fixture, TIMEOUT, any_port};

const SHORT_TIMEOUTS: &str = "worker_lease_ms = 1000\nworker_reconnect_ms = 300\n";

pub(crate) fn one_task() -> Value {
    json!({"name": "one", "steps": [{"id": "work", "task": {"queue": "q", "input": "input"}}]})
}

/// A worker whose every message the test controls.
pub(crate) struct Raw {
    sender: mpsc::Sender<FromWorker>,
    messages: Streaming<ToWorker>,
}

impl Raw {
    pub(crate) async fn connect(url: &str, instance: &str, assigned: &[&str]) -> Self {
        let mut client = WorkerServiceClient::connect(url.to_owned()).await.unwrap();
        let (sender, outgoing) = mpsc::channel(16);
        let hello = Hello {
            name: format!("raw-{instance}"),
            instance: instance.into(),
            queues: vec!["q".into()],
            capacity: 1,
            in_hand: assigned.iter().map(|id| (*id).to_owned()).collect(),
            ..Hello::default()
        };
        let mut raw_hello = Some(from_worker::Message::Hello(hello));
        sender.send(FromWorker { message: raw_hello.take() }).await.unwrap();
        let mut messages = client.work(ReceiverStream::new(outgoing)).await.unwrap().into_inner();
        let welcome = messages.message().await.unwrap().unwrap().message.unwrap();
        assert!(matches!(welcome, to_worker::Message::Welcome(_)), "{welcome:?}");
        Self { sender, messages }
    }

    pub(crate) async fn next(&mut self) -> to_worker::Message {
        let next = tokio::time::timeout(TIMEOUT, self.messages.message()).await;
        next.expect("a message in time").unwrap().unwrap().message.unwrap()
    }

    pub(crate) async fn task(&mut self) -> Task {
        match self.next().await {
            to_worker::Message::Task(task) => task,
            other => panic!("expected a task, got {other:?}"),
        }
    }

    pub(crate) async fn finish(&self, task: &str, output: &str) {
        let result = Some(outcome::Result::OutputJson(output.into()));
        let outcome = Outcome { task: task.into(), result };
        let message = Some(from_worker::Message::Outcome(outcome));
        self.sender.send(FromWorker { message }).await.unwrap();
    }

    /// Sends heartbeats until the test ends.
    fn send_heartbeats(&self) {
        let sender = self.sender.clone();
        tokio::spawn(async move {
            let heartbeat = || FromWorker { message: Some(from_worker::Message::Heartbeat(Heartbeat {})) };
            while sender.send(heartbeat()).await.is_ok() {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        });
    }
}

pub(crate) async fn events(node: &Fixture, id: &str) -> Vec<Value> {
    let (_, page) = node.get(&format!("/v1/sessions/{id}/events")).await;
    page["events"].as_array().unwrap().clone()
}

pub(crate) fn of_type<'a>(events: &'a [Value], kind: &str) -> Vec<&'a Value> {
    events.iter().filter(|event| event["type"] == kind).collect()
}

/// A `run-worker` process, killed on drop.
pub(crate) struct WorkerProcess(Daemon);

impl WorkerProcess {
    pub(crate) fn start(endpoints: &str, queue: &str, command: &[&str]) -> Self {
        Self::with_options(&["--endpoints", endpoints, "--queue", queue], command)
    }

    pub(crate) fn with_options(options: &[&str], command: &[&str]) -> Self {
        let mut worker = Command::new(binary().unwrap());
        worker.arg("run-worker").args(options).arg("--").args(command).stdout(Stdio::null());
        Self(Daemon::spawn(&mut worker).unwrap())
    }

    /// Starts a worker and waits until its command has begun.
    ///
    /// The command blocks until the test allows it to end, and returns the worker's name.
    async fn start_blocked(node: &Fixture, address: SocketAddr, name: &str) -> Self {
        let begun = node.directory().join(format!("{name}-begun"));
        let script = format!(
            "cat > /dev/null; touch {}; while [ ! -e {} ]; do sleep 0.05; done; echo '\"{name}\"'",
            begun.display(),
            Self::may_end(node, name).display()
        );
        let endpoint = format!("http://{address}");
        let options = ["--endpoints", &endpoint, "--queue", "q", "--drain-seconds", "1"];
        let process = Self::with_options(&options, &["sh", "-c", &script]);
        let what = format!("{name} to begin");
        wait_until(&what, TIMEOUT, async || begun.exists().then_some(())).await.unwrap();
        process
    }

    fn may_end(node: &Fixture, name: &str) -> std::path::PathBuf {
        node.directory().join(format!("{name}-may-end"))
    }

    fn signal(&self, signal: Signal) {
        self.0.signal(signal).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_with_different_fairness_keys_take_turns() {
    let node = Fixture::start("").await;
    let mut ids = Vec::new();
    for (key, weight) in [[("a", 1); 3], [("b", 3); 3]].concat() {
        let body = json!({"queue": "fair", "input": weight, "fairness_key": key, "fairness_weight": weight});
        let (status, started) = node.post("/v1/sessions", &body).await;
        assert_eq!(status, StatusCode::CREATED, "{started}");
        ids.push(started["id"].as_str().unwrap().to_owned());
    }
    let waiting = wait_until("all tasks to wait", TIMEOUT, async || {
        let (_, queues) = node.get("/v1/queues").await;
        (queues["queues"][0]["waiting"] == 6).then_some(())
    });
    waiting.await.unwrap();
    let served = node.temp.path().join("served");
    let script = format!("tee -a {0}; echo >> {0}", served.display());
    let _worker = WorkerProcess::start(&format!("http://{}", node.grpc), "fair", &["sh", "-c", &script]);
    for id in &ids {
        node.until(id, &["completed"]).await;
    }
    let order = std::fs::read_to_string(served).unwrap();
    let order: String = order.lines().collect();
    assert!(order == "133311" || order == "333111", "{order}");
}

#[tokio::test(flavor = "multi_thread")]
async fn run_worker_executes_tasks_with_a_command() {
    let node = Fixture::start("").await;
    let workflow = json!({"name": "w", "steps": [
        {"id": "ok", "task": {"queue": "shell", "input": "{'n': input.n + 1}"}},
        {"id": "bad", "when": "input.n == 6", "task": {"queue": "shell", "input": "'fail'"}},
        {"id": "much", "when": "input.n == 7", "task": {"queue": "shell", "input": "'much'"}},
        {"id": "after", "value": "steps.ok.output.n"},
    ]});
    let id = node.start_inline(&workflow, &json!({"n": 1})).await;
    // No worker serves the queue yet, and the session's description says so.
    let waits = wait_until("the task to wait", TIMEOUT, async || {
        let (_, described) = node.get(&format!("/v1/sessions/{id}/describe")).await;
        let waits_for = described["coming"][0]["waits_for"].as_str()?.to_owned();
        waits_for.contains("a worker for queue `shell`: none is connected").then_some(())
    });
    waits.await.unwrap();
    let endpoint = format!("http://{}", node.grpc);
    let script = r#"read -r input || true; case "$input" in *fail*) echo no way >&2; exit 65;; *much*) head -c 70000000 /dev/zero;; *) echo "$input";; esac"#;
    let _worker = WorkerProcess::start(&endpoint, "shell", &["sh", "-c", script]);
    let done = node.until(&id, &["completed", "failed"]).await;
    assert_eq!((&done["status"], &done["output"]), (&json!("completed"), &json!(2)), "{done}");

    let failing = node.start_inline(&workflow, &json!({"n": 6})).await;
    let failed = node.until(&failing, &["completed", "failed"]).await;
    assert_eq!(failed["status"], "failed");
    assert_eq!(failed["error"]["code"], "command_failed");
    assert!(failed["error"]["message"].as_str().unwrap().contains("no way"), "{failed}");
    let attempts = of_type(&events(&node, &failing).await, "step_failed").len();
    assert_eq!(attempts, 1, "exit code 65 is not retried");

    let failing = node.start_inline(&workflow, &json!({"n": 7})).await;
    let error = &node.until(&failing, &["completed", "failed"]).await["error"];
    assert_eq!(
        (&error["code"], &error["class"]),
        (&json!("output_too_large"), &json!("permanent")),
        "{error}"
    );
    let message = error["message"].as_str().unwrap();
    assert!(message.contains("70000000 bytes") && message.contains("the limit is 67108864"), "{message}");

    let (_, queues) = node.get("/v1/queues").await;
    assert_eq!(
        queues["queues"][0],
        json!({"queue": "shell", "waiting": 0, "running": 0, "workers": 1, "slots": 1, "limit": null,
            "per_ms": null, "stranded": []})
    );
    let (_, workers) = node.get("/v1/workers").await;
    assert_eq!(workers["workers"][0]["queues"], json!(["shell"]));
}

/// A command is over when its process exits, and everything it started ends with it.
///
/// A background process that holds the command's pipes open must neither delay the outcome nor outlive the task.
#[tokio::test(flavor = "multi_thread")]
async fn processes_left_by_a_command_are_terminated() {
    let node = Fixture::start("").await;
    let endpoint = format!("http://{}", node.grpc);
    let left = node.directory().join("pid");
    let script = format!("sleep 600 & echo $! > {}; echo 1", left.display());
    let _worker = WorkerProcess::start(&endpoint, "shell", &["sh", "-c", &script]);
    let workflow = json!({"name": "w", "steps": [{"id": "a", "task": {"queue": "shell"}}]});
    let id = node.start_inline(&workflow, &json!(null)).await;
    let done = node.until(&id, &["completed", "failed"]).await;
    assert_eq!((&done["status"], &done["output"]), (&json!("completed"), &json!(1)), "{done}");
    let pid = std::fs::read_to_string(&left).unwrap();
    // An exited process stays a zombie until its new parent reaps it.
    let stat = format!("/proc/{}/stat", pid.trim());
    let gone =
        async || (!std::fs::read_to_string(&stat).is_ok_and(|stat| !stat.contains(") Z "))).then_some(());
    wait_until("the leftover process to end", TIMEOUT, gone).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn task_of_a_lost_worker_is_redispatched_and_its_late_result_refused() {
    let node = Fixture::with_node(SHORT_TIMEOUTS).await;
    let url = format!("http://{}", node.grpc);
    let id = node.start_inline(&one_task(), &json!(7)).await;
    let mut first = Raw::connect(&url, "instance-1", &[]).await;
    let task = first.task().await;
    assert_eq!((task.input_json.as_str(), task.attempt, task.step.as_str()), ("7", 1, "work"));
    // The worker disconnects in the middle of its task and does not return in time.
    drop(first);
    let mut second = Raw::connect(&url, "instance-2", &[]).await;
    second.send_heartbeats();
    let again = second.task().await;
    assert_ne!(again.id, task.id);
    assert_eq!(again.idempotency_key, task.idempotency_key, "the same attempt");
    let mut late = Raw::connect(&url, "instance-1", &[&task.id]).await;
    late.finish(&task.id, "\"late\"").await;
    match late.next().await {
        to_worker::Message::Recorded(of) | to_worker::Message::Revoked(of) => assert_eq!(of, task.id),
        other => panic!("expected the task to be recorded or revoked, got {other:?}"),
    }
    second.finish(&again.id, "\"in time\"").await;
    let session = node.until(&id, &["completed", "failed"]).await;
    assert_eq!(session["output"], "in time");
    let events = events(&node, &id).await;
    assert_eq!(of_type(&events, "step_redispatched").len(), 1);
    let completed = of_type(&events, "step_completed");
    assert_eq!(completed.len(), 1);
    assert_eq!((&completed[0]["data"]["attempt"], &completed[0]["data"]["dispatch"]), (&json!(1), &json!(2)));
}

/// Tasks of killed and paused worker processes move to another worker.
///
/// Like the test above, but with real processes. The task of the terminated one outlasts its time to drain.
#[tokio::test(flavor = "multi_thread")]
async fn tasks_of_killed_and_paused_worker_processes_are_redispatched() {
    let node = Fixture::with_node(SHORT_TIMEOUTS).await;
    for (name, signal) in [("killed", Signal::KILL), ("terminated", Signal::TERM), ("paused", Signal::STOP)] {
        let id = node.start_inline(&one_task(), &json!(7)).await;
        let first = WorkerProcess::start_blocked(&node, node.grpc, name).await;
        first.signal(signal);
        let other = format!("after-{name}");
        let second = WorkerProcess::start_blocked(&node, node.grpc, &other).await;
        std::fs::write(WorkerProcess::may_end(&node, &other), "").unwrap();
        let session = node.until(&id, &["completed", "failed"]).await;
        assert_eq!(session["output"], *other, "{session}");
        drop(second);
        // Let the first worker's command end too: it survives the kill of its worker.
        std::fs::write(WorkerProcess::may_end(&node, name), "").unwrap();
        if signal == Signal::STOP {
            // The resumed worker's late result is refused, and it gets the next task.
            first.signal(Signal::CONT);
            let next = node.start_inline(&one_task(), &json!(8)).await;
            assert_eq!(node.until(&next, &["completed", "failed"]).await["output"], name);
        }
        let events = events(&node, &id).await;
        assert_eq!(of_type(&events, "step_redispatched").len(), 1, "{events:?}");
        let completed = of_type(&events, "step_completed");
        assert_eq!(completed.len(), 1, "{events:?}");
        assert_eq!(completed[0]["data"]["dispatch"], 2);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn task_of_a_worker_process_that_is_cut_off_is_redispatched() {
    let node = Fixture::with_node(SHORT_TIMEOUTS).await;
    let id = node.start_inline(&one_task(), &json!(7)).await;
    let proxy = TcpListener::bind(any_port()).await.unwrap();
    let address = proxy.local_addr().unwrap();
    let mut link = Box::pin(async {
        let (mut worker, _) = proxy.accept().await?;
        copy_bidirectional(&mut worker, &mut TcpStream::connect(node.grpc).await?).await
    });
    let _first = tokio::select! {
        first = WorkerProcess::start_blocked(&node, address, "cut") => first,
        closed = &mut link => panic!("the connection has ended: {closed:?}"),
    };
    // Nothing polls the link any more: it stays open and carries nothing, so the worker finishes its task unheard.
    std::fs::write(WorkerProcess::may_end(&node, "cut"), "").unwrap();
    let mut second = Raw::connect(&format!("http://{}", node.grpc), "instance-2", &[]).await;
    second.send_heartbeats();
    let again = second.task().await;

    // The first worker reconnects with its late result, and then gets the next task.
    drop(link);
    drop(proxy);
    let next = node.start_inline(&one_task(), &json!(8)).await;
    assert_eq!(node.until(&next, &["completed", "failed"]).await["output"], "cut");
    second.finish(&again.id, "\"second\"").await;
    assert_eq!(node.until(&id, &["completed", "failed"]).await["output"], "second");
    assert_eq!(of_type(&events(&node, &id).await, "step_completed").len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn attempt_fails_after_three_lost_workers() {
    let node = Fixture::with_node(SHORT_TIMEOUTS).await;
    let url = format!("http://{}", node.grpc);
    let workflow = json!({"name": "poison", "steps": [{"id": "work", "retry": {"max_attempts": 1},
        "task": {"queue": "q", "input": "input"}}]});
    let id = node.start_inline(&workflow, &json!(7)).await;
    for instance in ["instance-1", "instance-2", "instance-3"] {
        let mut worker = Raw::connect(&url, instance, &[]).await;
        worker.task().await;
    }
    let session = node.until(&id, &["completed", "failed"]).await;
    assert_eq!((&session["status"], &session["error"]["code"]), (&json!("failed"), &json!("worker_lost")));
    assert_eq!(of_type(&events(&node, &id).await, "step_redispatched").len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_workers_do_not_fail_a_task_that_gets_further() {
    let node = Fixture::with_node(SHORT_TIMEOUTS).await;
    let url = format!("http://{}", node.grpc);
    let mut workflow = one_task();
    workflow["retry"] = json!({"max_attempts": 1});
    let id = node.start_inline(&workflow, &json!(7)).await;
    // Four parts, and then two notes, which are no progress.
    for (after, name) in (0..).zip(["a", "b", "c", "d", "#set#/1", "#set#/2"]) {
        let mut worker = Raw::connect(&url, &format!("instance-{after}"), &[]).await;
        let result = Some(saved_result::Result::OutputJson("1".into()));
        let results = vec![SavedResult { name: name.into(), result, ..SavedResult::default() }];
        let save = Save { task: worker.task().await.id, after, results, ..Save::default() };
        worker.sender.send(FromWorker { message: Some(from_worker::Message::Save(save)) }).await.unwrap();
        let saved = worker.next().await;
        assert!(matches!(&saved, to_worker::Message::Saved(saved) if saved.refused.is_none()), "{saved:?}");
    }
    assert_eq!(node.until(&id, &["completed", "failed"]).await["error"]["code"], "worker_lost");
    assert_eq!(of_type(&events(&node, &id).await, "step_redispatched").len(), 5);
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_that_are_stopped_hand_their_task_back() {
    let node = Fixture::with_node(SHORT_TIMEOUTS).await;
    let mut workflow = one_task();
    workflow["retry"] = json!({"max_attempts": 1});
    let id = node.start_inline(&workflow, &json!(7)).await;
    // Three lost workers would fail the only attempt.
    let mut stopped = Vec::new();
    for name in ["first", "second", "third"] {
        let worker = WorkerProcess::start_blocked(&node, node.grpc, name).await;
        worker.signal(Signal::TERM);
        stopped.push(worker);
    }
    std::fs::write(WorkerProcess::may_end(&node, "last"), "").unwrap();
    let _last = WorkerProcess::start_blocked(&node, node.grpc, "last").await;
    let session = node.until(&id, &["completed", "failed"]).await;
    assert_eq!(session["output"], "last", "{session}");
}

#[tokio::test(flavor = "multi_thread")]
async fn task_of_a_hung_worker_is_redispatched() {
    let node = Fixture::with_node(SHORT_TIMEOUTS).await;
    let url = format!("http://{}", node.grpc);
    let id = node.start_inline(&one_task(), &json!(7)).await;
    // The worker keeps its connection but sends no heartbeats.
    let mut hung = Raw::connect(&url, "instance-1", &[]).await;
    let task = hung.task().await;
    let mut other = Raw::connect(&url, "instance-2", &[]).await;
    other.send_heartbeats();
    let again = other.task().await;
    hung.finish(&task.id, "\"late\"").await;
    other.finish(&again.id, "1").await;
    let session = node.until(&id, &["completed", "failed"]).await;
    assert_eq!(session["output"], 1);
    assert_eq!(of_type(&events(&node, &id).await, "step_completed").len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_that_reconnects_in_time_keeps_its_task() {
    let node = Fixture::start("").await;
    let url = format!("http://{}", node.grpc);
    let id = node.start_inline(&one_task(), &json!(7)).await;
    let mut worker = Raw::connect(&url, "instance-1", &[]).await;
    let task = worker.task().await;
    drop(worker);
    let mut worker = Raw::connect(&url, "instance-1", &[&task.id]).await;
    worker.send_heartbeats();
    worker.finish(&task.id, "\"kept\"").await;
    assert_eq!(worker.next().await, to_worker::Message::Recorded(task.id.clone()));
    let session = node.until(&id, &["completed", "failed"]).await;
    assert_eq!(session["output"], "kept");
    assert!(of_type(&events(&node, &id).await, "step_redispatched").is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_are_revoked_on_cancel_and_timeout() {
    let node = Fixture::start("").await;
    let url = format!("http://{}", node.grpc);
    let id = node.start_inline(&one_task(), &json!(7)).await;
    let mut worker = Raw::connect(&url, "instance-1", &[]).await;
    worker.send_heartbeats();
    let task = worker.task().await;
    node.post(&format!("/v1/sessions/{id}/cancel"), &json!({})).await;
    assert_eq!(worker.next().await, to_worker::Message::Revoked(task.id));
    let slow = json!({"name": "slow", "steps": [{"id": "work", "timeout": "200ms",
        "retry": {"max_attempts": 2, "delay": "1ms"}, "task": {"queue": "q"}}]});
    let id = node.start_inline(&slow, &json!(null)).await;
    let first = worker.task().await;
    assert_eq!((first.attempt, first.timeout_ms), (1, 200));
    assert_eq!(worker.next().await, to_worker::Message::Revoked(first.id));
    let second = worker.task().await;
    assert_eq!(second.attempt, 2);
    worker.finish(&second.id, "1").await;
    let session = node.until(&id, &["completed", "failed"]).await;
    assert_eq!(session["status"], "completed");
    let events = events(&node, &id).await;
    assert_eq!(of_type(&events, "step_failed")[0]["data"]["error"]["code"], "timeout");
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_worker_registrations_get_the_reason() {
    let node = Fixture::start("").await;
    let mut client = WorkerServiceClient::connect(format!("http://{}", node.grpc)).await.unwrap();
    let good = || Hello {
        name: "w".into(),
        instance: "instance-1".into(),
        queues: vec!["q".into()],
        capacity: 1,
        ..Hello::default()
    };
    let bad = [
        (Hello { queues: vec![], ..good() }, "1 to 64 queues"),
        (Hello { capacity: 0, ..good() }, "capacity must be 1 to 10000"),
        (Hello { instance: "i".into(), ..good() }, "8 to 64"),
        (Hello { in_hand: vec!["x".into()], ..good() }, "not the id of a task"),
        (Hello { in_hand: vec!["ses_0000z_00000000000000000000/0.0/1".into()], ..good() }, "of this cluster"),
    ];
    for (hello, reason) in bad {
        let hello = FromWorker { message: Some(from_worker::Message::Hello(hello)) };
        let refused = client.work(tokio_stream::iter([hello])).await.unwrap_err();
        assert_eq!(refused.code(), tonic::Code::InvalidArgument);
        assert!(refused.message().contains(reason), "{}", refused.message());
    }
}
