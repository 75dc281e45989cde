//! One region of a world is restored, added or removed while the others run.

use std::{collections::BTreeMap, fs::File, process::Command, time::Duration};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use testkit::{Daemon, binary, wait_until};

/// A step may include a takeover, the expiry of a lease, and the restart of every node.
const TIMEOUT: Duration = Duration::from_secs(240);
const ADMIN: &str = "the-token-of-the-clients";
const SHOP: &str = "the-token-of-the-shop";
const REGIONS: [&str; 4] = ["eu", "us", "ap", "sa"];

/// Regions of one host each, with TLS and tokens. The data directory of a host has the name of its region.
struct World {
    /// Dropped before the directory.
    running: BTreeMap<&'static str, Daemon>,
    directory: TempDir,
    network: String,
}

impl World {
    /// Starts and founds the first three regions.
    async fn start() -> Self {
        // The ports of a world are fixed, so a port that no other test has makes its addresses unique instead.
        let [high, low] = testkit::free_address().unwrap().port().to_be_bytes();
        let (directory, network) = (tempfile::tempdir().unwrap(), format!("127.{high}.{low}"));
        let mut world = Self { running: BTreeMap::new(), directory, network };
        let workflow = "name: waits\nsteps:\n  - {id: a, wait: {signal: go}}\n";
        std::fs::write(world.directory.path().join("waits.yaml"), workflow).unwrap();
        let hosts = REGIONS.map(|region| format!("--host {}", world.host(region)));
        world.run(&format!("certs dev --out certs {}", hosts[..3].join(" "))).unwrap();
        world.write("");
        REGIONS[..3].iter().for_each(|region| world.up(region));
        world.run("regions init world.toml --timeout 240").unwrap();
        world.until_healthy().await;
        world
    }

    fn host(&self, region: &str) -> String {
        format!("{}.{}", self.network, REGIONS.iter().position(|name| *name == region).unwrap() + 1)
    }

    /// The table of a region.
    fn table(&self, region: &str) -> String {
        let host = self.host(region);
        format!("[regions.{region}]\nnumber = {}\nhosts = ['{host}']\n", host.rsplit('.').next().unwrap())
    }

    fn write(&self, more: &str) {
        let tables: String = REGIONS[..3].iter().map(|region| self.table(region)).collect();
        let text = format!(
            "[world]\nname = 'test'\nport = 9000\nkeys = ['eu', 'us', 'ap']\n[node]\nshards = 2\n\
             [tls]\ncert = 'certs/node.pem'\nkey = 'certs/node.key'\nca = 'certs/ca.pem'\n\
             [[tokens]]\ntenant = 'default'\nadmin = true\ntoken_env = 'ADMIN_TOKEN'\n\
             [[tokens]]\ntenant = 'shop'\ntoken_env = 'SHOP_TOKEN'\n{tables}{more}"
        );
        let [staged, file] = ["world.new", "world.toml"].map(|name| self.directory.path().join(name));
        std::fs::write(&staged, text).unwrap();
        std::fs::rename(staged, file).unwrap();
    }

