//! Input and output files of sessions: the project files sent as context, and the result files written.

use std::{
    fs,
    path::{Component, Path, PathBuf},
};

use anyhow::{Context as _, bail};
use ignore::{
    Match,
    gitignore::{Gitignore, GitignoreBuilder},
};
use serde_json::{Value, json};

use crate::overwrite;

/// Maximum size of a file.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// Maximum size of all files together.
const TOTAL_BYTES_MAX: usize = 16 << 20;
/// Patterns that are never sent, in `.gitignore` syntax, whatever the project's own ignore files say: generated or
/// downloaded files, version control, and secrets.
const NEVER: [(&str, &str); 3] = [
    (
        "generated or downloaded",
        "target/ node_modules/ bower_components/ vendor/ .venv/ venv/ __pycache__/ .tox/ .gradle/ .terraform/ dist/ \
         build/ .orchestra/",
    ),
    ("version control", ".git .hg/ .svn/ .jj/ .bzr/ CVS/"),
    (
        "may contain secrets",
        ".env* *.env *.pem *.key *.p12 *.pfx *.jks *.keystore *.kdbx *.ppk *.gpg id_rsa* id_dsa* id_ecdsa* \
         id_ed25519* .ssh/ .aws/ .azure/ .gnupg/ .kube/ .docker/ **/.config/gcloud/ .npmrc .yarnrc* .pypirc .netrc \
         _netrc .pgpass .my.cnf .htpasswd .git-credentials .dockercfg .s3cfg .boto .vault-token \
         **/.cargo/credentials* auth.json credentials credentials.* *credentials.json secrets.* secret.* *.secret \
         service-account*.json client_secret*.json *.tfstate* *.tfvars",
    ),
];
/// Names of ignore files; later ones take precedence.
const IGNORE_FILES: [&str; 2] = [".gitignore", ".orchestraignore"];

/// The files of a directory, and why others were skipped.
pub(crate) struct Files {
    pub(crate) files: Vec<Value>,
    pub(crate) skipped: Vec<String>,
}

/// Reads the text files of a directory, sorted by path.
pub(crate) fn read(root: &Path) -> anyhow::Result<Files> {
    if !root.is_dir() {
        bail!("--workdir {}: not a directory", root.display());
    }
    let root = &root.canonicalize().with_context(|| root.display().to_string())?;
    let mut walk =
        Walk { root, ignored: Vec::new(), never: Vec::new(), paths: Vec::new(), skipped: Vec::new() };
    for (reason, patterns) in NEVER {
        let mut builder = GitignoreBuilder::new(root);
        for pattern in patterns.split_whitespace() {
            builder.add_line(None, pattern)?;
        }
        walk.never.push((reason, builder.build()?));
    }
    walk.add_parent_rules()?;
    walk.directory(root)?;
    let Walk { mut paths, mut skipped, .. } = walk;
    paths.sort();
    let (mut files, mut total) = (Vec::new(), 0);
    for path in paths {
        let full = root.join(&path);
        let name = path.to_string_lossy().into_owned();
        let len = fs::metadata(&full).with_context(|| full.display().to_string())?.len();
        if len > FILE_BYTES_MAX {
            skipped.push(format!("{name}: larger than {FILE_BYTES_MAX} bytes"));
            continue;
        }
        let Ok(content) = fs::read_to_string(&full) else {
            skipped.push(format!("{name}: not text"));
            continue;
        };
        if content.lines().any(|line| line.starts_with("-----BEGIN ") && line.contains("PRIVATE KEY")) {
            skipped.push(format!("{name}: contains a private key"));
            continue;
        }
        // The limit counts JSON text with its escapes, as in the session's input.
        let file = json!({"path": name, "content": content});
        let bytes = file.to_string().len();
        if total + bytes > TOTAL_BYTES_MAX {
            skipped.push(format!("{name}: beyond the limit of {TOTAL_BYTES_MAX} bytes per session"));
            continue;
        }
        total += bytes;
        files.push(file);
    }
    Ok(Files { files, skipped })
}

