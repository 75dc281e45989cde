//! Keeps shard 0 up to date with the witness. Its leader does that, even before it may do anything else.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use api::Result;
use consensus::Group;
use futures_util::future::join_all;
use ids::ShardId;
use machine::{
    Command, Row, TallyCursor, tally_cursor,
    world::{ENTRIES_PER_COMMAND, Entry, Joiner, WorldUpdate, is_caught_up, merge},
};
use mesh::Mesh;
use proto::peer::{FollowState, SourceAnswer, SourceQuestion, state_question::Body};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use super::{
    change::read_mirror_of,
    sources::{self, Sources, commit, is_writer},
    witness,
};
use crate::{errors, shards::Shards};

/// How often a node looks whether it has become the leader. A takeover may wait for that.
const LEADER_POLL: Duration = Duration::from_millis(100);
/// Pause after a failure, and while the witness is not finalized.
const RETRY_PAUSE: Duration = Duration::from_millis(300);
/// How long a new quota waits for the shards to begin counting.
const TALLY_TIMEOUT: Duration = Duration::from_millis(500);

/// Follows the world's state.
#[derive(Debug)]
pub struct Follower {
    shards: Shards,
    /// The revision that the witness had when this node started; the highest number until that is known.
    revision_at_start: AtomicU64,
}

impl Follower {
    pub(crate) fn new(shards: Shards) -> Self {
        Self { shards, revision_at_start: AtomicU64::new(u64::MAX) }
    }

    /// Whether the node must not serve yet. That concerns only a region without standbys: any other gets no permission
    /// to act before it has caught up.
    pub(crate) fn is_behind(&self) -> bool {
        let revision = self.revision_at_start.load(Ordering::Relaxed);
        let is_behind = |catalog: &Group| !catalog.has_copies() && !is_caught_up(&catalog.latest(), revision);
        self.shards.mesh().is_some_and(|mesh| mesh.has_witness())
            && self.shards.group(ShardId(0)).is_ok_and(is_behind)
    }

    /// Gives another region the definition of a workflow, if this one has it.
    pub async fn answer_source(&self, question: SourceQuestion) -> SourceAnswer {
        sources::answer(&self.shards, question).await
    }

    /// Follows until the node stops. The region gets no workflows of the `excluded` tenants.
    pub async fn run(self: Arc<Self>, excluded: BTreeSet<String>, mut stopping: watch::Receiver<bool>) {
        let (Some(mesh), Ok(catalog)) = (self.shards.mesh(), self.shards.group(ShardId(0))) else { return };
        let sources =
            Sources { mesh, catalog, here: self.shards.node().identity().region, excluded: &excluded };
        let work = async {
            tokio::join!(self.ask_at_start(mesh), self.keep_following(&sources), sources.keep_fetching())
        };
        tokio::select! {
            _ = Box::pin(work) => {}
            _ = stopping.wait_for(|stop| *stop) => {}
        }
    }

    async fn ask_at_start(&self, mesh: &Mesh) {
        while self.shards.group(ShardId(0)).is_ok_and(|catalog| !catalog.has_copies()) {
            if let Ok(answer) = witness::ask(mesh, Body::Read(u64::MAX)).await {
                return self.revision_at_start.store(answer.revision, Ordering::Relaxed);
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn keep_following(&self, sources: &Sources<'_>) {
        loop {
            if !is_writer(sources.mesh, sources.catalog) {
                sleep(LEADER_POLL).await;
            } else if let Err(error) = self.follow(sources).await {
                tracing::debug!(%error, "cannot follow the state of the world; retrying");
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// Mirrors the next entries, if there are any within a moment.
    async fn follow(&self, sources: &Sources<'_>) -> Result<()> {
        let Sources { mesh, catalog, here, .. } = *sources;
        let mirror = read_mirror_of(catalog)?.unwrap_or_default();
        let followed = if mirror.is_detached { 0 } else { mirror.witness };
        let question = FollowState {
            region: here.0.into(),
            witness: followed.to_be_bytes().to_vec().into(),
            after: mirror.revision,
        };
        let answer = witness::ask(mesh, Body::Follow(question)).await?;
        let id = answer.witness.ok_or_else(|| witness::unavailable("the witness is not finalized"))?;
        if !mirror.follows(id) {
            return join(sources, id).await;
        }
        let Some(page) = answer.page else { return Ok(()) };
        if let WorldUpdate::Mirror { entries, .. } = &page {
            tokio::join!(sources.fetch_for(entries), self.begin_tallies(entries));
        }
        commit(catalog, page).await?;
        // The next question tells the witness that the region has the entries, and any node may get the next request.
        catalog.spread().await;
        Ok(())
    }

    /// Not left to the leaders' next poll, so that a quota holds once it is acknowledged.
    async fn begin_tallies(&self, entries: &[Entry]) {
        if entries.iter().any(|entry| matches!(&entry.row, Some(Row::Tenant(row)) if !row.limits.is_empty()))
        {
            let groups = self.shards.node().groups().values();
            let untallied = groups.filter(|group| tally_cursor(&group.latest()) != Some(TallyCursor::End));
            let proposals: Vec<_> = untallied.map(|group| group.propose(Command::Tally)).collect();
            let _ = timeout(TALLY_TIMEOUT, join_all(proposals)).await;
        }
    }
}

/// Merges what the region has into the witness with this id. Gives up if another region changes the same items.
async fn join(sources: &Sources<'_>, id: u128) -> Result<()> {
    let Sources { mesh, catalog, here, .. } = *sources;
    commit(catalog, WorldUpdate::Attach).await?;
    let (mut known, mut seen) = (Vec::new(), 0);
    let members = loop {
        let answer = witness::ask(mesh, Body::Read(seen)).await?;
        match answer.page {
            _ if answer.witness != Some(id) => return Ok(()),
            Some(WorldUpdate::Mirror { until, entries, .. }) => {
                known.extend(entries);
                seen = until;
            }
            _ => break answer.members,
        }
    };
    let joiner = Joiner { is_home: mesh.layout().home == here, is_member: members.contains(&here) };
    let mut entries = {
        let view = catalog.view();
        let entries = merge(&view, joiner, known);
        view.check().map(|()| entries).map_err(errors::storage)?
    };
    let merged = entries.len();
    loop {
        let page = entries.split_off(entries.len().saturating_sub(ENTRIES_PER_COMMAND));
        let joins = entries.is_empty().then_some(here);
        if !witness::put(mesh, WorldUpdate::Put { witness: id, seen, entries: page, joins }).await?.is_done {
            return Ok(());
        }
        if joins.is_some() {
            tracing::info!(merged, "this region shares its tokens, workflows and limits through the witness");
            return commit(catalog, WorldUpdate::Join(id)).await;
        }
    }
}
