//! `init`: writes a first workflow, its test and a worker.

use std::{fs, path::PathBuf, process::ExitCode};

use anyhow::{Context as _, ensure};
use clap::Args;

use crate::output::line;

#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    /// Directory for the files. It is created if it is missing.
    #[arg(default_value = ".")]
    directory: PathBuf,
    /// Replace files that exist.
    #[arg(long)]
    force: bool,
}

pub(crate) fn init(args: &InitArgs) -> anyhow::Result<ExitCode> {
    let schema = format!("{:#}\n", workflow::schema());
    let files = [
        ("reply.yaml", include_str!("reply.yaml")),
        ("reply.test.yaml", include_str!("reply.test.yaml")),
        ("send.sh", include_str!("send.sh")),
        ("workflow.schema.json", &schema),
    ]
    .map(|(name, content)| (args.directory.join(name), content));
    for (path, _) in &files {
        let is_free = args.force || path.symlink_metadata().is_err();
        ensure!(is_free, "{} exists, so nothing was written; --force replaces it", path.display());
    }
    fs::create_dir_all(&args.directory).with_context(|| args.directory.display().to_string())?;
    for (path, content) in files {
        fs::write(&path, content).with_context(|| path.display().to_string())?;
        line(format!("wrote {}", path.display()));
    }
    line(
        "\nNext, in that directory:\n  orchestra test\n  orchestra dev &\n  \
         orchestra run-worker --queue outbox -- sh send.sh &\n  \
         orchestra run reply.yaml '{\"question\": \"Where is my parcel?\"}'",
    );
    Ok(ExitCode::SUCCESS)
}
