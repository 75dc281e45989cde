//! `orchestra`: every role and every tool of the system in one binary.
//!
//! `commands` has a module for each group of commands, and `client` calls the endpoints of `api`. All text leaves
//! through `output`, which escapes control characters and markup. `workdir` selects a project's files and excludes
//! secrets; `process` runs a worker's command and terminates its whole process tree.
//!
//! Exit codes: 0 success; 1 error; 2 invalid usage; 3 the session did not succeed; 4 a check found a problem.

mod client;
mod commands;
mod json_lines;
mod json_text;
mod limits;
mod log;
mod output;
mod overwrite;
mod process;
mod progress;
#[cfg(test)]
mod reference;
mod remote;
mod systemd;
mod utf8;
mod values;
mod workdir;

use std::process::ExitCode;

use clap::{CommandFactory as _, Parser, Subcommand};

use crate::remote::Remote;

/// Memory is often freed on a different thread than the one that allocated it, which takes a lock in the
/// system allocator. (RocksDB still uses the system allocator.)
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Run AI-agent workflows durably.
///
/// Exit codes: 0 success; 1 error; 2 invalid usage; 3 the session did not succeed; 4 a check found a problem.
#[derive(Debug, Parser)]
#[command(name = "orchestra", version, propagate_version = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a local cluster for development: one or more nodes, and a simulated vendor unless a provider is
    /// configured.
    Dev(commands::dev::DevArgs),
    /// Run a node.
    Node(commands::node::NodeArgs),
    /// Run a router, which sends each request to the region that its session belongs to.
    Router(commands::regions::RouterArgs),
    /// Run the nodes and the router that a world file assigns to this machine. Restarts those that exit.
    Up(commands::up::UpArgs),
    /// Start a session.
    Start(Box<commands::start::StartArgs>),
    /// Run a workflow file and wait for its output: short for `start --file FILE --input INPUT --wait`.
    Run {
        /// Workflow file.
        file: String,
        /// Input: JSON, @PATH for a file that has it, or `-` for standard input. Any other text is a string.
        input: Option<String>,
        /// Run it with the changes of this profile.
        #[arg(long)]
        profile: Option<String>,
        #[command(flatten)]
        remote: Remote,
    },
    /// Show a session: short for `sessions get`.
    Status {
        /// Session id.
        id: String,
        #[command(flatten)]
        remote: Remote,
    },
    /// Cancel sessions: short for `sessions cancel`.
    Stop(commands::selection::Selection),
    /// List the latest sessions or the workflows: short for `sessions list` and `workflows list`.
    List {
        /// What to list.
        #[arg(value_parser = ["sessions", "workflows"], default_value = "sessions")]
        what: String,
        #[command(flatten)]
        remote: Remote,
    },
    /// Write a first workflow, its test, a worker and the JSON Schema for editors.
    Init(commands::init::InitArgs),
    /// Run the tests of workflows, with scripted answers and skipped time. Does not need a node. Exit code 3 if one
    /// fails.
    Test(commands::test::TestArgs),
    /// Try a changed workflow or handler on past sessions, and compare answers, scores, cost and time. Only models are
    /// called: tools, signals and decisions are those that were recorded. Exit code 3 if a trial does not complete.
    Eval(Box<commands::eval::EvalArgs>),
    /// Validate workflow files. Does not need a node.
    Validate {
        /// Workflow files.
        #[arg(required = true)]
        files: Vec<std::path::PathBuf>,
    },
    /// Inspect and control sessions.
    #[command(subcommand)]
    Sessions(commands::sessions::Command),
    /// List the approvals that wait for a person, oldest first.
    Inbox(commands::inbox::InboxArgs),
    /// Apply and show workflows.
    #[command(subcommand)]
    Workflows(commands::workflows::Command),
    /// Read and verify the audit log, and verify the event logs of sessions.
    #[command(subcommand)]
    Audit(commands::audit::Command),
    /// Write sessions with all their events to standard output, as JSON Lines, CSV or Markdown.
    Export(commands::export::ExportArgs),
    /// Create sessions from the output of `export`. They get new ids and continue from the exported state. Or
    /// from the work that is queued in another system.
    Import(commands::import::ImportArgs),
    /// Show external workers, and limit their queues.
    #[command(subcommand, visible_alias = "agents")]
    Workers(commands::workers::Command),
    RunWorker(commands::workers::RunWorkerArgs),
    /// Inspect and manage the cluster.
    #[command(subcommand)]
    Cluster(commands::cluster::Command),
    Autoscale(commands::autoscale::AutoscaleArgs),
    /// Show and change which of two clusters owns the sessions.
    #[command(subcommand)]
    Standby(commands::standby::Command),
    /// Set up, show and upgrade regions, and move the sessions of one to its standby.
    #[command(subcommand)]
    Regions(commands::regions::Command),
    /// Show service level objectives and alerts.
    #[command(subcommand)]
    Sla(commands::sla::Command),
    /// Show what tenants spend on models in a month, and limit it.
    #[command(subcommand)]
    Budgets(commands::tenant_budgets::Command),
    /// Show and set the quotas of tenants, and suspend or delete them.
    #[command(subcommand)]
    Tenants(commands::tenants::Command),
    /// Create, list and revoke tokens.
    #[command(subcommand, visible_alias = "tokens")]
    Token(commands::token::Command),
    /// Show and clear the cache of model answers.
    #[command(subcommand)]
    Cache(commands::cache::Command),
    /// Read and write agent memory: records that outlive the sessions that write them.
    #[command(subcommand)]
    Memory(commands::memory::Command),
    /// Read and delete named conversations.
    #[command(subcommand)]
    Conversations(commands::conversations::Command),
    /// Start sessions at certain times.
    #[command(subcommand)]
    Schedules(commands::schedules::Command),
    /// Run a command that no other holder of the lock runs at the same time.
    Lock(commands::lock::LockArgs),
    /// Create, check and print configurations.
    #[command(subcommand)]
    Config(commands::config::Command),
    /// Show or change the log level of a node. A change lasts until the node stops.
    Log {
        /// Level, or levels per module, such as `info,engine=debug`; if omitted, shows the current one.
        level: Option<String>,
        #[command(flatten)]
        remote: Remote,
    },
    /// Create, verify and restore backups of a cluster.
    #[command(subcommand)]
    Backup(commands::backup::Command),
    /// Make master keys, and show and rotate the keys that encrypt the data of nodes.
    #[command(subcommand)]
    Keys(commands::keys::Command),
    /// List and fetch the sessions in an archive.
    #[command(subcommand)]
    Archive(commands::archive::Command),
    /// Generate the files of a deployment, for Compose, Kubernetes or systemd.
    #[command(subcommand)]
    Deploy(commands::deploy::Command),
    /// Create certificates for development.
    #[command(subcommand)]
    Certs(commands::certs::Command),
    /// Check the configuration, every node and the services that they use, and say what to do. Exit code 4 if a
    /// check fails; warnings do not count.
    Doctor(commands::doctor::DoctorArgs),
    /// Print a shell completion script.
    Completions {
        /// The shell.
        shell: clap_complete::Shell,
    },
}

