//! `node`, and what it shares with `dev`.

use std::{
    io::IsTerminal as _,
    net::SocketAddr,
    os::unix::process::CommandExt as _,
    path::PathBuf,
    process::{Command, ExitCode},
    time::Duration,
};

use anyhow::Context as _;
use clap::Args;
use server::{Config, Redactor, Server, config::LogFormat};
use telemetry::Logs;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;
use tracing_subscriber::{Layer as _, layer::SubscriberExt as _, reload, util::SubscriberInitExt as _};

use crate::{
    log::{EscapedFields, FlushGuard, LogWriter, filter},
    systemd,
};

/// How long a node that leaves its cluster waits for work in flight. As part of a standby, it has none.
const RESTART_DRAIN: Duration = Duration::from_secs(1);
/// How long a node that cannot write tries to stop before it starts again. Like a crash, that loses nothing.
const RESTART_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
pub(crate) struct NodeArgs {
    /// Data directory.
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// Peer addresses (host:port, comma-separated) of the cluster to join, if the data directory is new.
    #[arg(long, value_delimiter = ',')]
    join: Vec<String>,
    /// New peer addresses of members (name=host:port, comma-separated). Only needed if the addresses of all
    /// nodes changed while they were down.
    #[arg(long, value_delimiter = ',', value_name = "NAME=HOST:PORT")]
    peers: Vec<String>,
    /// Create a cluster if the data directory is new and no node in --join belongs to one. For the first
    /// start of the first node.
    #[arg(long)]
    found: bool,
    /// Create a standby of the cluster in `[partner]` if the data directory is new and no node in --join belongs to
    /// one. For the first start of the first node.
    #[arg(long)]
    standby: bool,
    /// Host name or address at which others reach this node; by default the one it listens on.
    #[arg(long)]
    advertise: Option<String>,
    /// Name of the node; by default its peer address.
    #[arg(long)]
    name: Option<String>,
    /// Leave this session alone while the node is up, because it crashes nodes. May be repeated.
    #[arg(long, value_name = "SESSION")]
    quarantine: Vec<String>,
    /// Exit when standard input closes, so that the node never outlives its parent process.
    #[arg(long, hide = true)]
    until_stdin_closes: bool,
    /// Do not count the time in which every node was down, because nobody promises that `dev` runs overnight.
    #[arg(long, hide = true)]
    ignore_outages: bool,
    /// Simulate models unless the configuration says otherwise, as `dev` does.
    #[arg(long, hide = true)]
    simulate: bool,
    /// The shards of a new cluster unless the configuration says otherwise, which are few for `dev`.
    #[arg(long, hide = true, default_value_t = 0)]
    default_shards: u16,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Debug, Args)]
pub(crate) struct CommonArgs {
    /// Configuration file (TOML).
    #[arg(long, env = "ORCHESTRA_CONFIG")]
    pub(crate) config: Option<PathBuf>,
    /// HTTP listen address.
    #[arg(long)]
    http: Option<SocketAddr>,
    /// gRPC listen address.
    #[arg(long)]
    grpc: Option<SocketAddr>,
    /// Listen address for the other nodes of the cluster.
    #[arg(long)]
    peer: Option<SocketAddr>,
    /// Allow listening beyond loopback without TLS.
    #[arg(long)]
    insecure: bool,
    /// File with replies of the simulated vendor: a JSON list of {"contains", "reply"}.
    #[arg(long)]
    pub(crate) replies: Option<PathBuf>,
}

impl CommonArgs {
    pub(crate) fn sets_an_address(&self) -> bool {
        self.http.is_some() || self.grpc.is_some() || self.peer.is_some()
    }
}

pub(crate) async fn node(args: NodeArgs) -> anyhow::Result<ExitCode> {
    let mut config = read(&args.common)?;
    config.node.file.clone_from(&args.common.config);
    if let Some(data_dir) = args.data_dir {
        config.node.data_dir = data_dir;
    }
    if !args.join.is_empty() {
        config.node.join = args.join;
    }
    config.node.peers.extend(args.peers);
    config.node.found |= args.found;
    config.node.standby |= args.standby;
    config.sla.ignores_outages = args.ignore_outages;
    if config.node.shards == 0 {
        config.node.shards = args.default_shards;
    }
    if args.simulate {
        config.simulate_by_default();
    }
    if let Some(advertise) = args.advertise {
        config.node.advertise = advertise;
    }
    if let Some(name) = args.name {
        config.node.name = name;
        config.origins.overrule("node.name", "--name");
    }
    config.node.quarantine.extend(args.quarantine);
    config.check()?;
    if args.until_stdin_closes {
        exit_with_parent();
    }
    serve(&config, async |server| tracing::info!(http = %server.http(), grpc = %server.grpc(), "ready")).await
}

/// Ends this process when standard input closes.
pub(super) fn exit_with_parent() {
    std::thread::spawn(|| {
        // Standard input is closed or broken: the parent has exited.
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        std::process::exit(1);
    });
}

/// The configuration with these flags, checked.
pub(crate) fn load(args: &CommonArgs) -> anyhow::Result<Config> {
    let config = read(args)?;
    config.check()?;
    Ok(config)
}

fn read(args: &CommonArgs) -> anyhow::Result<Config> {
    let mut config = Config::read(args.config.as_deref())?;
    if let Some(http) = args.http {
        config.node.http = http;
    }
    if let Some(grpc) = args.grpc {
        config.node.grpc = grpc;
    }
    if let Some(peer) = args.peer {
        config.node.peer = peer;
    }
    config.node.insecure |= args.insecure;
    if let Some(replies) = &args.replies {
        if !config.providers.is_empty() {
            anyhow::bail!("--replies only works with the simulated vendor, but providers are configured");
        }
        config.simulated.replies = Some(replies.clone());
    }
    Ok(config)
}

