//! `backup`.

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
};

use ::backup::{Manifest, Source, Store, Throttle};
use anyhow::Context as _;
use bytes::Bytes;
use clap::{Args, Subcommand};
use futures_util::{Stream, StreamExt as _};
use serde_json::{Value, json};

use super::affected::{Affected, WebhookArgs};
use crate::{
    Remote,
    client::{Client, checked},
    output::{Format, json, line, table, text},
    progress,
};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Back up a running cluster, including everything acknowledged so far, without blocking writes.
    ///
    /// Backups are incremental: table files that the store already has are not copied again.
    Create {
        /// A directory, or s3://bucket/prefix with credentials in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
        #[arg(long)]
        to: String,
        /// Keep this many of this cluster's newest backups and delete its older ones.
        #[arg(long)]
        keep: Option<usize>,
        /// Maximum rate in MiB per second, to leave disk and network capacity for clients.
        #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u64).range(1..=100_000))]
        mib_per_second: u64,
        #[command(flatten)]
        remote: Remote,
    },
    /// List the backups in a store.
    List {
        /// A directory, or s3://bucket/prefix.
        #[arg(long)]
        from: String,
        /// Output format.
        #[arg(long, value_enum, default_value_t = Format::Table)]
        output: Format,
    },
    /// Restore a backup to a temporary directory, read every row, and compare positions and digests. Exit code
    /// 4 if there is a problem.
    Verify {
        #[command(flatten)]
        which: Which,
        /// Output format.
        #[arg(long, value_enum, default_value_t = Format::Table)]
        output: Format,
    },
    /// Print the configuration of the node that was backed up, without secrets.
    Config {
        #[command(flatten)]
        which: Which,
    },
    /// Restore a backup into a new data directory, for the first node of a new cluster.
    ///
    /// Start it with `orchestra node --data-dir DIR`. Further nodes can join it, so the new cluster may have any
    /// size. Lists the sessions that were unfinished when the backup was taken.
    Restore {
        #[command(flatten)]
        which: Which,
        /// Data directory; must be new or empty.
        #[arg(long)]
        data_dir: PathBuf,
        /// Name of the node.
        #[arg(long, default_value = "node-0")]
        name: String,
        #[command(flatten)]
        webhook: WebhookArgs,
        /// Output format.
        #[arg(long, value_enum, default_value_t = Format::Table)]
        output: Format,
    },
    /// List the sessions that a restore or a recovery has affected, or send them to a webhook again.
    Affected {
        /// Data directory that `backup restore` or `cluster recover` created. Its node may be running.
        #[arg(long)]
        data_dir: PathBuf,
        #[command(flatten)]
        webhook: WebhookArgs,
        /// Output format.
        #[arg(long, value_enum, default_value_t = Format::Table)]
        output: Format,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Which {
    /// A directory, or s3://bucket/prefix.
    #[arg(long)]
    from: String,
    /// Id of the backup; by default the newest.
    #[arg(long)]
    id: Option<String>,
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Create { to, keep, mib_per_second, remote } => {
            create(&to, keep, &Throttle::new(mib_per_second << 20), &remote).await
        }
        Command::List { from, output } => list(&from, output).await,
        Command::Verify { which, output } => verify(&which, output).await,
        Command::Config { which } => {
            let manifest = Store::open(&which.from)?.choose(which.id.as_deref()).await?;
            line(server::Config::from_backup(&manifest.config).context("cannot print the configuration")?);
            Ok(ExitCode::SUCCESS)
        }
        Command::Restore { which, data_dir, name, webhook, output } => {
            restore(&which, (&data_dir, &name), &webhook, output).await
        }
        Command::Affected { data_dir, webhook, output } => {
            let (notifier, affected) = (webhook.notifier()?, Affected::load(&data_dir)?);
            match output {
                Format::Json => json(&affected),
                Format::Table | Format::Markdown => affected.print(true),
            }
            affected.notify(notifier.as_ref()).await?;
            Ok(ExitCode::SUCCESS)
        }
    }
}

async fn restore(
    which: &Which,
    (data_dir, name): (&Path, &str),
    webhook: &WebhookArgs,
    output: Format,
) -> anyhow::Result<ExitCode> {
    let (notifier, store) = (webhook.notifier()?, Store::open(&which.from)?);
    let manifest = store.choose(which.id.as_deref()).await?;
    let restoring = ::backup::restore(&store, &manifest, data_dir, name);
    let bar = progress::bytes("restoring", Some(manifest.bytes()));
    let identity = progress::show(bar, || store.transferred_bytes(), restoring).await?;
    let affected = Affected::after_restore(data_dir, &manifest, (identity.cluster, identity.shards))?;
    if output == Format::Json {
        json(&json!({"id": manifest.id, "created_at": manifest.created_at, "old_cluster": manifest.cluster,
            "cluster": format!("{:032x}", identity.cluster), "node": identity.node.0,
            "affected_sessions": affected.sessions}));
    } else {
        let (directory, id) = (data_dir.display(), &manifest.id);
        line(format!(
            "{directory}: restored backup {id} as node {} of new cluster {:032x}\n",
            identity.node, identity.cluster
        ));
        affected.print(false);
        line(format!("\nNext:\n  orchestra node --data-dir {directory} --name {name}"));
    }
    affected.notify(notifier.as_ref()).await?;
    Ok(ExitCode::SUCCESS)
}

