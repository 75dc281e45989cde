//! Compares the final state with the responses that clients received.

use std::{collections::BTreeMap, sync::atomic::Ordering, time::Duration};

use futures_util::{StreamExt as _, stream};
use providers::simulated;
use testkit::{
    Cluster, checks,
    history::{Operation, Outcome},
    wait_until,
};

use super::{Fault, Options, load::Load, registers, watch::PollCounters};
use crate::{
    Verdict,
    crash::counts,
    report::{self, Injected, Report},
};

/// Timeout for the end of each acknowledged session.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum number of distinct errors in the verdict.
const REASONS: usize = 4;
/// Number of sessions or registers checked concurrently.
const CHECKS_AT_ONCE: usize = 32;
/// Runs of at least this many seconds are inconclusive with fewer than `OPERATIONS_MIN` operations.
const LONG_RUN: u64 = 120;
const OPERATIONS_MIN: u64 = 10_000;

/// Whether a run has the required number of operations.
pub(super) fn has_enough(load: &Load, options: &Options) -> bool {
    options.seconds < LONG_RUN || load.history.count() as u64 >= OPERATIONS_MIN
}

/// Minimum share of operations that must overlap with faults in such a run.
const DURING_FAULTS_MIN: f64 = 0.2;

/// Builds the report. A run whose faults had no effect is inconclusive, which counts as a violation.
pub(super) fn report(
    cluster: &Cluster,
    load: &Load,
    options: &Options,
    counters: &PollCounters,
    verdict: &mut Verdict,
) -> Report {
    let (operations, faults) = (load.history.operations(), load.injected());
    let during_faults = report::share_during(&operations, &faults);
    let count = operations.len() as u64;
    let leaders_moved = counters.leader_changes.load(Ordering::Relaxed);
    let polls = counters.polls.load(Ordering::Relaxed);
    let mut proves_little = Vec::new();
    if polls <= 10 {
        proves_little.push(format!("only {polls} successful polls of the nodes"));
    }
    if leaders_moved == 0 {
        proves_little.push("no leadership change".to_owned());
    }
    let snapshots = cluster.count_in_logs("installed snapshot") as u64;
    if options.seconds >= LONG_RUN && snapshots == 0 {
        proves_little.push("no node installed a snapshot".to_owned());
    }
    // In short runs, the share depends mostly on the pauses between faults, so any overlap is enough.
    let share_min = if options.seconds >= LONG_RUN { DURING_FAULTS_MIN } else { f64::MIN_POSITIVE };
    if during_faults < share_min {
        proves_little
            .push(format!("only {:.0} % of the operations overlapped with faults", 100.0 * during_faults));
    }
    if !has_enough(load, options) {
        proves_little.push(format!("only {count} operations, at least {OPERATIONS_MIN} are required"));
    }
    verdict.lines.push(format!(
        "leader changes {leaders_moved}, snapshots installed {snapshots}, operations during faults {:.0} %",
        100.0 * during_faults
    ));
    let violations = verdict.violations.clone();
    // In front, so that an error stays last.
    verdict.violations.splice(..0, proves_little.iter().cloned());
    if !verdict.passed() {
        verdict.lines.push(format!("repeat with: {}", options.repro_command()));
    }
    Report {
        scenario: options.scenario.name.clone(),
        seed: options.seed,
        nodes: options.nodes,
        mutant: options.mutant.as_ref().map(|mutant| mutant.name.clone()),
        program: String::new(),
        seconds_asked: options.seconds,
        again: options.repro_command(),
        passed: verdict.passed(),
        violations,
        proves_little,
        not_run: Vec::new(),
        kept: None,
        seconds: load.history.now().as_secs_f64(),
        operations: count,
        during_faults,
        leaders_moved: Some(leaders_moved),
        snapshots,
        faults,
        series: report::series(&operations),
    }
}

