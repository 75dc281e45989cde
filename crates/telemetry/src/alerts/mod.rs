//! Alerts.
//!
//! The leader of shard 0 evaluates the rules for the whole cluster. Alert states are part of that shard's state,
//! so that they survive changes of leadership. Notifications are re-sent until the receiver accepts them.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use api::{
    Text,
    sla::{Alert, AlertList, Delivery},
};
use backon::{BackoffBuilder as _, ExponentialBackoff, ExponentialBuilder};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use consensus::{Group, Node, has_quorum};
use ids::{Digest, ShardId, Timestamp};
use machine::{AlertChange, AlertRow, AlertState, Command, Key, Read as _, Row};
use parking_lot::Mutex;
use prometheus_client::metrics::MetricType;
use providers::Secret;
use sha2::{Digest as _, Sha256};
use sla::{
    Measured, Plan,
    alert::{Gauge, Gauges, Reading, Rule},
    metrics::Snapshot,
};
use tokio::{sync::watch, time::Instant};

use self::{
    message::message,
    receivers::Receivers,
    unrecorded::{Heartbeat, Unrecorded},
};
pub use self::{runbooks::RUNBOOKS, unrecorded::HeartbeatOptions};
use crate::{outbound, sla::Slos};

mod delivery;
mod message;
mod receivers;
mod runbooks;
mod unrecorded;

/// Shard whose leader evaluates the rules.
const ALERTS_SHARD: ShardId = ShardId(0);
/// Timeout of a webhook request: the least that Standard Webhooks recommends.
const WEBHOOK_TIMEOUT: Duration = Duration::from_secs(15);
/// The delays before a failed notification is sent again.
const RETRY_DELAYS: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_secs(1))
    .with_max_delay(Duration::from_secs(300))
    .without_max_times();
/// More than any sensible number of rules.
const ROWS_MAX: usize = 10_000;

/// How often rules are evaluated, and who is told that they are.
#[derive(Debug, Clone)]
pub struct Options {
    /// Time between two evaluations.
    pub interval: Duration,
    /// The dead man's switch, if there is one.
    pub heartbeat: Option<HeartbeatOptions>,
}

/// The alerts of the cluster, as this node sees them.
pub struct Alerts {
    node: Arc<Node>,
    slos: Arc<Slos>,
    /// Number of nodes that did not answer. Only set on the node that evaluates alerts.
    nodes_down: Mutex<Option<usize>>,
    /// The states that this node has found since it cannot record them; empty while it can.
    unrecorded: Mutex<BTreeMap<String, AlertRow>>,
    receivers: Mutex<Receivers>,
}

impl Alerts {
    /// Takes its rules from `slos`. None is evaluated before [`Self::run`].
    #[must_use]
    pub fn new(node: Arc<Node>, slos: Arc<Slos>) -> Self {
        Self {
            node,
            slos,
            nodes_down: Mutex::default(),
            unrecorded: Mutex::default(),
            receivers: Mutex::default(),
        }
    }