fn main() -> ExitCode {
    if let Some(ended) = evaluator::run_if_child() {
        return ended.map_or_else(|error| fail(&error.into()), |()| ExitCode::SUCCESS);
    }
    let cli = Cli::parse();
    if matches!(cli.command, Command::Dev(_) | Command::Node(_) | Command::Up(_) | Command::Backup(_)) {
        // Files of nodes and backups are readable by their owner only.
        rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
    }
    let is_server =
        matches!(cli.command, Command::Dev(_) | Command::Node(_) | Command::Up(_) | Command::Router(_));
    if is_server || matches!(cli.command, Command::Backup(_)) {
        // These open many connections or table files: raise the open file limit to the hard limit.
        let files = rustix::process::getrlimit(rustix::process::Resource::Nofile);
        let raised = rustix::process::Rlimit { current: files.maximum, ..files };
        if let Err(error) = rustix::process::setrlimit(rustix::process::Resource::Nofile, raised) {
            output::warn(&format!("cannot raise the open file limit from {:?}: {error}", files.current));
        }
    }
    if is_server {
        // A core dump would put tokens and keys on the disk. The hard limit stays, so that `prlimit` can allow one.
        let core = rustix::process::getrlimit(rustix::process::Resource::Core);
        let none = rustix::process::Rlimit { current: Some(0), ..core };
        if let Err(error) = rustix::process::setrlimit(rustix::process::Resource::Core, none) {
            output::warn(&format!("cannot turn core dumps off: {error}"));
        }
    }
    let runtime = match cli.command {
        // A node parses again what an evaluator has survived.
        Command::Dev(_) | Command::Node(_) => {
            server::runtime().thread_stack_size(2 * evaluator::STACK_BYTES).build()
        }
        _ => tokio::runtime::Runtime::new(),
    };
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => return fail(&anyhow::Error::new(error).context("cannot start the async runtime")),
    };
    match runtime.block_on(run(cli.command)) {
        Ok(code) => code,
        Err(error) => fail(&error),
    }
}

