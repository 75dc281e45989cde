//! A conversation that begins at all routers at once is one conversation, with each exchange once. It stays as it is,
//! or stays deleted.

use std::collections::BTreeSet;

use anyhow::ensure;
use futures_util::future::try_join_all;
use serde_json::{Value, json};

use crate::{
    launcher::NAMES,
    world::{
        call::{Call, text},
        load::Load,
        promises::{Expected, Promises},
    },
};

pub(super) const KIND: &str = "conversations";

pub(in crate::world) fn workflow() -> Value {
    let agent = json!({"role": "default", "conversation": true, "prompt": "{{ input.text }}"});
    json!({"name": "chat", "conversation": {"name": "{{ input.user }}"}, "steps": [{"id": "answer", "agent": agent}]})
}

/// The start that sends a message from a region. No other one may have the same text.
pub(in crate::world) fn message(region: usize, user: &str, text: &str) -> Call {
    Call::start_near(region, text, json!({"workflow": "chat", "input": {"user": user, "text": text}}))
}

pub(super) async fn talk(load: &Load, promises: &Promises<'_>) -> anyhow::Result<()> {
    let mut lasting = Vec::new();
    for round in load.rounds() {
        let user = format!("user-{round}");
        let said = try_join_all((0..NAMES.len()).map(|region| say(load, region, &user, round))).await?;
        let exchanges = check_exchanges(load, round, &user, &said).await?;
        let path = format!("/v1/conversations/{user}");
        if load.toss() {
            let (read, expected) =
                (Call::get(&format!("{path}/exchanges")), Expected::Field("/exchanges", exchanges));
            promises.add(round + 1, "a conversation", read, expected).await?;
        } else {
            load.ask(round, &Call::delete(&path)).await?.deleted()?;
            promises.add(round + 1, "a deletion", Call::get(&path), Expected::GONE).await?;
        }
        // This one goes on through all faults, and through an upgrade.
        lasting.push(say(load, round % NAMES.len(), "regular", round).await?);
        load.record(KIND);
        load.pause().await;
    }
    check_exchanges(load, 0, "regular", &lasting).await.map(drop)
}

/// Sends a message, and returns the answer.
async fn say(load: &Load, region: usize, user: &str, round: usize) -> anyhow::Result<String> {
    text(&load.complete(region, message(region, user, &format!("{user}-{region}-{round}"))).await?, "/output")
}

/// Checks that a conversation has exactly these answers, and returns its exchanges.
async fn check_exchanges(load: &Load, router: usize, user: &str, said: &[String]) -> anyhow::Result<Value> {
    let mut page = load.get(router, &format!("/v1/conversations/{user}/exchanges?limit=500")).await?;
    let exchanges = page["exchanges"].as_array().into_iter().flatten();
    let found = exchanges.map(|exchange| text(exchange, "/answer")).collect::<anyhow::Result<Vec<_>>>()?;
    let are_equal = found.len() == said.len() && BTreeSet::from_iter(&found) == BTreeSet::from_iter(said);
    ensure!(are_equal, "the conversation {user} has the answers {found:?} instead of {said:?}");
    Ok(page["exchanges"].take())
}
