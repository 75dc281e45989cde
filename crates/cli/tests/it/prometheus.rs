//! Metrics and rules, as Prometheus reads them.

use std::{path::PathBuf, process::Command};

use chaos::api::Api;
use serde_json::{Value, json};
use testkit::{Daemon, free_address, wait_until};

use crate::{fixture::TIMEOUT, sla::WORKFLOW};

/// A Prometheus process of this test, killed on drop.
pub(crate) struct Prometheus {
    _process: Daemon,
    directory: PathBuf,
    address: std::net::SocketAddr,
}

impl Prometheus {
    /// Starts one that scrapes these nodes and evaluates the rules exported by the first.
    ///
    /// `None`, with a message on stderr, where Prometheus is missing. In CI it must be installed.
    pub(crate) async fn start(directory: PathBuf, urls: &[String]) -> Option<Self> {
        if Command::new("prometheus").arg("--version").output().is_err() {
            testkit::not_run("Prometheus, which `deploy/dev/setup.sh testing` installs");
            return None;
        }
        let rules = reqwest::get(format!("{}/v1/sla/rules", urls[0])).await.unwrap();
        std::fs::create_dir(&directory).unwrap();
        std::fs::write(directory.join("rules.yml"), rules.text().await.unwrap()).unwrap();
        let targets: Vec<String> = urls.iter().map(|url| url.replace("http://", "")).collect();
        let config = format!(
            "global: {{scrape_interval: 200ms, scrape_timeout: 200ms, evaluation_interval: 200ms}}\nrule_files: [rules.yml]\n\
             scrape_configs:\n  - {{job_name: orchestra, static_configs: [{{targets: {targets:?}}}]}}\n"
        );
        std::fs::write(directory.join("prometheus.yml"), config).unwrap();
        let address = free_address().unwrap();
        let mut command = Command::new("prometheus");
        command
            .arg(format!("--config.file={}", directory.join("prometheus.yml").display()))
            .arg(format!("--storage.tsdb.path={}", directory.join("data").display()))
            .arg(format!("--web.listen-address={address}"))
            .stderr(std::fs::File::create(directory.join("log")).unwrap());
        Some(Self { _process: Daemon::spawn(&mut command).unwrap(), directory, address })
    }

    pub(crate) async fn get(&self, path: &str) -> Option<Value> {
        let response = reqwest::get(format!("http://{}/api/v1/{path}", self.address)).await.ok()?;
        Some(response.json::<Value>().await.ok()?["data"].clone())
    }

