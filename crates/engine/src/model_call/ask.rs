//! The third stage: sends the request to the models of the agent's role, without a permit while it waits for them.

use std::{mem::take, pin::pin, time::Duration};

use ids::Seq;
use machine::{Failure, Pause, Report};
use parking_lot::Mutex;
use providers::{Answer, Caller, Delta, Request};
use tokio::time::Instant;
use workers::{StreamWriter, TextKind};
use workflow::{Agent, Format};

use super::{
    embedding,
    prepare::{Chat, ModelCall, Query},
    relay::AnswerConstraints,
    reserve::Attempt,
    result_files,
    transcript::{Reasoning, Transcript},
};
use crate::{
    embedder::step_report,
    job::Job,
    outcome::{permanent, wait_ms},
    permits::{Permit, WaitFlag},
    values::{forget_conversation, shortened_results},
};

/// What the models have replied to a [`Query`], with what it takes to judge that.
pub(super) enum Reply {
    Chat(Answer, Box<Chat>),
    Relayed(Answer, Box<AnswerConstraints>),
    /// The vectors, or why there are none and how long to wait.
    Vectors(Result<Vec<Vec<f32>>, (Failure, Pause)>, Option<Box<Report>>),
}

/// What clients see of a call while it runs. Dropping it ends the stream of its text.
pub(super) struct Progress<'a> {
    stream: StreamWriter,
    waiting: WaitFlag<'a>,
}

impl<'a> Progress<'a> {
    /// `since` is the number of the session's next event when the step began.
    pub(super) fn new(job: &'a Job, since: Seq) -> Self {
        Self {
            stream: job.context.services.workers.streams().writer(job.work.into(), since),
            waiting: job.context.permits.wait_flag(job.work.session, job.work.step),
        }
    }

    fn show(&self, delta: Delta<'_>) {
        match delta {
            Delta::Text(text) => self.stream.write(TextKind::Answer, text),
            Delta::Reasoning(text) => self.stream.write(TextKind::Reasoning, text),
            Delta::Restart => self.stream.restart(),
            Delta::Used(_) => {}
        }
    }
}

/// Makes the calls of one attempt, whose claim is reserved.
pub(super) async fn ask(
    job: &Job,
    call: &ModelCall,
    query: Query,
    progress: &Progress<'_>,
    permit: &mut Permit<'_>,
) -> Reply {
    let (agent, on_delta) = (&call.agent, |delta: Delta<'_>| progress.show(delta));
    let intake = job.intake(&call.tenant);
    let caller = Caller {
        tenant: &call.tenant,
        timeout: (call.timeout_ms > 0).then(|| Duration::from_millis(call.timeout_ms)),
        on_wait: Some(&|is_waiting| progress.waiting.set(is_waiting)),
        on_delta: Some(&on_delta),
        needs_price: call.claim.needs_price,
        supervisor: Some(&Attempt { job, claim: &call.claim }),
        intake: Some(&*intake),
    };
    match query {
        Query::Chat(mut chat) => Reply::Chat(ask_chat(job, agent, &mut chat, caller, permit).await, chat),
        Query::Relayed(request, reuse) => {
            let constraints = Box::new(AnswerConstraints::from_request(&request));
            let router = &job.context.services.router;
            let answer =
                permit.released(pin!(router.ask(&agent.role, *request, caller, reuse.as_ref()))).await;
            Reply::Relayed(answer, constraints)
        }
        // On the heap, as only few steps need the space.
        Query::Embedding(request) => Box::pin(embed(job, agent, *request, caller, permit)).await,
    }
}

async fn ask_chat(
    job: &Job,
    agent: &Agent,
    chat: &mut Chat,
    caller: Caller<'_>,
    permit: &mut Permit<'_>,
) -> Answer {
    let (shortened, has_turns) = (shortened_results(&chat.request.turns), !chat.request.turns.is_empty());
    let mut answer = match chat.transcript.take() {
        Some(transcript) => send_with_transcript(job, agent, chat, transcript, caller, permit).await,
        None => send(job, agent, chat, caller, permit).await,
    };
    answer.report.calls.iter_mut().for_each(|call| call.adjustments.extend_from_slice(&shortened));
    if has_turns && answer.result.as_ref().is_ok_and(|completion| completion.tool_calls.is_none()) {
        forget_conversation(job.work.session, job.work.step);
    }
    answer
}

/// Sends the request of a turn, and adds the finished transcript to the report.
async fn send_with_transcript(
    job: &Job,
    agent: &Agent,
    chat: &mut Chat,
    mut transcript: Transcript,
    caller: Caller<'_>,
    permit: &mut Permit<'_>,
) -> Answer {
    let (reasoning, pass_on) = (Mutex::new(Reasoning::default()), caller.on_delta);
    let on_delta = |delta: Delta<'_>| {
        reasoning.lock().push(&delta);
        if let Some(pass_on) = pass_on {
            pass_on(delta);
        }
    };
    let mut answer = send(job, agent, chat, Caller { on_delta: Some(&on_delta), ..caller }, permit).await;
    if !answer.asked {
        return answer;
    }
    if let Some(conversation) = &chat.conversation {
        transcript.add_conversation(&conversation.reference());
    }
    // An output in another format is not quite what the model wrote.
    let written = answer.result.as_ref().ok().filter(|_| agent.output != Format::Text);
    let written = written.map_or("", |completion| completion.text.as_str());
    // An answer from the cache has no reasoning, and that of a model which failed before is not its own.
    let reasoning =
        if answer.report.cached.is_some() { Reasoning::default() } else { reasoning.into_inner() };
    answer.report.transcript = transcript.finish(&reasoning, written);
    answer
}

/// Sends the request of a turn. A conversation sends it again with fewer exchanges while it is too long.
async fn send(
    job: &Job,
    agent: &Agent,
    chat: &mut Chat,
    caller: Caller<'_>,
    permit: &mut Permit<'_>,
) -> Answer {
    let (router, request, reuse) =
        (&job.context.services.router, take(&mut chat.request), chat.reuse.as_ref());
    match &mut chat.conversation {
        Some(conversation) => {
            let asking = conversation.ask(job, (&agent.role, request), caller, reuse);
            permit.released(Box::pin(asking).as_mut()).await
        }
        None => permit.released(pin!(result_files::ask(router, (&agent.role, request), caller, reuse))).await,
    }
}

/// Asks the node's model of embeddings.
async fn embed(
    job: &Job,
    agent: &Agent,
    request: Request,
    caller: Caller<'_>,
    permit: &mut Permit<'_>,
) -> Reply {
    let services = &job.context.services;
    let Some(link) = embedding::link(job).filter(|_| services.memory.embedding_model() == Some(&agent.role))
    else {
        let message = format!("`{}` is not the model that `memory.embed` names", agent.role);
        return Reply::Vectors(Err((permanent("no_embeddings", message), Pause::default())), None);
    };
    let (texts, deadline) = (embedding::texts(request), caller.timeout.map(|left| Instant::now() + left));
    let (result, report) =
        permit.released(pin!(services.router.embed(&link, caller, &texts, deadline))).await;
    let result = result.map_err(|error| {
        let pause = Pause { wait_ms: wait_ms(error.retry_after.unwrap_or_default()), untried: false };
        let message = services.router.redactor().redact(&error.message);
        (Failure::new(error.class, error.code, message), pause)
    });
    Reply::Vectors(result, step_report(job, report))
}
