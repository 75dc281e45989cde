//! `workflows import`: turns the files of another system into workflows and settings.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::{Context as _, anyhow, ensure};
use clap::{Args, ValueEnum};
use import::{File, Kind, Note, Settings};

use super::{arguments::key_value, workflow_files::read_file};
use crate::output::{content, note as print_note, text};

const SETTINGS_FILE: &str = "orchestra.toml";

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum System {
    Orka,
    ConfigurableAgents,
    Orchestra,
}

#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// The system that the files are from.
    #[arg(long, value_enum)]
    from: System,
    /// Its workflows or blocks of settings. For `orchestra`: its configuration, profiles and variables, which make one
    /// workflow.
    #[arg(required = true)]
    files: Vec<PathBuf>,
    /// Directory for the workflows, and for the settings that nodes need. Without it, the workflow is printed, with the
    /// settings as a comment.
    #[arg(long, value_name = "DIRECTORY")]
    out: Option<PathBuf>,
    /// Replace files in that directory.
    #[arg(long, requires = "out")]
    force: bool,
    /// Use another model for one that the files name. May be repeated.
    #[arg(long = "map", value_name = "MODEL=PROVIDER/MODEL", value_parser = key_value)]
    models: Vec<(String, String)>,
}

pub(super) fn import(args: ImportArgs) -> anyhow::Result<ExitCode> {
    let (system, per_workflow) = match args.from {
        System::Orka => (import::System::Orka, 1),
        System::ConfigurableAgents => (import::System::ConfigurableAgents, 1),
        System::Orchestra => (import::System::Orchestra, args.files.len()),
    };
    ensure!(args.out.is_some() || args.files.len() == per_workflow, "several workflows require --out");
    let mut settings = Settings::default();
    for (model, link) in args.models {
        ensure!(link.contains('/'), "--map {model}={link}: expected PROVIDER/MODEL");
        settings.models.insert(model, link);
    }
    let (mut results, mut notes) = (BTreeMap::new(), Vec::new());
    for paths in args.files.chunks(per_workflow) {
        let read = |path: &PathBuf| Ok((path.display().to_string(), read_file(path)?));
        let texts = paths.iter().map(read).collect::<anyhow::Result<Vec<_>>>()?;
        let files: Vec<File<'_>> = texts.iter().map(|(name, text)| File { name, text }).collect();
        let imported = import::workflow(system, &files, &mut settings).map_err(|error| anyhow!(error))?;
        let stem = if args.from == System::Orchestra { Path::new("code") } else { &paths[0] };
        let name = format!("{}.yaml", stem.file_stem().unwrap_or_default().display());
        if let Some(workflow) = imported.workflow {
            ensure!(results.insert(name.clone(), workflow).is_none(), "two of the files would become {name}");
        }
        results.extend(
            imported.environments.into_iter().map(|(profile, lines)| (format!("{profile}.env"), lines)),
        );
        notes.extend(imported.notes);
    }
    let unused = settings.unused_models();
    ensure!(unused.is_empty(), "--map: no role has the model {}", unused.join(", "));
    results.extend(settings.to_toml().map(|toml| (SETTINGS_FILE.to_owned(), toml)));
    match &args.out {
        Some(directory) => write(directory, &results, (args.force, &args.files))?,
        None => content(as_one_text(&results).trim_end()),
    }
    print_notes(&notes);
    let lost = notes.iter().filter(|note| note.kind == Kind::Lost).count();
    if lost > 0 {
        print_note(&format!("the import is incomplete: {lost} lost"));
    }
    Ok(if lost == 0 { ExitCode::SUCCESS } else { ExitCode::from(3) })
}

fn write(
    directory: &Path,
    files: &BTreeMap<String, String>,
    (force, sources): (bool, &[PathBuf]),
) -> anyhow::Result<()> {
    let sources: Vec<PathBuf> = sources.iter().filter_map(|source| source.canonicalize().ok()).collect();
    for path in files.keys().filter_map(|name| directory.join(name).canonicalize().ok()) {
        ensure!(!sources.contains(&path), "{} is being imported: choose another --out", path.display());
        ensure!(force, "{} exists, so nothing was written; --force replaces it", path.display());
    }
    fs::create_dir_all(directory).with_context(|| directory.display().to_string())?;
    for (name, text) in files {
        let path = directory.join(name);
        fs::write(&path, text).with_context(|| path.display().to_string())?;
        print_note(&format!("wrote {}", path.display()));
    }
    Ok(())
}

/// The workflow, followed by the other files as comments.
fn as_one_text(files: &BTreeMap<String, String>) -> String {
    let (workflows, others): (Vec<_>, Vec<_>) = files.iter().partition(|(name, _)| name.ends_with(".yaml"));
    let prefix = if workflows.is_empty() { "" } else { "# " };
    let commented = |(name, text): (&String, &String)| {
        let lines = text.lines().map(|line| format!("{prefix}{line}").trim_end().to_owned() + "\n");
        format!("\n# --- {name}\n{}", lines.collect::<String>())
    };
    workflows.into_iter().map(|(_, source)| source.clone()).chain(others.into_iter().map(commented)).collect()
}

/// Prints every loss, and the other notes once for each field and reason.
fn print_notes(notes: &[Note]) {
    let mut groups: BTreeMap<_, Vec<&Note>> = BTreeMap::new();
    for note in notes {
        let (path, reason) = note.message.split_once(": ").unwrap_or_default();
        let field = path.rsplit('.').next().filter(|field| note.kind != Kind::Lost && !field.ends_with(']'));
        groups.entry((&note.file, note.kind, field.unwrap_or(path), reason)).or_default().push(note);
    }
    let mut groups: Vec<Vec<&Note>> = groups.into_values().collect();
    // Losses come last, where they are seen.
    groups.sort_by_key(|group| (std::cmp::Reverse(group[0].kind), group[0]));
    for group in groups {
        let lines: Vec<String> = group[1..].iter().map(|note| note.line.to_string()).collect();
        let also =
            if lines.is_empty() { String::new() } else { format!(" (also in line {})", lines.join(", ")) };
        print_note(&text(&format!("{}{also}", group[0])));
    }
}
