//! A full disk: writes stop with a clear error and resume once there is room, without a restart or data loss.

use std::{fs, time::Duration};

use chaos::api::Api;
use serde_json::json;
use testkit::{Cluster, NodeProcess, SmallDisk, free_address, wait_until};

/// Size of the small disk.
const MIB: u32 = 48;

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_stops_writes_and_loses_nothing() {
    let temp = tempfile::tempdir().unwrap();
    // The small disk holds both the data and the node's log file.
    let disk = temp.path().join("disk");
    fs::create_dir(&disk).unwrap();
    let Some(mount) = SmallDisk::mount(&disk, MIB) else { return };
    let config = "[node]\nshards = 2\ndisk_free_min_mib = 1\nblock_cache_mib = 4\n[log]\nlevel = \"warn\"\n";
    let node =
        NodeProcess::start(&disk, free_address().unwrap(), free_address().unwrap(), config).await.unwrap();
    let pid = node.pid();
    let api = Api::new(&node.url()).unwrap();
    api.apply("name: w\nsteps:\n  - {id: a, value: 'input.n'}\n  - {id: b, value: 'steps.a.output'}\n")
        .await
        .unwrap();
    let mut acknowledged = Vec::new();
    for n in 0..50 {
        acknowledged.push(api.start("w", &format!("before-{n}"), &json!({"n": n})).await.unwrap());
    }
    mount.fill().unwrap();
    // Keep writing until the node reports the error. Sessions acknowledged until then count too.
    let (mut n, mut last) = (0, String::new());
    let reported = wait_until("a clear error", Duration::from_secs(60), async || {
        n += 1;
        match tokio::time::timeout(
            Duration::from_secs(2),
            api.start("w", &format!("full-{n}"), &json!({"n": n})),
        )
        .await
        {
            Ok(Ok(id)) => {
                acknowledged.push(id);
                None
            }
            Ok(Err(error)) if error.to_string().contains("writes_stopped") => Some(error.to_string()),
            other => {
                last = format!("{other:?}");
                None
            }
        }
    });
    let reported =
        reported.await.unwrap_or_else(|error| panic!("{error}; the last call: {last}\n{}", node.log_tail()));
    assert!(reported.contains("507"), "{reported}");
    assert!(api.get("/health/ready").await.unwrap_err().to_string().contains("writes:"));

    mount.free().unwrap();
    let after = wait_until("writes to resume", Duration::from_secs(60), async || {
        api.start("w", "after", &json!({"n": "after"})).await.ok()
    });
    acknowledged.push(after.await.unwrap_or_else(|error| panic!("{error}\n{}", node.log_tail())));
    assert_eq!(node.pid(), pid, "no restart");
    for id in &acknowledged {
        let ended = wait_until("its end", Duration::from_secs(60), async || {
            (api.get(&format!("/v1/sessions/{id}")).await.ok()?["status"] == "completed").then_some(())
        });
        ended.await.unwrap_or_else(|error| panic!("{id}: {error}\n{}", node.log_tail()));
    }
    // Everything survives a restart as well.
    node.stop(Duration::from_secs(60)).await.unwrap();
    let node =
        NodeProcess::start(&disk, free_address().unwrap(), free_address().unwrap(), config).await.unwrap();
    let api = Api::new(&node.url()).unwrap();
    for id in &acknowledged {
        assert_eq!(api.get(&format!("/v1/sessions/{id}")).await.unwrap()["status"], "completed", "{id}");
    }
    drop(node);
    drop(mount);
}

