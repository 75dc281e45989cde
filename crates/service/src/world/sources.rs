//! Fetches the definitions of workflows from other regions. The witness has only their digests.
//!
//! A region takes a new version even if its definition is late, and then lets the starts of that workflow wait. So a
//! lost definition neither holds up a revocation, nor leaves the old version running.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use api::Result;
use consensus::Group;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use ids::{Digest, RegionId, ShardId};
use machine::{
    Definition, Feature, Key, Outcome, Read as _, Row, WorkflowRow,
    world::{Entry, Item, WorldUpdate, read_mirror, workflow_rows},
};
use mesh::{Mesh, Patience};
use proto::peer::{SourceAnswer, SourceQuestion, region_answer, region_question};
use tokio::time::{Instant, sleep, timeout};

use crate::{errors, shards::Shards};

const PATIENCE: Patience = Patience { next_after: Duration::from_secs(1), timeout: Duration::from_secs(10) };
/// How long entries wait for their definitions. Far less than a lease, which is not renewed meanwhile.
const ENTRIES_WAIT: Duration = Duration::from_millis(1_500);
/// How often the leader looks whether the workflows have changed.
const POLL: Duration = Duration::from_millis(250);
/// Pause before it asks again for definitions that no region had.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// Number of definitions that are fetched at the same time.
const FETCHES_MAX: usize = 16;

pub(super) async fn answer(shards: &Shards, question: SourceQuestion) -> SourceAnswer {
    let (Ok(catalog), Ok(digest)) = (shards.group(ShardId(0)), question.definition[..].try_into()) else {
        return SourceAnswer::default();
    };
    let find = || catalog.latest().definition(Digest(digest));
    if find().is_none() {
        // This replica may lag behind. If it cannot catch up, it is asked again.
        let _ = Box::pin(catalog.linearize()).await;
    }
    let row = find().map(|definition| record::encode_row(&Row::Definition(definition)));
    SourceAnswer { row: row.unwrap_or_default() }
}

/// Whether this node is the one that writes the world's state into its region.
pub(super) fn is_writer(mesh: &Mesh, catalog: &Group) -> bool {
    catalog.leads()
        && catalog.has_consent()
        && mesh.has_witness()
        && catalog.latest().shard().has(Feature::World)
}

pub(super) async fn commit(catalog: &Group, update: WorldUpdate) -> Result<()> {
    match catalog.propose_here(update.into()).await.map_err(errors::propose)? {
        (Outcome::Refused(refusal), _) => Err(refusal.into()),
        _ => Ok(()),
    }
}

/// The definitions of a region, and where it gets those that it lacks.
#[derive(Clone, Copy)]
pub(super) struct Sources<'a> {
    pub(super) mesh: &'a Mesh,
    pub(super) catalog: &'a Group,
    pub(super) here: RegionId,
    /// The tenants whose workflows the region may not have.
    pub(super) excluded: &'a BTreeSet<String>,
}

impl Sources<'_> {
    /// Tries for a moment to get the definitions that some entries make current.
    pub(super) async fn fetch_for(&self, entries: &[Entry]) {
        let mut wanted = BTreeSet::new();
        for entry in entries {
            if let (Item::Workflow(tenant, _), Some(Row::Workflow(row))) = (&entry.item, &entry.row)
                && !self.excluded.contains(tenant)
            {
                wanted.insert(row.definition);
            }
        }
        let _ = timeout(ENTRIES_WAIT, self.fetch_all(self.lacking(wanted))).await;
    }

    /// Gets the definitions of all versions: those that were late, earlier ones, and those of a tenant that was kept
    /// out of the region before.
    pub(super) async fn keep_fetching(&self) {
        // A definition stays for as long as a workflow refers to it, so one that is here need not be read again.
        let mut stored = BTreeSet::new();
        let (mut searched, mut retry_at, mut reported) = (None, None, 0);
        loop {
            sleep(POLL).await;
            if !is_writer(self.mesh, self.catalog) {
                (stored, searched, retry_at) = (BTreeSet::new(), None, None);
                continue;
            }
            let mirror = read_mirror(&self.catalog.latest());
            if mirror == searched && retry_at.is_none_or(|at| Instant::now() < at) {
                continue;
            }
            let wanted = self.wanted();
            let lost = self.fetch_all(self.lacking(&wanted - &stored)).await;
            if lost.len() > reported {
                tracing::warn!(
                    count = lost.len(),
                    "no region that answers has some versions of workflows; retrying. Apply them again if they are lost"
                );
            }
            (stored, searched, reported) = (&wanted - &lost, mirror, lost.len());
            retry_at = (!lost.is_empty()).then(|| Instant::now() + RETRY_PAUSE);
        }
    }

    fn wanted(&self) -> BTreeSet<Digest> {
        let mut wanted = BTreeSet::new();
        for (tenant, row) in workflow_rows(&self.catalog.latest()) {
            if !self.excluded.contains(&tenant) {
                wanted.extend(row.versions().map(|version| version.definition));
            }
        }
        wanted
    }

    fn lacking(&self, mut digests: BTreeSet<Digest>) -> BTreeSet<Digest> {
        let view = self.catalog.latest();
        digests.retain(|digest| *digest != WorkflowRow::DELETED && view.definition(*digest).is_none());
        digests
    }

    /// Returns those that it could not get.
    async fn fetch_all(&self, digests: BTreeSet<Digest>) -> BTreeSet<Digest> {
        let (mut digests, mut fetches, mut lost) =
            (digests.into_iter(), FuturesUnordered::new(), BTreeSet::new());
        loop {
            while fetches.len() < FETCHES_MAX
                && let Some(digest) = digests.next()
            {
                fetches.push(async move { (digest, self.fetch(digest).await) });
            }
            match fetches.next().await {
                Some((digest, false)) => drop(lost.insert(digest)),
                Some((_, true)) => {}
                None => return lost,
            }
        }
    }

    /// Asks all other regions, and stores the first copy. Returns whether it did.
    async fn fetch(&self, digest: Digest) -> bool {
        let mut answers = FuturesUnordered::new();
        for region in self.mesh.layout().regions.keys() {
            if *region != self.here {
                answers.push(self.ask(*region, digest));
            }
        }
        while let Some(answer) = answers.next().await {
            if let Some(definition) = answer {
                return commit(self.catalog, WorldUpdate::Define(definition)).await.is_ok();
            }
        }
        false
    }

    async fn ask(&self, region: RegionId, digest: Digest) -> Option<Arc<Definition>> {
        let question = region_question::Body::Source(SourceQuestion { definition: digest.0.to_vec().into() });
        let answer = self.mesh.ask_region(region, question, PATIENCE).await.ok()?;
        let region_answer::Body::Source(SourceAnswer { row }) = answer else { return None };
        match record::decode_row(&Key::Definition(digest), &row).ok()? {
            Row::Definition(definition) if definition.hash == digest => Some(definition),
            _ => None,
        }
    }
}