    /// Evaluates rules and sends notifications until the node stops.
    pub async fn run(
        self: Arc<Self>,
        options: Options,
        notifier: Option<Notifier>,
        mut stopping: watch::Receiver<bool>,
    ) {
        let mut tick = tokio::time::interval(options.interval);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let (mut backoff, mut unrecorded) = (Backoff::default(), Unrecorded::default());
        let mut heartbeat = options.heartbeat.map(Heartbeat::new);
        self.receivers.lock().webhook.is_configured = notifier.is_some();
        self.receivers.lock().heartbeat.is_configured = heartbeat.is_some();
        loop {
            tokio::select! {
                _ = tick.tick() => {}
                // An error means that the sender was dropped: the node has stopped.
                _ = stopping.wait_for(|stop| *stop) => return,
            }
            let evaluation = async {
                let is_recording = can_record(&self);
                let leads = is_recording && (leads_standby(&self) || led_group(&self).is_some());
                self.receivers.lock().webhook.is_sender = leads || !is_recording;
                self.receivers.lock().heartbeat.is_sender = leads;
                if !is_recording {
                    unrecorded.evaluate(&self, notifier.as_ref()).await;
                    return;
                }
                if leads_standby(&self) {
                    unrecorded.evaluate(&self, notifier.as_ref()).await;
                    if let Some(heartbeat) = &mut heartbeat {
                        heartbeat.send_if_due(&self).await;
                    }
                    return;
                }
                unrecorded.resolve_all(&self, notifier.as_ref()).await;
                let Some(group) = led_group(&self) else {
                    self.nodes_down.lock().take();
                    return;
                };
                evaluate(&self, &group).await;
                if let Some(notifier) = &notifier
                    && notifier.pause_left().is_zero()
                {
                    backoff.attempt(notifier.notify(&self, &group)).await;
                }
                if let Some(heartbeat) = &mut heartbeat {
                    heartbeat.send_if_due(&self).await;
                }
            };
            tokio::select! {
                () = evaluation => {}
                _ = stopping.wait_for(|stop| *stop) => return,
            }
        }
    }

    /// Every rule with its current value and the state of its alert, as known to this node. Needs no quorum.
    pub async fn list(&self) -> AlertList {
        let measurements = collect(self).await;
        let rows = self.states();
        let shown = |rule: &Rule| {
            let row = rows.get(&rule.name);
            Alert {
                alert: rule.name.clone(),
                region: None,
                when: rule.text.clone(),
                for_ms: rule.hold_ms,
                severity: rule.severity.name().into(),
                action: rule.action.clone(),
                runbook_url: rule.runbook_url.clone(),
                state: row.map_or("inactive", |row| state(row.state)).into(),
                value: row.map(|row| row.value.clone()),
                since: row.map(|row| Text(row.since)),
                fired_at: row.and_then(|row| row.fired_at).map(Text),
                resolved_at: row.and_then(|row| row.resolved_at).map(Text),
                notified: row.is_some_and(|row| row.notified),
                now: measurements.evaluate(rule).map(|reading| reading.value),
                evaluated_at: Some(Text(measurements.now)),
                subject: rule.subject(measurements.now),
            }
        };
        let alerts = self.rules().map(shown).collect();
        let Measurements { deliveries, nodes_missing, .. } = measurements;
        AlertList { alerts, deliveries, nodes_missing, missing_regions: Vec::new() }
    }

    /// What has become of this node's notifications and heartbeats, as it tells other nodes with its gauges.
    pub(crate) fn deliveries(&self) -> HashMap<String, f64> {
        self.receivers.lock().encode()
    }

    /// The rules that this region evaluates.
    fn rules(&self) -> impl Iterator<Item = &Rule> {
        let region = self.node.identity().region.0;
        self.slos.alerts().iter().filter(move |rule| rule.applies_in(region))
    }

    /// The recorded states with the unrecorded ones. A recorded alert that fires has done so for longer, and stays.
    fn states(&self) -> BTreeMap<String, AlertRow> {
        let mut states = self.node.groups().get(&ALERTS_SHARD).map(rows).unwrap_or_default();
        let mut unrecorded = self.unrecorded.lock().clone();
        unrecorded.retain(|name, _| states.get(name).is_none_or(|row| row.state != AlertState::Firing));
        states.append(&mut unrecorded);
        states
    }
}

/// What the rules are evaluated with.
struct Measurements {
    now: Timestamp,
    /// `None` if the ledger cannot be read.
    measured: Option<Measured>,
    gauges: Gauges,
    nodes_missing: Vec<u64>,
    deliveries: Vec<Delivery>,
}

impl Measurements {
    fn can_evaluate(&self, rule: &Rule) -> bool {
        self.measured.is_some() || rule.is_on_gauge()
    }

    fn evaluate(&self, rule: &Rule) -> Option<Reading> {
        let nothing = Measured::default();
        let reading = rule.evaluate(self.measured.as_ref().unwrap_or(&nothing), &self.gauges, self.now);
        reading.filter(|_| self.can_evaluate(rule))
    }
}

