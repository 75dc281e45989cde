//! Creating and deleting backups in a directory.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod locks;

use std::{fs::File, time::Duration};

use futures_util::stream;
use tokio::time::Instant;

use super::*;

const CLUSTER: &str = "original";
const DATABASE: &str = "0f1e2d3c-4b5a-6978-8796-a5b4c3d2e1f0-00000000000000000000000000000001";

fn backup_id(time: &str) -> String {
    format!("{time:0>20}-00000000")
}

/// The path for which tests write `files/d/…` or `backups/1/…`.
fn full(path: &str) -> String {
    let mut parts: Vec<String> = path.split('/').map(str::to_owned).collect();
    parts[1] = if parts[0] == "files" { DATABASE.to_owned() } else { backup_id(&parts[1]) };
    parts.join("/")
}

struct Parts;

impl Source for Parts {
    async fn open(
        &self,
        _: &str,
    ) -> Result<impl Stream<Item = Result<Bytes, String>> + Send + Unpin, String> {
        Ok(stream::iter(vec![Ok(Bytes::from_static(&[7; 500])); 4]))
    }
}

/// Deletes old backups while a new one is being created.
struct DeletesOldBackups<'a>(&'a Store);

impl Source for DeletesOldBackups<'_> {
    async fn open(
        &self,
        name: &str,
    ) -> Result<impl Stream<Item = Result<Bytes, String>> + Send + Unpin, String> {
        if name == "CURRENT" {
            keep_newest(self.0, CLUSTER, 1).await.map_err(|error| error.to_string())?;
        }
        Parts.open(name).await
    }
}

fn manifest(id: &str, files: &[(&str, bool)]) -> Manifest {
    let file = |(name, shared): &(&str, bool)| manifest::File {
        name: (*name).to_owned(),
        bytes: 2_000,
        shared: *shared,
        path: String::new(),
        sha256: String::new(),
    };
    Manifest {
        format: PLAIN_FORMAT,
        id: backup_id(id),
        created_at: String::new(),
        version: String::new(),
        cluster: CLUSTER.to_owned(),
        origin: None,
        region: 0,
        database: DATABASE.to_owned(),
        key_shards: None,
        parts: Vec::new(),
        shards: Vec::new(),
        files: files.iter().map(file).collect(),
        config: serde_json::Value::Null,
        signature: Signature::Missing,
    }
}

async fn paths(store: &Store) -> Vec<String> {
    let mut paths: Vec<String> = store.files().await.unwrap().into_iter().map(|(path, _)| path).collect();
    paths.sort();
    paths
}

#[tokio::test]
async fn old_backups_can_be_deleted_while_a_new_one_is_created() {
    let temp = tempfile::tempdir().unwrap();
    let store = Store::open(temp.path().to_str().unwrap()).unwrap();
    let pace = Throttle::new(1 << 30);
    create(&store, &Parts, manifest("1", &[("1.sst", true), ("2.sst", true)]), &pace).await.unwrap();
    create(&store, &Parts, manifest("2", &[("2.sst", true)]), &pace).await.unwrap();
    // The third relies on a file that only the first has, and the first is deleted meanwhile.
    let third = manifest("3", &[("1.sst", true), ("CURRENT", false)]);
    let (_, written) = create(&store, &DeletesOldBackups(&store), third, &pace).await.unwrap();
    assert_eq!((written.shared_files, written.new_files), (1, 1));
    let ids: Vec<String> = store.manifests().await.unwrap().into_iter().map(|of| of.id).collect();
    assert_eq!(ids, ["2", "3"].map(backup_id));
    // Once no backup is being written, files that none needs are deleted.
    assert_eq!(keep_newest(&store, CLUSTER, 1).await.unwrap(), ["2"].map(backup_id));
    assert_eq!(paths(&store).await, ["backups/3/CURRENT", "files/d/1.sst"].map(full));
    // An unfinished backup blocks the deletion of files for a day.
    store.begin(&backup_id("4")).await.unwrap();
    let fifth = manifest("5", &[("3.sst", true)]);
    create(&store, &Parts, fifth, &pace).await.unwrap();
    assert_eq!(keep_newest(&store, CLUSTER, 1).await.unwrap(), ["3"].map(backup_id));
    assert_eq!(paths(&store).await, ["backups/3/CURRENT", "files/d/1.sst", "files/d/3.sst"].map(full));
    let marker = File::options().write(true).open(temp.path().join(full("backups/4/begun"))).unwrap();
    let begun = marker.metadata().unwrap().modified().unwrap();
    marker.set_modified(begun - Duration::from_hours(25)).unwrap();
    create(&store, &Parts, manifest("6", &[("4.sst", true)]), &pace).await.unwrap();
    assert_eq!(keep_newest(&store, CLUSTER, 1).await.unwrap(), ["5"].map(backup_id));
    assert_eq!(paths(&store).await, ["files/d/4.sst"].map(full));
}