/// Judges a run. `fired` counts its faults, or is the error that ended it early. An error is reported after the
/// violations: it may look like overload, while they prove a bug.
pub(super) async fn judge(
    cluster: &Cluster,
    load: &Load,
    vendor: &simulated::Server,
    options: &Options,
    fired: anyhow::Result<BTreeMap<Fault, usize>>,
) -> Verdict {
    let (urls, mut verdict) = (cluster.urls(), Verdict::default());
    let judged = async {
        let fired = judge_clients(&urls, load, fired, &mut verdict).await?;
        judge_replicas(&urls[0], None, load, &mut verdict).await;
        judge_faults(load, vendor, options, &fired, &mut verdict).await
    };
    if let Err(error) = judged.await {
        verdict.violations.push(format!("{error:#}\n{}", cluster.log_tails()));
    }
    let line = |fault: Injected| format!("  {:.1} s to {:.1} s: {}", fault.from_s, fault.to_s, fault.fault);
    verdict.lines.extend(load.injected().into_iter().map(line));
    verdict
}

/// Checks that every fault was injected, and that clients did not notice planned ones.
async fn judge_faults(
    load: &Load,
    vendor: &simulated::Server,
    options: &Options,
    fired: &BTreeMap<Fault, usize>,
    verdict: &mut Verdict,
) -> anyhow::Result<()> {
    let kinds = &options.scenario.faults;
    for kind in kinds {
        if options.faults >= kinds.len() && !fired.contains_key(kind) {
            verdict.violations.push(format!("{kind:?} was never injected"));
        }
    }
    let unsuccessful =
        load.history.operations().iter().filter(|call| !matches!(call.outcome, Outcome::Ok(_))).count();
    if kinds.iter().all(|kind| kind.is_planned()) && unsuccessful > 0 {
        verdict.violations.push(format!("{unsuccessful} client calls failed during planned changes"));
    }
    let aborted = load.workers_aborted.load(Ordering::Relaxed);
    if aborted == 0 {
        verdict.violations.push("no worker was aborted".into());
    }
    let streamed = load.streams.acknowledged.load(Ordering::Relaxed);
    if streamed == 0 {
        verdict.violations.push("no stream acknowledged a start".into());
    }
    verdict.lines.push(format!("streamed starts {streamed}"));
    let faults: Vec<String> = fired.iter().map(|(fault, count)| format!("{fault:?} {count}")).collect();
    let summary = format!("seed {}, {} nodes, faults: {}", options.seed, options.nodes, faults.join(", "));
    verdict.lines.insert(0, summary);
    verdict.lines.push(format!("workers aborted {aborted}, vendor calls {}", counts(vendor).await?.calls));
    Ok(())
}

/// Checks the history of the clients, even if the run has `ended` with an error. Skips their sessions after an error
/// or if a node does not respond, because each would wait for its timeout. Returns `ended`, or the error of that node.
pub(super) async fn judge_clients<T>(
    urls: &[String],
    load: &Load,
    ended: anyhow::Result<T>,
    verdict: &mut Verdict,
) -> anyhow::Result<T> {
    let readable = judge_history(urls, load, verdict).await;
    let ended = ended?;
    readable?;
    judge_sessions(urls, load, verdict).await;
    Ok(ended)
}

/// Checks what clients saw during the run, and compares it with the registers of every node. Returns an error if a node
/// does not respond; the verdict has all violations that can be shown without that node.
async fn judge_history(urls: &[String], load: &Load, verdict: &mut Verdict) -> anyhow::Result<()> {
    let operations = load.history.operations();
    let checks = load.registers.iter().map(|register| registers::check(urls, load, register, &operations));
    let (violations, readable): (Vec<_>, Vec<_>) =
        stream::iter(checks).buffer_unordered(CHECKS_AT_ONCE).unzip().await;
    verdict.violations.extend(violations.into_iter().flatten().chain(load.violations()));
    let count =
        |is_kind: fn(&Outcome) -> bool| operations.iter().filter(|call| is_kind(&call.outcome)).count();
    let slowest = operations.iter().map(|call| call.returned - call.called).max().unwrap_or_default();
    verdict.lines.push(format!(
        "operations {} ({} ok, {} failed, {} unknown), the slowest took {slowest:?}",
        operations.len(),
        count(|outcome| matches!(outcome, Outcome::Ok(_))),
        count(|outcome| matches!(outcome, Outcome::Failed(_))),
        count(|outcome| matches!(outcome, Outcome::Unknown(_))),
    ));
    verdict.lines.extend(most_frequent_errors(&operations));
    readable.into_iter().collect::<anyhow::Result<()>>()?;
    let registers = load.registers.len();
    verdict
        .lines
        .push(format!("registers {registers}, checked for linearizability and equality between nodes"));
    Ok(())
}

