//! The vendor of this load. Its answers take long enough for faults to hit them, and no two are alike.

use std::{
    net::SocketAddr,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use futures_util::{StreamExt as _, stream};
use testkit::{Piece, ScriptedVendor};

/// Further settings of its provider. Answers that break off on purpose must not open the circuit.
pub(in crate::cluster) const SETTINGS: &str = "first_token_timeout_ms = 5000\nidle_timeout_ms = 5000\n\
     circuit_failures = 100\ncircuit_rest_seconds = 1\n";
const TOKENS: usize = 16;
const TOKEN_PAUSE: Duration = Duration::from_millis(25);
/// One in this many answers breaks off, so that streams are reset whatever the faults are.
const BREAK_EVERY: usize = 3;

pub(in crate::cluster) async fn start(address: SocketAddr) -> anyhow::Result<ScriptedVendor> {
    let calls = AtomicUsize::new(0);
    ScriptedVendor::start(address, move |_| {
        let call = calls.fetch_add(1, Ordering::Relaxed);
        // Offsets count bytes, which these characters are not.
        let tokens = (0..TOKENS).map(move |token| Piece::Text(format!("«{call}.{token}»")));
        let end = (!call.is_multiple_of(BREAK_EVERY)).then_some(Piece::End);
        let paced = stream::iter(tokens.chain(end)).then(|piece| async move {
            tokio::time::sleep(TOKEN_PAUSE).await;
            piece
        });
        paced.boxed()
    })
    .await
}

/// Adds the vendor to a configuration that has other roles.
pub(in crate::cluster) fn add_to(config: &str, vendor: &ScriptedVendor) -> String {
    let role = format!("[roles]\nteller = [{:?}]\n", ScriptedVendor::MODEL);
    format!("{}{}{SETTINGS}", config.replacen("[roles]\n", &role, 1), vendor.provider())
}