#[tokio::test(flavor = "multi_thread")]
async fn full_disk_of_one_node_does_not_stop_the_cluster() {
    let temp = tempfile::tempdir().unwrap();
    let disk = temp.path().join("node-1");
    fs::create_dir(&disk).unwrap();
    // `RocksDB` resumes only once there is room for one memtable, 64 MiB.
    let Some(mount) = SmallDisk::mount(&disk, 200) else { return };
    let node = "shards = 2\ndisk_free_min_mib = 1\nblock_cache_mib = 4\nflush_seconds = 1\n";
    let config = format!("[node]\n{node}[log]\nlevel = \"warn\"\n");
    let cluster = Cluster::start(temp.path(), 3, &config).await.unwrap();
    let http = reqwest::Client::new();
    let timeout = Duration::from_secs(60);
    // The node leads both shards, so that its full disk affects them.
    for shard in 0..2u16 {
        let leader = wait_until("the node to lead", timeout, async || {
            let body = json!({"shard": shard, "to": "node-1"});
            let url = format!("{}/v1/cluster/transfer-leader", cluster.url(0));
            http.post(url).json(&body).send().await.ok()?;
            (cluster.leader(shard).await == Some(1)).then_some(())
        });
        leader.await.unwrap();
    }
    let api = Api::new(&cluster.url(0)).unwrap();
    api.apply("name: w\nsteps:\n  - {id: a, value: 'input.n'}\n").await.unwrap();
    let there = Api::new(&cluster.url(1)).unwrap();
    let before = there.start("w", "before", &json!({"n": 0})).await.unwrap();
    let ended = wait_until("its end", timeout, async || {
        (there.get(&format!("/v1/sessions/{before}")).await.ok()?["status"] == "completed").then_some(())
    });
    ended.await.unwrap();
    mount.fill().unwrap();
    // A client of another node retries under the same idempotency keys; each start must be acknowledged in time.
    let mut acknowledged = Vec::new();
    let transferred = wait_until("the node to transfer its leadership", timeout, async || {
        let n = acknowledged.len();
        let started = wait_until("a session to be acknowledged", timeout, async || {
            api.start("w", &format!("k-{n}"), &json!({"n": n})).await.ok()
        });
        acknowledged.push(started.await.unwrap_or_else(|error| panic!("{error}\n{}", cluster.log_tails())));
        let stopped = cluster.status(1).await.ok()?["writes_stopped"].is_string();
        let leaders = [cluster.leader(0).await, cluster.leader(1).await];
        (stopped && leaders.iter().all(|leader| leader.is_some_and(|leader| leader != 1))).then_some(())
    });
    transferred.await.unwrap_or_else(|error| panic!("{error}\n{}", cluster.log_tails()));
    // Meanwhile, a consistency check must not report its replicas as different: their digests are only
    // delayed, like everything that is applied.
    let url = format!("{}/v1/cluster/verify", cluster.url(2));
    let verified: serde_json::Value =
        http.post(url).json(&json!({})).send().await.unwrap().json().await.unwrap();
    assert!(verified["shards"].as_array().unwrap().iter().all(|of| of["state"] != "differs"), "{verified}");
    // The node still serves stale reads of what it has.
    let session = there.get(&format!("/v1/sessions/{before}?consistency=stale")).await;
    let session = session.unwrap_or_else(|error| panic!("{error}\n{}", cluster.log_tails()));
    assert_eq!(session["output"], json!(0));
    mount.free().unwrap();
    let caught_up = wait_until("the node to catch up", timeout, async || {
        let url = format!("{}/v1/cluster/verify", cluster.url(2));
        let verified: serde_json::Value =
            http.post(url).json(&json!({"scrub": true})).send().await.ok()?.json().await.ok()?;
        (verified["equal"] == true).then_some(())
    });
    caught_up.await.unwrap_or_else(|error| panic!("{error}\n{}", cluster.log_tails()));
    for id in &acknowledged {
        let ended = wait_until("its end", timeout, async || {
            (there.get(&format!("/v1/sessions/{id}")).await.ok()?["status"] == "completed").then_some(())
        });
        ended.await.unwrap_or_else(|error| panic!("{id}: {error}\n{}", cluster.log_tails()));
    }
    drop(cluster);
    drop(mount);
}

/// The size of the files of a node's log database.
fn log_bytes(cluster: &Cluster, node: usize) -> u64 {
    let files = fs::read_dir(cluster.directory(node).join("data/log")).unwrap();
    files.filter_map(|file| Some(file.ok()?.metadata().ok()?.len())).sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_has_filled_its_disks_restarts_deletes_and_resumes() {
    const RESERVE_MIB: u64 = 16;
    let (temp, timeout) = (tempfile::tempdir().unwrap(), Duration::from_secs(60));
    let mount = |node: usize| {
        let disk = temp.path().join(format!("node-{node}"));
        fs::create_dir(&disk).unwrap();
        SmallDisk::mount(&disk, 64)
    };
    let Some(disks) = (0..3).map(mount).collect::<Option<Vec<_>>>() else { return };
    let config = format!("[node]\nshards = 2\ndisk_free_min_mib = {RESERVE_MIB}\n[log]\nlevel = \"warn\"\n");
    let mut cluster = Cluster::start(temp.path(), 3, &config).await.unwrap();
    let api = Api::new(&cluster.url(0)).unwrap();
    api.apply("name: w\nsteps:\n  - {id: a, value: '1'}\n").await.unwrap();
    let mut sessions = Vec::new();
    loop {
        let noise: String = (0..6_000).map(|_| format!("{:016x}", rand::random::<u64>())).collect();
        match api.start("w", &format!("k-{}", rand::random::<u64>()), &json!(noise)).await {
            Ok(id) => sessions.push(id),
            Err(error) if error.to_string().contains("writes_stopped") && sessions.len() > 100 => break,
            Err(_) => cluster.until_writable(0).await.unwrap(),
        }
    }
    for id in &sessions {
        let ended = wait_until("its end", timeout, async || {
            (api.get(&format!("/v1/sessions/{id}")).await.ok()?["status"] == "completed").then_some(())
        });
        ended.await.unwrap_or_else(|error| panic!("{id}: {error}\n{}", cluster.log_tails()));
    }

    // Takes away what the logs give back, so that only a deletion makes room.
    let full = wait_until("the logs to shrink and writes to stay stopped", timeout, async || {
        let mut is_full = true;
        for (node, disk) in disks.iter().enumerate() {
            is_full &= log_bytes(&cluster, node) < 5 << 20;
            disk.leave_at_most((RESERVE_MIB - 3) << 20).unwrap();
            is_full &= cluster.status(node).await.ok()?["writes_stopped"].is_string();
        }
        is_full.then_some(())
    });
    full.await.unwrap_or_else(|error| panic!("{error}\n{}", cluster.log_tails()));
    cluster.kill(0).unwrap();
    cluster.spawn(0).unwrap();

    for id in &sessions {
        let path = format!("/v1/sessions/{id}");
        let deleted = wait_until("its deletion", timeout, async || {
            (api.delete(&path).await.is_ok() || api.find(&path).await.ok()?.is_none()).then_some(())
        });
        deleted.await.unwrap_or_else(|error| panic!("{id}: {error}\n{}", cluster.log_tails()));
    }
    for node in 0..3 {
        cluster.until_writable(node).await.unwrap();
    }
    let started = wait_until("a start", timeout, async || api.start("w", "after", &json!(0)).await.ok());
    started.await.unwrap_or_else(|error| panic!("{error}\n{}", cluster.log_tails()));
    drop(cluster);
    drop(disks);
}
