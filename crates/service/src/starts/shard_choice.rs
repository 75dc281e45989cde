//! Chooses the shard of a new session, and with that its id.
//!
//! A lock key decides the shard, or else an idempotency key. Without either, it is a shard that this node leads.

use api::{ApiError, Result, error};
use ids::{SessionId, ShardId};
use machine::hash;

use super::{Begin, Start, Starts};

/// Waiting commands beyond which a shard led by this node gets no new sessions by preference.
const LOCAL_WAITING_MAX: usize = 256;

/// Where a session goes.
#[derive(Clone, Copy)]
pub(super) struct ShardChoice {
    /// The id of the session, which names its shard.
    pub(super) id: SessionId,
    /// Whether the session is new, and takes a lock.
    pub(super) takes_lock: bool,
}

impl Starts {
    /// Chooses the shard of a start. `declared` includes what its workflow adds to it.
    pub(super) fn choose_shard(
        &self,
        tenant: &str,
        start: &Start,
        declared: Option<&Begin>,
    ) -> Result<ShardChoice> {
        let lock = declared.unwrap_or(&start.begin).lock_key();
        let has_declared_lock = lock != start.begin.lock_key();
        // The lock does not lead to the session of a repeated id if the workflow has changed since.
        let is_known = start.id.is_some_and(|id| self.store.row_of(id).is_some());
        let id = self.choose_id(tenant, start, if is_known && has_declared_lock { "" } else { lock })?;
        Ok(ShardChoice { id, takes_lock: !lock.is_empty() && !is_known })
    }

    /// The id that a start has chosen, or a new one in the shard of its lock or its key.
    fn choose_id(&self, tenant: &str, start: &Start, lock: &str) -> Result<SessionId> {
        let identity = self.shards.node().identity();
        match start.id {
            Some(id) if id.region() != identity.region || id.shard().0 >= identity.shards => {
                Err(ApiError::invalid(format!("id: {id} does not belong to a shard of this region")))
            }
            // The ranges of its rows would be empty, so nothing could list or remove them.
            Some(id) if id.successor() == id => {
                Err(ApiError::invalid(format!("id: {id} is reserved; choose a lower one")))
            }
            Some(id) => self.check_lock_shard(tenant, id, lock).map(|()| id),
            None => {
                let shard = match (lock, &start.idempotency_key) {
                    (lock, _) if !lock.is_empty() => self.shards.shard_of(hash(&[tenant, lock])),
                    (_, Some(key)) => self.shard_of_key(tenant, key),
                    _ => self.pick_shard(),
                };
                Ok(SessionId::mint(identity.region, shard, self.shards.node().clock().wall(), rand::random()))
            }
        }
    }

    /// Refuses an id in another shard than that of the lock, where the session would not find the lock.
    fn check_lock_shard(&self, tenant: &str, id: SessionId, lock: &str) -> Result<()> {
        let shard = self.shards.shard_of(hash(&[tenant, lock]));
        if lock.is_empty() || id.shard() == shard {
            return Ok(());
        }
        let detail = format!("id: sessions with the lock key {lock:?} have ids of shard {shard}");
        Err(ApiError::new(error::INVALID_START, detail))
    }

    /// Picks a shard for a session that may be anywhere. Prefers one led by this node, so that the start and
    /// everything after it need no forwarding. If there is none, or all are busy, picks any shard of the region.
    fn pick_shard(&self) -> ShardId {
        let groups = self.shards.node().groups().iter();
        let local = groups.filter(|(_, group)| group.is_leader() && group.waiting() < LOCAL_WAITING_MAX);
        let local: Vec<ShardId> = local.map(|(shard, _)| *shard).collect();
        match local.len() {
            0 => self.shards.shard_of(rand::random()),
            count => local[rand::random_range(0..count)],
        }
    }
}
