//! A token works in every region until it is revoked, and then in none.

use std::time::Duration;

use futures_util::future::try_join_all;
use serde_json::json;

use crate::{
    launcher::NAMES,
    world::{
        call::{Call, text},
        load::Load,
        promises::{Expected, Promises},
    },
};

pub(super) const KIND: &str = "revoked tokens";
/// A change holds everywhere within one lease of the witness, which is shorter than this.
const SPREAD: Duration = Duration::from_secs(10);

pub(super) async fn create_and_revoke(load: &Load, promises: &Promises<'_>) -> anyhow::Result<()> {
    let promise = async |what: &'static str, secret: &str, status: u16| {
        let in_region = |region: usize| {
            let read = Call::get("/v1/sessions?limit=1").region(region).token(secret);
            promises.add_within(SPREAD, region, what, read, Expected::Status(status))
        };
        try_join_all((0..NAMES.len()).map(in_region)).await
    };
    // A token is revoked a round after its creation, so that a fault or an upgrade can come in between.
    let mut doomed: Option<(String, String)> = None;
    for round in load.rounds() {
        let create =
            Call::post("/v1/tokens", json!({"name": format!("token-{round}"), "roles": ["developer"]}));
        let created = load.must(round, &create).await?;
        let (id, secret) = (text(&created, "/token/id")?, text(&created, "/secret")?);
        if round % 3 == 0 {
            promise("a token", &secret, 200).await?;
        } else if let Some((id, secret)) = doomed.replace((id, secret)) {
            // Nodes remember the tokens that they have seen.
            let read = |region: usize| Call::get("/v1/sessions?limit=1").region(region).token(&secret);
            try_join_all((0..NAMES.len()).map(async |region| load.ask(region, &read(region)).await)).await?;
            load.must(round + 1, &Call::delete(&format!("/v1/tokens/{id}"))).await?;
            promise("a revocation", &secret, 401).await?;
            load.record(KIND);
        }
        load.pause().await;
    }
    Ok(())
}
