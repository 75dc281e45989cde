//! Keeps secrets that are written in a configuration out of the generated files. No error repeats one.

use anyhow::bail;
use server::config::is_secret_name;
use toml::{Table, Value};

/// The tables in `[alerts]` with a URL, and the variable that replaces it.
const RECEIVERS: [(&str, &str); 2] =
    [("webhook", "ALERTS_WEBHOOK_URL"), ("heartbeat", "ALERTS_HEARTBEAT_URL")];

/// Replaces the URLs of Redis and of the receivers of alerts by references if they may hold a secret, and refuses all
/// other secrets.
pub(super) fn remove(settings: &mut Table) -> anyhow::Result<()> {
    refer(settings.get_mut("redis"), "REDIS_URL", has_secret);
    for (table, variable) in RECEIVERS {
        let receiver = settings.get_mut("alerts").and_then(|alerts| alerts.get_mut(table));
        // The path is the only secret of many receivers, and nothing tells such a path from another.
        refer(receiver, variable, |url| has_secret(url) || has_path(url));
    }
    settings.iter().try_for_each(|(key, value)| refuse(key, value))
}

/// Replaces the `url` of a table by a `url_env` that names `variable`, if it is secret.
fn refer(table: Option<&mut Value>, variable: &str, is_secret: fn(&str) -> bool) {
    if let Some(Value::Table(table)) = table
        && table.get("url").and_then(Value::as_str).is_some_and(is_secret)
    {
        table.remove("url");
        table.insert("url_env".into(), variable.into());
    }
}

fn has_path(url: &str) -> bool {
    url.split_once("://").is_some_and(|(_, rest)| rest.trim_end_matches('/').contains(['/', '?']))
}

fn refuse(path: &str, value: &Value) -> anyhow::Result<()> {
    match value {
        Value::Table(table) => {
            table.iter().try_for_each(|(key, value)| refuse(&format!("{path}.{key}"), value))
        }
        Value::Array(items) => items.iter().try_for_each(|item| refuse(path, item)),
        Value::String(name) if path.ends_with("_env") && server::is_reference(name) => {
            // Workers and jobs need the tokens too, and a file would have to be mounted.
            if !server::is_stored(name) || path.starts_with("tokens.") || path.starts_with("world.") {
                bail!(
                    "{path}: expected the name of an environment variable; generated files take references only to \
                     Vault, AWS and GCP, and none for tokens"
                );
            }
            Ok(())
        }
        Value::String(name) if path.ends_with("_env") && !is_variable(name) => {
            bail!(
                "{path}: expected the name of an environment variable, such as MY_KEY, and not the secret itself"
            )
        }
        // Outside the free-form `body` of a provider, such names are those of paths, as in `tls.key`.
        Value::String(text) if has_secret(text) || (path.contains(".body.") && is_secret_name(path)) => {
            bail!(
                "{path} contains a password or a key, and generated files never do; take it out, and name a variable \
             in the setting beside it that ends in `_env`"
            )
        }
        _ => Ok(()),
    }
}

/// Whether this is a URL with credentials, or with a parameter that is named like a secret.
fn has_secret(text: &str) -> bool {
    let Some((_, rest)) = text.split_once("://") else { return false };
    let (location, query) = rest.split_once('?').unwrap_or((rest, ""));
    let authority = location.split_once('/').map_or(location, |(authority, _)| authority);
    let mut names = query.split('&').filter_map(|parameter| Some(parameter.split_once('=')?.0));
    authority.contains('@') || names.any(is_secret_name)
}

fn is_variable(name: &str) -> bool {
    name.starts_with(|first: char| !first.is_ascii_digit())
        && name.chars().all(|char| char.is_ascii_alphanumeric() || char == '_')
}
