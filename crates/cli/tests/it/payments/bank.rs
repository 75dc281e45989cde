//! A server on loopback that is a bank, a mail service that can be down, and a vendor of models.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
};

use axum::http::{HeaderMap, StatusCode, Uri};
use serde_json::{Value, json};

use crate::fixture::any_port;

#[derive(Default)]
pub(super) struct Books {
    /// The key and the body of every request for a payment.
    pub(super) requests: Vec<(String, Value)>,
    /// The messages of every call of the model.
    pub(super) calls: Vec<Value>,
    pub(super) is_mail_down: bool,
    /// How many of the next payments are made, and then answered with an error.
    pub(super) lost_answers: usize,
}

pub(super) struct Bank {
    pub(super) url: String,
    books: Arc<Mutex<Books>>,
}

impl Bank {
    pub(super) async fn start() -> Self {
        let listener = tokio::net::TcpListener::bind(any_port()).await.unwrap();
        let bank = Self { url: format!("http://{}", listener.local_addr().unwrap()), books: Arc::default() };
        let books = Arc::clone(&bank.books);
        let handler = move |uri: Uri, headers: HeaderMap, body: String| {
            let key = headers["idempotency-key"].to_str().unwrap();
            let (status, kind, text) = books.lock().unwrap().answer(uri.path(), key, body.parse().unwrap());
            std::future::ready((status, [("content-type", kind)], text))
        };
        tokio::spawn(axum::serve(listener, axum::Router::new().fallback(handler)).into_future());
        bank
    }

    pub(super) fn books<T>(&self, with: impl FnOnce(&mut Books) -> T) -> T {
        with(&mut self.books.lock().unwrap())
    }

    /// The first request with each key.
    pub(super) fn paid(&self) -> Vec<Value> {
        let (requests, mut keys) = (self.books(|books| books.requests.clone()), BTreeSet::new());
        requests.into_iter().filter(|(key, _)| keys.insert(key.clone())).map(|(_, body)| body).collect()
    }

    pub(super) fn payment(&self, json: &str) -> Value {
        json!({"post": format!("{}/pay", self.url), "json": json})
    }

    pub(super) fn step(&self, id: &str, json: &str) -> Value {
        json!({"id": id, "http": self.payment(json)})
    }

    pub(super) fn mail(&self, id: &str) -> Value {
        json!({"id": id, "http": {"post": format!("{}/mail", self.url), "json": "1"}})
    }
}

impl Books {
    fn answer(&mut self, path: &str, key: &str, body: Value) -> (StatusCode, &'static str, String) {
        let status = match path {
            "/mail" if self.is_mail_down => StatusCode::NOT_FOUND,
            "/mail" => StatusCode::OK,
            "/pay" => {
                self.requests.push((key.to_owned(), body));
                let is_lost = self.lost_answers > 0;
                self.lost_answers -= usize::from(is_lost);
                if is_lost { StatusCode::BAD_GATEWAY } else { StatusCode::OK }
            }
            _ => {
                self.calls.push(body["messages"].clone());
                return (StatusCode::OK, "text/event-stream", completion(&body, self.calls.len()));
            }
        };
        (status, "application/json", "{}".to_owned())
    }
}

/// Asks for a refund of each order in the prompt if there is a tool that has not run, and uses 1,000 tokens. The
/// `number` of the call decides which order comes first.
fn completion(request: &Value, number: usize) -> String {
    let last = request["messages"].as_array().unwrap().last().unwrap();
    let choice = if request["tools"].is_array() && last["role"] == "user" {
        let mut orders: Vec<&str> = last["content"].as_str().unwrap().split(',').collect();
        let shift = number % orders.len();
        orders.rotate_left(shift);
        let call = |(index, order): (usize, &str)| {
            let function =
                json!({"name": "refund", "arguments": json!({"order": order, "amount": 900}).to_string()});
            json!({"index": index, "id": format!("c{index}"), "type": "function", "function": function})
        };
        let calls: Vec<Value> = orders.into_iter().enumerate().map(call).collect();
        json!({"index": 0, "delta": {"tool_calls": calls}, "finish_reason": "tool_calls"})
    } else {
        json!({"index": 0, "delta": {"content": "Done."}, "finish_reason": "stop"})
    };
    let usage =
        json!({"prompt_tokens": request["messages"].to_string().len() / 4, "completion_tokens": 1000});
    format!("data: {}\n\ndata: [DONE]\n\n", json!({"choices": [choice], "usage": usage}))
}
