//! Sends a message to a webhook. Alerts and other messages are signed alike, so one receiver can take both.

use super::{Notifier, signature};
use crate::outbound;

impl Notifier {
    /// Sends JSON once. A repetition of a message has the same `id`, and `seconds` is the time since 1970.
    ///
    /// # Errors
    ///
    /// The secret cannot be read, or the webhook is unreachable or does not answer with 2xx.
    pub async fn deliver(&self, id: &str, seconds: u64, body: String) -> Result<(), String> {
        let mut request = self
            .http
            .post(&self.url)
            .header("content-type", "application/json")
            .header("webhook-id", id)
            .header("webhook-timestamp", seconds.to_string());
        if let Some(key) = self.key()? {
            request = request.header("webhook-signature", signature(&key, id, seconds, &body));
        }
        match request.body(body).send().await {
            Ok(response) if response.status().is_success() => Ok(()),
            Ok(response) => Err(format!("the webhook returned {}", response.status())),
            Err(error) => Err(outbound::describe(error)),
        }
    }
}
