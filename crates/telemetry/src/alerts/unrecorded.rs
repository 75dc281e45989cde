//! Alerts that a node sends by itself because they cannot be recorded.
//!
//! This happens when the shard that stores alerts has no quorum, or the disk accepts no writes. Every node that
//! notices sends its own notifications: duplicates are better than silence.

use std::{collections::BTreeMap, time::Duration};

use ids::Timestamp;
use machine::{AlertRow, AlertState};
use sla::alert::{Reading, Rule};
use tokio::time::Instant;

use super::{Alerts, Notifier, change, collect, receivers::Failure};
use crate::outbound;

/// How long recording must fail before a node sends alerts by itself: several elections, so that the loss of a
/// leader alone triggers none.
const GRACE_PERIOD: Duration = Duration::from_secs(10);
/// Interval at which a persisting alert is sent again.
const REPEAT_INTERVAL: Duration = Duration::from_secs(3_600);
/// Timeout of a heartbeat request.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(10);

/// State of all rules while nothing can be recorded.
#[derive(Debug, Default)]
pub(super) struct Unrecorded {
    /// Since when recording has failed.
    since: Option<Instant>,
    rules: BTreeMap<String, Breach>,
    /// Alerts that were sent and are resolved, until their resolution has been sent as well.
    resolved: BTreeMap<String, AlertRow>,
    backoff: super::Backoff,
}

/// A rule whose condition holds.
#[derive(Debug)]
struct Breach {
    /// Since when it holds, as observed by this node.
    since: Instant,
    /// When the alert was last sent, and with which state.
    sent: Option<(Instant, AlertRow)>,
}

impl Breach {
    fn is_due(&self, hold: Duration) -> bool {
        let is_recent = self.sent.as_ref().is_some_and(|(at, _)| at.elapsed() < REPEAT_INTERVAL);
        self.since.elapsed() >= hold && !is_recent
    }
}

impl Unrecorded {
    /// Evaluates every rule with the measurements of the reachable nodes. Sends the alerts that have held for long
    /// enough, and the resolution of those that no longer hold.
    pub(super) async fn evaluate(&mut self, alerts: &Alerts, notifier: Option<&Notifier>) {
        let is_lasting = self.since.get_or_insert_with(Instant::now).elapsed() >= GRACE_PERIOD;
        let measurements = collect(alerts).await;
        let readings: Vec<_> = alerts.rules().map(|rule| (rule, measurements.evaluate(rule))).collect();
        show(&mut alerts.unrecorded.lock(), &readings, measurements.now);
        let due = self.update(readings, measurements.now);
        if is_lasting && !due.is_empty() {
            let names: Vec<&str> = due.keys().map(String::as_str).collect();
            tracing::error!(alerts = ?names, "alerts are firing and cannot be recorded");
            if self.backoff.attempt(send(alerts, notifier, &due)).await {
                for (name, row) in due {
                    alerts
                        .unrecorded
                        .lock()
                        .entry(name.clone())
                        .and_modify(|shown| shown.notified = notifier.is_some());
                    if let Some(breach) = self.rules.get_mut(&name) {
                        breach.sent = Some((Instant::now(), row));
                    }
                }
            }
        }
        self.send_resolved(alerts, notifier).await;
    }

    /// Recording works again: resolves every alert that this node has sent by itself. If a condition still
    /// holds, the cluster raises its own alert.
    pub(super) async fn resolve_all(&mut self, alerts: &Alerts, notifier: Option<&Notifier>) {
        self.since = None;
        alerts.unrecorded.lock().clear();
        let now = alerts.node.clock().wall();
        for (name, breach) in std::mem::take(&mut self.rules) {
            self.resolve(name, breach, now);
        }
        self.send_resolved(alerts, notifier).await;
    }

    /// Updates the state of all rules, and returns the alerts to send.
    fn update(
        &mut self,
        readings: Vec<(&Rule, Option<Reading>)>,
        now: Timestamp,
    ) -> BTreeMap<String, AlertRow> {
        let mut due = BTreeMap::new();
        for (rule, reading) in readings {
            let Some(Reading { holds: true, value }) = reading else {
                if let Some(breach) = self.rules.remove(&rule.name) {
                    self.resolve(rule.name.clone(), breach, now);
                }
                continue;
            };
            let new = || Breach { since: Instant::now(), sent: None };
            let breach = self.rules.entry(rule.name.clone()).or_insert_with(new);
            if breach.is_due(Duration::from_millis(rule.hold_ms)) {
                let fired_at = breach.sent.as_ref().map_or(now, |(_, row)| row.since);
                let row = AlertRow {
                    state: AlertState::Firing,
                    since: fired_at,
                    fired_at: Some(fired_at),
                    resolved_at: None,
                    value,
                    notified: false,
                };
                due.insert(rule.name.clone(), row);
            }
        }
        due
    }

