//! Who may act while clusters cannot reach each other, with a witness.
//!
//! A node of the owner acts only while the witness consents. Once it has not for long enough, another cluster takes
//! over. The rules are those of [`geo::Witness`].

use std::time::Duration;

use consensus::{Group, Leadership, Node, Permission, ProposeError};
use futures_util::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use geo::Claim;
use ids::Epoch;
use machine::MoveCause;
use proto::peer::{ConsentRequest, DescribeRequest, DescribeResponse, consent_request};
use tokio::{sync::watch, time::Instant};
use tonic::Status;

use super::steadiness::defers;
use crate::{
    link::{DESCRIBE_TIMEOUT, is_silence, lineage, within},
    moves::succession,
    partner::{Consent, Partner},
    shards::{begin_all, epoch},
};

/// How long the owner may take to get its first consent.
const FIRST_CONSENT_TIMEOUT: Duration = Duration::from_secs(13);
/// How long an owner asks the witness for its consent to a hand-over.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long taking over the first shard may take. The consent of the witness lasts longer.
const TAKE_OVER_TIMEOUT: Duration = Duration::from_secs(4);
/// A standby that is further behind does not take over by itself.
const BEHIND_MAX: u64 = 10_000;
const POLL: Duration = Duration::from_millis(50);

const NAME_TAKEN: &str =
    "it knows another owner under this name. A new or restored cluster needs a new partner.name";

impl Partner {
    /// Makes a claim. Returns the epoch to which the witness consents; `None` if it refuses or does not answer.
    async fn ask_witness(&self, node: &Node, consent: &Consent, claim: Claim) -> Option<Epoch> {
        let clock = node.clock();
        let probe = consent.lease.lock().1.probe(clock.boot());
        let is_for_others = matches!(claim, Claim::HandOver { .. });
        let claim = match claim {
            Claim::Own => consent_request::Claim::Own(proto::peer::Empty {}),
            Claim::TakeOver { silent } => {
                consent_request::Claim::TakeOverAfterMs(u64::try_from(silent.as_millis()).unwrap_or(u64::MAX))
            }
            Claim::HandOver { to } => consent_request::Claim::HandOverTo(to.to_be_bytes().to_vec().into()),
        };
        let message = ConsentRequest {
            cluster: node.identity().cluster.to_be_bytes().to_vec().into(),
            epoch: epoch(node).0,
            of: consent.name.clone(),
            claim: Some(claim),
        };
        // Only its leader answers.
        let mut answers: FuturesUnordered<_> = consent
            .witness
            .iter()
            .map(|node| {
                let (mut node, request) = (node.clone(), self.witness_request(message.clone()));
                async move { within(DESCRIBE_TIMEOUT, node.consent(request)).await }
            })
            .collect();
        let mut problem: Option<Status> = None;
        while let Some(answer) = answers.next().await {
            match answer {
                Ok(answer) => {
                    // Other refusals are part of a takeover, but this one lasts.
                    let is_stranger = answer.epoch.is_none() && names_no_owner(node);
                    self.known.lock().set_witness(is_stranger.then(|| NAME_TAKEN.to_owned()));
                    let epoch = answer.epoch.map(Epoch)?;
                    if !is_for_others {
                        let mut lease = consent.lease.lock();
                        lease.0 = lease.0.max(epoch);
                        lease.1.granted(probe);
                    }
                    return Some(epoch);
                }
                // A refusal says more than silence.
                Err(status) if problem.as_ref().is_none_or(is_silence) => problem = Some(status),
                Err(_) => {}
            }
        }
        self.known.lock().set_witness(problem.map(|status| status.message().to_owned()));
        None
    }

