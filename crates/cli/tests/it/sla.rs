//! Reported service levels, checked against the event logs.

use std::{
    collections::BTreeMap,
    process::Command,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
};

use axum::http::{HeaderMap, StatusCode};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use chaos::api::Api;
use providers::simulated;
use serde_json::{Value, json};
use testkit::{Cluster, HostSpec, Hosts, Loopback, binary, wait_until};

use crate::{
    fixture::{TIMEOUT, any_port},
    prometheus::Prometheus,
};

pub(crate) const WORKFLOW: &str = "\
name: measured
steps:
  - {id: write, agent: {role: executor, prompt: 'write {{ input }}'}}
  - {id: check, agent: {role: auditor, prompt: 'check {{ steps.write.output }}'}}
";
/// Objectives: the slow vendor breaks the first; the second holds.
const OBJECTIVES: &str = "\
[[objectives]]
name = \"audit\"
indicator = \"agent_response\"
role = \"auditor\"
statistic = \"p95\"
target = \"60ms\"

[[objectives]]
name = \"writing\"
indicator = \"agent_response\"
role = \"executor\"
statistic = \"p50\"
target = \"20s\"
";
/// Alert rules: one for the broken objective, one for a node that is down, and one that never fires.
const ALERTS: &str = "\
[[alerts]]
name = \"slow audits\"
when = \"agent_response{role=auditor}.p95 > 60ms over 5m for 1s\"
severity = \"warning\"
action = \"ask the vendor\"

[[alerts]]
name = \"node down\"
when = \"nodes_down > 0\"
severity = \"critical\"

[[alerts]]
name = \"nine nodes down\"
when = \"nodes_down > 8\"
severity = \"critical\"
";
/// The alert raised when the broken objective burns its error budget.
const BURN: &str = "audit: budget burns 14.4 times over 1h";
const SECRET: &str = "a secret of the test";
const SESSIONS: usize = 40;

/// Microseconds since midnight.
fn micros(time: &Value) -> i64 {
    let text = time.as_str().unwrap();
    let clock = text.split_once('T').unwrap().1.trim_end_matches('Z');
    let mut parts = clock.splitn(3, ':');
    let (hours, minutes) = (parts.next().unwrap(), parts.next().unwrap());
    let (seconds, fraction) = parts.next().unwrap().split_once('.').unwrap();
    let number = |text: &str| text.parse::<i64>().unwrap();
    let whole = (number(hours) * 60 + number(minutes)) * 60 + number(seconds);
    whole * 1_000_000 + number(&format!("{fraction:0<6}")[..6])
}

fn took(from: &Value, to: &Value) -> u64 {
    u64::try_from((micros(to) - micros(from)).rem_euclid(86_400_000_000)).unwrap()
}

/// Durations according to the event logs, in microseconds: by role, and of whole sessions.
async fn from_events(api: &Api, sessions: &[String]) -> BTreeMap<&'static str, Vec<u64>> {
    let mut durations: BTreeMap<&'static str, Vec<u64>> = BTreeMap::new();
    for id in sessions {
        let page = api.get(&format!("/v1/sessions/{id}/events?limit=500")).await.unwrap();
        let events = page["events"].as_array().unwrap();
        for event in events {
            let name = match (event["type"].as_str().unwrap(), event["data"]["report"]["provider"].as_str()) {
                ("step_completed", Some("v0")) => "executor",
                ("step_completed", Some("v1")) => "auditor",
                _ => continue,
            };
            durations.entry(name).or_default().push(took(&event["data"]["started_at"], &event["at"]));
        }
        durations.entry("sessions").or_default().push(took(&events[0]["at"], &events.last().unwrap()["at"]));
    }
    durations.values_mut().for_each(|of| of.sort_unstable());
    durations
}

fn percentile(sorted: &[u64], percent: usize) -> f64 {
    let rank = (sorted.len() * percent).div_ceil(100);
    u32::try_from(sorted[rank - 1]).map(f64::from).unwrap() / 1_000.0
}

fn is_close(reported: &Value, computed: f64) -> bool {
    let reported = reported.as_f64().unwrap();
    (reported - computed).abs() <= computed / 200.0
}

