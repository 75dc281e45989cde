//! Faults between regions that are set up by hand, and the loss of whole regions.
//!
//! Clients use the routers of all regions. With two regions, they start `local` sessions. One of those may be missing
//! after the loss of its region, but is then listed by the cluster that was replaced. With three, sessions are `geo`.
//! Then nothing may be missing, and registers stay linearizable across all losses.
//!
//! | checked in every run | by |
//! |---|---|
//! | no cluster answers after its successor has | `owners.rs` |
//! | within a minute of each fault, every region has an owner and standbys that follow it | `recovery.rs` |
//! | all copies, rebuilt ones too, continue one hash chain and end with the same rows | `recovery.rs` |
//! | standbys add no entry of their own: none parts from its owner without a takeover | `recovery.rs` |
//! | large values, streams and children; the chunks of every node | `../agents/` |
//! | sessions with a short retention last until it ends, and then leave all copies | `../retention/` |
//! | three regions: what was acknowledged or read is there, in that order; a step has one outcome | `../judge.rs` |
//! | three regions: a key has one session at all routers; workers get nothing twice, or that is lost | `outside.rs` |
//! | three regions: event streams show only what lasts, once and in order | `streams.rs` |

mod agent_load;
mod outside;
mod owners;
mod plan;
mod recovery;
mod retention_load;
mod stall;
mod streams;
mod world;

use std::{io::Write as _, sync::Arc, time::Duration};

use anyhow::Context as _;
use futures_util::{StreamExt as _, stream};
use rand::{
    RngExt as _, SeedableRng as _,
    rngs::StdRng,
    seq::{IndexedRandom as _, IteratorRandom as _},
};
use testkit::history::{History, Operation, Outcome};
use tokio::time::Instant;

use super::{
    Fault, Options, Run,
    faults::pause,
    judge,
    load::{Load, Target},
    program_digest,
    retention::Retention,
};
use crate::{
    Verdict,
    acknowledged::{Clients, Sessions, check_survivors, find},
    api::Api,
    report::{self, Injected, Report},
    scenario::Scenario,
    scratch::{self, keep_if_failed},
};
use outside::Outside;
use owners::Owners;
use streams::Streams;
use world::World;

/// Number of clients with two regions.
const CLIENTS: usize = 8;
/// Number of sessions that they start before the first fault.
const SESSIONS_MIN: usize = 100;
/// Pause of these clients between sessions.
const PACE: Duration = Duration::from_millis(150);
/// Number of sessions that are read at once in the end.
const READS_AT_ONCE: usize = 16;
/// A client that retries must succeed within this time, though a region is being taken over.
const DEADLINE: Duration = Duration::from_secs(45);
/// Time between the losses of two regions.
const SECOND_FAILURE: Duration = Duration::from_secs(3);

/// What the clients of a run saw.
struct Seen {
    operations: Vec<Operation>,
    verdict: Verdict,
    /// The error that ended the run or its checks early, if any.
    judged: anyhow::Result<()>,
}

