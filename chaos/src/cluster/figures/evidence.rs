//! What has happened, as far as it can be known without the ledger, and its comparison with all reports.

use std::collections::BTreeMap;

use anyhow::Context as _;
use serde_json::Value;

use super::{
    calls,
    downtime::{self, Bounds, Period},
    places::{Answer, Reports},
    truth::{Facts, Loss, Session},
    vendor::Bill,
};

/// The evidence of one region, or of all that a router adds up.
#[derive(Default)]
pub(super) struct Evidence {
    pub(super) sessions: Vec<Session>,
    pub(super) bill: Bill,
    /// By the name of the region, which is empty at a node.
    pub(super) downtime: BTreeMap<String, Bounds>,
    /// The periods of the faults that have lost the journal of the calls in flight.
    pub(super) lossy: Vec<Period>,
    /// Whether the owner that a takeover has replaced is back.
    pub(super) has_returned: bool,
}

impl Evidence {
    /// The facts, and what is wrong with the reports of a node or a router.
    pub(super) fn compare(&self, reports: &Reports) -> anyhow::Result<(Facts, Vec<String>)> {
        let (is_kept, mut facts) = (|session: &&Session| session.loss != Some(Loss::Whole), Facts::new());
        self.sessions.iter().filter(is_kept).try_for_each(|session| session.add_facts(&mut facts))?;
        let with_calls = self.sessions.iter().filter(|session| self.has_returned || is_kept(session));
        let mut differences =
            calls::reconcile(with_calls, (&self.bill, &self.lossy), &reports.calls, &mut facts);
        differences.extend(reports.tables.iter().flat_map(|table| table.differences(&facts)));
        for report @ Answer { place, body, .. } in &reports.with_outages {
            let mut found = downtime::differences(&self.downtime, body).with_context(|| place.clone())?;
            found.extend(self.takeover_difference(report));
            differences.extend(found.into_iter().map(|difference| format!("{place}: {difference}")));
        }
        Ok((facts, differences))
    }

    /// What is wrong with the takeovers of a report. A run has at most one, whose loss only the former owner knows.
    fn takeover_difference(&self, Answer { filter, body, .. }: &Answer) -> Option<String> {
        let lost: Vec<&Session> = self.sessions.iter().filter(|session| session.loss.is_some()).collect();
        let is_seen = |session: &&&Session| filter.iter().all(|(name, value)| session.labels[name] == *value);
        let count = self.has_returned.then(|| lost.iter().filter(is_seen).count());
        let expected: Value = (!lost.is_empty()).then_some(count).into_iter().collect();
        let takeovers = body["takeovers"].as_array().into_iter().flatten();
        let reported: Value = takeovers.map(|takeover| takeover["lost_sessions"].clone()).collect();
        (reported != expected)
            .then(|| format!("the takeovers have lost {reported} sessions instead of {expected}"))
    }
}
