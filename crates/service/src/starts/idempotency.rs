//! Makes a start take effect once: finds the session that its key or id has started, whatever lock or workflow came
//! since.
//!
//! Every start looks into this node's replicas of all shards. They may lag, so a start that goes to another shard than
//! its key alone decides also claims the key there: of two starts that race, the second learns of the first.

use std::sync::Arc;

use api::{ApiError, Result, error};
use bytes::Bytes;
use consensus::Group;
use ids::{Seq, SessionId, ShardId};
use machine::{
    Command, Definition, Feature, Idempotency, IdempotencyRow, Key, Outcome, Read as _, Refusal, Row,
    SessionRow, StartSession, hash,
};
use offload::offload;
use workflow::payload::Payload;

use super::{Start, Starts, fingerprint};
use crate::{errors, names::named, workflows::WorkflowRef};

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
fn removed(id: SessionId) -> ApiError {
    ApiError::new(
        error::KEY_REUSED,
        format!("the idempotency key has started session {id}, which has been removed since"),
    )
}

impl Starts {
    /// Proposes a start. Returns its session, and false if an earlier request has created that.
    ///
    /// `no_room` is why this region has not admitted it, if it has not.
    pub(super) async fn start_once(
        &self,
        tenant: &str,
        start: &mut Start,
        definition: Arc<Definition>,
        (prepared, no_room): (Arc<StartSession>, Option<ApiError>),
    ) -> Result<(SessionId, bool)> {
        let (id, input) = (prepared.session, prepared.input.clone());
        let group = self.shards.group(id.shard())?;
        let proposed = async {
            if let Some(refusal) = no_room {
                return Err(Box::pin(self.unless_lock_elsewhere(start, &prepared, refusal)).await);
            }
            let lock = match self.shards.mesh() {
                Some(_) => Box::pin(self.claim_names(start, &prepared)).await?,
                None => None,
            };
            if let Some(key) = &start.idempotency_key {
                Box::pin(self.claim_key(tenant, key, id)).await?;
            }
            self.propose_start(group, definition, named(lock, Command::StartSession(prepared))).await
        };
        match proposed.await {
            Ok(Outcome::Started { session, created: false })
                if start.idempotency_key.is_some() && self.store.row_of(session).is_none() =>
            {
                Err(removed(session))
            }
            Ok(Outcome::Started { session, created }) => Ok((session, created)),
            Ok(_) => Err(ApiError::new(error::INTERNAL, "unexpected outcome of a start")),
            Err(refused) => {
                Ok((Box::pin(self.find_started(tenant, id, (start, input), refused)).await?, false))
            }
        }
    }

    /// The key of a start and its fingerprint, as the shard of `id` stores them. `input` has its defaults.
    pub(super) fn idempotency(
        &self,
        id: SessionId,
        definition: &Definition,
        input: &[u8],
        start: &Start,
    ) -> Result<Option<Idempotency>> {
        let is_scoped = !start.begin.lock_key().is_empty()
            && !self.shards.group(id.shard())?.latest().shard().has(Feature::LastingStartKeys);
        Ok(start.idempotency_key.clone().map(|key| Idempotency {
            lock_key: if is_scoped { start.begin.lock_key().to_owned() } else { String::new() },
            key,
            fingerprint: fingerprint::start(&definition.hash, input, start),
        }))
    }

    /// Whether a request repeats one that started a session, as far as this replica knows. The session exists already,
    /// so quotas and capacity limits do not apply.
    pub(super) fn is_retry(&self, tenant: &str, start: &Start) -> bool {
        match &start.idempotency_key {
            Some(_) => matches!(self.used_key(tenant, start), Ok(Some(_))),
            None => start.id.is_some_and(|id| self.store.row_of(id).is_some()),
        }
    }