/// Runs a scenario with regions.
pub(super) async fn run(options: &Options) -> anyhow::Result<Run> {
    let temp = scratch::directory("regions")?;
    let scenario = &options.scenario;
    let world = World::start(temp.path(), scenario.regions, options.nodes, options.seed).await?;
    let Some(mut world) = world else {
        anyhow::ensure!(std::env::var_os("CI").is_none(), "CI must support network namespaces");
        let line = "NOT RUN: regions require root and /dev/net/tun".to_owned();
        let _ = writeln!(std::io::stderr(), "{line}");
        let not_run = scenario.faults.iter().map(|fault| format!("{fault:?}")).collect();
        let verdict = Verdict { lines: vec![line], violations: Vec::new(), kept: None };
        return Ok(Run { verdict, report: Report { not_run, ..Report::default() } });
    };
    let (mut injected, began) = (Vec::new(), Instant::now());
    let Seen { operations, mut verdict, judged } = if scenario.regions > 2 {
        with_registers(&mut world, options, &mut injected).await?
    } else {
        with_orphans(&mut world, options, &mut injected).await?
    };
    verdict.violations.extend(planned_failures(scenario.faults.iter(), &operations));
    let during_faults = report::share_during(&operations, &injected);
    if during_faults == 0.0 {
        verdict.violations.push("no operation overlapped with a fault".to_owned());
    }
    let judged = judged.and_then(|()| agent_load::judge_chunks(&mut world, &mut verdict));
    verdict.record_error(judged);
    let (seed, transport) = (options.seed, if world.ca.is_some() { "QUIC" } else { "TCP" });
    let summary =
        format!("seed {seed}, {} regions over {transport}, {} faults", scenario.regions, injected.len());
    verdict.lines.insert(0, summary);
    let line = |fault: &Injected| format!("  {:.1} s to {:.1} s: {}", fault.from_s, fault.to_s, fault.fault);
    verdict.lines.extend(injected.iter().map(line));
    if verdict.passed() {
        drop(world);
    } else {
        verdict.lines.push(format!("repeat with: {}", options.repro_command()));
        verdict.lines.push(world.log_tails());
        testkit::history::write(&temp.path().join("history.jsonl"), &operations)?;
        world.keep_data()?;
    }
    let mut report = Report {
        scenario: scenario.name.clone(),
        seed: options.seed,
        nodes: options.nodes,
        program: program_digest(options)?,
        seconds_asked: options.seconds,
        again: options.repro_command(),
        passed: verdict.passed(),
        violations: verdict.violations.clone(),
        seconds: began.elapsed().as_secs_f64(),
        operations: operations.len() as u64,
        during_faults,
        faults: injected,
        series: report::series(&operations),
        ..Report::default()
    };
    let verdict = keep_if_failed(verdict, temp);
    report.kept.clone_from(&verdict.kept);
    Ok(Run { verdict, report })
}

/// Clients may not notice planned changes.
fn planned_failures<'a>(
    mut kinds: impl Iterator<Item = &'a Fault>,
    operations: &[Operation],
) -> Option<String> {
    let failed = operations.iter().find(|call| !matches!(call.outcome, Outcome::Ok(_)))?;
    kinds.all(|kind| kind.is_planned()).then(|| format!("a call failed during planned changes: {failed:?}"))
}

/// Three regions: everything that is acknowledged survives.
async fn with_registers(
    world: &mut World,
    options: &Options,
    injected: &mut Vec<Injected>,
) -> anyhow::Result<Seen> {
    let target = Target {
        urls: world.urls(),
        grpc: Vec::new(),
        token: Some(world.token().to_owned()),
        ca: world.ca.clone(),
        with_redis: false,
        is_geo: true,
        deadline: DEADLINE,
    };
    let load = Arc::new(Load::start(target, options.seed).await?);
    let mut outside = Outside::start(world, &load)?;
    let streams = Streams::start(world, &load);
    let agents = agent_load::start(world, options.seed).await?;
    let retention = retention_load::start(world, options.seed).await?;
    let clients = Arc::clone(&load).run(&options.scenario);
    let survived = inject(world, options, (&load.history, &retention), injected).await;
    load.stop();
    agents.stop();
    for client in clients {
        client.await?;
    }
    let mut verdict = Verdict::default();
    let settled = async {
        survived?;
        retention_load::judge(world, retention, &mut verdict).await?;
        world.until_copied().await
    }
    .await;
    let judged = async {
        judge::judge_clients(&world.urls(), &load, settled, &mut verdict).await?;
        outside.judge(world, &load, &mut verdict).await?;
        streams.judge(world, &mut verdict).await?;
        agent_load::judge(world, agents, &mut verdict).await?;
        world.verify().await
    }
    .await;
    Ok(Seen { operations: load.history.operations(), verdict, judged })
}

/// Two regions: what is missing in the end is listed.
async fn with_orphans(
    world: &mut World,
    options: &Options,
    injected: &mut Vec<Injected>,
) -> anyhow::Result<Seen> {
    let apis = world.apis()?;
    let clients = Clients::start(&apis, CLIENTS, PACE).await?;
    let agents = agent_load::start(world, options.seed).await?;
    let retention = retention_load::start(world, options.seed).await?;
    clients.wait_for(SESSIONS_MIN).await?;
    let history = clients.history();
    let survived = inject(world, options, (&history, &retention), injected).await;
    agents.stop();
    let sessions = clients.stop().await?;
    let mut verdict = Verdict::default();
    let judged = async {
        survived?;
        retention_load::judge(world, retention, &mut verdict).await?;
        world.until_copied().await?;
        check_sessions(world, &apis, &sessions, options.seed, &mut verdict).await?;
        agent_load::judge(world, agents, &mut verdict).await?;
        world.verify().await
    }
    .await;
    Ok(Seen { operations: history.operations(), verdict, judged })
}

