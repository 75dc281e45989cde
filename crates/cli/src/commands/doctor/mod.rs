//! `doctor`.

mod bundle;
mod checks;
#[cfg(test)]
mod runbooks;

use std::{path::PathBuf, process::ExitCode};

use api::doctor::{Finding, FindingStatus};
use clap::{Args, Subcommand};

use crate::{
    Remote,
    output::{Format, json as print_json, line, message, table, text},
};

#[derive(Debug, Args)]
pub(crate) struct DoctorArgs {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    options: Options,
    #[command(flatten)]
    remote: Remote,
}

#[derive(Debug, Args)]
struct Options {
    /// Configuration file to check.
    #[arg(long, env = "ORCHESTRA_CONFIG")]
    config: Option<PathBuf>,
    /// Let every node also call a model of each provider, which costs a few tokens.
    #[arg(long)]
    probe: bool,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Write the results, the nodes' configurations and the state of the cluster to one JSON file, without secrets or
    /// the contents of sessions. Exit code 0 once it is written, whatever the checks have found.
    Bundle {
        /// File to create; must not exist yet. Default: orchestra-doctor-TIME.json.
        file: Option<PathBuf>,
        #[command(flatten)]
        options: Options,
    },
}

/// Prints the result of each check. Returns exit code 4 if one failed, or could not run.
pub(crate) async fn doctor(args: DoctorArgs) -> anyhow::Result<ExitCode> {
    let DoctorArgs { command, options, remote } = args;
    let client = remote.client()?;
    if let Some(Command::Bundle { file, options: own }) = command {
        let options = Options { config: own.config.or(options.config), probe: own.probe || options.probe };
        Box::pin(bundle::write(&client, &remote, &options, file)).await?;
        return Ok(ExitCode::SUCCESS);
    }
    let report = Box::pin(checks::run(&client, &options)).await;
    match remote.output {
        Format::Json => print_json(&report),
        Format::Markdown => table(&["status", "check", "found", "what to do"], report.checks.iter().map(row)),
        Format::Table => print(&report.checks, remote.wide),
    }
    Ok(if report.status == FindingStatus::Failed { ExitCode::from(4) } else { ExitCode::SUCCESS })
}

/// Prints the worst results last, where they stay on the screen. Unless `wide`, a check that has passed on several
/// nodes takes one line.
fn print(findings: &[Finding], wide: bool) {
    let mut groups: Vec<(&Finding, usize)> = Vec::new();
    for finding in findings {
        let known = groups.iter().position(|(first, _)| !wide && have_passed_alike(first, finding));
        match known {
            Some(index) => groups[index].1 += 1,
            None => groups.push((finding, 1)),
        }
    }
    groups.sort_by_key(|(finding, _)| finding.status);
    for (finding, nodes) in groups {
        let detail = match nodes {
            1 => format!("{}: {}", title_with_node(finding), message(&finding.detail)),
            _ => format!("{}: on {nodes} nodes", title(finding)),
        };
        line(format!("{:7} {detail}", status_name(finding.status)));
        if let Some(remedy) = &finding.remedy {
            let label = if finding.status == FindingStatus::Ok { "advice" } else { "to do" };
            line(format!("        {label}: {}", message(remedy)));
        }
    }
    line(format!("\n{}", summary(findings)));
}

fn have_passed_alike(first: &Finding, second: &Finding) -> bool {
    [first, second].iter().all(|finding| finding.status == FindingStatus::Ok && finding.node.is_some())
        && (&first.check, &first.subject, &first.remedy) == (&second.check, &second.subject, &second.remedy)
}

fn summary(findings: &[Finding]) -> String {
    let count = |status| findings.iter().filter(|finding| finding.status == status).count();
    let [ok, skipped, warned, failed] =
        [FindingStatus::Ok, FindingStatus::Skipped, FindingStatus::Warning, FindingStatus::Failed].map(count);
    format!("{ok} ok, {skipped} skipped, {warned} with a warning, {failed} failed")
}

fn row(finding: &Finding) -> [String; 4] {
    [
        status_name(finding.status).to_owned(),
        title_with_node(finding),
        text(&finding.detail),
        text(&finding.remedy),
    ]
}

fn status_name(status: FindingStatus) -> &'static str {
    match status {
        FindingStatus::Ok => "ok",
        FindingStatus::Skipped => "skipped",
        FindingStatus::Warning => "warning",
        FindingStatus::Failed => "FAILED",
    }
}

fn title(finding: &Finding) -> String {
    match &finding.subject {
        Some(subject) => format!("{} {}", text(&finding.check), text(subject)),
        None => text(&finding.check),
    }
}

fn title_with_node(finding: &Finding) -> String {
    match &finding.node {
        Some(node) => format!("{} (node {})", title(finding), text(node)),
        None => title(finding),
    }
}
