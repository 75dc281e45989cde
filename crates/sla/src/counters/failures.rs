//! Failures by their code, and work that had to be sent again.

use machine::EventData;
use prometheus_client::metrics::MetricType::Counter;

use super::table::{Table, unless_empty};
use crate::{metrics::Snapshot, prometheus::Scope};

/// Maximum number of codes, which workers and workflows are free to choose.
pub(super) const CODES_MAX: usize = 200;

/// What has gone wrong since the process started.
#[derive(Debug, Default)]
pub(super) struct Failures {
    pub(super) sessions: Table<1, u64>,
    attempts: Table<1, u64>,
    pub(super) requeued: u64,
}

impl Failures {
    /// Whether [`Self::record`] counts this event.
    pub(super) fn counts(event: &EventData) -> bool {
        matches!(
            event,
            EventData::SessionFailed { .. }
                | EventData::StepFailed { .. }
                | EventData::StepRedispatched { .. }
        )
    }

    pub(super) fn record(&mut self, event: &EventData) {
        let count =
            |table: &mut Table<1, u64>, code: &str| table.update([code], CODES_MAX, |count| *count += 1);
        match event {
            EventData::SessionFailed { failure } => count(&mut self.sessions, &failure.code),
            EventData::StepFailed { failure, .. } => count(&mut self.attempts, &failure.code),
            EventData::StepRedispatched { .. } => self.requeued += 1,
            _ => {}
        }
    }

    pub(super) fn collect(&self, snapshot: &mut Snapshot, region: &str) {
        for (name, help, table) in [
            (
                "orchestra_session_failures",
                "Failures of sessions by code, also after a retry",
                &self.sessions,
            ),
            ("orchestra_step_failures", "Failed attempts of steps by code", &self.attempts),
        ] {
            let samples =
                table.sorted().into_iter().map(|([code], count)| ([unless_empty(region), Some(code)], count));
            snapshot.family(Counter, name, &Scope::Replicas.help(help), ["region", "code"], Some(samples));
        }
        let help = Scope::Replicas
            .help("Work that was sent again, because its worker or leader had lost or returned it");
        let samples = [([unless_empty(region)], self.requeued)];
        snapshot.family(Counter, "orchestra_steps_requeued", &help, ["region"], Some(samples));
    }
}
