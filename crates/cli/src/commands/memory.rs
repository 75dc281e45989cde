//! `memory`.

use std::{path::PathBuf, process::ExitCode};

use anyhow::Context as _;
use api::memory::{
    self, Change, ChangesQuery, CopyBody, DeleteQuery, KeyQuery, NamespacesQuery, NewRecord, Period,
    RECORDS_MAX, Record, RecordMatch, RecordsQuery, SearchBody, Settings, UsageQuery, VerifiedMemory,
    WriteBody,
};
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::{
    arguments::duration,
    memory_documents::{self, DocumentsArgs},
    memory_import::import,
    pages::{PAGE_SIZE, raw_entries},
};
use crate::{
    Remote,
    client::Client,
    output::{Format, content, json, line, table, text, warn},
};

/// Longest time that one request waits for changes, in milliseconds.
const WATCH_MS: u64 = 20_000;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List the namespaces.
    List {
        #[command(flatten)]
        remote: Remote,
    },
    /// Set how long records are kept that are written from now on, and how they are searched. Changes only the
    /// settings that you name; the duration 0s removes one. Creates the namespace if necessary.
    Configure(ConfigureArgs),
    /// Write a record, and print its key.
    Put(PutArgs),
    /// Print the content of a record.
    Get {
        /// Namespace.
        namespace: String,
        /// Key of the record.
        key: String,
        #[command(flatten)]
        remote: Remote,
    },
    /// Find the records that match a text best.
    Search(SearchArgs),
    /// Print records as they are written or deleted, until interrupted.
    Watch {
        /// Namespace.
        namespace: String,
        #[command(flatten)]
        remote: Remote,
    },
    /// Show how many records were written, deleted and expired, in the last 90 days.
    Usage {
        /// Namespace.
        namespace: String,
        /// Show every hour instead of every day (in UTC). Those without changes are left out.
        #[arg(long)]
        hours: bool,
        #[command(flatten)]
        remote: Remote,
    },
    /// Copy a namespace as it is now into a new one. The records keep their ages.
    Copy {
        /// Namespace.
        namespace: String,
        /// The new namespace.
        to: String,
        #[command(flatten)]
        remote: Remote,
    },
    /// Compare the vectors of a large namespace in Redis with its records. Exits with 3 if any is missing or differs,
    /// and with 1 if they cannot be compared.
    Verify {
        /// Namespace.
        namespace: String,
        #[command(flatten)]
        remote: Remote,
    },
    /// Have the vectors of a namespace in Redis written again, by the next searches. They find the same meanwhile.
    Reindex {
        /// Namespace.
        namespace: String,
        #[command(flatten)]
        remote: Remote,
    },
    /// Delete a record, or a namespace with all its records.
    Delete {
        /// Namespace.
        namespace: String,
        /// Key of the record.
        #[arg(required_unless_present = "all")]
        key: Option<String>,
        /// Delete the namespace.
        #[arg(long, conflicts_with = "key")]
        all: bool,
        #[command(flatten)]
        remote: Remote,
    },
    /// Write the records of a namespace to standard output, as one JSON object per line.
    Export {
        /// Namespace.
        namespace: String,
        #[command(flatten)]
        remote: Remote,
    },
    /// Write the records from the output of `memory export`. They keep their keys, and their expiry within the
    /// namespace's retention. A record needs only `content`. Nothing is written if a line is wrong. For text
    /// and Markdown, use `import-documents`.
    Import {
        /// Namespace.
        namespace: String,
        /// File; `-` for standard input.
        file: PathBuf,
        #[command(flatten)]
        remote: Remote,
    },
    /// Split text and Markdown files into records. These replace the earlier ones of the same document, and an empty
    /// file removes them. Nothing is written if a file is wrong.
    ImportDocuments(DocumentsArgs),
}

