//! Checks dependencies between crates, the size of files, and that documents match the code.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    process::Command,
};

/// The crates that each crate may use. The diagram in docs/ARCHITECTURE.md is generated from this table and the next.
const MAY_USE: [(&str, &[&str]); 39] = [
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
    ("record", &["ids", "machine", "proto"]),
    ("workflow", &["ids", "machine"]),
    ("evaluator", &["workflow"]),
    ("import", &["workflow"]),
    ("storage", &["ids", "keyring", "machine", "proto", "record"]),
    ("secrets", &["keyring", "offload", "textfile"]),
    ("providers", &["ids", "machine", "offload", "secrets"]),
    ("tools", &["providers", "workflow"]),
    ("consensus", &["ids", "keyring", "machine", "proto", "record", "storage", "tls"]),
    ("memory", &["consensus", "ids", "machine", "redis-tier", "storage"]),
    ("workers", &["consensus", "ids", "machine", "offload", "proto", "storage", "workflow"]),
    (
        "engine",
        &[
            "consensus",
            "evaluator",
            "ids",
            "machine",
            "memory",
            "offload",
            "proto",
            "providers",
            "storage",
            "tools",
            "workers",
            "workflow",
        ],
    ),
    ("api", &["ids", "machine", "sla", "workflow"]),
    ("auth", &["api", "ids", "textfile"]),
    ("edge", &["api", "offload", "proto", "quic", "tls", "workflow"]),
    ("dashboard", &["api"]),
    ("router", &["api", "edge", "ids", "machine", "offload", "proto", "sla", "tls"]),
    (
        "service",
        &[
            "api",
            "backup",
            "consensus",
            "engine",
            "evaluator",
            "ids",
            "keyring",
            "machine",
            "memory",
            "offload",
            "proto",
            "providers",
            "record",
            "redis-tier",
            "storage",
            "tools",
            "workers",
            "workflow",
        ],
    ),
    (
        "regions",
        &["api", "auth", "consensus", "edge", "geo", "ids", "machine", "proto", "quic", "record", "storage"],
    ),
    (
        "telemetry",
        &[
            "api",
            "consensus",
            "edge",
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
            "ids",
            "machine",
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
            "ids",
            "keyring",
            "machine",
            "memory",
            "proto",
            "providers",
            "quic",
            "redis-tier",
            "regions",
            "router",
            "secrets",
            "service",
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

/// The files that take a session through the code, in reading order.
const SIX_FILES: [&str; 6] = [
    "service/src/starts/mod.rs",
    "consensus/src/group/batcher.rs",
    "storage/src/log/mod.rs",
    "consensus/src/raft/machine/mod.rs",
    "machine/src/apply.rs",
    "engine/src/work.rs",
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

pub(crate) fn root() -> PathBuf {
    Path::new(&std::env::var("CARGO_MANIFEST_DIR").unwrap()).join("../..").canonicalize().unwrap()
}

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

#[test]
fn six_files_lead_a_reader_through_a_session() {
    let text = fs::read_to_string(root().join("docs/ARCHITECTURE.md")).unwrap();
    let (_, section) = text.split_once("## A session in six files").unwrap();
    let (section, _) = section.split_once("\n## ").unwrap();
    let linked = section.split("](../crates/").skip(1).map(|link| link.split(')').next().unwrap());
    assert_eq!(linked.collect::<Vec<_>>(), SIX_FILES);
    for (file, next) in SIX_FILES.iter().zip(&SIX_FILES[1..]) {
        let source = fs::read_to_string(root().join("crates").join(file)).unwrap();
        let mut header = source.lines().take_while(|line| line.starts_with("//!"));
        assert!(header.any(|line| line.contains(next)), "the header of {file} does not lead on to {next}");
    }
}

fn files(directory: &Path, extension: &str, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        if path.is_dir() && name != "target" && !name.starts_with('.') {
            files(&path, extension, found);
        } else if path.extension().is_some_and(|of| of == extension) {
            found.push(path);
        }
    }
}

pub(crate) fn sources() -> Vec<(PathBuf, String)> {
    let mut found = Vec::new();
    files(&root(), "rs", &mut found);
    found.into_iter().map(|path| (path.clone(), fs::read_to_string(path).unwrap())).collect()
}

#[test]
fn files_are_of_a_size_that_can_be_read() {
    for (path, text) in sources() {
        let lines = text.lines().count();
        assert!(lines <= 800, "{}: {lines} lines: split it", path.display());
        // Lines with string literals may be longer.
        let long = text.lines().position(|line| line.chars().count() > 120 && !line.contains('"'));
        assert!(
            long.is_none(),
            "{}:{}: a line of more than 120 characters",
            path.display(),
            long.unwrap() + 1
        );
    }
}

/// `make chaos NAME=mutants` applies them all to one copy of the source.
#[test]
fn deliberate_bugs_are_patches_of_the_current_code() {
    let mut patches = Vec::new();
    files(&root().join("chaos/mutants"), "patch", &mut patches);
    assert!(!patches.is_empty());
    // As one file, because Git would check separate ones without regard to each other.
    patches.sort();
    let all = tempfile::NamedTempFile::new().unwrap();
    fs::write(&all, patches.iter().map(|patch| fs::read_to_string(patch).unwrap()).collect::<String>())
        .unwrap();
    let checked =
        Command::new("git").args(["apply", "--check"]).arg(all.path()).current_dir(root()).output().unwrap();
    assert!(checked.status.success(), "{}", String::from_utf8_lossy(&checked.stderr));
}

/// Whether a page has a heading with this anchor, by the rules of GitHub.
fn has_heading(page: &Path, anchor: &str) -> bool {
    let text = fs::read_to_string(page).unwrap();
    text.lines().filter(|line| line.starts_with('#')).any(|line| {
        let mut heading = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        heading.retain(|character| character.is_alphanumeric() || "-_".contains(character));
        heading == anchor
    })
}

/// The README, all pages in `docs/`, and those of the SDKs.
fn documents() -> Vec<PathBuf> {
    let sdks = ["README.md", "REPLAY.md", "python/README.md", "typescript/README.md"];
    let mut documents = Vec::from(sdks.map(|page| root().join("crates/sdk").join(page)));
    documents.push(root().join("README.md"));
    files(&root().join("docs"), "md", &mut documents);
    documents
}

/// Generated references, runbooks, examples and the rules of replay are looked up, not read, so they do not count.
#[test]
fn the_manual_has_at_most_40_000_words() {
    let exempt = ["docs/runbooks", "docs/examples"].map(|path| root().join(path));
    let pages = documents().into_iter().filter(|page| !exempt.iter().any(|path| page.starts_with(path)));
    let texts = pages.map(|page| fs::read_to_string(page).unwrap());
    let written = texts.filter(|text| !text.contains("<!-- Generated by `make generate`"));
    let words: usize = written.map(|text| text.split_whitespace().count()).sum();
    assert!(words <= 40_000, "{words} words: shorten a page, or move details to the reference");
}

/// Links between documents lead somewhere, and prose is wrapped at 120 characters.
#[test]
fn documents_can_be_read() {
    for path in documents() {
        let (text, directory) = (fs::read_to_string(&path).unwrap(), path.parent().unwrap());
        let mut is_code = false;
        for (number, line) in (1..).zip(text.lines()) {
            let place = format!("{}:{number}", path.display());
            is_code ^= line.starts_with("```");
            if is_code {
                continue;
            }
            for link in line.split("](").skip(1) {
                let target = link.split([')', '#']).next().unwrap();
                let is_elsewhere = target.contains("://") || target.is_empty();
                assert!(is_elsewhere || directory.join(target).exists(), "{place}: there is no {target}");
                if let Some((_, anchor)) =
                    link.split(')').next().unwrap().split_once('#').filter(|_| !target.contains("://"))
                {
                    let page = if target.is_empty() { path.clone() } else { directory.join(target) };
                    assert!(has_heading(&page, anchor), "{place}: {target} has no heading #{anchor}");
                }
            }
            // Nobody edits these pages, so their lines may be long.
            if directory.ends_with("docs/reference") {
                continue;
            }
            let is_whole = line.starts_with('|') || line.contains("](") || line.starts_with("```");
            assert!(is_whole || line.chars().count() <= 120, "{place}: wrap prose at 120 characters");
            let mut cells = line.strip_prefix('|').into_iter().flat_map(|row| row.split('|'));
            assert!(cells.all(|cell| cell.trim().chars().count() <= 240), "{place}: shorten the cell");
        }
    }
}

/// The files that docs/ARCHITECTURE.md names exist below `crates/`.
#[test]
fn the_architecture_is_that_of_the_code() {
    let text = fs::read_to_string(root().join("docs/ARCHITECTURE.md")).unwrap();
    let quoted = text.lines().flat_map(|line| line.split('`').skip(1).step_by(2));
    let paths: Vec<&str> = quoted.filter(|name| name.contains('/') && *name != "crates/").collect();
    assert!(paths.len() > 20, "{paths:?}");
    for path in paths {
        assert!(root().join("crates").join(path).exists(), "there is no crates/{path}");
    }
}

/// The README's pictures are at most one minor release old.
///
/// Take them anew with `make suite NAME=ui SCREENSHOTS=DIR`, and copy them to `docs/images` with the file `release`.
#[test]
fn pictures_are_of_this_release_or_the_one_before() {
    let minor =
        |version: &str| version.trim().split('.').nth(1).and_then(|part| part.parse::<u32>().ok()).unwrap();
    let pictured = fs::read_to_string(root().join("docs/images/release")).unwrap();
    assert!(
        minor(env!("CARGO_PKG_VERSION")) - minor(&pictured) <= 1,
        "the README's pictures are of {pictured}"
    );
}

/// Nodes and routers take their paths from the table of operations, so that no route lacks a row.
#[test]
fn no_route_is_declared_beside_the_table() {
    let servers =
        ["dashboard", "edge", "gateway", "router", "server"].map(|name| root().join("crates").join(name));
    for (path, text) in sources().iter().filter(|(path, _)| servers.iter().any(|name| path.starts_with(name)))
    {
        let code = text.split("#[cfg(test)]\nmod tests").next().unwrap();
        for call in [".route(", ".route_service(", ".nest(", ".nest_service("] {
            let has_literal =
                code.split(call).skip(1).any(|arguments| arguments.trim_start().starts_with('"'));
            assert!(!has_literal, "{}: add a row to api/src/operations/table.rs instead", path.display());
        }
    }
}
