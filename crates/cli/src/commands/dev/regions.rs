//! `dev --regions`: several regions, each with sessions of its own and a copy of the others'.

use std::{net::SocketAddr, path::Path, process::ExitCode};

use anyhow::{Context as _, bail};
use server::{Config, config::Partner};

use super::{
    DevArgs, HTTP, PORTS_PER_NODE,
    process::{Process, supervise},
};
use crate::{commands::node::load, output::line};

/// Names of the regions.
const NAMES: [&str; 3] = ["eu", "us", "ap"];
/// Ports of the routers: 7000, 7010 and 7020.
const ROUTER: u16 = 7000;
const PORTS_PER_ROUTER: u16 = 10;
const WITNESS: u16 = 7050;

/// HTTP, gRPC and peer address of the cluster that holds the sessions of region `home` in region `place`.
fn addresses(count: usize, home: usize, place: usize) -> anyhow::Result<[SocketAddr; 3]> {
    let number = u16::try_from(place * count + home)?;
    Ok(from(HTTP + number * PORTS_PER_NODE))
}

fn from(port: u16) -> [SocketAddr; 3] {
    [0, 1, 2].map(|offset| SocketAddr::from(([127, 0, 0, 1], port + offset)))
}

/// A node with a configuration of its own, in the directory of its region.
fn node(directory: &Path, name: &str, config: &Config) -> anyhow::Result<Process> {
    let file = directory.with_extension("toml");
    let parent = directory.parent().unwrap_or(directory);
    std::fs::create_dir_all(parent).with_context(|| parent.display().to_string())?;
    std::fs::write(&file, toml::to_string(config)?).with_context(|| file.display().to_string())?;
    Ok(Process {
        name: name.to_owned(),
        args: vec!["node".into(), "--config".into(), file.into()],
        log: directory.with_extension("log"),
        addresses: vec![config.node.http, config.node.grpc, config.node.peer],
        child: None,
    })
}

fn with_addresses(config: &Config, directory: &Path, [http, grpc, peer]: [SocketAddr; 3]) -> Config {
    let mut config = config.clone();
    (config.node.http, config.node.grpc, config.node.peer) = (http, grpc, peer);
    config.node.data_dir = directory.to_owned();
    config
}

/// The cluster that holds the sessions of region `home` in region `place`. It owns them if that is the same.
fn holder(base: &Config, data: &Path, count: usize, home: usize, place: usize) -> anyhow::Result<Process> {
    let (at, of) = (NAMES[place], NAMES[home]);
    let directory = data.join(at).join(format!("sessions-{of}"));
    let mut config = with_addresses(base, &directory, addresses(count, home, place)?);
    config.node.region = u16::try_from(home + 1)?;
    (config.node.found, config.node.standby) = (home == place, home != place);
    let mut urls = Vec::new();
    for other in (0..count).filter(|other| *other != place) {
        urls.push(format!("http://{}", addresses(count, home, other)?[1]));
    }
    config.partner = Some(Partner {
        clusters: count,
        location: Some(at.to_owned()),
        witness: vec![format!("http://{}", from(WITNESS)[1])],
        name: of.to_owned(),
        ..Partner::new(urls)
    });
    node(&directory, &format!("{at}/sessions-{of}"), &config)
}

fn router(data: &Path, count: usize, place: usize) -> anyhow::Result<Process> {
    let name = NAMES[place];
    let address = SocketAddr::from(([127, 0, 0, 1], ROUTER + u16::try_from(place)? * PORTS_PER_ROUTER));
    let mut text = format!("region = \"{name}\"\nlisten = \"{address}\"\n");
    for (home, of) in NAMES[..count].iter().enumerate() {
        let urls = (0..count).map(|place| Ok(format!("http://{}", addresses(count, home, place)?[0])));
        let urls = urls.collect::<anyhow::Result<Vec<_>>>()?;
        text += &format!("\n[regions.{of}]\nnumber = {}\nurls = {urls:?}\n", home + 1);
    }
    let file = data.join(name).join("router.toml");
    std::fs::write(&file, text).with_context(|| file.display().to_string())?;
    Ok(Process {
        name: format!("{name}/router"),
        log: file.with_extension("log"),
        args: vec!["router".into(), "--config".into(), file.into()],
        addresses: vec![address],
        child: None,
    })
}

pub(super) async fn run(args: &DevArgs, count: usize) -> anyhow::Result<ExitCode> {
    let base = load(&args.common)?;
    if args.common.sets_an_address() || args.nodes > 1 || base.partner.is_some() {
        bail!("--regions does not work with --nodes, --http, --grpc, --peer or [partner]");
    }
    let data = std::path::absolute(&args.data_dir)?;
    let directory = data.join("witness");
    let mut config = with_addresses(&base, &directory, from(WITNESS));
    (config.node.found, config.node.shards) = (true, 1);
    let mut processes = vec![node(&directory, "witness", &config)?];
    // The owners first, because the others copy them.
    let pairs = (0..count).flat_map(|home| (0..count).map(move |place| (home, place)));
    let (owners, standbys): (Vec<_>, Vec<_>) = pairs.partition(|(home, place)| home == place);
    for (home, place) in owners.into_iter().chain(standbys) {
        processes.push(holder(&base, &data, count, home, place)?);
    }
    for place in 0..count {
        processes.push(router(&data, count, place)?);
    }
    let (owners, rest) = processes.split_at_mut(1 + count);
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
    supervise(&mut processes, args.restart).await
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
