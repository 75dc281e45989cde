//! The work on Orchestra: an agent in YAML, whose tool is a task for a worker in this process.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, ensure};
use proto::api;
use reqwest::StatusCode;
use sdk::{
    starter::Starter,
    worker::{self, Failure, Task},
};
use serde_json::Value;
use testkit::{HostSpec, Hosts, Loopback};
use tokio::{sync::watch, task::JoinSet};

use super::{
    load::{Ended, SESSION_TIMEOUT, SESSIONS_MAX, System, random_key},
    usage::Server,
    vendor::Vendor,
    work::{self, TURNS},
};
use crate::cluster::{BenchCluster, admitted};

/// The default retention, within which no run removes anything.
pub(crate) const WEEK: Duration = Duration::from_hours(7 * 24);
const QUEUE: &str = "pages";

/// The cluster to start.
#[derive(Clone, Copy)]
pub(crate) struct Setup {
    pub(crate) nodes: usize,
    pub(crate) shards: u16,
    pub(crate) retention: Duration,
}

/// A running cluster, with a worker on every node. Dropping it kills it.
pub(crate) struct Orchestra {
    _workers: JoinSet<Result<(), worker::Error>>,
    /// One for each node.
    pub(crate) starters: Arc<[KeyedStarter]>,
    pub(crate) nodes: BenchCluster,
    http: reqwest::Client,
}

pub(crate) fn workflow(retention: Duration) -> String {
    let tool = work::tool();
    format!(
        "\
name: reader
retention: {}s
steps:
  - id: answer
    agent:
      role: default
      prompt: '{{{{ input.question }}}}'
      turns: {TURNS}
      tools:
        - name: {}
          description: {}
          arguments: {}
          task: {{queue: {QUEUE}}}
",
        retention.as_secs(),
        tool["name"],
        tool["description"],
        tool["parameters"]
    )
}

async fn read(task: Task) -> Result<Value, Failure> {
    work::read(&task.input).map(Value::String).ok_or_else(|| Failure {
        code: "arguments".into(),
        message: format!("{} names no page", task.input),
        permanent: true,
    })
}

/// Gives its starts the keys that the SDKs make up. `sdk::client::Client` does so too, but its one exchange returns
/// either the id of a session or its output.
pub(crate) struct KeyedStarter {
    starter: Starter,
    /// As the node has last suggested it. Release 0.4 suggests none.
    key_suffix: watch::Sender<String>,
}

impl KeyedStarter {
    fn new(starter: Starter) -> Self {
        Self { starter, key_suffix: watch::Sender::new(String::new()) }
    }

    /// Runs a session to its end. `input` is JSON.
    pub(crate) async fn run_session(&self, input: String) -> anyhow::Result<Ended> {
        let idempotency_key = random_key() + self.key_suffix.borrow().as_str();
        let request = api::StartSessionRequest {
            workflow: "reader".into(),
            input_json: input,
            idempotency_key,
            wait_ms: SESSION_TIMEOUT.as_millis().try_into()?,
            ..Default::default()
        };
        let session = admitted(|| self.starter.start(request.clone())).await?;
        ensure!(session.status == "completed", "{} is {}: {:?}", session.id, session.status, session.error);
        self.key_suffix.send_replace(session.key_suffix);
        Ok(Ended { output: serde_json::from_str(&session.output_json)?, id: session.id })
    }
}

/// Hosts whose nodes trust the vendor's authority, if it has one.
struct Trusting {
    hosts: Box<dyn Hosts>,
    authority: Option<PathBuf>,
}

impl Hosts for Trusting {
    fn place(&mut self, number: usize, directory: &Path) -> anyhow::Result<HostSpec> {
        let mut host = self.hosts.place(number, directory)?;
        if let Some(authority) = &self.authority {
            host.env.push(("SSL_CERT_FILE".to_owned(), authority.display().to_string()));
        }
        Ok(host)
    }
}

impl Orchestra {
    /// Starts nodes with default settings, except that every session may have a model call in flight.
    pub(crate) async fn start(directory: &Path, setup: Setup, vendor: &Vendor) -> anyhow::Result<Self> {
        Self::start_on(Box::new(Loopback), directory, setup, "", vendor).await
    }

