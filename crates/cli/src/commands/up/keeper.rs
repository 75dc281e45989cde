//! Follows the world's file while `up` runs.
//!
//! All configurations are rewritten at once, and the processes take new addresses from them by themselves. What is left
//! are chores: restarts, and stops of what the file no longer assigns. They are done one at a time.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    convert::Infallible,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, anyhow};
use server::{Config, config::World};
use tokio::time::{Instant, sleep};

use super::{
    assignment::{Assignment, ROUTER, config_file, warn_of_unused, write},
    cluster::{Fellows, is_witness_ready},
    planned::Planned,
    spare,
};
use crate::{
    commands::{regions::fleet::Probe, supervisor::Process},
    output::{line, warn},
};

/// A file counts once it has been the same at two looks, because half of one can be valid.
const INTERVAL: Duration = Duration::from_millis(500);
/// The longest pause before a chore, in milliseconds. Machines that got the file together must not stay in step.
const JITTER_MS: u64 = 1_000;
/// After this long, a node that does not work restarts, and one that does needs only a majority beside it.
const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Task {
    /// Restart the process with this id. Any later one has read the new configuration.
    Restart(u32),
    /// Stop it once its cluster has removed it.
    Leave,
    /// Stop it, like all others of its cluster.
    Stop,
}

#[derive(Debug, Clone, Copy)]
struct Chore {
    task: Task,
    since: Instant,
    /// When its node was last seen to work.
    worked_at: Instant,
    is_reported: bool,
}

impl Chore {
    fn new(task: Task) -> Self {
        Self { task, since: Instant::now(), worked_at: Instant::now(), is_reported: false }
    }
}

/// Keeps the processes of a machine as the file wants them.
pub(super) struct Keeper<'a> {
    pub(super) file: PathBuf,
    pub(super) host: String,
    pub(super) data_dir: PathBuf,
    /// Shared with the loop that restarts those that exit.
    pub(super) processes: &'a RefCell<Vec<Process>>,
    pub(super) assignment: Assignment,
    /// The nodes that still run, and are no longer assigned.
    pub(super) retiring: BTreeMap<String, Config>,
}

