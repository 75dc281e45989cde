//! `figures`: an oracle for service levels and cost. After each fault, it recomputes them from the clients' histories
//! and the vendors' bill, and compares them with every place that reports them: at every node, and at a router that
//! adds a second region.
//!
//! | checked after each of `faults.rs` | by |
//! |---|---|
//! | each billed call has one row, unless the journal of its node was lost while it was in flight | `calls.rs` |
//! | counts, tokens and cost are equal, and percentiles within 1 %, in all of `places.rs` | `table.rs` |
//! | each outage is listed, within one tick, and no other | `downtime.rs` |
//! | a former owner reports how many sessions a takeover has lost, of which only the calls count | `evidence.rs` |
//! | Prometheus is never told more than has happened, and without faults all of it | `counters.rs` |

mod calls;
mod counters;
mod downtime;
mod evidence;
mod faults;
mod links;
mod load;
mod places;
mod site;
mod table;
#[cfg(test)]
mod tests;
mod truth;
mod vendor;

use std::{cell::Cell, path::Path, time::Duration};

use anyhow::Context as _;
use futures_util::{
    FutureExt as _,
    future::{join_all, try_join_all},
};
use ids::{RegionId, Timestamp};
use machine::Month;
use testkit::WithLogs as _;
use tokio::time::{Instant, sleep};

use self::{
    downtime::{Bounds, Period, Prober, now},
    evidence::Evidence,
    faults::Fault,
    load::Load,
    places::Reader,
    site::Site,
    truth::Figure,
    vendor::Vendors,
};
use crate::{
    Verdict,
    launcher::Router,
    scratch::{self, keep_if_failed},
};

/// The region that the faults hit, and the number of its nodes.
const HOME: (RegionId, usize) = (RegionId(1), 3);
/// The region that gives the router something to add.
const ABROAD: (RegionId, usize) = (RegionId(2), 1);
/// How long a node may take to catch up, to record the calls of its journal, and to close its last outage.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(300);

/// The parameters of a run.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct Options {
    /// Seed for the order of the faults, and for the vendors' answers.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Only kill one node, kill all, cut one off and replace one, and ask no router.
    #[arg(long)]
    pub quick: bool,
}

/// Runs the scenario on loopback. The first fault after which a figure is wrong ends it.
///
/// # Errors
///
/// A region does not start, so there is no verdict.
pub async fn run(Options { seed, quick }: Options) -> anyhow::Result<Verdict> {
    let (temp, vendors) = (scratch::directory("figures")?, Vendors::start(seed).await?);
    let (mut faults, began) = (faults::schedule(seed, quick), now());
    let mut verdict = Verdict { lines: vec![format!("seed {seed}")], ..Verdict::default() };
    let mut skip = |skipped: Fault, requirement: &str| {
        faults.retain(|fault| *fault != skipped);
        verdict.lines.push(format!("NOT RUN: {skipped:?} requires {requirement}"));
    };
    let has_clocks = !quick && testkit::skewed_clock("+0").is_some();
    let (mut home, mut abroad) =
        (Region::start(temp.path(), HOME, &vendors, has_clocks).boxed_local().await?, None);
    if !quick {
        let other = abroad.insert(Region::start(temp.path(), ABROAD, &vendors, false).boxed_local().await?);
        home.site.start_router(&other.site).await?;
        if !home.site.prepare_power_cut()? {
            skip(Fault::PowerCut, "the right to mount a disk");
        }
        if !has_clocks {
            skip(Fault::ClockJump, "libfaketime");
        }
    }
    let mut oracle =
        Oracle { home, abroad, vendors: &vendors, began, lossy: Vec::new(), has_returned: false };
    let judged = oracle.judge(&faults, &mut verdict).boxed_local().await;
    verdict.record_error(judged.with_logs(|| oracle.home.site.owner.log_tails()));
    drop(oracle);
    if !verdict.passed() {
        verdict
            .lines
            .push(format!("repeat with: chaos figures --seed {seed}{}", if quick { " --quick" } else { "" }));
    }
    Ok(keep_if_failed(verdict, temp))
}

/// A region with its clients.
struct Region<'a> {
    site: Site,
    load: Load<'a>,
    prober: Prober,
    /// The number of snapshots that were installed before the first session.
    snapshots: usize,
}

impl<'a> Region<'a> {
    async fn start(
        directory: &Path,
        size: (RegionId, usize),
        vendors: &'a Vendors,
        has_clocks: bool,
    ) -> anyhow::Result<Self> {
        let site = Site::start(directory, size, &vendors.config(), has_clocks).await?;
        let (rotation, snapshots) = (site.rotation.subscribe(), site.snapshots_installed());
        let load = Load::new(vendors, site.region, &rotation)?;
        let prober = Prober::start(&site.http, &rotation, &load.start_probed().await?);
        Ok(Self { site, load, prober, snapshots })
    }

    /// Runs sessions of the first version of the workflows, and applies the second.
    async fn run_first_version(&self) -> anyhow::Result<()> {
        self.load.apply_next_version().await?;
        self.load.run_each_course().await?;
        self.load.apply_next_version().await
    }

    /// Injects a fault after some sessions and among others, and waits until all have ended. Returns when it began.
    async fn inject(&mut self, fault: Fault) -> anyhow::Result<u64> {
        let Self { site, load, .. } = self;
        let is_over = Cell::new(!fault.hits_calls() || fault.loses_writes());
        let strike = async {
            load.run_each_course().await?;
            let hanging = if fault.hits_calls() { load.start_hanging().await? } else { Vec::new() };
            if fault == Fault::Takeover {
                site.cut_off_standby().await?;
                load.run_lost().await?;
            }
            let began = now();
            site.inject(fault).boxed_local().await?;
            is_over.set(true);
            try_join_all(hanging.into_iter().map(|started| load.finish(started))).await.map(|_| began)
        };
        Ok(tokio::try_join!(strike, load.keep_busy(&is_over, fault.loses_calls()))?.0)
    }