    /// Waits for a condition, and panics with Prometheus' log if it is not met in time.
    pub(crate) async fn until<T>(&self, what: &str, condition: impl AsyncFnMut() -> Option<T>) -> T {
        let log = || std::fs::read_to_string(self.directory.join("log")).unwrap_or_default();
        wait_until(what, TIMEOUT, condition).await.unwrap_or_else(|error| panic!("{error}\n{}", log()))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn prometheus_scrapes_a_node_and_evaluates_the_rules() {
    let fixture = crate::fixture::Fixture::start("").await;
    let api = Api::new(&fixture.node.url()).unwrap();
    api.apply(WORKFLOW).await.unwrap();
    let directory = fixture.temp.path().join("prometheus");
    let Some(prometheus) = Prometheus::start(directory, &[fixture.node.url()]).await else { return };
    // A start that waits for the session's end counts as API latency once, until its commit.
    let metrics = async || reqwest::get(api.url("/metrics")).await.unwrap().text().await.unwrap();
    let counted = |metrics: &str| {
        let line = metrics.lines().find(|line| line.starts_with("orchestra_api_latency_seconds_count"));
        line.and_then(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).unwrap_or(0)
    };
    let before = counted(&metrics().await);
    let waiting = json!({"workflow": "measured", "input": 2});
    let waited = api.post("/v1/sessions?wait_ms=60000", &waiting).await.unwrap();
    assert_eq!(waited["status"], "completed", "{waited}");
    assert_eq!(counted(&metrics().await), before + 1);
    let id = api.start("measured", "scraped", &json!(1)).await.unwrap();
    assert_eq!(counted(&metrics().await), before + 2);
    let ended = wait_until("the session's end", TIMEOUT, async || {
        (api.get(&format!("/v1/sessions/{id}")).await.ok()?["status"] == "completed").then_some(())
    });
    ended.await.unwrap();
    let query = "query?query=sum(orchestra_agent_response_seconds_bucket{le=%22120.0%22})";
    let scraped = async || (prometheus.get(query).await?["result"][0]["value"][1] == "4").then_some(());
    prometheus.until("four answers to be scraped", scraped).await;
    let evaluated = async || {
        let groups = prometheus.get("rules").await?["groups"].as_array()?.clone();
        let rules: Vec<Value> =
            groups.iter().flat_map(|of| of["rules"].as_array().unwrap().clone()).collect();
        (rules.len() > 50 && rules.iter().all(|rule| rule["health"] == "ok")).then_some(())
    };
    prometheus.until("every rule to be evaluated", evaluated).await;

    // The first failure shows as an increase, because its series existed before it.
    api.apply("name: fails\nretry: {max_attempts: 1}\nsteps: [{id: a, value: input.none}]").await.unwrap();
    let failures = "orchestra_failures_total{indicator=\"session_completion\",workflow=\"fails\"}";
    let number = async |query: &str| {
        let url = reqwest::Url::parse_with_params("http://prometheus", [("query", query)]).unwrap();
        let response = prometheus.get(&format!("query?{}", url.query()?)).await?;
        response["result"][0]["value"][1].as_str()?.parse::<f64>().ok()
    };
    // Under OpenTelemetry's names: every model call, its time to the first chunk, and its tokens both ways.
    for (metric, count) in [
        ("operation_duration_seconds", 4.0),
        ("operation_time_to_first_chunk_seconds", 4.0),
        ("token_usage", 8.0),
    ] {
        let counted = number(&format!("sum(gen_ai_client_{metric}_count)")).await;
        assert_eq!(counted, Some(count), "{metric}");
    }
    let begun = async || number(failures).await.filter(|failures| *failures == 0.0);
    prometheus.until("the series of failures to begin", begun).await;
    api.start("fails", "fails", &json!(1)).await.unwrap();
    let increase = format!("increase({failures}[1m])");
    let increased = async || number(&increase).await.filter(|increase| *increase > 0.0);
    prometheus.until("the first failure to be an increase", increased).await;

    // Every panel of the dashboard queries metrics that exist.
    let dashboard =
        concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/observability/grafana/dashboards/orchestra.json");
    let dashboard: Value = serde_json::from_str(&std::fs::read_to_string(dashboard).unwrap()).unwrap();
    let targets =
        dashboard["panels"].as_array().unwrap().iter().filter_map(|panel| panel["targets"].as_array());
    let asked: Vec<&str> = targets.flatten().map(|target| target["expr"].as_str().unwrap()).collect();
    assert!(asked.len() > 30);
    let known = metrics().await;
    for expr in asked {
        let query = expr.replace("$__rate_interval", "1m");
        let url = reqwest::Url::parse_with_params(
            &format!("http://{}/api/v1/query", prometheus.address),
            [("query", &query)],
        );
        let response: Value = reqwest::get(url.unwrap()).await.unwrap().json().await.unwrap();
        assert_eq!(response["status"], "success", "{expr}: {response}");
        for name in expr.split(|of: char| !of.is_ascii_alphanumeric() && of != '_') {
            let is_metric = name.starts_with("process_") || name.starts_with("orchestra_");
            // These may have no series: there were no fallbacks, recoveries or alerts, and no worker was needed.
            let quiet = ["fallback", "recovery", "failures", "alert", "workers", "uptime", "availability"];
            if is_metric && !quiet.iter().any(|of| name.contains(of)) {
                let there = known.lines().any(|line| line.starts_with(name));
                assert!(there, "{expr} asks for {name}, which is not in /metrics");
            }
        }
    }
}
