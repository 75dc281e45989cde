//! Processes with a wrong wall clock, through `libfaketime`.

use std::path::Path;

use crate::not_run;

const LIBRARY: &str = "faketime/libfaketimeMT.so.1";

/// Returns the environment that shifts a process's wall clock by `offset` (`"+3600s"`) and leaves its monotonic
/// clock alone. Returns `None`, with a message, if the library is missing.
///
/// # Panics
///
/// The library is missing in CI.
#[must_use]
pub fn skewed_clock(offset: &str) -> Option<Vec<(String, String)>> {
    let libraries =
        [format!("/usr/lib/{}-linux-gnu", std::env::consts::ARCH), "/usr/lib".into(), "/usr/lib64".into()];
    let found =
        libraries.iter().map(|directory| Path::new(directory).join(LIBRARY)).find(|path| path.is_file());
    let Some(library) = found else {
        not_run("libfaketime, which `deploy/dev/setup.sh testing` installs");
        return None;
    };
    let set = [
        ("LD_PRELOAD", library.display().to_string()),
        ("FAKETIME", offset.to_owned()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
    ];
    Some(set.into_iter().map(|(name, value)| (name.to_owned(), value)).collect())
}

/// Removes the shared memory and the semaphore that the library leaves behind when a process is killed.
pub(crate) fn clean_up(pid: u32) {
    // The id may belong to another process by now.
    if Path::new(&format!("/proc/{pid}")).exists() {
        return;
    }
    for name in ["faketime_shm", "sem.faketime_sem"] {
        // Most processes run without the library.
        let _ = std::fs::remove_file(format!("/dev/shm/{name}_{pid}"));
    }
}
