//! Checks the dependencies between crates.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
};

use crate::tidy::root;

/// The crates that each crate may use. The diagram in docs/ARCHITECTURE.md is generated from this table and the next.
const MAY_USE: [(&str, &[&str]); 42] = [
    ("headroom", &[]),
    ("ids", &[]),
    ("offload", &[]),
    ("textfile", &[]),
    ("keyring", &["textfile"]),
    ("machine", &["ids"]),
    ("geo", &["ids", "machine"]),
    ("tls", &["textfile"]),
    ("redis-tier", &["textfile"]),
    ("quic", &["tls"]),
    ("proto", &[]),
    ("mesh", &["ids", "proto"]),
    ("record", &["ids", "machine", "proto"]),
    ("workflow", &["ids", "machine"]),
    ("evaluator", &["workflow"]),
    ("import", &["workflow"]),
    ("storage", &["headroom", "ids", "keyring", "machine", "proto", "record"]),
    ("secrets", &["keyring", "offload", "textfile"]),
    ("providers", &["headroom", "ids", "machine", "offload", "secrets"]),
    ("tools", &["headroom", "offload", "providers", "workflow"]),
    ("consensus", &["ids", "keyring", "machine", "offload", "proto", "record", "storage", "tls"]),
    ("shares", &["consensus", "geo", "ids", "machine", "mesh", "proto", "storage"]),
    ("memory", &["consensus", "ids", "machine", "redis-tier", "storage"]),
    (
        "workers",
        &["consensus", "headroom", "ids", "machine", "offload", "proto", "shares", "storage", "workflow"],
    ),
    (
        "engine",
        &[
            "consensus",
            "evaluator",
            "headroom",
            "ids",
            "machine",
            "memory",
            "mesh",
            "offload",
            "proto",
            "providers",
            "shares",
            "storage",
            "tools",
            "workers",
            "workflow",
        ],
    ),
    ("api", &["ids", "machine", "sla", "workflow"]),
    ("auth", &["api", "ids", "textfile"]),
    ("edge", &["api", "headroom", "offload", "proto", "quic", "tls", "workflow"]),
    ("dashboard", &["api"]),
    ("router", &["api", "edge", "headroom", "ids", "machine", "offload", "proto", "sla", "tls"]),
    (
        "service",
        &[
            "api",
            "backup",
            "consensus",
            "engine",
            "evaluator",
            "headroom",
            "ids",
            "keyring",
            "machine",
            "memory",
            "mesh",
            "offload",
            "proto",
            "providers",
            "record",
            "redis-tier",
            "shares",
            "storage",
            "tools",
            "workers",
            "workflow",
        ],
    ),
    (
        "regions",
        &[
            "api",
            "auth",
            "consensus",
            "edge",
            "geo",
            "ids",
            "machine",
            "mesh",
            "proto",
            "quic",
            "record",
            "shares",
            "storage",
        ],
    ),
    (
        "telemetry",
        &[
            "api",
            "consensus",
            "edge",
            "headroom",
            "ids",
            "machine",
            "proto",
            "providers",
            "record",
            "redis-tier",
            "regions",
            "service",
            "sla",
            "storage",
            "tls",
            "tools",
            "workflow",
        ],
    ),
    (
        "gateway",
        &[
            "api",
            "auth",
            "consensus",
            "dashboard",
            "edge",
            "headroom",
            "ids",
            "machine",
            "mesh",
            "offload",
            "proto",
            "regions",
            "service",
            "sla",
            "telemetry",
            "workers",
            "workflow",
        ],
    ),
    (
        "server",
        &[
            "api",
            "auth",
            "backup",
            "consensus",
            "edge",
            "engine",
            "evaluator",
            "gateway",
            "headroom",
            "ids",
            "keyring",
            "machine",
            "memory",
            "mesh",
            "proto",
            "providers",
            "quic",
            "redis-tier",
            "regions",
            "router",
            "secrets",
            "service",
            "shares",
            "sla",
            "storage",
            "telemetry",
            "textfile",
            "tls",
            "tools",
            "workers",
        ],
    ),
    ("sla", &["ids", "machine", "proto", "workflow"]),
    ("sdk", &["proto"]),
    ("backup", &["consensus", "ids", "keyring", "storage"]),
    (
        "cli",
        &[
            "api",
            "backup",
            "engine",
            "evaluator",
            "ids",
            "import",
            "keyring",
            "machine",
            "redis-tier",
            "router",
            "sdk",
            "server",
            "service",
            "telemetry",
            "textfile",
            "tls",
            "tools",
            "workflow",
        ],
    ),
    ("testkit", &[]),
    ("chaos", &["ids", "machine", "providers", "storage", "testkit", "sdk"]),
    (
        "loadtest",
        &[
            "consensus",
            "ids",
            "keyring",
            "machine",
            "memory",
            "proto",
            "providers",
            "redis-tier",
            "storage",
            "testkit",
            "sdk",
            "workflow",
        ],
    ),
];

