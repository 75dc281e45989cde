//! Tells the files of nodes, routers and worlds apart.

use std::path::Path;

/// What a configuration file describes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileKind {
    /// A node: [`Config`](super::Config).
    Node,
    /// A router: [`Router`](super::Router).
    Router,
    /// All regions: [`World`](super::World).
    World,
}

impl FileKind {
    /// Looks at the keys of a file. One that cannot be read counts as a node's; loading it then says what is wrong.
    #[must_use]
    pub fn detect(path: &Path) -> Self {
        let text = textfile::read_to_string(path).unwrap_or_default();
        let table: toml::Table = text.parse().unwrap_or_default();
        let mut regions = table.get("regions").and_then(toml::Value::as_table).into_iter().flatten();
        let has_hosts = regions.any(|(_, region)| region.get("hosts").is_some());
        if has_hosts || table.get("world").is_some_and(toml::Value::is_table) {
            Self::World
        } else if table.contains_key("region") || table.contains_key("regions") {
            Self::Router
        } else {
            Self::Node
        }
    }
}
