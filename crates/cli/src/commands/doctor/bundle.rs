//! `doctor bundle`: one file for whoever helps with a cluster.

use std::{fs::File, io::Write as _, os::unix::fs::OpenOptionsExt as _, path::PathBuf};

use anyhow::Context as _;
use api::doctor::{FindingStatus, redact_texts};
use serde_json::{Value, json};
use server::Redactor;

use super::{
    Options,
    checks::{self, CONFIGURATION, REQUEST_TIMEOUT},
    summary,
};
use crate::{
    Remote,
    client::{Client, Reply},
    output::{Format, json as print_json, line, now},
};

pub(super) async fn write(
    client: &Client,
    remote: &Remote,
    options: &Options,
    path: Option<PathBuf>,
) -> anyhow::Result<()> {
    let mut report = checks::run(client, options).await;
    for check in &mut report.checks {
        // The error may quote any line of the file.
        if check.check == CONFIGURATION && check.status == FindingStatus::Failed {
            check.detail = "invalid; `orchestra config check` says why".to_owned();
        }
    }
    let cluster = client.call(&api::cluster::GET).timeout(REQUEST_TIMEOUT);
    let replicas = client.call(&api::cluster::REPLICAS).timeout(REQUEST_TIMEOUT);
    let alerts = client.call(&api::sla::ALERTS).timeout(REQUEST_TIMEOUT);
    let levels = client.call(&api::sla::REPORT).timeout(REQUEST_TIMEOUT);
    let caches = client.call(&api::cache::GET).timeout(REQUEST_TIMEOUT);
    let (cluster, replicas, alerts, levels, caches) =
        tokio::join!(cluster.send(), replicas.send(), alerts.send(), levels.send(), caches.send());
    let created_at = now();
    let mut bundle = json!({
        "created_at": created_at.to_string(),
        "version": env!("CARGO_PKG_VERSION"),
        "status": report.status,
        "checks": report.checks,
        "nodes": report.nodes,
        "cluster": section(cluster),
        "replicas": section(replicas),
        "alerts": section(alerts),
        "service_levels": section(levels),
        "caches": section(caches),
    });
    let redactor = own_secrets(remote);
    redact_texts(&mut bundle, &|text: &str| redactor.redact(text));

    let path = path.unwrap_or_else(|| format!("orchestra-doctor-{}.json", created_at.0 / 1_000_000).into());
    let created = File::options().write(true).create_new(true).mode(0o600).open(&path);
    let mut file = created.with_context(|| format!("cannot create {}", path.display()))?;
    file.write_all(format!("{bundle:#}\n").as_bytes())
        .with_context(|| format!("cannot write {}", path.display()))?;
    match remote.output {
        Format::Json => print_json(&json!({"file": path.display().to_string(), "status": report.status})),
        Format::Table | Format::Markdown => {
            line(format!("wrote {}: {}", path.display(), summary(&report.checks)))
        }
    }
    Ok(())
}

/// A response as it came, or why there is none: a bundle is most needed when requests fail.
fn section<T>(response: anyhow::Result<Reply<T>>) -> Value {
    response.map_or_else(|error| json!({"error": format!("{error:#}")}), |reply| reply.json)
}

/// The secrets of this command, which an error may quote. Nodes have removed their own.
fn own_secrets(remote: &Remote) -> Redactor {
    let redactor = Redactor::default();
    redactor.learn(remote.token.as_deref().unwrap_or_default());
    for url in remote.url.split(',').filter_map(|url| reqwest::Url::parse(url.trim()).ok()) {
        if let Some(password) = url.password() {
            redactor.learn(&format!("://{}:{password}@", url.username()));
        }
    }
    redactor
}
