//! Deliberate bugs that break the guarantees of a cluster, to test the tests: any test that claims to detect lost or
//! duplicated work must find each of them. They exist only in builds with the feature `mutants`, which no release
//! has. The environment variable `MUTANT` names the active one.

#[cfg(feature = "mutants")]
use openraft::raft::AppendEntriesRequest;

#[cfg(feature = "mutants")]
use crate::raft::{Appended, Types};

/// A deliberate bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutant {
    /// The log is written but not synced.
    SkipFsync,
    /// A write is acknowledged when it is proposed, before any other node has it.
    AcknowledgeEarly,
    /// The leader counts entries as replicated once they are sent, so it applies entries that no majority has.
    ApplyBeforeCommit,
    /// Outcomes are returned, and waiting reads released, before the rows are written.
    ReplyBeforeApply,
    /// The result of a step is accepted even if the step has been dispatched again since.
    StaleDispatch,
    /// A node with an empty directory reuses the id that it had before, and peers accept it.
    ReuseNodeId,
    /// The log is purged up to the last applied entry, although the state is not flushed.
    PurgeTooFar,
    /// A read does not wait until this node has applied the read index.
    ReadBeforeApply,
    /// The leader serves reads without confirming that it still leads.
    ReadWithoutQuorum,
}

/// Whether a bug is active.
#[cfg(feature = "mutants")]
pub fn is_on(mutant: Mutant) -> bool {
    use std::sync::OnceLock;
    static ON: OnceLock<Option<Mutant>> = OnceLock::new();
    let on = ON.get_or_init(|| {
        Some(match std::env::var("MUTANT").ok()?.as_str() {
            "skip-fsync" => Mutant::SkipFsync,
            "acknowledge-early" => Mutant::AcknowledgeEarly,
            "apply-before-commit" => Mutant::ApplyBeforeCommit,
            "reply-before-apply" => Mutant::ReplyBeforeApply,
            "stale-dispatch" => Mutant::StaleDispatch,
            "reuse-node-id" => Mutant::ReuseNodeId,
            "purge-too-far" => Mutant::PurgeTooFar,
            "read-before-apply" => Mutant::ReadBeforeApply,
            "read-without-quorum" => Mutant::ReadWithoutQuorum,
            _ => return None,
        })
    });
    *on == Some(mutant)
}

/// Whether a bug is active: never, in this build.
#[cfg(not(feature = "mutants"))]
pub const fn is_on(_: Mutant) -> bool {
    false
}

/// Passes on the requests to a peer, and produces responses as if it had acknowledged them when they were sent.
#[cfg(feature = "mutants")]
pub(crate) fn acknowledged_when_sent<S>(
    requests: S,
) -> (
    impl futures_util::Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    impl futures_util::Stream<Item = Appended> + Send + 'static,
)
where
    S: futures_util::Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
{
    let (sender, receiver) = tokio::sync::mpsc::unbounded_channel();
    let requests = futures_util::StreamExt::inspect(requests, move |request| {
        if let (true, Some(last)) = (is_on(Mutant::ApplyBeforeCommit), request.entries.last()) {
            // This fails only once the connection is gone.
            let _ = sender.send(last.log_id);
        }
    });
    let responses = futures_util::stream::unfold(receiver, |mut receiver| async move {
        receiver.recv().await.map(|last| (Ok(Ok(Some(last))), receiver))
    });
    (requests, responses)
}
