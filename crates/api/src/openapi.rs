//! Generates the OpenAPI description from the table of operations and the types of the endpoints.

use std::sync::LazyLock;

use serde_json::{Value, json};

use crate::{
    approvals, audit, backups, budgets, cache, calls, cluster, conversations, doctor,
    endpoint::{Describe, Schemas},
    events, health, history, keys, memory,
    operations::{Operation, Placement},
    queues, router, schedules, sessions, sla, standby, stream, system, tenants, workflows,
};

/// [`document`] as the text that nodes serve at `/openapi.json`. A test keeps the file of that name equal to it.
pub static OPENAPI: LazyLock<String> = LazyLock::new(|| format!("{:#}\n", document()));

const INTRODUCTION: &str = "Durable AI-agent sessions. Times are RFC 3339 in UTC, names of durations end in _ms, and \
    values are limited to 64 MiB. If tokens are configured, every request needs one, except for health checks and \
    the other operations without security.";

const RESOURCES: &[(&str, &[&dyn Describe])] = &[
    ("Sessions", sessions::ENDPOINTS),
    ("Events", events::ENDPOINTS),
    ("Steps and profiles", crate::timeline::ENDPOINTS),
    ("Calls of models", calls::ENDPOINTS),
    ("Conversations", conversations::ENDPOINTS),
    ("Streams", stream::ENDPOINTS),
    ("Approvals", approvals::ENDPOINTS),
    ("Forks, exports and imports", history::ENDPOINTS),
    ("OpenAI-compatible endpoint", crate::openai::ENDPOINTS),
    ("MCP server", crate::mcp::ENDPOINTS),
    ("A2A agents", crate::a2a::ENDPOINTS),
    ("Workflows", workflows::ENDPOINTS),
    ("Schedules", schedules::ENDPOINTS),
    ("Memory", memory::ENDPOINTS),
    ("Workers and queues", queues::ENDPOINTS),
    ("Budgets of tenants", budgets::ENDPOINTS),
    ("Budgets by key", crate::budget_keys::ENDPOINTS),
    ("Quotas and status of tenants", tenants::ENDPOINTS),
    ("Tokens", crate::tokens::ENDPOINTS),
    ("Tokens for pages", crate::session_tokens::ENDPOINTS),
    ("Cache", cache::ENDPOINTS),
    ("Tests", crate::clock::ENDPOINTS),
    ("Service levels", sla::ENDPOINTS),
    ("Cost", crate::cost::ENDPOINTS),
    ("Statements", crate::statement::ENDPOINTS),
    ("Clusters", cluster::ENDPOINTS),
    ("Encryption", keys::ENDPOINTS),
    ("Doctor", doctor::ENDPOINTS),
    ("Audit log", audit::ENDPOINTS),
    ("Backups", backups::ENDPOINTS),
    ("Standbys", standby::ENDPOINTS),
    ("The caller", crate::status::ENDPOINTS),
    ("Health checks", health::ENDPOINTS),
    ("Metrics, logs and pages", system::ENDPOINTS),
    ("Routers", router::ENDPOINTS),
];

/// The described operations by topic. These are not tags, which would move the functions of generated clients.
pub fn topics() -> impl Iterator<Item = (&'static str, Vec<Operation>)> {
    let operations =
        |endpoints: &[&dyn Describe]| endpoints.iter().map(|endpoint| endpoint.operation()).collect();
    RESOURCES.iter().map(move |(title, endpoints)| (*title, operations(endpoints)))
}

/// Describes the HTTP API of a node.
#[must_use]
pub fn document() -> Value {
    describe(|region| region != Placement::Router)
}

/// Describes the HTTP API including the operations that only routers have.
#[must_use]
pub fn document_with_routers() -> Value {
    describe(|_| true)
}

fn describe(includes: fn(Placement) -> bool) -> Value {
    let (mut schemas, mut paths) = (Schemas::new(), json!({}));
    for endpoint in RESOURCES.iter().flat_map(|(_, endpoints)| *endpoints) {
        if let Some(route) = endpoint.operation().http().filter(|route| includes(route.policy.region)) {
            paths[route.documented_path()][route.method.as_str().to_lowercase()] =
                endpoint.describe(&mut schemas);
        }
    }
    json!({
        "openapi": "3.1.0",
        "info": {"title": "Orchestra", "version": "1", "description": INTRODUCTION},
        "security": [{"bearer": []}, {}],
        "paths": paths,
        "components": {
            "securitySchemes": {"bearer": {"type": "http", "scheme": "bearer"}},
            "schemas": schemas.into_components(),
        },
    })
}