struct Walk<'a> {
    root: &'a Path,
    /// Ignore rules of the enclosing directories, innermost last.
    ignored: Vec<Gitignore>,
    never: Vec<(&'static str, Gitignore)>,
    paths: Vec<PathBuf>,
    skipped: Vec<String>,
}

impl Walk<'_> {
    /// Adds the ignore rules of the directories above the root, if it is part of a Git repository.
    fn add_parent_rules(&mut self) -> anyhow::Result<()> {
        let above: Vec<&Path> = self.root.ancestors().skip(1).collect();
        let Some(top) = self.root.ancestors().position(|directory| directory.join(".git").exists()) else {
            return Ok(());
        };
        for directory in above[..top].iter().rev() {
            self.ignored.push(ignore_rules(directory)?);
        }
        Ok(())
    }

    /// Walks a directory. Does not follow symbolic links, which may lead out of it or form cycles.
    fn directory(&mut self, directory: &Path) -> anyhow::Result<()> {
        self.ignored.push(ignore_rules(directory)?);
        let mut entries = fs::read_dir(directory)
            .and_then(Iterator::collect::<Result<Vec<_>, _>>)
            .with_context(|| directory.display().to_string())?;
        entries.sort_by_key(fs::DirEntry::file_name);
        for entry in entries {
            let (path, kind) = (entry.path(), entry.file_type()?);
            let name = path.strip_prefix(self.root).unwrap_or(&path).to_owned();
            if let Some(reason) = self.reason(&path, kind.is_dir()) {
                self.skipped.push(format!("{}: {reason}", name.display()));
            } else if kind.is_dir() {
                self.directory(&path)?;
            } else if kind.is_file() {
                self.paths.push(name);
            }
        }
        self.ignored.pop();
        Ok(())
    }

    /// Returns why a path is skipped, if it is.
    fn reason(&self, path: &Path, is_dir: bool) -> Option<String> {
        let never = self.never.iter().find(|(_, never)| never.matched(path, is_dir).is_ignore());
        if let Some((reason, _)) = never {
            return Some((*reason).to_owned());
        }
        // The innermost rule that matches the path decides.
        let decided =
            self.ignored.iter().rev().map(|ignored| ignored.matched(path, is_dir)).find(|of| !of.is_none());
        let Some(Match::Ignore(glob)) = decided else { return None };
        let by = glob.from().and_then(Path::file_name).unwrap_or_default();
        Some(format!("ignored by `{}` in {}", glob.original(), by.display()))
    }
}

/// Reads the ignore files of a directory.
fn ignore_rules(directory: &Path) -> anyhow::Result<Gitignore> {
    let mut builder = GitignoreBuilder::new(directory);
    for file in IGNORE_FILES.map(|name| directory.join(name)).iter().filter(|file| file.is_file()) {
        if let Some(error) = builder.add(file) {
            bail!("{}: {error}", file.display());
        }
    }
    Ok(builder.build()?)
}

/// Writes a result file. Refuses paths outside `root`, and replaces a file only if the session has seen what it has:
/// `sent` are the files of its input.
pub(crate) fn write(root: &Path, path: &str, content: &str, sent: &[Value]) -> anyhow::Result<PathBuf> {
    let relative = checked(path)?;
    fs::create_dir_all(root).with_context(|| root.display().to_string())?;
    let mut at = root.to_owned();
    let parts: Vec<_> = relative.components().collect();
    for (place, part) in parts.iter().enumerate() {
        at.push(part);
        match fs::symlink_metadata(&at) {
            Ok(found) if found.is_symlink() => {
                bail!("refusing to write {path:?}: {} is a symbolic link", at.display());
            }
            Ok(_) => {}
            Err(_) if place + 1 < parts.len() => {
                fs::create_dir(&at).with_context(|| at.display().to_string())?;
            }
            Err(_) => {}
        }
    }
    let is_same_path = |file: &&Value| {
        file["path"].as_str().and_then(|path| checked(path).ok()).is_some_and(|path| path == relative)
    };
    let mut known =
        sent.iter().filter(is_same_path).filter_map(|file| file["content"].as_str()).chain([content]);
    if !overwrite::is_safe(&at, |found| known.any(|known| known.as_bytes() == found))? {
        bail!("kept {}, because the session was not sent what it contains", at.display());
    }
    fs::write(&at, content).with_context(|| at.display().to_string())?;
    Ok(at)
}

