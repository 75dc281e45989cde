//! What a world repairs by itself: lost disks, hosts that come and go, stops, and changes of its file.

use std::{collections::BTreeMap, fs::File, process::Command};

use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;
use testkit::{Daemon, binary, wait_until};

use crate::fixture::TIMEOUT;

/// A world without tokens. Machine `n` has a loopback address that ends in `n`.
struct World {
    directory: TempDir,
    prefix: String,
    running: BTreeMap<u8, Daemon>,
}

impl World {
    fn new() -> Self {
        // The ports of a world are fixed, so a port that no other test has makes its addresses unique instead.
        let [high, low] = testkit::free_address().unwrap().port().to_be_bytes();
        Self {
            directory: tempfile::tempdir().unwrap(),
            prefix: format!("127.{high}.{low}"),
            running: BTreeMap::new(),
        }
    }

    fn host(&self, machine: u8) -> String {
        format!("{}.{machine}", self.prefix)
    }

    fn write(&self, settings: &str, regions: &[(&str, &[u8])]) {
        let mut text = format!("[world]\nname = 'test'\nport = 9000\n[node]\nshards = 2\n{settings}\n");
        for (number, (name, machines)) in (1..).zip(regions) {
            let hosts: Vec<String> = machines.iter().map(|machine| self.host(*machine)).collect();
            text += &format!("[regions.{name}]\nnumber = {number}\nhosts = {hosts:?}\n");
        }
        std::fs::write(self.directory.path().join("world.toml"), text).unwrap();
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(binary().unwrap());
        command.args(args).current_dir(self.directory.path());
        command
    }

    fn run(&self, args: &[&str]) {
        let output = self.command(args).env("ORCHESTRA_URL", self.url(2, 9000)).output().unwrap();
        let logs = || self.running.keys().map(|machine| self.log(*machine)).collect::<String>();
        assert!(output.status.success(), "{args:?}: {}\n{}", String::from_utf8_lossy(&output.stderr), logs());
    }

    fn up(&mut self, machine: u8) {
        let log = self.directory.path().join(format!("{machine}.log"));
        let log = File::options().create(true).append(true).open(log).unwrap();
        let (host, data_dir) = (self.host(machine), machine.to_string());
        let mut command = self.command(&["up", "world.toml", "--host", &host, "--data-dir", &data_dir]);
        self.running
            .insert(machine, Daemon::spawn(command.stdout(log.try_clone().unwrap()).stderr(log)).unwrap());
    }

    async fn stop(&mut self, machine: u8) {
        self.running[&machine].signal(Signal::TERM).unwrap();
        self.until_ended(machine).await;
    }

    async fn until_ended(&mut self, machine: u8) {
        let mut up = self.running.remove(&machine).unwrap();
        let ended = wait_until("the end of up", TIMEOUT * 3, async || up.try_wait().unwrap()).await;
        assert!(ended.is_ok_and(|status| status.success()), "{}", self.log(machine));
    }

    async fn replace_disk(&mut self, machine: u8) {
        self.stop(machine).await;
        std::fs::remove_dir_all(self.directory.path().join(machine.to_string())).unwrap();
        self.up(machine);
    }

    fn log(&self, machine: u8) -> String {
        std::fs::read_to_string(self.directory.path().join(format!("{machine}.log"))).unwrap()
    }

    fn url(&self, machine: u8, port: u16) -> String {
        format!("http://{}:{port}", self.host(machine))
    }

    /// Waits until the response to a GET satisfies a condition.
    async fn until(&self, (machine, port): (u8, u16), path: &str, holds: impl Fn(&Value) -> bool) -> Value {
        let (url, mut last) = (format!("{}{path}", self.url(machine, port)), Value::Null);
        let get = async || {
            last = reqwest::get(&url).await.ok()?.json().await.ok()?;
            holds(&last).then(|| last.clone())
        };
        let found = wait_until(path, TIMEOUT * 2, get).await;
        found.unwrap_or_else(|_| panic!("{url}: {last:#}\n{}", self.log(machine)))
    }

    /// Waits until the status is green, and the sessions of `eu` are in this region.
    async fn until_green(&self, owner: &str) {
        let is_green = |status: &Value| {
            let mut regions = status["regions"].as_array().into_iter().flatten();
            status["problems"].as_array().is_some_and(Vec::is_empty)
                && status["differing_machines"][0].is_null()
                && regions.any(|region| region["name"] == "eu" && region["owner"] == owner)
        };
        self.until((2, 9000), "/v1/regions", is_green).await;
    }

