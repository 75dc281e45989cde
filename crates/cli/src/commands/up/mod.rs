//! `up`: runs what a world file assigns to this machine.

mod planned;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

use anyhow::{Context as _, anyhow, bail, ensure};
use clap::Args;
use server::{
    Config, Secret,
    config::{Machine, World},
};

pub(super) use self::planned::Planned;
use super::{
    node::stop_signal,
    supervisor::{Process, stop_all, supervise},
};
use crate::{
    output::{line, warn},
    overwrite,
};

/// Begins every derived configuration, and tells it from the files of users.
pub(super) const HEADER: &str = "# Derived by `orchestra up`, which overwrites this file.";
/// The name of the process of the router.
const ROUTER: &str = "router";
/// How long the processes get to stop beyond the times in `[node]`. A router takes up to 30 seconds.
const STOP_MARGIN: Duration = Duration::from_secs(35);

#[derive(Debug, Args)]
pub(crate) struct UpArgs {
    /// World file (TOML): all regions and their hosts. The same on every machine.
    file: PathBuf,
    /// This machine, as the file names it.
    #[arg(long)]
    host: String,
    /// Directory for the data and the derived configurations of all processes on this machine.
    #[arg(long, env = "ORCHESTRA_DATA_DIR", default_value = "orchestra-data")]
    data_dir: PathBuf,
    /// Start nothing: write the configurations, by default to the data directory, and print the command of each
    /// process. For other supervisors.
    #[arg(long, value_name = "DIR")]
    print: Option<Option<PathBuf>>,
}

pub(crate) async fn up(args: UpArgs) -> anyhow::Result<ExitCode> {
    let world = World::load(&args.file)?;
    let data_dir = std::path::absolute(&args.data_dir).context("--data-dir")?;
    let machine = world.machine(&args.host, &data_dir).map_err(|error| anyhow!("--host: {error}"))?;
    if args.print.is_none() {
        // The nodes find these settings in their files, and cannot tell where they came from.
        world.shared().origins.notes().iter().for_each(line);
    }
    world.warnings().iter().for_each(|warning| warn(warning));
    warn_of_unassigned_data(&machine, &data_dir);
    if let Some(directory) = &args.print {
        let directory = std::path::absolute(directory.as_ref().unwrap_or(&data_dir)).context("--print")?;
        let planned = plan(&world, &machine, &directory)?;
        write(&planned)?;
        planned.iter().for_each(|planned| line(command_line(&planned.process)));
        return Ok(ExitCode::SUCCESS);
    }
    check_tokens(&machine)?;
    let planned = plan(&world, &machine, &data_dir)?;
    // Before the files are written, because another `up` may be using them.
    planned.iter().try_for_each(|planned| planned.process.check_addresses())?;
    write(&planned)?;
    let mut processes: Vec<Process> = planned.into_iter().map(|planned| planned.process).collect();
    if let Some(router) = processes.iter_mut().find(|process| process.name == ROUTER) {
        let key = world.router_key().map_err(anyhow::Error::msg)?;
        router.variables.extend(key.map(|key| (server::config::ROUTER_KEY_VARIABLE, key)));
    }
    let stop = stop_signal()?;
    for process in &mut processes {
        process.start()?;
        let (name, address, pid) = (&process.name, process.addresses[0], process.pid());
        line(format!("{} runs {name} at {address}, pid {pid}", machine.name));
    }
    supervise(&mut processes, true, &stop).await?;
    let node = &world.shared().node;
    let seconds = node.drain_seconds.min(u32::MAX.into()) + node.lame_duck_seconds;
    let grace = Duration::from_secs(seconds) + STOP_MARGIN;
    let killed = stop_all(&mut processes, grace).await?;
    if !killed.is_empty() {
        bail!("killed {}, which had not stopped yet", killed.join(", "));
    }
    Ok(ExitCode::SUCCESS)
}

/// The processes of a machine, with their configurations in `directory`.
fn plan(world: &World, machine: &Machine, directory: &Path) -> anyhow::Result<Vec<Planned>> {
    let file = |name: &str| directory.join(format!("{name}.toml"));
    let node = |name: &str, config: &Config| Planned::node(name, config, file(name), None);
    let mut secrets = world.session_secrets();
    let mut all = Vec::new();
    if let Some(config) = &machine.witness {
        all.push(node("witness", config)?.without_secrets(&secrets));
    }
    for (name, config) in &machine.nodes {
        all.push(node(name, config)?);
    }
    if let Some(config) = &machine.router {
        // A router passes on the tokens of its clients, and has none of its own.
        secrets.extend(world.witness_token_variable().map(str::to_owned));
        let own = config.secret_env.as_deref().map(server::variables_of_secret).unwrap_or_default();
        secrets.retain(|variable| !own.contains(variable));
        all.push(Planned::router(ROUTER, config, file(ROUTER), None)?.without_secrets(&secrets));
    }
    Ok(all)
}

/// Writes all configurations, or none if one would replace a file of the user.
fn write(planned: &[Planned]) -> anyhow::Result<()> {
    for Planned { file, .. } in planned {
        ensure!(
            overwrite::is_safe(file, |found| found.starts_with(HEADER.as_bytes()))?,
            "{} is not from `orchestra up`, so nothing was written; move it, or choose another directory",
            file.display()
        );
    }
    planned.iter().try_for_each(|planned| planned.write(HEADER))
}

/// The command of a process, as a shell reads it.
fn command_line(process: &Process) -> String {
    let words = process.args.iter().map(|word| {
        let word = word.to_string_lossy();
        let is_plain = word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte));
        if is_plain { word.into_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
    });
    format!("orchestra {}", words.collect::<Vec<_>>().join(" "))
}

/// Reports a missing token once, instead of at every restart of every node, and one that has two purposes.
fn check_tokens(machine: &Machine) -> anyhow::Result<()> {
    let mut variables_by_token = BTreeMap::new();
    for config in machine.nodes.values().chain(&machine.witness) {
        config.open_secrets(&server::Redactor::default()).map_err(anyhow::Error::msg)?;
        let witness = config.partner.iter().filter_map(|partner| partner.witness_token_env.as_deref());
        for variable in config.tokens.iter().filter_map(|token| token.variable()).chain(witness) {
            let token =
                Secret::from_env(variable).read().map_err(|error| anyhow!("a token is missing: {error}"))?;
            if let Some(other) = variables_by_token.insert(token, variable).filter(|other| *other != variable)
            {
                bail!("{variable} and {other} hold the same token; every token must be unique");
            }
        }
    }
    Ok(())
}

fn warn_of_unassigned_data(machine: &Machine, data_dir: &Path) {
    // There is no directory before the first start.
    for entry in std::fs::read_dir(data_dir).into_iter().flatten().flatten() {
        let (name, path) = (entry.file_name().to_string_lossy().into_owned(), entry.path());
        let is_assigned =
            machine.nodes.contains_key(&name) || (name == "witness" && machine.witness.is_some());
        if Machine::is_directory_name(&name) && path.is_dir() && !is_assigned {
            warn(&format!(
                "{} is not used, because the file no longer assigns it to this host; delete it once you need none \
                 of its data",
                path.display()
            ));
        }
    }
}
