//! Keys, rings and master keys.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path, sync::Arc};

use keyring::{KEYS_MAX, Key, MasterFile, Masters, OpenError, RING_FILES, Ring, key_id, new_secret, stream};

/// Adds a key to a file of master keys, and returns its id too.
fn masters(file: &Path) -> (Masters, String) {
    let id = MasterFile::new(file).add_key().unwrap();
    (Masters::new(vec![keyring::master(&format!("file:{}", file.display())).unwrap()]), id)
}

#[test]
fn a_value_opens_only_unchanged_and_in_its_context() {
    let key = Key::new(7, &new_secret());
    for value in [Vec::new(), b"canary".to_vec(), b"canary ".repeat(500)] {
        let sealed = key.seal(b"row", &value);
        assert_eq!((key_id(&sealed), key.open(b"row", &sealed)), (Some(7), Ok(value.clone())));
        assert!(sealed.len() < 200 && !sealed.windows(6).any(|part| part == b"canary"));
        assert_ne!(sealed, key.seal(b"row", &value), "equal values must not look equal");
        assert_eq!(key.open(b"other", &sealed), Err(OpenError::Forged(7)));
        assert_eq!(Key::new(7, &new_secret()).open(b"row", &sealed), Err(OpenError::Forged(7)));
        for bit in 0..sealed.len() * 8 {
            let mut flipped = sealed.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(key.open(b"row", &flipped).is_err(), "bit {bit}");
        }
        assert!((0..sealed.len()).all(|len| key.open(b"row", &sealed[..len]).is_err()));
    }
}

#[tokio::test]
async fn a_retired_key_and_plaintext_open_until_the_ring_is_loaded_again() {
    let temp = tempfile::tempdir().unwrap();
    let (masters, _) = masters(&temp.path().join("master"));
    assert!(Ring::load(temp.path(), &masters).await.unwrap().is_none());
    let ring = Ring::create(temp.path(), &masters, true, 10).await.unwrap();
    assert!(Ring::create(temp.path(), &masters, true, 10).await.is_err(), "a ring is never replaced");
    let sealer = ring.sealer();
    let old = sealer.seal(b"", b"old");
    ring.rotate(20).await.unwrap();
    assert!(ring.is_sealing_with_old_key());
    drop(sealer);
    assert!(!ring.is_sealing_with_old_key());
    let new = ring.sealer().seal(b"", b"new");
    assert_eq!(ring.listing().keys, [(1, 10), (2, 20)]);

    ring.retire_before(9).await.unwrap();
    assert!(ring.open(b"", &old).is_ok() && ring.open(b"", b"plain").is_ok());
    let ring = Ring::load(temp.path(), &masters).await.unwrap().unwrap();
    assert_eq!(ring.open(b"", &new).unwrap().into_owned(), b"new");
    assert_eq!(ring.open(b"", &old), Err(OpenError::UnknownKey(1)));
    assert_eq!(ring.open(b"", b"plain"), Err(OpenError::NotSealed));
    for _ in 1..KEYS_MAX {
        ring.rotate(30).await.unwrap();
    }
    assert!(ring.rotate(30).await.unwrap_err().to_string().starts_with("16 data keys are in use"));
}

#[tokio::test]
async fn a_ring_names_its_master_key_and_survives_the_loss_of_one_file() {
    let temp = tempfile::tempdir().unwrap();
    let file = temp.path().join("master");
    let ((right, first), (wrong, _)) = (masters(&file), masters(&temp.path().join("other")));
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    Ring::create(temp.path(), &right, false, 0).await.unwrap();
    for masters in [wrong, Masters::default()] {
        let error = Ring::load(temp.path(), &masters).await.unwrap_err().to_string();
        assert!(error.starts_with(&format!("the master key {first} is needed")), "{error}");
    }

    let (_, second) = masters(&file);
    fs::write(temp.path().join(RING_FILES[0]), "{").unwrap();
    let ring = Ring::load(temp.path(), &right).await.unwrap().unwrap();
    assert_eq!(ring.listing().master, first);
    ring.rewrap().await.unwrap();
    fs::remove_file(temp.path().join(RING_FILES[1])).unwrap();
    let newest: Vec<String> = fs::read_to_string(&file).unwrap().lines().take(2).map(str::to_owned).collect();
    fs::write(&file, newest.join("\n")).unwrap();
    assert_eq!(Ring::load(temp.path(), &right).await.unwrap().unwrap().listing().master, second);
}

#[tokio::test]
async fn a_wrong_file_of_master_keys_is_refused_without_its_contents() {
    let temp = tempfile::tempdir().unwrap();
    let file = temp.path().join("master");
    let (masters, _) = masters(&file);
    for (text, expected) in [("# none\n", "has no key"), ("\nc2VjcmV0\n", "line 2 is not a key of 32 bytes")]
    {
        fs::write(&file, text).unwrap();
        let error = masters.wrap(b"keys").await.unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains("c2VjcmV0"), "{error}");
        assert!(MasterFile::new(&file).add_key().is_err());
        assert_eq!(fs::read_to_string(&file).unwrap(), text);
    }
    assert!(!keyring::master("c2VjcmV0").unwrap_err().to_string().contains("c2VjcmV0"));
}

#[tokio::test]
async fn a_stream_opens_only_whole_and_under_its_name() {
    let temp = tempfile::tempdir().unwrap();
    let (masters, _) = masters(&temp.path().join("master"));
    let ring = Ring::create(temp.path(), &masters, false, 0).await.unwrap();
    let read = |name: &str, file: &[u8]| {
        let frames: std::io::Result<Vec<_>> = stream::Reader::new(Arc::clone(&ring), name, file).collect();
        frames.map(|frames| frames.concat())
    };
    for len in [0, 1, 64 << 10, 200_000] {
        let (bytes, mut writer) = (vec![b'x'; len], stream::Writer::new(&ring, "a"));
        let frames: Vec<u8> = bytes.chunks(50_000).flat_map(|part| writer.push(part)).collect();
        let file = [frames.clone(), writer.finish()].concat();
        assert_eq!(read("a", &file).unwrap(), bytes);
        assert!(read("b", &file).is_err() && read("a", &frames).is_err());
        assert!(read("a", &file.repeat(2)).is_err());
    }
}
