//! Writes generated files without losing anybody's edits. A manifest records the digest of each as it was generated.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, Permissions},
    io::{self, Write as _},
    os::unix::fs::PermissionsExt as _,
    path::{Component, Path},
};

use anyhow::{Context as _, bail};
use sha2::{Digest as _, Sha256};

/// The text of each file, by its relative path.
pub(super) type Files = BTreeMap<String, String>;

/// In the format of `sha256sum`.
const MANIFEST: &str = ".generated";
/// Never removed, because the user's secrets that it names stay in the directory.
const GITIGNORE: &str = ".gitignore";

/// Brings a directory up to date, and returns a line for each difference. After a refusal, nothing has changed.
pub(super) fn write(directory: &Path, files: &Files, force: bool) -> anyhow::Result<Vec<String>> {
    let manifest =
        String::from_utf8_lossy(&read(&directory.join(MANIFEST))?.unwrap_or_default()).into_owned();
    let recorded: BTreeMap<&str, &str> = manifest
        .lines()
        .filter_map(|line| line.split_once("  "))
        .map(|(digest, path)| (path, digest))
        .collect();
    let is_inside =
        |path: &&str| Path::new(path).components().all(|part| matches!(part, Component::Normal(_)));
    let removable = recorded.keys().copied().filter(is_inside).filter(|path| *path != GITIGNORE);
    let paths: BTreeSet<&str> = removable.chain(files.keys().map(String::as_str)).collect();
    let (mut pending, mut conflicts, mut changes) = (Vec::new(), Vec::new(), Vec::new());
    for path in paths {
        let (text, before) = (files.get(path), recorded.get(path).map(|digest| (*digest).to_owned()));
        let wanted = text.map(|text| digest(text.as_bytes()));
        let found = read(&directory.join(path))?.map(|bytes| digest(&bytes));
        if found == wanted {
            continue;
        }
        if found.is_none() || found == before || (force && wanted.is_some()) {
            pending.push((path, text));
        } else if wanted.is_none() || wanted == before {
            changes.push(format!("kept {path}, which you have changed"));
        } else {
            conflicts.push(path);
        }
    }
    if !conflicts.is_empty() {
        bail!(
            "nothing was written, because that would overwrite your changes to {} in {}; choose another --output, \
             or pass --force",
            conflicts.join(", "),
            directory.display()
        );
    }
    for (path, text) in pending {
        let file = directory.join(path);
        let (verb, result) = match text {
            Some(text) => ("wrote", replace(&file, text)),
            None => ("removed", fs::remove_file(&file)),
        };
        result.with_context(|| file.display().to_string())?;
        changes.push(format!("{verb} {path}"));
    }
    let lines: Vec<String> =
        files.iter().map(|(path, text)| format!("{}  {path}\n", digest(text.as_bytes()))).collect();
    if lines.concat() != manifest {
        let file = directory.join(MANIFEST);
        replace(&file, &lines.concat()).with_context(|| file.display().to_string())?;
    }
    Ok(changes)
}

fn digest(bytes: &[u8]) -> String {
    ids::Digest(Sha256::digest(bytes).into()).to_string()
}

fn read(path: &Path) -> anyhow::Result<Option<Vec<u8>>> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some).with_context(|| path.display().to_string()),
    }
}

/// Replaces a file at once, so that an interrupted run leaves nothing that looks like an edit.
///
/// Everybody may read it whatever the umask, because nodes run as a user of their own.
fn replace(path: &Path, text: &str) -> io::Result<()> {
    let parent = path.parent().unwrap_or_else(|| Path::new("."));
    let missing: Vec<&Path> =
        parent.ancestors().take_while(|above| !above.as_os_str().is_empty() && !above.exists()).collect();
    for directory in missing.into_iter().rev() {
        fs::create_dir_all(directory)?;
        fs::set_permissions(directory, Permissions::from_mode(0o755))?;
    }
    let mut file = tempfile::NamedTempFile::new_in(parent)?;
    file.write_all(text.as_bytes())?;
    file.as_file().set_permissions(Permissions::from_mode(if text.starts_with("#!") {
        0o755
    } else {
        0o644
    }))?;
    file.persist(path)?;
    Ok(())
}
