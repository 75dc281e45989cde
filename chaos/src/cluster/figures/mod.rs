//! `figures`: an oracle for service levels and cost. After each fault, it recomputes them from the clients' histories
//! and the vendors' bill, and compares them with every place that reports them, at every node.
//!
//! | checked after every fault | by |
//! |---|---|
//! | each call has one row, as billed; what is missing is bounded by the interrupted calls | `calls.rs` |
//! | counts, tokens and cost are equal, and percentiles within 1 %, in all of `places.rs` | `table.rs` |
//! | each outage is listed, within one tick, and no other | `downtime.rs` |
//! | Prometheus is never told more than has happened, and without faults all of it | `counters.rs` |

mod calls;
mod counters;
mod downtime;
mod load;
mod places;
mod site;
mod table;
#[cfg(test)]
mod tests;
mod truth;
mod vendor;

use std::{cell::Cell, time::Duration};

use anyhow::Context as _;
use futures_util::{
    FutureExt as _,
    future::{join_all, try_join_all},
};
use ids::Timestamp;
use machine::Month;
use rand::{SeedableRng as _, rngs::StdRng, seq::SliceRandom as _};
use testkit::WithLogs as _;
use tokio::time::{Instant, sleep};

use self::{
    downtime::{Bounds, Prober, now},
    load::Load,
    places::{Reader, Reports},
    site::{Fault, Site},
    truth::{Facts, Session},
    vendor::{Bill, Vendors},
};
use crate::{
    Verdict,
    scratch::{self, keep_if_failed},
};

/// The faults of a cluster of three nodes. A quick run has the first few.
const OF_NODES: [Fault; 7] = [
    Fault::KillAll,
    Fault::Replace,
    Fault::KillNode,
    Fault::Restart,
    Fault::LoseQuorum,
    Fault::Pause,
    Fault::StopWrites,
];
const QUICK_FAULTS: usize = 3;
/// These come last and in this order, because each leaves the clusters that the next one needs.
const OF_CLUSTERS: [Fault; 3] = [Fault::Restore, Fault::Move, Fault::Takeover];
/// The faults with these numbers hit a cluster that has just become idle. The others hit calls in flight.
const WHILE_IDLE: [usize; 2] = [2, 6];
/// How long a node may take to catch up, and to close its last outage.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(300);

/// The parameters of a run.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct Options {
    /// Seed for the order of the faults, and for the vendors' answers.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Only kill one node, kill all, and replace one.
    #[arg(long)]
    pub quick: bool,
}

/// Runs the scenario on loopback. The first fault after which a figure is wrong ends it.
///
/// # Errors
///
/// The cluster does not start, so there is no verdict.
pub async fn run(Options { seed, quick }: Options) -> anyhow::Result<Verdict> {
    let mut faults = OF_NODES[..if quick { QUICK_FAULTS } else { OF_NODES.len() }].to_vec();
    faults.shuffle(&mut StdRng::seed_from_u64(seed));
    faults.extend(OF_CLUSTERS.into_iter().filter(|_| !quick));

    let (temp, vendors) = (scratch::directory("figures")?, Vendors::start(seed).await?);
    let mut site = Site::start(temp.path(), &vendors.config()).await?;
    let mut verdict = Verdict { lines: vec![format!("seed {seed}")], ..Verdict::default() };
    let judged = judge(&mut site, &vendors, &faults, &mut verdict).boxed_local().await;
    verdict.record_error(judged.with_logs(|| site.owner.log_tails()));
    drop(site);
    if !verdict.passed() {
        verdict
            .lines
            .push(format!("repeat with: chaos figures --seed {seed}{}", if quick { " --quick" } else { "" }));
    }
    Ok(keep_if_failed(verdict, temp))
}

async fn judge(
    site: &mut Site,
    vendors: &Vendors,
    faults: &[Fault],
    verdict: &mut Verdict,
) -> anyhow::Result<()> {
    let (began, rotation) = (now(), site.rotation.subscribe());
    let load = Load::new(vendors, &rotation)?;
    let prober = Prober::start(&site.http, &rotation, &load.start_probed().await?);
    let oracle = Oracle { load: &load, vendors, prober, began, snapshots: site.snapshots_installed() };
    load.apply_next_version().await?;
    load.run_each_course().await?;
    load.apply_next_version().await?;
    oracle.check(site, None, verdict).await;
    for (number, &fault) in (1..).zip(faults) {
        if !verdict.passed() {
            break;
        }
        let injected = inject(site, &load, fault, WHILE_IDLE.contains(&number)).boxed_local().await;
        injected.with_context(|| format!("fault {number}: {fault:?}"))?;
        oracle.check(site, Some(fault), verdict).await;
    }
    Ok(())
}

