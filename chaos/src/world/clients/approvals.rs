//! A decision that was acknowledged is final: the opposite one is refused, and the session ends accordingly.

use anyhow::ensure;
use serde_json::{Value, json};

use crate::world::{
    call::Call,
    load::Load,
    promises::{Expected, Promises},
};

pub(super) const KIND: &str = "decisions";

pub(super) fn workflow() -> Value {
    let steps =
        json!([{"id": "request", "value": "input"}, {"id": "decision", "wait": {"approval": "request"}}]);
    json!({"name": "payout", "steps": steps})
}

pub(super) async fn decide(load: &Load, promises: &Promises<'_>, region: usize) -> anyhow::Result<()> {
    for round in load.rounds() {
        let start = json!({"workflow": "payout", "input": {"amount": round}});
        let id = load.start(region, &Call::start_near(region, &format!("payout-{round}"), start)).await?;
        let read = Call::session(&id);
        load.until_session(region, &read, |session| session["steps"][1]["status"] == "waiting").await?;
        load.pause().await;

        let decide = |decision: &str| {
            Call::post(&format!("/v1/sessions/{id}/approve"), json!({"decision": decision})).key(decision)
        };
        let (decision, opposite, status) =
            if load.toss() { ("approve", "reject", "completed") } else { ("reject", "approve", "failed") };
        load.must(region, &decide(decision)).await?;
        let second = load.ask(region + 1, &decide(opposite)).await?;
        ensure!(!second.is_success(), "the decision to {decision} was acknowledged, but {second}");
        load.until_ended(region + 2, &read).await?;
        promises.add(region, "a decision", read, Expected::Field("/status", status.into())).await?;
        load.record(KIND);
    }
    Ok(())
}
