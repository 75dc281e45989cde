//! The machines of a world. Each has a network namespace, a data directory, and `up` with all that it starts.

use std::{
    fs::File,
    net::IpAddr,
    ops::Range,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::atomic::Ordering,
    time::Duration,
};

use anyhow::{Context as _, ensure};
use rustix::process::{Pid, Signal, kill_process};
use testkit::{HostSpec, ScriptedVendor, binary};

use super::{
    vendor::{self, VendorLog},
    wait::until,
};
use crate::{
    certificates::Certificates,
    launcher::NAMES,
    net::{Link, Network},
};

/// The round trip between two regions.
pub(super) const ROUND_TRIP: Duration = Duration::from_millis(80);
/// The tenant with a budget. All other clients belong to `default`.
pub(super) const SHOP: &str = "shop";
const ROUTER_PORT: u16 = 7_000;
/// Runs its arguments, and kills their process group once its input closes. So `up` never outlives the run.
const WATCHDOG: &str = r#"exec 3<&0; (read -r _ <&3; kill -s KILL 0) & exec "$@" </dev/null 3<&-"#;

/// What clients need to reach the world.
#[derive(Clone)]
pub(super) struct Access {
    /// The URL of the router on each host, in the order of their regions.
    pub(super) routers: Vec<String>,
    pub(super) ca: Vec<u8>,
    /// The token of an administrator.
    pub(super) token: String,
    /// The token of the tenant [`SHOP`].
    pub(super) shop_token: String,
}

/// All machines, numbered in the order of their regions. Dropping this kills their processes.
pub(super) struct Hosts {
    directory: PathBuf,
    specs: Vec<HostSpec>,
    /// The process of `up` on each host that runs.
    running: Vec<Option<Child>>,
    env: Vec<(&'static str, String)>,
    access: Access,
    /// The share of the packets between regions that is lost.
    loss: f64,
    vendor_log: VendorLog,
    _vendor: ScriptedVendor,
    network: Network,
}

fn secret() -> String {
    format!("chaos-{:032x}", rand::random::<u128>())
}

impl Hosts {
    /// Creates the network and the world file, with `nodes` hosts in each region. Starts no process. Returns `None`
    /// where the machine does not support it.
    pub(super) async fn prepare(directory: &Path, seed: u64, nodes: usize) -> anyhow::Result<Option<Self>> {
        let Some(mut network) = Network::start(seed)? else { return Ok(None) };
        let specs = (0..NAMES.len() * nodes).map(|host| network.add_node(host));
        let specs = specs.collect::<anyhow::Result<Vec<_>>>()?;
        let Certificates { ca_file, ca, config: tls } = Certificates::issue(&directory.join("tls"), &specs)?;
        let vendor_log = VendorLog::default();
        let vendor = vendor::start((network.local_address(), 0).into(), vendor_log.clone()).await?;

        let mut file = format!(
            "[world]\nname = \"chaos\"\nkeys = {NAMES:?}\n{tls}{}\
             [[tokens]]\ntenant = \"default\"\nadmin = true\ntoken_env = \"ORCHESTRA_TOKEN\"\n\
             [[tokens]]\ntenant = {SHOP:?}\ntoken_env = \"SHOP_TOKEN\"\n",
            vendor.config()
        );
        for (region, (name, specs)) in NAMES.iter().zip(specs.chunks(nodes)).enumerate() {
            let hosts: Vec<String> = specs.iter().map(|spec| spec.http.ip().to_string()).collect();
            file += &format!("[regions.{name}]\nnumber = {}\nhosts = {hosts:?}\n", region + 1);
        }
        std::fs::write(directory.join("world.toml"), file)?;

        let routers = specs.iter().map(|spec| format!("https://{}:{ROUTER_PORT}", spec.http.ip())).collect();
        let access = Access { routers, ca, token: secret(), shop_token: secret() };
        let env = vec![
            ("ORCHESTRA_TOKEN", access.token.clone()),
            ("SHOP_TOKEN", access.shop_token.clone()),
            ("ORCHESTRA_PARTNER_TOKEN", secret()),
            ("ORCHESTRA_WITNESS_TOKEN", secret()),
            ("ORCHESTRA_CA", ca_file.display().to_string()),
        ];
        let (directory, running) = (directory.to_owned(), specs.iter().map(|_| None).collect());
        let hosts =
            Self { directory, specs, running, env, access, loss: 0.0, vendor_log, _vendor: vendor, network };
        hosts.heal();
        Ok(Some(hosts))
    }

    pub(super) fn access(&self) -> Access {
        self.access.clone()
    }

    pub(super) fn vendor_log(&self) -> VendorLog {
        self.vendor_log.clone()
    }

    /// The hosts in a region.
    pub(super) fn in_region(&self, region: usize) -> Range<usize> {
        let nodes = self.specs.len() / NAMES.len();
        region * nodes..(region + 1) * nodes
    }

    fn region_of(&self, host: usize) -> usize {
        host * NAMES.len() / self.specs.len()
    }

    /// Such as `eu-1`. It is also the name of its data directory, and of its log.
    pub(super) fn name(&self, host: usize) -> String {
        let region = self.region_of(host);
        format!("{}-{}", NAMES[region], host - self.in_region(region).start + 1)
    }

    fn address(&self, host: usize) -> IpAddr {
        self.specs[host].http.ip()
    }

    /// The URL of the node on a host that holds the sessions of a region.
    pub(super) fn node_url(&self, host: usize, region: usize) -> String {
        format!("https://{}:{}", self.address(host), usize::from(ROUTER_PORT) + 100 * (region + 1))
    }

