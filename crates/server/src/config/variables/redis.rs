//! Finds Redis by `REDIS_URL` and `REDIS_CLUSTER_*`. No warning repeats a URL, which may contain a password.

use redis_tier::Location;

use super::Environment;
use crate::config::draft::Draft;

const ENABLED: &str = "REDIS_CLUSTER_ENABLED";
const NODES: &str = "REDIS_CLUSTER_NODES";

pub(super) fn apply(environment: &Environment, draft: &mut Draft) {
    let mut urls = Vec::new();
    for name in ["REDIS_URL", "AGENTEXEC_REDIS_URL"] {
        match read_url(environment, name) {
            Ok(url) => urls.extend(url.map(|url| (name, url))),
            Err(error) => draft.warn(format!("ignoring {name}: {error}")),
        }
    }
    match cluster_url(environment, urls.first().map(|(_, url)| url.as_str())) {
        Ok(Some(url)) => offer(draft, NODES, "url", &url),
        Ok(None) => {}
        Err(warning) => draft.warn(warning),
    }
    for (name, _) in urls {
        // By reference, so that the password stays out of the configuration.
        offer(draft, name, "url_env", name);
    }
}

/// Sets one of the two settings that say where Redis is, unless either has a value.
fn offer(draft: &mut Draft, source: &str, key: &str, value: &str) {
    match ["url", "url_env"].into_iter().find(|key| draft.get(&["redis", *key]).is_some()) {
        // The file names this very variable.
        Some(taken) if draft.get(&["redis", taken]).and_then(toml::Value::as_str) == Some(source) => {}
        Some(taken) => draft.decline(source, &["redis", taken]),
        None => draft.offer(source, &["redis", key], value),
    }
}

/// Reads and checks a URL in the way that the node will read it: from the variable, or else from its `_FILE`.
fn read_url(environment: &Environment, name: &str) -> Result<Option<String>, String> {
    let url = match (environment.0.get(name), environment.get(&format!("{name}_FILE"))) {
        (Some(url), _) if url.is_empty() => return Ok(None),
        // The URL behind a reference is checked when the node reads it.
        (Some(url), _) if secrets::is_reference(url) => return Ok(Some(url.clone())),
        (Some(url), _) => url.clone(),
        (None, Some(path)) => {
            let text = textfile::read_to_string(path).map_err(|error| format!("{path}: {error}"))?;
            text.trim_end_matches(['\n', '\r']).to_owned()
        }
        (None, None) => return Ok(None),
    };
    url.parse::<Location>().map_err(|error| error.to_string())?;
    Ok(Some(url))
}

/// The URL of a Redis cluster, with the protocol and the credentials of `base`.
fn cluster_url(environment: &Environment, base: Option<&str>) -> Result<Option<String>, String> {
    let enabled = environment.get(ENABLED).map(str::to_ascii_lowercase);
    let nodes = match (enabled.as_deref(), environment.get(NODES)) {
        (Some("true" | "1" | "yes"), Some(nodes)) => nodes.replace(' ', ""),
        (Some("true" | "1" | "yes"), None) => return Err(format!("ignoring {ENABLED}: it needs {NODES}")),
        (Some("false" | "0" | "no"), _) | (None, None) => return Ok(None),
        (Some(other), _) => return Err(format!("ignoring {ENABLED}={other:?}: expected true or false")),
        (None, Some(_)) => return Err(format!("ignoring {NODES}: it needs {ENABLED}=true")),
    };
    if base.is_some_and(secrets::is_reference) {
        return Err(format!(
            "ignoring {NODES}: REDIS_URL is a reference, so list the nodes in the URL behind it"
        ));
    }
    let (scheme, rest) = base.and_then(|url| url.split_once("://")).unwrap_or(("redis", ""));
    let protocol = scheme.split_once('+').map_or(scheme, |(protocol, _)| protocol);
    let authority = rest.split_once('/').map_or(rest, |(authority, _)| authority);
    let credentials = authority.rsplit_once('@').map(|(credentials, _)| format!("{credentials}@"));
    let url = format!("{protocol}+cluster://{}{nodes}", credentials.unwrap_or_default());
    match url.parse::<Location>() {
        Ok(_) => Ok(Some(url)),
        Err(_) => Err(format!("ignoring {NODES}: expected host:port, separated by commas")),
    }
}
