//! Nothing is paid twice or unapproved: sessions against a bank that makes one payment for each idempotency key.

mod bank;
mod copies;
mod decisions;
mod keys;
mod random;

use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use testkit::wait_until;

use self::bank::Bank;
use crate::{
    fixture::{Fixture, TIMEOUT},
    http_steps::LOOPBACK,
};

/// A node that may call a new bank, whose model has the role `desk`. Each call of that costs a cent.
async fn node_and_bank() -> (Fixture, Bank) {
    let bank = Bank::start().await;
    let url = &bank.url;
    let config = format!(
        "{LOOPBACK}[tools.allow]\nhosts = ['{url}']\n\
         [providers.bank]\nwire = 'openai'\nbase_url = '{url}/v1'\n\
         [prices.'bank/m']\ninput_usd = 0\noutput_usd = 10\n\
         [limits]\nper_address_per_minute = 1000000\nper_tenant_per_minute = 1000000\n"
    );
    (Fixture::with_table("roles", "desk = ['bank/m']\n", &config, &[]).await, bank)
}

fn workflow(steps: &Value) -> Value {
    json!({"name": "pay", "retry": {"delay": "1ms"}, "steps": steps})
}

/// A step that shows `value` to a person, and the one that pays what was approved.
fn approved_payment(bank: &Bank, value: &str) -> [Value; 3] {
    [
        json!({"id": "request", "value": value}),
        json!({"id": "decision", "wait": {"approval": "request"}}),
        bank.step("pay", "steps.decision.output"),
    ]
}

/// An agent whose model asks once for a refund of 900.
fn agent(mut tool: Value) -> Value {
    tool["name"] = "refund".into();
    tool["description"] = "Pays money back.".into();
    tool["arguments"] = json!({"type": "object", "required": ["order", "amount"],
        "properties": {"amount": {"type": "number", "maximum": 1000}}});
    json!({"id": "desk", "agent": {"role": "desk", "prompt": "{{ input.order }}", "max_tokens": 1000, "tools": [tool]}})
}

async fn inbox(node: &Fixture) -> Vec<Value> {
    node.get("/v1/inbox").await.1["approvals"].as_array().cloned().unwrap_or_default()
}

/// The first approval of a session that waits.
async fn waiting(node: &Fixture, id: &str) -> Value {
    let found = async || inbox(node).await.into_iter().find(|approval| approval["session"] == id);
    wait_until("an approval", TIMEOUT, found).await.unwrap()
}

/// Posts to a session's route. Returns the status, and the new session's id or else the detail of the answer.
async fn steer(node: &Fixture, id: &str, route: &str, body: Value) -> (u16, String) {
    summary(node.post(&format!("/v1/sessions/{id}/{route}"), &body).await)
}

async fn export(node: &Fixture, id: &str) -> Value {
    node.get(&format!("/v1/sessions/{id}/history")).await.1
}

async fn import(node: &Fixture, export: &Value) -> (u16, String) {
    summary(node.post("/v1/sessions/import", export).await)
}

async fn start_with_key(node: &Fixture, key: &str, body: &Value) -> (u16, String) {
    summary(
        node.send(node.request(Method::POST, "/v1/sessions").header("idempotency-key", key).json(body)).await,
    )
}

fn summary((status, body): (StatusCode, Value)) -> (u16, String) {
    (status.as_u16(), body["id"].as_str().or_else(|| body["detail"].as_str()).unwrap_or_default().to_owned())
}
