//! `dev --regions`: writes a world file, and runs all its machines under one supervisor.

use std::{path::Path, process::ExitCode, time::Duration};

use anyhow::{Context as _, bail, ensure};
use server::Config;

use super::{
    DevArgs, Transport, load_for_dev, note_simulation, run_until_interrupted,
    world::{LocalWorld, NAMES},
};
use crate::{
    commands::{supervisor::Process, up},
    output::line,
    overwrite,
};

/// Begins the world file and every configuration.
const HEADER: &str = "# Written by `orchestra dev`, which overwrites this file.";
const WORLD_FILE: &str = "world.toml";
/// Validity of the certificates for QUIC, which every start replaces.
const CERTIFICATES_VALID: Duration = Duration::from_secs(365 * 86_400);

pub(super) async fn run(args: &DevArgs, regions: u16) -> anyhow::Result<ExitCode> {
    let settings = shareable(load_for_dev(args)?);
    if args.common.sets_an_address() || settings.partner.is_some() {
        bail!("--regions does not work with --http, --grpc, --peer or [partner]");
    }
    let data_dir = std::path::absolute(&args.data_dir)?;
    check_directory(&data_dir)?;
    let world = LocalWorld::new(settings.clone(), &data_dir, regions, args.nodes)?;
    let witness = world.witness()?;
    // Another `dev` may be running, whose files must stay.
    witness.process.check_addresses()?;
    witness.write(HEADER)?;
    let file = data_dir.join(WORLD_FILE);
    std::fs::write(&file, format!("{HEADER}\n{}", world.text)).with_context(|| file.display().to_string())?;
    let certificates = match args.transport.unwrap_or(Transport::Quic) {
        Transport::Quic => {
            let directory = data_dir.join("certs");
            let made = tls::dev_certificates(&directory, &world.hosts(), CERTIFICATES_VALID);
            Some(made.with_context(|| directory.display().to_string())?)
        }
        Transport::Tcp => None,
    };
    let mut processes = vec![witness.process];
    for location in 0..regions {
        for planned in world.region(location, certificates.as_ref())? {
            planned.write(HEADER)?;
            processes.push(planned.process);
        }
    }
    // A new standby waits for its owner, but a router would take a region that is still starting for a lost one.
    let (routers, nodes) = processes.iter_mut().partition(|process| process.name.ends_with("/router"));
    start(nodes).await?;
    start(routers).await?;
    report(&processes, &NAMES[..usize::from(regions)]);
    note_simulation(&settings).await;
    run_until_interrupted(&mut processes, args).await
}

/// Starts processes all at once, and waits until they are ready.
async fn start(mut processes: Vec<&mut Process>) -> anyhow::Result<()> {
    processes.iter_mut().try_for_each(|process| process.start())?;
    for process in processes {
        process.until("/health/ready").await?;
    }
    Ok(())
}

/// Takes out a URL of Redis that comes from variables. It may contain a password, and the nodes inherit the variables.
fn shareable(mut config: Config) -> Config {
    if config.origins.is_filled_in("redis.url")
        && let Some(redis) = &mut config.redis
    {
        redis.url = None;
    }
    config
}

/// Refuses a directory in which a start would replace files that no earlier start has written.
fn check_directory(data_dir: &Path) -> anyhow::Result<()> {
    let refusal = |path: &Path| {
        let path = path.display();
        format!("{path} is not from `orchestra dev`, so nothing was written; choose another --data-dir")
    };
    let world = data_dir.join(WORLD_FILE);
    ensure!(overwrite::is_safe(&world, |found| found.starts_with(HEADER.as_bytes()))?, refusal(&world));
    if has_started_before(data_dir) {
        return Ok(());
    }
    for path in ["witness.toml", "certs"].into_iter().chain(NAMES).map(|name| data_dir.join(name)) {
        ensure!(path.symlink_metadata().is_err(), refusal(&path));
    }
    Ok(())
}

/// Looks for the configuration of the witness, which every start writes first. That of release 0.4 has no header.
fn has_started_before(data_dir: &Path) -> bool {
    let text = std::fs::read_to_string(data_dir.join("witness.toml")).unwrap_or_default();
    let witness: toml::Table = toml::from_str(&text).unwrap_or_default();
    let directory = witness.get("node").and_then(|node| node.get("data_dir")?.as_str());
    !text.starts_with(up::HEADER) && directory.is_some_and(|directory| directory.ends_with("/witness"))
}

fn report(processes: &[Process], regions: &[&str]) {
    line(format!("orchestra dev is ready: {} regions\n", regions.len()));
    let mut routers = Vec::new();
    for name in regions {
        let in_region: Vec<&Process> =
            processes.iter().filter(|process| process.name.starts_with(&format!("{name}/"))).collect();
        let pids: Vec<String> = in_region.iter().map(|process| process.pid().to_string()).collect();
        let router = in_region.last().map(|router| router.url()).unwrap_or_default();
        line(format!("  {name}  router {router}  to lose the region: kill -9 {}", pids.join(" ")));
        routers.push(router);
    }
    line(format!(
        "\nTry:\n  export ORCHESTRA_URL={}\n  orchestra regions status\n  \
         orchestra start \"Add a health endpoint\" --workdir . --out ./out --wait",
        routers.join(",")
    ));
}
