//! Sends a message to a webhook. Alerts and other messages are signed alike, so one receiver can take both.

use std::time::Duration;

use reqwest::{StatusCode, header::HeaderMap};
use tokio::time::Instant;

use super::{Notifier, receivers::Failure, signature};
use crate::outbound;

/// The longest pause that a webhook can ask for. After a 410, Standard Webhooks would have it disabled, but then one
/// wrong response would silence all alerts until a restart.
const PAUSE_MAX: Duration = Duration::from_secs(300);

impl Notifier {
    /// Sends JSON once. A repetition of a message has the same `id`, and `seconds` is the time since 1970.
    ///
    /// # Errors
    ///
    /// The secret cannot be read, or the webhook is unreachable, does not answer with 2xx, or has asked for a pause.
    pub async fn deliver(&self, id: &str, seconds: u64, body: String) -> Result<(), String> {
        let left = self.pause_left();
        if !left.is_zero() {
            return Err(format!("the webhook wants no message for another {left:.0?}"));
        }
        self.post(id, seconds, body).await.map_err(|failure| failure.reason)
    }

    /// Like [`Self::deliver`], for a caller that has waited for the end of a pause.
    pub(super) async fn post(&self, id: &str, seconds: u64, body: String) -> Result<(), Failure> {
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
            Ok(response) => {
                let status = response.status();
                self.note_refusal(status, response.headers());
                Err(Failure { status: Some(status), reason: format!("the webhook returned {status}") })
            }
            Err(error) => Err(outbound::describe(error).into()),
        }
    }

    /// For how much longer the webhook wants no message.
    pub(super) fn pause_left(&self) -> Duration {
        let until = *self.paused_until.lock();
        until.map_or(Duration::ZERO, |until| until.saturating_duration_since(Instant::now()))
    }

    fn note_refusal(&self, status: StatusCode, headers: &HeaderMap) {
        let pause =
            if status == StatusCode::GONE { Some(PAUSE_MAX) } else { providers::retry_after(headers) };
        *self.paused_until.lock() = pause.map(|pause| Instant::now() + pause.min(PAUSE_MAX));
    }
}

#[cfg(test)]
mod tests {
    use reqwest::header::RETRY_AFTER;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_webhook_gets_the_pause_that_it_asks_for() {
        let notifier = Notifier::new("http://127.0.0.1:1/", None, &providers::Redactor::default()).unwrap();
        for (status, retry_after, seconds) in [
            (StatusCode::SERVICE_UNAVAILABLE, "120", 120),
            (StatusCode::TOO_MANY_REQUESTS, "86400", 300),
            (StatusCode::GONE, "", 300),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(RETRY_AFTER, retry_after.parse().unwrap());
            notifier.note_refusal(status, &headers);
            let error = notifier.deliver("a", 1, String::new()).await.unwrap_err();
            assert_eq!(error, format!("the webhook wants no message for another {seconds}s"));
            tokio::time::advance(Duration::from_secs(seconds)).await;
            assert!(notifier.pause_left().is_zero());
        }
        notifier.note_refusal(StatusCode::BAD_GATEWAY, &HeaderMap::new());
        assert!(notifier.pause_left().is_zero());
    }
}
