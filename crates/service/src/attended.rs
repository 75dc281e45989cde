//! Sessions that a client of another protocol waits for. Such a client does not know the session's id, so the session
//! is canceled if the client leaves.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use api::{ApiError, Result, error};
use consensus::{Leadership, SessionWatch};
use engine::values::Values;
use ids::{SessionId, TraceContext};
use machine::{Definition, SessionLimits, SessionRow, limits};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::{
    sync::{RwLock, watch},
    time::{Instant, sleep, sleep_until},
};
use workflow::{Exposure, payload::Payload};

use crate::{
    errors,
    large_values::{self, Chunks, OUTPUT, outline::unreadable, output, read_within},
    session_store::{SessionStore, owned},
    shards::Shards,
    starts::{Begin, Start, Starts},
    steering::Steering,
    waits::{WaitLimit, WaitPermit},
    workflows::WorkflowRef,
};

/// The label that names the endpoint through which a session was started.
pub const ENDPOINT_LABEL: &str = "endpoint";
/// How often a session is read although no event has arrived. Those in a snapshot wake nobody.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// An output exists as text, parsed, and in the form of its protocol, before and after that is serialized.
const OUTPUT_COPIES: usize = 4;
const DRAIN_POLL: Duration = Duration::from_millis(20);

/// Starts and finds the sessions that requests wait for.
pub struct AttendedSessions {
    pub(crate) shards: Shards,
    pub(crate) store: SessionStore,
    pub(crate) starts: Arc<Starts>,
    pub(crate) steering: Arc<Steering>,
    pub(crate) wait_limit: WaitLimit,
    pub(crate) stopping: watch::Receiver<bool>,
    /// The sessions that the end of their request at this node would cancel.
    pub(crate) cancelable: Mutex<BTreeSet<SessionId>>,
    /// Set once the node stops. A start holds the read lock until its session is in `cancelable`, because the leader
    /// may call a model before this node learns of the commit.
    pub(crate) is_finishing: RwLock<bool>,
}

impl std::fmt::Debug for AttendedSessions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AttendedSessions").finish_non_exhaustive()
    }
}

/// What a request says about a start, apart from its workflow and input. [`Start`] describes the fields.
#[derive(Debug, Clone)]
#[expect(missing_docs, reason = "`Start` describes the fields")]
pub struct Arrival {
    pub tenant: String,
    pub idempotency_key: Option<String>,
    pub labels: BTreeMap<String, String>,
    pub trace: Option<TraceContext>,
    pub is_outside_home_region: bool,
    pub starter: Option<Arc<str>>,
}

/// A session that a request waits for. It counts as a waiting request until it is dropped.
#[derive(Debug)]
pub struct Attended {
    sessions: Arc<AttendedSessions>,
    pub(crate) tenant: String,
    /// The id of the session.
    pub id: SessionId,
    /// Whether dropping it cancels the session.
    cancels: bool,
    updates: SessionWatch,
    permit: WaitPermit,
}

impl AttendedSessions {
    /// Starts a session for a client that waits. With an idempotency key the client can come back, so the session goes
    /// on without it.
    pub async fn start(
        self: &Arc<Self>,
        endpoint: Exposure,
        arrival: Arrival,
        (workflow, input): (WorkflowRef, Payload),
    ) -> Result<Attended> {
        let Arrival { tenant, idempotency_key, mut labels, trace, is_outside_home_region, starter } = arrival;
        let (sessions, permit) = (Arc::clone(self), self.wait_limit.acquire(&tenant)?);
        labels.insert(ENDPOINT_LABEL.to_owned(), endpoint.name().to_owned());
        let cancels = idempotency_key.is_none();
        let start = Start {
            workflow,
            input,
            id: None,
            idempotency_key,
            begin: Begin::default(),
            labels,
            limits: SessionLimits::default(),
            durability: None,
            trace,
            is_outside_home_region,
            starter,
        };
        // In a task of its own, so that a client that leaves during the commit leaves a session that is canceled.
        let starting = tokio::spawn(async move {
            let is_finishing = sessions.is_finishing.read().await;
            if *is_finishing {
                return Err(ApiError::stopping());
            }
            let id = sessions.starts.start_and_wait(&tenant, start, 0, drop).await?.id;
            let updates = sessions.shards.group_of(id)?.watch(id);
            if cancels {
                sessions.cancelable.lock().insert(id);
            }
            drop(is_finishing);
            Ok(Attended { sessions, tenant, id, cancels, updates, permit })
        });
        starting.await.map_err(|_| ApiError::stopping())?
    }

    /// Waits for the requests under way whose sessions other nodes run. A stop would cancel these, and their clients
    /// would pay for them again. Later requests are refused before they start anything.
    pub async fn finish(&self) {
        *self.is_finishing.write().await = true;
        let runs_elsewhere = |id: SessionId| {
            let leadership = self.shards.group_of(id).map(|group| group.current_leadership());
            matches!(leadership, Ok(Leadership::Elsewhere { .. }))
        };
        let mut left = self.cancelable.lock().clone();
        while !left.is_empty() {
            sleep(DRAIN_POLL).await;
            left.retain(|id| runs_elsewhere(*id) && self.cancelable.lock().contains(id));
        }
    }

