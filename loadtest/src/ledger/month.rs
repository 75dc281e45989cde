//! A node on which many workflows have run on every day of a month, and the time of its reports.

use std::{fs::File, path::Path, process::Command, time::Duration};

use anyhow::{Context as _, ensure};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use ids::Timestamp;
use providers::simulated;
use reqwest::RequestBuilder;
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::{Daemon, SendAdmitted as _, WithLogs as _, binary, free_address, wait_until};
use tokio::time::Instant;

use crate::cluster::CONFIG;

const DAY_MS: u64 = 86_400_000;
const CLIENTS: usize = 64;
const TIMEOUT: Duration = Duration::from_secs(60);

/// A request whose time is measured.
pub(super) struct Route {
    pub(super) name: &'static str,
    /// `MONTH` stands for the month.
    path: &'static str,
    /// The JSON pointer of its number of calls; `None` if it is not JSON.
    calls: Option<&'static str>,
}

pub(super) const ROUTES: [Route; 5] = [
    Route { name: "default report", path: "/v1/sla", calls: Some("/cost/calls") },
    Route { name: "report of the month", path: "/v1/sla?window=MONTH", calls: Some("/cost/calls") },
    Route {
        name: "cost by workflow",
        path: "/v1/sla/cost?window=MONTH&by=workflow",
        calls: Some("/total/calls"),
    },
    Route { name: "statement", path: "/v1/sla/statement?month=MONTH", calls: Some("/total/calls") },
    Route { name: "statement as HTML", path: "/v1/sla/statement?month=MONTH&format=html", calls: None },
];

/// A node of `orchestra dev --skip-time`. Dropping it kills the node.
pub(super) struct Month {
    _node: Daemon,
    _directory: TempDir,
    http: reqwest::Client,
    url: String,
    /// The month, such as `2027-01`.
    name: String,
    sessions: u64,
}

async fn send(request: RequestBuilder) -> anyhow::Result<Value> {
    let response = request.send_admitted().await?;
    let (status, text) = (response.status(), response.text().await?);
    ensure!(status.is_success(), "{status}: {text}");
    Ok(serde_json::from_str(&text)?)
}

impl Month {
    /// Runs a session with one agent for each workflow, on each of the first days of a month.
    pub(super) async fn fill(directory: &Path, workflows: u64, days: u64) -> anyhow::Result<Self> {
        let options =
            simulated::Options { latency_min_ms: 0, latency_max_ms: 0, ..simulated::Options::default() };
        let vendor = simulated::serve(free_address()?, options, Vec::new()).await?;
        let mut month = Self::start(directory, &vendor.base_url()).await?;
        let apply = |number| {
            let source =
                format!("name: w{number}\nsteps: [{{id: a, agent: {{role: writer, prompt: hello}}}}]\n");
            send(month.post("/v1/workflows").header("content-type", "application/yaml").body(source))
        };
        stream::iter(0..workflows).map(apply).buffer_unordered(CLIENTS).try_collect::<Vec<_>>().await?;

        let now = month.skip(1).await?;
        let mut begin = machine::Month::containing(now).end();
        if machine::Month::containing(begin).end() < begin.plus_millis(days * DAY_MS) {
            begin = machine::Month::containing(begin).end();
        }
        month.skip(begin.as_millis() - now.as_millis() + DAY_MS / 2).await?;
        for day in 0..days {
            if day > 0 {
                month.skip(DAY_MS).await?;
            }
            let sessions = stream::iter(0..workflows).map(|number| month.run(number));
            sessions.buffer_unordered(CLIENTS).try_collect::<()>().await?;
        }
        (month.name, month.sessions) = (machine::Month::containing(begin).to_string(), workflows * days);
        Ok(month)
    }

    async fn start(directory: &Path, vendor: &str) -> anyhow::Result<Self> {
        let directory = tempfile::tempdir_in(directory)?;
        let [config, log, data] = ["orchestra.toml", "log", "data"].map(|name| directory.path().join(name));
        let provider =
            format!("[providers.v]\nwire = \"openai\"\nbase_url = {vendor:?}\nconcurrency = {CLIENTS}\n");
        let prices = "[prices.\"v/m\"]\ninput_usd = 1.0\noutput_usd = 2.0\n";
        std::fs::write(&config, format!("{CONFIG}[roles]\ndefault = [\"v/m\"]\n{provider}{prices}"))?;
        let (address, out) = (free_address()?, File::create(&log)?);
        let mut command = Command::new(binary()?);
        command.args(["dev", "--skip-time", "--config"]).arg(config).arg("--data-dir").arg(data);
        for (flag, address) in [("--http", address), ("--grpc", free_address()?), ("--peer", free_address()?)]
        {
            command.arg(flag).arg(address.to_string());
        }
        let node = Daemon::spawn(command.stdout(out.try_clone()?).stderr(out))?;
        let (http, url) = (reqwest::Client::builder().timeout(TIMEOUT).build()?, format!("http://{address}"));
        let is_ready =
            async || http.get(format!("{url}/health/ready")).send().await.ok()?.error_for_status().ok();
        let ready = wait_until("the node to be ready", TIMEOUT, is_ready).await;
        ready.with_logs(|| std::fs::read_to_string(&log).unwrap_or_default())?;
        Ok(Self { _node: node, _directory: directory, http, url, name: String::new(), sessions: 0 })
    }

    fn post(&self, path: &str) -> RequestBuilder {
        self.http.post(format!("{}{path}", self.url))
    }

    /// Returns the node's time afterwards.
    async fn skip(&self, by_ms: u64) -> anyhow::Result<Timestamp> {
        let skipped = send(self.post("/v1/clock/skip").json(&json!({"by_ms": by_ms}))).await?;
        skipped["now"].as_str().and_then(Timestamp::parse).context("the response has no time")
    }

    async fn run(&self, workflow: u64) -> anyhow::Result<()> {
        let request =
            self.post("/v1/sessions?wait_ms=50000").json(&json!({"workflow": format!("w{workflow}")}));
        let session = send(request).await?;
        ensure!(session["status"] == "completed", "a session has not completed: {session}");
        Ok(())
    }

    /// The milliseconds until the whole response has arrived. It has to count every session's call.
    pub(super) async fn time_ms(&self, Route { path, calls, .. }: &Route) -> anyhow::Result<f64> {
        let (url, began) = (format!("{}{}", self.url, path.replace("MONTH", &self.name)), Instant::now());
        let body = self.http.get(&url).send().await?.error_for_status()?.bytes().await?;
        let took = began.elapsed();
        if let Some(pointer) = calls {
            let counted = serde_json::from_slice::<Value>(&body)?.pointer(pointer).and_then(Value::as_u64);
            ensure!(
                counted == Some(self.sessions),
                "{url} has {counted:?} calls instead of {}",
                self.sessions
            );
        }
        Ok(took.as_secs_f64() * 1e3)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn every_report_counts_the_calls_of_all_days() {
        let temp = tempfile::tempdir().unwrap();
        let month = Box::pin(Month::fill(temp.path(), 3, 2)).await.unwrap();
        assert_eq!(month.sessions, 6);
        for route in ROUTES {
            month.time_ms(&route).await.unwrap();
        }
    }
}
