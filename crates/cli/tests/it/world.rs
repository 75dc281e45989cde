//! `up`, `regions init` and `regions finalize`, with loopback addresses as machines.

use std::{fs::File, process::Command};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;
use testkit::{Daemon, binary, wait_until};

use crate::fixture::TIMEOUT;

const TOKENS: [(&str, &str); 3] = [
    ("API_TOKEN", "the-token-of-the-clients"),
    ("ORCHESTRA_PARTNER_TOKEN", "the-token-of-the-clusters"),
    ("ORCHESTRA_WITNESS_TOKEN", "the-token-of-the-witness"),
];

/// A directory with the file of a world: the regions `eu` and `us`, and a witness on a third host.
struct World {
    directory: TempDir,
    hosts: [String; 3],
}

impl World {
    fn new() -> Self {
        // The ports of a world are fixed, so a port that no other test has makes its addresses unique instead.
        let [high, low] = testkit::free_address().unwrap().port().to_be_bytes();
        let hosts = [1, 2, 3].map(|host| format!("127.{high}.{low}.{host}"));
        let [eu, us, witness] = &hosts;
        let text = format!(
            "[world]\nname = 'test'\nport = 9000\n[node]\nshards = 1\n[witness]\nhosts = ['{witness}']\n\
             [[tokens]]\ntenant = 'default'\ntoken_env = 'API_TOKEN'\n\
             [regions.eu]\nnumber = 1\nhosts = ['{eu}']\n[regions.us]\nnumber = 2\nhosts = ['{us}']\n"
        );
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("world.toml"), text).unwrap();
        Self { directory, hosts }
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(binary().unwrap());
        command.args(args).envs(TOKENS).current_dir(self.directory.path());
        command
    }

    /// Runs a command, checks its exit code, and returns all that it printed.
    fn run(&self, args: &[&str], code: i32) -> String {
        let output = self.command(args).output().unwrap();
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(code), "{args:?}: {printed}");
        printed
    }

    fn up(&self, host: &str) -> Daemon {
        let log = File::create(self.directory.path().join(format!("{host}.log"))).unwrap();
        let mut command = self.command(&["up", "world.toml", "--host", host]);
        // The nodes would all use the same directory if they inherited this variable.
        command.env("ORCHESTRA_DATA_DIR", host).stdout(log.try_clone().unwrap()).stderr(log);
        Daemon::spawn(&mut command).unwrap()
    }

    fn read(&self, file: &str) -> String {
        std::fs::read_to_string(self.directory.path().join(file)).unwrap_or_default()
    }
}

/// A list comes from both regions, and counts once only if their nodes believe the router.
async fn assert_latency_counts_once(router: &str) {
    let get = async |path: &str| {
        let response =
            reqwest::Client::new().get(format!("{router}{path}")).bearer_auth(TOKENS[0].1).send().await;
        let body: Value = response.ok()?.error_for_status().ok()?.json().await.ok()?;
        body["missing_regions"][0].is_null().then_some(body)
    };
    let mut sent = 0;
    for _ in 0..10 {
        let list = async || {
            sent += 1;
            get("/v1/sessions").await
        };
        wait_until("a list", TIMEOUT, list).await.unwrap();
    }
    let series = async || get("/v1/sla/series?indicator=api_latency&window=1h").await;
    let counted = wait_until("the latency", TIMEOUT, series).await.unwrap()["total"]["n"].as_u64().unwrap();
    // An attempt that the router has given up may count too.
    assert!((1..sent + 10).contains(&counted), "{counted} of {sent} requests");
}

#[test]
fn up_prints_valid_configurations_and_names_mistakes() {
    let world = World::new();
    assert!(world.run(&["config", "check", "world.toml"], 0).contains("warning: witness.hosts: with fewer"));
    std::fs::create_dir_all(world.directory.path().join("orchestra-data/sessions-ap")).unwrap();
    let printed = world.run(&["up", "world.toml", "--host", &world.hosts[0], "--print", "out"], 0);
    assert!(printed.contains("sessions-ap is not used"), "{printed}");
    for name in ["sessions-eu", "sessions-us", "router"] {
        let file = format!("out/{name}.toml");
        assert!(printed.contains(&file), "{printed}");
        assert_eq!(world.run(&["config", "check", &file], 0), "the configuration is valid\n");
    }
    let print_again = ["up", "world.toml", "--host", &world.hosts[0], "--print", "out"];
    world.run(&print_again, 0);
    std::fs::write(world.directory.path().join("out/router.toml"), "listen = '127.0.0.1:1'").unwrap();
    assert!(world.run(&print_again, 1).contains("router.toml is not from `orchestra up`"));
    assert!(world.run(&["up", "world.toml", "--host", "eu"], 1).contains("--host: expected one of 127."));
    let mut up = world.command(&["up", "world.toml", "--host", &world.hosts[0]]);
    let refused = String::from_utf8(up.env(TOKENS[2].0, TOKENS[0].1).output().unwrap().stderr).unwrap();
    assert!(refused.contains("hold the same token"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_world_is_founded_once_supervised_and_finalized() {
    let world = World::new();
    let [eu, us, witness] = &world.hosts;
    let (_eu, _witness) = (world.up(eu), world.up(witness));
    let early = world.run(&["regions", "init", "world.toml", "--timeout", "1"], 1);
    assert!(early.contains("does not answer") && !early.contains("founded region"), "{early}");
    let mut second = world.up(us);
    let first = world.run(&["regions", "init", "world.toml", "--timeout", "90"], 0);
    assert!(first.contains("founded region eu") && first.contains("founded region us"), "{first}");

    for (url, token) in
        [(format!("http://{witness}:9050"), TOKENS[1].1), (format!("http://{eu}:9100"), TOKENS[2].1)]
    {
        let response =
            reqwest::Client::new().get(format!("{url}/v1/sessions")).bearer_auth(token).send().await;
        assert_eq!(response.unwrap().status(), 401, "{url}");
    }

    assert_latency_counts_once(&format!("http://{eu}:9000")).await;

    let pid_file = format!("{us}/sessions-eu/pid");
    let pid =
        wait_until("the pid", TIMEOUT, async || Pid::from_raw(world.read(&pid_file).trim().parse().ok()?));
    kill_process(pid.await.unwrap(), Signal::KILL).unwrap();
    let log = format!("{us}.log");
    let noticed =
        wait_until("the restart", TIMEOUT, async || world.read(&log).contains("restarting it").then_some(()));
    noticed.await.unwrap();
    let again = world.run(&["regions", "init", "world.toml", "--timeout", "90"], 0);
    assert!(!again.contains("founded"), "{again}");
    for file in ["world.toml", &format!("{eu}/router.toml")] {
        let finalized = world.run(&["regions", "finalize", file, "--token", TOKENS[1].1], 0);
        assert_eq!(finalized.matches("is at feature level").count(), 3, "{finalized}");
    }

    second.signal(Signal::TERM).unwrap();
    let ended = wait_until("the end of up", TIMEOUT, async || second.try_wait().unwrap()).await.unwrap();
    assert!(ended.success(), "{}", world.read(&log));
    assert_eq!(world.read(&format!("{us}/sessions-us/pid")), "", "only a clean stop removes the file");
    let refused = world.run(&["regions", "finalize", "world.toml"], 1);
    assert!(refused.contains(&format!("http://{us}:9100 does not answer")), "{refused}");
}
