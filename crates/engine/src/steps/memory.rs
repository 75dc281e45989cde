//! Memory: writes, reads, searches or deletes records, which may belong to another shard or region than the session.

use std::{pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use consensus::Group;
use ids::{RegionId, ShardId, Timestamp};
use machine::{
    Command, Durability, Failure, FailureClass, Key, MemoryRequest, MemoryUpdate, Name, NameKind, Outcome,
    Read as _, Refusal, Report, Row, Work, limits,
};
use memory::{Embedded, Embedder, Match, Namespace, Query, Record};
use parking_lot::Mutex;
use serde_json::{Value, json};
use workflow::{Memory, MemoryOperation, evaluate::Template};

use crate::{
    admission::{MemoryCall, MemoryReply, Place, StepGate},
    embedder::StepEmbedder,
    job::Job,
    model_call::{embedding_link, reserve_search},
    outcome::{Plan, completed},
    permits::{Line, Permit},
    texts::{self, parse},
};

/// Pause before another try while a shard has no leader.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Does what the step asks for. Its result is that of the whole step.
pub(super) async fn use_memory(job: &Job, memory: &Memory, permit: &mut Permit<'_>) -> Result<Plan, Failure> {
    let mut report = None;
    if let MemoryOperation::Search { .. } = memory.operation {
        let Some(tenant) = job.read(|rows| Ok(rows.session.tenant.clone()))? else {
            return Ok(Plan::Gone);
        };
        permit.enter(tenant, Line::Search, || job.release()).await;
    }
    let (templates, expression) = memory_texts(memory);
    let Some(tenant) = job.read(|rows| Ok(rows.session.tenant.clone()))? else { return Ok(Plan::Gone) };
    let Some(rendered) = texts::render_templates(job, templates).await? else { return Ok(Plan::Gone) };
    let longest = rendered.iter().map(String::len).max().unwrap_or_default();
    check_size("a text", longest, workflow::evaluate::RENDERED_BYTES_MAX)?;
    let mut rendered = rendered.into_iter();
    let mut next = || rendered.next().unwrap_or_default();
    let name = next();
    memory::check_namespace(&name).map_err(invalid)?;
    let services = &job.context.services;
    let shard = memory::shard_of(&tenant, &name, services.key_shards);
    let Some(group) = services.groups.get(&shard) else { return Err(missing(shard)) };
    let namespace = Namespace { group: group.clone(), tenant, name };
    let result = match &memory.operation {
        MemoryOperation::Write { key, life, ttl, .. } => {
            let content = next();
            // The same key and id whenever the step is repeated, because its outcome may have been lost.
            let request = memory_request(job);
            let key = key.as_ref().map_or_else(|| format!("{:032x}", request.id), |_| next());
            memory::check_key(&key).map_err(invalid)?;
            check_size("content", content.len(), limits::MEMORY_CONTENT_BYTES_MAX)?;
            let ttl_ms = if ttl.is_some() { duration_ms(&next())? } else { life.ttl_ms };
            let life = workflow::MemoryLife { ttl_ms, ..*life };
            let Some(metadata) = metadata(job, expression).await? else { return Ok(Plan::Gone) };
            let records = vec![life.record(key.clone(), content, metadata.to_string().into())];
            let update = update_durably(job, &namespace, MemoryUpdate::Write { request, records });
            across_regions(job, permit, update).await?;
            to_bytes(&json!({"key": key}))
        }
        MemoryOperation::Read(_) => {
            let key = next();
            across_regions(job, permit, read(job, &namespace, key)).await?
        }
        MemoryOperation::Search { limit, min_score, half_life_ms, .. } => {
            let (text, prefix, context) = (next(), next(), next());
            let metadata = metadata(job, expression).await?;
            let metadata = match metadata {
                Some(Value::Object(metadata)) => metadata,
                Some(other) => {
                    return Err(invalid(format!("metadata: expected a mapping, found {other}")));
                }
                None => return Ok(Plan::Gone),
            };
            let (limit, min_score, half_life_ms) = (limit.map(usize::from), *min_score, *half_life_ms);
            let query = Query { text, prefix, context, metadata, limit, min_score, half_life_ms };
            let region = across_regions(job, permit, other_region(job, &namespace)).await?;
            let may_go_on =
                permit.released_if_pending(Box::pin(reserve_search(job, &query.text)).as_mut()).await?;
            if !may_go_on {
                return Ok(Plan::Gone);
            }
            // The search may wait for a vendor.
            let (found, billed) = permit.released(pin!(search(job, (&namespace, region), query))).await?;
            if let Some(reason) = found.degraded {
                let Work { session, step, .. } = job.work;
                tracing::warn!(%session, %step, reason, "memory is searched by words only");
            }
            report = billed;
            found.output
        }
        MemoryOperation::Delete(_) => {
            let key = next();
            let keys = vec![key.clone()];
            let request = memory_request(job);
            let update =
                update_durably(job, &namespace, MemoryUpdate::Remove { request, keys, if_version: None });
            across_regions(job, permit, update).await?;
            to_bytes(&json!({"key": key}))
        }
    };
    Ok(Plan::with_report(completed(result)?, report))
}

/// Searches a namespace. Also returns the report of the call that has embedded the text.
async fn search(
    job: &Job,
    (namespace, region): (&Namespace, Option<RegionId>),
    query: Query,
) -> Result<(MemoryReply, Option<Box<Report>>), Failure> {
    let embedder = embedding_link(job).map(|link| StepEmbedder { job, link, report: Mutex::new(None) });
    let text_embedder = embedder.as_ref().map(|embedder| embedder as &dyn Embedder);
    // Beforehand if the search may have to be repeated, so that the text is paid for once.
    let embedded = match text_embedder.filter(|_| region.is_some() || !namespace.group.is_hosted()) {
        Some(embedder) => Embedded::of(embedder, &namespace.tenant, &query.text).await,
        None => None,
    };
    let reply = if let Some(region) = region {
        call(job, (namespace, region), MemoryCall::Search(query, embedded)).await?
    } else {
        let text_embedder = embedded.as_ref().map(|embedded| embedded as &dyn Embedder).or(text_embedder);
        let found = loop {
            match job.context.services.memory.search_with(namespace, query.clone(), text_embedder).await {
                Err(memory::Error::Storage(storage::Error::Unreachable { .. })) => {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                found => break found,
            }
        };
        let found = found.map_err(unreadable)?;
        MemoryReply { output: to_bytes(&best_that_fit(found.matches)), degraded: found.degraded }
    };
    Ok((reply, embedder.and_then(|embedder| embedder.report.into_inner())))
}

/// Waits for something that in a world may take round trips to other regions, during which other steps may run.
async fn across_regions<T>(job: &Job, permit: &mut Permit<'_>, wait: impl Future<Output = T>) -> T {
    let mut wait = Box::pin(wait);
    if job.context.services.mesh.is_some() { permit.released(wait.as_mut()).await } else { wait.await }
}

/// The gate of a node in a world. Steps may begin before it is set.
async fn gate(job: &Job) -> Arc<dyn StepGate> {
    loop {
        if let Some(gate) = job.context.services.admission.gate() {
            return gate;
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

fn name_of(namespace: &Namespace) -> Name {
    Name::new(NameKind::Namespace, &namespace.tenant, &namespace.name)
}

/// Where a namespace lives. A step that `creates` it claims a free one.
async fn place(job: &Job, namespace: &Namespace, creates: bool) -> Result<Place, Failure> {
    if job.context.services.mesh.is_none() {
        return Ok(Place::Here { is_claimed: false });
    }
    gate(job).await.find_namespace(&name_of(namespace), creates).await
}

/// The region of a namespace, if that is another one. Otherwise waits until it can be read here.
async fn other_region(job: &Job, namespace: &Namespace) -> Result<Option<RegionId>, Failure> {
    if let Place::Elsewhere(region) = place(job, namespace, false).await? {
        return Ok(Some(region));
    }
    until_current(namespace).await;
    Ok(None)
}

async fn call(
    job: &Job,
    (namespace, region): (&Namespace, RegionId),
    call: MemoryCall,
) -> Result<MemoryReply, Failure> {
    gate(job).await.call_namespace(region, &name_of(namespace), call).await
}

fn to_bytes(output: &Value) -> Bytes {
    output.to_string().into()
}

/// The value of a step's expression; without one, an empty object.
async fn metadata(job: &Job, expression: Option<&str>) -> Result<Option<Value>, Failure> {
    let Some(expression) = expression else { return Ok(Some(json!({}))) };
    let Some((text, _slot)) = texts::json(job, expression).await? else { return Ok(None) };
    check_size("metadata", text.len(), workflow::evaluate::RENDERED_BYTES_MAX)?;
    parse(&text).map(Some).map_err(invalid)
}

/// Updates a namespace of any region, so that the update lasts as long as the session's own state.
async fn update_durably(job: &Job, namespace: &Namespace, change: MemoryUpdate) -> Result<(), Failure> {
    let Namespace { group, tenant, name } = namespace;
    loop {
        let is_claimed = match place(job, namespace, matches!(change, MemoryUpdate::Write { .. })).await? {
            Place::Here { is_claimed } => is_claimed,
            Place::Elsewhere(region) => {
                return call(job, (namespace, region), MemoryCall::Update(change)).await.map(drop);
            }
        };
        let gate = job.context.services.admission.gate();
        let _room = match &gate {
            Some(gate) => match gate.admit_records(group, (tenant, name), &change).await {
                // The quota needs to know which records exist.
                Err(failure) if failure.code == "unavailable" && !group.is_hosted() => {
                    tokio::time::sleep(RETRY_PAUSE).await;
                    continue;
                }
                room => Some(room?),
            },
            None => None,
        };
        let mut command =
            Command::Memory { tenant: tenant.clone(), namespace: name.clone(), update: change.clone() };
        if is_claimed {
            command = Command::Named { name: Box::new(name_of(namespace)), command: Box::new(command) };
        }
        if update(group, &command).await? {
            break;
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    let session = job.context.group.latest().session(job.work.session);
    if session.is_some_and(|session| session.durability == Durability::Geo) {
        while !namespace.group.until_copied(Timestamp(u64::MAX)).await.may_proceed() {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
    Ok(())
}

/// The request of the step, the same for every attempt and dispatch.
fn memory_request(job: &Job) -> MemoryRequest {
    let id = machine::hash(&["step", &job.work.session.to_string(), &job.work.step.to_string()]);
    MemoryRequest { id, repeatable_ms: limits::MEMORY_REQUEST_MS }
}

/// Parses a time to live that a template has given.
fn duration_ms(text: &str) -> Result<u64, Failure> {
    let found = workflow::duration_ms(text.trim());
    found.ok_or_else(|| invalid(format!("ttl: expected a duration such as 90m; found {text:.40}")))
}

/// The best matches that fit into the output of a step.
#[must_use]
pub fn best_that_fit(matches: Vec<Match>) -> Value {
    let mut room = limits::VALUE_BYTES_MAX - 2;
    let fitting = matches.into_iter().map(|found| json!(Record::from(found))).take_while(|record| {
        let left = room.checked_sub(record.to_string().len() + 1);
        room = left.unwrap_or_default();
        left.is_some()
    });
    fitting.collect()
}

/// The templates of a step in the order in which they are used, and its expression.
pub(crate) fn memory_texts(memory: &Memory) -> (Vec<Template>, Option<&str>) {
    let mut templates = vec![Template::name("namespace", &memory.namespace)];
    let mut expression = None;
    match &memory.operation {
        MemoryOperation::Write { content, key, metadata, ttl, .. } => {
            templates.push(Template::text(content));
            templates.extend(key.iter().map(|key| Template::name("key", key)));
            templates.extend(ttl.iter().map(|ttl| Template::name("ttl", ttl)));
            expression = metadata.as_deref();
        }
        MemoryOperation::Search { text, prefix, context, metadata, .. } => {
            templates.extend([
                Template::text(text),
                Template::name("prefix", prefix),
                Template::text(context),
            ]);
            expression = metadata.as_deref();
        }
        MemoryOperation::Read(key) => templates.push(Template::name("read", key)),
        MemoryOperation::Delete(key) => templates.push(Template::name("delete", key)),
    }
    (templates, expression)
}

/// Refuses what is too large before it gets into the log or a search.
fn check_size(what: &str, len: usize, limit: usize) -> Result<(), Failure> {
    if len <= limit {
        return Ok(());
    }
    Err(Failure::new(
        FailureClass::Permanent,
        "memory_too_large",
        format!("{what} exceeds the limit of {limit}"),
    ))
}

fn invalid(error: impl std::fmt::Display) -> Failure {
    Failure::new(FailureClass::Permanent, "invalid_memory", error.to_string())
}

fn missing(shard: ShardId) -> Failure {
    Failure::new(FailureClass::Transient, "memory_unavailable", format!("this node has no shard {shard}"))
}

fn unreadable(error: impl std::fmt::Display) -> Failure {
    Failure::new(FailureClass::Transient, "memory_unavailable", error.to_string())
}

/// Updates a namespace, however long that takes: no session fails because a shard has no leader. Losing leadership of
/// the session ends the wait. Returns false if the region has given the namespace up.
async fn update(group: &Group, command: &Command) -> Result<bool, Failure> {
    loop {
        match group.propose(command.clone()).await {
            Ok(Outcome::Refused(Refusal::TooLarge { what, limit })) => {
                let message = format!("{what} exceeds the limit of {limit}");
                return Err(Failure::new(FailureClass::Permanent, "memory_too_large", message));
            }
            Ok(Outcome::Refused(Refusal::NameNotHeld)) => return Ok(false),
            Ok(Outcome::Refused(refusal)) => return Err(invalid(format!("refused: {refusal:?}"))),
            Ok(_) => return Ok(true),
            Err(error) => tracing::debug!(%error, "memory not updated; retrying"),
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Waits until this node knows everything that was written before.
async fn until_current(namespace: &Namespace) {
    // While the cluster takes over, a shard may not have its last entries yet.
    while namespace.group.linearize().await.is_err() || !namespace.group.is_owned() {
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

async fn read(job: &Job, namespace: &Namespace, key: String) -> Result<Bytes, Failure> {
    if let Some(region) = other_region(job, namespace).await? {
        return Ok(call(job, (namespace, region), MemoryCall::Read(key)).await?.output);
    }
    loop {
        match read_record(namespace, &key) {
            Err(storage::Error::Unreachable { .. }) => tokio::time::sleep(RETRY_PAUSE).await,
            record => return Ok(to_bytes(&record.map_err(unreadable)?)),
        }
    }
}

/// A record as the output of a step; null if there is none.
///
/// # Errors
///
/// Stored rows cannot be read.
pub fn read_record(namespace: &Namespace, key: &str) -> Result<Value, storage::Error> {
    let view = namespace.group.latest();
    let found = machine::namespace(&view, &namespace.tenant, &namespace.name);
    let record = found.and_then(|(id, _)| match view.get(&Key::Memory(id, key.to_owned())) {
        Some(Row::Memory(record)) => Some(json!(Record::new(key.to_owned(), &record))),
        _ => None,
    });
    view.check()?;
    Ok(record.unwrap_or_default())
}
