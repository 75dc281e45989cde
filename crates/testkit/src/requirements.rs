//! Programs that some tests need.

use std::{
    io::{self, Write as _},
    path::{Path, PathBuf},
};

/// Says on stderr that a test does not run, because it needs something that is missing here.
///
/// # Panics
///
/// In CI, which must run every test.
pub fn not_run(needs: &str) {
    assert!(std::env::var_os("CI").is_none(), "missing in CI: {needs}");
    // Not through a macro such as `eprintln!`: the test runner hides that output of passing tests.
    let _ = writeln!(io::stderr(), "NOT RUN: a test that needs {needs}");
}

/// The directories above a program that cargo has built, as far as the target directory. The deepest programs are
/// tests, in `PROFILE/build/PACKAGE/HASH/out`. `build` is left out: its `redis` is the crate, not the server.
pub(crate) fn build_directories(program: &Path) -> impl Iterator<Item = &Path> {
    program.ancestors().skip(1).take(6).filter(|directory| !directory.ends_with("build"))
}

/// A directory that a script has put into the target directory.
pub(crate) fn installed(name: &str) -> Option<PathBuf> {
    let running = std::env::current_exe().ok()?;
    let mut directories = build_directories(&running).map(|directory| directory.join(name));
    directories.find(|directory| directory.is_dir())
}

/// The program of the previous release. Tests run both releases in one cluster. `None`, with a message, if it has not
/// been built.
///
/// # Panics
///
/// Like [`not_run`].
#[must_use]
pub fn previous_binary() -> Option<PathBuf> {
    let found = installed("previous").and_then(|directory| {
        std::fs::read_dir(directory).ok()?.find_map(|entry| {
            let path = entry.ok()?.path();
            (path.is_file() && path.extension().is_none_or(|extension| extension != "new")).then_some(path)
        })
    });
    if found.is_none() {
        not_run("the previous release, which `deploy/dev/previous.sh` builds");
    }
    found
}

/// The Python of an environment that `make test` installs. `None`, with a message, if it has not.
///
/// # Panics
///
/// Like [`not_run`].
#[must_use]
pub fn python_with(environment: &str) -> Option<PathBuf> {
    let found =
        installed(&format!("environments/{environment}")).filter(|found| found.join("installed").is_file());
    if found.is_none() {
        not_run(&format!("the Python environment {environment}, which `make test` installs"));
    }
    found.map(|directory| directory.join("bin/python"))
}
