//! A model vendor that records every prompt, and never gives the same answer twice.

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use futures_util::{StreamExt as _, stream};
use testkit::{Piece, ScriptedVendor};

/// The time until the first token.
pub(super) const LATENCY: Duration = Duration::from_millis(100);
/// The tokens that each call is billed for.
pub(super) const TOKENS_PER_CALL: u64 = 1_000;

/// The last message of every call so far.
#[derive(Clone, Default)]
pub(super) struct VendorLog(Arc<Mutex<Vec<String>>>);

impl VendorLog {
    /// The rest of each prompt that begins with `prefix`.
    pub(super) fn after(&self, prefix: &str) -> Vec<String> {
        let prompts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        prompts.iter().filter_map(|prompt| prompt.strip_prefix(prefix)).map(str::to_owned).collect()
    }

    /// Returns the number of the call.
    fn add(&self, prompt: &str) -> usize {
        let mut prompts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        prompts.push(prompt.to_owned());
        prompts.len()
    }
}

pub(super) async fn start(address: SocketAddr, log: VendorLog) -> anyhow::Result<ScriptedVendor> {
    ScriptedVendor::start(address, move |request| {
        let last = request["messages"].as_array().and_then(|messages| messages.last());
        let number = log.add(last.and_then(|message| message["content"].as_str()).unwrap_or_default());
        let text = stream::once(async move {
            tokio::time::sleep(LATENCY).await;
            Piece::Text(format!("answer-{number}"))
        });
        let bill = Piece::Billed { tokens_in: TOKENS_PER_CALL - 1, tokens_out: 1 };
        text.chain(stream::iter([bill, Piece::Finish])).boxed()
    })
    .await
}