/// Injects a fault right after some sessions or among them, and waits until all have ended.
async fn inject(site: &mut Site, load: &Load<'_>, fault: Fault, is_idle: bool) -> anyhow::Result<()> {
    let is_over = Cell::new(is_idle || fault.loses_writes());
    let strike = async {
        load.run_each_course().await?;
        let hanging = if is_idle || fault.is_planned() { Vec::new() } else { load.start_hanging().await? };
        site.inject(fault).boxed_local().await?;
        is_over.set(true);
        try_join_all(hanging.into_iter().map(|started| load.finish(started))).await
    };
    tokio::try_join!(strike, load.keep_busy(&is_over)).map(drop)
}

/// What has happened, as far as it can be known without the ledger.
struct Evidence {
    sessions: Vec<Session>,
    bill: Bill,
    downtime: Bounds,
}

impl Evidence {
    /// The facts, and what is wrong with the reports of a node.
    fn compare(&self, reports: &Reports) -> anyhow::Result<(Facts, Vec<String>)> {
        let mut facts = Facts::new();
        self.sessions.iter().try_for_each(|session| session.add_facts(&mut facts))?;
        let rows = (&reports.calls[..], reports.interrupted_calls);
        let mut differences = calls::reconcile((&self.sessions, &self.bill), rows, &mut facts);
        differences.extend(reports.tables.iter().flat_map(|table| table.differences(&facts)));
        for (place, report) in &reports.with_outages {
            let found = self.downtime.differences(report).with_context(|| place.clone())?;
            differences.extend(found.into_iter().map(|difference| format!("{place}: {difference}")));
        }
        Ok((facts, differences))
    }
}

struct Oracle<'a> {
    load: &'a Load<'a>,
    vendors: &'a Vendors,
    prober: Prober,
    /// When the first session was started, in microseconds.
    began: u64,
    /// The number of snapshots that were installed before that.
    snapshots: usize,
}

impl Oracle<'_> {
    /// Checks every node, while no session is under way.
    async fn check(&self, site: &Site, after: Option<Fault>, verdict: &mut Verdict) {
        let when = after.map_or_else(|| "before any fault".to_owned(), |fault| format!("after {fault:?}"));
        let (urls, until) = (site.owner.urls(), Instant::now() + SETTLE_TIMEOUT);
        let check_node = async |url: &String| loop {
            let compared = self.compare(site, url, after.is_none()).boxed_local().await;
            let (line, differences) =
                compared.unwrap_or_else(|error| (String::new(), vec![format!("{error:#}")]));
            if differences.is_empty() || Instant::now() >= until {
                return (line, differences);
            }
            sleep(POLL).await;
        };
        let mut summary = String::new();
        for (url, (line, differences)) in urls.iter().zip(join_all(urls.iter().map(check_node)).await) {
            verdict.violations.extend(differences.iter().map(|found| format!("{when}, at {url}: {found}")));
            summary = line;
        }
        let seconds = downtime::length(&(self.began..now())).as_secs();
        verdict.lines.push(format!("{seconds:>4} s, {when}: {summary}"));
    }

    /// Returns a summary of what a node reports, and what is wrong with it.
    async fn compare(
        &self,
        site: &Site,
        url: &str,
        is_unharmed: bool,
    ) -> anyhow::Result<(String, Vec<String>)> {
        let month = Month::containing(Timestamp(self.began));
        let month = (month == Month::containing(Timestamp(now()))).then_some(month);
        let (reports, metrics) = (Reader::read(&site.http, url, month).await?, site.metrics(url).await?);
        let downtime =
            Bounds::new(site.outages.clone(), [self.prober.gaps(), site.forgotten.clone()].concat());
        let evidence = Evidence { sessions: self.load.sessions(), bill: self.vendors.bill(), downtime };
        let (facts, mut differences) = evidence.compare(&reports)?;
        // A node that falls behind gets a snapshot, whose entries it never applies.
        let has_seen_all = is_unharmed && site.snapshots_installed() == self.snapshots;
        differences.extend(site.counters.differences(url, &metrics, &facts, has_seen_all));

        let [held, probed] = evidence.downtime.totals(self.began);
        let minutes =
            reports.with_outages.first().and_then(|(_, report)| report["downtime_minutes"].as_f64());
        let summary = format!(
            "{} sessions; {} calls billed, {} listed, {} interrupted; down for {:.1} s (held {held:.1?}, \
             probed {probed:.1?}); {} tables",
            evidence.sessions.len(),
            evidence.bill.values().map(Vec::len).sum::<usize>(),
            reports.calls.len(),
            reports.interrupted_calls,
            60.0 * minutes.unwrap_or_default(),
            reports.tables.len()
        );
        Ok((summary, differences))
    }
}