/// The further crates that the tests of a crate may use. All may use `testkit`.
const TESTS_MAY_USE: [(&str, &[&str]); 3] = [
    ("api", &["proto"]),
    ("cli", &["chaos", "proto", "providers", "quic", "record", "storage"]),
    ("machine", &["workflow"]),
];

/// The dependencies that a crate must not have, because of what it must not know.
const MUST_NOT_KNOW: [(&str, &[&str]); 11] = [
    ("geo", &["tokio", "quinn", "storage", "rand"]),
    ("ids", &["serde", "tokio", "prost"]),
    ("machine", &["serde", "tokio", "prost", "rand", "serde_json"]),
    ("workflow", &["tokio", "rocksdb", "openraft", "reqwest"]),
    ("storage", &["openraft", "tokio", "axum"]),
    ("providers", &["openraft", "redis", "rocksdb", "tonic"]),
    ("engine", &["axum", "tonic", "openraft", "rocksdb"]),
    ("workers", &["axum", "tonic", "rocksdb"]),
    ("service", &["axum", "tonic", "hyper", "rocksdb"]),
    ("api", &["rocksdb", "tokio"]),
    ("router", &["rocksdb"]),
];

/// The crates that must not reach Raft or RocksDB, not even through other crates.
const STATELESS: [&str; 5] = ["api", "auth", "dashboard", "edge", "router"];

#[test]
fn arrows_point_down() {
    let metadata = cargo_metadata::MetadataCommand::new()
        .manifest_path(root().join("Cargo.toml"))
        .no_deps()
        .other_options(vec!["--offline".into()])
        .exec()
        .unwrap();
    let names: BTreeSet<String> = metadata.packages.iter().map(|package| package.name.to_string()).collect();
    let may_use: BTreeMap<&str, &[&str]> = MAY_USE.into_iter().collect();
    let must_not: BTreeMap<&str, &[&str]> = MUST_NOT_KNOW.into_iter().collect();
    for package in &metadata.packages {
        let name = package.name.as_str();
        let allowed =
            may_use.get(name).unwrap_or_else(|| panic!("crate {name} is not in the table of this test"));
        for dependency in &package.dependencies {
            let used = dependency.name.as_str();
            if dependency.kind == cargo_metadata::DependencyKind::Development {
                let further =
                    TESTS_MAY_USE.iter().any(|(of, further)| *of == name && further.contains(&used));
                let may_use =
                    !names.contains(used) || allowed.contains(&used) || further || used == "testkit";
                assert!(may_use, "the tests of {name} may not use {used}");
                continue;
            }
            assert!(!names.contains(used) || allowed.contains(&used), "{name} may not use {used}");
            let banned = must_not.get(name).copied().unwrap_or_default();
            assert!(!banned.contains(&used), "{name} must not know {used}");
            assert!(used != "openraft" || name == "consensus", "only consensus names openraft, not {name}");
        }
    }
}

/// The crates that a crate may use, directly or not.
fn below(name: &str) -> BTreeSet<&'static str> {
    let direct = MAY_USE.iter().filter(|(of, _)| *of == name).flat_map(|(_, used)| *used);
    direct.flat_map(|used| below(used).into_iter().chain([*used])).collect()
}

#[test]
fn routers_and_the_contract_know_neither_raft_nor_rocksdb() {
    for name in STATELESS {
        let below = below(name);
        assert!(!below.contains("consensus") && !below.contains("storage"), "{name} reaches {below:?}");
    }
}

#[test]
fn the_rust_sdk_compiles_only_the_messages() {
    assert_eq!(below("sdk"), BTreeSet::from(["proto"]));
}

/// A Mermaid diagram of the tables, without the arrows that follow from others.
fn diagram() -> String {
    let mut lines = vec!["flowchart TD".to_owned()];
    for (table, arrow) in [(&MAY_USE[..], "-->"), (&TESTS_MAY_USE[..], "-.->")] {
        for (name, used) in table {
            let is_implied = |of: &str| {
                used.iter().any(|other| below(other).contains(of))
                    || arrow != "-->" && below(name).contains(of)
            };
            let direct: Vec<&str> = used.iter().copied().filter(|of| !is_implied(of)).collect();
            if !direct.is_empty() {
                lines.push(format!("  {name} {arrow} {}", direct.join(" & ")));
            }
        }
    }
    lines.join("\n") + "\n"
}

#[test]
fn the_diagram_of_the_crates_is_up_to_date() {
    let path = root().join("docs/ARCHITECTURE.md");
    let text = fs::read_to_string(&path).unwrap();
    let (before, rest) = text.split_once("```mermaid\n").unwrap();
    let (shown, after) = rest.split_once("```").unwrap();
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        fs::write(path, format!("{before}```mermaid\n{}```{after}", diagram())).unwrap();
    } else {
        assert_eq!(shown, diagram(), "run this test with UPDATE_EXPECT=1");
    }
}
