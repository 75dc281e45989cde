//! What clients and sinks read. All of it comes from this node's replica, so it works without a quorum.

use std::{sync::Arc, time::Duration};

use api::{
    ApiError, Result,
    audit::{Anchor, AuditEntry, AuditPage, AuditQuery, AuditVerdict, PAGE_MAX, VerifyAuditQuery},
    error,
};
use machine::{AuditCursor, AuditLink, AuditRow, AuditUpdate, audit_head, audit_rows, audit_sent};
use tokio::{task::spawn_blocking, time::timeout};

use super::{Audit, CATCH_UP_TIMEOUT, chain, verify::verify};
use crate::errors;

const PAGE_DEFAULT: usize = 100;
/// Number of rows that are compared with the filters for one page.
const SCANNED_MAX: usize = 5_000;
/// Number of entries that a sink gets at a time.
const SINK_BATCH: usize = 256;
/// An entry that has waited this long goes to the sinks without a row.
const OVERDUE: Duration = Duration::from_secs(5);

impl Audit {
    /// Chains this node's entries, and waits for those of the others. Returns whether the replica is current.
    async fn catch_up(&self) -> bool {
        let current = async {
            // What cannot be chained is listed as waiting.
            let _ = self.chain_all().await;
            self.shards.read(self.group()?).await
        };
        timeout(CATCH_UP_TIMEOUT, current).await == Ok(Ok(()))
    }

    /// Lists entries.
    ///
    /// # Errors
    ///
    /// The limit is out of range, or the replica cannot be read.
    pub async fn list(&self, query: &AuditQuery) -> Result<AuditPage> {
        let limit = query.limit.unwrap_or(PAGE_DEFAULT);
        if !(1..=PAGE_MAX).contains(&limit) {
            return Err(ApiError::invalid(format!("limit: expected 1 to {PAGE_MAX}, found {limit}")));
        }
        let stale = !self.catch_up().await;
        // Before the rows, so that an entry that is chained meanwhile is in one of both.
        let mut waiting = self.spool.latest(limit + 1, |entry| query.matches(entry));
        let view = self.group()?.view();
        // No entry is later than its row.
        let older = || query.since.map(|since| chain::last_where(&view, |row| row.at < since.0));
        let after = query.after.or_else(older).unwrap_or(0);
        // A row that was added beyond the end must not make a follower of the log skip those before it.
        let last = audit_head(&view).map_or(u64::MAX, |head| head.last.seq);
        let last = query.before.map_or(last, |before| last.min(before.saturating_sub(1)));
        let (rows, mut next): (Box<dyn Iterator<Item = (u64, AuditRow)>>, u64) = if query.newest_first {
            (Box::new(chain::rows_backwards(&view, last)), last.saturating_add(1))
        } else {
            (Box::new(after.checked_add(1).into_iter().flat_map(|from| chain::rows(&view, from))), after)
        };
        let (mut entries, mut more) = (Vec::new(), false);
        for (scanned, (seq, row)) in rows.take_while(|(seq, _)| after < *seq && *seq <= last).enumerate() {
            more = entries.len() == limit || scanned == SCANNED_MAX;
            if more {
                break;
            }
            next = seq;
            entries.extend(Some(chain::show(&self.keys, seq, &row)).filter(|entry| query.matches(entry)));
        }
        let has_end = query.before.is_none() && (query.newest_first || !more);
        waiting.retain(|entry| has_end && !chain::is_chained(&view, entry));
        view.check().map_err(errors::storage)?;
        let more_waiting = waiting.len() > limit;
        if more_waiting {
            waiting.remove(0);
        }
        if query.newest_first {
            waiting.reverse();
        }
        Ok(AuditPage { entries, next, more, waiting, more_waiting, stale })
    }

