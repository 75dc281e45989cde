//! What requests cause opens no circuit, whatever it looks like.

use std::sync::Arc;

use axum::response::Response;
use providers::{BreakerState, Caller, Request, Wire};
use serde_json::{Value, json};

use crate::wires::{Vendor, events, failing, published, request, streamed};

#[tokio::test]
async fn failures_open_no_circuit_while_a_trivial_request_is_answered() {
    let failures: [fn() -> Response; 4] = [
        || failing(500, "oops"),
        || streamed(events(&[json!({"error": {"code": "rule_17", "message": "no"}})]), false),
        || streamed(vec!["data: {\"choices\": 7}\n\n".to_owned()], false),
        || streamed(events(&[json!({"choices": [{"delta": {"content": "half"}}]})]), false),
    ];
    for fail in failures {
        let script = move |_: usize, body: &Value| {
            if body.to_string().contains("poison") {
                fail()
            } else {
                streamed(published(Wire::OpenAi).0, false)
            }
        };
        let vendor = Vendor::start(Arc::new(script)).await;
        let router = vendor.router(Wire::OpenAi);
        for number in 1..=10 {
            let poison = Request { prompt: format!("poison {number}"), ..request() };
            let answer = router.ask("default", poison, Caller::default(), None).await;
            assert_ne!(answer.result.unwrap_err().code, "circuit_open");
            let charges: Vec<_> = answer.report.calls.iter().filter_map(|call| call.charge).collect();
            assert_eq!(charges.len(), if number % 5 == 0 { 2 } else { 1 });
            let charged: u64 = charges.iter().map(|charge| charge.usage.tokens_in).sum();
            assert_eq!(charged, answer.report.usage.tokens_in);
        }
        assert_eq!((router.status()[0].breaker, vendor.bodies().len()), (BreakerState::Closed, 12));
    }
}

#[tokio::test]
async fn an_open_circuit_names_its_cause_without_the_words_of_the_vendor() {
    let vendor = Vendor::start(Arc::new(|_, _| failing(503, "cannot answer: Ann's diagnosis"))).await;
    let (router, mut message) = (vendor.router(Wire::OpenAi), String::new());
    for _ in 0..6 {
        message = router.ask("default", request(), Caller::default(), None).await.result.unwrap_err().message;
    }
    assert!(message.starts_with("circuit breaker is open"), "{message}");
    assert!(message.ends_with("the last was unavailable (503 Service Unavailable)"), "{message}");
}