    fn resolve(&mut self, name: String, breach: Breach, now: Timestamp) {
        if let Some((_, row)) = breach.sent {
            let row = AlertRow { state: AlertState::Resolved, resolved_at: Some(now), ..row };
            self.resolved.insert(name, row);
        }
    }

    async fn send_resolved(&mut self, alerts: &Alerts, notifier: Option<&Notifier>) {
        if !self.resolved.is_empty() && self.backoff.attempt(send(alerts, notifier, &self.resolved)).await {
            self.resolved.clear();
        }
    }
}

/// Updates the states that this node lists, as the state machine would.
fn show(states: &mut BTreeMap<String, AlertRow>, readings: &[(&Rule, Option<Reading>)], now: Timestamp) {
    let after = |(rule, reading): &(&Rule, Option<Reading>)| {
        let row = AlertRow::after(states.get(&rule.name), &change(rule, reading.clone()), now)?;
        Some((rule.name.clone(), row))
    };
    *states = readings.iter().filter_map(after).collect();
}

/// Sends alerts, and returns whether they were accepted. Without a webhook, the log is enough.
async fn send(alerts: &Alerts, notifier: Option<&Notifier>, rows: &BTreeMap<String, AlertRow>) -> bool {
    let Some(notifier) = notifier else { return true };
    let rows: Vec<(&str, &AlertRow)> = rows.iter().map(|(name, row)| (name.as_str(), row)).collect();
    notifier.send(alerts, alerts.slos.alerts(), &rows, true).await
}

/// A dead man's switch.
#[derive(Debug, Clone)]
pub struct HeartbeatOptions {
    /// Where heartbeats are sent.
    pub url: String,
    /// Time between two heartbeats.
    pub interval: Duration,
}

/// Sends the heartbeat of the dead man's switch.
#[derive(Debug)]
pub(super) struct Heartbeat {
    /// An error if the client cannot be built, which every heartbeat then reports.
    http: Result<reqwest::Client, String>,
    options: HeartbeatOptions,
    last: Option<Instant>,
}

impl Heartbeat {
    pub(super) fn new(options: HeartbeatOptions) -> Self {
        let http = outbound::client_for(&options.url).build().map_err(|error| outbound::root_cause(&error));
        Self { http, options, last: None }
    }

    /// Sends a heartbeat if one is due.
    pub(super) async fn send_if_due(&mut self, alerts: &Alerts) {
        if self.last.is_some_and(|last| last.elapsed() < self.options.interval) {
            return;
        }
        self.last = Some(Instant::now());
        let result = self.send().await;
        alerts.receivers.lock().heartbeat.note(&result, alerts.node.clock().wall());
        if let Err(failure) = result {
            tracing::warn!(error = failure.reason, "cannot send the alerting heartbeat");
        }
    }

    async fn send(&self) -> Result<(), Failure> {
        let request = self.http.clone()?.post(&self.options.url).timeout(HEARTBEAT_TIMEOUT);
        let sent = request.json(&serde_json::json!({})).send().await;
        let sent = sent.and_then(reqwest::Response::error_for_status);
        sent.map(drop).map_err(|error| Failure { status: error.status(), reason: outbound::describe(error) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_quorum_is_listed_as_pending_and_then_as_firing() {
        let rule = sla::alert::built_in().into_iter().find(|rule| rule.name == "quorum lost").unwrap();
        let (mut states, readings) =
            (BTreeMap::new(), [(&rule, Some(Reading { holds: true, value: "2".into() }))]);
        for (millis, expected) in [(0, AlertState::Pending), (rule.hold_ms, AlertState::Firing)] {
            show(&mut states, &readings, Timestamp::from_millis(millis));
            assert_eq!(states[&rule.name].state, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_alerts_that_were_sent_are_resolved() {
        let rules = sla::alert::built_in();
        let rule = &rules[0];
        let reading = |holds| vec![(rule, Some(Reading { holds, value: "7".into() }))];
        let mut unrecorded = Unrecorded::default();
        let _ = unrecorded.update(reading(true), Timestamp(1));
        tokio::time::advance(Duration::from_millis(rule.hold_ms)).await;
        let due = unrecorded.update(reading(true), Timestamp(2));
        let row = due[&rule.name].clone();
        assert_eq!((row.state, row.since), (AlertState::Firing, Timestamp(2)));
        // An alert that was never sent is resolved silently.
        unrecorded.update(reading(false), Timestamp(3));
        assert!(unrecorded.resolved.is_empty() && unrecorded.rules.is_empty());
        let sent = Some((Instant::now(), row));
        unrecorded.rules.insert(rule.name.clone(), Breach { since: Instant::now(), sent });
        assert!(unrecorded.update(reading(true), Timestamp(4)).is_empty(), "sent a moment ago");
        unrecorded.update(reading(false), Timestamp(5));
        let resolved = &unrecorded.resolved[&rule.name];
        assert_eq!((resolved.state, resolved.resolved_at), (AlertState::Resolved, Some(Timestamp(5))));
    }
}