    /// Waits until exactly these machines vote in the cluster at a port, with none of the `former` ids.
    async fn until_members(&self, port: u16, machines: &[u8], former: &[&Value]) -> Value {
        let hosts: Vec<String> = machines.iter().map(|machine| self.host(*machine)).collect();
        let is_settled = |status: &Value| {
            let nodes = status["nodes"].as_array().cloned().unwrap_or_default();
            let mut shards = status["shards"].as_object().into_iter().flat_map(|shards| shards.values());
            nodes.len() == hosts.len()
                && nodes.iter().all(|node| {
                    hosts.iter().any(|host| node["name"] == **host) && !former.contains(&&node["id"])
                })
                && shards
                    .all(|shard| shard["voters"].as_array().is_some_and(|voters| voters.len() == hosts.len()))
        };
        self.until((machines[0], port), "/v1/cluster", is_settled).await
    }

    async fn id(&self, machine: u8, port: u16) -> Value {
        self.until((machine, port), "/v1/cluster", |status| status["node"].is_u64()).await["node"].clone()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_follows_its_disks_and_its_file() {
    let mut world = World::new();
    world.write("", &[("eu", &[1, 2, 3])]);
    (1..=3).for_each(|machine| world.up(machine));
    world.run(&["regions", "init", "world.toml"]);

    let former = world.id(1, 9100).await;
    world.replace_disk(1).await;
    world.until_members(9100, &[2, 1, 3], &[&former]).await;

    world.write("shrads = 1", &[("eu", &[1, 2, 3])]);
    let complained = async || world.log(2).contains("going on with the former").then_some(());
    wait_until("the complaint", TIMEOUT, complained).await.unwrap();

    // Valid, but no node would start with it.
    world.write("[alerts.webhook]\nurl_env = 'NO_SUCH_URL'", &[("eu", &[1, 2, 3])]);
    let complained = async || world.log(2).contains("would not start").then_some(());
    wait_until("the complaint", TIMEOUT, complained).await.unwrap_or_else(|_| panic!("{}", world.log(2)));

    // Two of three leave, which their stop alone would not survive.
    world.write("", &[("eu", &[2, 4])]);
    world.up(4);
    for machine in [1, 3] {
        let has_left = async || world.log(machine).contains("has left the world").then_some(());
        wait_until("its departure", TIMEOUT * 3, has_left).await.unwrap();
        world.stop(machine).await;
    }
    world.until_members(9100, &[2, 4], &[]).await;

    // With the data of a node that was removed.
    world.write("", &[("eu", &[2, 4, 3])]);
    world.up(3);
    world.until_members(9100, &[2, 4, 3], &[]).await;
    assert_eq!(world.log(2).matches(" runs ").count(), 2, "nothing has restarted:\n{}", world.log(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_leave_a_stopping_region_and_return_unless_it_is_drained() {
    let regions: [(&str, &[u8]); 3] = [("eu", &[1]), ("us", &[2]), ("ap", &[3])];
    let mut world = World::new();
    world.write("return_seconds = 1", &regions);
    (1..=3).for_each(|machine| world.up(machine));
    world.run(&["regions", "init", "world.toml"]);
    world.until_green("eu").await;

    let former = world.id(1, 9050).await;
    world.replace_disk(1).await;
    assert!(world.log(1).contains("handed the sessions of eu over"), "{}", world.log(1));
    world.until_members(9050, &[2, 1, 3], &[&former]).await;
    world.until_green("eu").await;

    world.run(&["regions", "drain", "us"]);
    world.stop(1).await;
    assert!(world.log(1).contains("handed the sessions of eu over to ap"), "{}", world.log(1));
    world.up(1);
    world.until_green("eu").await;
    let standby = world.until((2, 9200), "/health/active", |_| true).await;
    assert_eq!((&standby["role"], &standby["drained"][0]), (&"standby".into(), &"us".into()));
    world.run(&["regions", "failover", "us", "--to", "us"]);
    world.until((1, 9100), "/health/active", |owner| owner["drained"][0].is_null()).await;

    world.write("return_seconds = 1\nflush_seconds = 29", &regions);
    let restarts = || (1..=3).map(|machine| world.log(machine).matches("restarting sessions-").count());
    let restarted =
        wait_until("the restarts", TIMEOUT * 3, async || restarts().all(|count| count == 3).then_some(()));
    restarted.await.unwrap();
    world.until_green("eu").await;
    for port in [9100, 9200, 9300] {
        let standby = world.until((1, port), "/v1/standby", |standby| standby["moves"].is_array()).await;
        assert!(!standby["moves"].to_string().contains("failover"), "{standby:#}");
    }

    world.running.values().for_each(|up| up.signal(Signal::TERM).unwrap());
    for machine in 1..=3 {
        world.until_ended(machine).await;
    }
}