    /// Like [`Orchestra::start`], on the given hosts, which need neither TLS nor a token. `settings` continues the
    /// table `[node]`, and may go on with other tables.
    pub(crate) async fn start_on(
        hosts: Box<dyn Hosts>,
        directory: &Path,
        setup: Setup,
        settings: &str,
        vendor: &Vendor,
    ) -> anyhow::Result<Self> {
        let config = format!(
            "[log]\nlevel = \"warn\"\n[node]\nshards = {}\n{settings}[roles]\ndefault = [\"vendor/m\"]\n\
             [providers.vendor]\nwire = \"openai\"\nbase_url = {:?}\nconcurrency = {SESSIONS_MAX}\n",
            setup.shards, vendor.base_url
        );
        let hosts = Box::new(Trusting { hosts, authority: vendor.authority.clone() });
        let nodes = Box::pin(BenchCluster::start_with(hosts, directory, setup.nodes, &config)).await?;
        nodes.apply(&workflow(setup.retention)).await?;
        nodes.cluster.until_balanced().await?;
        let mut workers = JoinSet::new();
        for number in nodes.cluster.members() {
            let options = worker::Options {
                endpoints: vec![nodes.cluster.grpc_url(number)],
                name: format!("reader-{number}"),
                queues: vec![QUEUE.into()],
                capacity: SESSIONS_MAX.into(),
                ca: None,
                token: None,
            };
            workers.spawn(worker::run(options, read, std::future::pending()));
        }
        let starters = nodes.channels.iter().cloned().map(Starter::new).map(KeyedStarter::new).collect();
        let http = reqwest::Client::builder().timeout(SESSION_TIMEOUT).build()?;
        Ok(Self { _workers: workers, starters, nodes, http })
    }

    async fn is_removed(&self, id: &str) -> anyhow::Result<bool> {
        let response =
            self.http.get(format!("{}/v1/sessions/{id}", self.nodes.cluster.url(0))).send().await?;
        if response.status() == StatusCode::NOT_FOUND {
            return Ok(true);
        }
        response.error_for_status()?;
        Ok(false)
    }
}

impl System for Orchestra {
    async fn session(&self, client: usize, input: String) -> anyhow::Result<Ended> {
        self.starters[client % self.starters.len()].run_session(input).await
    }

    /// Sessions are removed in the order of their ends, so a few reads find the first one that is still there.
    async fn removed(&self, ended: &[String]) -> anyhow::Result<usize> {
        let (mut low, mut high) = (0_usize, ended.len());
        while low < high {
            let middle = low.midpoint(high);
            if self.is_removed(&ended[middle]).await? {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        Ok(low)
    }

    fn servers(&self) -> anyhow::Result<Vec<Server>> {
        let server = |number: usize| -> anyhow::Result<Server> {
            let data = self.nodes.cluster.directory(number).join("data");
            let pid = std::fs::read_to_string(data.join("pid")).context("read the node's process id")?;
            Ok(Server { pid: pid.trim().parse()?, data })
        };
        self.nodes.cluster.members().into_iter().map(server).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::{load::Load, work::Workload};

    /// The vendor checks the texts that come back to it, and the load checks the answers.
    #[tokio::test(flavor = "multi_thread")]
    async fn sessions_complete_with_all_their_steps_and_are_removed() {
        for workload in [Workload::Agent, Workload::Streamed] {
            let (temp, vendor) = (tempfile::tempdir().unwrap(), Vendor::start(workload).unwrap());
            let setup = Setup { nodes: 1, shards: 1, retention: Duration::from_secs(2) };
            let node = Arc::new(Box::pin(Orchestra::start(temp.path(), setup, &vendor)).await.unwrap());
            let mut load = Load::start(&node, 2);
            load.until_ended(2).await.unwrap();
            let ended = load.finish().await.unwrap();
            assert_eq!(vendor.steps(), ended.len() * workload.steps());
            assert!(!node.starters[0].key_suffix.borrow().is_empty(), "the node has suggested no suffix");
            let all = async || (node.removed(&ended).await.unwrap() == ended.len()).then_some(());
            testkit::wait_until("the sessions to be removed", SESSION_TIMEOUT, all).await.unwrap();
        }
    }
}