    /// Verifies all rows of this node's replica.
    ///
    /// # Errors
    ///
    /// The given head is malformed or has expired, another verification runs, or the replica cannot be read.
    pub async fn verify(&self, query: &VerifyAuditQuery) -> Result<AuditVerdict> {
        let anchor = query.head.as_deref().map(str::parse::<Anchor>).transpose();
        let anchor =
            anchor.map_err(|error| ApiError::invalid(format!("head: {error}")))?.map(|anchor| anchor.0);
        let permit = Arc::clone(&self.verifying).try_acquire_owned().map_err(|_| ApiError {
            retry_after_ms: Some(1_000),
            ..ApiError::new(error::OVERLOADED, "this node is verifying its audit log already")
        })?;
        let stale = !self.catch_up().await;
        let (group, keys) = (self.group()?.clone(), Arc::clone(&self.keys));
        let verified = spawn_blocking(move || {
            let (_permit, view) = (permit, group.view());
            let verified = verify(&view, &keys, anchor);
            // The error names the row that cannot be decoded, which an auditor has to know.
            view.check().map(|()| verified).map_err(|error| ApiError::new(error::INTERNAL, error.to_string()))
        });
        let verified = verified.await.map_err(|_| ApiError::stopping())??;
        let (intact, ends) = (verified.findings.is_empty(), verified.ends);
        if intact && anchor.is_some_and(|anchor| anchor.seq <= ends.expired.seq) {
            let detail = format!("head: the rows up to {} have expired; name a later one", ends.expired.seq);
            return Err(ApiError::invalid(detail));
        }
        Ok(AuditVerdict {
            intact,
            node: self.name.clone(),
            rows: verified.rows,
            head: (ends.last.seq > 0).then(|| Anchor(ends.last).to_string()),
            findings: verified.findings,
            more_findings: verified.more_findings,
            stale,
        })
    }

    /// The next rows for a sink and its cursor after them; `None` if it has all.
    ///
    /// # Errors
    ///
    /// The replica cannot be read.
    pub fn rows_after(&self, cursor: AuditCursor) -> Result<Option<(Vec<AuditEntry>, AuditCursor)>> {
        let tables = self.group()?.latest();
        let last = audit_head(&tables).unwrap_or_default().last;
        let mut rows = Vec::new();
        if last != cursor.row {
            rows = audit_rows(&tables, chain::received(&tables, cursor).saturating_add(1), SINK_BATCH);
            rows.retain(|(seq, _)| *seq <= last.seq);
        }
        tables.check().map_err(errors::storage)?;
        let entries = rows.iter().map(|(seq, row)| chain::show(&self.keys, *seq, row)).collect();
        Ok(rows
            .pop()
            .map(|(seq, row)| (entries, AuditCursor { row: AuditLink { seq, mac: row.mac }, at: row.at })))
    }

    /// The next entries for a sink that cannot be chained for now, and the `from` after them; `None` if it has all.
    #[must_use]
    pub fn overdue(&self, from: usize) -> Option<(Vec<AuditEntry>, usize)> {
        let (now, (first, mut entries)) = (self.now(), self.spool.waiting(from, SINK_BATCH));
        let count = entries.iter().take_while(|entry| now.since(entry.at.0) >= OVERDUE).count();
        entries.truncate(count);
        (count > 0).then_some((entries, first + count))
    }

    /// The cursor of the HTTPS sink, which all nodes share.
    #[must_use]
    pub fn sent(&self) -> AuditCursor {
        self.group().map(|group| audit_sent(&group.latest())).unwrap_or_default()
    }

    /// Moves the cursor of the HTTPS sink.
    ///
    /// # Errors
    ///
    /// The change cannot be committed.
    pub async fn mark_sent(&self, cursor: AuditCursor) -> Result<()> {
        self.propose(AuditUpdate::Sent(cursor)).await
    }

    /// Notes whether the last delivery to a sink has failed. Returns the same of the one before.
    pub fn set_sink_failing(&self, sink: &'static str, is_failing: bool) -> bool {
        self.failing_sinks.lock().insert(sink, is_failing).unwrap_or(false)
    }

    /// Each sink, and whether its last delivery has failed.
    #[must_use]
    pub fn sinks(&self) -> Vec<(&'static str, bool)> {
        self.failing_sinks.lock().iter().map(|(sink, is_failing)| (*sink, *is_failing)).collect()
    }
}
