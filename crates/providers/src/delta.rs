//! How the pieces of an answer leave a call before it has ended.

/// News of a call that is under way. Only the call's result says what the answer is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Delta<'a> {
    /// More of the answer, as the model writes it. Secrets are not removed yet.
    Text(&'a str),
    /// More of the model's reasoning.
    Reasoning(&'a str),
    /// Another request begins, so the deltas before it do not count.
    Restart,
    /// The tokens of the request so far, should it be broken off. A router keeps this to itself.
    Used(crate::Usage),
}

/// Receives deltas. It runs on the calling task, and must not block.
pub type DeltaSink<'a> = &'a (dyn Fn(Delta<'_>) + Sync);
