//! The consent of the witness that this node holds, and how a paused machine loses it.

use std::{
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use consensus::Permission;
use geo::{Lease, Standbys, Terms};
use ids::Epoch;
use mesh::{Bearer, Nodes};
use parking_lot::Mutex;
use proto::peer::ClockReading;
use tonic::transport::Endpoint;

use super::Partner;

/// How long consent lasts. The clusters and their witness must agree on it.
pub(crate) const TERMS: Terms = Terms { length: Duration::from_secs(8), margin: Duration::from_secs(1) };

/// What this node knows of the consent of the witness.
pub(crate) struct Consent {
    pub(crate) witness: Mutex<Arc<Nodes>>,
    /// Name of these clusters at the witness.
    pub(crate) name: String,
    /// The consent, and the epoch in which this cluster is the owner according to the witness.
    pub(crate) lease: Mutex<(Epoch, Lease)>,
    /// The epoch that this node may begin while it has the consent, as leader of the first shard in a term.
    pub(crate) taken: Mutex<Option<(u64, Epoch)>>,
    pub(crate) alone: Mutex<Alone>,
    /// Whether this node is about to stop, and probably to start again.
    pub(crate) is_stopping: AtomicBool,
}

/// Whether this cluster goes on without its standbys.
#[derive(Default)]
pub(crate) struct Alone {
    /// What this node tells the witness with its next claim.
    pub(crate) standbys: Standbys,
    /// What the witness has last answered.
    pub(crate) is_recorded: bool,
    pub(crate) quiet: Option<u64>,
}

impl Consent {
    pub(crate) fn new((witness, name): (Vec<Endpoint>, String), token: Option<Bearer>) -> Self {
        let (witness, lease) =
            (Mutex::new(Arc::new(Nodes::new(&witness, token))), Mutex::new((Epoch(0), Lease::new(TERMS))));
        Self {
            witness,
            name,
            lease,
            taken: Mutex::default(),
            alone: Mutex::default(),
            is_stopping: AtomicBool::new(false),
        }
    }
}

impl Partner {
    /// Stops acting if the clock of another node shows that this machine was paused. Call it before using anything else
    /// in that node's message. `sent` is when the message was asked for, if it was.
    ///
    /// Returns `false` if a pause since the last consent would have gone unnoticed, for example because that node's
    /// machine has rebooted.
    pub(crate) fn check_clock(
        &self,
        node: usize,
        reading: Option<ClockReading>,
        sent: Option<Duration>,
    ) -> bool {
        let (Some(consent), Some(reading)) = (&self.consent, reading) else { return true };
        let since = self.clocks.check(node, reading, sent, |lost| {
            let mut lease = consent.lease.lock();
            lease.1.void();
            self.acts.send_replace(Permission::NONE);
            tracing::warn!(
                lost_ms = lost.as_millis(),
                "this machine's clock stood still: giving up any lease"
            );
        });
        since.is_some_and(|since| consent.lease.lock().1.is_newer_than(since))
    }
}
