//! How much space the state of a node takes.

use std::path::Path;

/// The size of the tables and blob files of the state, for the node that has its files in `directory`.
///
/// # Errors
///
/// The directory cannot be read.
pub fn state_bytes(directory: &Path) -> std::io::Result<u64> {
    let mut bytes = 0;
    for entry in std::fs::read_dir(directory.join("data/state"))? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "sst" || extension == "blob") {
            // A compaction may have deleted it meanwhile.
            bytes += path.metadata().map_or(0, |metadata| metadata.len());
        }
    }
    Ok(bytes)
}
