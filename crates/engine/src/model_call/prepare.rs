//! The first stage: waits for room in the tenant's line, and then builds the request and estimates its cost.
//!
//! The line comes first, so that a call holds no rendered prompt while it waits, and no permit that other tenants need.

use std::borrow::Cow;

use ids::Seq;
use machine::{EventData, Failure, NodeKind, Read as _, Usage};
use providers::{Content, EMPTY_ANSWER, MALFORMED_OUTPUT, Request, Reuse};
use workflow::{Agent, Format, Tool};

use super::{
    caching,
    conversation::{self, Conversation},
    descriptions, embedding,
    messages::{self, Given},
    relay,
    reserve::Claim,
    transcript::{self, Transcript},
};
use crate::{
    holdings::Calls,
    job::{Job, StepRows},
    permits::{Line, Permit},
    texts,
};

/// The failure codes of unusable answers. The call is retried, and the model is told the reason.
const CORRECTED: [&str; 2] = [MALFORMED_OUTPUT, EMPTY_ANSWER];
/// Number of events before a step's last failure that are searched for an unusable answer.
const LOOKBACK: u64 = 32;

/// How many times the texts and files of a call are in memory: in its request, in its transcript, and on the wire.
const COPIES: usize = 3;
/// The size of a common vector as base64, in bytes.
const VECTOR_BYTES: usize = 8 << 10;

/// Who calls a model, and within which limits.
pub(super) struct ModelCall {
    /// The agent, with all its tools described.
    pub(super) agent: Agent,
    pub(super) tenant: String,
    /// The number of the session's next event when the step began.
    pub(super) since: Seq,
    pub(super) timeout_ms: u64,
    pub(super) claim: Claim,
}

/// What a model is asked.
pub(super) enum Query {
    /// A request from the agent's own templates.
    Chat(Box<Chat>),
    /// A client's own request. That is stored already, so it gets no transcript.
    Relayed(Box<Request>, Option<Reuse>),
    /// A client's texts to embed.
    Embedding(Box<Request>),
}

/// One turn of an agent with templates.
pub(super) struct Chat {
    /// Empty once it has been sent.
    pub(super) request: Request,
    /// How the request may use the cache.
    pub(super) reuse: Option<Reuse>,
    /// Number of tool calls in the earlier turns.
    pub(super) calls_before: usize,
    /// Whether the step fails if the model calls tools once more.
    pub(super) is_last_turn: bool,
    pub(super) transcript: Option<Transcript>,
    pub(super) conversation: Option<Box<Conversation>>,
}

/// Builds the request once its tenant's line has room for it; `None` if it is no longer needed.
pub(super) async fn prepare(
    job: &Job,
    agent: Cow<'_, Agent>,
    timeout_ms: u64,
    permit: &mut Permit<'_>,
) -> Result<Option<(Box<ModelCall>, Query)>, Failure> {
    let session =
        job.read(|rows| Ok((rows.session.tenant.clone(), rows.session.next_seq, Claim::read(job, rows))))?;
    let Some((tenant, since, mut claim)) = session else { return Ok(None) };
    enter_line(job, &tenant, &agent.role, permit).await;
    let mut agent = agent.into_owned();
    if agent.tools.iter().any(Tool::is_incomplete) {
        permit.released(Box::pin(descriptions::describe_tools(job, &tenant, &mut agent)).as_mut()).await?;
    }
    let query = match &agent.request {
        None => Box::pin(chat(job, &agent)).await?,
        Some(expression) if agent.output == Format::Vectors => {
            Box::pin(texts_to_embed(job, expression)).await?
        }
        Some(expression) => Box::pin(relayed(job, &agent, expression)).await?,
    };
    let Some(query) = query else { return Ok(None) };
    if claim.has_budgets() {
        claim.estimate = estimate(job, &agent.role, &query);
    }
    Ok(Some((Box::new(ModelCall { agent, tenant, since, timeout_ms, claim }), query)))
}

/// Waits for room in the line that the tenant has for the role's chain.
async fn enter_line(job: &Job, tenant: &str, role: &str, permit: &mut Permit<'_>) {
    let (role, concurrency) = job.context.services.router.capacity(role);
    let flag = job.context.permits.wait_flag(job.work.session, job.work.step);
    let on_wait = || {
        job.release();
        flag.set(true);
    };
    permit.enter(tenant.to_owned(), Line::Role(role.to_owned(), concurrency), on_wait).await;
    job.holdings.lock().describe(COPIES, Some(Calls { role: role.to_owned(), concurrency }));
}