/// Checks every acknowledged session on every node.
async fn judge_sessions(urls: &[String], load: &Load, verdict: &mut Verdict) {
    let Verdict { lines, violations, .. } = verdict;
    let acknowledged = load.acknowledged();
    let (mut finished, mut from_cache) = (0, 0);
    let checks = acknowledged
        .iter()
        .map(|(key, id)| async move { (key, id, check_session(urls, load, key, id).await) });
    let mut checks = stream::iter(checks).buffer_unordered(CHECKS_AT_ONCE);
    while let Some((key, id, checked)) = checks.next().await {
        match checked {
            Ok((found, is_from_cache)) => {
                finished += usize::from(found.is_empty());
                violations.extend(found);
                from_cache += usize::from(is_from_cache);
            }
            Err(error) => violations.push(format!("{id} ({key}): {error:#}")),
        }
    }
    let ok = load.history.operations().iter().filter(|call| matches!(call.outcome, Outcome::Ok(_))).count();
    if ok < 100 || acknowledged.is_empty() {
        violations.push(format!("the load had no effect: {ok} operations, {} sessions", acknowledged.len()));
    }
    if load.with_redis && from_cache == 0 {
        violations.push("no answer came from the cache".to_owned());
    }
    lines.push(format!("sessions acknowledged {}, finished {finished}", acknowledged.len()));
}

/// Compares the replicas of a cluster row by row: at a router, of the one that owns the sessions of `region`.
pub(super) async fn judge_replicas(url: &str, region: Option<&str>, load: &Load, verdict: &mut Verdict) {
    let of = region.map(|region| format!(" of {region}")).unwrap_or_default();
    match load.verify(url, region).await {
        Ok(verified) if verified["equal"] == true => {
            verdict.lines.push(format!("all replicas{of} are identical, every row was read"));
        }
        Ok(verified) => verdict.violations.push(format!("replicas{of} differ: {verified}")),
        Err(error) => verdict.violations.push(format!("cannot compare the replicas{of}: {error:#}")),
    }
}

/// The most frequent reasons of failed and unknown operations.
fn most_frequent_errors(operations: &[Operation]) -> Vec<String> {
    let mut counts: BTreeMap<(&str, &str), usize> = BTreeMap::new();
    for operation in operations {
        match &operation.outcome {
            Outcome::Ok(_) => {}
            Outcome::Failed(why) => *counts.entry(("failed", why.as_str())).or_default() += 1,
            Outcome::Unknown(why) => *counts.entry(("unknown", why.as_str())).or_default() += 1,
        }
    }
    let mut counts: Vec<_> = counts.into_iter().collect();
    counts.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    let line = |((outcome, why), count): &((&str, &str), usize)| {
        let why: String = why.chars().take(160).collect();
        format!("  {outcome} {count} times: {why}")
    };
    counts.iter().take(REASONS).map(line).collect()
}

