//! How table files reach the disk.

use std::{io::ErrorKind, process::Command};

use ids::{ShardId, StepId};
use machine::{Key, Row, Tables as _};

use crate::{
    full_disk::noise,
    state::{open, session},
};

/// Set in the traced process, to the directory of its database.
const TRACED: &str = "TRACED_DATABASE";

/// `RocksDB` accepts `bytes_per_sync` even if it was compiled without support (`deploy/dev/cxx.sh`). Only the system
/// calls show the difference, so the test runs itself under `strace`.
#[test]
fn tables_are_written_back_as_they_grow() {
    if let Some(directory) = std::env::var_os(TRACED) {
        let db = open(directory.as_ref());
        let (mut batch, mut noise) = (db.batch(ShardId(0)), noise());
        // 10 MB in all.
        for number in 0..1_000 {
            batch.put(Key::Item(session(1), StepId::default(), number), Row::Item(noise()));
        }
        batch.commit(b"applied").unwrap();
        return db.flush().unwrap();
    }
    let temp = tempfile::tempdir().unwrap();
    let traced = Command::new("strace")
        .args(["--follow-forks", "--trace=sync_file_range"])
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", "write_back::tables_are_written_back_as_they_grow"])
        .env(TRACED, temp.path())
        .output();
    let traced = match traced {
        Err(error) if error.kind() == ErrorKind::NotFound => return testkit::not_run("strace"),
        traced => traced.unwrap(),
    };
    let calls = String::from_utf8_lossy(&traced.stderr);
    assert!(traced.status.success(), "{}{calls}", String::from_utf8_lossy(&traced.stdout));
    // RocksDB writes back at least 1 MiB at a time, and never the newest MiB.
    let ranges = calls.matches("SYNC_FILE_RANGE_WRITE").count();
    assert!((4..=9).contains(&ranges), "{ranges} ranges were written back:\n{calls}");
}