    /// Finds a session that was started through an endpoint, at any node. Dropping it cancels nothing.
    pub async fn attend(
        self: &Arc<Self>,
        endpoint: Exposure,
        tenant: &str,
        id: SessionId,
    ) -> Result<Attended> {
        let (group, permit) = (self.shards.group_of(id)?, self.wait_limit.acquire(tenant)?);
        let updates = group.watch(id);
        self.shards.read(group).await?;
        let (sessions, tenant) = (Arc::clone(self), tenant.to_owned());
        let attended = Attended { sessions, tenant, id, cancels: false, updates, permit };
        let (row, _) = attended.read()?;
        let has_endpoint =
            row.labels.iter().any(|(key, value)| key == ENDPOINT_LABEL && value == endpoint.name());
        has_endpoint.then_some(attended).ok_or_else(|| ApiError::not_found(format!("session {id}")))
    }
}

impl Attended {
    /// The session and its definition, without catching up first.
    pub fn read(&self) -> Result<(Arc<SessionRow>, Arc<Definition>)> {
        let rows = self.sessions.shards.group_of(self.id)?.latest();
        let found = owned(&rows, &self.tenant, self.id);
        rows.check().map_err(errors::storage)?;
        found
    }

    /// The session, in a state that the client may learn of.
    pub async fn row(&mut self) -> Result<Arc<SessionRow>> {
        let row = self.sessions.store.try_row_of(self.id)?.filter(|row| row.tenant == self.tenant);
        let row = row.ok_or_else(|| ApiError::not_found(format!("session {}", self.id)))?;
        self.cancels &= !row.status.is_ended();
        self.sessions.store.until_durable(self.id).await.map(|_| row)
    }

    /// Returns when the session may differ from `row`, and at the deadline.
    pub async fn changed(&mut self, row: &SessionRow, deadline: Instant) -> Result<()> {
        if *self.sessions.stopping.borrow() {
            return Err(ApiError::stopping());
        }
        tokio::select! {
            () = self.updates.appended(row.next_seq) => {}
            () = sleep_until(deadline.min(Instant::now() + RECHECK_INTERVAL)) => {}
        }
        Ok(())
    }

    /// Lets the session go on without this request, because the client is told its id.
    pub fn detach(&mut self) {
        self.cancels = false;
    }

    /// The size of the output of the session, which has completed.
    pub fn output_len(&self) -> Result<usize> {
        large_values::output_len(self.sessions.shards.group_of(self.id)?, self.id)
    }

    /// Streams that output.
    pub fn stream_output(&self) -> Result<Chunks> {
        large_values::stream(self.sessions.shards.group_of(self.id)?, self.id, OUTPUT)
    }

    /// Looks at the text of that output, without keeping it.
    pub async fn search_output<T: Send + 'static>(
        &mut self,
        search: impl FnOnce(&[u8]) -> T + Send + 'static,
    ) -> Result<T> {
        large_values::search_output(self.sessions.shards.group_of(self.id)?, &self.tenant, self.id, search)
            .await
    }

    /// Waits until there is memory for a response with that output.
    pub async fn make_room(&mut self) -> Result<()> {
        let len = self.output_len()?.min(limits::LARGE_VALUE_BYTES_MAX);
        self.permit.reserve(OUTPUT_COPIES * len).await;
        Ok(())
    }

    /// The refusal of an output that does not fit into a response.
    #[must_use]
    pub fn too_large(&self) -> ApiError {
        let path = output::path(self.id);
        ApiError::new(error::TOO_LARGE, format!("the output is too large for this response; it is at {path}"))
    }

    /// The text of that output.
    pub(crate) fn output_text(&self, bytes_max: usize) -> Result<Vec<u8>> {
        let ((_, definition), id) = (self.read()?, self.id);
        let rows = self.sessions.shards.group_of(id)?.latest();
        let text = read_within(&Values::new(&rows, id, &definition), OUTPUT, bytes_max);
        rows.check().map_err(errors::storage)?;
        text.map_err(unreadable)?.ok_or_else(|| self.too_large())
    }

    pub(crate) fn parse_output(&self, text: &[u8]) -> Result<Value> {
        let parse = || workflow::footprint::check(text).ok().and_then(|_| serde_json::from_slice(text).ok());
        offload::offload(text.len(), parse).ok_or_else(|| self.too_large())
    }

    /// The output of the session, which has completed.
    pub fn output(&self, bytes_max: usize) -> Result<Value> {
        self.parse_output(&self.output_text(bytes_max)?)
    }
}

impl Drop for Attended {
    fn drop(&mut self) {
        self.sessions.cancelable.lock().remove(&self.id);
        let Some(runtime) = tokio::runtime::Handle::try_current().ok().filter(|_| self.cancels) else {
            return;
        };
        let (sessions, tenant, id) = (Arc::clone(&self.sessions), std::mem::take(&mut self.tenant), self.id);
        runtime.spawn(async move {
            let canceled = sessions
                .steering
                .cancel(&tenant, id, "its client no longer waits for it".to_owned(), None)
                .await;
            if let Some(error) = canceled.err().filter(|error| error.code != error::ALREADY_ENDED) {
                tracing::warn!(session = %id, %error, "a session goes on although its client has left");
            }
        });
    }
}
