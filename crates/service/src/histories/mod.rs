//! Session histories: export, import, and fork at any event.

mod copies;
mod export_check;
mod exporter;
mod stages;

use std::{collections::BTreeMap, sync::Arc};

use api::{
    ApiError, Result, error,
    history::{ExportedSession, FORMAT, ImportRequest},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use ids::{Digest, Seq, SessionId, StepId};
use machine::{
    Command, Definition, Durability, Feature, History, Key, Lock, Outcome, Read as _, Row, event_digest,
    limits,
};
use record::encode_history;
use serde_json::{Value, json};
use tokio::task::block_in_place;

pub use self::{
    export_check::{ExportCheck, check_export},
    exporter::Exporter,
};
use self::{
    export_check::{check_format, check_pinned, check_times, decode_whole},
    exporter::check_until,
    stages::Target,
};
use crate::{
    approvals::approvers::add_forker,
    capacity::Capacity,
    errors,
    session_store::{SessionStore, owned},
    shards::Shards,
    starts::{Started, Starts},
    workflows::{WorkflowRef, Workflows},
};

/// Rows read at a time.
const PAGE_LEN: usize = 64;

/// Exports, imports and forks the tenants' sessions.
pub struct Histories {
    pub(crate) shards: Shards,
    pub(crate) store: SessionStore,
    pub(crate) workflows: Arc<Workflows>,
    pub(crate) capacity: Arc<Capacity>,
    /// Admits and counts copies like any other new session.
    pub(crate) starts: Arc<Starts>,
}

impl Histories {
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

    /// Starts a session that continues an exported one, or finds the one that the same history has started.
    pub async fn import(&self, tenant: &str, export: ImportRequest) -> Result<Started> {
        check_format(&export.format, FORMAT)?;
        let mut history = decode_whole(&export.history)?;
        copies::check_no_trial(&history.labels)?;
        check_times(&history.events, self.shards.node().clock().wall())?;
        let (_, definition) =
            self.workflows.definition(tenant, &WorkflowRef::Source(export.workflow)).await?;
        check_pinned(&history, definition.hash)?;
        let durability = self.store.durability(self.workflows.declared(&definition).durability);
        if history.lock.is_none() {
            history.lock = Box::pin(self.declared_lock(tenant, &definition, &history)).await?;
        }
        history.lock = copies::inherited(history.lock);
        let last = block_in_place(|| history.events.iter().fold(Digest::default(), event_digest));
        let id = self.import_id(tenant, history.origin, last, history.lock.as_ref());
        let group = self.shards.group(id.shard())?;
        self.shards.read(group).await?;
        if self.store.try_row_of(id)?.is_some_and(|row| row.tenant == tenant) {
            return self.starts.respond_to_copy(group, id, false).await;
        }
        self.check_original(tenant, history.origin, last).await?;
        let target = Target { group, tenant, id };
        if target.row()?.is_some() {
            return Box::pin(self.import_in_stages(target, (definition, durability), history)).await;
        }
        self.start_from_history(tenant, (definition, durability), history, id).await
    }

    /// The lock that the workflow declares for the input of a history, for those that release 0.4 has exported.
    async fn declared_lock(
        &self,
        tenant: &str,
        definition: &Definition,
        history: &History,
    ) -> Result<Option<Lock>> {
        let declared = self.workflows.declared(definition);
        let Some(lock) = declared.admission.lock.as_ref().filter(|_| !declared.admission.is_conversation)
        else {
            return Ok(None);
        };
        let input = history.events.first().and_then(|event| serde_json::from_slice(event.data.value()?).ok());
        let variables = json!({"input": input.unwrap_or(Value::Null)});
        match self.starts.render_key(tenant, "lock.key", &lock.key, &variables).await {
            // The start has named another lock, or had a null in the key.
            Err(failure) if failure.code == error::INVALID_START => Ok(None),
            key => Ok(Some(Lock { key: key?, ..lock.clone() })),
        }
    }

    /// Starts a session that continues another one after event `at`, or from its latest event.
    pub async fn fork(
        &self,
        (tenant, forker): (&str, Option<&str>),
        id: SessionId,
        at: Option<Seq>,
        key: Option<&str>,
    ) -> Result<Started> {
        let source = self.store.check_owner(tenant, id).await?;
        self.shards.read(source).await?;
        let row = self.store.try_row_of(id)?.filter(|row| row.tenant == tenant);
        let row = row.ok_or_else(|| ApiError::not_found(format!("session {id}")))?;
        copies::check_no_trial(&row.labels)?;
        let lock = copies::inherited(row.admission.lock.clone());
        let mut new = None;
        if let Some(key) = key {
            let from = at.map(|at| at.0.to_string()).unwrap_or_default();
            self.store.claim(tenant, id, key, &["fork", &from]).await?;
            let derived = self.derived_id(&[tenant, "fork", key, &id.to_string()], tenant, lock.as_ref());
            // By now, the source may have grown too large, or the capacity may be used up.
            let group = self.shards.group(derived.shard())?;
            self.shards.read(group).await?;
            if self.store.try_row_of(derived)?.is_some() {
                return self.starts.respond_to_copy(group, derived, false).await;
            }
            new = Some(derived);
            if (Target { group, tenant, id: derived }).row()?.is_some() {
                return Box::pin(self.fork_in_stages((tenant, forker), (id, at), new)).await;
            }
        }
        block_in_place(|| {
            let view = source.session_view(id);
            let checked = copies::check_fork(&view, (id, &row), at);
            view.check().map_err(errors::storage).and(checked)
        })?;
        match self.history(tenant, id, at).await {
            Ok((mut history, definition, durability)) => {
                add_forker(&mut history.labels, forker)?;
                let new = new.unwrap_or_else(|| self.mint_id_beside(id));
                self.start_from_history(tenant, (definition, durability), History { lock, ..history }, new)
                    .await
            }
            Err(failure) if failure.code == error::TOO_LARGE => {
                Box::pin(self.fork_in_stages((tenant, forker), (id, at), new)).await
            }
            Err(failure) => Err(failure),
        }
    }

    /// The history of a session, up to and including an event, once it is durable.
    async fn history(
        &self,
        tenant: &str,
        id: SessionId,
        until: Option<Seq>,
    ) -> Result<(History, Arc<Definition>, Durability)> {
        let history = self.read_history(tenant, id, until, false).await;
        self.store.until_durable(id).await?;
        history
    }

    async fn read_history(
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
        let view = group.session_view(id);
        let found = owned(&view, tenant, id);
        view.check().map_err(errors::storage)?;
        let (row, definition) = found?;
        check_until(id, row.next_seq, until)?;
        if row.usage.chunks > 0 || row.corrections.is_some() {
            return Err(too_large("large values or a corrected workflow"));
        }
        // Even with `until`: stages read only the events that they copy.
        if row.next_seq.0 > limits::IMPORT_EVENTS_MAX as u64 {
            return Err(too_large(&format!("{} events", row.next_seq.0)));
        }
        // In pages: a session may be far larger than what can be copied.
        let (mut events, mut bytes, mut next) = (Vec::new(), 0, Seq(0));
        while next < row.next_seq {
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
        let history = History {
            origin: id,
            labels: row.labels.clone(),
            limits,
            events,
            items,
            lock: row.admission.lock.clone(),
            budgets: row.admission.budgets.clone(),
        };
        Ok((history, definition, row.durability))
    }

    async fn start_from_history(
        &self,
        tenant: &str,
        (definition, durability): (Arc<Definition>, Durability),
        mut history: History,
        id: SessionId,
    ) -> Result<Started> {
        let group = self.shards.group(id.shard())?;
        let _admitted = self.starts.overload.admit_copy(group, tenant, id).map_err(errors::propose)?;
        let _reservation = self.starts.admit(tenant, durability).await?;
        history.limits = self.capacity.capped(history.limits);
        self.workflows.put(group, Arc::clone(&definition)).await?;
        history.lock = copies::supported(group, history.lock)?;
        if history.needs_level_5() {
            self.shards.check_level(group, Feature::LastingEffects.level(), "the session needs").await?;
        }
        let version = self.copy_version(tenant, history.origin, definition.hash).await?;
        let lock = self.starts.names.take_lock(tenant, history.lock.as_ref()).await?;
        let history = Arc::new(history);
        let command = Command::ImportSession {
            session: id,
            tenant: tenant.to_owned(),
            history: Arc::clone(&history),
            durability,
            version,
        };
        let outcome = match record::command_len(&command) {
            bytes if bytes > limits::IMPORT_BYTES_MAX => Err(too_large(&format!("about {bytes} bytes"))),
            _ => self.shards.propose(group, crate::names::named(lock, command)).await,
        };
        match outcome {
            Ok(Outcome::Started { session, created }) => {
                self.starts.respond_to_copy(group, session, created).await
            }
            Ok(_) => Err(ApiError::new(error::INTERNAL, "unexpected outcome of an import")),
            // Only the replay shows whether the session has too many rows for one command.
            Err(failure) if failure.code == error::TOO_LARGE => {
                let (target, history) = (Target { group, tenant, id }, Arc::unwrap_or_clone(history));
                Box::pin(self.import_in_stages(target, (definition, durability), history)).await
            }
            Err(failure) => Err(failure),
        }
    }
}

fn check_len(bytes: usize) -> Result<()> {
    if bytes <= limits::IMPORT_BYTES_MAX {
        Ok(())
    } else {
        Err(too_large(&format!("more than {bytes} bytes")))
    }
}

fn too_large(what: &str) -> ApiError {
    let (events, bytes) = (limits::IMPORT_EVENTS_MAX, limits::IMPORT_BYTES_MAX);
    let detail = format!(
        "the session has {what}; at most {events} events and {bytes} bytes can be copied at once: export it in \
         parts"
    );
    ApiError::new(error::TOO_LARGE, detail)
}
