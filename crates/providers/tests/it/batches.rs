//! Texts to embed go in batches that the vendor takes.

use std::sync::Arc;

use axum::response::{IntoResponse as _, Response};
use providers::{CallError, Caller, Wire};
use serde_json::{Value, json};

use crate::wires::{Vendor, failing, link};

fn texts(body: &Value) -> Vec<&str> {
    body["input"].as_array().unwrap().iter().map(|text| text.as_str().unwrap()).collect()
}

/// The vector of a text is the number in it, and each text has one token.
fn vectors(body: &Value) -> Response {
    let vector = |text: &str| json!({"embedding": [text.trim().parse::<u16>().unwrap_or_default()]});
    let data: Vec<Value> = texts(body).into_iter().map(vector).collect();
    json!({"data": data, "usage": {"prompt_tokens": data.len()}}).to_string().into_response()
}

/// Embeds numbers that are padded to a width, and checks the order of their vectors and the report.
async fn embed(vendor: &Vendor, count: u16, width: usize) -> Result<u64, CallError> {
    let texts: Vec<String> = (0..count).map(|number| format!("{number:width$}")).collect();
    let (result, report) = vendor.router(Wire::OpenAi).embed(&link(), Caller::default(), &texts, None).await;
    assert_eq!(report.calls.len(), vendor.bodies().len());
    assert_eq!(result?, (0..count).map(|number| vec![f32::from(number)]).collect::<Vec<_>>());
    Ok(report.usage.tokens_in)
}

#[tokio::test]
async fn batches_are_cut_by_texts_and_by_tokens() {
    for (count, width, expected) in [(250, 1, [50, 100, 100]), (70, 30_000, [10, 30, 30])] {
        let vendor = Vendor::start(Arc::new(|_, body| vectors(body))).await;
        assert_eq!(embed(&vendor, count, width).await, Ok(count.into()));
        let mut sizes: Vec<usize> = vendor.bodies().iter().map(|body| texts(body).len()).collect();
        sizes.sort_unstable();
        assert_eq!(sizes, expected);
    }
}

#[tokio::test]
async fn a_refused_batch_is_halved() {
    for status in [400, 413, 422, 500] {
        let script = move |_: usize, body: &Value| {
            if texts(body).len() > 10 { failing(status, "no") } else { vectors(body) }
        };
        let vendor = Vendor::start(Arc::new(script)).await;
        embed(&vendor, 130, 1).await.unwrap();
        assert_eq!(vendor.bodies().iter().filter(|body| texts(body).len() > 10).count(), 4, "{status}");
    }
    let vendor = Vendor::start(Arc::new(|_, _| failing(404, "no such model"))).await;
    assert_eq!(embed(&vendor, 500, 1).await.unwrap_err().code, "refused");
    assert_eq!(vendor.bodies().len(), 8);
}

#[tokio::test]
async fn a_rate_limit_between_batches_loses_no_vectors() {
    let script = |number: usize, body: &Value| {
        if number != 2 {
            return vectors(body);
        }
        ([("retry-after-ms", "1")], failing(429, "slow down")).into_response()
    };
    let vendor = Vendor::start(Arc::new(script)).await;
    assert_eq!(embed(&vendor, 250, 1).await, Ok(250));
    assert_eq!(vendor.bodies().len(), 4);
}