fn fail(error: &anyhow::Error) -> ExitCode {
    output::error(&format!("{error:#}"));
    ExitCode::FAILURE
}

async fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Dev(args) => commands::dev::dev(args).await,
        Command::Node(args) => commands::node::node(args).await,
        Command::Router(args) => commands::regions::router(args).await,
        Command::Up(args) => commands::up::up(args).await,
        Command::Start(args) => commands::start::start(*args).await,
        Command::Run { file, input, profile, remote } => {
            commands::short::run(&file, input, profile, remote).await
        }
        Command::Status { id, remote } => commands::short::status(id, remote).await,
        Command::Stop(selection) => commands::short::stop(selection).await,
        Command::List { what, remote } => commands::short::list(&what, remote).await,
        Command::Init(args) => commands::init::init(&args),
        Command::Test(args) => commands::test::test(&args),
        Command::Eval(args) => Box::pin(commands::eval::eval(*args)).await,
        Command::Validate { files } => commands::workflows::validate(&files),
        Command::Sessions(command) => commands::sessions::run(command).await,
        Command::Inbox(args) => commands::inbox::inbox(args).await,
        Command::Workflows(command) => commands::workflows::run(command).await,
        Command::Audit(command) => commands::audit::run(command).await,
        Command::Export(args) => commands::export::export(args).await,
        Command::Import(args) => commands::import::import(args).await,
        Command::Workers(command) => commands::workers::run(command).await,
        Command::RunWorker(args) => commands::workers::run_worker(args).await,
        Command::Cluster(command) => commands::cluster::run(command).await,
        Command::Autoscale(args) => commands::autoscale::autoscale(args).await,
        Command::Standby(command) => commands::standby::run(command).await,
        Command::Regions(command) => commands::regions::run(command).await,
        Command::Sla(command) => commands::sla::run(command).await,
        Command::Budgets(command) => commands::tenant_budgets::run(command).await,
        Command::Tenants(command) => commands::tenants::run(command).await,
        Command::Token(command) => commands::token::run(command).await,
        Command::Cache(command) => commands::cache::run(command).await,
        Command::Memory(command) => commands::memory::run(command).await,
        Command::Conversations(command) => commands::conversations::run(command).await,
        Command::Schedules(command) => commands::schedules::run(command).await,
        Command::Lock(args) => commands::lock::lock(args).await,
        Command::Archive(command) => commands::archive::run(command).await,
        Command::Backup(command) => commands::backup::run(command).await,
        Command::Keys(command) => commands::keys::run(command).await,
        Command::Deploy(command) => commands::deploy::run(command),
        Command::Certs(command) => commands::certs::run(command),
        Command::Config(command) => commands::config::run(command).await,
        Command::Log { level, remote } => commands::config::log(level.as_deref(), &remote).await,
        Command::Doctor(args) => commands::doctor::doctor(args).await,
        Command::Completions { shell } => {
            // Through a buffer, because the generator panics if a write fails.
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "orchestra", &mut script);
            output::line(String::from_utf8(script)?.trim_end());
            Ok(ExitCode::SUCCESS)
        }
    }
}
