//! Working directories of runs, in the system's temporary directory. Their names contain the process id of
//! the run, so that the next run can clean up after a killed one, mounts included. Directories of runs with
//! violations are kept.

use std::{fs, path::Path};

use anyhow::Context as _;
use rustix::mount::{UnmountFlags, unmount};
use tempfile::TempDir;

use crate::Verdict;

const PREFIX: &str = "orchestra-chaos-";
/// Marks the directory of a run with violations.
const VERDICT_FILE: &str = "verdict.txt";

/// Creates a directory for a run. Dropping it deletes it.
pub(crate) fn directory(kind: &str) -> anyhow::Result<TempDir> {
    let temporary = std::env::temp_dir();
    remove_stale(&temporary)
        .with_context(|| format!("remove stale directories in {}", temporary.display()))?;
    let prefix = format!("{PREFIX}{}-{kind}-", std::process::id());
    Ok(tempfile::Builder::new().prefix(&prefix).tempdir_in(temporary)?)
}

/// Keeps the directory of a failed run, and writes the verdict into it.
pub(crate) fn keep_if_failed(mut verdict: Verdict, directory: TempDir) -> Verdict {
    if !verdict.passed() {
        // Best effort: the verdict is printed as well, and a full disk must not hide it.
        let _ = fs::write(directory.path().join(VERDICT_FILE), verdict.to_string());
        verdict.kept = Some(directory.keep());
    }
    verdict
}

fn remove_stale(temporary: &Path) -> anyhow::Result<()> {
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    for entry in fs::read_dir(temporary)? {
        let entry = entry?;
        let (name, path) = (entry.file_name(), entry.path());
        let run =
            name.to_str().and_then(|name| name.strip_prefix(PREFIX)?.split('-').next()?.parse::<u32>().ok());
        let Some(run) = run else { continue };
        if Path::new("/proc").join(run.to_string()).exists() || path.join(VERDICT_FILE).exists() {
            continue;
        }
        let places = mounts.lines().filter_map(|line| line.split(' ').nth(1));
        for place in places.filter(|place| Path::new(place).starts_with(&path)) {
            unmount(place, UnmountFlags::DETACH).with_context(|| format!("unmount {place}"))?;
        }
        fs::remove_dir_all(&path).with_context(|| format!("remove {}", path.display()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic fails the test")]

    use super::*;

    #[test]
    fn only_directories_of_finished_runs_are_removed() {
        let temp = tempfile::tempdir().unwrap();
        let at = |name: String| {
            let path = temp.path().join(name);
            fs::create_dir(&path).unwrap();
            fs::write(path.join("log"), "log").unwrap();
            path
        };
        // Above the highest process id that the system assigns.
        let finished = at(format!("{PREFIX}4194305-cluster-a"));
        let failed = at(format!("{PREFIX}4194305-cluster-b"));
        fs::write(failed.join(VERDICT_FILE), "VIOLATION").unwrap();
        let running = at(format!("{PREFIX}{}-cluster-c", std::process::id()));
        let others = at("orchestra-data".to_owned());
        remove_stale(temp.path()).unwrap();
        assert!(!finished.exists());
        assert!(failed.exists() && running.exists() && others.exists());
    }

    #[test]
    fn directory_is_kept_only_after_a_violation() {
        let verdict = Verdict::default();
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().to_owned();
        assert!(keep_if_failed(verdict, directory).kept.is_none());
        assert!(!path.exists());
        let directory = tempfile::tempdir().unwrap();
        let verdict = Verdict { violations: vec!["a session is lost".into()], ..Verdict::default() };
        let kept = keep_if_failed(verdict, directory).kept.unwrap();
        assert!(fs::read_to_string(kept.join(VERDICT_FILE)).unwrap().contains("a session is lost"));
        fs::remove_dir_all(kept).unwrap();
    }
}