    /// Asks for consent if this cluster owns the shards. Returns whether it has it.
    pub(crate) async fn renew(&self, node: &Node, consent: &Consent) -> bool {
        // Without a quorum, this cluster is of no use as owner.
        if !node.groups().values().all(Group::is_owned) || !node.has_quorum() {
            return false;
        }
        let epoch = epoch(node);
        let consents = self.ask_witness(node, consent, Claim::Own).await == Some(epoch);
        {
            // Under the lock, so that a lease that was just voided is not published.
            let (of, lease) = &*consent.lease.lock();
            // Epoch 1 begins when the first standby is created, and nobody else can own it.
            self.acts.send_replace(Permission { until: lease.until(), epoch: Some(Epoch(1).max(*of)) });
        }
        let is_behind =
            |group: &&Group| group.leads() && (Epoch(1)..epoch).contains(&group.standing().lineage.epoch);
        for group in node.groups().values().filter(is_behind).filter(|_| consents) {
            // The change of the owner was interrupted.
            if let Err(error) = group
                .begin_epoch_here(node.identity().cluster, epoch, &succession(Some(self), MoveCause::Unknown))
                .await
            {
                tracing::warn!(shard = %group.shard(), %error, "cannot take over the shard; retrying");
            }
        }
        consents
    }

    /// Waits until the first standby may be created: from then on, this cluster needs consent.
    pub(crate) async fn until_permitted(&self, node: &Node) -> Result<(), Status> {
        let Some(consent) = &self.consent else { return Ok(()) };
        let (clock, until) = (node.clock(), Instant::now() + FIRST_CONSENT_TIMEOUT);
        while !consent.lease.lock().1.is_held(clock.boot()) {
            if Instant::now() >= until {
                return Err(Status::unavailable("the owner has no consent of its witness yet: see its log"));
            }
            tokio::time::sleep(POLL).await;
        }
        Ok(())
    }

    /// The epoch in which another cluster becomes the owner with this one's agreement; 0 for the next one.
    pub(crate) async fn hand_over_to(&self, node: &Node, to: u128) -> Result<Epoch, Status> {
        let Some(consent) = &self.consent else { return Ok(Epoch(0)) };
        let until = Instant::now() + HAND_OVER_TIMEOUT;
        loop {
            match self.ask_witness(node, consent, Claim::HandOver { to }).await {
                Some(epoch) => return Ok(epoch),
                // It may be electing a leader.
                None if Instant::now() < until => tokio::time::sleep(POLL).await,
                None => return Err(Status::unavailable("the witness of the clusters does not agree")),
            }
        }
    }

    /// Takes over if the owner is lost: this node leads the first shard, and nobody else has the witness's consent.
    pub(crate) async fn take_over_if_lost(&self, node: &Node, consent: &Consent) {
        let groups: Vec<&Group> = node.groups().values().collect();
        let [first, others @ ..] = &groups[..] else { return };
        let Leadership::Standby { term } = first.current_leadership() else { return };
        // Without a quorum, entries would wait in the log, and might replace an owner much later.
        if join_all(groups.iter().map(|group| group.linearize())).await.iter().any(Result::is_err) {
            return;
        }
        // Asked first, so that a cluster that cannot go on does not keep the others from it.
        if self.clusters > 2 && !self.has_everything(node, &groups).await {
            return;
        }
        let is_held = consent.lease.lock().1.is_held(node.clock().boot());
        let is_valid = |(of, taken): &(u64, Epoch)| *of == term && is_held && *taken > epoch(node);
        let taken = consent.taken.lock().filter(is_valid);
        let epoch = if let Some((_, epoch)) = taken {
            epoch
        } else {
            let Some(silent) = self.silence(node, &groups) else { return };
            if self.clusters > 2 && !first.is_owned() && self.leaves_takeover(first.standing().owner) {
                return;
            }
            let Some(epoch) = self.ask_witness(node, consent, Claim::TakeOver { silent }).await else {
                return;
            };
            tracing::warn!(
                epoch = epoch.0,
                "the owner is silent, and the witness agrees: taking over all shards"
            );
            *consent.taken.lock() = Some((term, epoch));
            epoch
        };
        // Again, now that the owner acknowledges nothing any more. What is missing arrives meanwhile.
        if self.clusters > 2 && !self.has_everything(node, &groups).await {
            return;
        }
        // Later, another cluster may have taken over.
        let latest = node.clock().boot() + TAKE_OVER_TIMEOUT;
        if !consent.lease.lock().1.is_held(latest) {
            return;
        }
        let cluster = node.identity().cluster;
        let failover = succession(Some(self), MoveCause::Failover);
        // Only this node, which the witness has answered: another one may lead by now.
        let begun =
            tokio::time::timeout(TAKE_OVER_TIMEOUT, first.begin_epoch_here(cluster, epoch, &failover)).await;
        if let Ok(Err(error)) = begun
            && error != ProposeError::Unknown
        {
            tracing::error!(%error, "cannot take over the first shard; retrying");
        } else if first.is_owned() && first.standing().lineage.epoch == epoch {
            self.take(others, cluster, epoch).await;
        }
    }

