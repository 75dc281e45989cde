//! The `chaos` command line.

use std::{
    collections::BTreeSet,
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use testkit::{NodeProcess, NodeSpec, binary, free_address, wait_until};

use crate::SERIAL;

const TIMEOUT: Duration = Duration::from_secs(60);

fn chaos() -> Command {
    Command::new(env!("CARGO_BIN_EXE_chaos"))
}

fn mounts_below(directory: &Path) -> usize {
    let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap();
    let places = mounts.lines().filter_map(|line| line.split(' ').nth(1));
    places.filter(|place| Path::new(place).starts_with(directory)).count()
}

/// Processes with this text in their command line. A child has that of its parent until it runs its own program, so
/// equal ones count once.
fn processes_of(text: &str) -> usize {
    let processes = std::fs::read_dir("/proc").unwrap().flatten();
    let lines = processes.filter_map(|process| std::fs::read_to_string(process.path().join("cmdline")).ok());
    lines.filter(|line| line.contains(text)).collect::<BTreeSet<_>>().len()
}

#[tokio::test(flavor = "multi_thread")]
async fn sigterm_removes_processes_mounts_and_directories() {
    let _guard = SERIAL.lock().await;
    let temp = tempfile::tempdir().unwrap();
    let name = temp.path().to_str().unwrap();
    // Disks are mounted only where the machine allows it, nodes and directories exist in any case.
    let mut run = chaos();
    run.args("cluster --seed 5 --nodes 3 --faults 100 --kinds power-cut,kill-leader".split(' '));
    let mut run = run.env("TMPDIR", temp.path()).stdout(Stdio::null()).spawn().unwrap();
    let running = wait_until("three nodes", TIMEOUT, async || (processes_of(name) == 3).then_some(())).await;
    let mounted = mounts_below(temp.path());
    let id = rustix::process::Pid::from_raw(run.id().cast_signed()).unwrap();
    rustix::process::kill_process(id, rustix::process::Signal::TERM).unwrap();
    let ended = wait_until("the run to exit", TIMEOUT, async || run.try_wait().ok()?).await;
    // Do not leave it running if an assertion below fails.
    let _ = run.kill();
    running.unwrap();
    assert_eq!(ended.unwrap().code(), Some(143));
    assert!(mounted == 3 || std::env::var_os("CI").is_none(), "{mounted} of 3 disks were mounted");
    assert_eq!(mounts_below(temp.path()), 0, "a disk is still mounted");
    let left: Vec<_> = std::fs::read_dir(temp.path()).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert!(left.is_empty(), "{left:?}");
    // The nodes exit with it, or a moment later.
    wait_until("its nodes to exit", TIMEOUT, async || (processes_of(name) == 0).then_some(())).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn check_trusts_the_given_ca() {
    let _guard = SERIAL.lock().await;
    let temp = tempfile::tempdir().unwrap();
    let certs = temp.path().join("certs");
    let created = Command::new(binary().unwrap())
        .args(["certs", "dev", "--host", "127.0.0.1", "--out"])
        .arg(&certs)
        .output()
        .unwrap();
    assert!(created.status.success(), "{created:?}");
    let file = |name: &str| certs.join(name);
    let node = NodeSpec {
        directory: temp.path().join("node"),
        http: free_address().unwrap(),
        grpc: free_address().unwrap(),
        peer: free_address().unwrap(),
        command: Vec::new(),
        program: None,
        name: "node".into(),
        join: Vec::new(),
        config: format!(
            "[tls]\ncert = {:?}\nkey = {:?}\nca = {:?}\n",
            file("node.pem"),
            file("node.key"),
            file("ca.pem")
        ),
        env: Vec::new(),
    };
    let _node = NodeProcess::spawn(&node).unwrap();
    let url = format!("https://{}", node.http);
    let ca = reqwest::Certificate::from_pem_bundle(&std::fs::read(file("ca.pem")).unwrap()).unwrap();
    let http = reqwest::Client::builder().tls_certs_only(ca).build().unwrap();
    let ready = format!("{url}/health/ready");
    wait_until("the node to be ready", TIMEOUT, async || {
        http.get(&ready).send().await.is_ok_and(|response| response.status().is_success()).then_some(())
    })
    .await
    .unwrap();

    let check = |more: &[&str]| {
        let mut check = chaos();
        check.args(["check", "--endpoints", &url, "--seconds", "3"]).args(more);
        check
    };
    let (ca, out) = (file("ca.pem"), temp.path().join("report"));
    let with_ca = check(&["--ca", ca.to_str().unwrap(), "--out", out.to_str().unwrap()]);
    let without_ca = check(&[]);
    // Do not block the threads of the async runtime.
    let (with_ca, without_ca) = tokio::task::spawn_blocking(|| {
        let [mut with_ca, mut without_ca] = [with_ca, without_ca];
        (with_ca.output().unwrap(), without_ca.output().unwrap())
    })
    .await
    .unwrap();
    assert!(with_ca.status.success(), "{with_ca:?}");
    assert!(out.join("check-1-nodes-seed-1.svg").is_file());
    assert!(!without_ca.status.success(), "without the CA, the node must not be trusted: {without_ca:?}");
    let stderr = String::from_utf8_lossy(&without_ca.stderr).into_owned();
    assert!(stderr.contains(&url), "the error must name the endpoint: {stderr}");
}
