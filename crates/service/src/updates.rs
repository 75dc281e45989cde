//! Updates of running sessions with their replies, and the values that sessions publish.
//!
//! The id of an update follows from its idempotency key. So any node finds the reply for a client that comes back.

use std::time::Duration;

use api::{
    ApiError, Result, error,
    sessions::{Published, UpdateRequest, Updated, WAIT_MS_MAX},
};
use consensus::Group;
use ids::SessionId;
use machine::{Command, Feature, NodeKind, Read as _, SessionRow, UpdateReply, hash, limits};
use serde_json::json;
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};
use workflow::payload::Payload;

use crate::{
    session_store::{Request, SessionStore, checked, fingerprint, owned},
    shards::Shards,
    show::parse_stored,
    waits::WaitLimit,
};

/// How often a session is read although no event has arrived. Those in a snapshot wake nobody.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Talks to the handlers of running sessions.
pub struct Updates {
    shards: Shards,
    store: SessionStore,
    wait_limit: WaitLimit,
    stopping: watch::Receiver<bool>,
}

impl Updates {
    pub(crate) fn new(
        store: &SessionStore,
        wait_limit: &WaitLimit,
        stopping: &watch::Receiver<bool>,
    ) -> Self {
        let (shards, store) = (store.shards.clone(), store.clone());
        Self { shards, store, wait_limit: wait_limit.clone(), stopping: stopping.clone() }
    }

    /// Sends an update unless its key has done so before, calls `on_commit`, and waits for the reply. That may be a
    /// placeholder for a large value.
    pub async fn update(
        &self,
        (tenant, session): (&str, SessionId),
        (request, key): (UpdateRequest, Option<String>),
        wait_ms: u64,
        on_commit: impl FnOnce(),
    ) -> Result<Updated> {
        if !(1..=limits::UPDATE_NAME_BYTES_MAX).contains(&request.name.len()) {
            let most = limits::UPDATE_NAME_BYTES_MAX;
            return Err(ApiError::invalid(format!("name: expected 1 to {most} bytes")));
        }
        let group = self.store.check_owner(tenant, session).await?;
        let _permit = (wait_ms > 0).then(|| self.wait_limit.acquire(tenant)).transpose()?;
        let key = key.unwrap_or_else(|| format!("{:032x}", rand::random::<u128>()));
        let id = Box::pin(self.send(group, (tenant, session), request, &key)).await?;
        on_commit();
        let deadline = Instant::now() + Duration::from_millis(wait_ms.min(WAIT_MS_MAX));
        let found = Box::pin(self.await_reply(group, (tenant, session), &id, deadline)).await;
        self.store.until_durable(session).await?;
        let reply = match found? {
            Some(UpdateReply { value, is_refusal: true, .. }) => {
                let reason = serde_json::from_slice::<String>(&value).unwrap_or_default();
                let reason = if reason.is_empty() { "the handler has refused the update" } else { &reason };
                let detail = machine::excerpt(reason, limits::MESSAGE_BYTES_MAX);
                return Err(ApiError::new(error::UPDATE_REFUSED, detail));
            }
            found => found.map(|reply| parse_stored(&reply.value, reply.seq)),
        };
        let status = if reply.is_some() { "replied" } else { "pending" };
        Ok(Updated { key, status: status.to_owned(), reply })
    }

    /// Returns the id of the update.
    async fn send(
        &self,
        group: &Group,
        (tenant, session): (&str, SessionId),
        UpdateRequest { name, payload }: UpdateRequest,
        key: &str,
    ) -> Result<String> {
        let number = hash(&[tenant, "update", key]);
        let id = format!("{number:032x}");
        let payload = Payload::from(json!({"id": id, "payload": payload})).into_text();
        let text = fingerprint::value(&payload);
        let parts = ["update", &name, &text];
        let request = Request { tenant, key: Some(key), parts: &parts };
        let is_sent = checked(&group.latest(), |rows| {
            let (_, definition) = owned(rows, tenant, session)?;
            if !rows.shard().has(Feature::Updates) {
                return Err(ApiError::needs_level("an update needs"));
            }
            if !definition.nodes.iter().any(|node| matches!(node.kind, NodeKind::Task { .. })) {
                let detail =
                    format!("session {session} has no task whose handler could reply: send a signal");
                return Err(ApiError::new(error::CONFLICT, detail));
            }
            Ok(request.was_applied(rows, session))
        })?;
        if !is_sent {
            let command =
                Command::Signal { session, name: machine::update_signal(&name), payload, id: number };
            self.store.propose_once(group, session, &request, command).await?;
        }
        Ok(id)
    }

    /// Returns `None` at the deadline.
    async fn await_reply(
        &self,
        group: &Group,
        (tenant, session): (&str, SessionId),
        id: &str,
        deadline: Instant,
    ) -> Result<Option<UpdateReply>> {
        let (mut events, mut is_current) = (group.watch(session), false);
        loop {
            let (row, reply) = checked(&group.session_view(session), |rows| {
                Ok((owned(rows, tenant, session)?.0, machine::read_update_reply(rows, session, id)))
            })?;
            if reply.is_some() {
                return Ok(reply);
            }
            if row.status.is_ended() || Instant::now() >= deadline {
                if is_current {
                    return if row.status.is_ended() { Err(unanswered(session, &row)) } else { Ok(None) };
                }
                // A replica that lags may lack the reply, or a retry of the session.
                self.shards.read(group).await?;
                is_current = true;
                continue;
            }
            if *self.stopping.borrow() {
                return Err(ApiError::stopping());
            }
            is_current = false;
            let _ =
                timeout_at(deadline.min(Instant::now() + RECHECK_INTERVAL), events.appended(row.next_seq))
                    .await;
        }
    }

    /// The values that a session has published.
    pub async fn published(&self, tenant: &str, session: SessionId) -> Result<Published> {
        let group = self.shards.group_of(session)?;
        self.shards.read(group).await?;
        let values = checked(&group.session_view(session), |rows| {
            owned(rows, tenant, session)?;
            let values = machine::published(rows, session).into_iter();
            Ok(values
                .filter_map(|(name, seq)| Some((name, parse_stored(&rows.value(session, seq)?, seq))))
                .collect())
        })?;
        self.store.until_durable(session).await?;
        Ok(Published { values })
    }
}

fn unanswered(session: SessionId, row: &SessionRow) -> ApiError {
    let cause = row.error.as_ref().map(|error| format!(" ({})", error.failure.code)).unwrap_or_default();
    let detail =
        format!("session {session} has ended as {}{cause} without a reply to this update", row.status.name());
    ApiError::new(error::ALREADY_ENDED, detail)
}
