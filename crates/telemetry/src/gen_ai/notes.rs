//! What the notes in a call's record tell of its request. The record has no other trace of what was sent.

use machine::Call;
use providers::{CallError, NO_STREAM_NOTE, PROBE_NOTE};

/// The note of a call that writes the summary of a conversation.
const SUMMARY: &str = "this call summarizes the exchanges that are left out";
/// How the note of a call ends that lacks the first exchanges of its conversation.
const TRIMMED: &str = " exchanges are left out";
/// The only note that names the token limit, and leaves its value alone.
const LIMIT_RENAMED: &str = "max_tokens was refused, and sent as max_completion_tokens";
/// Followed by the limit that was sent.
const LIMIT_LOWERED: &str = "max_tokens was refused, and lowered to ";

/// Whether a call has sent the step's request, and not a trivial one or that for a summary.
pub(crate) fn has_request(call: &Call) -> bool {
    !call.adjustments.iter().any(|note| note == PROBE_NOTE || note == SUMMARY)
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
    call.adjustments.iter().any(|note| note.ends_with(TRIMMED))
}

/// Whether a note names a setting. Whatever it says, the value that was sent is then unknown.
pub(super) fn mention(call: &Call, setting: &str) -> bool {
    call.adjustments.iter().any(|note| note.contains(setting))
}

/// The token limit that was sent, if a step has `asked` for this one.
pub(super) fn max_tokens(call: &Call, asked: Option<u32>) -> Option<u32> {
    let mut notes = call.adjustments.iter();
    match notes.find(|note| note.contains("max_tokens") && note.as_str() != LIMIT_RENAMED) {
        Some(note) => note.strip_prefix(LIMIT_LOWERED)?.parse().ok(),
        None => asked,
    }
}
