//! Keeps secrets that are written in a configuration out of the generated files. No error repeats one.

use anyhow::bail;
use toml::{Table, Value};

/// What the names of settings and of parameters in URLs end with, if they hold secrets.
const ENDINGS: [&str; 9] =
    ["key", "token", "secret", "password", "authorization", "auth", "credential", "signature", "sig"];

/// Replaces the URL of Redis by a reference if it has a password, and refuses all other secrets.
pub(super) fn remove(settings: &mut Table) -> anyhow::Result<()> {
    if let Some(Value::Table(redis)) = settings.get_mut("redis")
        && redis.get("url").and_then(Value::as_str).is_some_and(has_secret)
    {
        redis.remove("url");
        redis.insert("url_env".into(), "REDIS_URL".into());
    }
    settings.iter().try_for_each(|(key, value)| refuse(key, value))
}

fn refuse(path: &str, value: &Value) -> anyhow::Result<()> {
    match value {
        Value::Table(table) => {
            table.iter().try_for_each(|(key, value)| refuse(&format!("{path}.{key}"), value))
        }
        Value::Array(items) => items.iter().try_for_each(|item| refuse(path, item)),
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

fn is_secret_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    ENDINGS.iter().any(|ending| name.ends_with(ending)) && !name.ends_with("cache_key")
}

fn is_variable(name: &str) -> bool {
    name.starts_with(|first: char| !first.is_ascii_digit())
        && name.chars().all(|char| char.is_ascii_alphanumeric() || char == '_')
}
