//! Changes a token, a workflow, a tenant, a budget or the limit of a queue: at the witness, or else in this cluster.

use std::time::Duration;

use api::Result;
use consensus::Group;
use ids::{ShardId, Timestamp};
use machine::{
    Command,
    world::{Entry, Mirror, WorldUpdate, draft, read_mirror},
};
use mesh::Mesh;
use proto::peer::{AwaitRevision, TenantCleared, state_question::Body};
use tokio::time::{Instant, timeout};

use super::witness;
use crate::{errors, shards::Shards};

/// How long a change may take. That includes the lease of a region that was just lost.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(18);

/// Whether changes in this region go to the witness, and so hold in all regions.
pub(crate) fn is_shared(shards: &Shards) -> bool {
    sharing_mesh(shards).is_some()
}

fn sharing_mesh(shards: &Shards) -> Option<&Mesh> {
    let mesh = shards.mesh().filter(|mesh| mesh.has_witness())?;
    read_mirror(&shards.group(ShardId(0)).ok()?.latest()).map(|_| &**mesh)
}

/// Carries out a command for shard 0. In a world, returns once no region can act without it.
///
/// `command` may read the rows that it replaces. It is called again if another region has changed them meanwhile.
pub(crate) async fn change(shards: &Shards, command: impl Fn() -> Result<Command>) -> Result<()> {
    let catalog = shards.group(ShardId(0))?;
    shards.read(catalog).await?;
    if !is_shared(shards) {
        if read_mirror_of(catalog)?.is_some_and(|mirror| !mirror.is_detached) {
            shards.propose(catalog, WorldUpdate::Detach.into()).await?;
        }
        shards.propose(catalog, command()?).await?;
    }
    // Also if the region has begun to merge just now, and may have missed the command.
    let Some(mesh) = sharing_mesh(shards) else { return Ok(()) };
    let agreed = async {
        let revision = agree(shards, mesh, catalog, &command).await?;
        spread(mesh, revision).await?;
        until_mirrored(catalog, |mirror| mirror.revision >= revision).await.map(drop)
    };
    let late = |_| Err(witness::unavailable("the regions have not confirmed the change in time"));
    timeout(CHANGE_TIMEOUT, Box::pin(agreed)).await.unwrap_or_else(late)
}

/// Gets the witness to take a command. Returns a revision that includes it.
async fn agree(
    shards: &Shards,
    mesh: &Mesh,
    catalog: &Group,
    command: &impl Fn() -> Result<Command>,
) -> Result<u64> {
    // Before the rows are read, so that they are at least as new.
    let mut mirror = until_mirrored(catalog, |mirror| mirror.witness != 0 && !mirror.is_detached).await?;
    let mut is_first = true;
    loop {
        let (entries, changes_nothing) = draft_of(catalog, shards.node().clock().wall(), &command()?)?;
        // Another request has made the same change, or the answer to this one was lost.
        if changes_nothing && !is_first {
            return read_mirror_of(catalog).map(|latest| latest.unwrap_or(mirror).revision);
        }
        let put = WorldUpdate::Put { witness: mirror.witness, seen: mirror.revision, entries, joins: None };
        let answer = witness::put(mesh, put).await?;
        if answer.is_done {
            return Ok(answer.revision);
        }
        let id = answer.witness.ok_or_else(|| witness::unavailable("the witness is not finalized"))?;
        mirror = until_mirrored(catalog, |mirror| mirror.follows(id) && mirror.revision >= answer.revision)
            .await?;
        is_first = false;
    }
}

/// The entries of a command, and whether this region has their rows already.
fn draft_of(catalog: &Group, now: Timestamp, command: &Command) -> Result<(Vec<Entry>, bool)> {
    let view = catalog.latest();
    let drafted = draft(&view, now, command).map(|entries| {
        let changes_nothing = entries.iter().all(|entry| entry.item.read(&view) == entry.row);
        (entries, changes_nothing)
    });
    view.check().map_err(errors::storage)?;
    Ok(drafted?)
}

/// Waits until every region has a revision, or can no longer act without it.
async fn spread(mesh: &Mesh, revision: u64) -> Result<()> {
    let began = Instant::now();
    loop {
        let age_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
        if witness::ask(mesh, Body::Spread(AwaitRevision { revision, age_ms })).await?.is_done {
            return Ok(());
        }
    }
}

/// Reports that this region has nothing left of a tenant. Returns whether its deletion may end, as all others have.
pub(crate) async fn report_cleared(shards: &Shards, tenant: &str, since: Timestamp) -> Result<bool> {
    let Some(mesh) = sharing_mesh(shards) else { return Ok(true) };
    let cleared = TenantCleared {
        tenant: tenant.into(),
        since: since.0,
        region: shards.node().identity().region.0.into(),
        regions: mesh.layout().regions.keys().map(|region| region.0.into()).collect(),
    };
    Ok(witness::ask(mesh, Body::Cleared(cleared)).await?.is_done)
}

pub(super) fn read_mirror_of(catalog: &Group) -> Result<Option<Mirror>> {
    let view = catalog.latest();
    let mirror = read_mirror(&view);
    view.check().map(|()| mirror).map_err(errors::storage)
}

async fn until_mirrored(catalog: &Group, is_enough: impl Fn(&Mirror) -> bool) -> Result<Mirror> {
    loop {
        let position = catalog.standing().lineage.position;
        if let Some(mirror) = read_mirror_of(catalog)?.filter(&is_enough) {
            return Ok(mirror);
        }
        catalog.until_beyond(position).await;
    }
}
