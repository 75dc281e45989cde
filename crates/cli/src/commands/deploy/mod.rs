//! `deploy`: writes the files that run a cluster, or a world, with Compose, Kubernetes or systemd.
//!
//! - **Invariant:** the output depends on the arguments and the files that they name, never on the environment.
//! - **Invariant:** no secret is written, only the names of the variables that hold them.

mod compose;
mod directory;
mod kubernetes;
mod plan;
mod secrets;
mod settings;
mod systemd;

use std::{path::PathBuf, process::ExitCode};

use clap::{Args, Subcommand, ValueEnum};

use self::plan::{Inputs, Plan};
use crate::output::{line, warn};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Write the files that run a cluster and the workers of its workflows. They refer to secrets, and contain none.
    ///
    /// Repeating the command changes nothing. It never overwrites a file that you have changed, unless you pass
    /// --force.
    Generate(GenerateArgs),
}

#[derive(Debug, Args)]
pub(crate) struct GenerateArgs {
    /// What runs the processes.
    #[arg(long, value_enum)]
    target: Target,
    /// Directory for the files.
    #[arg(long, value_name = "DIR")]
    output: PathBuf,
    /// Overwrite files that you have changed.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    inputs: Inputs,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Target {
    /// Docker Compose, on one machine.
    Compose,
    /// The Helm chart, with values.
    Kubernetes,
    /// Units, in a directory for each machine.
    Systemd,
}

pub(crate) fn run(command: Command) -> anyhow::Result<ExitCode> {
    let Command::Generate(GenerateArgs { target, output, force, inputs }) = command;
    let plan = Plan::new(&inputs)?;
    let (mut files, steps) = match target {
        Target::Compose => compose::generate(&plan)?,
        Target::Kubernetes => kubernetes::generate(&plan)?,
        Target::Systemd => systemd::generate(&plan)?,
    };
    let steps = [steps, plan.remaining_steps()].concat().join("\n");
    files.insert(
        "README.txt".into(),
        format!("Written by `orchestra deploy generate`. In this directory:\n\n{steps}\n"),
    );
    let changes = directory::write(&output, &files, force)?;
    plan.warnings().iter().for_each(|warning| warn(warning));
    changes.iter().for_each(line);
    if changes.is_empty() {
        line(format!("{} is up to date", output.display()));
    } else {
        line(format!("\nNext, in {}:\n{steps}", output.display()));
    }
    Ok(ExitCode::SUCCESS)
}
