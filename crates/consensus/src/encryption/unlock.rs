//! Loads the keys of a data directory when its node starts, or turns encryption on.

use std::{path::Path, sync::Arc};

use ids::ShardId;
use keyring::{Masters, Ring};
use machine::Read as _;
use storage::{Directory, SetAside, StateDb};

use super::Keys;
use crate::{Error, backup::OPTIONS};

/// The ring of a data directory; `None` if it is not encrypted.
///
/// # Errors
///
/// Its master key is not among `masters`, or the ring is damaged or gone.
pub async fn load_ring(directory: &Path, masters: &Masters) -> Result<Option<Arc<Ring>>, storage::Error> {
    match Ring::load(&directory.join("state"), masters).await? {
        None if Directory::is_encrypted(directory) => Err(storage::Error::KeysLost(directory.to_owned())),
        ring => Ok(ring),
    }
}

/// The keys of a node; `None` if it does not encrypt. `now` is in seconds since 1970.
pub(crate) async fn unlock(
    directory: &Directory,
    masters: &Masters,
    now: u64,
) -> Result<Option<Arc<Keys>>, Error> {
    let path = directory.path();
    let ring = match load_ring(path, masters).await? {
        Some(ring) => ring,
        None if masters.is_empty() => return Ok(None),
        None => {
            let has_data = ["log", "state"].iter().any(|name| path.join(name).join("CURRENT").exists());
            if has_data {
                check_level(directory)?;
                // What a verification of a backup has left when it was interrupted.
                let _ = std::fs::remove_dir_all(path.join("verifying"));
            }
            tracing::info!(has_data, "turning encryption on");
            Ring::create(&path.join("state"), masters, has_data, now).await.map_err(storage::Error::from)?
        }
    };
    Directory::mark_encrypted(path)?;
    let mut keys = Keys {
        ring,
        former: Vec::new(),
        orphans: Vec::new(),
        progress: Default::default(),
        rotated: Default::default(),
        busy: Arc::default(),
    };
    // The node needs none of these, so a failure must not keep it from starting.
    let set_aside = SetAside::new(path);
    for former in set_aside.former_data()? {
        match former_ring(&former, masters, now).await {
            Ok(ring) => keys.former.push((former, ring)),
            Err(error) => {
                tracing::warn!(%error, path = %former.display(), "cannot encrypt or unlock former data")
            }
        }
    }
    for orphans in set_aside.orphans()? {
        match orphans_ring(&orphans, masters, now).await {
            Ok(ring) => keys.orphans.push(ring),
            Err(error) => {
                tracing::warn!(%error, path = %orphans.display(), "cannot encrypt or unlock orphans")
            }
        }
    }
    // The master key may be a new one, and this restores a damaged copy of a ring.
    if let Err(error) = keys.rotate_master_key().await {
        tracing::warn!(%error, "cannot wrap the data keys anew; their former master key is still needed");
    }
    Ok(Some(Arc::new(keys)))
}

/// Refuses data that has yet to pass the gate: if that refuses the node, its old release may have to open it again.
fn check_level(directory: &Directory) -> Result<(), Error> {
    let state = StateDb::open_read_only(&directory.path().join("state"), OPTIONS)?;
    let shards = (0..directory.identity().shards).map(ShardId);
    let level = shards.map(|shard| state.latest(shard).shard().machine_version).max().unwrap_or(0);
    if level >= machine::MACHINE_VERSION_MIN { Ok(()) } else { Err(Error::NotFinalized { level }) }
}

async fn former_ring(path: &Path, masters: &Masters, now: u64) -> Result<Arc<Ring>, storage::Error> {
    let ring = match load_ring(path, masters).await? {
        Some(ring) => ring,
        None => Ring::create(&path.join("state"), masters, true, now).await?,
    };
    Directory::mark_encrypted(path)?;
    Ok(ring)
}

async fn orphans_ring(path: &Path, masters: &Masters, now: u64) -> Result<Arc<Ring>, storage::Error> {
    let ring = match Ring::load(path, masters).await? {
        Some(ring) => ring,
        None => Ring::create(path, masters, false, now).await?,
    };
    storage::seal_orphans(path, &ring)?;
    Ok(ring)
}