#[tokio::test]
async fn shared_file_deleted_during_a_backup_is_uploaded_again() {
    struct DeletesSharedFile<'a>(&'a Store);
    impl Source for DeletesSharedFile<'_> {
        async fn open(
            &self,
            name: &str,
        ) -> Result<impl Stream<Item = Result<Bytes, String>> + Send + Unpin, String> {
            if name == "CURRENT" {
                self.0.delete(&full("files/d/1.sst")).await.map_err(|error| error.to_string())?;
            }
            Parts.open(name).await
        }
    }
    let temp = tempfile::tempdir().unwrap();
    let store = Store::open(temp.path().to_str().unwrap()).unwrap();
    let pace = Throttle::new(1 << 30);
    create(&store, &Parts, manifest("1", &[("1.sst", true)]), &pace).await.unwrap();
    let second = manifest("2", &[("1.sst", true), ("CURRENT", false)]);
    let (_, written) = create(&store, &DeletesSharedFile(&store), second, &pace).await.unwrap();
    assert_eq!((written.shared_files, written.new_files), (0, 2));
    assert_eq!(paths(&store).await, ["backups/2/CURRENT", "files/d/1.sst"].map(full));
}

#[tokio::test]
async fn clusters_that_share_a_store_keep_their_own_backups() {
    let temp = tempfile::tempdir().unwrap();
    let store = Store::open(temp.path().to_str().unwrap()).unwrap();
    for (id, cluster) in [("1", CLUSTER), ("2", "drill"), ("3", "drill")] {
        let manifest = Manifest { cluster: cluster.to_owned(), ..manifest(id, &[("CURRENT", false)]) };
        create(&store, &Parts, manifest, &Throttle::new(1 << 30)).await.unwrap();
    }
    assert_eq!(keep_newest(&store, "drill", 1).await.unwrap(), ["2"].map(backup_id));
    assert_eq!(paths(&store).await, ["backups/1/CURRENT", "backups/3/CURRENT"].map(full));
    assert_eq!(store.newest(CLUSTER).await.unwrap().unwrap().id, backup_id("1"));
    assert_eq!(store.newest("drill").await.unwrap().unwrap().id, backup_id("3"));
}

#[tokio::test]
async fn no_backup_is_chosen_among_those_of_several_clusters() {
    let temp = tempfile::tempdir().unwrap();
    let store = Store::open(temp.path().to_str().unwrap()).unwrap();
    let back_up = async |id: &str, cluster: &str| {
        let manifest = Manifest { cluster: cluster.to_owned(), ..manifest(id, &[]) };
        create(&store, &Parts, manifest, &Throttle::new(1 << 30)).await.unwrap();
    };
    back_up("1", CLUSTER).await;
    back_up("2", CLUSTER).await;
    assert_eq!(store.choose(Choice::default()).await.unwrap().id, backup_id("2"));
    back_up("3", "drill").await;
    std::fs::write(temp.path().join(full("backups/1/manifest.json")), "damaged").unwrap();
    let error = store.choose(Choice::default()).await.unwrap_err().to_string();
    for (cluster, id) in [(CLUSTER, "2"), ("drill", "3")] {
        assert!(error.contains(&format!("cluster {cluster}: backup {}", backup_id(id))), "{error}");
        let choice = Choice { cluster: Some(cluster), region: None };
        assert_eq!(store.choose(choice).await.unwrap().id, backup_id(id));
    }
}

