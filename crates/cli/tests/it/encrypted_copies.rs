//! What leaves an encrypted node: backups, the archive, and the values in Redis.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use chaos::api::Api;
use keyring::MasterFile;
use providers::simulated::{Options, Rule};
use serde_json::{Value, json};
use testkit::{Cluster, RedisServer, binary, wait_until};

use crate::{
    archive::until_reported,
    fixture::{Fixture, TIMEOUT},
    tools::calls,
};

/// Nothing in it repeats, so that compression leaves its first occurrence as it is.
const CANARY: &str = "Zq7Xk2Vw9Jf4Hy6Bn";
const WAITS: &str = "name: w\nsteps:\n  - {id: gate, wait: {signal: go}}\n  - {id: last, value: input}\n";

/// A directory with keys and stores, in which commands run.
struct Desk(tempfile::TempDir);

impl Desk {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Makes a master key, or rotates it. Returns its id.
    fn add_master(&self, name: &str) -> String {
        MasterFile::new(self.path(name)).add_key().unwrap()
    }

    fn encryption(&self, master: &str, recipients: &[&str]) -> String {
        let key = |name: &&str| format!("file:{}", self.path(name).display());
        let recipients: Vec<String> = recipients.iter().map(key).collect();
        format!("[encryption]\nmaster = {:?}\nrecipients = {recipients:?}\n", key(&master))
    }

    /// Writes a key pair to `NAME.pem` and `NAME.pub`.
    fn add_signer(&self, name: &str) {
        let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
        std::fs::write(self.path(&format!("{name}.pem")), pair.serialize_pem()).unwrap();
        std::fs::write(self.path(&format!("{name}.pub")), pair.public_key_pem()).unwrap();
    }

    /// Runs a command line that has to end with an exit code, and returns its output, or else its errors.
    fn run(&self, code: i32, line: &str) -> String {
        let mut command = Command::new(binary().unwrap());
        command.args(line.split(' ')).current_dir(self.0.path()).env("SIGNING_KEY_FILE", "signer.pem");
        let output = command.output().unwrap();
        let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        assert_eq!(output.status.code(), Some(code), "{line}: {out}{err}");
        if code == 1 { err.into_owned() } else { out.into_owned() }
    }

    fn back_up(&self, url: &str, store: &str) -> Value {
        serde_json::from_str(&self.run(0, &format!("backup create --to {store} --url {url} --output json")))
            .unwrap()
    }
}

fn has_canary(bytes: &[u8]) -> bool {
    bytes.windows(CANARY.len()).any(|window| window == CANARY.as_bytes())
}

