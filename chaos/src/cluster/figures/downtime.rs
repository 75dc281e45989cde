//! Bounds of the downtime, and their comparison with the outages of a report.
//!
//! A slow machine cannot break either bound. The lower one is the time for which a fault was held, in which nothing can
//! commit. The upper one is the time without a prompt commit in every shard, which a slow prober only widens.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use anyhow::Context as _;
use rustix::time::{ClockId, clock_gettime};
use serde_json::{Value, json};
use tokio::{sync::watch, task::JoinSet};

use super::{table::text, truth::micros};

/// The default of `sla.tick_seconds`.
pub(super) const TICK: Duration = Duration::from_secs(2);
/// A probe that takes longer proves nothing, and a longer time between two probes may be part of an outage.
const PROMPT: Duration = Duration::from_millis(500);
const PROBE_PAUSE: Duration = Duration::from_millis(150);

/// A span of time, in microseconds of the wall clock.
pub(super) type Period = Range<u64>;

/// The wall clock, which the nodes share with this process, in microseconds.
pub(super) fn now() -> u64 {
    let time = clock_gettime(ClockId::Realtime);
    time.tv_sec.unsigned_abs() * 1_000_000 + time.tv_nsec.unsigned_abs() / 1_000
}

pub(super) fn length(period: &Period) -> Duration {
    Duration::from_micros(period.end.saturating_sub(period.start))
}

/// The parts of `periods` that are within `bounds`.
fn overlaps(periods: &[Period], bounds: &Period) -> Vec<Duration> {
    let parts = periods.iter().map(|period| period.start.max(bounds.start)..period.end.min(bounds.end));
    parts.filter(|part| !part.is_empty()).map(|part| length(&part)).collect()
}

/// Signals a session in each shard, again and again. Dropping it stops that.
pub(super) struct Prober {
    /// For each shard, when its prompt probes were acknowledged.
    acknowledged: Vec<Arc<Mutex<Vec<u64>>>>,
    _probes: JoinSet<()>,
}

impl Prober {
    /// `sessions` has one id for each shard, and `urls` the nodes that are in rotation.
    pub(super) fn start(
        http: &reqwest::Client,
        urls: &watch::Receiver<Vec<String>>,
        sessions: &[String],
    ) -> Self {
        let (mut acknowledged, mut probes) = (Vec::new(), JoinSet::new());
        for session in sessions {
            let times = Arc::default();
            probes.spawn(probe(http.clone(), urls.clone(), session.clone(), Arc::clone(&times)));
            acknowledged.push(times);
        }
        Self { acknowledged, _probes: probes }
    }

    /// The times in which some shard has not shown that it commits, from before the first probe until now.
    pub(super) fn gaps(&self) -> Vec<Period> {
        let mut gaps = Vec::new();
        for times in &self.acknowledged {
            let times = [&[0][..], &times.lock().unwrap_or_else(PoisonError::into_inner), &[now()]].concat();
            gaps.extend(times.windows(2).map(|pair| pair[0]..pair[1]).filter(|gap| length(gap) > PROMPT));
        }
        gaps
    }
}

async fn probe(
    http: reqwest::Client,
    urls: watch::Receiver<Vec<String>>,
    session: String,
    acknowledged: Arc<Mutex<Vec<u64>>>,
) {
    let mut failures = 0;
    loop {
        let nodes = urls.borrow().clone();
        let request = http.post(format!("{}/v1/sessions/{session}/signal", nodes[failures % nodes.len()]));
        let sent = now();
        let response = request.json(&json!({"name": "probe"})).timeout(PROMPT).send().await;
        let probe = sent..now();
        if response.is_ok_and(|response| response.status().is_success()) && length(&probe) <= PROMPT {
            acknowledged.lock().unwrap_or_else(PoisonError::into_inner).push(probe.end);
        } else {
            failures += 1;
        }
        tokio::time::sleep(PROBE_PAUSE).await;
    }
}

/// What is known about the downtime.
pub(super) struct Bounds {
    /// Nothing could commit in these periods, each of which lasts two ticks or more.
    certain: Vec<Period>,
    /// Every shard has committed outside of these periods, which are disjoint.
    possible: Vec<Period>,
}

impl Bounds {
    pub(super) fn new(certain: Vec<Period>, mut gaps: Vec<Period>) -> Self {
        gaps.sort_by_key(|gap| gap.start);
        let mut possible: Vec<Period> = Vec::new();
        for gap in gaps {
            match possible.last_mut() {
                Some(last) if gap.start <= last.end => last.end = last.end.max(gap.end),
                _ => possible.push(gap),
            }
        }
        Self { certain, possible }
    }

    /// The least and the most downtime since a time.
    pub(super) fn totals(&self, since: u64) -> [Duration; 2] {
        [&self.certain, &self.possible].map(|periods| overlaps(periods, &(since..u64::MAX)).into_iter().sum())
    }

    /// What is wrong with the outages of a region, each by more than a tick.
    fn differences(&self, outages: &[Period]) -> Vec<String> {
        let mut differences = Vec::new();
        for fault in &self.certain {
            let (down, listed) = (length(fault), overlaps(outages, fault).into_iter().sum::<Duration>());
            if listed + TICK < down {
                let from = ids::Timestamp(fault.start);
                differences
                    .push(format!("the outages have {listed:.1?} of the {down:.1?} of downtime from {from}"));
            }
        }
        for outage in outages {
            let (gaps, listed) = (overlaps(&self.possible, outage), length(outage));
            let most: Duration = gaps.iter().map(|gap| *gap + TICK).sum();
            if listed > most.max(TICK) {
                let from = ids::Timestamp(outage.start);
                differences
                    .push(format!("the outage from {from} lasts {listed:.1?}, but probes only {gaps:.1?}"));
            }
        }
        differences
    }
}

/// What is wrong with the `outages`, the `downtime_minutes` and the objective `uptime` of a report or a statement.
/// `regions` has the bounds by the names that the outages have: a node gives none, and a router adds its regions up.
pub(super) fn differences(regions: &BTreeMap<String, Bounds>, report: &Value) -> anyhow::Result<Vec<String>> {
    let mut outages: BTreeMap<String, Vec<Period>> = BTreeMap::new();
    for outage in report["outages"].as_array().into_iter().flatten() {
        let period = micros(&outage["from"])?..micros(&outage["until"])?;
        outages.entry(text(&outage["region"])).or_default().push(period);
    }
    let listed = outages.values().flatten().map(length).sum::<Duration>().as_secs_f64();
    let mut differences = Vec::new();
    for (region, bounds) in regions {
        differences.extend(bounds.differences(&outages.remove(region).unwrap_or_default()));
    }
    differences.extend(outages.keys().map(|region| format!("the unknown region {region:?} has outages")));
    let minutes = report["downtime_minutes"].as_f64().context("there is no downtime_minutes")?;
    let mut objectives = report["objectives"].as_array().into_iter().flatten();
    let uptime = objectives.find(|objective| objective["name"] == "uptime");
    let failed = uptime.and_then(|uptime| uptime["failed"].as_f64()).context("there is no uptime")?;
    for (name, seconds) in [("downtime_minutes", 60.0 * minutes), ("the uptime", failed)] {
        if seconds.round() != listed {
            differences.push(format!("{name} has {seconds:.1} s of downtime, and the outages {listed:.1} s"));
        }
    }
    Ok(differences)
}
