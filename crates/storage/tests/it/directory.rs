use ids::{NodeId, RegionId};
use storage::{Directory, Error, Identity};

fn identity() -> Identity {
    Identity { cluster: 7, node: NodeId(1), region: RegionId(0), shards: 4, joined: false }
}

/// Reopens a closed directory. A process forked by another test inherits its lock, and holds it until `exec`.
fn reopen(path: &std::path::Path, new: &Identity) -> Directory {
    for _ in 0..10_000_000 {
        match Directory::open(path, new) {
            Err(Error::InUse(_)) => std::thread::yield_now(),
            opened => return opened.unwrap(),
        }
    }
    panic!("{} is still in use", path.display());
}

#[test]
fn directory_keeps_its_identity_and_is_locked() {
    let temp = tempfile::tempdir().unwrap();
    let path = temp.path().join("node");
    let directory = Directory::open(&path, &identity()).unwrap();
    assert!(matches!(Directory::open(&path, &identity()), Err(Error::InUse(_))));
    drop(directory);
    let other = Identity { cluster: 8, ..identity() };
    assert_eq!(reopen(&path, &other).identity(), &identity());
}

#[test]
fn foreign_newer_and_corrupt_directories_are_rejected() {
    let temp = tempfile::tempdir().unwrap();
    let foreign = temp.path().join("foreign");
    std::fs::create_dir(&foreign).unwrap();
    std::fs::write(foreign.join("precious.txt"), "x").unwrap();
    let error = Directory::open(&foreign, &identity()).unwrap_err();
    assert!(matches!(error, Error::Foreign { .. }) && error.to_string().contains("precious.txt"), "{error}");

    let path = temp.path().join("node");
    drop(Directory::open(&path, &identity()).unwrap());
    std::fs::write(path.join("LAYOUT"), "3\n").unwrap();
    let error = Directory::open(&path, &identity()).unwrap_err();
    assert!(matches!(error, Error::Newer { found: 3, .. }), "{error}");
    std::fs::write(path.join("LAYOUT"), "1\n").unwrap();

    let mut bytes = std::fs::read(path.join("identity")).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::write(path.join("identity"), bytes).unwrap();
    let error = Directory::open(&path, &identity()).unwrap_err();
    assert!(matches!(error, Error::Corrupt { .. }), "{error}");
}

/// A crash during the first start may leave the identity without the layout file.
#[test]
fn next_start_completes_an_interrupted_first_start() {
    let temp = tempfile::tempdir().unwrap();
    let path = temp.path().join("data");
    drop(Directory::open(&path, &identity()).unwrap());
    std::fs::remove_file(path.join("LAYOUT")).unwrap();
    drop(reopen(&path, &identity()));
    std::fs::create_dir(path.join("log")).unwrap();
    assert_eq!(reopen(&path, &identity()).identity(), &identity());
}

#[test]
fn a_directory_with_other_files_is_neither_emptied_nor_restricted() {
    use std::{fs, os::unix::fs::PermissionsExt as _};
    let temp = tempfile::tempdir().unwrap();
    let (downloads, interrupted) = (temp.path().join("downloads"), temp.path().join("interrupted"));
    fs::create_dir_all(downloads.join("incomplete")).unwrap();
    fs::set_permissions(&downloads, fs::Permissions::from_mode(0o755)).unwrap();
    assert!(Directory::begin_filling(&interrupted).unwrap());
    fs::write(interrupted.join("notes.txt"), "x").unwrap();
    for path in [&downloads, &interrupted] {
        fs::write(path.join("log"), "x").unwrap();
        assert!(!Directory::begin_filling(path).unwrap());
        Directory::abandon_filling(path).unwrap();
        assert!(matches!(Directory::open(path, &identity()), Err(Error::Foreign { .. })));
        assert!(path.join("log").exists());
    }
    assert_eq!(fs::metadata(&downloads).unwrap().permissions().mode() & 0o777, 0o755);

    fs::remove_file(interrupted.join("notes.txt")).unwrap();
    assert!(Directory::begin_filling(&interrupted).unwrap() && !interrupted.join("log").exists());
}
