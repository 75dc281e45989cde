//! What the workers of a task have saved.

use std::sync::LazyLock;

use bytes::Bytes;
use ids::{Digest, Seq, StepId};
use machine::{Read, SessionRow, StepDetail, limits};
use offload::offload;
use proto::api;
use quick_cache::sync::Cache;
use workers::journal::{self, Bounds, Link, Missing};

use super::{Error, Values};

/// Number of tasks whose renewal is remembered.
const RENEWALS_MAX: usize = 100_000;

/// The event with which a task last started over, by the hash of a later event of it. Without this, each assignment
/// would follow the whole chain. A hash covers all events before it, so an entry is never out of date.
static RENEWALS: LazyLock<Cache<Digest, Option<Seq>>> = LazyLock::new(|| Cache::new(RENEWALS_MAX));

/// What a task has done since it began, or last started over.
#[derive(Default)]
pub(crate) struct Journal {
    /// The results of its finished parts and waits, oldest first. With `position`, at most the newest one.
    pub(crate) results: Vec<api::SavedResult>,
    /// Which results come before these. The node of the worker reads those that the worker lacks.
    pub(crate) position: Option<api::Journal>,
    /// The event with which it started over, and its input since then.
    pub(crate) renewal: Option<(Seq, Bytes)>,
}

impl From<Missing> for Error {
    fn from(Missing(seq): Missing) -> Self {
        Self::Missing(seq)
    }
}

impl<R: Read> Values<'_, R> {
    /// Reads what a worker gets of the journal of a task. Fails if one of its events is missing.
    pub(crate) fn journal(&self, detail: StepDetail) -> Result<Journal, Error> {
        let StepDetail::Saved { results: count, last, .. } = detail else { return Ok(Journal::default()) };
        // The newest result is the end of a wait, which even the previous worker has not seen.
        let known = count.saturating_sub(1);
        let bounds = Bounds { last, count, known, bytes_max: limits::VALUE_BYTES_MAX, needs_one: false };
        let page = journal::read(self.view, self.session, bounds)?;
        let input = |seq: Seq| {
            let stored = self.view.value(self.session, seq).ok_or(Error::Missing(seq))?;
            let input = offload(machine::value_len(&stored), || self.view.content(&stored));
            input.map(|input| (seq, input)).ok_or(Error::Missing(seq))
        };
        let renewal = self.renewal(last)?.map(input).transpose()?;
        Ok(Journal { results: page.results, position: (count > 0).then_some(page.journal), renewal })
    }

    /// The idempotency key of a task, and its input if that is stored. Otherwise that is the value of `text`.
    ///
    /// # Errors
    ///
    /// An event or a value is missing.
    pub fn task_start(
        &self,
        session: &SessionRow,
        step: StepId,
        detail: StepDetail,
        text: &str,
    ) -> Result<(String, Option<Bytes>), Error> {
        let renewal = self.journal(detail)?.renewal;
        let key = self.task_key(session, step, renewal.as_ref())?;
        let input = match renewal {
            Some((_, input)) => Some(input),
            None => self.stored(step.scope, text).map(|stored| self.content(&stored)).transpose()?,
        };
        Ok((key, input))
    }

    /// The event with which the chain that ends at `last` begins, if that is a renewal.
    fn renewal(&self, last: Seq) -> Result<Option<Seq>, Error> {
        let (mut seq, mut link) = (last, Link::read(self.view, self.session, last)?);
        let newest = link.digest;
        let renewal = loop {
            if let Some((_, renewal)) = RENEWALS.remove(&link.digest) {
                break renewal;
            }
            let Some(previous) = link.previous else { break link.is_renewal.then_some(seq) };
            (seq, link) = (previous, Link::read(self.view, self.session, previous)?);
        };
        RENEWALS.insert(newest, renewal);
        Ok(renewal)
    }
}
