//! The body of a notification.

use ids::Digest;
use machine::{AlertRow, AlertState};
use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};
use sla::alert::Rule;

/// Builds the body of a notification.
///
/// The format is Alertmanager's webhook, version 4
/// (<https://prometheus.io/docs/alerting/latest/configuration/#webhook_config>). An alert that a node sends by
/// itself (`by`) is distinct from the cluster's: it has its own labels and fingerprint.
pub(super) fn message(
    cluster: &str,
    by: Option<&str>,
    rules: &[Rule],
    alerts: &[(&str, &AlertRow)],
) -> Value {
    let firing = |row: &AlertRow| row.state == AlertState::Firing;
    let status = |firing: bool| if firing { "firing" } else { "resolved" };
    let shown = |(name, row): &(&str, &AlertRow)| {
        let rule = rules.iter().find(|rule| rule.name == *name);
        let mut labels = json!({"alertname": name, "cluster": cluster});
        if let Some(rule) = rule {
            labels["severity"] = rule.severity.name().into();
            if !rule.action.is_empty() {
                labels["action"] = rule.action.as_str().into();
            }
        }
        let mut fingerprint = format!("{cluster}\0{name}");
        if let Some(node) = by {
            labels["unrecorded"] = "true".into();
            labels["node"] = node.into();
            fingerprint = format!("{fingerprint}\0{node}");
        }
        let fingerprint = Sha256::digest(fingerprint);
        let mut annotations = json!({
            "summary": format!("{name}: {}", row.value),
            "rule": rule.map_or("", |rule| rule.text.as_str()),
        });
        if let Some(url) = rule.and_then(|rule| rule.runbook_url.as_deref()) {
            annotations["runbook_url"] = url.into();
        }
        json!({
            "status": status(firing(row)),
            "labels": labels,
            "annotations": annotations,
            "startsAt": row.fired_at.unwrap_or(row.since).to_string(),
            "endsAt": row.resolved_at.map_or_else(|| "0001-01-01T00:00:00Z".to_owned(), |at| at.to_string()),
            "generatorURL": "",
            "fingerprint": &Digest(fingerprint.into()).to_string()[..16],
        })
    };
    let shown: Vec<Value> = alerts.iter().map(shown).collect();
    json!({
        "version": "4",
        "groupKey": format!("{{cluster=\"{cluster}\"}}"),
        "truncatedAlerts": 0,
        "status": status(alerts.iter().any(|(_, row)| firing(row))),
        "receiver": "orchestra",
        "groupLabels": {"cluster": cluster},
        "commonLabels": common(&shown, "labels"),
        "commonAnnotations": common(&shown, "annotations"),
        "externalURL": "",
        "alerts": shown,
    })
}

/// The entries of `field` that all alerts have, with the same value. Receivers take title and severity from them.
fn common(alerts: &[Value], field: &str) -> Map<String, Value> {
    let mut common = alerts.first().and_then(|first| first[field].as_object()).cloned().unwrap_or_default();
    common.retain(|name, value| alerts.iter().all(|alert| alert[field][name] == *value));
    common
}

#[cfg(test)]
mod tests {
    use ids::Timestamp;

    use super::*;

    #[test]
    fn notifications_have_the_alertmanager_format() {
        let rules = sla::alert::built_in();
        let row = |state| AlertRow {
            state,
            since: Timestamp(0),
            fired_at: Some(Timestamp(1_000_000)),
            resolved_at: (state == AlertState::Resolved).then_some(Timestamp(2_000_000)),
            value: "1001".into(),
            notified: false,
        };
        let (firing, resolved) = (row(AlertState::Firing), row(AlertState::Resolved));
        let sent = message("c", None, &rules, &[("queue depth", &firing), ("high latency", &resolved)]);
        assert_eq!((&sent["version"], &sent["status"]), (&"4".into(), &"firing".into()));
        let first = &sent["alerts"][0];
        assert_eq!(first["labels"]["alertname"], "queue depth");
        assert_eq!(first["labels"]["action"], "scale workers");
        assert_eq!(first["startsAt"], "1970-01-01T00:00:01.000000Z");
        assert_eq!(first["endsAt"], "0001-01-01T00:00:00Z");
        assert_eq!(sent["alerts"][1]["status"], "resolved");
        assert_eq!(sent["alerts"][1]["endsAt"], "1970-01-01T00:00:02.000000Z");
        assert_ne!(first["fingerprint"], sent["alerts"][1]["fingerprint"]);
        assert_eq!(message("c", None, &rules, &[("high latency", &resolved)])["status"], "resolved");
        let own = &message("c", Some("7"), &rules, &[("queue depth", &firing)])["alerts"][0];
        assert_eq!((&own["labels"]["unrecorded"], &own["labels"]["node"]), (&"true".into(), &"7".into()));
        assert_ne!(own["fingerprint"], first["fingerprint"]);
    }

    #[test]
    fn common_fields_are_those_that_all_alerts_share() {
        let rules = sla::alert::built_in();
        let (state, since) = (AlertState::Firing, Timestamp(0));
        let row =
            AlertRow { state, since, fired_at: None, resolved_at: None, value: "1".into(), notified: false };
        let one = message("c", None, &rules, &[("node down", &row)]);
        let alert = &one["alerts"][0];
        assert_eq!(
            (&one["commonLabels"], &one["commonAnnotations"]),
            (&alert["labels"], &alert["annotations"])
        );
        let two = message("c", Some("7"), &rules, &[("node down", &row), ("removed rule", &row)]);
        assert_eq!(two["commonLabels"], json!({"cluster": "c", "unrecorded": "true", "node": "7"}));
        assert_eq!(two["commonAnnotations"], json!({}));
    }
}