/// Checks that every acknowledged session is there, or listed as orphaned.
async fn check_sessions(
    world: &World,
    apis: &[Api],
    sessions: &Sessions,
    seed: u64,
    verdict: &mut Verdict,
) -> anyhow::Result<()> {
    let Verdict { lines, violations, .. } = verdict;
    let read = sessions.iter().enumerate().map(|(number, (key, session))| async move {
        (key, session, find(&apis[number % apis.len()], key, session).await)
    });
    let mut read: Vec<_> = stream::iter(read).buffer_unordered(READS_AT_ONCE).collect().await;
    // The first error ends the check, so all responses go before it.
    read.sort_by_key(|(_, _, found)| found.is_err());
    let (mut survivors, mut lost) = (Vec::new(), 0);
    for (key, session, found) in read {
        match found? {
            Some(Ok(())) => survivors.push((key, session)),
            Some(Err(other)) => violations.push(other),
            None if world.orphans.contains(&session.id) => lost += 1,
            None => violations.push(format!("{} ({key}) is missing, and not listed as orphaned", session.id)),
        }
    }
    let mut random = StdRng::seed_from_u64(seed);
    let api = apis.iter().choose(&mut random).context("there are no routers")?;
    let unchanged = survivors.into_iter().filter(|(_, session)| !world.orphans.contains(&session.id));
    violations.extend(check_survivors(api, unchanged, &mut random).await?);
    lines.push(format!(
        "sessions acknowledged {}, lost with a region {lost}, listed by replaced owners {}",
        sessions.len(),
        world.orphans.len()
    ));
    Ok(())
}

/// Injects faults one after another: first every kind in order, then random ones.
async fn inject(
    world: &mut World,
    options: &Options,
    (history, retention): (&History, &Retention),
    injected: &mut Vec<Injected>,
) -> anyhow::Result<()> {
    let mut random = StdRng::seed_from_u64(options.seed);
    let until = Instant::now() + Duration::from_secs(options.seconds);
    let (kinds, (least, most)) = (&options.scenario.faults, options.scenario.rest_ms);
    let mut owners = Owners::watch(world);
    for number in 0.. {
        if number >= options.faults && Instant::now() >= until {
            break;
        }
        let random_kind = *kinds.choose(&mut random).context("the scenario has no faults")?;
        let fault = kinds.get(number).copied().unwrap_or(random_kind);
        pause(&mut random, least..most).await;
        let from = history.now();
        owners.suspend(fault == Fault::FreezeRegion);
        let _takeover = may_lose(fault).then(|| retention.expect_takeover());
        let survived = match inject_one(world, fault, &mut random, &options.scenario).await {
            Ok(()) => world.until_whole(may_lose(fault)).await,
            Err(error) => Err(error),
        };
        let (from_s, to_s) = (from.as_secs_f64(), history.now().as_secs_f64());
        injected.push(Injected { fault: format!("{fault:?}"), from_s, to_s });
        survived.and_then(|()| owners.check()).with_context(|| format!("fault {}: {fault:?}", number + 1))?;
    }
    Ok(())
}

/// Whether a cluster may be replaced that had acknowledged more than its successor received.
fn may_lose(fault: Fault) -> bool {
    !matches!(fault, Fault::HandOver | Fault::KillRouter | Fault::KillBothEnds | Fault::StandbyDiskFull)
}

