//! `workflows` and `validate`.

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
};

use api::workflows::{APPLY, DELETE, GET, WorkflowQuery};
use clap::Subcommand;

use super::{
    pages, workflow_diff,
    workflow_files::{compile_file, print_warnings, read_file},
    workflow_import,
};
use crate::{
    Remote,
    client::Problem,
    output::{Format, content, json, line, table, text},
};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Apply a workflow file to the cluster, under the name given in the file.
    Apply {
        /// Workflow file.
        file: PathBuf,
        /// Apply it with the changes of this profile.
        #[arg(long)]
        profile: Option<String>,
        #[command(flatten)]
        remote: Remote,
    },
    /// Show what applying a file would change, by field and step. Exit code 4 if there is a difference.
    Diff {
        /// Workflow file.
        file: PathBuf,
        /// A later version of the file, to compare these two without a node.
        later: Option<PathBuf>,
        /// The profile with which it would be applied.
        #[arg(long, conflicts_with = "later")]
        profile: Option<String>,
        #[command(flatten)]
        remote: Remote,
    },
    /// Delete a workflow. The sessions that have started from it go on.
    Delete {
        /// Name of the workflow.
        name: String,
        #[command(flatten)]
        remote: Remote,
    },
    /// Turn the files of another system into workflows. Does not need a node. Exit code 3 if anything is lost.
    Import(workflow_import::ImportArgs),
    /// Print the JSON Schema of workflow files, for editors. Does not need a node.
    Schema,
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
        Command::Diff { file, later, profile, remote } => return diff(&file, later, profile, &remote).await,
        Command::Delete { name, remote } => {
            remote.client()?.call(&DELETE).path(&name).send().await?;
            line(format!("deleted {name}"));
        }
        Command::Import(args) => return workflow_import::import(args),
        Command::Schema => json(&workflow::schema()),
        Command::Apply { file, profile, remote } => {
            let (source, _) = compile_file(&file, profile.as_deref())?;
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
            let list = pages::workflows(&remote.client()?).await?;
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

async fn diff(
    file: &Path,
    later: Option<PathBuf>,
    profile: Option<String>,
    remote: &Remote,
) -> anyhow::Result<ExitCode> {
    let (source, name) = compile_file(file, profile.as_deref())?;
    let (before, after) = match later {
        Some(later) => (source, compile_file(&later, None)?.0),
        None => match remote.client()?.call(&GET).path(&name).send().await {
            Err(error)
                if error
                    .downcast_ref()
                    .is_some_and(|problem: &Problem| problem.code == "unknown_workflow") =>
            {
                ("{}".to_owned(), source)
            }
            applied => (applied?.body.source, source),
        },
    };
    let (before, after) = (workflow::yaml::parse(&name, &before)?, workflow::yaml::parse(&name, &after)?);
    let mut changes = Vec::new();
    workflow_diff::compare("", &before.json(), &after.json(), &mut changes);
    if remote.output == Format::Json {
        json(&serde_json::json!({"changes": changes}));
    } else {
        for change in &changes {
            line(text(&change.path));
            change.lines().iter().for_each(|changed| line(format!("  {}", text(changed))));
        }
    }
    Ok(if changes.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(4) })
}

/// Compiles a workflow, and each of its profiles.
fn compile_all(file: &str, source: &str) -> Result<machine::Definition, workflow::Errors> {
    let definition = workflow::compile(file, source)?;
    for profile in workflow::profiles(source) {
        workflow::compile(file, &workflow::with_profile(file, source, &profile)?)?;
    }
    Ok(definition)
}

pub(crate) fn validate(files: &[PathBuf]) -> anyhow::Result<ExitCode> {
    let mut invalid = 0;
    for file in files {
        let name = file.display().to_string();
        let source = read_file(file)?;
        match compile_all(&name, &source) {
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
