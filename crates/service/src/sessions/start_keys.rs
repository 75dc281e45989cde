//! Finds the session that an idempotency key has started, whatever lock or workflow came since.
//!
//! Every start looks into this node's replicas of all shards. They may lag, so a start that goes to another shard than
//! its key alone decides also claims the key there: of two starts that race, the second learns of the first.

use api::{ApiError, Result, error};
use consensus::Group;
use ids::{SessionId, ShardId};
use machine::{Command, Feature, IdempotencyRow, Key, Outcome, Read as _, Refusal, Row, hash};
use offload::offload;

use super::{Sessions, Start, fingerprint};
use crate::{errors, workflows::WorkflowRef};

/// The row of a start's key in a shard: that of its session, or a claim that names a session of another shard.
fn key_row(group: &Group, tenant: &str, start: &Start) -> Result<Option<IdempotencyRow>> {
    let Some(key) = &start.idempotency_key else { return Ok(None) };
    let view = group.latest();
    let find = |scope: &str| match view.get(&Key::Idempotency(tenant.into(), scope.into(), key.clone())) {
        Some(Row::Idempotency(row)) => Some(*row),
        _ => None,
    };
    // Before feature level 5, the lock key was the scope.
    let scoped = Some(start.begin.lock_key()).filter(|lock| !lock.is_empty()).and_then(find);
    let found = scoped.or_else(|| find(""));
    view.check().map(|()| found).map_err(errors::storage)
}

/// The refusal of a key that has outlived its session.
pub(super) fn removed(id: SessionId) -> ApiError {
    ApiError::new(
        error::KEY_REUSED,
        format!("the idempotency key has started session {id}, which has been removed since"),
    )
}

impl Sessions {
    /// What a start's key has started, as far as this node's replicas tell.
    pub(super) fn used_key(&self, tenant: &str, start: &Start) -> Result<Option<IdempotencyRow>> {
        for group in self.shards.node().groups().values().filter(|_| start.idempotency_key.is_some()) {
            if let Some(row) =
                key_row(group, tenant, start)?.filter(|row| row.session.shard() == group.shard())
            {
                return Ok(Some(row));
            }
        }
        Ok(None)
    }

    /// The shard of a key, unless a lock or an id decides.
    pub(super) fn shard_of_key(&self, tenant: &str, key: &str) -> ShardId {
        self.shards.shard_of(hash(&[tenant, key]))
    }

    /// Claims the key of a start that will have this id. Refuses it if the first claim was for another shard.
    pub(super) async fn claim_key(&self, tenant: &str, key: &str, id: SessionId) -> Result<()> {
        let home = self.shards.group(self.shard_of_key(tenant, key))?;
        if home.shard() == id.shard() || !home.latest().shard().has(Feature::LastingStartKeys) {
            return Ok(());
        }
        let claim = Command::ClaimKey { tenant: tenant.into(), key: key.into(), session: id };
        match self.shards.propose(home, claim).await? {
            Outcome::Started { session, .. } if session.shard() != id.shard() => {
                Err(Refusal::KeyReused(session).into())
            }
            _ => Ok(()),
        }
    }

    /// What a start's key has started, after a shard has refused it.
    pub(super) async fn refused_key(&self, tenant: &str, key: &str, start: &Start) -> Result<IdempotencyRow> {
        let home = self.shards.group(self.shard_of_key(tenant, key))?;
        if let Some(claim) = key_row(home, tenant, start)? {
            self.shards.read(self.shards.group_of(claim.session)?).await?;
        }
        self.used_key(tenant, start)?.ok_or_else(|| {
            let detail = "the idempotency key has been sent with another lock, by a start that is under way or was \
                          refused: repeat that one, or use a new key";
            ApiError::new(error::KEY_REUSED, detail)
        })
    }

    /// The session that a key has started, if this start repeats that request. It stays one, whatever was applied in
    /// between. Takes the input out of `start`.
    pub(super) async fn repeated(
        &self,
        tenant: &str,
        used: IdempotencyRow,
        start: &mut Start,
    ) -> Result<SessionId> {
        let (id, group) = (used.session, self.shards.group_of(used.session)?);
        let found = {
            let view = group.latest();
            let row = view.session(id).filter(|row| row.tenant == tenant && row.idempotency.is_some());
            let found = row.and_then(|row| Some((view.definition(row.first_definition())?, row)));
            view.check().map(|()| found).map_err(errors::storage)?
        };
        let refusal = match found {
            Some((first, row)) => {
                let is_same_workflow = match &start.workflow {
                    WorkflowRef::Name(name) if *name == row.workflow => true,
                    other => self.workflows.definition(tenant, other).await?.1.hash == first.hash,
                };
                let (inputs, input) =
                    (&self.workflows.declared(&first).inputs, std::mem::take(&mut start.input));
                let has_fingerprint = offload(input.unparsed_len(), || {
                    let input = inputs.complete_payload(input).map(workflow::payload::Payload::into_text);
                    input
                        .is_ok_and(|input| fingerprint::start(&first.hash, &input, start) == used.fingerprint)
                });
                if is_same_workflow && has_fingerprint {
                    return Ok(id);
                }
                Refusal::KeyReused(id).into()
            }
            None => removed(id),
        };
        self.until_all_durable(group).await?;
        Err(refusal)
    }
}
