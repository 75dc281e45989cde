//! Random decisions, edits, retries, forks, imports and crashes. `PAYMENTS_SEED` repeats the choices of a run.

use std::collections::BTreeMap;

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use serde_json::{Value, json};
use testkit::wait_until;

use super::{Bank, agent, approved_payment, export, import, inbox, node_and_bank, steer, workflow};
use crate::fixture::{Fixture, TIMEOUT};

const ORDERS: usize = 6;
const OPERATIONS: usize = 200;
/// What a call of the model costs, and what a session may spend, in millionths of a dollar.
const CALL: u64 = 10_000;
const LIMIT: u64 = 4 * CALL;
/// The calls that the last step would make at once.
const LETTERS: u64 = 6;

/// A refund by an agent's tool, a fee in a block with a recovery, and then more calls than the limit allows.
fn orders(bank: &Bank) -> Value {
    let [request, decision, pay] = approved_payment(bank, "{'order': input.order + ' fee', 'amount': 30}");
    let fee = json!({"id": "fee", "fork": {"main": [request, decision, pay, bank.mail("mail")]},
        "recover": {"steps": [bank.mail("again")]}});
    let write = json!({"id": "write", "agent": {"role": "desk", "prompt": "Write.", "max_tokens": 1000}});
    let items = json!((0..LETTERS).collect::<Vec<_>>()).to_string();
    let letters = json!({"id": "letters", "map": {"items": items, "parallel": LETTERS, "steps": [write]}});
    let mut orders = workflow(&json!([
        agent(json!({"approve": "always", "http": bank.payment("arguments")})),
        fee,
        letters
    ]));
    orders["limits"] = json!({"cost_usd": 0.04});
    orders
}

struct Run {
    node: Fixture,
    bank: Bank,
    random: StdRng,
    sessions: Vec<String>,
    /// The values that accepted decisions have released.
    approved: Vec<Value>,
    /// The session and the body of each accepted decision.
    decisions: Vec<(String, Value)>,
    exports: Vec<Value>,
}

impl Run {
    async fn decide(&mut self, approval: &Value, decision: &str) {
        let (id, mut value) = (approval["session"].as_str().unwrap(), approval["value"].clone());
        let mut body = json!({"decision": decision, "digest": approval["digest"]});
        if decision == "edit" {
            value["amount"] = self.random.random_range(1..20_u32).into();
            body["value"] = value.clone();
        }
        let (status, detail) = steer(&self.node, id, "approve", body.clone()).await;
        assert_eq!(status, 200, "{approval}: {detail}");
        self.approved.extend((decision != "reject").then_some(value));
        self.decisions.push((id.to_owned(), body));
    }

    async fn operate(mut self) -> Self {
        let id = self.sessions.choose(&mut self.random).unwrap().clone();
        let mut copy = None;
        match self.random.random_range(0..100) {
            0..35 => {
                if let Some(approval) = inbox(&self.node).await.choose(&mut self.random) {
                    let decision = ["approve", "approve", "edit", "reject"].choose(&mut self.random).unwrap();
                    self.decide(approval, decision).await;
                }
            }
            35..47 => {
                if let Some((id, body)) = self.decisions.choose(&mut self.random) {
                    let (status, detail) = steer(&self.node, id, "approve", body.clone()).await;
                    assert!((400..500).contains(&status), "{id} took {body} again: {detail}");
                }
            }
            47..62 => drop(steer(&self.node, &id, "retry", json!({})).await),
            62..74 => {
                let count = crate::workers::events(&self.node, &id).await.len();
                copy = Some(
                    steer(&self.node, &id, "fork", json!({"at": self.random.random_range(0..count)})).await,
                );
            }
            74..80 => self.exports.push(export(&self.node, &id).await),
            80..86 => {
                if let Some(history) = self.exports.choose(&mut self.random) {
                    copy = Some(import(&self.node, history).await).filter(|(status, _)| *status != 409);
                }
            }
            86..88 => drop(steer(&self.node, &id, "cancel", json!({})).await),
            88..93 => self.bank.books(|books| books.is_mail_down = !books.is_mail_down),
            93..98 => self.bank.books(|books| books.lost_answers = 3),
            _ => self.node = self.node.killed_and_restarted().await,
        }
        if let Some((status, copy)) = copy {
            assert!(status < 300, "a copy of {id}: {copy}");
            self.sessions.extend((status == 201).then_some(copy));
        }
        self
    }

    /// Approves whatever waits, until every session has ended.
    async fn finish(&mut self) -> Vec<Value> {
        self.bank.books(|books| (books.is_mail_down, books.lost_answers) = (false, 0));
        for id in &self.sessions {
            steer(&self.node, id, "retry", json!({})).await;
        }
        let ended = wait_until("all sessions to end", TIMEOUT, async || {
            for approval in inbox(&self.node).await {
                self.decide(&approval, "approve").await;
            }
            let all = self.node.get("/v1/sessions?limit=500").await.1["sessions"].as_array().unwrap().clone();
            all.iter().all(|session| session["ended_at"].is_string()).then_some(all)
        });
        ended.await.unwrap()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_paid_unapproved_twice_or_beyond_the_limit() {
    let seed = std::env::var("PAYMENTS_SEED").map_or_else(|_| ::rand::random(), |seed| seed.parse().unwrap());
    let (node, bank) = node_and_bank().await;
    let mut sessions = Vec::new();
    for order in 0..ORDERS {
        sessions.push(node.start_inline(&orders(&bank), &json!({"order": order.to_string()})).await);
    }
    let random = StdRng::seed_from_u64(seed);
    let mut run = Run {
        node,
        bank,
        random,
        sessions,
        approved: Vec::new(),
        decisions: Vec::new(),
        exports: Vec::new(),
    };
    println!("PAYMENTS_SEED={seed}");
    for _ in 0..OPERATIONS {
        run = Box::pin(run.operate()).await;
    }
    let ended = run.finish().await;

    for (key, body) in run.bank.books(|books| books.requests.clone()) {
        assert!(run.approved.contains(&body), "nobody approved {body}, which was sent with {key}");
    }
    let mut paid = BTreeMap::new();
    for payment in run.bank.paid() {
        assert_eq!(
            paid.insert(payment["order"].to_string(), payment.clone()),
            None,
            "{payment} is the second"
        );
    }
    assert!(!paid.is_empty());
    assert!(ended.iter().any(|session| session["error"]["code"] == "limit_cost"), "no limit was reached");
    for session in ended {
        assert!(session["usage"]["cost_microusd"].as_u64().unwrap() <= LIMIT + CALL, "{session}");
    }
}
