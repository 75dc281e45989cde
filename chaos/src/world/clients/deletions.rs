//! A session that has completed stays until it is deleted, and then stays deleted.

use serde_json::json;

use crate::world::{
    call::Call,
    load::Load,
    promises::{Expected, Promises},
};

pub(super) const KIND: &str = "deleted sessions";

pub(super) async fn delete_sessions(
    load: &Load,
    promises: &Promises<'_>,
    region: usize,
) -> anyhow::Result<()> {
    let workflow = json!({"name": "brief", "steps": [{"id": "one", "value": "input"}]});
    for round in load.rounds() {
        let start = Call::start_near(
            region,
            &format!("brief-{round}"),
            json!({"workflow": workflow, "input": round}),
        );
        let id = load.start(region, &start).await?;
        load.until_completed(region, &id).await?;
        load.pause().await;
        let read = Call::session(&id);
        if round % 3 != 0 {
            load.ask(region, &Call::delete(&format!("/v1/sessions/{id}"))).await?.deleted()?;
            promises.add(region + 1, "a deletion", read, Expected::GONE).await?;
            load.record(KIND);
        } else {
            promises.add(region + 1, "an output", read, Expected::Field("/output", round.into())).await?;
        }
    }
    Ok(())
}
