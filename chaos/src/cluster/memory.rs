//! Clients of agent memory. Whatever happens to Redis, a search finds every record that was acknowledged before it.

use std::{sync::Arc, time::Duration};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use serde_json::{Value, json};

use super::load::Load;

/// Node configuration: namespaces of more than 100 records leave their vectors to Redis.
pub(super) const CONFIG: &str = "[memory]\nembed = \"v0/m\"\nredis_above = 100\n";
/// The number of records up to which each client fills its namespace: one below that limit, one far above.
pub(super) const SIZES: [usize; 2] = [90, 2_000];
/// Number of writes that fill a namespace.
const WRITES: usize = 90;
/// A client with fewer successful searches has proved nothing.
const SEARCHES_MIN: usize = 10;
const PACE: Duration = Duration::from_millis(100);

impl Load {
    /// Writes records that consist of one random word, and searches any node for the latest and for an older one.
    pub(super) async fn use_memory(self: Arc<Self>, size: usize) {
        let mut random = StdRng::seed_from_u64(self.seed ^ size as u64);
        let namespace = format!("/v1/memory/chaos-{size}");
        let (mut acknowledged, mut written, mut searches) = (Vec::new(), 0, 0);
        while !self.has_stopped() {
            if written < WRITES {
                written += 1;
                let words: Vec<String> = (0..size / WRITES).map(|_| word(&mut random)).collect();
                let records: Vec<Value> =
                    words.iter().map(|word| json!({"key": word, "content": word})).collect();
                let body = json!({"records": records});
                if self.post_to_any(&format!("{namespace}/records"), &body, &mut random).await.is_some() {
                    acknowledged.extend(words);
                }
            }
            for word in [acknowledged.last(), acknowledged.choose(&mut random)].into_iter().flatten() {
                let (path, body) = (format!("{namespace}/search"), json!({"text": word, "limit": 100}));
                let Some(found) = self.post_to_any(&path, &body, &mut random).await else { continue };
                searches += 1;
                if !found["records"].as_array().into_iter().flatten().any(|record| record["key"] == **word) {
                    self.record_violation(format!(
                        "{path} did not find {word}; degraded: {}",
                        found["degraded"]
                    ));
                }
                tokio::time::sleep(PACE).await;
            }
            tokio::time::sleep(PACE).await;
        }
        if searches < SEARCHES_MIN {
            self.record_violation(format!("only {searches} searches of {namespace} succeeded"));
        }
    }

    /// Returns `None` if the node is unavailable. Any other error is a violation.
    async fn post_to_any(&self, path: &str, body: &Value, random: &mut StdRng) -> Option<Value> {
        let url = self.urls().choose(random)?.clone();
        let response = self.http.post(format!("{url}{path}")).json(body).send().await.ok()?;
        let (status, body) = (response.status(), response.json::<Value>().await.ok()?);
        if !status.is_success() && ![429, 503, 507].contains(&status.as_u16()) {
            self.record_violation(format!("{url}{path}: {body}"));
        }
        status.is_success().then_some(body)
    }
}

fn word(random: &mut StdRng) -> String {
    (0..20).map(|_| char::from(random.random_range(b'a'..=b'z'))).collect()
}
