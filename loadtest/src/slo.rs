//! Benchmarks of SLO tracking: the time for a report, and an observer that records what a node does.

use std::{sync::Arc, time::Duration};

use consensus::Observer;
use ids::{NodeId, ShardId, Timestamp};
use machine::{Observation, ObservedSession};
use prost::Message as _;
use sla::{Indicator, Labels, Level, Recorder, merge, report, session_events::SessionEvents};
use storage::MetadataEntry;
use tokio::time::Instant;

const DAY: u64 = 86_400;
/// Labels that distinguish the series.
const ROLES: [&str; 4] = ["architect", "executor", "auditor", "recovery"];
const PROVIDERS: [&str; 5] = ["a", "b", "c", "d", "e"];
const WORKFLOWS: [&str; 5] = ["v", "w", "x", "y", "z"];

/// The time to build a report from the data of three nodes, in milliseconds: 31 days of 100 series with 1,000
/// durations per day.
pub(crate) fn report() -> f64 {
    let (recorder, now) = (Recorder::default(), Timestamp(40 * DAY * 1_000_000));
    for day in 0..=30 {
        for (place, workflow) in WORKFLOWS.iter().enumerate() {
            for role in ROLES {
                for provider in PROVIDERS {
                    let labels = Labels { tenant: "default", workflow, role, provider, node: "" };
                    let at = Timestamp(now.0 - day * DAY * 1_000_000);
                    for number in 0..1_000 {
                        let took = 1_000 * (1 + (number * 7_919 + place as u64) % 60_000);
                        recorder.record_duration(Indicator::AgentResponse, labels, at, took);
                    }
                }
            }
        }
    }
    // As a node does regularly: pack completed periods.
    recorder.changes();
    recorder.tidy(Timestamp(now.0 + 1));
    let responses = |level| vec![recorder.read(level, 0), recorder.read(level, 0), recorder.read(level, 0)];
    let objectives = sla::built_in(3);
    let began = Instant::now();
    let merged = |level| merge(responses(level));
    let measured = report::Measured::new(merged(Level::Minute), merged(Level::Hour), merged(Level::Day));
    let outcomes: Vec<report::Outcome> =
        objectives.iter().map(|objective| report::evaluate(objective, None, &measured, now)).collect();
    let took = began.elapsed().as_secs_f64() * 1_000.0;
    assert_eq!(outcomes[1].n, 31 * 100 * 1_000, "the report must cover all days");
    took
}

/// Records what happens to sessions, as a node does.
#[derive(Debug)]
pub(crate) struct SloObserver(Arc<Recorder>, SessionEvents);

impl SloObserver {
    pub(crate) fn new() -> Self {
        let edges = sla::prometheus::edges(&sla::built_in(3), &sla::alert::built_in());
        let recorder = Arc::new(Recorder::with_edges(edges));
        Self(Arc::clone(&recorder), SessionEvents::new(recorder))
    }
}

impl Observer for SloObserver {
    fn observe(&self, session: &ObservedSession<'_>, observation: Observation<'_>) {
        self.1.observe(session, observation);
    }
    fn probed(&self, _: NodeId, _: bool, _: Timestamp) {}
    fn compared(&self, _: NodeId, _: bool, _: Timestamp) {}
    fn applying(&self, _: ShardId) {}
    fn committed(&self, _: ShardId, _: usize, _: Duration) {}
    fn changes(&self, now: Timestamp) -> Vec<MetadataEntry> {
        self.0.tidy(now);
        let changes = self.0.changes().into_iter();
        changes
            .map(|slot| MetadataEntry {
                key: [slot.seconds.to_be_bytes().as_slice(), &slot.number.to_be_bytes()].concat().into(),
                value: Some(slot.encode_to_vec().into()),
            })
            .collect()
    }
    fn restore(&self, _: Vec<MetadataEntry>) {}
}