fn files(directory: &Path) -> Vec<PathBuf> {
    let paths = directory.read_dir().unwrap().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

fn assert_no_canary(directory: &Path) {
    let files = files(directory);
    assert!(!files.is_empty(), "{}", directory.display());
    for file in files {
        assert!(!has_canary(&std::fs::read(&file).unwrap()), "{}", file.display());
    }
}

/// A value of several chunks that hardly compresses, with the canary in each.
fn large_value() -> Value {
    let part = |number: u64| format!("{:016x}{CANARY}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    json!((0..20_000).map(part).collect::<Vec<_>>().join(" "))
}

async fn finish(api: &Api, id: &str) -> Value {
    api.post(&format!("/v1/sessions/{id}/signal"), &json!({"name": "go", "payload": 1})).await.unwrap();
    let path = format!("/v1/sessions/{id}");
    let ended = async || (api.get(&path).await.ok()?["status"] == "completed").then_some(());
    wait_until("the end of the session", TIMEOUT, ended).await.unwrap();
    api.get(&format!("{path}/output")).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn encrypted_backups_are_incremental_and_restore_only_with_their_keys() {
    let desk = Desk::new();
    let [old, recipient, ..] = ["own", "recipient", "wrong", "next"].map(|name| desk.add_master(name));
    std::fs::copy(desk.path("own"), desk.path("old")).unwrap();
    let cluster = Cluster::start(&desk.path("a"), 1, &desk.encryption("own", &["recipient"])).await.unwrap();
    let url = cluster.url(0);
    let api = Api::new(&url).unwrap();
    api.apply(WAITS).await.unwrap();
    let start = json!({"workflow": "w", "input": CANARY, "labels": {"customer": CANARY}});
    let small = api.post("/v1/sessions", &start).await.unwrap()["id"].as_str().unwrap().to_owned();
    let large = api.start("w", "large", &large_value()).await.unwrap();
    let first = desk.back_up(&url, "store")["id"].as_str().unwrap().to_owned();
    // `RocksDB` may compact its tables between two backups, but not every time.
    assert!((0..10).any(|_| desk.back_up(&url, "store")["shared_files"].as_u64() > Some(0)));

    // Both keys are rotated, and the former master key is put away.
    let new = desk.add_master("new");
    let both = ["new", "old"].map(|name| std::fs::read_to_string(desk.path(name)).unwrap()).concat();
    std::fs::write(desk.path("both"), both).unwrap();
    std::fs::rename(desk.path("both"), desk.path("own")).unwrap();
    desk.run(0, &format!("keys rotate --url {url}"));
    let later = api.start("w", "later", &json!([CANARY])).await.unwrap();
    desk.back_up(&url, "store");
    drop(cluster);
    assert_no_canary(&desk.path("store"));
    desk.run(0, "backup verify --from store --master file:new");
    desk.run(0, &format!("backup verify --from store --id {first} --master file:old"));
    assert!(
        desk.run(1, &format!("backup verify --from store --id {first} --master file:new")).contains(&old)
    );

    for flag in ["", " --master file:wrong", " --master file:missing"] {
        let error = desk.run(1, &format!("backup restore --from store --data-dir refused{flag}"));
        assert!(error.contains(&new) && error.contains(&recipient), "{error}");
        assert!(!desk.path("refused").exists());
    }

    // Another cluster has only the key of the recipient, and from then on needs only its own.
    desk.run(
        0,
        "backup restore --from store --data-dir b/node-0/data --master file:next --master file:recipient",
    );
    assert_no_canary(&desk.path("b"));
    assert!(desk.run(0, "backup affected --data-dir b/node-0/data").contains(&small));
    let cluster = Cluster::start(&desk.path("b"), 1, &desk.encryption("next", &[])).await.unwrap();
    let api = Api::new(&cluster.url(0)).unwrap();
    assert_eq!(finish(&api, &small).await, CANARY);
    assert_eq!(finish(&api, &later).await, json!([CANARY]));
    assert!(finish(&api, &large).await == large_value(), "the large value differs");

    // Damage to one copy of the keys is reported, and stops no restore.
    std::fs::write(desk.path(&format!("store/backups/{first}/keys.json")), "{}").unwrap();
    let which = format!("--from store --id {first} --master file:old");
    assert!(desk.run(4, &format!("backup verify {which}")).contains("keys.json"));
    desk.run(0, &format!("backup restore {which} --data-dir c"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_signed_backup_is_refused_if_it_is_changed_unsigned_or_of_another_signer() {
    let desk = Desk::new();
    desk.add_signer("signer");
    desk.add_signer("other");
    desk.add_master("own");
    let config = format!(
        "{}[backup]\nto = {:?}\nsigning_key_env = \"KEY\"\nverify_every = \"1s\"\nevery_minutes = 1\n",
        desk.encryption("own", &[]),
        desk.path("scheduled").display().to_string()
    );
    let env = [("KEY_FILE".to_owned(), desk.path("signer.pem").display().to_string())];
    let node = Fixture::with_env(&config, &env).await;
    let verified = async || {
        let last = node.get("/v1/cluster").await.1["upkeep"]["verification"]["last"].clone();
        (!last.is_null()).then_some(last)
    };
    let verified = wait_until("a verification", TIMEOUT, verified).await.unwrap();
    assert_eq!(verified["problems"], json!([]), "{verified}");
    desk.run(0, "backup verify --from scheduled --master file:own --signer other.pub --signer signer.pub");

    let url = node.node.url();
    desk.run(0, &format!("backup create --to store --url {url} --signing-key-env SIGNING_KEY"));
    let verify =
        |code, flags: &str| desk.run(code, &format!("backup verify --from store --master file:own{flags}"));
    verify(0, " --signer signer.pub");
    assert!(verify(1, "").contains("--signer"));
    assert!(verify(1, " --signer signer.pem").contains("expected an Ed25519 public key"));
    assert!(verify(4, " --signer other.pub").contains("not a trusted signer"));

    let path = files(&desk.path("store")).into_iter().find(|file| file.ends_with("manifest.json")).unwrap();
    let signed = std::fs::read_to_string(&path).unwrap();
    let unsigned: Vec<&str> = signed.lines().filter(|line| !line.contains("\"signature\"")).collect();
    let changed = signed.replace("\"every_minutes\": 1", "\"every_minutes\": 2");
    for (text, reason) in [(changed, "has changed"), (unsigned.join("\n"), "is not signed")] {
        std::fs::write(&path, text).unwrap();
        assert!(verify(4, " --signer signer.pub").contains(reason));
        for command in ["config", "restore --master file:own --data-dir refused"] {
            let error = desk.run(1, &format!("backup {command} --from store --signer signer.pub"));
            assert!(error.contains(reason) && !desk.path("refused").exists(), "{error}");
        }
        verify(0, " --insecure-manifest");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_without_encryption_restore_in_both_releases() {
    let Some(previous) = testkit::previous_binary() else { return };
    let desk = Desk::new();
    let run_previous = |line: &str| {
        let output =
            Command::new(&previous).args(line.split(' ')).current_dir(desk.0.path()).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
    };
    let mut old = Cluster::start(&desk.path("old"), 1, "").await.unwrap();
    old.stop(0).await.unwrap();
    old.wipe(0).unwrap();
    old.set_program(0, Some(previous.clone()));
    old.restart(0).await.unwrap();
    old.until_writable(0).await.unwrap();
    let api = Api::new(&old.url(0)).unwrap();
    api.apply(WAITS).await.unwrap();
    let id = api.start("w", "key", &json!("from before")).await.unwrap();
    run_previous(&format!("backup create --to store --url {}", old.url(0)));
    drop(old);

    desk.run(0, "backup verify --from store");
    desk.run(0, "backup restore --from store --data-dir new/node-0/data");
    let new = Cluster::start(&desk.path("new"), 1, "").await.unwrap();
    assert_eq!(finish(&Api::new(&new.url(0)).unwrap(), &id).await, "from before");
    // Before the upgrade is finalized, even a signed backup is one that the previous release reads.
    desk.add_signer("signer");
    desk.run(0, &format!("backup create --to store --url {} --signing-key-env SIGNING_KEY", new.url(0)));
    run_previous("backup restore --from store --data-dir back --signer signer.pub");
}

#[tokio::test(flavor = "multi_thread")]
async fn archived_sessions_are_encrypted_and_come_back_with_the_key_of_a_recipient() {
    let desk = Desk::new();
    let [own, ..] = ["own", "recipient", "wrong"].map(|name| desk.add_master(name));
    let store = desk.path("archive");
    std::fs::create_dir(&store).unwrap();
    let (encryption, to) = (desk.encryption("own", &["recipient"]), store.display().to_string());
    let config = format!("{encryption}[archive]\nto = {to:?}\nevery_ms = 50\n");
    let cluster = Cluster::start(&desk.path("nodes"), 1, &config).await.unwrap();
    until_reported(&cluster, (0, "archive"), |archive| archive["active"] == true).await;
    let api = Api::new(&cluster.url(0)).unwrap();
    api.apply("name: w\nretention: 100ms\nsteps: [{id: echo, value: input}]\n").await.unwrap();
    let small = api.start("w", "small", &json!(CANARY)).await.unwrap();
    let large = api.start("w", "large", &large_value()).await.unwrap();
    until_reported(&cluster, (0, "archive"), |archive| archive["archived"] == 2).await;

    assert_no_canary(&store);
    // Compression alone would hide the canary too.
    for file in files(&store) {
        let bytes = std::fs::read(&file).unwrap();
        assert!(
            !bytes.windows(4).any(|window| window == [0x1f, 0x8b, 8, 0x10]),
            "gzip in {}",
            file.display()
        );
    }
    assert!(desk.run(0, "archive list --from archive").contains(&small));
    for flag in ["", " --master file:wrong"] {
        assert!(desk.run(1, &format!("archive get {small} --from archive{flag}")).contains(&own));
    }
    assert!(desk.run(0, &format!("archive get {small} --from archive --master file:own")).contains(CANARY));
    let (other, _) = crate::archive::start_keeping(&desk.path("other")).await;
    let url = other.url(0);
    let imported =
        desk.run(0, &format!("archive import {large} --from archive --master file:recipient --url {url}"));
    let output = format!("/v1/sessions/{}/output", imported.trim().rsplit(' ').next().unwrap());
    assert!(Api::new(&url).unwrap().get(&output).await.unwrap() == large_value(), "the output differs");
}

async fn until_connected(node: &Fixture) {
    let connected =
        async || (node.get("/v1/cache").await.1["nodes"][0]["redis"]["state"] == "connected").then_some(());
    wait_until("a connection to Redis", TIMEOUT, connected).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn answers_in_redis_are_encrypted_and_found_under_another_data_key() {
    let (desk, redis) = (Desk::new(), RedisServer::start(&[]).await.unwrap());
    desk.add_master("own");
    let (encryption, address) = (desk.encryption("own", &[]), redis.address());
    let config = format!("{encryption}[redis]\nurl = \"redis://{address}\"\ntimeout_ms = 2000\n");
    let rule = Rule { contains: "password".into(), reply: CANARY.into() };
    let node =
        Fixture::with_vendor(Options { latency_max_ms: 2, ..Options::default() }, vec![rule], &config).await;
    let agent = json!({"role": "executor", "prompt": "The password?", "cache": true});
    let workflow = json!({"name": "asks", "steps": [{"id": "ask", "agent": agent}]});
    let ask = async |node: &Fixture| {
        until_connected(node).await;
        let id = node.start_inline(&workflow, &json!(null)).await;
        assert_eq!(node.until(&id, &["completed", "failed"]).await["output"], CANARY);
    };
    ask(&node).await;
    let stored = async || {
        redis.run(&["--scan", "--pattern", "orchestra:answer:*"]).ok().filter(|keys| !keys.is_empty())
    };
    let key = wait_until("the answer to be in Redis", TIMEOUT, stored).await.unwrap();
    let value = redis.run(&["--no-raw", "GET", &key]).unwrap();
    assert!(value.len() > 100 && !value.contains(CANARY), "{value}");

    // Every process makes a key of its own.
    let node = node.killed_and_restarted().await;
    ask(&node).await;
    assert_eq!(calls(&node).await, 1);
    assert_eq!(node.get("/v1/cache").await.1["nodes"][0]["shared_hits"], 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_encrypted_node_gives_redis_vectors_only_if_it_is_told_to() {
    let Some(redis) = RedisServer::start_with_vectors().await.unwrap() else { return };
    let desk = Desk::new();
    desk.add_master("own");
    let (encryption, address) = (desk.encryption("own", &[]), redis.address());
    let sets = || redis.run(&["--scan", "--pattern", "orchestra:vectors:*"]).unwrap();
    for is_allowed in [false, true] {
        let node = Fixture::start(&format!(
            "{encryption}[memory]\nembed = \"v0/m\"\nredis_above = 10\nredis_plaintext = {is_allowed}\n\
             [redis]\nurl = \"redis://{address}\"\ntimeout_ms = 2000\n"
        ))
        .await;
        until_connected(&node).await;
        node.post("/v1/memory/n/records", &json!({"records": vec![json!({"content": "A shipment."}); 64]}))
            .await;
        let settled = async || {
            let found = node.post("/v1/memory/n/search", &json!({"text": "shipments"})).await.1;
            let is_found = found["degraded"].is_null() && !found["records"].as_array()?.is_empty();
            (is_found && sets().is_empty() != is_allowed).then_some(())
        };
        wait_until("a search by meaning", TIMEOUT, settled).await.unwrap();
        let verified = node.post("/v1/memory/n/verify", &json!({})).await.1;
        assert_eq!(verified.to_string().contains("redis_plaintext"), !is_allowed, "{verified}");
    }
}