#[tokio::test]
async fn regions_that_share_a_store_keep_their_own_backups_whichever_cluster_made_them() {
    let temp = tempfile::tempdir().unwrap();
    let store = Store::open(temp.path().to_str().unwrap()).unwrap();
    // The first backup of `eu` is one of release 0.4, and the second follows a takeover.
    for (id, cluster, origin, region, name) in
        [("1", "a", None, 1, "eu"), ("2", "b", Some("a"), 1, "eu"), ("3", "c", Some("c"), 2, "us")]
    {
        let config =
            serde_json::json!({"node": {"world": "hash", "data_dir": format!("/data/sessions-{name}")}});
        let (cluster, origin) = (cluster.to_owned(), origin.map(str::to_owned));
        let manifest = Manifest { cluster, origin, region, config, ..manifest(id, &[]) };
        create(&store, &Parts, manifest, &Throttle::new(1 << 30)).await.unwrap();
    }
    let error = store.choose(Choice::default()).await.unwrap_err().to_string();
    assert!(error.contains("--region") && error.contains(", region eu"), "{error}");
    let choose = async |region: &str| store.choose(Choice { cluster: None, region: Some(region) }).await;
    for (region, id) in [("eu", "2"), ("1", "2"), ("us", "3")] {
        assert_eq!(choose(region).await.unwrap().id, backup_id(id));
    }
    assert!(choose("ap").await.unwrap_err().to_string().contains("no backup of region ap"));
    assert_eq!(keep_newest(&store, "a", 1).await.unwrap(), ["1"].map(backup_id));
}

#[tokio::test]
async fn other_files_in_the_store_are_never_deleted() {
    let temp = tempfile::tempdir().unwrap();
    let store = Store::open(temp.path().to_str().unwrap()).unwrap();
    let beside = ["files/a.txt", "files/db/1.sst", "files/invoice#7", "backups/now", "backups/2030/CURRENT"];
    let alike = ["backups/site/manifest.json", "backups/site/begun"];
    let among = ["files/d/notes.txt", "backups/1/notes.txt"].map(full);
    let others: Vec<String> = beside.into_iter().chain(alike).map(str::to_owned).chain(among).collect();
    for path in others.iter().map(|path| temp.path().join(path)) {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        File::create(path).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    }
    for (id, table) in [("1", "1.sst"), ("2", "2.sst")] {
        let manifest = manifest(id, &[(table, true), ("CURRENT", false)]);
        create(&store, &Parts, manifest, &Throttle::new(1 << 30)).await.unwrap();
    }
    assert_eq!(keep_newest(&store, CLUSTER, 1).await.unwrap(), [backup_id("1")]);
    for path in &others {
        assert!(temp.path().join(path).exists(), "{path}");
    }
    for path in ["files/d/1.sst", "backups/1/CURRENT"].map(full) {
        assert!(!temp.path().join(&path).exists(), "{path}");
    }
}