    /// Whether the other standby gets the first chance to take over from `owner`.
    fn leaves_takeover(&self, owner: u128) -> bool {
        let known = self.known.lock();
        defers(known.steady(), known.steady_standby(owner), known.unheard_for(owner))
    }

    async fn take(&self, groups: &[&Group], cluster: u128, epoch: Epoch) {
        if let Err(error) =
            begin_all(groups, cluster, epoch, &succession(Some(self), MoveCause::Failover)).await
        {
            tracing::error!(%error, "cannot take over all shards; retrying");
        }
    }

    /// How long ago the owner was last heard of, if this cluster then had nearly everything. `None` if it may not take
    /// over by itself.
    fn silence(&self, node: &Node, groups: &[&Group]) -> Option<Duration> {
        let (known, owner) = (self.known.lock(), groups.first()?.standing().owner);
        // Entries of the owner are still arriving, or it was replaced.
        if groups.iter().any(|group| known.has_more(group.shard(), &group.standing().lineage)) {
            return None;
        }
        if owner == node.identity().cluster {
            return Some(Duration::ZERO);
        }
        if !known.needs_consent(owner) {
            return None;
        }
        let went_on_alone =
            |group: &&Group| known.shard_of(owner, group.shard()).is_some_and(|(there, _)| there.degraded);
        // Otherwise, another standby has what is missing.
        if self.clusters > 2 && !groups.iter().any(went_on_alone) {
            return Some(Duration::ZERO);
        }
        let age = |group: &&Group| {
            let (there, age) = known.shard_of(owner, group.shard())?;
            let here = group.standing().lineage;
            // A copy whose history differs from the owner's did not begin the epoch at the same position.
            let is_nearly_equal = (there.epoch, there.begin) == (here.epoch.0, here.begin.0)
                && there.position.saturating_sub(here.position.0) <= BEHIND_MAX;
            (is_nearly_equal || there.epoch < here.epoch.0).then_some(age)
        };
        let ages: Option<Vec<Duration>> = groups.iter().map(age).collect();
        ages?.into_iter().max()
    }

    /// Whether this cluster has everything that one of the others has. The owner may have acknowledged what only one of
    /// its standbys had.
    async fn has_everything(&self, node: &Node, groups: &[&Group]) -> bool {
        let (sender, mut found) = watch::channel(false);
        let heard = |described: &DescribeResponse| {
            if groups.iter().all(|group| covers(group, described)) {
                sender.send_replace(true);
            }
        };
        let request = DescribeRequest { current: true, ..DescribeRequest::default() };
        // Without waiting for the owner, which is silent.
        let found = async { found.wait_for(|found| *found).await.is_ok() };
        tokio::select! {
            found = found => found,
            () = self.describe(node, request, heard) => *sender.borrow(),
        }
    }
}

/// Whether this cluster has had no standby since it was founded or restored.
fn names_no_owner(node: &Node) -> bool {
    node.groups().values().all(|group| !group.standing().names_owner()) && !node.is_joining()
}

/// Whether this cluster has everything of a shard that another one has.
fn covers(group: &Group, described: &DescribeResponse) -> bool {
    let there = described.shards.iter().find(|shard| shard.shard == u32::from(group.shard().0));
    there.is_some_and(|there| {
        group.standing().lineage.covers(&lineage(there.position, there.epoch, there.begin))
    })
}