    /// Starts all hosts and founds the world, by default with the program under test.
    pub(super) async fn found(&mut self, program: Option<&Path>) -> anyhow::Result<()> {
        let program = program.map_or_else(binary, |program| Ok(std::path::absolute(program)?))?;
        (0..self.specs.len()).try_for_each(|host| self.start_with(host, &program))?;
        succeed(self.command(&program).args(["regions", "init", "world.toml", "--timeout", "120"])).await
    }

    /// Completes an upgrade.
    pub(super) async fn finalize(&self) -> anyhow::Result<()> {
        succeed(self.command(&binary()?).args(["regions", "finalize", "world.toml"])).await
    }

    /// The command line of an operator, outside all hosts.
    pub(super) fn command(&self, program: &Path) -> tokio::process::Command {
        let mut command = tokio::process::Command::new(program);
        command.current_dir(&self.directory).envs(self.env.clone()).env_remove("ORCHESTRA_REGION");
        command.stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    pub(super) fn is_running(&self, host: usize) -> bool {
        self.running[host].is_some()
    }

    /// Starts `up` of the program under test, without waiting for it.
    pub(super) fn start(&mut self, host: usize) -> anyhow::Result<()> {
        self.start_with(host, &binary()?)
    }

    fn start_with(&mut self, host: usize, program: &Path) -> anyhow::Result<()> {
        let name = self.name(host);
        let log =
            File::options().create(true).append(true).open(self.directory.join(format!("{name}.log")))?;
        // Linux shares the processors among sessions, so a busy host starves neither the others nor the switch.
        let mut command = Command::new("setsid");
        command.args(["/bin/sh", "-c", WATCHDOG, "sh"]).args(&self.specs[host].command).arg(program);
        command.args(["up", "world.toml", "--host", &self.address(host).to_string(), "--data-dir", &name]);
        command.current_dir(&self.directory).envs(self.env.clone());
        command.stdin(Stdio::piped()).stdout(log.try_clone()?).stderr(log);
        self.running[host] = Some(command.spawn().with_context(|| format!("cannot start {name}"))?);
        Ok(())
    }

    /// Sends a signal to all processes of a host.
    pub(super) fn signal(&self, host: usize, signal: Signal) -> anyhow::Result<()> {
        for process in self.network.processes(host)?.into_iter().filter_map(Pid::from_raw) {
            // Fails if it has exited meanwhile.
            let _ = kill_process(process, signal);
        }
        Ok(())
    }

    /// Kills all processes of some hosts with SIGKILL, and waits until they are gone.
    pub(super) async fn kill(&mut self, hosts: Range<usize>) -> anyhow::Result<()> {
        hosts.clone().try_for_each(|host| self.signal(host, Signal::KILL))?;
        for host in hosts {
            // `up` may have started a process in its last moment.
            until("the processes of a killed host to end", async || {
                self.signal(host, Signal::KILL)?;
                let left = self.network.processes(host)?;
                ensure!(left.is_empty(), "{left:?} still run");
                Ok(())
            })
            .await?;
            self.running[host].take().context("the host was not running")?.wait()?;
        }
        Ok(())
    }

    /// Stops `up` on some hosts with SIGTERM, all at once, and checks that it succeeds.
    pub(super) async fn stop(&mut self, hosts: Range<usize>) -> anyhow::Result<()> {
        for up in self.running[hosts.clone()].iter().flatten() {
            kill_process(Pid::from_child(up), Signal::TERM)?;
        }
        for host in hosts {
            let name = self.name(host);
            let up = self.running[host].as_mut().context("the host was not running")?;
            let status =
                until(&format!("{name} to stop"), async || up.try_wait()?.context("it runs")).await?;
            self.running[host] = None;
            ensure!(status.success(), "`up` on {name} has ended with {status}");
        }
        Ok(())
    }

    /// Gives a host that is down an empty disk.
    pub(super) fn wipe(&self, host: usize) -> anyhow::Result<()> {
        Ok(std::fs::remove_dir_all(self.directory.join(self.name(host)))?)
    }

    /// Cuts the links for which `is_cut` holds, and repairs all others. It gets the regions of sender and recipient.
    /// Clients always reach every host.
    pub(super) fn cut(&self, is_cut: impl Fn(usize, usize) -> bool) {
        for from in 0..self.specs.len() {
            for to in (0..self.specs.len()).filter(|to| self.region_of(*to) != self.region_of(from)) {
                let cut = is_cut(self.region_of(from), self.region_of(to));
                let link = Link { cut, delay: ROUND_TRIP / 2, loss: self.loss, ..Link::default() };
                self.network.switch().set(Network::host(from), Network::host(to), link);
            }
        }
    }

    /// Cuts a region off from the others.
    pub(super) fn isolate(&self, region: usize) {
        self.cut(|from, to| from == region || to == region);
    }

    /// Repairs all links.
    pub(super) fn heal(&self) {
        self.cut(|_, _| false);
    }

    /// Repairs all links, and lets them lose a share of their packets from now on.
    pub(super) fn set_loss(&mut self, loss: f64) {
        self.loss = loss;
        self.heal();
    }

    /// Number of packets that cut links have dropped.
    pub(super) fn packets_cut(&self) -> u64 {
        self.network.switch().counts.cut.load(Ordering::Relaxed)
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        for host in 0..self.specs.len() {
            // The watchdog ends whatever this misses.
            let _ = self.signal(host, Signal::KILL);
        }
        for mut up in self.running.drain(..).flatten() {
            // Fails if it has exited.
            let _ = up.kill();
            let _ = up.wait();
        }
    }
}

async fn succeed(command: &mut tokio::process::Command) -> anyhow::Result<()> {
    let output = command.output().await?;
    let arguments: Vec<_> = command.as_std().get_args().collect();
    ensure!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}
