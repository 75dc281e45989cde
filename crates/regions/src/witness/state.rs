//! The state that all regions have in common, as the witness's leader hands it out. [`machine::world`] has the rules.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use ids::{RegionId, Timestamp};
use machine::{
    Command, Feature, Outcome, Read as _,
    world::{self, ENTRIES_PER_COMMAND, WorldUpdate},
};
use parking_lot::Mutex;
use proto::peer::{
    AwaitRevision, FollowState, StateAnswer, StateQuestion, TenantCleared, state_question::Body,
};
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};
use tonic::Status;

use super::leader::{Leader, PROMISE};

/// How long a question is held if there is nothing to tell yet.
const HOLD: Duration = Duration::from_secs(1);
/// A region without a lease is waited for until it has been silent for this long.
const SILENCE_MAX: Duration = Duration::from_secs(4);

/// What the leader has heard from the regions. They repeat it, so a new leader soon knows it too.
#[derive(Debug, Default)]
pub(super) struct State {
    /// The revision that each region has, and when it last asked for more.
    followers: watch::Sender<BTreeMap<RegionId, (u64, Instant)>>,
    /// The regions that have nothing left of a tenant, with the beginning of its deletion.
    cleared: Mutex<BTreeMap<String, (Timestamp, BTreeSet<u32>)>>,
}

impl State {
    pub(super) async fn answer(
        &self,
        leader: &Leader,
        question: StateQuestion,
    ) -> Result<StateAnswer, Status> {
        let body =
            question.body.ok_or_else(|| Status::unimplemented("the question is of a later release"))?;
        if !leader.group.latest().shard().has(Feature::World) {
            return leader.confirm().await.map(|()| StateAnswer::default());
        }
        let (after, is_done) = match body {
            Body::Read(after) => leader.confirm().await.map(|()| (Some(after), false))?,
            Body::Follow(follow) => {
                let is_known = follow.witness[..] == leader.cluster.to_be_bytes();
                if is_known {
                    // First, because a change is waiting for this news.
                    self.record(&follow);
                }
                leader.confirm().await?;
                if is_known {
                    let _ = timeout(HOLD, until_after(leader, follow.after)).await;
                }
                (is_known.then_some(follow.after), false)
            }
            Body::Put(command) => (None, put(leader, &command).await?),
            Body::Spread(wanted) => (None, self.until_spread(leader, &wanted).await),
            Body::Cleared(cleared) => (None, self.end_deletion(leader, cleared).await?),
        };
        Ok(StateAnswer { is_done, ..describe(leader, after)? })
    }

    fn record(&self, follow: &FollowState) {
        let Ok(region) = u16::try_from(follow.region).map(RegionId) else { return };
        self.followers.send_modify(|followers| {
            // A question may arrive late. An owner that has really gone back gets no permission until it has caught up.
            let before = followers.get(&region).map_or(0, |(revision, _)| *revision);
            followers.insert(region, (before.max(follow.after), Instant::now()));
        });
    }

    /// Whether, within a moment, no region can act without a revision.
    async fn until_spread(&self, leader: &Leader, wanted: &AwaitRevision) -> bool {
        // Every consent since then has carried the revision.
        let left = PROMISE.saturating_sub(Duration::from_millis(wanted.age_ms));
        let members = world::read_head(&leader.group.latest()).members;
        let has_spread = |followers: &BTreeMap<RegionId, (u64, Instant)>| {
            members.iter().all(|region| match followers.get(region) {
                Some((revision, _)) if *revision >= wanted.revision => true,
                Some((_, asked_at)) if asked_at.elapsed() < SILENCE_MAX => false,
                _ => !leader.may_act(*region),
            })
        };
        let mut followers = self.followers.subscribe();
        let waited = timeout(HOLD.min(left), followers.wait_for(has_spread)).await.is_ok();
        waited || left <= HOLD
    }

    /// Ends the deletion of a tenant once all regions have carried it out. Returns whether it is over.
    async fn end_deletion(&self, leader: &Leader, report: TenantCleared) -> Result<bool, Status> {
        let TenantCleared { tenant, since, region, regions } = report;
        leader.confirm().await?;
        let deleting = {
            let view = leader.group.latest();
            let since = world::deleting_since(&view, &tenant);
            view.check().map(|()| since).map_err(unavailable)?
        };
        let Some(since) = deleting.filter(|began| began.0 == since) else { return Ok(deleting.is_none()) };
        let is_complete = {
            let mut cleared = self.cleared.lock();
            let before = cleared.remove(&tenant).filter(|(of, _)| *of == since);
            let mut done = before.map(|(_, done)| done).unwrap_or_default();
            done.insert(region);
            let is_complete = regions.iter().all(|region| done.contains(region));
            if !is_complete {
                cleared.insert(tenant.clone(), (since, done));
            }
            is_complete
        };
        if is_complete {
            let end = WorldUpdate::EndDeletion { tenant, since };
            leader.group.propose_here(end.into()).await.map_err(unavailable)?;
        }
        Ok(is_complete)
    }
}

/// Returns whether the entries were taken: not if they are outdated, or meant for another witness.
async fn put(leader: &Leader, command: &[u8]) -> Result<bool, Status> {
    let invalid = || Status::invalid_argument("put: expected entries of the world's state");
    let Ok(Command::World(update)) = record::decode_command(command) else { return Err(invalid()) };
    let WorldUpdate::Put { witness, .. } = *update else { return Err(invalid()) };
    if witness != leader.cluster {
        return Ok(false);
    }
    let (outcome, _) = leader.group.propose_here(Command::World(update)).await.map_err(unavailable)?;
    Ok(outcome == Outcome::Done)
}

async fn until_after(leader: &Leader, revision: u64) {
    loop {
        let position = leader.group.standing().lineage.position;
        if world::revision(&leader.group.latest()) > revision {
            return;
        }
        leader.group.until_beyond(position).await;
    }
}

/// The head, and the next entries after a revision.
fn describe(leader: &Leader, after: Option<u64>) -> Result<StateAnswer, Status> {
    let (view, witness) = (leader.group.latest(), leader.cluster);
    let head = world::read_head(&view);
    view.check().map_err(unavailable)?;
    let members = if head.witness == witness { head.members } else { Vec::new() };
    let mut answer = StateAnswer {
        witness: witness.to_be_bytes().to_vec().into(),
        revision: head.revision,
        members: members.into_iter().map(|region| region.0.into()).collect(),
        ..StateAnswer::default()
    };
    if let Some(after) = after.filter(|after| *after < head.revision) {
        // A snapshot, because a change moves an entry to the end.
        let view = leader.group.view();
        let entries = world::entries_after(&view, after, ENTRIES_PER_COMMAND);
        let until =
            entries.get(ENTRIES_PER_COMMAND - 1).map_or_else(|| world::revision(&view), |last| last.revision);
        view.check().map_err(unavailable)?;
        answer.page = record::encode_command(&WorldUpdate::Mirror { witness, after, until, entries }.into());
    }
    Ok(answer)
}

fn unavailable(error: impl std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
}
