//! The limits of a worker's commands, and the resources that steps declare.

use serde_json::json;

use crate::{fixture::Fixture, http_steps::run, workers::WorkerProcess};

#[tokio::test(flavor = "multi_thread")]
async fn a_task_gets_the_resources_that_it_declares_if_its_worker_has_them() {
    let node = Fixture::start("").await;
    let options = ["--endpoints", &format!("http://{}", node.grpc), "--queue", "q", "--memory", "64MiB"];
    // Holds 30 MiB for as many seconds as its input says.
    let script = "seconds=$(cat); dd if=/dev/zero bs=30M count=1 | sleep $seconds; echo 1";
    let _worker = WorkerProcess::with_options(&options, &["sh", "-c", script]);
    for (memory, seconds, code) in [
        ("64MiB", 0.3, json!(null)),
        ("16MiB", 20.0, json!("memory_exceeded")),
        ("1GiB", 0.0, json!("resources_exceeded")),
    ] {
        let task = json!({"queue": "q", "input": "input", "resources": {"memory": memory}});
        let ended = run(&node, json!({"task": task}), json!(seconds)).await;
        assert_eq!(ended["error"]["code"], code, "{ended}");
    }
}