async fn inject_one(
    world: &mut World,
    fault: Fault,
    random: &mut StdRng,
    scenario: &Scenario,
) -> anyhow::Result<()> {
    let home = random.random_range(0..world.regions());
    let owner = world.until_owner(home).await?;
    let location = world.deployment.holders[owner].location;
    let other = (location + 1) % world.regions();
    let owned = world.owned_in(location).await?;
    let packets_cut = world.packets_cut();
    match fault {
        Fault::KillRegion => {
            world.deployment.kill(location)?;
            world.until_taken_over(&owned, location).await?;
            world.deployment.restart(location)?;
        }
        Fault::KillRegionByHand => {
            world.deployment.kill(location)?;
            world.failover(home, (location, other), true).await?;
            world.until_taken_over(&owned, location).await?;
            world.deployment.restart(location)?;
        }
        Fault::PauseRegion => {
            world.deployment.pause(location)?;
            world.until_taken_over(&owned, location).await?;
            world.deployment.resume(location)?;
            world.check_replaced(location).await?;
        }
        Fault::FreezeRegion => world.freeze(location, &owned).await?,
        Fault::KillTwoRegions => {
            world.deployment.kill(location)?;
            tokio::time::sleep(SECOND_FAILURE).await;
            world.deployment.kill(other)?;
            pause(random, 100..3_000).await;
            world.deployment.restart(other)?;
            world.until_taken_over(&owned, location).await?;
            world.deployment.restart(location)?;
        }
        Fault::KillWitnessLeader => {
            let leader = world.deployment.witness.until_leader(0).await?;
            world.deployment.witness.kill(leader)?;
            pause(random, 3_000..6_000).await;
            world.deployment.witness.restart(leader).await?;
        }
        Fault::IsolateRegion => {
            world.cut(|from, to| from == location || to == location);
            world.until_taken_over(&owned, location).await?;
            world.check_replaced(location).await?;
            world.heal();
        }
        Fault::CutRegions | Fault::MuteRegion | Fault::LossyRegions => {
            match fault {
                Fault::CutRegions => {
                    world.cut(|from, to| [(location, other), (other, location)].contains(&(from, to)))
                }
                Fault::MuteRegion => world.cut(|from, to| (from, to) == (location, other)),
                _ => world.disturb(),
            }
            pause(random, 3_000..15_000).await;
            world.heal();
        }
        Fault::KillRouter => {
            world.deployment.routers[location].kill()?;
            pause(random, 100..3_000).await;
            world.deployment.routers[location].start()?;
        }
        Fault::KillBothEnds => kill_both_ends(world, home, owner, random).await?,
        Fault::StandbyDiskFull => {
            let standby = world.standby(home).await?;
            let before = world.fill_disk(standby, true)?;
            pause(random, 2_000..6_000).await;
            anyhow::ensure!(world.fill_disk(standby, false)? > before, "the standby wrote nothing meanwhile");
        }
        Fault::UpgradeRegion => {
            let other = scenario.other_release.clone().context("upgrade-region needs --other-release")?;
            world.switch_release(location, Some(other)).await?;
            world.until_whole(true).await?;
            world.failover(home, (location, location), false).await?;
            world.until_taken_over(&[home], location).await?;
            world.until_whole(false).await?;
            world.promote(owner).await?;
            world.until_whole(false).await?;
            world.switch_release(location, None).await?;
        }
        Fault::HandOver => {
            world.failover(home, (location, location), false).await?;
            world.until_taken_over(&[home], location).await?;
        }
        _ => anyhow::bail!("{fault:?} needs a single cluster"),
    }
    let cuts = [Fault::IsolateRegion, Fault::CutRegions, Fault::MuteRegion].contains(&fault);
    anyhow::ensure!(!cuts || world.packets_cut() > packets_cut, "{fault:?} affected no packet");
    Ok(())
}

async fn kill_both_ends(
    world: &mut World,
    home: usize,
    owner: usize,
    random: &mut StdRng,
) -> anyhow::Result<()> {
    let standby = world.standby(home).await?;
    let mut killed = Vec::new();
    for holder in [owner, standby] {
        let cluster = &mut world.deployment.holders[holder].cluster;
        let leader = cluster.until_leader(0).await?;
        cluster.kill(leader)?;
        killed.push((holder, leader));
    }
    pause(random, 100..3_000).await;
    for (holder, node) in killed {
        world.deployment.holders[holder].cluster.spawn(node)?;
    }
    Ok(())
}