/// Whether alerts can be recorded: their shard has a quorum, and the disk accepts writes.
fn can_record(alerts: &Alerts) -> bool {
    let node = &alerts.node;
    let age = node.quorum_ages().remove(&ALERTS_SHARD).flatten();
    has_quorum(age) && node.status().writes_stopped.is_none()
}

/// Whether this node leads `ALERTS_SHARD`, but another cluster owns it, so that nothing can be recorded here.
fn leads_standby(alerts: &Alerts) -> bool {
    let group = alerts.node.groups().get(&ALERTS_SHARD);
    group.is_some_and(|group| group.leads() && !group.is_owned())
}

/// The group of `ALERTS_SHARD`, if this node leads it.
fn led_group(alerts: &Alerts) -> Option<Group> {
    alerts.node.groups().get(&ALERTS_SHARD).filter(|group| group.is_leader()).cloned()
}

/// Evaluates every rule, and records the changes.
async fn evaluate(alerts: &Alerts, group: &Group) {
    let measurements = collect(alerts).await;
    *alerts.nodes_down.lock() = Some(measurements.nodes_missing.len());
    let rows = rows(group);
    let names: BTreeSet<&str> = alerts.rules().map(|rule| rule.name.as_str()).collect();
    // An alert keeps its state while the ledger cannot be read.
    let rules = alerts.rules().filter(|rule| measurements.can_evaluate(rule));
    let mut changes: Vec<_> =
        rules.map(|rule| (rule.name.as_str(), change(rule, measurements.evaluate(rule)))).collect();
    // Alerts whose rule no longer exists are resolved.
    let orphans = rows.keys().filter(|name| !names.contains(name.as_str()));
    changes.extend(orphans.map(|name| (name.as_str(), AlertChange::Cleared)));
    for (name, change) in changes {
        let before = rows.get(name);
        // Without a quorum, each proposal would wait for its timeout, and delay the alert on that.
        if AlertRow::after(before, &change, measurements.now).as_ref() != before && can_record(alerts) {
            propose(group, name, change).await;
        }
    }
}

fn change(rule: &Rule, reading: Option<Reading>) -> AlertChange {
    match reading {
        Some(Reading { holds: true, value }) => AlertChange::Breached { hold_ms: rule.hold_ms, value },
        _ => AlertChange::Cleared,
    }
}

/// Collects the gauges of all nodes, and the cells that the rules need.
async fn collect(alerts: &Alerts) -> Measurements {
    let ledger = alerts.slos.ledger_with_gauges(&alerts.node).await;
    let (now, mut plan) = (ledger.now(), Plan::default());
    alerts.rules().for_each(|rule| rule.add_to(&mut plan, now));
    let measured = ledger.measure(&plan, None).await;
    let measured =
        measured.inspect_err(|error| tracing::warn!(%error, "cannot read the ledger for alerts")).ok();
    let (mut gauges, mut deliveries, nodes_missing) = (Gauges::default(), Vec::new(), ledger.missing());
    for (node, numbers) in ledger.gauges() {
        gauges.add_encoded(numbers);
        deliveries.extend(receivers::decode(*node, numbers));
    }
    gauges.add(Gauge::NodesDown, u32::try_from(nodes_missing.len()).map_or(f64::MAX, f64::from));
    Measurements { now, measured, gauges, nodes_missing, deliveries }
}

async fn propose(group: &Group, name: &str, change: AlertChange) {
    let command = Command::Alert { name: name.to_owned(), change };
    // If this fails, the next leader evaluates the rule again.
    if let Err(error) = group.propose(command).await {
        tracing::debug!(alert = name, %error, "cannot record the alert state");
    }
}