#[derive(Debug, Args)]
pub(crate) struct ConfigureArgs {
    /// Namespace.
    namespace: String,
    /// Settings for a kind of memory: sensory, working, episodic, semantic, procedural or meta. Other options replace
    /// single ones.
    #[arg(long)]
    preset: Option<String>,
    /// Basic life of short-term records, such as 2h; by default no limit.
    #[arg(long, value_parser = duration)]
    short_term: Option<u64>,
    /// Basic life of long-term records, such as 7d; by default no limit.
    #[arg(long, value_parser = duration)]
    long_term: Option<u64>,
    /// Maximum life of all records, such as 30d; by default no limit.
    #[arg(long, value_parser = duration)]
    retention: Option<u64>,
    /// Prefer newer records: time in which a record loses half of that advantage, such as 1d. By default, age does not
    /// matter.
    #[arg(long, value_parser = duration)]
    half_life: Option<u64>,
    /// Maximum number of records that a search finds, up to 100; 10 by default.
    #[arg(long)]
    limit: Option<u32>,
    /// Minimum score of the records that a search finds, from 0 to 1.
    #[arg(long)]
    min_score: Option<f64>,
    #[command(flatten)]
    remote: Remote,
}

#[derive(Debug, Args)]
pub(crate) struct SearchArgs {
    /// Namespace.
    namespace: String,
    /// Text; if omitted, the newest records are shown.
    #[arg(default_value = "")]
    text: String,
    /// Search only records whose keys begin with this.
    #[arg(long, default_value = "")]
    prefix: String,
    /// Search only records with these values in their metadata: a JSON object.
    #[arg(long, value_parser = parse_json, default_value = "{}", hide_default_value = true)]
    metadata: Value,
    /// What the search is about, which decides between similar records.
    #[arg(long, default_value = "")]
    context: String,
    /// Maximum number of records, up to 100; by default as many as the namespace is set to, or 10.
    #[arg(long)]
    limit: Option<u32>,
    #[command(flatten)]
    remote: Remote,
}

#[derive(Debug, Args)]
pub(crate) struct PutArgs {
    /// Namespace.
    namespace: String,
    /// Content: the text that searches find.
    content: String,
    /// Key; a record with the same key is replaced. By default the record gets a new one.
    #[arg(long)]
    key: Option<String>,
    /// Metadata, as JSON.
    #[arg(long, value_parser = parse_json)]
    metadata: Option<Value>,
    /// Importance from 0 to 1, which prolongs the record's life by up to twice.
    #[arg(long, default_value_t = 0.0)]
    importance: f64,
    /// Maximum life of the record, such as 4h.
    #[arg(long, value_parser = duration, default_value = "0s", hide_default_value = true)]
    ttl: u64,
    #[command(flatten)]
    remote: Remote,
}