    fn downtime(&self) -> Bounds {
        Bounds::new(self.site.outages.clone(), [self.prober.gaps(), self.site.forgotten.clone()].concat())
    }
}

struct Oracle<'a> {
    home: Region<'a>,
    /// A run with a router has it.
    abroad: Option<Region<'a>>,
    vendors: &'a Vendors,
    /// When the run began, in microseconds.
    began: u64,
    /// As in [`Evidence`].
    lossy: Vec<Period>,
    has_returned: bool,
}

impl Oracle<'_> {
    async fn judge(&mut self, faults: &[Fault], verdict: &mut Verdict) -> anyhow::Result<()> {
        try_join_all([&self.home].into_iter().chain(&self.abroad).map(Region::run_first_version)).await?;
        self.check(None, verdict).await;
        for (number, &fault) in (1..).zip(faults) {
            if !verdict.passed() {
                break;
            }
            let injected = self.home.inject(fault).boxed_local().await;
            let began = injected.with_context(|| format!("fault {number}: {fault:?}"))?;
            self.lossy.extend(fault.loses_calls().then(|| began..now()));
            if fault == Fault::Return {
                // It has the journal that the takeover has left behind.
                self.lossy.pop();
                self.has_returned = true;
            }
            self.check(Some(fault), verdict).await;
        }
        Ok(())
    }

    /// Checks the router and every node, while no session is under way.
    async fn check(&self, after: Option<Fault>, verdict: &mut Verdict) {
        let when = after.map_or_else(|| "before any fault".to_owned(), |fault| format!("after {fault:?}"));
        let (site, until) = (&self.home.site, Instant::now() + SETTLE_TIMEOUT);
        let urls: Vec<String> = site.router.iter().map(Router::url).chain(site.owner.urls()).collect();
        let check_at = async |url: &String| loop {
            let compared = self.compare(url, after.is_none()).boxed_local().await;
            let (line, differences) =
                compared.unwrap_or_else(|error| (String::new(), vec![format!("{error:#}")]));
            if differences.is_empty() || Instant::now() >= until {
                return (line, differences);
            }
            sleep(POLL).await;
        };
        let mut summary = String::new();
        for (url, (line, differences)) in urls.iter().zip(join_all(urls.iter().map(check_at)).await) {
            let place = if self.is_router(url) { "the router" } else { url };
            verdict.violations.extend(differences.iter().map(|found| format!("{when}, at {place}: {found}")));
            summary = line;
        }
        let seconds = downtime::length(&(self.began..now())).as_secs();
        verdict.lines.push(format!("{seconds:>4} s, {when}: {summary}"));
    }

    fn is_router(&self, url: &str) -> bool {
        self.home.site.router.as_ref().is_some_and(|router| router.url() == url)
    }

    fn evidence(&self, is_router: bool) -> Evidence {
        let (bill, lossy, has_returned) = (self.vendors.bill(), self.lossy.clone(), self.has_returned);
        let mut evidence = Evidence { bill, lossy, has_returned, ..Evidence::default() };
        for region in [&self.home].into_iter().chain(self.abroad.iter().filter(|_| is_router)) {
            let name = if is_router { region.site.region.0.to_string() } else { String::new() };
            evidence.sessions.extend(region.load.sessions());
            evidence.downtime.insert(name, region.downtime());
        }
        evidence
    }

    /// Returns a summary of what a node or the router reports, and what is wrong with it.
    async fn compare(&self, url: &str, is_unharmed: bool) -> anyhow::Result<(String, Vec<String>)> {
        let (site, month) = (&self.home.site, Month::containing(Timestamp(self.began)));
        let month = (month == Month::containing(Timestamp(now()))).then_some(month);
        let reports = Reader::read(&site.http, url, month).await?;
        let metrics = if self.is_router(url) { None } else { Some(site.metrics(url).await?) };
        let evidence = self.evidence(self.is_router(url));
        let (facts, mut differences) = evidence.compare(&reports)?;
        if let Some(metrics) = metrics {
            // A node that falls behind gets a snapshot, whose entries it never applies.
            let has_seen_all = is_unharmed && site.snapshots_installed() == self.home.snapshots;
            differences.extend(site.counters.differences(url, &metrics, &facts, has_seen_all));
        }

        let [held, probed] = self.home.downtime().totals(self.began);
        let minutes =
            reports.with_outages.first().and_then(|report| report.body["downtime_minutes"].as_f64());
        let billed = evidence.sessions.iter().filter_map(|session| evidence.bill.get(&session.key));
        let [interrupted, repeated] = [Figure::Interrupted, Figure::Repeated]
            .map(|figure| figure.value(facts.iter().map(|(_, fact)| *fact)).unwrap_or_default());
        let summary = format!(
            "{} sessions; {} calls billed, {} listed, {interrupted} interrupted; {repeated} attempts repeated; down \
             for {:.1} s (held {held:.1?}, probed {probed:.1?}); {} tables",
            evidence.sessions.len(),
            billed.map(Vec::len).sum::<usize>(),
            reports.calls.len(),
            60.0 * minutes.unwrap_or_default(),
            reports.tables.len()
        );
        Ok((summary, differences))
    }
}
