//! The syntax of `world.toml`: its own tables, and those that it passes to the nodes.

use std::{collections::BTreeMap, path::PathBuf};

use serde::{Deserialize, de::DeserializeOwned};
use toml::{Spanned, de::DeTable};

use super::backups::RegionBackup;
use crate::config::{Config, draft::Draft, partner::Congestion, variables::Environment};

/// The variable with the token of the witness, unless a world names another.
pub const WITNESS_TOKEN_VARIABLE: &str = "ORCHESTRA_WITNESS_TOKEN";

/// The tables of [`Topology`].
const OWN_TABLES: [&str; 5] = ["world", "regions", "witness", "tenants", "partner"];

/// Settings of nodes that differ between the processes of a world, and what to use instead.
const DERIVED: [(&str, &[&str], &str); 9] = [
    ("node", &["data_dir"], "use --data-dir"),
    ("node", &["http", "grpc", "peer"], "set world.port to move all ports"),
    ("node", &["advertise", "name", "join", "peers", "region", "world", "machine"], "see [regions.NAME]"),
    ("node", &["found", "standby", "wait"], "`orchestra regions init` founds the clusters"),
    ("partner", &["urls", "clusters", "location", "name", "witness"], "see [regions.NAME] and [witness]"),
    ("partner", &["listen", "cert", "key"], "see world.transport and [tls]"),
    ("partner", &["token_env", "witness_token_env"], "set it in [world]"),
    ("mesh", &["home"], "[mesh] follows from [world] and [regions.NAME]"),
    ("metrics", &["listen"], "a host has several nodes, so read /metrics at their HTTP ports, with a token"),
];

/// A world is all regions in one file, which is the same on every machine: `orchestra up FILE --host NAME`. Besides the
/// tables below, it takes those of a node, which apply to all nodes. It refuses `metrics.listen`, and the settings of
/// `[node]` that it derives: addresses, names, membership and the data directory.
#[derive(Debug, Clone, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(in crate::config) struct Topology {
    /// What concerns all regions.
    pub(super) world: Settings,
    /// The regions, by name. Each owns sessions, and has a router on each of its hosts.
    pub(super) regions: BTreeMap<String, Region>,
    /// The witness, which decides on takeovers. Without this table it runs in the three regions with the lowest
    /// numbers: with three nodes in each if one of them has several hosts, else with one. Fewer regions have none.
    pub(super) witness: Option<Witness>,
    /// Where tenants may store their data, by name.
    #[serde(default)]
    pub(super) tenants: BTreeMap<String, Residency>,
    /// Those settings of a node's `[partner]` that do not follow from the regions.
    #[serde(default)]
    pub(super) partner: Replication,
}

/// `[world]`.
#[derive(Debug, Clone, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct Settings {
    /// Name under which the witness records the owners. Never change it.
    pub(super) name: String,
    /// Name of the region that holds the schedules. Default: the one with the lowest number.
    pub(super) home: Option<String>,
    /// Names of the regions that record where each lock, conversation, namespace and idempotency key lives. Default:
    /// the three with the lowest numbers.
    pub(super) keys: Option<Vec<String>>,
    /// Port of the routers. The witness has this plus 50 to 58. The nodes with the sessions of region n have this plus
    /// 100 n for HTTP, and the next three for gRPC, peers and QUIC. Default: 7000.
    #[serde(default = "default_port")]
    pub(super) port: u16,
    /// How standbys connect to their owner. Default: `quic` with `[tls]`, else `tcp`.
    pub(super) transport: Option<Transport>,
    /// Environment variable with the token that clusters use among themselves, if there are `[[tokens]]`. It has the
    /// rights of `admin = true`. Default: `ORCHESTRA_PARTNER_TOKEN`.
    #[serde(default = "default_token_env")]
    pub(super) token_env: String,
    /// Environment variable with the token of the witness, if there are `[[tokens]]`. The witness knows no other, and
    /// no other cluster accepts this one. Default: `ORCHESTRA_WITNESS_TOKEN`.
    #[serde(default = "default_witness_token_env")]
    pub(super) witness_token_env: String,
}

/// The protocol between regions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub(super) enum Transport {
    /// QUIC, on a UDP port of its own.
    Quic,
    /// The gRPC port, for networks without UDP.
    Tcp,
}