fn find<'a>(list: &'a Value, field: &str, value: &str) -> &'a Value {
    list.as_array().unwrap().iter().find(|of| of[field] == value).unwrap_or_else(|| panic!("{value}: {list}"))
}

/// Checks that a node reports the alert as firing and notified, with the value computed from the event logs.
///
/// Its metrics must count as many late audits as the event logs do.
async fn check_breach_is_reported(api: &Api, audits: &[u64]) {
    let late = audits.iter().filter(|took| **took > 60_000).count();
    let alert = wait_until("the alert to be reported", TIMEOUT, async || {
        let list = api.get("/v1/alerts").await.ok()?;
        let alert = find(&list["alerts"], "alert", "slow audits").clone();
        (alert["notified"] == true).then_some(alert)
    });
    let alert = alert.await.unwrap();
    assert_eq!((&alert["state"], &alert["severity"]), (&json!("firing"), &json!("warning")), "{alert}");
    let value = alert["now"].as_str().and_then(|now| now.strip_suffix(" ms")?.parse::<f64>().ok());
    assert!(is_close(&json!(value), percentile(audits, 95)), "{} in {alert}", percentile(audits, 95));
    let list = api.get("/v1/alerts").await.unwrap();
    let burn = find(&list["alerts"], "alert", BURN);
    let share = burn["now"].as_str().and_then(|now| {
        let (share, of) = now.split_once(" % of ")?;
        Some((share.parse::<f64>().ok()?, of.split_once(' ')?.0.parse::<usize>().ok()?))
    });
    let percent =
        100.0 * f64::from(u32::try_from(late).unwrap()) / f64::from(u32::try_from(SESSIONS).unwrap());
    assert!(share.is_some_and(|(share, of)| of == SESSIONS && (share - percent).abs() < 1e-3), "{burn}");
    let metrics = reqwest::get(api.url("/metrics")).await.unwrap().text().await.unwrap();
    let counted = |le: &str| {
        let bucket = format!("orchestra_agent_response_seconds_bucket{{le=\"{le}\",");
        let ends = "role=\"auditor\",provider=\"v1\"} ";
        let line = metrics.lines().find(|line| line.starts_with(&bucket) && line.contains(ends));
        line.and_then(|line| line.rsplit(' ').next()?.parse::<usize>().ok())
            .unwrap_or_else(|| panic!("{metrics}"))
    };
    assert_eq!((counted("0.06"), counted("+Inf")), (SESSIONS - late, SESSIONS));
    let firing = "orchestra_alert{rule=\"slow audits\",severity=\"warning\",state=\"firing\"} 1";
    assert!(metrics.lines().any(|line| line == firing), "{metrics}");
}

/// Waits until Prometheus has scraped this many audits from every node.
async fn scraped(prometheus: &Prometheus, nodes: usize, audits: usize) {
    let query = "query?query=orchestra_agent_response_seconds_count{role=%22auditor%22}";
    let scraped = async || {
        let counted = prometheus.get(query).await?["result"].as_array()?.clone();
        let is_all = |of: &Value| of["value"][1] == *audits.to_string();
        (counted.len() == nodes && counted.iter().all(is_all)).then_some(())
    };
    prometheus.until(&format!("{audits} audits to be scraped from every node"), scraped).await;
}

/// Checks that Prometheus has scraped all audits from every node, and that the exported rule fires in it once.
async fn check_prometheus_alert(prometheus: &Prometheus, nodes: usize) {
    scraped(prometheus, nodes, SESSIONS).await;
    let fires = async || {
        let alerts = prometheus.get("alerts").await?["alerts"].as_array()?.clone();
        let of_rule = |of: &&Value| of["labels"]["rule"] == "slow audits" && of["state"] == "firing";
        Some(alerts.iter().filter(of_rule).count()).filter(|count| *count > 0)
    };
    assert_eq!(prometheus.until("the rule to fire in it", fires).await, 1);
}

