//! A private network: every node runs in its own network namespace, and a [`switch`] in this process connects
//! them. All names contain the process id of the run, so that only leftovers of finished runs are removed.

mod namespace;
mod switch;

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use anyhow::Context as _;
use testkit::HostSpec;

pub(crate) use switch::{Host, Link, Switch, Traffic};

use namespace::Namespace;

/// Why there is no emulated network.
pub const UNSUPPORTED: &str = "not supported on this machine: requires root and /dev/net/tun";
/// The host of this process, which runs the clients, workers and vendors.
const THIS_PROCESS: Host = 1;
/// The host of node 0.
const FIRST_NODE: Host = 10;
/// Large, so that a message takes few packets.
const MTU: u16 = 9_000;
const HTTP: u16 = 7100;
const TOKEN: &str = "CHAOS_TOKEN";
/// Additional node configuration for this network: nodes that listen beyond loopback need tokens.
pub(crate) const CONFIG: &str =
    "[[tokens]]\ntenant = \"default\"\ntoken_env = \"CHAOS_TOKEN\"\nadmin = true\n";

/// The network of a run.
pub(crate) struct Network {
    run: u32,
    /// Number of the network within this process: the devices of an earlier one may still exist.
    number: u32,
    /// Third byte of all addresses.
    subnet: u8,
    switch: Switch,
    namespaces: Vec<Namespace>,
    token: String,
    /// Size of the nodes' packets.
    mtu: u16,
}

impl Network {
    /// Creates a network without nodes. Returns `Ok(None)` where the machine does not support it.
    pub(crate) fn start(seed: u64) -> anyhow::Result<Option<Self>> {
        if !rustix::process::geteuid().is_root() || !Path::new("/dev/net/tun").exists() {
            return Ok(None);
        }
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let (run, number) = (std::process::id(), NUMBER.fetch_add(1, Ordering::Relaxed) % 36);
        namespace::remove_stale()?;
        let subnet = namespace::free_subnet(run + number)?;
        let token = format!("chaos-{:032x}", rand::random::<u128>());
        let switch = Switch::start(seed).context("start the switch")?;
        let network = Self { run, number, subnet, switch, namespaces: Vec::new(), token, mtu: MTU };
        let name = network.device_name('h');
        let device = network.device(&name)?;
        namespace::assign_address(None, &name, network.address(THIS_PROCESS), MTU)?;
        network.switch.plug(THIS_PROCESS, device)?;
        Ok(Some(network))
    }

    /// Lets the nodes added from now on send packets of the size that the Internet carries.
    pub(crate) fn with_small_packets(self) -> Self {
        Self { mtu: 1_500, ..self }
    }

    /// Prefix of the device names. Linux allows 15 characters in total.
    fn device_name(&self, kind: char) -> String {
        format!("o{:x}{}{kind}", self.run, char::from_digit(self.number, 36).unwrap_or('z'))
    }

    fn device(&self, name: &str) -> anyhow::Result<tun_rs::SyncDevice> {
        tun_rs::DeviceBuilder::new()
            .name(name)
            .layer(tun_rs::Layer::L3)
            .build_sync()
            .with_context(|| format!("create network device {name}"))
    }

    fn address(&self, host: Host) -> Ipv4Addr {
        Ipv4Addr::new(10, 77, self.subnet, host)
    }

    /// The address of this process.
    pub(crate) fn local_address(&self) -> Ipv4Addr {
        self.address(THIS_PROCESS)
    }

    /// The switch that carries all packets.
    pub(crate) fn switch(&self) -> &Switch {
        &self.switch
    }

    /// The host of a node.
    pub(crate) fn host(node: usize) -> Host {
        FIRST_NODE + Host::try_from(node).unwrap_or(Host::MAX - FIRST_NODE)
    }

    /// The token that the nodes require from clients.
    pub(crate) fn token(&self) -> &str {
        &self.token
    }

    /// The ids of the processes that run on a node. Nodes count in the order in which they were added.
    pub(crate) fn processes(&self, node: usize) -> anyhow::Result<Vec<i32>> {
        self.namespaces[node].processes()
    }

    /// Creates the namespace and the device of a node.
    pub(crate) fn add_node(&mut self, number: usize) -> anyhow::Result<HostSpec> {
        let host = Self::host(number);
        let name = format!("{}{number}", self.device_name('n'));
        let namespace = Namespace::new(&format!("orchestra-{}-{}-{number}", self.run, self.number))?;
        let device = self.device(&name)?;
        namespace.take(&name)?;
        let address = self.address(host);
        namespace::assign_address(Some(&namespace), &name, address, self.mtu)?;
        self.switch.plug(host, device)?;
        let command = namespace.command();
        self.namespaces.push(namespace);
        let at = |port| SocketAddr::from((address, port));
        Ok(HostSpec {
            http: at(HTTP),
            grpc: at(HTTP + 1),
            peer: at(HTTP + 2),
            command,
            env: vec![(TOKEN.into(), self.token.clone())],
            program: None,
            config: String::new(),
        })
    }
}

/// Measures how many packets of 1,200 bytes per second a switch without faults forwards from this process to
/// one host. Returns `None` where the machine does not support it.
///
/// # Errors
///
/// The devices cannot be created.
pub async fn packets_per_second(duration: Duration) -> anyhow::Result<Option<f64>> {
    let Some(mut network) = Network::start(1)? else { return Ok(None) };
    let node = network.add_node(0)?;
    let socket = tokio::net::UdpSocket::bind((network.local_address(), 0)).await?;
    socket.connect(SocketAddr::new(node.http.ip(), HTTP)).await?;
    let packet = [7u8; 1_200];
    let until = tokio::time::Instant::now() + duration;
    let forwarded = || network.switch.counts.forwarded.load(Ordering::Relaxed);
    let (before, began) = (forwarded(), tokio::time::Instant::now());
    let mut sent = 0u64;
    while tokio::time::Instant::now() < until {
        // Nothing listens there, so some sends report an error.
        let _ = socket.send(&packet).await;
        sent += 1;
        if sent.is_multiple_of(64) {
            tokio::task::yield_now().await;
        }
    }
    #[expect(clippy::cast_precision_loss, reason = "only displayed")]
    Ok(Some((forwarded() - before) as f64 / began.elapsed().as_secs_f64()))
}

#[cfg(test)]
mod tests {
    use std::{io::ErrorKind, net::TcpStream};

    use super::*;

    #[tokio::test]
    async fn packets_flow_while_the_runtime_of_the_clients_is_busy() {
        let Some(mut network) = Network::start(1).unwrap() else {
            return testkit::not_run("root and /dev/net/tun");
        };
        let node = network.add_node(0).unwrap();
        // Blocks the only thread of this runtime until the host refuses the connection.
        let error = TcpStream::connect_timeout(&node.http, Duration::from_secs(30)).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ConnectionRefused);
    }
}
