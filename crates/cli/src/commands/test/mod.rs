//! `test`: runs workflows with scripted answers, without a node.

mod case;
mod junit;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use engine::scripted;
use tokio::time::Instant;

use self::case::{Case, span};
use super::workflow_files::{read_file, select_profile};
use crate::{
    output::{line, message, text},
    overwrite,
};

const SUFFIXES: [&str; 3] = [".test.yaml", ".test.yml", ".test.json"];

#[derive(Debug, Args)]
pub(crate) struct TestArgs {
    /// Test files, or directories in which to find all `*.test.yaml`.
    #[arg(default_value = ".")]
    paths: Vec<PathBuf>,
    /// Run only the cases whose names contain this text.
    #[arg(long, value_name = "TEXT")]
    only: Option<String>,
    /// Write the results to this file, as JUnit XML. It may replace only an earlier report.
    #[arg(long, value_name = "FILE")]
    junit: Option<PathBuf>,
    /// Fail unless the cases of each file complete this percentage of their workflow's steps.
    #[arg(long, value_name = "PERCENT", default_value_t = 0, value_parser = clap::value_parser!(u8).range(..=100))]
    min_coverage: u8,
}

/// The result of a case.
struct Verdict {
    name: String,
    /// Empty if it has passed.
    problems: Vec<String>,
    took: Duration,
}

pub(crate) fn test(args: &TestArgs) -> anyhow::Result<ExitCode> {
    if let Some(file) = &args.junit {
        let is_free = overwrite::is_safe(file, |found| found.starts_with(junit::HEADER.as_bytes()))?;
        ensure!(
            is_free,
            "--junit {}: it exists, and is no earlier report; name another file",
            file.display()
        );
    }
    let mut suites = Vec::new();
    for file in find(&args.paths)? {
        let name = file.display().to_string();
        line(text(&name));
        let verdicts = run_file(&file, args).unwrap_or_else(|error| {
            let problems = vec![format!("{error:#}")];
            vec![report(Verdict { name: "the file".to_owned(), problems, took: Duration::ZERO }, "")]
        });
        suites.push((name, verdicts));
    }
    if let Some(file) = &args.junit {
        std::fs::write(file, junit::report(&suites)).with_context(|| file.display().to_string())?;
    }
    let verdicts = || suites.iter().flat_map(|(_, verdicts)| verdicts);
    let (all, failed) =
        (verdicts().count(), verdicts().filter(|verdict| !verdict.problems.is_empty()).count());
    ensure!(all > 0, "--only: no case has such a name");
    line(format!("{} passed, {failed} failed", all - failed));
    Ok(if failed == 0 { ExitCode::SUCCESS } else { ExitCode::from(3) })
}

fn find(paths: &[PathBuf]) -> anyhow::Result<BTreeSet<PathBuf>> {
    let mut files = BTreeSet::new();
    for path in paths {
        for entry in ignore::Walk::new(path) {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy();
            let is_test = entry.depth() == 0 || SUFFIXES.iter().any(|suffix| name.ends_with(suffix));
            files.extend((is_test && !entry.path().is_dir()).then(|| entry.path().to_owned()));
        }
    }
    ensure!(!files.is_empty(), "found no file named *.test.yaml; `orchestra init` writes an example");
    Ok(files)
}

/// `NAME.yaml` for `NAME.test.yaml`.
fn workflow_of(file: &Path) -> anyhow::Result<PathBuf> {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    let stem = SUFFIXES.iter().find_map(|suffix| name.strip_suffix(suffix));
    let stem =
        stem.context("a test that is not named NAME.test.yaml requires `workflow`, the file that it tests")?;
    let candidates =
        ["yaml", "yml", "json"].map(|extension| file.with_file_name(format!("{stem}.{extension}")));
    Ok(candidates.iter().find(|candidate| candidate.exists()).unwrap_or(&candidates[0]).clone())
}

fn run_file(file: &Path, args: &TestArgs) -> anyhow::Result<Vec<Verdict>> {
    let name = file.display().to_string();
    let root = workflow::yaml::parse(&name, &read_file(file)?)?;
    let given = root.get("workflow").text();
    let cases: Vec<Case> =
        root.get("cases").items().iter().zip(1..).map(|(case, at)| Case::read(case, at)).collect();
    ensure!(!cases.is_empty(), "{name}: a test requires `cases`");
    let errors: Vec<String> = root.unread(&name).iter().map(ToString::to_string).collect();
    if !errors.is_empty() {
        bail!("{}", errors.join("\n"));
    }
    let workflow = given.map_or_else(|| workflow_of(file), |path| Ok(file.with_file_name(path)))?;
    let (source, workflow) = (read_file(&workflow)?, workflow.display().to_string());
    let definition = workflow::compile(&workflow, &source)?;
    let mut missed: BTreeMap<u16, &str> =
        (0..).zip(definition.nodes.iter().map(|node| &*node.name)).collect();
    let mut verdicts = Vec::new();
    for case in
        cases.into_iter().filter(|case| args.only.as_ref().is_none_or(|only| case.name.contains(only)))
    {
        let began = Instant::now();
        let selected = select_profile(&workflow, source.clone(), case.profile.as_deref())?;
        let selected = workflow::compile(&workflow, &selected)?;
        let run = case.unknown_name(&selected).map_or_else(|| scripted::run(&selected, case.script), Err);
        let (problems, elapsed) = match run {
            Ok(run) => {
                for visit in &run.completed {
                    missed.remove(&visit.node);
                }
                (case.expected.mismatches(&selected, &run), format!(" ({})", span(run.elapsed_ms)))
            }
            Err(problem) => (vec![problem], String::new()),
        };
        verdicts.push(report(Verdict { name: case.name, problems, took: began.elapsed() }, &elapsed));
    }
    let (all, reached) = (definition.nodes.len(), definition.nodes.len() - missed.len());
    let missed: Vec<&str> = missed.into_values().take(20).collect();
    let missed = if missed.is_empty() { String::new() } else { format!("; not {}", missed.join(", ")) };
    line(format!("  completed {reached} of {all} steps{missed}"));
    if reached * 100 < all * usize::from(args.min_coverage) {
        let problems =
            vec![format!("expected {} % of the steps; found {reached} of {all}", args.min_coverage)];
        verdicts.push(report(Verdict { name: "coverage".to_owned(), problems, took: Duration::ZERO }, ""));
    }
    Ok(verdicts)
}

/// Prints a verdict, and returns it.
fn report(verdict: Verdict, elapsed: &str) -> Verdict {
    let word = if verdict.problems.is_empty() { "ok    " } else { "FAILED" };
    line(format!("  {word} {}{elapsed}", text(&verdict.name)));
    verdict.problems.iter().for_each(|problem| line(format!("    {}", message(problem))));
    verdict
}
