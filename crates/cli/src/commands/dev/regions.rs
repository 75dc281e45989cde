//! `dev --regions`: several regions, each with sessions of its own and a copy of the others'.

use std::{net::SocketAddr, path::Path, process::ExitCode, time::Duration};

use anyhow::{Context as _, bail, ensure};
use server::{Config, config::Partner};
use tls::DevCertificates;

use super::{DevArgs, HTTP, PORTS_PER_NODE, Transport, load_for_dev, note_simulation, run_until_interrupted};
use crate::{commands::supervisor::Process, output::line};

/// Names of the regions.
const NAMES: [&str; 3] = ["eu", "us", "ap"];
/// Ports of the routers: 7000, 7010 and 7020.
const ROUTER: u16 = 7000;
const PORTS_PER_ROUTER: u16 = 10;
const WITNESS: u16 = 7050;
/// Distance between the ports of the nodes of a cluster.
const PORTS_PER_MEMBER: u16 = 10;
/// Validity of the certificates for QUIC, which every start replaces.
const CERTIFICATES_VALID: Duration = Duration::from_secs(365 * 86_400);

/// Number of regions, and of nodes in each cluster.
#[derive(Clone, Copy)]
struct Size {
    count: usize,
    nodes: u16,
}

/// HTTP, gRPC and peer addresses of the nodes that hold the sessions of region `home` in region `place`.
fn addresses(size: Size, home: usize, place: usize) -> anyhow::Result<Vec<[SocketAddr; 3]>> {
    let first = HTTP + u16::try_from(place * size.count + home)? * PORTS_PER_NODE;
    Ok((0..size.nodes).map(|number| from(first + number * PORTS_PER_MEMBER)).collect())
}

fn from(port: u16) -> [SocketAddr; 3] {
    [0, 1, 2].map(|offset| SocketAddr::from(([127, 0, 0, 1], port + offset)))
}

/// The UDP address of the node with these HTTP, gRPC and peer addresses.
fn quic_address([.., peer]: &[SocketAddr; 3]) -> SocketAddr {
    SocketAddr::new(peer.ip(), peer.port() + 1)
}

/// A node with a configuration of its own, in the directory of its region.
fn node(directory: &Path, name: &str, config: &Config) -> anyhow::Result<Process> {
    let file = directory.with_extension("toml");
    let parent = directory.parent().unwrap_or(directory);
    std::fs::create_dir_all(parent).with_context(|| parent.display().to_string())?;
    std::fs::write(&file, toml::to_string(config)?).with_context(|| file.display().to_string())?;
    let args = vec!["node".into(), "--ignore-outages".into(), "--config".into(), file.into()];
    let addresses = vec![config.node.http, config.node.grpc, config.node.peer];
    Ok(Process::new(name.to_owned(), args, addresses, Some(directory.with_extension("log"))))
}

fn with_addresses(config: &Config, directory: &Path, [http, grpc, peer]: [SocketAddr; 3]) -> Config {
    let mut config = config.clone();
    (config.node.http, config.node.grpc, config.node.peer) = (http, grpc, peer);
    config.node.data_dir = directory.to_owned();
    config
}

/// The cluster that holds the sessions of region `home` in region `place`. It owns them if that is the same.
/// With certificates, it uses QUIC.
fn holder(
    base: &Config,
    data: &Path,
    size: Size,
    (home, place): (usize, usize),
    certificates: Option<&DevCertificates>,
) -> anyhow::Result<Vec<Process>> {
    let (at, of) = (NAMES[place], NAMES[home]);
    let mut urls = Vec::new();
    for other in (0..size.count).filter(|other| *other != place) {
        urls.extend(addresses(size, home, other)?.iter().map(|node| match certificates {
            Some(_) => format!("quic://{}", quic_address(node)),
            None => format!("http://{}", node[1]),
        }));
    }
    let partner = Partner {
        clusters: size.count,
        location: Some(at.to_owned()),
        witness: vec![format!("http://{}", from(WITNESS)[1])],
        name: of.to_owned(),
        cert: certificates.map(|files| files.cert.clone()),
        key: certificates.map(|files| files.key.clone()),
        ca: certificates.map(|files| files.ca.clone()),
        ..Partner::new(urls)
    };
    let all = addresses(size, home, place)?;
    let member = |(number, own): (usize, &[SocketAddr; 3])| {
        let suffix = if number == 0 { String::new() } else { format!("-{number}") };
        let name = format!("{at}/sessions-{of}{suffix}");
        let directory = data.join(&name);
        let mut config = with_addresses(base, &directory, *own);
        config.node.region = u16::try_from(home + 1)?;
        if number == 0 {
            (config.node.found, config.node.standby) = (home == place, home != place);
        }
        config.node.join =
            all.iter().filter(|other| *other != own).map(|[.., peer]| peer.to_string()).collect();
        config.partner = Some(Partner { listen: certificates.map(|_| quic_address(own)), ..partner.clone() });
        node(&directory, &name, &config)
    };
    all.iter().enumerate().map(member).collect()
}