/// Alert states, as applied by this node.
fn rows(group: &Group) -> BTreeMap<String, AlertRow> {
    let (from, to) = (Key::Alert(String::new()), Key::Alert(char::MAX.to_string()));
    let rows = group.latest().scan(&from, &to, ROWS_MAX).into_iter();
    rows.filter_map(|(key, row)| match (key, row) {
        (Key::Alert(name), Row::Alert(row)) => Some((name, *row)),
        _ => None,
    })
    .collect()
}

fn state(of: AlertState) -> &'static str {
    match of {
        AlertState::Pending => "pending",
        AlertState::Firing => "firing",
        AlertState::Resolved => "resolved",
    }
}

/// Adds the metrics of alerting.
pub(crate) fn collect_metrics(snapshot: &mut Snapshot, alerts: Option<&Alerts>) {
    let down = alerts.and_then(|alerts| *alerts.nodes_down.lock());
    let help = "Nodes that did not respond to the one that evaluates alerts; absent on the others";
    snapshot.single(MetricType::Gauge, "orchestra_nodes_down", help, down);

    let samples = alerts.map(|alerts| {
        let rows = alerts.states();
        alerts.rules().filter_map(move |rule| {
            let row = rows.get(&rule.name).filter(|row| row.state != AlertState::Resolved)?;
            Some(([rule.name.as_str(), rule.severity.name(), state(row.state)].map(str::to_owned), 1_u64))
        })
    });
    let help = "Pending and firing alerts of the cluster, as known to this node";
    snapshot.family(MetricType::Gauge, "orchestra_alert", help, ["rule", "severity", "state"], samples);
}

/// Backoff between failed notifications.
#[derive(Debug)]
struct Backoff {
    next: Option<Instant>,
    delays: ExponentialBackoff,
}

impl Default for Backoff {
    fn default() -> Self {
        Self { next: None, delays: RETRY_DELAYS.build() }
    }
}

impl Backoff {
    /// Runs `send`, unless the delay after a failure still lasts. Returns whether it has succeeded.
    async fn attempt(&mut self, send: impl Future<Output = bool>) -> bool {
        if self.next.is_some_and(|next| Instant::now() < next) {
            return false;
        }
        if send.await {
            *self = Self::default();
            return true;
        }
        // Not all nodes at the same time.
        let delay = self.delays.next().map(|delay| delay.mul_f64(rand::random_range(0.75..1.0)));
        self.next = delay.map(|delay| Instant::now() + delay);
        false
    }
}

/// Sends notifications to a webhook.
pub struct Notifier {
    http: reqwest::Client,
    url: String,
    secret: Option<Secret>,
    redactor: providers::Redactor,
    /// Until when the webhook wants no message.
    paused_until: Mutex<Option<Instant>>,
}

impl Notifier {
    /// Creates the client of a webhook. It signs its requests if `secret_env` names a variable.
    ///
    /// # Errors
    ///
    /// The secret is missing or malformed, or the HTTP client cannot be built.
    pub fn new(url: &str, secret_env: Option<&str>, redactor: &providers::Redactor) -> Result<Self, String> {
        let http = outbound::client_for(url)
            .timeout(WEBHOOK_TIMEOUT)
            .redirect(reqwest::redirect::Policy::none())
            .build()
            .map_err(|error| error.to_string())?;
        let (secret, redactor) = (secret_env.map(Secret::from_env), redactor.clone());
        let notifier = Self { http, url: url.to_owned(), secret, redactor, paused_until: Mutex::default() };
        notifier.key()?;
        Ok(notifier)
    }

    /// The signing key, if there is one. It is read for each message, because it may have been rotated.
    fn key(&self) -> Result<Option<Vec<u8>>, String> {
        let Some(secret) = self.secret.as_ref().map(Secret::read).transpose()? else { return Ok(None) };
        self.redactor.learn(&secret);
        key(&secret).map(Some)
    }