/// `[regions.NAME]`.
#[derive(Debug, Clone, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct Region {
    /// Number of the region, from 1. The ids of its sessions contain it, so never change or reuse it.
    pub(super) number: u16,
    /// DNS names or addresses of its machines. Processes listen on the address, or on all IPv4 addresses for a name.
    pub(super) hosts: Vec<String>,
    /// Names of up to two other regions that hold a copy of its sessions. Default: the two nearest among the regions
    /// with a lower number and the three with the lowest.
    pub(super) standbys: Option<Vec<String>>,
    /// Latitude and longitude in degrees, by which standbys are chosen. Unless a region and all its candidates have
    /// them, the nearest are those with the closest numbers.
    pub(super) coordinates: Option<[f64; 2]>,
    /// Where the backups of its sessions go, in place of `[backup]`.
    pub(super) backup: Option<RegionBackup>,
    /// Whether the region is about to be removed: it gets only the starts that name it. It can be neither `home` nor
    /// among `keys`, which must then be given. Default: false.
    #[serde(default)]
    pub(super) closed: bool,
    /// Accepts that the loss of the region loses acknowledged changes. Among several regions, one needs this if it has
    /// no standby, or if there is no witness. Default: false.
    #[serde(default)]
    pub(super) unprotected: bool,
}

/// `[witness]`.
#[derive(Debug, Clone, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct Witness {
    /// Its machines, in three places. Each is a host of a region, or runs nothing else.
    pub(super) hosts: Vec<String>,
}

/// `[tenants.NAME]`.
#[derive(Debug, Clone, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct Residency {
    /// Names of the regions that may store its data. It can use those of them whose standbys are among them too.
    pub(super) regions: Vec<String>,
}

/// `[partner]`.
#[derive(Debug, Clone, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct Replication {
    /// Certificate authority of the nodes of other regions, in PEM. Routers trust it too. Default: `tls.ca`, or
    /// those that the system trusts if there is a `tls.clients.cert`.
    pub(super) ca: Option<PathBuf>,
    /// As for a node.
    pub(super) congestion: Option<Congestion>,
    /// As for a node.
    pub(super) log_kept_mib: Option<u64>,
    /// As for a node.
    pub(super) rejoin: Option<bool>,
}

fn default_port() -> u16 {
    7000
}

fn default_token_env() -> String {
    "ORCHESTRA_PARTNER_TOKEN".into()
}

fn default_witness_token_env() -> String {
    WITNESS_TOKEN_VARIABLE.into()
}

/// Parses the tables of the world, and those for all its nodes. Errors have the line.
pub(super) fn parse(text: &str, environment: &Environment) -> Result<(Topology, Config), String> {
    let document = DeTable::parse(text).map_err(|error| message(&error))?;
    refuse_derived(document.get_ref(), text)?;
    let (topology, written): (Topology, Config) =
        (tables(&document, text, true)?, tables(&document, text, false)?);
    let mut draft = Draft::new(text)?.without(&OWN_TABLES);
    environment.apply_shared(&mut draft);
    Ok((topology, written.with_draft(draft)?))
}

fn message(error: &toml::de::Error) -> String {
    error.to_string().trim_end().to_owned()
}

/// Reads either the world's own tables or all others. They keep their positions in the text.
fn tables<T: DeserializeOwned>(
    document: &Spanned<DeTable<'_>>,
    text: &str,
    are_own: bool,
) -> Result<T, String> {
    let entries = document.get_ref().clone().into_iter();
    let part: DeTable<'_> =
        entries.filter(|(key, _)| OWN_TABLES.iter().any(|own| key.get_ref() == own) == are_own).collect();
    T::deserialize(toml::Deserializer::from(Spanned::new(document.span(), part))).map_err(|mut error| {
        error.set_input(Some(text));
        message(&error)
    })
}

fn refuse_derived(document: &DeTable<'_>, text: &str) -> Result<(), String> {
    for (table, keys, instead) in DERIVED {
        let settings = document.get(table).and_then(|settings| settings.get_ref().as_table());
        for key in keys {
            if let Some(value) = settings.and_then(|settings| settings.get(*key)) {
                let line = text.bytes().take(value.span().start).filter(|byte| *byte == b'\n').count() + 1;
                return Err(format!("line {line}: {table}.{key} cannot be set for a whole world: {instead}"));
            }
        }
    }
    Ok(())
}

/// A short hash of what the text means. Comments, layout and the order of keys do not count.
pub(super) fn hash(text: &str) -> Result<String, String> {
    let table: toml::Table = text.parse().map_err(|error| message(&error))?;
    // FNV-1a, which is the same in every release. It has to reveal mistakes, not forgeries.
    let hash = canonical(&toml::Value::Table(table))
        .bytes()
        .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3));
    Ok(format!("{hash:016x}"))
}

fn canonical(value: &toml::Value) -> String {
    match value {
        toml::Value::Table(table) => {
            let mut entries: Vec<String> = table
                .iter()
                .map(|(key, value)| format!("{}:{key}={}", key.len(), canonical(value)))
                .collect();
            entries.sort();
            format!("{{{}}}", entries.join(","))
        }
        toml::Value::Array(items) => {
            format!("[{}]", items.iter().map(canonical).collect::<Vec<_>>().join(","))
        }
        toml::Value::String(text) => format!("{}:{text}", text.len()),
        other => other.to_string(),
    }
}