    /// Finds the session that a refused request has started before, when the workflow's name stood for another
    /// definition. `input` has the defaults of the present one.
    async fn find_started(
        &self,
        tenant: &str,
        id: SessionId,
        (start, input): (&mut Start, Bytes),
        refused: ApiError,
    ) -> Result<SessionId> {
        if let Some(key) = start.idempotency_key.as_ref().filter(|_| refused.code == error::KEY_REUSED) {
            let used = self.refused_key(tenant, key, start).await?;
            let input = offload(input.len(), || Payload::read(input));
            start.input = input.map_err(|error| ApiError::from_json("input", &error))?;
            return self.repeated(tenant, used, start).await;
        }
        if refused.code != error::ID_REUSED {
            return Err(refused);
        }
        let group = self.shards.group(id.shard())?;
        let is_repeated = offload(input.len(), || {
            let WorkflowRef::Name(workflow) = &start.workflow else { return false };
            let view = group.latest();
            let is_same = |row: &Arc<SessionRow>| row.tenant == tenant && row.workflow == *workflow;
            let first = view.session(id).filter(is_same).and_then(|_| view.value(id, Seq(0)));
            start.idempotency_key.is_none()
                && first.is_some_and(|first| view.content(&first) == Some(input.clone()))
        });
        if is_repeated {
            return Ok(id);
        }
        self.store.until_all_durable(group).await?;
        Err(refused)
    }

    /// What a start's key has started, as far as this node's replicas tell. Refuses a start that has been sent on.
    pub(super) fn used_key(&self, tenant: &str, start: &Start) -> Result<Option<IdempotencyRow>> {
        for group in self.shards.node().groups().values().filter(|_| start.idempotency_key.is_some()) {
            match key_row(group, tenant, start)? {
                Some(row) if row.session.region() != self.names.region() => {
                    return Err(self.sent_on(tenant, start, row.session.region()));
                }
                Some(row) if row.session.shard() == group.shard() => return Ok(Some(row)),
                _ => {}
            }
        }
        Ok(None)
    }

    /// The shard of a key, unless a lock or an id decides.
    pub(super) fn shard_of_key(&self, tenant: &str, key: &str) -> ShardId {
        self.shards.shard_of(hash(&[tenant, key]))
    }

    /// The shard in which the key of a start is claimed, if another region has to have that too.
    pub(super) fn claiming_shard(&self, tenant: &str, start: &Start, session: SessionId) -> Option<&Group> {
        let key = start.idempotency_key.as_ref()?;
        let group = self.shards.group(session.shard()).ok().filter(|group| group.is_protected())?;
        self.shards
            .group(self.shard_of_key(tenant, key))
            .ok()
            .filter(|of_key| of_key.shard() != group.shard())
    }

    /// Claims the key of a start that will have this id. Refuses it if the first claim was for another shard.
    async fn claim_key(&self, tenant: &str, key: &str, id: SessionId) -> Result<()> {
        let home = self.shards.group(self.shard_of_key(tenant, key))?;
        if home.shard() == id.shard() || !home.latest().shard().has(Feature::LastingStartKeys) {
            return Ok(());
        }
        let claim = Command::ClaimKey { tenant: tenant.into(), key: key.into(), session: id };
        match self.shards.propose(home, claim).await? {
            Outcome::Started { session, .. }
                if (session.region(), session.shard()) != (id.region(), id.shard()) =>
            {
                Err(Refusal::KeyReused(session).into())
            }
            _ => Ok(()),
        }
    }

    /// What a start's key has started, after a shard has refused it.
    async fn refused_key(&self, tenant: &str, key: &str, start: &Start) -> Result<IdempotencyRow> {
        let home = self.shards.group(self.shard_of_key(tenant, key))?;
        if let Some(group) =
            key_row(home, tenant, start)?.and_then(|claim| self.shards.group_of(claim.session).ok())
        {
            self.shards.read(group).await?;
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
                    let input = inputs.complete_payload(input).map(Payload::into_text);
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
        self.store.until_all_durable(group).await?;
        Err(refusal)
    }
}