async fn chat(job: &Job, agent: &Agent) -> Result<Option<Query>, Failure> {
    let templates = [agent.prompt.as_str(), agent.system.as_str()];
    let found = job.read(|rows| {
        let reuse = caching::reuse(job, agent, agent.temperature, rows);
        let turns = rows.values.turns(job.work.step, rows.row.detail)?;
        let kind = rows.definition.nodes.get(usize::from(job.work.step.node)).map(|node| &node.kind);
        let is_last_turn =
            matches!(kind, Some(NodeKind::Agent { turns_max, .. }) if turns.len() + 1 >= usize::from(*turns_max));
        Ok((correction(job, rows), turns, reuse, is_last_turn, transcript::begin(job, agent, rows)))
    })?;
    let Some((correction, turns, reuse, is_last_turn, transcript)) = found else { return Ok(None) };
    if !job.hold(turns.iter().map(|turn| turn.bytes()).sum()) {
        return Ok(None);
    }
    let Some(mut rendered) = texts::render(job, &templates).await?.map(Vec::into_iter) else {
        return Ok(None);
    };
    let (prompt, system) = (rendered.next().unwrap_or_default(), rendered.next().unwrap_or_default());
    let given = messages::given(job, agent, transcript).await?;
    let Some(Given { messages, files, files_json, mut transcript }) = given else { return Ok(None) };
    let idempotency_key = idempotency_key(job, turns.len());
    let mut request =
        Request { system, messages, files, prompt, turns, correction, idempotency_key, ..settings(agent) };
    let mut conversation = None;
    if let Some(settings) = agent.conversation {
        let files = files_json.as_deref().unwrap_or("null");
        let Some(joined) = conversation::join(job, (&agent.role, settings), &mut request, files)? else {
            return Ok(None);
        };
        conversation = Some(joined);
    }
    if agent.messages.is_some() && !request.ends_with_user() {
        return Err(messages::nothing_to_answer());
    }
    if let Some(transcript) = &mut transcript {
        transcript.add_request(&request);
    }
    let calls_before = request.turns.iter().map(|turn| turn.calls.len()).sum();
    let chat = Chat { request, reuse, calls_before, is_last_turn, transcript, conversation };
    Ok(Some(Query::Chat(Box::new(chat))))
}

/// A request with what the agent's definition says, and no messages yet.
fn settings(agent: &Agent) -> Request {
    let schema = match &agent.output {
        Format::Schema(schema) => Some(schema.clone()),
        Format::Text | Format::Code | Format::Json | Format::Message | Format::Vectors => None,
    };
    let tool = |tool: &Tool| providers::Tool {
        name: tool.name.clone(),
        description: tool.description.clone(),
        arguments: tool.arguments.clone(),
    };
    Request {
        tools: agent.tools.iter().map(tool).collect(),
        json: matches!(agent.output, Format::Json | Format::Schema(_)),
        schema,
        max_tokens: agent.max_tokens,
        temperature: agent.temperature,
        effort: agent.effort.as_deref().and_then(|name| serde_json::from_value(name.into()).ok()),
        ..Request::default()
    }
}

async fn relayed(job: &Job, agent: &Agent, expression: &str) -> Result<Option<Query>, Failure> {
    let Some(mut request) = relay::request(job, expression, providers::parse_chat).await? else {
        return Ok(None);
    };
    let found =
        job.read(|rows| Ok((correction(job, rows), caching::reuse(job, agent, request.temperature, rows))))?;
    let Some((correction, reuse)) = found else { return Ok(None) };
    request.correction = correction;
    request.idempotency_key = idempotency_key(job, 0);
    Ok(Some(Query::Relayed(Box::new(request), reuse)))
}

async fn texts_to_embed(job: &Job, expression: &str) -> Result<Option<Query>, Failure> {
    let Some(request) = relay::request(job, expression, embedding::parse).await? else { return Ok(None) };
    // The vectors count from now on, because they are much larger than their texts, and do not arrive in a stream.
    if !job.hold(request.files.len() * VECTOR_BYTES) {
        return Ok(None);
    }
    // The step may have been recalled while its texts were read.
    job.read(|_| Ok(Query::Embedding(Box::new(request))))
}

/// Every turn restarts the count of attempts, so the number of earlier turns is part of the key.
fn idempotency_key(job: &Job, turns: usize) -> String {
    let turn = if turns == 0 { String::new() } else { format!("/{turns}") };
    format!("{}/{}/{}{turn}", job.work.session, job.work.step, job.work.attempt)
}

/// Why the model's last answer was unusable, even if other failures followed; empty if it was usable.
fn correction(job: &Job, rows: &StepRows<'_>) -> String {
    let Some(last) = rows.row.failed else { return String::new() };
    let seqs = (last.0.saturating_sub(LOOKBACK)..=last.0).rev().map(Seq);
    let events = seqs.filter_map(|seq| rows.view.event(job.work.session, seq));
    for event in events.filter(|event| event.step == Some(job.work.step)) {
        match event.data {
            EventData::StepFailed { failure, .. } if CORRECTED.contains(&failure.code.as_str()) => {
                return failure.message;
            }
            EventData::StepFailed { .. } | EventData::StepDeferred { .. } => {}
            _ => break,
        }
    }
    String::new()
}

/// What the call is expected to use.
fn estimate(job: &Job, role: &str, query: &Query) -> Usage {
    let router = &job.context.services.router;
    match query {
        Query::Chat(chat) => router.estimate(role, &chat.request),
        Query::Relayed(request, _) => router.estimate(role, request),
        Query::Embedding(request) => match embedding::link(job) {
            Some(link) => {
                router.estimate_embedding(&link, request.files.iter().map(Content::billed_bytes).sum())
            }
            None => router.estimate(role, request),
        },
    }
}