/// Checks that an acknowledged session has completed exactly once and is identical on every node. Also returns whether
/// it got an answer from the cache.
async fn check_session(
    urls: &[String],
    load: &Load,
    key: &str,
    id: &str,
) -> anyhow::Result<(Vec<String>, bool)> {
    wait_until(&format!("the end of {id}"), SETTLE_TIMEOUT, async || {
        load.has_ended(&urls[0], id).await.then_some(())
    })
    .await?;
    let session = load.get_with_retries(&urls[0], &format!("/v1/sessions/{id}")).await?;
    anyhow::ensure!(session["input"]["n"] == key, "the session has the input {}", session["input"]);
    let mut violations = Vec::new();
    if session["status"] != "completed" {
        violations.push(format!("{id}: {session}"));
    }
    let mut first = None;
    for url in urls {
        let page = load.get_with_retries(url, &format!("/v1/sessions/{id}/events?limit=500")).await?;
        let events = page["events"].as_array().cloned().unwrap_or_default();
        match &first {
            Some(first) if *first != events => {
                violations.push(format!("{id}: {url} returned different events"));
            }
            Some(_) => {}
            None => first = Some(events),
        }
    }
    let events = first.unwrap_or_default();
    violations.extend(checks::events_are_in_sequence(id, &events));
    violations.extend(checks::one_outcome_per_step(id, &events));
    violations.extend(checks::dispatch_numbers_increase(id, &events));
    violations.extend(checks::outputs_match_their_dispatch(id, &events));
    violations.extend(checks::ends_once(id, &events));
    if let Some((from, to)) = load.times() {
        violations.extend(checks::times_are_within(id, &events, &from, &to));
    }
    let audit = load.get_with_retries(&urls[0], &format!("/v1/sessions/{id}/audit")).await?;
    if audit["intact"] != true {
        violations.push(format!("{id}: broken hash chain: {audit}"));
    }
    // The vendor's answer is a function of the prompt.
    let [cached, uncached] = ["cached", "uncached"].map(|step| {
        let completed =
            events.iter().find(|event| event["type"] == "step_completed" && event["step"] == step);
        completed.map(|event| &event["data"]["output"])
    });
    if cached != uncached {
        violations.push(format!("{id}: the cache answered {cached:?}, the vendor {uncached:?}"));
    }
    // Each session asks one node, so together they cover all streams.
    let url = &urls[id.bytes().map(usize::from).sum::<usize>() % urls.len()];
    if let Err(error) = load.repeat_start(url, key, &session).await {
        violations.push(format!("{id} ({key}): {error:#}"));
    }
    let mut steps = session["steps"].as_array().into_iter().flatten();
    Ok((violations, steps.any(|step| step["from_cache"] == true)))
}

#[cfg(test)]
mod tests {
    use testkit::history::Action;

    use super::*;
    use crate::{cluster::load::Target, crash::node_config, scenario::Scenario};

    #[tokio::test(flavor = "multi_thread")]
    async fn a_run_that_ends_with_an_error_still_reports_its_violations() {
        let (temp, address) = (tempfile::tempdir().unwrap(), testkit::free_address().unwrap());
        let vendor = simulated::serve(address, simulated::Options::default(), Vec::new()).await.unwrap();
        let config = node_config(&[vendor.base_url()], 5_000);
        let mut cluster = Cluster::start(temp.path(), 3, &config).await.unwrap();
        let load = Load::start(Target::of(&cluster), 1).await.unwrap();
        let scenario = Scenario::of("none", Vec::new());
        let options = Options { scenario, seed: 1, nodes: 3, faults: 0, seconds: 0, mutant: None };
        let register = &load.registers[0];
        let record =
            |action| load.history.record(0, register, action, load.history.now(), Outcome::Ok(Vec::new()));
        // No node has received this append.
        record(Action::Append(7));
        load.record_violation("two leaders".to_owned());
        let expect = async |cluster: &Cluster, fired, error: &str| {
            let mut verdict = judge(cluster, &load, &vendor, &options, fired).await;
            let [lost, seen, last] = &verdict.violations[..] else { panic!("{verdict}") };
            assert_eq!(*lost, format!("{register}: 7 was acknowledged, but is missing"));
            assert_eq!(seen, "two leaders");
            assert!(last.starts_with(error), "{verdict}");
            let report = report(cluster, &load, &options, &PollCounters::default(), &mut verdict);
            assert!(!report.proves_little.is_empty());
            assert_eq!(verdict.violations.last(), report.violations.last());
        };
        expect(&cluster, Err(anyhow::anyhow!("a fault timed out")), "a fault timed out").await;

        let members = cluster.members();
        cluster.kill(members[0]).unwrap();
        expect(&cluster, Ok(BTreeMap::new()), "cannot read register").await;

        record(Action::Read);
        cluster.kill(members[1]).unwrap();
        cluster.kill(members[2]).unwrap();
        expect(&cluster, Ok(BTreeMap::new()), "cannot read register").await;
    }
}