fn router(data: &Path, size: Size, place: usize) -> anyhow::Result<Process> {
    let name = NAMES[place];
    let address = SocketAddr::from(([127, 0, 0, 1], ROUTER + u16::try_from(place)? * PORTS_PER_ROUTER));
    let mut text = format!("region = \"{name}\"\nlisten = \"{address}\"\n");
    text += &format!("home = \"{}\"\nwitness = [\"http://{}\"]\n", NAMES[0], from(WITNESS)[0]);
    for (home, of) in NAMES[..size.count].iter().enumerate() {
        let mut urls = Vec::new();
        for place in 0..size.count {
            urls.extend(addresses(size, home, place)?.iter().map(|[http, ..]| format!("http://{http}")));
        }
        text += &format!("\n[regions.{of}]\nnumber = {}\nurls = {urls:?}\n", home + 1);
    }
    let file = data.join(name).join("router.toml");
    std::fs::write(&file, text).with_context(|| file.display().to_string())?;
    let log = file.with_extension("log");
    let args = vec!["router".into(), "--config".into(), file.into()];
    Ok(Process::new(format!("{name}/router"), args, vec![address], Some(log)))
}

/// Takes out the settings from variables that do not belong into the file of every node.
fn shareable(mut config: Config) -> Config {
    // A cluster refuses a second member of the same name.
    if config.origins.is_filled_in("node.name") {
        config.node.name.clear();
    }
    // The URL may contain a password, and the nodes inherit the variables that it is made of.
    if config.origins.is_filled_in("redis.url")
        && let Some(redis) = &mut config.redis
    {
        redis.url = None;
    }
    config
}

/// Refuses a directory in which a start would replace files that no earlier start has written.
fn check_directory(data: &Path) -> anyhow::Result<()> {
    // Every start writes this file first.
    let witness = std::fs::read_to_string(data.join("witness.toml")).unwrap_or_default();
    let witness: toml::Table = toml::from_str(&witness).unwrap_or_default();
    let directory = witness.get("node").and_then(|node| node.get("data_dir")?.as_str());
    if directory.is_some_and(|directory| directory.ends_with("/witness")) {
        return Ok(());
    }
    for path in ["witness.toml", "certs"].into_iter().chain(NAMES).map(|name| data.join(name)) {
        ensure!(
            path.symlink_metadata().is_err(),
            "{} is not from `orchestra dev`, so nothing was written; choose another --data-dir",
            path.display()
        );
    }
    Ok(())
}

pub(super) async fn run(args: &DevArgs, count: usize) -> anyhow::Result<ExitCode> {
    let base = shareable(load_for_dev(args)?);
    if args.common.sets_an_address() || base.partner.is_some() {
        bail!("--regions does not work with --http, --grpc, --peer or [partner]");
    }
    let size = Size { count, nodes: args.nodes };
    let data = std::path::absolute(&args.data_dir)?;
    check_directory(&data)?;
    let directory = data.join("witness");
    let mut config = with_addresses(&base, &directory, from(WITNESS));
    (config.node.found, config.node.shards) = (true, 1);
    let mut processes = vec![node(&directory, "witness", &config)?];
    // Another `dev` may be running, whose certificates must stay.
    processes[0].check_addresses()?;
    let certificates = match args.transport.unwrap_or(Transport::Quic) {
        Transport::Quic => {
            let directory = data.join("certs");
            let made = tls::dev_certificates(&directory, &["127.0.0.1".to_owned()], CERTIFICATES_VALID);
            Some(made.with_context(|| directory.display().to_string())?)
        }
        Transport::Tcp => None,
    };
    // The owners first, because the others copy them.
    let pairs = (0..count).flat_map(|home| (0..count).map(move |place| (home, place)));
    let (owners, standbys): (Vec<_>, Vec<_>) = pairs.partition(|(home, place)| home == place);
    for pair in owners.into_iter().chain(standbys) {
        processes.extend(holder(&base, &data, size, pair, certificates.as_ref())?);
    }
    for place in 0..count {
        processes.push(router(&data, size, place)?);
    }
    let (owners, rest) = processes.split_at_mut(1 + count * usize::from(size.nodes));
    for process in owners.iter_mut() {
        process.start()?;
    }
    // After a restart another region may be the owner, and this one waits for it.
    let is_new = !data.join(NAMES[0]).join(format!("sessions-{}", NAMES[1])).exists();
    for process in owners.iter_mut().filter(|_| is_new) {
        process.until("/health/active").await?;
    }
    for process in rest.iter_mut() {
        process.start()?;
    }
    for process in &mut processes {
        process.until("/health/ready").await?;
    }
    report(&processes, count);
    note_simulation(&base).await;
    run_until_interrupted(&mut processes, args).await
}

fn report(processes: &[Process], count: usize) {
    line(format!("orchestra dev is ready: {count} regions\n"));
    for name in &NAMES[..count] {
        let of_region: Vec<&Process> =
            processes.iter().filter(|process| process.name.starts_with(&format!("{name}/"))).collect();
        let pids: Vec<String> = of_region.iter().map(|process| process.pid().to_string()).collect();
        let router = of_region.last().map(|router| router.url()).unwrap_or_default();
        line(format!("  {name}  router {router}  to lose the region: kill -9 {}", pids.join(" ")));
    }
    let routers: Vec<String> = processes[processes.len() - count..].iter().map(Process::url).collect();
    line(format!(
        "\nTry:\n  export ORCHESTRA_URL={}\n  orchestra regions status\n  \
         orchestra start \"Add a health endpoint\" --workdir . --out ./out --wait",
        routers.join(",")
    ));
}