/// Returns a node's report once exactly `missing` nodes are missing in it, and no session.
///
/// A node that has just started has not reached all others yet, and its replicas may lag.
async fn reported(api: &Api, path: &str, missing: usize) -> Value {
    let report = wait_until("a report of the other nodes", TIMEOUT, async || {
        let report = api.get(path).await.ok()?;
        let sessions = find(&report["objectives"], "name", "session completion")["n"].as_u64()?;
        (report["nodes_missing"].as_array()?.len() == missing && sessions >= SESSIONS as u64)
            .then_some(report)
    });
    report.await.unwrap()
}

/// Checks that the command line reports the same, in each of its formats and by its exit code.
fn check_command_line(url: &str) {
    let sla = |args: &[&str]| {
        let output =
            Command::new(binary().unwrap()).arg("sla").args(args).args(["--url", url]).output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        (output.status.code(), text(output.stdout), text(output.stderr))
    };
    let line_of = |cli_output: &str, start: &str| {
        let line = cli_output.lines().map(str::trim_start).find(|line| line.starts_with(start));
        line.unwrap_or_else(|| panic!("{start:?}: {cli_output}")).to_owned()
    };
    let (code, cli_output, _) = sla(&["report"]);
    assert_eq!(code, Some(4), "an objective is breached: {cli_output}");
    assert!(line_of(&cli_output, "audit ").contains("breached"), "{cli_output}");
    assert!(line_of(&cli_output, "writing ").contains("met"), "{cli_output}");
    let (code, cli_output, _) = sla(&["report", "--window", "1h", "--output", "json"]);
    let report: Value = serde_json::from_str(&cli_output).unwrap();
    let audit = find(&report["objectives"], "name", "audit");
    assert_eq!((code, &audit["window"], &audit["n"]), (Some(4), &json!("1h"), &json!(SESSIONS)), "{audit}");
    let (code, cli_output, _) = sla(&["report", "--output", "markdown"]);
    assert_eq!(code, Some(4));
    assert!(line_of(&cli_output, "| audit ").contains("| breached "), "{cli_output}");
    let (code, _, cli_output) = sla(&["report", "--window", "2h"]);
    assert!(code != Some(0) && code != Some(4) && cli_output.contains("24h"), "{code:?}: {cli_output}");
    let (code, cli_output, _) = sla(&["alerts", "--active"]);
    assert_eq!(code, Some(4), "an alert is firing: {cli_output}");
    assert!(line_of(&cli_output, "slow audits ").contains("firing"), "{cli_output}");
    assert!(!cli_output.contains("nine nodes down"), "this alert is not active: {cli_output}");
    assert!(sla(&["alerts"]).1.contains("nine nodes down"));
    let (code, cli_output, _) = sla(&["rules"]);
    assert!(
        code == Some(0) && cli_output.starts_with("groups:") && cli_output.contains("audit"),
        "{code:?}: {cli_output}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn sla_reports_match_the_event_logs_on_every_node() {
    let temp = tempfile::tempdir().unwrap();
    let vendor = async |latency_min_ms, latency_max_ms| {
        let options = simulated::Options { latency_min_ms, latency_max_ms, ..Default::default() };
        simulated::serve(any_port(), options, vec![]).await.unwrap()
    };
    let (quick, slow) = (vendor(1, 20).await, vendor(80, 200).await);
    let objectives = temp.path().join("objectives.toml");
    std::fs::write(&objectives, OBJECTIVES).unwrap();
    let (alerts, secret) = (temp.path().join("alerts.toml"), temp.path().join("secret"));
    std::fs::write(&alerts, ALERTS).unwrap();
    let pager = Pager::start().await;
    let config = chaos::crash::node_config(&[quick.base_url(), slow.base_url()], 30_000)
        .replace("[roles]\n", "[roles]\nexecutor = [\"v0/m\"]\nauditor = [\"v1/m\"]\n")
        + &format!("[sla]\nobjectives = {:?}\n", objectives.display().to_string())
        + &format!("[alerts]\nrules = {:?}\nevery_seconds = 1\n", alerts.display().to_string())
        + &format!("webhook = {{url = \"http://{}\", secret_env = \"TEST_WEBHOOK\"}}\n", pager.address);
    std::fs::write(&secret, SECRET).unwrap();
    let places = Box::new(WithSecret(secret.display().to_string()));
    let mut cluster = Cluster::start_on(places, &temp.path().join("nodes"), 3, &config).await.unwrap();
    let apis: Vec<Api> = cluster.urls().iter().map(|url| Api::new(url).unwrap()).collect();
    apis[0].apply(WORKFLOW).await.unwrap();
    let prometheus = Prometheus::start(temp.path().join("prometheus"), &cluster.urls()).await;
    let mut sessions = Vec::new();
    for number in 0..SESSIONS {
        let api = &apis[number % apis.len()];
        sessions.push(api.start("measured", &format!("key-{number}"), &json!(number)).await.unwrap());
        // Prometheus counts only growth between scrapes: wait until it has seen the first audit.
        if let (0, Some(prometheus)) = (number, &prometheus) {
            scraped(prometheus, apis.len(), 1).await;
        }
    }
    for id in &sessions {
        let ended = wait_until("a session's end", TIMEOUT, async || {
            (apis[0].get(&format!("/v1/sessions/{id}")).await.ok()?["status"] == "completed").then_some(())
        });
        ended.await.unwrap_or_else(|error| panic!("{error}\n{}", cluster.log_tails()));
    }
    let computed = from_events(&apis[0], &sessions).await;
    let agrees = |report: &Value| {
        let audit = find(&report["objectives"], "name", "audit");
        let writing = find(&report["objectives"], "name", "writing");
        let whole = find(&report["objectives"], "name", "session completion");
        for (outcome, durations) in
            [(audit, &computed["auditor"]), (writing, &computed["executor"]), (whole, &computed["sessions"])]
        {
            assert_eq!(outcome["n"], durations.len(), "{outcome}");
            assert_eq!(durations.len(), SESSIONS);
            for (name, percent) in [("p50", 50), ("p95", 95), ("p99", 99)] {
                let expected = percentile(durations, percent);
                assert!(is_close(&outcome[name], expected), "{name}: {expected} in {outcome}");
            }
        }
        let late = computed["auditor"].iter().filter(|took| **took > 60_000).count();
        let within =
            f64::from(u32::try_from(SESSIONS - late).unwrap()) / f64::from(u32::try_from(SESSIONS).unwrap());
        assert_eq!((audit["state"].as_str(), audit["compliance"].as_f64()), (Some("breached"), Some(within)));
        assert_eq!(writing["state"], "met", "{writing}");
        assert_eq!(find(&report["objectives"], "name", "cache hits")["state"], "insufficient_data");
    };
    for api in &apis {
        agrees(&reported(api, "/v1/sla", 0).await);
        // Not in its own window, the calendar month, which may have just begun.
        let report = reported(api, "/v1/sla?window=1h", 0).await;
        let uptime = find(&report["objectives"], "name", "uptime");
        assert!(uptime["n"].as_u64().unwrap() > 0, "{uptime}");
    }
    // Every node reports the breach, and that the pager was notified. A rejected notification is retried.
    pager.until_notified(&cluster, "slow audits", "firing").await;
    pager.until_notified(&cluster, BURN, "firing").await;
    for api in &apis {
        check_breach_is_reported(api, &computed["auditor"]).await;
    }
    if let Some(prometheus) = &prometheus {
        check_prometheus_alert(prometheus, apis.len()).await;
    }
    check_command_line(&cluster.url(1));
    // A killed node is reported as missing, and no measurements are lost with it. The next leader knows which
    // notifications were sent and does not repeat them.
    let leader = cluster.until_leader(0).await.unwrap();
    let other = &apis[(leader + 1) % apis.len()];
    cluster.kill(leader).unwrap();
    pager.until_notified(&cluster, "node down", "firing").await;
    agrees(&reported(other, "/v1/sla", 1).await);
    cluster.restart(leader).await.unwrap();
    cluster.until_healthy().await.unwrap();
    agrees(&reported(&apis[leader], "/v1/sla", 0).await);
    pager.until_notified(&cluster, "node down", "resolved").await;
    pager.assert_notified_once("slow audits");
    // All nodes stop cleanly, and nothing is forgotten.
    for number in cluster.members() {
        assert_eq!(cluster.stop(number).await.unwrap(), Some(0), "{}", cluster.log_tails());
    }
    for number in cluster.members() {
        cluster.spawn(number).unwrap();
    }
    cluster.until_healthy().await.unwrap();
    agrees(&reported(&apis[2], "/v1/sla?window=1h", 0).await);
    let refused = apis[2].get("/v1/sla?window=2h").await.unwrap_err();
    assert!(format!("{refused:#}").contains("24h"), "{refused:#}");
}

/// Places nodes that read the webhook's secret from a file.
struct WithSecret(String);

impl Hosts for WithSecret {
    fn place(&mut self, number: usize, directory: &std::path::Path) -> anyhow::Result<HostSpec> {
        let place = Loopback.place(number, directory)?;
        Ok(HostSpec { env: vec![("TEST_WEBHOOK_FILE".into(), self.0.clone())], ..place })
    }
}

/// The webhook that receives alerts. It answers its first request with an error.
struct Pager {
    address: std::net::SocketAddr,
    notifications: Arc<Mutex<Vec<Value>>>,
}

impl Pager {
    async fn start() -> Self {
        let notifications = Arc::new(Mutex::new(Vec::new()));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (received, requests) = (Arc::clone(&notifications), Arc::new(AtomicUsize::new(0)));
        let handler = move |headers: HeaderMap, body: String| async move {
            let header = |name: &str| headers[name].to_str().unwrap().to_owned();
            let signed = format!("{}.{}.{body}", header("webhook-id"), header("webhook-timestamp"));
            let key = aws_lc_rs::hmac::Key::new(aws_lc_rs::hmac::HMAC_SHA256, SECRET.as_bytes());
            let signature = BASE64_STANDARD.decode(&header("webhook-signature")["v1,".len()..]).unwrap();
            aws_lc_rs::hmac::verify(&key, signed.as_bytes(), &signature).unwrap();
            if requests.fetch_add(1, Ordering::Relaxed) == 0 {
                return StatusCode::INTERNAL_SERVER_ERROR;
            }
            let message: Value = serde_json::from_str(&body).unwrap();
            received.lock().unwrap().extend(message["alerts"].as_array().unwrap().clone());
            StatusCode::OK
        };
        let routes = axum::Router::new().fallback(handler);
        tokio::spawn(async move { axum::serve(listener, routes).await });
        Self { address, notifications }
    }

    /// The status in the latest notification of an alert. On a busy machine, a node may have seemed down before.
    fn status(&self, alert: &str) -> Option<Value> {
        let notifications = self.notifications.lock().unwrap();
        notifications
            .iter()
            .rfind(|sent| sent["labels"]["alertname"] == alert)
            .map(|sent| sent["status"].clone())
    }

    fn count(&self, alert: &str, status: &str) -> usize {
        let notifications = self.notifications.lock().unwrap();
        notifications.iter().filter(|of| of["labels"]["alertname"] == alert && of["status"] == status).count()
    }

    async fn until_notified(&self, cluster: &Cluster, alert: &str, status: &str) {
        let what = format!("a notification that {alert:?} is {status}");
        let notifications =
            wait_until(&what, TIMEOUT, async || self.status(alert).filter(|latest| latest == status));
        if let Err(error) = notifications.await {
            let mut known = Vec::new();
            for number in cluster.members() {
                let api = Api::new(&cluster.url(number)).unwrap();
                let alerts = api.get("/v1/alerts").await.map(|mut list| list["alerts"].take());
                let mut alerts = alerts.unwrap_or_default().as_array().cloned().unwrap_or_default();
                alerts.retain(|alert| alert["state"] != "inactive");
                known.push((number, alerts, cluster.status(number).await.ok()));
            }
            panic!("{error}: {:?}\n{known:#?}\n{}", self.notifications.lock().unwrap(), cluster.log_tails());
        }
    }

    fn assert_notified_once(&self, alert: &str) {
        assert_eq!((self.count(alert, "firing"), self.count(alert, "resolved")), (1, 0), "{alert}");
    }
}