#[tokio::test]
async fn a_signed_backup_takes_checksums_only_from_manifests_of_its_signer() {
    let temp = tempfile::tempdir().unwrap();
    let plain = Store::open(temp.path().to_str().unwrap()).unwrap();
    let (key, pace) = (SigningKey::from_seed(1), Throttle::new(1 << 30));
    let (signing, other) =
        (plain.clone().signing(Some(key.clone())), plain.clone().signing(Some(SigningKey::from_seed(2))));
    for (id, store, new_files) in [("1", &plain, 1), ("2", &other, 1), ("3", &signing, 1), ("4", &signing, 0)]
    {
        let (_, written) = create(store, &Parts, manifest(id, &[("1.sst", true)]), &pace).await.unwrap();
        assert_eq!(written.new_files, new_files, "{id}");
    }
    // An old backup must not pass for a later one.
    std::fs::rename(temp.path().join(full("backups/3")), temp.path().join(full("backups/5"))).unwrap();
    let signers = [key.signer()];
    plain.manifest(&backup_id("4")).await.unwrap().check_signature(&signers).unwrap();
    for (id, reason) in [("1", "is not signed"), ("2", "not a trusted signer"), ("5", "has changed")] {
        let error = plain.manifest(&backup_id(id)).await.unwrap().check_signature(&signers).unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
    }
}

#[tokio::test]
async fn a_download_fails_if_its_last_write_does() {
    let temp = tempfile::tempdir().unwrap();
    let store = Store::open(temp.path().to_str().unwrap()).unwrap();
    let (small, pace) = (manifest("1", &[("1.sst", true)]), Throttle::new(1 << 30));
    let (created, _) = create(&store, &Parts, small, &pace).await.unwrap();
    let target = tempfile::tempdir().unwrap();
    let Some(disk) = testkit::SmallDisk::mount(target.path(), 1) else { return };
    disk.fill().unwrap();
    let error = store.fetch(&created.files[0], &target.path().join("1.sst")).await.unwrap_err();
    assert!(error.to_string().contains("No space left"), "{error}");
}

#[tokio::test]
async fn failed_upload_leaves_no_file_behind() {
    struct Fails;
    impl Source for Fails {
        async fn open(
            &self,
            _: &str,
        ) -> Result<impl Stream<Item = Result<Bytes, String>> + Send + Unpin, String> {
            let part = Ok(Bytes::from_static(&[7; 500]));
            Ok(stream::iter(vec![part, Err("the node is gone".to_owned())]))
        }
    }
    let temp = tempfile::tempdir().unwrap();
    let store = Store::open(temp.path().to_str().unwrap()).unwrap();
    let failed = create(&store, &Fails, manifest("1", &[("1.sst", true)]), &Throttle::new(1 << 30)).await;
    assert!(failed.unwrap_err().to_string().contains("the node is gone"));
    let files = std::fs::read_dir(temp.path().join(full("files/d"))).unwrap().count();
    assert_eq!(files, 0, "no temporary file is left either");
}

#[tokio::test]
async fn abandoned_temporary_files_are_removed_after_a_day() {
    let temp = tempfile::tempdir().unwrap();
    let store = Store::open(temp.path().to_str().unwrap()).unwrap();
    let pace = Throttle::new(1 << 30);
    create(&store, &Parts, manifest("1", &[("1.sst", true)]), &pace).await.unwrap();
    let leave = |name: &str, hours: u64| {
        let left = File::create(temp.path().join(full("files/d")).join(name)).unwrap();
        let written = left.metadata().unwrap().modified().unwrap() - Duration::from_secs(hours * 3_600);
        left.set_modified(written).unwrap();
    };
    leave("2.sst#123", 25);
    leave("3.sst#123", 23);
    create(&store, &Parts, manifest("2", &[("1.sst", true)]), &pace).await.unwrap();
    keep_newest(&store, CLUSTER, 1).await.unwrap();
    let files = std::fs::read_dir(temp.path().join(full("files/d"))).unwrap();
    let mut files: Vec<_> = files.map(|of| of.unwrap().file_name().into_string().unwrap()).collect();
    files.sort();
    assert_eq!(files, ["1.sst", "3.sst#123"], "another process may still be writing 3.sst");
}

