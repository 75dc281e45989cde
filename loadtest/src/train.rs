//! The load whose profile guides the optimization of a release (`deploy/release.sh`).
//!
//! The compiler treats code that did not run as cold. So this covers what production runs, not only what the benchmarks
//! do: TLS, HTTP, agents, streamed answers, tools, agent memory, the removal of old sessions, telemetry and routers.

use std::{path::Path, sync::Arc, time::Duration};

use anyhow::{Context as _, ensure};
use proto::api::{self, memory_service_client::MemoryServiceClient};
use providers::simulated;
use serde_json::{Value, json};
use testkit::{Authority, HostSpec, Hosts, Loopback, SendAdmitted as _, free_address};

use crate::{
    cluster::{self, BenchCluster, CONFIG},
    drive, line, load,
    peers::{
        SHARDS,
        load::Load,
        orchestra::{Orchestra, Setup},
        vendor::Vendor,
        work::Workload,
    },
    router,
};

/// Duration of each kind of load, in seconds.
const SECONDS: u64 = 3;
const AGENT: &str =
    "name: agent\nsteps:\n  - {id: a, agent: {role: default, prompt: 'Summarize {{ input.text }}'}}\n";

/// Nodes on loopback that use TLS.
struct WithTls(Authority);

impl Hosts for WithTls {
    fn place(&mut self, number: usize, directory: &Path) -> anyhow::Result<HostSpec> {
        self.0.issue(number, Duration::from_hours(1))?;
        Ok(HostSpec { config: self.0.config(number), ..Loopback.place(number, directory)? })
    }

    fn ca(&self) -> Option<Vec<u8>> {
        Some(self.0.pem())
    }
}

pub(crate) async fn run(directory: &Path) -> anyhow::Result<()> {
    let vendor = simulated::Options { latency_min_ms: 0, latency_max_ms: 0, ..simulated::Options::default() };
    let vendor = simulated::serve(free_address()?, vendor, Vec::new()).await?;
    let config = format!(
        "{CONFIG}[roles]\ndefault = [\"v/m\"]\n[memory]\nembed = \"v/e\"\n\
         [providers.v]\nwire = \"openai\"\nbase_url = {:?}\nconcurrency = 256\nsimulated = true\n",
        vendor.base_url()
    );
    let certificates = tempfile::tempdir_in(directory)?;
    let tls = Box::new(WithTls(Authority::new(certificates.path())?));
    let clusters: [(_, _, Box<dyn Hosts>); 3] = [
        ("one node", 1, Box::new(Loopback)),
        ("three nodes", 3, Box::new(Loopback)),
        ("three nodes with TLS", 3, tls),
    ];
    for (name, nodes, hosts) in clusters {
        line(name);
        let loaded = Arc::new(BenchCluster::start_with(hosts, directory, nodes, &config).await?);
        loaded.sessions(256, SECONDS).await?;
        loaded.sessions(1, SECONDS).await?;
        loaded.drive(256, SECONDS, cluster::Call::CompleteWithSdk("tasks")).await?;
        loaded.parts(64, SECONDS).await?;
        loaded.commits(64, SECONDS).await?;
        loaded.repeat(64, 2_000, cluster::Call::Follow("tasks")).await?;
        agents(&loaded).await?;
        memory(&loaded).await?;
        loaded.set_retention("2s").await?;
        loaded.sessions(64, SECONDS + 2).await?;
    }
    line("agents with tools");
    for (workload, nodes) in
        [(Workload::Agent, 1), (Workload::Agent, 3), (Workload::Streamed, 1), (Workload::Paced, 1)]
    {
        Box::pin(tools(directory, workload, nodes)).await?;
    }
    line("mixed sessions, telemetry, a router");
    load::exercise("mixed", directory, 2 * SECONDS).await?;
    cluster::telemetry(directory, 1.0).await?;
    router::overhead(directory).await.map(drop)
}

/// Runs the sessions of `loadtest peers`, with their large values and their removal.
async fn tools(directory: &Path, workload: Workload, nodes: usize) -> anyhow::Result<()> {
    let (vendor, retention) = (Vendor::start(workload)?, Duration::from_secs(2));
    let setup = Setup { nodes, shards: SHARDS, retention };
    let orchestra = Arc::new(Box::pin(Orchestra::start(directory, setup, &vendor)).await?);
    let mut clients = Load::start(&orchestra, 32);
    clients.until_ended(32).await?;
    clients.run_for(retention + Duration::from_secs(SECONDS)).await?;
    clients.finish().await.map(drop)
}

/// Runs agents over HTTP, and reads their sessions and events.
async fn agents(loaded: &BenchCluster) -> anyhow::Result<()> {
    loaded.apply(AGENT).await?;
    let (http, urls) = (testkit::client(None, loaded.cluster.ca())?.build()?, loaded.cluster.urls());
    let call = move |client: usize, number: u64| {
        let (http, url) = (http.clone(), format!("{}/v1/sessions", urls[client % urls.len()]));
        async move {
            let body = json!({"workflow": "agent", "input": {"text": format!("report {client}-{number}")}});
            let started = http.post(format!("{url}?wait_ms=20000")).json(&body).send_admitted().await?;
            let started: Value = started.error_for_status()?.json().await?;
            ensure!(started["status"] == "completed", "an agent did not complete: {started}");
            let id = started["id"].as_str().context("the session has no id")?;
            for url in [format!("{url}/{id}"), format!("{url}/{id}/events")] {
                http.get(url).send().await?.error_for_status()?.bytes().await?;
            }
            Ok(())
        }
    };
    drive::closed(32, SECONDS, call).await.map(drop)
}

/// Writes records of agent memory, and searches them by words and meaning.
async fn memory(loaded: &BenchCluster) -> anyhow::Result<()> {
    let client = MemoryServiceClient::new(loaded.channels[0].clone());
    let call = move |_, _| {
        let (mut client, namespace) = (client.clone(), "notes".to_owned());
        async move {
            let text = |words| {
                let words: Vec<_> =
                    (0..words).map(|_| format!("w{}", rand::random_range(0..=999u32))).collect();
                words.join(" ")
            };
            let records =
                (0..8).map(|_| api::NewRecord { content: text(30), ..Default::default() }).collect();
            client.write_records(api::WriteRecordsRequest { namespace: namespace.clone(), records }).await?;
            let search = api::SearchRecordsRequest { namespace, text: text(5), ..Default::default() };
            let found = client.search_records(search).await?.into_inner();
            ensure!(found.degraded.is_empty(), "the search did not use vectors: {}", found.degraded);
            Ok(())
        }
    };
    drive::closed(2, SECONDS, call).await.map(drop)
}