/// Runs a node until it is asked to stop, then stops it cleanly. Calls `announce` once the node is ready.
///
/// A node that leaves its cluster for a new copy of the owner, or whose storage is stuck, starts again in the same
/// process.
pub(crate) async fn serve(config: &Config, announce: impl AsyncFnOnce(&Server)) -> anyhow::Result<ExitCode> {
    // Before the start: without a handler, a signal kills the process, or is ignored if it is a container's first.
    let stop = stop_signal()?;
    if config.encryption.is_some() {
        // A core dump would put the keys on the disk.
        let none = rustix::process::Rlimit { current: Some(0), maximum: Some(0) };
        rustix::process::setrlimit(rustix::process::Resource::Core, none)
            .context("cannot turn core dumps off")?;
    }
    let redactor = Redactor::default();
    // Before the log, whose collector may need a secret.
    config.open_secrets(&redactor).map_err(anyhow::Error::msg)?;
    let (logs, log_guard) = init_logging(&config.log, &redactor)?;
    config.origins.notes().iter().for_each(|note| tracing::info!("{note}"));
    for variable in config.unread_variables() {
        tracing::warn!(%variable, "ignoring an unknown environment variable");
    }
    config
        .warnings()
        .iter()
        .chain(&config.ignored_variables())
        .for_each(|warning| tracing::warn!("{warning}"));
    // Other nodes may only be started once `systemctl start` has returned for this one, so waiting counts as ready.
    let starting = Server::start(config.clone(), redactor, logs, &stop, systemd::ready);
    let Some(server) = Box::pin(starting).await? else {
        tracing::info!("stopped before becoming ready");
        return Ok(ExitCode::SUCCESS);
    };
    let pid_file = config.node.data_dir.join("pid");
    std::fs::write(&pid_file, format!("{}\n", std::process::id()))
        .with_context(|| pid_file.display().to_string())?;
    if !server.restart().is_cancelled() {
        announce(&server).await;
        systemd::ready("serving");
    }
    let drain = if server.restart().run_until_cancelled(stop.cancelled()).await.is_some() {
        server.lame_duck(Duration::from_secs(config.node.lame_duck_seconds)).await;
        tracing::info!("stopping: waiting for running work to finish");
        Duration::from_secs(config.node.drain_seconds)
    } else {
        tracing::info!("stopping to start again");
        RESTART_DRAIN
    };
    let is_stuck = !stop.is_cancelled() && server.has_stopped_writes();
    // Not dropped before the restart, which would wait for the threads that retry a write.
    let mut stopping = Box::pin(server.stop(drain));
    let _ = tokio::time::timeout(if is_stuck { RESTART_TIMEOUT } else { Duration::MAX }, &mut stopping).await;
    // Fails if the file is already gone.
    let _ = std::fs::remove_file(pid_file);
    tracing::info!("stopped");
    drop(log_guard);
    // Checked last, because the new program would not know of the signal. The next start does the rest then.
    if stop.is_cancelled() {
        return Ok(ExitCode::SUCCESS);
    }
    Err(start_again()).context("cannot start again by itself: start the node once more")
}

/// Replaces this process by a new run with the same arguments, so that supervisors notice nothing. Returns only if that
/// fails.
fn start_again() -> std::io::Error {
    // The file may have been replaced or deleted since the start.
    let program = std::env::current_exe().ok().filter(|path| path.exists());
    let mut command = Command::new(program.unwrap_or_else(|| "/proc/self/exe".into()));
    let mut arguments = std::env::args_os();
    if let Some(name) = arguments.next() {
        command.arg0(name);
    }
    command.args(arguments).exec()
}

pub(super) fn init_logging(
    log: &server::config::Log,
    redactor: &Redactor,
) -> anyhow::Result<(Logs, FlushGuard)> {
    let filter = filter::parse(&log.level).map_err(|error| anyhow::anyhow!("log.level: {error}"))?;
    let (filter, handle) = reload::Layer::new(filter);
    let (writer, log_guard) = LogWriter::new(redactor.clone(), log)?;
    let stderr_only = log.directory.is_none() && log.file.is_none() && log.url.is_none();
    let lines = tracing_subscriber::fmt::layer()
        // A full disk loses log lines, but must not stop the node.
        .log_internal_errors(false)
        .with_ansi(std::io::stderr().is_terminal() && stderr_only)
        .with_writer(writer);
    let lines = match log.format {
        LogFormat::Text => lines.fmt_fields(EscapedFields).boxed(),
        LogFormat::Json => lines.json().flatten_event(true).boxed(),
    };
    tracing_subscriber::registry().with(filter).with(lines).init();
    let change = move |level: &str| {
        let filter = filter::parse(level)?;
        handle.reload(filter).map_err(|error| error.to_string())
    };
    Ok((Logs::new(&log.level, change), log_guard))
}

/// A token that is cancelled by the first SIGTERM or SIGINT from now on. Also tells systemd of the signal.
pub(super) fn stop_signal() -> std::io::Result<CancellationToken> {
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let stop = CancellationToken::new();
    let cancel = stop.clone();
    tokio::spawn(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        systemd::stopping();
        cancel.cancel();
    });
    Ok(stop)
}