    /// A command that goes to the router of `us`, unless it has `--url`.
    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(binary().unwrap());
        command.args(line.split(' ')).current_dir(self.directory.path()).envs([
            ("ADMIN_TOKEN", ADMIN),
            ("SHOP_TOKEN", SHOP),
            ("ORCHESTRA_PARTNER_TOKEN", "the-token-of-the-clusters"),
            ("ORCHESTRA_WITNESS_TOKEN", "the-token-of-the-witness"),
            ("ORCHESTRA_TOKEN", ADMIN),
            ("ORCHESTRA_CA", "certs/ca.pem"),
        ]);
        command.env("ORCHESTRA_URL", format!("https://{}:9000", self.host("us")));
        command
    }

    /// The output of a command. If it fails, with its errors.
    fn run(&self, line: &str) -> Result<String, String> {
        let output = self.command(line).output().unwrap();
        let [printed, errors] = [output.stdout, output.stderr].map(|text| String::from_utf8(text).unwrap());
        if output.status.success() {
            Ok(printed.trim().to_owned())
        } else {
            Err(format!("{printed}{errors}"))
        }
    }

    fn url(&self, location: &str, port: u16) -> String {
        format!("--url https://{}:{port}", self.host(location))
    }

    fn up(&mut self, region: &'static str) {
        let log = self.directory.path().join(format!("{region}.log"));
        let log = File::options().create(true).append(true).open(log).unwrap();
        let mut command =
            self.command(&format!("up world.toml --host {} --data-dir {region}", self.host(region)));
        command.stdout(log.try_clone().unwrap()).stderr(log);
        self.running.insert(region, Daemon::spawn(&mut command).unwrap());
    }

    /// Waits until the result of a command is as expected.
    async fn until(&self, line: &str, is_expected: impl Fn(&Result<String, String>) -> bool) {
        let mut last = None;
        let found = wait_until(line, TIMEOUT, async || {
            // Each attempt is a process, which takes time from the nodes.
            tokio::time::sleep(Duration::from_millis(300)).await;
            is_expected(last.insert(self.run(line))).then_some(())
        });
        found.await.unwrap_or_else(|error| panic!("{error}: {last:?}"));
    }

    async fn until_healthy(&self) {
        for region in self.running.keys() {
            self.until(&format!("regions status {}", self.url(region, 9000)), Result::is_ok).await;
        }
    }

    /// Kills the host of `eu`, and replaces its sessions by the newest backup.
    fn restore_eu(&mut self) {
        self.running.remove("eu");
        std::fs::remove_dir_all(self.directory.path().join("eu/sessions-eu")).unwrap();
        self.run("backup restore --from backups --region eu --data-dir eu/sessions-eu").unwrap();
    }

    /// Destroys the copies of the sessions of `eu` in some locations at once. `up` starts their nodes again.
    fn destroy_copies(&self, locations: &[&str]) {
        let pause = |location: &&str| {
            let data = self.directory.path().join(location).join("sessions-eu");
            let pid = std::fs::read_to_string(data.join("pid")).unwrap().trim().parse().unwrap();
            let pid = Pid::from_raw(pid).unwrap();
            kill_process(pid, Signal::STOP).unwrap();
            std::fs::rename(&data, data.with_file_name(format!("destroyed-{}", pid.as_raw_nonzero())))
                .unwrap();
            pid
        };
        let paused: Vec<Pid> = locations.iter().map(pause).collect();
        paused.into_iter().for_each(|pid| kill_process(pid, Signal::KILL).unwrap());
    }

    async fn until_status_has(&self, text: &str) {
        self.until("regions status", |status| status.as_ref().is_err_and(|status| status.contains(text)))
            .await;
    }

    fn has(&self, session: &str) -> bool {
        let found = self.run(&format!("sessions get {session}"));
        assert!(found.as_ref().err().is_none_or(|error| error.contains("not_found")), "{found:?}");
        found.is_ok()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_region_is_restored_while_the_others_run() {
    let mut world = World::start().await;
    let start = |world: &World, region: &str| {
        world.run(&format!("start --file waits.yaml --region {region}")).unwrap()
    };
    let (kept, other) = (start(&world, "eu"), start(&world, "us"));
    for (region, port) in [("eu", 9100), ("us", 9200)] {
        world.run(&format!("backup create --to backups {}", world.url(region, port))).unwrap();
    }
    let later = start(&world, "eu");

    let listed = world.run("backup list --from backups").unwrap();
    assert!(listed.contains(" eu") && listed.contains(" us"), "{listed}");
    for (which, refusal) in [("", "several regions"), (" --region us", "is for region eu")] {
        let refused = world.run(&format!("backup restore --from backups --data-dir new/sessions-eu{which}"));
        assert!(refused.as_ref().is_err_and(|error| error.contains(refusal)), "{refused:?}");
    }

    // It replaces neither an owner, nor by itself a standby that has more.
    world.run("regions failover eu --to us").unwrap();
    world.restore_eu();
    world.run("backup restore --from backups --region us --data-dir wrong").unwrap();
    let refused = world.run("node --config eu/sessions-eu.toml --data-dir wrong").unwrap_err();
    assert!(refused.contains("sessions of region 2, but node.region is 1"), "{refused}");
    world.up("eu");
    world.until_status_has("another cluster owns the sessions").await;
    let force = format!("standby promote --force {}", world.url("eu", 9100));
    assert!(world.run(&force).unwrap_err().contains("another cluster owns the sessions"));
    world.destroy_copies(&["us"]);
    world.until_status_has("a standby has more").await;
    world.run(&force).unwrap();
    world.until_healthy().await;
    assert!(world.has(&kept) && world.has(&other) && !world.has(&later));
    let orphans = world.run(&format!("export --orphaned {}", world.url("ap", 9100))).unwrap();
    assert!(orphans.contains(&later) && !orphans.contains(&kept), "{orphans}");

    // With nothing else left, it needs no command. The witness is now several epochs ahead of the backup.
    let later = start(&world, "eu");
    world.restore_eu();
    world.destroy_copies(&["us", "ap"]);
    world.up("eu");
    world.until_healthy().await;
    assert!(world.has(&kept) && world.has(&other) && !world.has(&later));
    start(&world, "eu");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fourth_region_is_added_for_a_tenant_and_removed_again() {
    let mut world = World::start().await;
    let shop = |world: &World, line: &str| world.run(&format!("{line} --token {SHOP}"));
    let before = shop(&world, "start --file waits.yaml --region us").unwrap();
    world.run("workflows apply waits.yaml").unwrap();

    world.run(&format!("certs dev --out certs --host {}", world.host("sa"))).unwrap();
    let fourth = world.table("sa") + "standbys = ['ap']\n";
    world.write(&format!("{fourth}[tenants.shop]\nregions = ['sa', 'ap']\n"));
    world.up("sa");
    world.run("regions init world.toml --timeout 240").unwrap();
    world.until_healthy().await;
    let added = world.run("start --workflow waits --region sa").unwrap();

    // The tenant begins nothing outside its regions, but can end what it has there.
    let refused = shop(&world, "start --file waits.yaml --region us").unwrap_err();
    assert!(refused.contains("wrong_region"), "{refused}");
    let within = shop(&world, "start --file waits.yaml").unwrap();
    assert!(shop(&world, "sessions list --region sa").unwrap().contains(&within));
    let listed = shop(&world, "sessions list").unwrap();
    assert!(listed.contains(&before) && listed.contains(&within), "{listed}");
    assert!(shop(&world, &format!("sessions signal {before} go")).unwrap_err().contains("wrong_region"));
    shop(&world, &format!("sessions cancel {before}")).unwrap();
    let read = format!("sessions get {before} --token {SHOP}");
    world.until(&read, |session| session.as_ref().is_ok_and(|session| session.contains("canceled"))).await;

    world.write("");
    world.running.remove("sa");
    world.until_healthy().await;
    assert!(!world.has(&added));
    shop(&world, "start --file waits.yaml --region us").unwrap();
}