fn parse_json(text: &str) -> Result<Value, serde_json::Error> {
    serde_json::from_str(text)
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::List { remote } => list(&remote).await?,
        Command::Configure(configure) => set_policy(configure).await?,
        Command::Put(PutArgs { namespace, content, key, metadata, importance, ttl, remote }) => {
            let record =
                NewRecord { key, content, metadata, importance, ttl_ms: ttl, ..NewRecord::default() };
            let body = WriteBody { records: vec![record] };
            let written = remote.client()?.call(&memory::WRITE).path(namespace).body(&body).send().await?;
            line(text(&written.body.keys.first()));
        }
        Command::Get { namespace, key, remote } => {
            let (client, query) = (remote.client()?, KeyQuery { key });
            let record = client.call(&memory::GET_RECORD).path(namespace).query(&query).send().await?;
            match remote.output {
                Format::Json => json(&record.json),
                Format::Table | Format::Markdown => content(&record.body.content),
            }
        }
        Command::Search(args) => search(args).await?,
        Command::Delete { namespace, key: Some(key), remote, .. } => {
            let query = DeleteQuery { key, if_version: None };
            remote.client()?.call(&memory::DELETE_RECORD).path(namespace).query(&query).send().await?;
            line(format!("deleted {}", query.key));
        }
        Command::Delete { namespace, key: None, remote, .. } => {
            remote.client()?.call(&memory::DELETE).path(&namespace).send().await?;
            line(format!("deleted {namespace}"));
        }
        Command::Watch { namespace, remote } => watch(&remote, &namespace).await?,
        Command::Usage { namespace, hours, remote } => {
            usage(&remote, &namespace, if hours { Period::Hour } else { Period::Day }).await?;
        }
        Command::Copy { namespace, to, remote } => {
            let copied =
                remote.client()?.call(&memory::COPY).path(namespace).body(&CopyBody { to }).send().await?;
            match remote.output {
                Format::Json => json(&copied.json),
                Format::Table | Format::Markdown => line(format!("{} records copied", copied.body.records)),
            }
        }
        Command::Verify { namespace, remote } => return verify(&remote, &namespace).await,
        Command::Reindex { namespace, remote } => {
            remote.client()?.call(&memory::REINDEX).path(&namespace).send().await?;
            line(format!("{namespace}: the next searches write its vectors again"));
        }
        Command::Export { namespace, remote } => export(&remote.client()?, &namespace).await?,
        Command::Import { namespace, file, remote } => import(&remote.client()?, &namespace, &file).await?,
        Command::ImportDocuments(args) => memory_documents::import(args).await?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn list(remote: &Remote) -> anyhow::Result<()> {
    let client = remote.client()?;
    let (mut namespaces, mut raw, mut cursor) = (Vec::new(), Vec::new(), None);
    loop {
        let page =
            client.call(&memory::LIST).query(&NamespacesQuery { limit: PAGE_SIZE, cursor }).send().await?;
        super::merged::warn_of_missing(&page.body.missing_regions, "namespaces");
        namespaces.extend(page.body.namespaces);
        raw.extend(raw_entries(page.json, "namespaces"));
        cursor = page.body.next_cursor;
        if cursor.is_none() {
            break;
        }
    }
    match remote.output {
        Format::Json => json(&json!({"namespaces": raw})),
        Format::Table | Format::Markdown => table(
            &[
                "namespace",
                "records",
                "bytes",
                "short term (ms)",
                "long term (ms)",
                "retention (ms)",
                "created",
            ],
            namespaces.iter().map(|namespace| {
                [
                    super::merged::in_region(&namespace.name, namespace.region.as_deref()),
                    text(&namespace.records),
                    text(&namespace.bytes),
                    text(&namespace.short_term_ms),
                    text(&namespace.long_term_ms),
                    text(&namespace.retention_ms),
                    text(&namespace.created_at),
                ]
            }),
        ),
    }
    Ok(())
}

async fn set_policy(configure: ConfigureArgs) -> anyhow::Result<()> {
    // The preset stays a string, because the node knows best which ones it has.
    let settings: Settings<String> = Settings {
        preset: configure.preset,
        short_term_ms: configure.short_term,
        long_term_ms: configure.long_term,
        retention_ms: configure.retention,
        half_life_ms: configure.half_life,
        limit: configure.limit.map(|limit| limit as usize),
        min_score: configure.min_score,
    };
    let (client, namespace) = (configure.remote.client()?, configure.namespace);
    let call = client.call(&memory::CONFIGURE).path(&namespace);
    let configured = call.bytes("application/json", serde_json::to_vec(&settings)?).send().await?;
    match configure.remote.output {
        Format::Json => json(&configured.json),
        Format::Table | Format::Markdown => line(format!("{namespace}: new records are kept accordingly")),
    }
    Ok(())
}

async fn search(args: SearchArgs) -> anyhow::Result<()> {
    let body = SearchBody {
        text: args.text,
        prefix: args.prefix,
        context: args.context,
        metadata: serde_json::from_value(args.metadata).context("--metadata")?,
        limit: args.limit.map(|limit| limit as usize),
        min_score: None,
        half_life_ms: None,
    };
    let found = args.remote.client()?.call(&memory::SEARCH).path(args.namespace).body(&body).send().await?;
    if args.remote.output == Format::Json {
        json(&found.json);
        return Ok(());
    }
    if let Some(reason) = &found.body.degraded {
        warn(&format!("not every record was searched by meaning: {reason}"));
    }
    let rows = found.body.records.iter().map(|RecordMatch { record, score }| {
        [
            text(&format!("{score:.2}")),
            text(&record.key),
            text(&record.written_at),
            text(&record.expires_at),
            text(&one_line(record)),
        ]
    });
    table(&["score", "key", "written", "expires", "content"], rows);
    Ok(())
}

async fn usage(remote: &Remote, namespace: &str, by: Period) -> anyhow::Result<()> {
    let usage =
        remote.client()?.call(&memory::USAGE).path(namespace).query(&UsageQuery { by }).send().await?;
    match remote.output {
        Format::Json => json(&usage.json),
        Format::Table | Format::Markdown => table(
            &["from", "written", "deleted", "expired", "records", "bytes"],
            usage.body.usage.iter().map(|period| {
                [
                    text(&period.from),
                    text(&period.written),
                    text(&period.deleted),
                    text(&period.expired),
                    text(&period.records),
                    text(&period.bytes),
                ]
            }),
        ),
    }
    Ok(())
}

/// Compares the vectors in Redis with the records.
async fn verify(remote: &Remote, namespace: &str) -> anyhow::Result<ExitCode> {
    let verified = remote.client()?.call(&memory::VERIFY).path(namespace).send().await?;
    let VerifiedMemory { records, in_redis, wrong, wrong_keys, compared, skipped } = verified.body;
    match (remote.output, skipped) {
        (Format::Json, _) => json(&verified.json),
        (_, Some(reason)) => {
            line(format!("nothing to verify, as no vectors are kept in Redis: {}", text(&reason)));
        }
        (_, None) => {
            line(format!("{records} records, {in_redis} vectors in Redis, {wrong} missing or different"));
            if let left @ 1.. = records.saturating_sub(compared) {
                warn(&format!("{left} records were not compared, as their vectors are not in Redis yet"));
            }
            wrong_keys.iter().for_each(|key| line(text(key)));
        }
    }
    Ok(if wrong == 0 { ExitCode::SUCCESS } else { ExitCode::from(3) })
}

/// Prints changes, one per line.
async fn watch(remote: &Remote, namespace: &str) -> anyhow::Result<()> {
    let client = remote.client()?;
    let mut query = ChangesQuery { after: None, wait_ms: WATCH_MS };
    loop {
        let found = client.call(&memory::CHANGES).path(namespace).query(&query).send_with_retries().await?;
        if remote.output == Format::Json {
            raw_entries(found.json, "changes").into_iter().for_each(line);
        } else {
            for Change { key, record } in &found.body.changes {
                match record {
                    None => line(format!("{}: deleted", text(key))),
                    Some(record) => line(format!("{}: {}", text(key), text(&one_line(record)))),
                }
            }
        }
        query.after = Some(found.body.next);
    }
}

/// The content of a record in one line.
fn one_line(record: &Record) -> String {
    record.content.split_whitespace().collect::<Vec<_>>().join(" ")
}

async fn export(client: &Client, namespace: &str) -> anyhow::Result<()> {
    let mut query = RecordsQuery { prefix: String::new(), limit: RECORDS_MAX, cursor: None };
    loop {
        let page = client.call(&memory::LIST_RECORDS).path(namespace).query(&query).send().await?;
        raw_entries(page.json, "records").into_iter().for_each(line);
        let Some(next) = page.body.next_cursor else { return Ok(()) };
        query.cursor = Some(next);
    }
}
