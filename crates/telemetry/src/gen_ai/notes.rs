//! What the notes in a call's record tell of its request. The record has no other trace of what was sent.

use machine::Call;
use providers::{CallError, LIMIT_RENAMED_NOTE, NO_STREAM_NOTE, PROBE_NOTE, SUMMARY_NOTE, TRIMMED_NOTE_END};

/// Followed by the limit that was sent.
const LIMIT_LOWERED: &str = "max_tokens was refused, and lowered to ";

/// Whether a call has sent the step's request, and not a trivial one or that for a summary.
pub(crate) fn has_request(call: &Call) -> bool {
    !call.adjustments.iter().any(|note| note == PROBE_NOTE || note == SUMMARY_NOTE)
}

/// Whether a call has a note for each change of its request. One that was never made, or was cut off, has not.
pub(super) fn are_complete(call: &Call) -> bool {
    match (&call.failure, call.charge) {
        (_, Some(charge)) if charge.is_interrupted => false,
        (Some(failure), charge) => charge.is_some() && failure.code != CallError::timeout().code,
        (None, _) => true,
    }
}

pub(super) fn is_streamed(call: &Call) -> bool {
    !call.adjustments.iter().any(|note| note == NO_STREAM_NOTE)
}

pub(super) fn is_compacted(call: &Call) -> bool {
    call.adjustments.iter().any(|note| note.ends_with(TRIMMED_NOTE_END))
}

/// Whether a note names a setting. Whatever it says, the value that was sent is then unknown.
pub(super) fn mention(call: &Call, setting: &str) -> bool {
    call.adjustments.iter().any(|note| note.contains(setting))
}

/// The token limit that was sent, if a step has `asked` for this one.
pub(super) fn max_tokens(call: &Call, asked: Option<u32>) -> Option<u32> {
    let mut notes = call.adjustments.iter();
    match notes.find(|note| note.contains("max_tokens") && note.as_str() != LIMIT_RENAMED_NOTE) {
        Some(note) => note.strip_prefix(LIMIT_LOWERED)?.parse().ok(),
        None => asked,
    }
}
