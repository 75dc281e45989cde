//! Shows the lists that are merged from all nodes or regions.

use crate::output::{text, warn};

/// The name of an item for a table, with its region if a router has listed it.
pub(super) fn in_region(name: &str, region: Option<&str>) -> String {
    region.map_or_else(|| text(name), |region| text(&format!("{name} ({region})")))
}

/// Says which regions a list lacks. `what` names its items.
pub(super) fn warn_of_missing(regions: &[String], what: &str) {
    for region in regions {
        warn(&format!("region {} does not answer: its {what} are missing", text(region)));
    }
}

/// Says which nodes a list of workers or queues lacks.
pub(super) fn warn_of_silent(nodes: &[u64]) {
    for node in nodes {
        warn(&format!("node {node} does not answer: its workers and tasks are missing"));
    }
}
