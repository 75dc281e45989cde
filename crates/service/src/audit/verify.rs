//! Names the rows that were changed, removed or added.
//!
//! Every authentic row says which row it follows, and the head says that of the end. So what lies between two authentic
//! rows is compared with what the later one expects.

use api::audit::{AuditFault, AuditFinding, FINDINGS_MAX};
use machine::{AuditLink, Read, audit_row};

use super::{
    Keys,
    chain::{Ends, rows},
};

/// The result of [`verify`].
pub(super) struct Verified {
    pub(super) rows: u64,
    pub(super) ends: Ends,
    pub(super) findings: Vec<AuditFinding>,
    pub(super) more_findings: bool,
}

#[derive(Default)]
struct Findings(Vec<AuditFinding>);

impl Findings {
    /// Does nothing for an empty range.
    fn add(&mut self, fault: AuditFault, from: u64, to: u64) {
        if from > to {
            return;
        }
        match self.0.last_mut() {
            Some(last) if last.fault == fault && last.to.checked_add(1) == Some(from) => last.to = to,
            _ => self.0.push(AuditFinding { fault, from, to }),
        }
    }

    /// Judges what lies between the authentic row `previous` and one that claims to follow `expected`.
    fn compare(&mut self, previous: AuditLink, doubtful: &mut Self, expected: AuditLink) {
        let mut next = previous.seq.saturating_add(1);
        let beyond = previous.seq.max(expected.seq).saturating_add(1);
        for found in doubtful.0.drain(..) {
            self.add(AuditFault::Added, found.from, found.to.min(previous.seq));
            let (from, to) = (found.from.max(next), found.to.min(expected.seq));
            if from <= to {
                self.add(AuditFault::Removed, next, from - 1);
                self.add(found.fault, from, to);
                next = to.saturating_add(1);
            }
            self.add(AuditFault::Added, found.from.max(beyond), found.to);
        }
        self.add(AuditFault::Removed, next, expected.seq);
        // Authentic rows that the chain does not include are from another copy of the log.
        self.add(AuditFault::Added, expected.seq.saturating_add(1), previous.seq);
        if previous.seq == expected.seq && previous.mac != expected.mac {
            self.add(AuditFault::Changed, previous.seq, previous.seq);
        }
    }

    /// Checks a row that is known from elsewhere. Only that reveals a log that was replaced by an earlier one.
    fn check_anchor(&mut self, tables: &impl Read, ends: &Ends, anchor: AuditLink) {
        let is_named = self.0.iter().any(|found| (found.from..=found.to).contains(&anchor.seq));
        match audit_row(tables, anchor.seq) {
            _ if is_named || anchor.seq <= ends.expired.seq => {}
            Some(row) if row.mac == anchor.mac => {}
            Some(_) => self.add(AuditFault::Changed, anchor.seq, anchor.seq),
            None => {
                self.add(AuditFault::Removed, ends.last.seq.saturating_add(1).min(anchor.seq), anchor.seq)
            }
        }
    }
}

/// Reads all rows. The tables must not change meanwhile.
pub(super) fn verify(tables: &impl Read, keys: &Keys, anchor: Option<AuditLink>) -> Verified {
    let ends = Ends::read(tables, keys);
    let (mut findings, mut doubtful) = (Findings::default(), Findings::default());
    let (mut previous, mut count) = (ends.expired, 0);
    for (seq, row) in rows(tables, 0) {
        count += 1;
        if seq <= ends.expired.seq || !keys.has_signed_row(seq, &row) {
            let fault = if keys.has(row.key) { AuditFault::Changed } else { AuditFault::UnknownKey };
            doubtful.add(fault, seq, seq);
            continue;
        }
        findings.compare(previous, &mut doubtful, row.follows);
        if row.follows_unsealed {
            findings.add(AuditFault::Unsealed, row.follows.seq, row.follows.seq);
        }
        previous = AuditLink { seq, mac: row.mac };
    }
    findings.compare(previous, &mut doubtful, ends.last);
    if !ends.is_sealed {
        findings.add(AuditFault::Unsealed, ends.last.seq, ends.last.seq);
    }
    if let Some(anchor) = anchor {
        findings.check_anchor(tables, &ends, anchor);
    }
    let Findings(mut findings) = findings;
    findings.sort_by_key(|found| found.from);
    let more_findings = findings.len() > FINDINGS_MAX;
    findings.truncate(FINDINGS_MAX);
    Verified { rows: count, ends, findings, more_findings }
}