    /// Sends all pending notifications in one message. Returns whether none is left.
    async fn notify(&self, alerts: &Alerts, group: &Group) -> bool {
        let rows = rows(group);
        let rules = alerts.slos.alerts();
        let new: Vec<(&str, &AlertRow)> = rows
            .iter()
            .filter(|(_, row)| !row.notified && row.state != AlertState::Pending)
            .map(|(name, row)| (name.as_str(), row))
            .collect();
        if new.is_empty() {
            return true;
        }
        if !self.send(alerts, rules, &new, false).await {
            return false;
        }
        let names: Vec<&str> = new.iter().map(|(name, _)| *name).collect();
        tracing::info!(alerts = ?names, "sent alert notifications");
        for (name, row) in new {
            propose(group, name, AlertChange::Notified { state: row.state, since: row.since }).await;
        }
        true
    }

    /// Sends alert states, and returns whether the webhook accepted them.
    async fn send(
        &self,
        alerts: &Alerts,
        rules: &[Rule],
        new: &[(&str, &AlertRow)],
        is_unrecorded: bool,
    ) -> bool {
        if !self.pause_left().is_zero() {
            return false;
        }
        let identity = alerts.node.identity();
        let cluster = format!("{:032x}", identity.cluster);
        let by = is_unrecorded.then(|| identity.node.to_string());
        let body = message(&cluster, by.as_deref(), rules, new).to_string();
        // A repeated message has the same id, so that the receiver can recognize it.
        let hash = new.iter().fold(Sha256::new(), |hash, (name, row)| {
            hash.chain_update(format!("{name}\0{}\0{}\0", state(row.state), row.since.0))
        });
        let id = format!("alert_{}", &Digest(hash.finalize().into()).to_string()[..32]);
        let seconds = alerts.node.clock().wall().0 / 1_000_000;
        let result = self.post(&id, seconds, body).await;
        alerts.receivers.lock().webhook.note(&result, alerts.node.clock().wall());
        if let Err(failure) = result {
            tracing::warn!(
                reason = failure.reason,
                alerts = new.len(),
                "cannot send alert notifications; retrying"
            );
            return false;
        }
        true
    }
}

/// The signing key in a secret: base64 after `whsec_`, as in Standard Webhooks, else the secret itself.
fn key(secret: &str) -> Result<Vec<u8>, String> {
    match secret.strip_prefix("whsec_") {
        None => Ok(secret.as_bytes().to_vec()),
        Some(encoded) => BASE64_STANDARD.decode(encoded).map_err(|error| format!("after whsec_: {error}")),
    }
}

/// Standard Webhooks, version 1 (<https://www.standardwebhooks.com>): HMAC-SHA256 over id, time and body.
fn signature(key: &[u8], id: &str, seconds: u64, body: &str) -> String {
    let key = aws_lc_rs::hmac::Key::new(aws_lc_rs::hmac::HMAC_SHA256, key);
    let tag = aws_lc_rs::hmac::sign(&key, format!("{id}.{seconds}.{body}").as_bytes());
    format!("v1,{}", BASE64_STANDARD.encode(tag.as_ref()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notifications_are_signed_like_standard_webhooks() {
        // HMAC-SHA256 of "alert_1.1700000000.{}" under "key", by `openssl dgst -sha256 -hmac key -binary | base64`.
        let signed = signature(&key("key").unwrap(), "alert_1", 1_700_000_000, "{}");
        assert_eq!(key("whsec_a2V5").unwrap(), b"key");
        assert!(key("whsec_?").is_err());
        assert_eq!(signed, "v1,vt4mwleQ6KFCnSa9JAae8zXfslzkTx/4WY08a4HK8bk=");
    }

    #[tokio::test(start_paused = true)]
    async fn failed_notifications_back_off_exponentially() {
        let mut backoff = Backoff::default();
        for seconds in [1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300] {
            assert!(!backoff.attempt(async { false }).await);
            let delay = Duration::from_secs(seconds);
            tokio::time::advance(delay.mul_f64(0.7)).await;
            assert!(!backoff.attempt(async { true }).await, "sent within {delay:?}");
            tokio::time::advance(delay.mul_f64(0.31)).await;
        }
        assert!(backoff.attempt(async { true }).await);
        assert!(backoff.attempt(async { true }).await);
    }
}
