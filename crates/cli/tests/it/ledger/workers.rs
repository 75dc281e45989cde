//! The calls of models that workers make themselves.

use std::future::pending;

use proto::api::ModelUsage;
use sdk::worker::{self, Failure, Options, Task};
use serde_json::{Value, json};
use testkit::wait_until;
use tokio::sync::mpsc;

use crate::{
    fixture::{Fixture, TIMEOUT},
    large_values::router,
};

#[tokio::test(flavor = "multi_thread")]
async fn the_call_of_a_canceled_task_counts_at_a_node_and_through_a_router() {
    let node = Fixture::start("").await;
    let router = router(&node).await;
    for (queue, url) in [("direct", format!("http://{}", node.grpc)), ("routed", router.url())] {
        let (called, mut calls) = mpsc::unbounded_channel();
        let handler = move |task: Task| {
            let called = called.clone();
            async move {
                let call = || async {
                    task.report_usage(ModelUsage { input_tokens: 7, ..ModelUsage::default() })?;
                    called.send(()).unwrap();
                    pending::<Result<Value, Failure>>().await
                };
                task.run("ask", call).await
            }
        };
        let (endpoints, queues) = (vec![url], vec![queue.into()]);
        let options = Options { endpoints, name: "w".into(), queues, capacity: 1, ca: None, token: None };
        tokio::spawn(worker::run(options, handler, pending()));

        let (_, started) = node.post("/v1/sessions", &json!({"queue": queue})).await;
        let path = format!("/v1/sessions/{}", started["id"].as_str().unwrap());
        tokio::time::timeout(TIMEOUT, calls.recv()).await.unwrap();
        assert!(node.post(&format!("{path}/cancel"), &json!({})).await.0.is_success());
        let tokens =
            async || node.get(&path).await.1["usage"]["tokens_in"].as_u64().filter(|count| *count > 0);
        assert_eq!(wait_until("the call to count", TIMEOUT, tokens).await.unwrap(), 7, "{queue}");
    }
}
