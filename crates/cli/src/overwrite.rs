//! Decides whether writing a file would destroy something.

use std::{fs, io::ErrorKind, path::Path};

use anyhow::Context as _;

/// Whether nothing is lost by writing to a path: it has no file, an empty one, or one whose content `is_replaceable`.
pub(crate) fn is_safe(path: &Path, is_replaceable: impl FnOnce(&[u8]) -> bool) -> anyhow::Result<bool> {
    let read = match fs::metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(true),
        // Reading a pipe or a terminal would block.
        Ok(found) if !found.is_file() => return Ok(true),
        found => found.and_then(|_| fs::read(path)),
    };
    let content = read.with_context(|| path.display().to_string())?;
    Ok(content.is_empty() || is_replaceable(&content))
}
