//! `workflows` and `validate`.

use std::{path::PathBuf, process::ExitCode};

use anyhow::Context as _;
use api::workflows::{APPLY, AppliedWorkflow, GET, LIST, WorkflowQuery};
use clap::Subcommand;

use crate::{
    Remote,
    output::{Format, content, json, line, table, text, warn},
};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Apply a workflow file to the cluster, under the name given in the file.
    Apply {
        /// Workflow file.
        file: PathBuf,
        #[command(flatten)]
        remote: Remote,
    },
    /// List workflows.
    List {
        #[command(flatten)]
        remote: Remote,
    },
    /// Print a workflow's source.
    Show {
        /// Name of the workflow.
        name: String,
        /// One of its latest 20 versions. Default: the latest.
        #[arg(long, value_name = "NUMBER")]
        at_version: Option<u32>,
        #[command(flatten)]
        remote: Remote,
    },
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Apply { file, remote } => {
            let source = std::fs::read_to_string(&file).with_context(|| file.display().to_string())?;
            workflow::compile(&file.display().to_string(), &source)?;
            let applied = remote.client()?.call(&APPLY).bytes("application/yaml", source).send().await?;
            print_warnings(&applied.body, &file);
            match remote.output {
                Format::Json => json(&applied.json),
                Format::Table | Format::Markdown => {
                    line(format!("{} version {}", text(&applied.body.name), applied.body.version));
                }
            }
        }
        Command::List { remote } => {
            let list = remote.client()?.call(&LIST).send().await?;
            match remote.output {
                Format::Json => json(&list.json),
                Format::Table | Format::Markdown => {
                    let rows = list.body.workflows.iter().map(|workflow| {
                        [text(&workflow.name), text(&workflow.version), text(&workflow.applied_at)]
                    });
                    table(&["workflow", "version", "applied"], rows);
                }
            }
        }
        Command::Show { name, at_version, remote } => {
            let query = WorkflowQuery { version: at_version };
            let shown = remote.client()?.call(&GET).path(name).query(&query).send().await?;
            match remote.output {
                Format::Json => json(&shown.json),
                Format::Table | Format::Markdown => content(&shown.body.source),
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

pub(crate) fn validate(files: &[PathBuf]) -> anyhow::Result<ExitCode> {
    let mut invalid = 0;
    for file in files {
        let name = file.display().to_string();
        let source = std::fs::read_to_string(file).with_context(|| name.clone())?;
        match workflow::compile(&name, &source) {
            Ok(definition) => {
                workflow::warnings(&name, &source).into_iter().for_each(line);
                line(format!(
                    "{name}: workflow `{}` is valid, {} steps",
                    definition.name,
                    definition.nodes.len()
                ));
            }
            Err(error) => {
                invalid += 1;
                line(error);
            }
        }
    }
    Ok(if invalid == 0 { ExitCode::SUCCESS } else { ExitCode::from(4) })
}

/// Prints the warnings in the node's response to a workflow from this file.
pub(super) fn print_warnings(applied: &AppliedWorkflow, file: &std::path::Path) {
    for warning in &applied.warnings {
        // The node does not know the name of the file.
        let warning = text(warning).replacen("warning: ", "", 1);
        let position = warning.strip_prefix("workflow:").map(|rest| format!("{}:{rest}", file.display()));
        warn(&position.unwrap_or(warning));
    }
}
