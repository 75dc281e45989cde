//! The blocks of settings: `orchestrator`, and those for memory, security, the API and monitoring.

use serde_json::Value;
use workflow::yaml::Node;

use super::IGNORED;
use crate::{Settings, names::duration, notes::Notes};

pub(super) const DECAY_WITHOUT_EFFECT: [&str; 3] =
    ["check_interval_minutes", "importance_rules", "memory_type_rules"];
/// The fields about OrKa's Redis and its index.
const STORAGE: [&str; 11] = [
    "backend",
    "config",
    "enable_hnsw",
    "pool_size",
    "pool_timeout",
    "redis_url",
    "retry_on_timeout",
    "vector_field",
    "vector_index_name",
    "vector_params",
    "vector_search",
];
const BLOCKS: [&str; 6] =
    ["orchestrator", "memory_config", "security_config", "api_config", "monitoring_config", "alerts_config"];

/// Converts the settings of a file. Returns whether it has any.
pub(super) fn convert(root: &Node, notes: &mut Notes, settings: &mut Settings) -> bool {
    orchestrator(root.get("orchestrator"), notes);
    memory(root.get("memory_config"), notes);
    if !root.get("agents").exists() {
        decay(root.get("memory_config").get("decay"), notes);
    }
    security(root.get("security_config"), notes, settings);
    let (limit, cors) = (root.get("api_config").get("rate_limit"), root.get("api_config").get("cors"));
    if limit.get("per_minute").flag() != Some(false) {
        let requests = limit.get("requests");
        settings.carry(notes, requests, "limits.per_tenant_per_minute", requests.whole());
    } else {
        notes.lost(limit, "rates are limited per minute");
    }
    for (from, key) in [("allowed_origins", "http.cors.origins"), ("allowed_methods", "http.cors.methods")] {
        let values = cors.get(from).texts();
        if cors.get("allowed_origins").texts().iter().any(|origin| origin.contains('*')) {
            notes.lost(cors.get(from), "origins have no wildcards: list them in `http.cors.origins`");
        } else {
            settings.carry(notes, cors.get(from), key, Some(values).filter(|values| !values.is_empty()));
        }
    }
    let metrics = root.get("monitoring_config").get("metrics");
    for exporter in metrics.get("exporters").items() {
        notes.setup(exporter, "let it scrape `/metrics`, which has the format of Prometheus");
    }
    notes.setup(metrics.get("interval"), "set it in what scrapes `/metrics`");
    metrics.get("enabled").flag();
    for rule in root.get("alerts_config").get("rules").items() {
        let text = |name| rule.get(name).text().unwrap_or_default();
        match (text("name"), text("condition"), text("duration"), text("severity")) {
            ("high_latency", "latency > 500ms", "5m", "warning")
            | ("error_spike", "error_rate > 5%", "1m", "critical") => {
                notes.setup(rule, "is a built-in alert; `alerts.webhook` says where it is sent");
            }
            _ => notes.lost(rule, "write it as a rule in the file that `alerts.rules` names"),
        }
    }
    BLOCKS.iter().any(|block| root.get(block).exists())
}

pub(super) fn orchestrator(orchestrator: &Node, notes: &mut Notes) {
    orchestrator.get("id").text();
    let strategy = orchestrator.get("strategy");
    if strategy.text() != Some("sequential") {
        let message = "OrKa runs its agents in order, whatever this says; `after` runs steps in parallel";
        notes.unused(orchestrator, &["strategy"], message);
    }
    let message = "OrKa does not read it; a map has `parallel` and `batch`";
    notes.unused(orchestrator, &["max_concurrent", "batch_size"], message);
    notes.unused(orchestrator, &["queue", "description"], IGNORED);
    // The agents that need these read them.
    orchestrator.get("memory_preset").text();
    orchestrator.get("structured_output_defaults").skip();
    if orchestrator.get("mode").text() == Some("streaming") {
        notes.lost(orchestrator.get("mode"), "there is no streaming runtime; see `conversation`");
    } else {
        notes.unused(orchestrator, &["mode"], IGNORED);
    }
    ["memory", "memory_config"].into_iter().for_each(|name| memory(orchestrator.get(name), notes));
}

fn memory(block: &Node, notes: &mut Notes) {
    notes.unused(block, &STORAGE, "records are stored and indexed by the nodes");
    notes.unused(block, &["enabled"], IGNORED);
    let decay = block.get("decay");
    notes.unused(decay, &DECAY_WITHOUT_EFFECT, "it changes no record's life");
    // These become the `ttl` of each write.
    decay.get("enabled").flag();
    decay.get("default_short_term_hours").number();
    decay.get("default_long_term_hours").number();
    for (name, namespace) in block.get("namespaces").entries() {
        if let Some(days) = namespace.get("retention_days").whole() {
            let command = format!("run `orchestra memory configure {name} --retention {days}d`");
            notes.setup(namespace.get("retention_days"), &command);
        }
        notes.setup(namespace.get("backup_enabled"), "the backups of `[backup]` have all namespaces");
        notes.unused(namespace, &["compression", "aggregation"], IGNORED);
    }
}

/// Without a workflow, the terms are those of namespaces.
fn decay(decay: &Node, notes: &mut Notes) {
    for (field, flag) in
        [("default_short_term_hours", "--short-term"), ("default_long_term_hours", "--long-term")]
    {
        if let Some(hours) = decay.get(field).number() {
            let command =
                format!("run `orchestra memory configure NAMESPACE {flag} {}`", duration(hours * 3600.0));
            notes.setup(decay.get(field), &command);
        }
    }
}

fn security(block: &Node, notes: &mut Notes, settings: &mut Settings) {
    let (auth, encryption) = (block.get("auth"), block.get("encryption"));
    if auth.get("type").text() == Some("jwt") && auth.get("issuer").exists() && auth.get("audience").exists()
    {
        settings.carry(notes, auth.get("issuer"), "auth.jwt.orka.issuer", auth.get("issuer").text());
        settings.carry(notes, auth.get("audience"), "auth.jwt.orka.audience", auth.get("audience").text());
        settings.carry(notes, auth.get("type"), "auth.jwt.orka.secret_env", Some("ORKA_JWT_SECRET"));
        let lifetime = auth.get("expiry").scalar("a duration such as 1h", workflow::duration_ms);
        settings.carry(
            notes,
            auth.get("expiry"),
            "auth.jwt.orka.lifetime_max_seconds",
            lifetime.map(|ms| ms / 1_000),
        );
    } else {
        notes.lost(
            auth,
            "expected `type: jwt` with `issuer` and `audience`; for other credentials see `[[tokens]]`",
        );
    }
    let rotation = encryption.get("key_rotation");
    if encryption.get("at_rest").flag() == Some(true) {
        settings.carry(notes, encryption.get("at_rest"), "encryption.master", Some("file:master.key"));
        notes.setup(encryption.get("at_rest"), "run `orchestra keys generate master.key`");
        let every =
            rotation.scalar("a duration such as 30d", |text| workflow::duration_ms(text).map(|_| text));
        settings.carry(notes, rotation, "encryption.rotate_every", every.map(Value::from));
    } else {
        notes.unused(encryption, &["key_rotation"], "nothing is encrypted at rest");
    }
    if encryption.get("in_transit").flag() == Some(true) {
        notes.setup(encryption.get("in_transit"), "give the nodes certificates in `[tls]`");
    }
}
