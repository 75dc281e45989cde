//! What the workers of a task have saved.

use bytes::Bytes;
use ids::Seq;
use machine::{EventData, Read, SavedResult, StepDetail};
use proto::api::{self, saved_result::Result as Saved};

use super::{Error, Values};

/// What a task has done since it began, or last started over.
#[derive(Default)]
pub(crate) struct Journal {
    /// The results of its finished parts and waits, oldest first.
    pub(crate) results: Vec<api::SavedResult>,
    /// The event with which it started over, and its input since then.
    pub(crate) renewal: Option<(Seq, Bytes)>,
}

impl<R: Read> Values<'_, R> {
    /// Reads the journal of a task. Fails if one of its events is missing.
    pub(crate) fn journal(&self, detail: StepDetail) -> Result<Journal, Error> {
        let StepDetail::Saved { last, .. } = detail else { return Ok(Journal::default()) };
        let (mut results, mut renewal, mut next) = (Vec::new(), None, Some(last));
        while let Some(seq) = next {
            let event = self.view.event(self.session, seq).ok_or(Error::Missing(seq))?;
            let (name, result, previous) = match event.data {
                EventData::ResultSaved { previous, saved: SavedResult { name, result } } => {
                    let result = match result {
                        Ok(output) => Saved::OutputJson(text(&output)),
                        Err(failure) => Saved::Failure(api::TaskFailure {
                            permanent: failure.class != machine::FailureClass::Transient,
                            code: failure.code,
                            message: failure.message,
                        }),
                    };
                    (name, result, previous)
                }
                EventData::TaskResumed { previous, name, signal: None } => {
                    (name, Saved::Elapsed(true), Some(previous))
                }
                EventData::TaskResumed { previous, name, signal: Some(signal) } => {
                    let received = self.view.event(self.session, signal).ok_or(Error::Missing(signal))?;
                    let payload = received.data.value().ok_or(Error::Missing(signal))?;
                    (name, Saved::OutputJson(text(payload)), Some(previous))
                }
                // The wait has not ended, or its end is the event after this one.
                EventData::TaskSuspended { previous, .. } => {
                    next = previous;
                    continue;
                }
                EventData::TaskRenewed { input } => {
                    renewal = Some((seq, input));
                    break;
                }
                _ => return Err(Error::Missing(seq)),
            };
            results.push(api::SavedResult { name, result: Some(result) });
            next = previous;
        }
        results.reverse();
        Ok(Journal { results, renewal })
    }
}

fn text(json: &[u8]) -> String {
    String::from_utf8_lossy(json).into_owned()
}
