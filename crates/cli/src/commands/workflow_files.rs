//! Reads and compiles the workflow files that commands are given.

use std::path::Path;

use anyhow::Context as _;
use api::workflows::AppliedWorkflow;

use crate::output::{text, warn};

/// The text of a file that a user has written.
pub(super) fn read_file(file: &Path) -> anyhow::Result<String> {
    textfile::read_to_string(file).with_context(|| file.display().to_string())
}

pub(super) fn select_profile(file: &str, source: String, profile: Option<&str>) -> anyhow::Result<String> {
    Ok(if let Some(profile) = profile { workflow::with_profile(file, &source, profile)? } else { source })
}

/// The source of a valid workflow file with a profile selected, and the name of the workflow.
pub(super) fn compile_file(file: &Path, profile: Option<&str>) -> anyhow::Result<(String, String)> {
    let name = file.display().to_string();
    let source = select_profile(&name, read_file(file)?, profile)?;
    let definition = workflow::compile(&name, &source)?;
    Ok((source, definition.name))
}

/// Prints the warnings in the node's response to a workflow from this file.
pub(super) fn print_warnings(applied: &AppliedWorkflow, file: &Path) {
    for warning in &applied.warnings {
        // The node does not know the name of the file.
        let warning = text(warning).replacen("warning: ", "", 1);
        let position = warning.strip_prefix("workflow:").map(|rest| format!("{}:{rest}", file.display()));
        warn(&position.unwrap_or(warning));
    }
}