/// A checkpoint on a node, as the source of a backup.
struct NodeCheckpoint<'a> {
    client: &'a Client,
    id: &'a str,
}

impl Source for NodeCheckpoint<'_> {
    async fn open(
        &self,
        name: &str,
    ) -> Result<impl Stream<Item = Result<Bytes, String>> + Send + Unpin, String> {
        let call = self.client.call(&api::backups::GET_FILE).path(self.id).path(name);
        let request = call.request().map_err(|error| error.to_string())?;
        let response = request.send().await.map_err(|error| error.to_string())?;
        let response = checked(response).await.map_err(|error| format!("{error:#}"))?;
        Ok(response.bytes_stream().map(|part| part.map_err(|error| error.to_string())))
    }
}

async fn create(to: &str, keep: Option<usize>, pace: &Throttle, remote: &Remote) -> anyhow::Result<ExitCode> {
    let store = Store::open(to)?;
    let client = remote.client()?;
    let begun = client.call(&api::backups::CREATE).bytes("application/json", "{}").send().await?;
    let manifest: Manifest =
        serde_json::from_value(begun.json).context("cannot read the node's checkpoint")?;
    let id = manifest.id.clone();
    let node = NodeCheckpoint { client: &client, id: &id };
    let copying = ::backup::create(&store, &node, manifest, pace);
    let created =
        progress::show(progress::bytes("copying", None), || store.transferred_bytes(), copying).await;
    // Whether the copy succeeded or not, the node can release its files.
    let ended = client.call(&api::backups::DELETE).path(&id).request()?.send().await;
    let (manifest, written) = created?;
    ended.context("cannot release the node's checkpoint")?;
    let deleted = match keep {
        Some(keep) => ::backup::keep_newest(&store, &manifest.cluster, keep).await?,
        None => Vec::new(),
    };
    match remote.output {
        Format::Json => {
            json(&json!({"id": manifest.id, "created_at": manifest.created_at, "bytes": manifest.bytes(),
            "new_files": written.new_files, "new_bytes": written.new_bytes, "shared_files": written.shared_files,
            "deleted": deleted}))
        }
        Format::Table | Format::Markdown => {
            line(format!(
                "backup {}: {} bytes; copied {} files ({} bytes), reused {}",
                manifest.id,
                manifest.bytes(),
                written.new_files,
                written.new_bytes,
                written.shared_files
            ));
            for id in deleted {
                line(format!("deleted backup {id}"));
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn list(from: &str, output: Format) -> anyhow::Result<ExitCode> {
    let manifests = Store::open(from)?.manifests().await?;
    let shown = |of: &Manifest| {
        json!({"id": of.id, "created_at": of.created_at, "cluster": of.cluster, "bytes": of.bytes(),
            "version": of.version})
    };
    let all: Vec<Value> = manifests.iter().map(shown).collect();
    match output {
        Format::Json => json(&json!({"backups": all})),
        Format::Table | Format::Markdown => {
            let rows = manifests.iter().map(|manifest| {
                [
                    text(&manifest.id),
                    text(&manifest.created_at),
                    text(&manifest.bytes()),
                    text(&manifest.cluster),
                ]
            });
            table(&["backup", "created", "bytes", "cluster"], rows);
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn verify(which: &Which, output: Format) -> anyhow::Result<ExitCode> {
    let store = Store::open(&which.from)?;
    let manifest = store.choose(which.id.as_deref()).await?;
    let scratch = tempfile::tempdir().context("cannot create a temporary directory")?;
    let verifying = ::backup::verify(&store, &manifest, scratch.path());
    let bar = progress::bytes("reading", Some(manifest.bytes()));
    let verified = progress::show(bar, || store.transferred_bytes(), verifying).await?;
    let good = verified.problems.is_empty();
    match output {
        Format::Json => json(&json!({"id": manifest.id, "good": good, "rows": verified.rows,
            "problems": verified.problems})),
        Format::Table | Format::Markdown => {
            let verdict = if good { "intact" } else { "DAMAGED" };
            line(format!("backup {}: {verdict}, {} rows read", manifest.id, verified.rows));
            for problem in verified.problems {
                line(format!("  {problem}"));
            }
        }
    }
    Ok(if good { ExitCode::SUCCESS } else { ExitCode::from(4) })
}
