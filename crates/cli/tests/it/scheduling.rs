//! The scheduling policy of a node's threads.

use std::fs;

use futures_util::future::join_all;
use rustix::process::setpriority_process;
use serde_json::json;
use testkit::{not_run, wait_until};

use crate::fixture::{Fixture, TIMEOUT};

/// Whether a thread whose name begins with `prefix` uses `SCHED_BATCH`.
fn uses_batch_policy(pid: u32, prefix: &str) -> bool {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
    threads.filter_map(|thread| fs::read_to_string(thread.path().join("stat")).ok()).any(|stat| {
        // The policy is field 41 in `proc_pid_stat(5)`.
        stat.contains(&format!("({prefix}")) && stat.split(' ').nth(40) == Some("3")
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn busy_threads_of_a_node_use_the_batch_policy() {
    if setpriority_process(None, 0).is_err() {
        return not_run("a nice value of 0");
    }
    let fixture = Fixture::start("").await;
    let session = json!({"queue": "q", "input": 1});
    for runtime in ["raft", "tokio"] {
        let has_switched = async || {
            join_all((0..256).map(|_| fixture.post("/v1/sessions", &session))).await;
            uses_batch_policy(fixture.node.pid(), runtime).then_some(())
        };
        wait_until(&format!("a {runtime} thread to use SCHED_BATCH"), TIMEOUT, has_switched).await.unwrap();
    }
}
