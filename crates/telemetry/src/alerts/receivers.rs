//! Whether the webhook and the receiver of heartbeats accept what they are sent.
//!
//! Only a node that sends knows that, and it cannot record it without a quorum. So it reports it with its gauges, as
//! named numbers, which a release that does not know the names ignores.

use std::collections::HashMap;

use api::{Text, sla::Delivery};
use ids::{NodeId, Timestamp};
use reqwest::StatusCode;

const WEBHOOK: &str = "webhook";
const HEARTBEAT: &str = "heartbeat";

/// Why a request was not accepted.
#[derive(Debug)]
pub(super) struct Failure {
    /// `None` if there was no response.
    pub(super) status: Option<StatusCode>,
    pub(super) reason: String,
}

impl From<String> for Failure {
    fn from(reason: String) -> Self {
        Self { status: None, reason }
    }
}

/// What has become of this node's requests to both receivers.
#[derive(Debug, Default)]
pub(super) struct Receivers {
    pub(super) webhook: Attempts,
    pub(super) heartbeat: Attempts,
}

/// What has become of this node's requests to one receiver.
#[derive(Debug, Default)]
pub(super) struct Attempts {
    pub(super) is_configured: bool,
    /// Whether it is now this node's turn to send.
    pub(super) is_sender: bool,
    last_at: Option<Timestamp>,
    failing_since: Option<Timestamp>,
    status: Option<StatusCode>,
}

impl Attempts {
    pub(super) fn note(&mut self, result: &Result<(), Failure>, now: Timestamp) {
        self.last_at = Some(now);
        self.failing_since = result.is_err().then(|| self.failing_since.unwrap_or(now));
        self.status = result.as_ref().err().and_then(|failure| failure.status);
    }
}

impl Receivers {
    /// The numbers that [`decode`] reads. They cover only the receivers to which this node sends.
    #[allow(clippy::cast_precision_loss, reason = "microseconds since 1970 are below 2^53")]
    pub(super) fn encode(&self) -> HashMap<String, f64> {
        let mut numbers = HashMap::new();
        for (receiver, attempts) in [(WEBHOOK, &self.webhook), (HEARTBEAT, &self.heartbeat)] {
            let fields = [
                ("configured", Some(u64::from(attempts.is_configured))),
                ("last_at", attempts.last_at.map(|at| at.0)),
                ("failing_since", attempts.failing_since.map(|at| at.0)),
                ("status", attempts.status.map(|status| u64::from(status.as_u16()))),
            ];
            for (field, number) in fields {
                if let Some(number) = number.filter(|_| attempts.is_sender) {
                    numbers.insert(format!("{receiver}.{field}"), number as f64);
                }
            }
        }
        numbers
    }
}

/// The deliveries in the numbers that a node has reported.
#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "they were whole numbers")]
pub(super) fn decode(node: NodeId, numbers: &HashMap<String, f64>) -> Vec<Delivery> {
    let read = |receiver: &'static str| {
        let number = |field: &str| numbers.get(&format!("{receiver}.{field}")).map(|number| *number as u64);
        let time = |field: &str| number(field).map(|micros| Text(Timestamp(micros)));
        let (attempted_at, failing_since) = (time("last_at"), time("failing_since"));
        let state = match (number("configured")?, &attempted_at, &failing_since) {
            (0, ..) => "unconfigured",
            (_, None, _) => "untried",
            (_, _, None) => "accepted",
            _ => "failing",
        };
        Some(Delivery {
            receiver: receiver.into(),
            node: node.0,
            state: state.into(),
            attempted_at,
            failing_since,
            status: number("status").and_then(|status| u16::try_from(status).ok()),
            region: None,
        })
    };
    [WEBHOOK, HEARTBEAT].into_iter().filter_map(read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_nodes_learn_since_when_a_receiver_refuses() {
        let at = |seconds: u64| Timestamp(1_800_000_000_000_001 + seconds * 1_000_000);
        let listed = |receivers: &Receivers| decode(NodeId(7), &receivers.encode());
        let mut receivers = Receivers::default();
        receivers.webhook.is_configured = true;
        assert!(listed(&receivers).is_empty(), "another node sends");

        (receivers.webhook.is_sender, receivers.heartbeat.is_sender) = (true, true);
        let states: Vec<_> = listed(&receivers).into_iter().map(|delivery| delivery.state).collect();
        assert_eq!(states, ["untried", "unconfigured"]);

        let refusal = Failure { status: Some(StatusCode::FORBIDDEN), reason: String::new() };
        receivers.webhook.note(&Err(Failure::from("connection refused".to_owned())), at(1));
        receivers.webhook.note(&Err(refusal), at(2));
        let failing = listed(&receivers).remove(0);
        assert_eq!((&*failing.state, failing.node, failing.status), ("failing", 7, Some(403)));
        assert_eq!((failing.failing_since, failing.attempted_at), (Some(Text(at(1))), Some(Text(at(2)))));

        receivers.webhook.note(&Ok(()), at(3));
        let accepted = listed(&receivers).remove(0);
        assert_eq!((&*accepted.state, accepted.failing_since, accepted.status), ("accepted", None, None));
    }
}
