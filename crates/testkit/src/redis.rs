//! Redis servers as separate processes.

use std::{
    fs::File,
    net::{SocketAddr, TcpStream},
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Context as _, ensure};
use rustix::process::Signal;
use tempfile::TempDir;

use crate::{Daemon, WithLogs as _, free_address, not_run, requirements::installed, wait_until};

/// Debian's name of the server's program, in the package with the tools. It is a server if it is called by that name.
const PROGRAM: &str = "redis-check-rdb";

/// The program of a server with vector sets.
fn with_vectors() -> Option<PathBuf> {
    let program = installed("redis").map(|directory| directory.join("bin/redis-server"));
    if program.is_none() {
        not_run("Redis with vector sets, which `deploy/dev/redis.sh` installs");
    }
    program
}

/// A Redis server. It stores nothing on disk. Dropping it kills the process.
#[derive(Debug)]
pub struct RedisServer {
    process: Daemon,
    address: SocketAddr,
    _directory: TempDir,
}

impl RedisServer {
    /// Starts a server on a free port, with options such as `--requirepass x`.
    ///
    /// # Errors
    ///
    /// Redis is not installed, or the server does not start.
    pub async fn start(options: &[&str]) -> anyhow::Result<Self> {
        Self::start_at(free_address()?, options).await
    }

    /// Starts a server with vector sets on a free port. `None`, with a message, if `deploy/dev/redis.sh` has not
    /// installed one.
    ///
    /// # Errors
    ///
    /// The server does not start.
    pub async fn start_with_vectors() -> anyhow::Result<Option<Self>> {
        let Some(program) = with_vectors() else { return Ok(None) };
        Self::serve(&program, free_address()?, &[]).await.map(Some)
    }

    /// Starts a server with vector sets at an address or, with a message, one without if none is installed.
    ///
    /// # Errors
    ///
    /// Like [`Self::start`].
    pub async fn start_newest_at(address: SocketAddr, options: &[&str]) -> anyhow::Result<Self> {
        Self::serve(&with_vectors().unwrap_or_else(|| PROGRAM.into()), address, options).await
    }

    /// Starts a server at an address.
    ///
    /// # Errors
    ///
    /// Like [`Self::start`].
    pub async fn start_at(address: SocketAddr, options: &[&str]) -> anyhow::Result<Self> {
        Self::serve(PROGRAM.as_ref(), address, options).await
    }

    async fn serve(program: &Path, address: SocketAddr, options: &[&str]) -> anyhow::Result<Self> {
        let port = address.port().to_string();
        let host = address.ip().to_string();
        let fixed = ["--port", &port, "--bind", &host, "--save", "", "--appendonly", "no"];
        Self::spawn(program, "redis-server", address, TempDir::new()?, &[&fixed, options].concat()).await
    }

    /// Starts a Sentinel that watches a server by the name `main`. It alone decides about a failover.
    ///
    /// # Errors
    ///
    /// Like [`Self::start`].
    pub async fn start_sentinel(of: &Self) -> anyhow::Result<Self> {
        let (address, master) = (free_address()?, of.address.port());
        let config = format!(
            "port {}\nbind 127.0.0.1\nsentinel monitor main 127.0.0.1 {master} 1\n\
             sentinel down-after-milliseconds main 2000\nsentinel failover-timeout main 10000\n",
            address.port()
        );
        let directory = TempDir::new()?;
        // The Sentinel writes what it learns into the same file.
        std::fs::write(directory.path().join("sentinel.conf"), config)?;
        Self::spawn(PROGRAM.as_ref(), "redis-sentinel", address, directory, &["sentinel.conf"]).await
    }

    /// Starts servers that form a cluster without replicas.
    ///
    /// # Errors
    ///
    /// Like [`Self::start`].
    pub async fn start_cluster(size: usize) -> anyhow::Result<Vec<Self>> {
        let mut servers = Vec::new();
        for _ in 0..size {
            // Its bus has a port of its own, by default 10,000 above the other.
            let bus = free_address()?.port().to_string();
            let options =
                ["--cluster-enabled", "yes", "--cluster-port", &bus, "--cluster-node-timeout", "5000"];
            servers.push(Self::start_newest_at(free_address()?, &options).await?);
        }
        let mut create = Command::new("redis-cli");
        create.args(["--cluster", "create"]).args(servers.iter().map(|server| server.address.to_string()));
        let output = create.arg("--cluster-yes").output().context("cannot run redis-cli")?;
        ensure!(output.status.success(), "cannot create a cluster: {output:?}");
        Ok(servers)
    }

    async fn spawn(
        program: &Path,
        name: &str,
        address: SocketAddr,
        directory: TempDir,
        arguments: &[&str],
    ) -> anyhow::Result<Self> {
        let log = directory.path().join("log");
        let mut command = Command::new(program);
        command.arg0(name).args(arguments).current_dir(directory.path());
        let process = Daemon::spawn(command.stdout(File::create(&log)?));
        let process = process.context("cannot run Redis: install it with deploy/dev/setup.sh testing")?;
        let server = Self { process, address, _directory: directory };
        let is_up = async || TcpStream::connect(address).ok();
        let up = wait_until(name, Duration::from_secs(30), is_up).await;
        up.with_logs(|| std::fs::read_to_string(log).unwrap_or_default())?;
        Ok(server)
    }

    /// Its address.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Runs a command, and returns what it prints.
    ///
    /// # Errors
    ///
    /// The command fails.
    pub fn run(&self, command: &[&str]) -> anyhow::Result<String> {
        let (host, port) = (self.address.ip().to_string(), self.address.port().to_string());
        let output =
            Command::new("redis-cli").args(["-h", &host, "-p", &port, "-e"]).args(command).output()?;
        ensure!(output.status.success(), "{command:?}: {output:?}");
        Ok(String::from_utf8(output.stdout)?.trim().to_owned())
    }

    /// Stops the process, so that it accepts connections but does not respond.
    ///
    /// # Errors
    ///
    /// The process has ended.
    pub fn pause(&self) -> anyhow::Result<()> {
        Ok(self.process.signal(Signal::STOP)?)
    }

    /// Lets the process continue.
    ///
    /// # Errors
    ///
    /// The process has ended.
    pub fn resume(&self) -> anyhow::Result<()> {
        Ok(self.process.signal(Signal::CONT)?)
    }
}
