//! Makes a user's configuration independent of the machine on which it was written.

use anyhow::{Context as _, bail};
use server::{Config, config::Token};
use toml::{Table, Value};

use super::directory::Files;

/// Where every target has the certificates.
pub(super) const CERTS: &str = "/etc/orchestra/certs";
/// Where every target has the files that the configuration names.
pub(super) const FILES: &str = "/etc/orchestra/config";

const WORKER_ROLE: &str = "worker";
/// Settings of `[node]` that differ between nodes, or that only suit a first start.
const PER_NODE: [&str; 13] = [
    "data_dir",
    "http",
    "grpc",
    "peer",
    "advertise",
    "name",
    "join",
    "peers",
    "found",
    "standby",
    "wait",
    "world",
    "machine",
];
/// Settings that name a file without secrets, and the name of its copy.
const COPIED: [([&str; 2], &str); 5] = [
    (["sla", "objectives"], "objectives.toml"),
    (["alerts", "rules"], "alerts.toml"),
    (["simulated", "replies"], "replies.json"),
    (["redis", "ca"], "redis-ca.pem"),
    (["redis", "cert"], "redis.pem"),
];
/// Settings that name a file which the operator has to put beside the certificates, and its name there.
pub(super) const SUPPLIED: [([&str; 2], &str); 2] =
    [(["redis", "key"], "redis.key"), (["partner", "ca"], "partner-ca.pem")];

/// The text of a setting.
pub(super) fn text<'a>(settings: &'a Table, [table, key]: [&str; 2]) -> Option<&'a str> {
    settings.get(table)?.get(key)?.as_str()
}

/// Sets a setting, and creates its table if necessary.
pub(super) fn set(settings: &mut Table, [table, key]: [&str; 2], value: impl Into<Value>) {
    if let Value::Table(table) = settings.entry(table).or_insert_with(|| Value::Table(Table::new())) {
        table.insert(key.into(), value.into());
    }
}

/// The `[tls]` of every process.
pub(super) fn set_certificates(settings: &mut Table) {
    for (key, name) in [("cert", "node.pem"), ("key", "node.key"), ("ca", "ca.pem")] {
        set(settings, ["tls", key], format!("{CERTS}/{name}"));
    }
}

/// Replaces addresses and paths by those of a deployment, which always has TLS. Returns the files that go with it.
pub(super) fn relocate(settings: &mut Table) -> anyhow::Result<Files> {
    if let Some(Value::Table(node)) = settings.get_mut("node") {
        for key in PER_NODE.into_iter().chain(["insecure"]) {
            node.remove(key);
        }
    }
    set_certificates(settings);
    // A node can write nowhere else.
    for (key, path) in
        [("directory", "/var/lib/orchestra/logs"), ("file", "/var/lib/orchestra/orchestra.log")]
    {
        if text(settings, ["log", key]).is_some() {
            set(settings, ["log", key], path);
        }
    }
    for (setting, name) in SUPPLIED {
        if text(settings, setting).is_some() {
            set(settings, setting, format!("{CERTS}/{name}"));
        }
    }
    let mut files = Files::new();
    for (setting, name) in COPIED {
        let Some(path) = text(settings, setting) else { continue };
        let copy =
            textfile::read_to_string(path).with_context(|| format!("{}: {path}", setting.join(".")))?;
        if copy.contains("PRIVATE KEY-----") {
            bail!("{}: {path} contains a private key; move that to a file of its own", setting.join("."));
        }
        files.insert(name.to_owned(), copy);
        set(settings, setting, format!("{FILES}/{name}"));
    }
    Ok(files)
}

/// Adds what a deployment needs, unless it is there: a token to found it, and one that can only work on queues.
pub(super) fn add_tokens(settings: &mut Table, has_workers: bool) -> anyhow::Result<()> {
    let written = settings.get("tokens").cloned().map(Value::try_into::<Vec<Token>>);
    let mut tokens = written.transpose().context("[[tokens]]")?.unwrap_or_default();
    let tenant = tokens.first().map_or_else(|| "default".to_owned(), |token| token.tenant.clone());
    let lacks_admin = !tokens.iter().any(|token| token.is_admin() && token.variable().is_some());
    let lacks_worker = has_workers && !tokens.iter().any(|token| suits_workers(token, &tenant));
    for (is_missing, name, admin) in [(lacks_admin, "API_TOKEN", true), (lacks_worker, "WORKER_TOKEN", false)]
    {
        if is_missing {
            let is_taken = tokens.iter().any(|token| token.token_env == name);
            let token_env = if is_taken { format!("CLUSTER_{name}") } else { name.to_owned() };
            let roles = if admin { Vec::new() } else { vec![WORKER_ROLE.to_owned()] };
            tokens.push(Token { tenant: tenant.clone(), token_env, roles, admin, ..Token::default() });
        }
    }
    settings.insert("tokens".into(), Value::try_from(tokens)?);
    Ok(())
}

/// The variable with the token of the workers, which serve the first tenant.
pub(super) fn worker_variable(config: &Config) -> Option<&str> {
    let tenant = &config.tokens.first()?.tenant;
    config.tokens.iter().find(|token| suits_workers(token, tenant)).map(|token| token.token_env.as_str())
}

fn suits_workers(token: &Token, tenant: &str) -> bool {
    let only_works = token.roles == [WORKER_ROLE] && !token.admin && !token.metrics;
    token.tenant == tenant && token.variable().is_some() && only_works
}
