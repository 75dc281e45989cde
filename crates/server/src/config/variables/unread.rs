//! Variables that look as if they were meant for a node, but that nothing reads.

use super::{Environment, FALLBACKS};

/// Variables of similar systems that have no meaning here, and why.
const WITHOUT_MEANING: [(&[&str], &str); 9] = [
    (&["DATABASE_URL", "ORKA_MEMORY_BACKEND"], "the nodes store everything themselves"),
    (&["AGENTEXEC_TABLE_PREFIX"], "tenants are separated by [[tokens]]"),
    (&["AGENTEXEC_RESULT_TTL"], "set `retention` in the workflow"),
    (&["ORCHESTRA_RECOVERY_TIMEOUT"], "sessions continue by themselves after a failure"),
    (
        &["REDIS_MAX_RETRIES", "AGENTEXEC_REDIS_POOL_SIZE", "AGENTEXEC_REDIS_POOL_TIMEOUT"],
        "lookups in Redis share connections, and are given up after redis.timeout_ms",
    ),
    (&["REDIS_REPLICATION_FACTOR"], "configure replicas in Redis itself"),
    (&["REDIS_PASSWORD"], "the password belongs into REDIS_URL"),
    (&["VAULT_ADDR"], "secrets come from variables and files"),
    (
        &["BACKEND_STORE_URI", "DEFAULT_ARTIFACT_ROOT", "CONFIGURABLE_AGENTS_PROFILING"],
        "see [traces] and /metrics",
    ),
];

/// Keys of vendors. They are used only by a provider that names them, because calls cost money.
const KEYS: [&str; 2] = ["OPENAI_API_KEY", "GOOGLE_API_KEY"];

/// The variables that are set but have no meaning here, in groups with the reason.
pub(in crate::config) fn ignored(
    environment: &Environment,
    named: &[String],
    has_providers: bool,
) -> Vec<String> {
    let keys: (&[&str], &str) = (&KEYS, "no provider is configured: see `orchestra config init`");
    let groups = WITHOUT_MEANING.into_iter().chain((!has_providers).then_some(keys));
    let describe = |(names, reason): (&[&str], &str)| {
        let is_unread =
            |name: &&str| environment.get(name).is_some() && !named.iter().any(|used| used == name);
        let set: Vec<&str> = names.iter().copied().filter(is_unread).collect();
        (!set.is_empty()).then(|| format!("{} ({reason})", set.join(", ")))
    };
    groups.filter_map(describe).collect()
}

/// The variables with one of our prefixes that are neither `known` nor in one of the lists here.
pub(in crate::config) fn unknown(environment: &Environment, known: &[&str]) -> Vec<String> {
    let is_listed = |name: &str| {
        known.contains(&name)
            || FALLBACKS.iter().any(|(listed, _)| *listed == name)
            || WITHOUT_MEANING.iter().any(|(listed, _)| listed.contains(&name))
    };
    let ours = environment
        .0
        .iter()
        .filter(|(name, _)| name.starts_with("ORCHESTRA_") || name.starts_with("AGENTEXEC_"));
    let unknown = ours.filter(|(name, value)| !is_listed(name) && !is_service_link(name, value));
    unknown.map(|(name, _)| name.clone()).collect()
}

/// Whether Kubernetes sets this variable in all pods for a Service, here one whose name begins like our variables.
fn is_service_link(name: &str, value: &str) -> bool {
    let is_port = |rest: &str| {
        let mut words = rest.split('_');
        words.next().is_some_and(|port| port.parse::<u16>().is_ok())
            && matches!(words.next(), Some("TCP" | "UDP" | "SCTP"))
    };
    name.ends_with("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
        || (name.ends_with("_PORT") && value.contains("://"))
        || name.split("_PORT_").skip(1).any(is_port)
}