#[tokio::test(start_paused = true)]
async fn uploads_are_throttled() {
    let temp = tempfile::tempdir().unwrap();
    let store = Store::open(temp.path().to_str().unwrap()).unwrap();
    let both = [("1.sst", true), ("2.sst", true)];
    let started = Instant::now();
    let (_, written) = create(&store, &Parts, manifest("1", &both), &Throttle::new(1_000)).await.unwrap();
    assert_eq!((written.new_files, written.new_bytes), (2, 4_000));
    // The first part is not throttled.
    assert!(started.elapsed() >= Duration::from_millis(3_500), "{:?}", started.elapsed());
    let started = Instant::now();
    let (_, written) = create(&store, &Parts, manifest("2", &both), &Throttle::new(1_000)).await.unwrap();
    assert_eq!((written.shared_files, written.new_bytes), (2, 0));
    assert!(started.elapsed() < Duration::from_millis(500), "existing files are not copied again");
}

/// A backup with shards 0 and 2 from node 11, and shard 1 from node 22, which is encrypted.
fn in_parts(id: &str) -> Manifest {
    let shards = |numbers: &[u16]| -> Vec<Shard> {
        numbers.iter().map(|shard| Shard { shard: *shard, position: 1, digest: String::new() }).collect()
    };
    let files = [("000001.sst", true), ("MANIFEST-000002", false), ("keys.json", false)];
    let mut whole = Manifest { shards: shards(&[0, 2]), ..manifest(id, &files[..2]) }.into_first_part(11, 2);
    let database = DATABASE.replace("0f1e", "ffff");
    whole.add_part(22, Manifest { shards: shards(&[1]), database, ..manifest(id, &files) });
    whole
}

#[tokio::test]
async fn parts_share_the_tables_of_their_own_node_and_are_pruned_like_any_backup() {
    let temp = tempfile::tempdir().unwrap();
    let (store, pace) = (Store::open(temp.path().to_str().unwrap()).unwrap(), Throttle::new(1 << 30));
    create(&store, &Parts, manifest("1", &[("000001.sst", true)]), &pace).await.unwrap();
    let (second, written) = create(&store, &Parts, in_parts("2"), &pace).await.unwrap();
    assert_eq!((written.shared_files, written.new_files), (1, 4));
    assert_eq!(store.manifest(&second.id).await.unwrap(), second);
    assert_eq!((second.is_encrypted(), second.largest_part_bytes()), (true, 6_000));
    let checkpoints = second.checkpoints().unwrap();
    let names: Vec<&str> = checkpoints[0].files.iter().map(|file| file.name.as_str()).collect();
    assert_eq!((names, checkpoints[1].shards[0].shard), (vec!["000001.sst", "MANIFEST-000002"], 1));

    let (third, written) = create(&store, &Parts, in_parts("3"), &pace).await.unwrap();
    assert_eq!(written.shared_files, 2);
    keep_newest(&store, CLUSTER, 1).await.unwrap();
    let needed = third.files.into_iter().map(|file| (file.path, file.bytes)).collect();
    assert_eq!(store.files().await.unwrap(), needed);
}

#[test]
fn a_backup_in_parts_is_used_whole_or_not_at_all() {
    // Release 0.4 refuses formats above 2, and its client a checkpoint without a database.
    let stored = serde_json::to_value(in_parts("1")).unwrap();
    assert_eq!((stored["format"].as_u64(), stored.get("database")), (Some(3), None));
    let faults: [fn(&mut Manifest); 5] = [
        |manifest| manifest.parts.truncate(1),
        |manifest| manifest.parts.clear(),
        |manifest| manifest.parts[1].shards.push(2),
        |manifest| manifest.key_shards = None,
        |manifest| manifest.key_shards = Some(4),
    ];
    for fault in faults {
        let mut manifest = in_parts("1");
        fault(&mut manifest);
        assert!(matches!(manifest.checkpoints(), Err(Error::Damaged { .. })), "{manifest:?}");
    }
}