impl Keeper<'_> {
    /// Starts a process.
    pub(super) fn start(&self, mut process: Process, machine: &str) -> anyhow::Result<()> {
        process.machine = Some(machine.to_owned());
        process.start()?;
        self.processes.borrow_mut().push(process);
        Ok(())
    }

    /// `taken` is the content of the file that has been carried out. It goes on without any process too: a service
    /// manager would restart `up` if it ended, and a later file may list this host again.
    pub(super) async fn run(&mut self, mut taken: Option<Vec<u8>>) -> Infallible {
        let leaving = self.retiring.keys().map(|name| (name.clone(), Chore::new(Task::Leave)));
        let (mut chores, mut seen): (BTreeMap<_, _>, _) = (leaving.collect(), taken.clone());
        loop {
            sleep(INTERVAL).await;
            let content = std::fs::read(&self.file).ok();
            if content != seen {
                seen = content;
                continue;
            }
            if content != taken {
                taken = content;
                if let Err(error) = Box::pin(self.take_file(&mut chores)).await {
                    warn(&format!("{error:#}\ngoing on with the former {}", self.file.display()));
                }
            }
            for (name, mut chore) in std::mem::take(&mut chores) {
                // A newer file may correct this one.
                let is_current = std::fs::read(&self.file).ok() == taken;
                match if is_current { Box::pin(self.attempt(&name, &mut chore)).await } else { Ok(false) } {
                    Ok(true) => continue,
                    Ok(false) => {}
                    Err(error) => warn(&format!("{error:#}; trying again")),
                }
                if chore.since.elapsed() >= PATIENCE && !std::mem::replace(&mut chore.is_reported, true) {
                    warn(&format!(
                        "{name} still waits until the others can spare it: see `orchestra regions status`"
                    ));
                }
                chores.insert(name, chore);
            }
        }
    }

    /// Changes nothing unless the whole file can be used.
    async fn take_file(&mut self, chores: &mut BTreeMap<String, Chore>) -> anyhow::Result<()> {
        let world = World::load(&self.file)?;
        let machine = world.machine(&self.host, &self.data_dir).ok();
        let machine_name = machine.as_ref().map_or_else(|| self.host.clone(), |machine| machine.name.clone());
        let next = Assignment::new(world, machine);
        next.check_follows(&self.assignment)?;
        let mut planned = next.prepare(&self.data_dir)?;
        for (name, config) in &next.nodes {
            server::preflight(config).map_err(|error| anyhow!("{name} would not start: {error}"))?;
        }
        let mut running = self.retiring.clone();
        running.extend(self.assignment.nodes.clone());
        let (mut retiring, mut tasks) = (BTreeMap::new(), BTreeMap::new());
        for (name, config) in running.iter().filter(|(name, _)| !next.nodes.contains_key(*name)) {
            let farewell = next.farewell(name, config);
            tasks.insert(name.clone(), if farewell.is_some() { Task::Leave } else { Task::Stop });
            if let Some(farewell) = &farewell {
                planned.push(next.plan_node(name, farewell, &self.data_dir)?);
            }
            retiring.insert(name.clone(), farewell.unwrap_or_else(|| config.clone()));
        }
        if next.router.is_none() && self.pid(ROUTER).is_some() {
            tasks.insert(ROUTER.to_owned(), Task::Stop);
        }
        let mut new = planned.iter().filter(|planned| self.pid(&planned.process.name).is_none());
        new.try_for_each(|planned| planned.process.check_addresses())?;
        write(&planned)?;

        line(format!("{} has changed", self.file.display()));
        next.world.warnings().iter().for_each(|warning| warn(warning));
        let before = std::mem::replace(&mut self.assignment, next);
        self.retiring = retiring;
        chores.retain(|_, chore| matches!(chore.task, Task::Restart(_)));
        for Planned { process, .. } in planned {
            let name = process.name.clone();
            let Some(pid) = self.pid(&name) else {
                self.start(process, &machine_name)?;
                continue;
            };
            let has_other_variables =
                self.with(&name, |running| running.take_variables(process)) == Some(true);
            if !self.retiring.contains_key(&name)
                && (has_other_variables || self.is_outdated(&name, &running, &before).await)
            {
                chores.entry(name).or_insert_with(|| Chore::new(Task::Restart(pid))).task =
                    Task::Restart(pid);
            }
        }
        chores.extend(tasks.into_iter().map(|(name, task)| (name, Chore::new(task))));
        Ok(())
    }

    /// Whether a process cannot take its new configuration while it runs.
    async fn is_outdated(&self, name: &str, running: &BTreeMap<String, Config>, before: &Assignment) -> bool {
        let (Some(old), Some(new)) = (running.get(name), self.assignment.nodes.get(name)) else {
            let fixed = |of: &Assignment| of.router.clone().map(|router| (router.log, router.secret_env));
            return fixed(before) != fixed(&self.assignment);
        };
        // A node reads its file again only once it has a cluster.
        let is_new = async { Some(matches!(self.fellows(name).ok()?.ask_own().await, Probe::New)) };
        old.needs_restart_for(new) || old != new && is_new.await == Some(true)
    }

    /// Returns whether the chore is done.
    async fn attempt(&mut self, name: &str, chore: &mut Chore) -> anyhow::Result<bool> {
        let may_stop = match chore.task {
            Task::Restart(pid) if self.pid(name) != Some(pid) => return Ok(true),
            Task::Restart(_) if name == ROUTER => {
                self.restart(name).await;
                return Ok(true);
            }
            Task::Restart(_) => return self.restart_node(name, chore).await,
            Task::Stop if name == ROUTER => self.retiring.is_empty() || chore.since.elapsed() >= PATIENCE,
            Task::Stop => self.release(name).await?,
            Task::Leave => match self.fellows(name)?.ask_own().await {
                Probe::Member(activity) => activity.member == Some(false),
                Probe::New => true,
                Probe::Silent(_) => false,
            },
        };
        if may_stop {
            self.retire(name).await?;
        }
        Ok(may_stop)
    }

    /// Restarts a node, if the others can spare it.
    async fn restart_node(&self, name: &str, chore: &mut Chore) -> anyhow::Result<bool> {
        let content = std::fs::read(&self.file).ok();
        sleep(Duration::from_millis(rand::random_range(0..JITTER_MS))).await;
        let (fellows, is_overdue) = (self.fellows(name)?, chore.since.elapsed() >= PATIENCE);
        let answers = fellows.ask().await;
        let Some(own) = answers.own().filter(|own| spare::works(own)) else {
            // The new configuration may be what it lacks.
            let is_useless = matches!(answers.own, Probe::New) || chore.worked_at.elapsed() >= PATIENCE;
            if is_useless {
                self.restart(name).await;
            }
            return Ok(is_useless);
        };
        chore.worked_at = Instant::now();
        if !spare::may_restart(own, &answers.others, fellows.clusters, is_overdue)
            || self.has_silent_node().await?
            || !is_witness_ready(&self.assignment.world).await?
        {
            return Ok(false);
        }
        // Of two machines that announce a restart and then look again, at least one sees the other.
        fellows.announce(true).await;
        let is_spare = spare::may_restart(own, &fellows.ask().await.others, fellows.clusters, is_overdue);
        let handed_over = if is_spare { fellows.hand_over().await } else { Ok(false) };
        if !is_spare || handed_over.is_err() {
            fellows.announce(false).await;
            return handed_over;
        }
        self.restart(name).await;
        let is_back = async {
            loop {
                match fellows.ask_own().await {
                    Probe::Member(now) if spare::works(&now) => return true,
                    // It may be waiting for this correction.
                    Probe::Silent(_) if std::fs::read(&self.file).ok() != content => return false,
                    _ => sleep(INTERVAL / 5).await,
                }
            }
        };
        let is_back = tokio::time::timeout(PATIENCE, is_back).await.unwrap_or(false);
        if is_back
            && handed_over?
            && let Err(error) = fellows.take_back(own.feature_level).await
        {
            warn(&format!("{name} cannot take its sessions back yet: {error:#}"));
        }
        Ok(true)
    }

    /// Whether a node of this machine is down. If the file is the cause, a restart would bring down the next one.
    async fn has_silent_node(&self) -> anyhow::Result<bool> {
        for name in self.assignment.nodes.keys() {
            if matches!(self.fellows(name)?.ask_own().await, Probe::Silent(_)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns whether a node whose whole cluster has left the file may stop: others have the sessions, or nobody is
    /// meant to.
    async fn release(&self, name: &str) -> anyhow::Result<bool> {
        let fellows = self.fellows(name)?;
        let answers = fellows.ask().await;
        let Some(own) = answers.own().filter(|_| name.starts_with("sessions-")) else { return Ok(true) };
        // An owner and one standby.
        if spare::other_clusters(own, &answers.others) < fellows.clusters.min(2) {
            return Ok(false);
        }
        fellows.hand_over().await.map(|_| true)
    }

    async fn restart(&self, name: &str) {
        line(format!("restarting {name} for the changed file"));
        let pid = self.pid(name);
        self.with(name, Process::restart);
        while self.pid(name) == pid && pid != Some(0) {
            sleep(INTERVAL / 5).await;
        }
    }

    async fn retire(&mut self, name: &str) -> anyhow::Result<()> {
        line(format!("stopping {name}, which the file no longer assigns to this host"));
        self.with(name, Process::retire);
        while self.pid(name).is_some_and(|pid| pid != 0) {
            sleep(INTERVAL / 5).await;
        }
        self.processes.borrow_mut().retain(|process| process.name != name);
        if self.retiring.remove(name).is_some() {
            warn_of_unused(&self.data_dir.join(name));
        }
        if self.processes.borrow().is_empty() {
            line("this host has left the world, and can be stopped");
        }
        // Otherwise the next start would take it for a node that has yet to leave.
        remove(&config_file(&self.data_dir, name))
    }

    /// The fellows of a node that runs here.
    pub(super) fn fellows(&self, name: &str) -> anyhow::Result<Fellows> {
        let config = self.assignment.nodes.get(name).or_else(|| self.retiring.get(name));
        Fellows::new(&self.assignment.world, &self.host, name, config.context("it is not a node")?)
    }

    /// The id of a process, which is 0 while it is down; `None` if there is no such process.
    fn pid(&self, name: &str) -> Option<u32> {
        self.with(name, |process| process.pid())
    }

    fn with<T>(&self, name: &str, action: impl FnOnce(&mut Process) -> T) -> Option<T> {
        self.processes.borrow_mut().iter_mut().find(|process| process.name == name).map(action)
    }
}

fn remove(file: &Path) -> anyhow::Result<()> {
    match std::fs::remove_file(file) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).context(file.display().to_string())
        }
        _ => Ok(()),
    }
}
