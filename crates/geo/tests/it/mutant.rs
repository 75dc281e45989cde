//! The deliberate bugs of the model.

/// A rule that is broken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mutant {
    /// A cluster takes over without what only the other standby has.
    SkipCatchUp,
    /// A new leader of the witness consents to anybody at once.
    ForgetPromise,
    /// An owner acknowledges what was confirmed although it may not act any more.
    AcknowledgeLate,
    /// Copies of any epoch count as confirmations.
    IgnoreEpoch,
    /// An owner acts in an epoch for which it has no consent.
    AnyEpoch,
    /// An owner acknowledges without any confirmation.
    AcknowledgeWithoutCopy,
    /// A standby confirms entries that it has heard of, before it has them.
    ConfirmAtReceipt,
    /// A standby appends entries to a history that differs from the owner's.
    NoChain,
    /// A lease counts from the arrival of the consent.
    CountFromArrival,
    /// A deposed leader of the witness goes on consenting.
    StaleLeaderGrants,
    /// An owner keeps its lease although its clock has stood still.
    IgnoreStall,
    /// An owner goes on alone without telling the witness.
    AloneUnrecorded,
    /// An owner says that its standby has caught up before that has confirmed anything.
    CaughtUpUnconfirmed,
    /// The witness forgets that an owner has gone on alone as soon as it is told, whatever it has promised.
    CaughtUpAtOnce,
    /// An owner that has agreed to an early takeover acknowledges for its whole lease.
    AcknowledgeUncertain,
    /// The witness allows an early takeover as soon as one node of the owner agrees to that.
    ShortAtOnce,
    /// A new leader of the witness dates the last consent of its predecessor too early.
    PredecessorsTooEarly,
}
