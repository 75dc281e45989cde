//! Session histories: export, import, and fork at any event.

use std::{collections::BTreeMap, sync::Arc};

use api::{
    ApiError, Result, error,
    history::{ExportedSession, FORMAT, ImportRequest},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use consensus::Group;
use ids::{Digest, Seq, SessionId, ShardId, StepId, Timestamp};
use machine::{
    Command, Definition, Durability, EventData, History, Key, Outcome, Read as _, Row, hash, limits,
};
use proto::record::{decode_history, encode_history};
use serde::de::IgnoredAny;

use super::{
    Sessions,
    types::{Committed, Started},
};
use crate::{errors, workflows::WorkflowRef};

/// Rows read at a time.
const PAGE_LEN: usize = 64;
/// How far the clock of an exporting cluster may be ahead: a day, in milliseconds.
const CLOCK_LEAD_MS_MAX: u64 = 24 * 3600 * 1000;

impl Sessions {
    /// Exports a session for import elsewhere; with `stale`, as this node has it.
    pub async fn export(&self, tenant: &str, id: SessionId, stale: bool) -> Result<ExportedSession> {
        let (history, definition, _) = match stale {
            true => self.read_history(tenant, id, None, stale).await?,
            false => self.history(tenant, id, None).await?,
        };
        let workflow = definition.source.clone();
        let history = STANDARD.encode(encode_history(&history));
        Ok(ExportedSession { format: FORMAT.into(), session: id.into(), workflow, history })
    }

    /// Starts a session that continues an exported one.
    pub async fn import(&self, tenant: &str, export: ImportRequest) -> Result<Started> {
        check_format(&export.format)?;
        let history = decode(&export.history)?;
        check_times(&history, self.shards.node().clock().wall())?;
        let (_, definition) =
            self.workflows.definition(tenant, &WorkflowRef::Source(export.workflow)).await?;
        check_pinned(&history, definition.hash)?;
        let durability = self.workflows.declared(&definition).durability;
        self.start_from_history(tenant, (definition, durability), history, None).await
    }

    /// Starts a session that continues another one after event `at`, or from its latest event.
    pub async fn fork(
        &self,
        tenant: &str,
        id: SessionId,
        at: Option<Seq>,
        key: Option<&str>,
    ) -> Result<Started> {
        let new = match key {
            Some(key) => {
                let from = at.map(|at| at.0.to_string()).unwrap_or_default();
                self.claim(tenant, id, key, &["fork", &from]).await?;
                // Derive the id from the key, so that a repeated request makes the same session.
                let identity = self.shards.node().identity();
                let unique = hash(&[tenant, "fork", key, &id.to_string()]);
                Some(SessionId::new(identity.region, self.shards.shard_of(unique), unique))
            }
            None => None,
        };
        if let Some(new) = new {
            // By now, the source may have grown too large, or the capacity may be used up.
            let group = self.shards.group(new.shard())?;
            self.shards.read(group).await?;
            if group.latest().session(new).is_some() {
                return self.started(group, new, false).await;
            }
        }
        let (history, definition, durability) = self.history(tenant, id, at).await?;
        self.start_from_history(tenant, (definition, durability), history, new).await
    }

    /// History of a tenant's session, up to and including an event.
    pub(super) async fn read_history(
        &self,
        tenant: &str,
        id: SessionId,
        until: Option<Seq>,
        stale: bool,
    ) -> Result<(History, Arc<Definition>, Durability)> {
        let group = self.shards.group_of(id)?;
        if !stale {
            self.shards.read(group).await?;
        }
        let view = group.view();
        let (row, definition) = self.owned(&view, tenant, id)?;
        if let Some(until) = until.filter(|until| *until >= row.next_seq) {
            let last = row.next_seq.0 - 1;
            let what = format!("event {} in session {id}, which has events 0 to {last}", until.0);
            return Err(ApiError::not_found(what));
        }
        if row.next_seq.0 > limits::IMPORT_EVENTS_MAX as u64 && until.is_none() {
            return Err(too_large(format!("{} events", row.next_seq.0)));
        }
        // In pages: a session may be far larger than what can be copied.
        let (mut events, mut bytes, mut next) = (Vec::new(), 0, Seq(0));
        while next < row.next_seq && events.len() <= limits::IMPORT_EVENTS_MAX {
            let page = view.scan(&Key::Event(id, next), &Key::Event(id, row.next_seq), PAGE_LEN);
            let Some((Key::Event(_, last), _)) = page.last() else { break };
            next = Seq(last.0 + 1);
            for (_, row) in page {
                let Row::Event(event, _) = row else { continue };
                let value = event.data.content_len();
                // Of events after `until`, only those about the session's limits count.
                if until.is_some_and(|until| event.seq > until) && value > 0 {
                    continue;
                }
                bytes += value;
                events.push(Arc::unwrap_or_clone(event));
            }
            check_len(bytes)?;
        }
        // Before events are dropped: the session's row reflects all of them.
        let limits = machine::limits_at_start(&row, &events);
        events.retain(|event| until.is_none_or(|until| event.seq <= until));
        let (from, to) =
            (Key::Item(id, StepId::default(), 0), Key::Item(id.successor(), StepId::default(), 0));
        let mut items: BTreeMap<StepId, Vec<Bytes>> = BTreeMap::new();
        let mut from = from;
        loop {
            let page = view.scan(&from, &to, PAGE_LEN);
            let Some((Key::Item(_, step, index), _)) = page.last() else { break };
            from = Key::Item(id, *step, index + 1);
            for (key, row) in page {
                if let (Key::Item(_, step, _), Row::Item(value)) = (key, row) {
                    bytes += value.len();
                    items.entry(step).or_default().push(value);
                }
            }
            check_len(bytes)?;
        }
        view.check().map_err(errors::storage)?;
        let history = History { origin: id, labels: row.labels.clone(), limits, events, items };
        Ok((history, definition, row.durability))
    }

    async fn start_from_history(
        &self,
        tenant: &str,
        (definition, durability): (Arc<Definition>, Durability),
        mut history: History,
        id: Option<SessionId>,
    ) -> Result<Started> {
        self.capacity.admit(self.shards.node())?;
        self.check_durability(durability)?;
        history.limits = self.capacity.capped(history.limits);
        let identity = self.shards.node().identity();
        let id = id.unwrap_or_else(|| {
            let shard = ShardId(random::any::<u16>() % identity.shards);
            SessionId::mint(identity.region, shard, self.shards.node().clock().wall(), random::any())
        });
        let group = self.shards.group(id.shard())?;
        let machine_version = history.machine_version();
        let history = Arc::new(history);
        let command = Command::ImportSession { session: id, tenant: tenant.to_owned(), history, durability };
        let bytes = proto::record::command_len(&command);
        if bytes > limits::IMPORT_BYTES_MAX {
            return Err(too_large(format!("about {bytes} bytes")));
        }
        // The first command of a new shard sets its feature level, so check the level afterwards.
        self.workflows.put(group, definition).await?;
        if group.latest().shard().machine_version < machine_version {
            return Err(ApiError::new(
                error::NOT_SUPPORTED,
                "the session needs a higher feature level: run `orchestra cluster finalize`",
            ));
        }
        let Outcome::Started { session, created } = self.shards.propose(group, command).await? else {
            return Err(ApiError::new(error::INTERNAL, "unexpected outcome of an import"));
        };
        self.started(group, session, created).await
    }

    /// What a client gets to know about a new session.
    async fn started(&self, group: &Group, session: SessionId, created: bool) -> Result<Started> {
        let view = group.view();
        let row = view.session(session);
        let row =
            row.ok_or_else(|| ApiError::not_found(format!("session {session}: it is past its retention")))?;
        let position = view.shard().position.0;
        view.check().map_err(errors::storage)?;
        drop(view);
        let copied = self.until_durable(session).await?;
        let committed = Committed {
            id: session,
            created,
            status: row.status,
            position,
            durability: row.durability,
            copied,
            warnings: None,
        };
        self.count(&committed);
        Ok(self.response(committed))
    }
}

/// Checks what can be checked of an exported session without a cluster, so that a client can refuse a damaged file
/// before it imports any of it.
///
/// # Errors
///
/// Those that an import would answer with.
pub fn check_export(export: &serde_json::Value) -> Result<()> {
    let field = |name: &str| {
        export[name].as_str().ok_or_else(|| ApiError::invalid(format!("export.{name}: expected a string")))
    };
    check_format(field("format")?)?;
    check_pinned(&decode(field("history")?)?, workflow::digest(field("workflow")?))
}

fn check_format(format: &str) -> Result<()> {
    if format == FORMAT {
        return Ok(());
    }
    Err(ApiError::invalid(format!("format: expected {FORMAT:?}, found {format:?}")))
}

fn decode(history: &str) -> Result<History> {
    let bytes = STANDARD.decode(history).map_err(|error| invalid(&format!("not base64: {error}")))?;
    proto::footprint::check_history(&bytes)
        .map_err(|large| ApiError::new(error::TOO_LARGE, format!("history: {large}")))?;
    let history = decode_history(&bytes).map_err(|error| invalid(&error.to_string()))?;
    check_values(&history)?;
    Ok(history)
}

/// Checks that a session was started with the definition that has this digest.
fn check_pinned(history: &History, digest: Digest) -> Result<()> {
    match history.events.first().map(|event| &event.data) {
        Some(EventData::SessionStarted { definition, .. }) if *definition == digest => Ok(()),
        Some(EventData::SessionStarted { definition, .. }) => Err(ApiError::invalid(format!(
            "workflow: its digest is {digest}, but the session is pinned to {definition}"
        ))),
        _ => Err(invalid("the first event is not the start of a session")),
    }
}

/// Checks that all values are JSON, as readers pass them on without parsing them.
fn check_values(history: &History) -> Result<()> {
    let is_json = |value: &Bytes| {
        std::str::from_utf8(value).is_ok_and(|text| serde_json::from_str::<IgnoredAny>(text).is_ok())
    };
    if let Some(event) = history.events.iter().find(|event| !event.data.value().is_none_or(is_json)) {
        return Err(invalid(&format!("the value of event {} is not JSON", event.seq)));
    }
    match history.items.iter().find(|(_, items)| !items.iter().all(is_json)) {
        Some((step, _)) => Err(invalid(&format!("an item of step {step} is not JSON"))),
        None => Ok(()),
    }
}

/// Checks that a session has not ended in the future, which would postpone its removal.
fn check_times(history: &History, now: Timestamp) -> Result<()> {
    // Any event can cause the end, and a replay adds the end if the history stops short of it.
    match history.events.iter().find(|event| event.at > now.plus_millis(CLOCK_LEAD_MS_MAX)) {
        Some(event) => Err(invalid(&format!(
            "event {} is more than a day in the future; check the clocks of both clusters",
            event.seq
        ))),
        None => Ok(()),
    }
}

fn check_len(bytes: usize) -> Result<()> {
    if bytes <= limits::IMPORT_BYTES_MAX {
        Ok(())
    } else {
        Err(too_large(format!("more than {bytes} bytes")))
    }
}

fn invalid(why: &str) -> ApiError {
    ApiError::invalid(format!("history: {why}"))
}

fn too_large(what: String) -> ApiError {
    let (events, bytes) = (limits::IMPORT_EVENTS_MAX, limits::IMPORT_BYTES_MAX);
    let detail = format!("the session has {what}; at most {events} events and {bytes} bytes can be copied");
    ApiError::new(error::TOO_LARGE, detail)
}