/// Checks that a path is relative and has no `..`.
fn checked(path: &str) -> anyhow::Result<PathBuf> {
    let mut checked = PathBuf::new();
    for part in Path::new(path).components() {
        match part {
            Component::Normal(part) => checked.push(part),
            Component::CurDir => {}
            Component::ParentDir | Component::RootDir | Component::Prefix(_) => {
                bail!("refusing to write {path:?}: the path must be relative and must not contain `..`");
            }
        }
    }
    if checked.as_os_str().is_empty() || path.contains('\0') {
        bail!("refusing to write {path:?}: invalid path");
    }
    Ok(checked)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_outside_the_root_are_refused() {
        let temp = tempfile::tempdir().unwrap();
        let out = temp.path().join("out");
        assert_eq!(write(&out, "a/b.txt", "x", &[]).unwrap(), out.join("a/b.txt"));
        assert_eq!(write(&out, "./a/b.txt", "x", &[]).unwrap(), out.join("a/b.txt"));
        for path in ["../x", "a/../../x", "/etc/x", "", ".", "a\0b"] {
            assert!(write(&out, path, "x", &[]).is_err(), "{path:?}");
        }
        std::os::unix::fs::symlink(temp.path(), out.join("link")).unwrap();
        assert!(write(&out, "link/x", "x", &[]).is_err());
        std::os::unix::fs::symlink(temp.path().join("target"), out.join("file")).unwrap();
        assert!(write(&out, "file", "x", &[]).is_err());
        assert!(!temp.path().join("x").exists() && !temp.path().join("target").exists());
    }

    #[test]
    fn reads_text_files_and_lists_skipped_ones() {
        let temp = tempfile::tempdir().unwrap();
        let project = temp.path().join("repository/project");
        for directory in ["src/generated", "target", "logs", "../.git"] {
            fs::create_dir_all(project.join(directory)).unwrap();
        }
        for (path, content) in [
            ("../.gitignore", "*.private\n/project/logs/\n"),
            (".gitignore", "src/generated/*\n!src/generated/kept.py\n"),
            (".orchestraignore", "fixtures.json\n"),
            ("a.txt", "a"),
            ("src/b.py", "b"),
            ("src/generated/c.py", "made"),
            ("src/generated/kept.py", "kept"),
            ("target/x", "x"),
            ("logs/today", "x"),
            ("notes.private", "x"),
            ("fixtures.json", "[]"),
            (".env.local", "KEY=x"),
            ("src/id_ed25519", "x"),
            ("notes.txt", "a\n-----BEGIN OPENSSH PRIVATE KEY-----\nx"),
        ] {
            fs::write(project.join(path), content).unwrap();
        }
        fs::write(project.join("binary"), [0xff, 0xfe]).unwrap();
        fs::write(project.join("big"), vec![b'x'; (1 << 20) + 1]).unwrap();
        let files = read(&project).unwrap();
        let names: Vec<_> = files.files.iter().map(|file| file["path"].as_str().unwrap()).collect();
        assert_eq!(names, [".gitignore", ".orchestraignore", "a.txt", "src/b.py", "src/generated/kept.py"]);
        let skipped = |name: &str, reason: &str| {
            let line = files.skipped.iter().find(|line| line.starts_with(&format!("{name}: ")));
            assert!(line.is_some_and(|line| line.contains(reason)), "{name}: {:?}", files.skipped);
        };
        skipped(".env.local", "may contain secrets");
        skipped("src/id_ed25519", "may contain secrets");
        skipped("notes.txt", "contains a private key");
        skipped("target", "generated or downloaded");
        skipped("logs", "ignored by `/project/logs/` in .gitignore");
        skipped("notes.private", "ignored by `*.private` in .gitignore");
        skipped("fixtures.json", "in .orchestraignore");
        skipped("src/generated/c.py", "ignored by `src/generated/*` in .gitignore");
        skipped("binary", "not text");
        skipped("big", "larger than");
        assert_eq!(files.skipped.len(), 10, "{:?}", files.skipped);
    }
}
