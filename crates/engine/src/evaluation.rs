//! Evaluates the templates and expressions of a step: plain ones here, all others in a separate process.
//!
//! Meanwhile, the guard records the step as being evaluated.

use std::{sync::Arc, time::Duration};

use evaluator::{Caller, Error, EvalRequest, EvalResponse, Evaluator};
use ids::{SessionId, StepId};
use machine::{Failure, FailureClass};
use serde_json::Value;
use workflow::{
    evaluate::{self, Purpose, Template},
    plain,
};

use crate::{
    guard::{Guard, Inherited},
    plain_schema,
    rota::Owned,
};

/// Maximum size of variables, in bytes, for evaluation in this process. Parsed JSON takes much more memory.
const PLAIN_BYTES_MAX: usize = 512 * 1024;
/// Pause before a retry when no evaluator process was available.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Evaluates the templates and expressions of one step.
#[derive(Clone, Copy)]
pub(crate) struct Evaluation<'a> {
    pub(crate) evaluator: &'a Arc<Evaluator>,
    pub(crate) guard: &'a Guard,
    pub(crate) inherited: &'a Inherited,
    pub(crate) owner: &'a dyn Owned,
    pub(crate) session: SessionId,
    pub(crate) step: StepId,
}

impl Evaluation<'_> {
    /// Renders templates.
    pub(crate) async fn render(
        &self,
        templates: Vec<Template>,
        variables: &[u8],
    ) -> Result<Vec<String>, Failure> {
        if let Some(parsed) = parse(variables) {
            let texts = templates.iter().map(|template| plain::render(&template.source, &parsed));
            if let Some(texts) = texts.collect() {
                return Ok(texts);
            }
        }
        match self.ask(&EvalRequest::Render(templates), variables).await? {
            EvalResponse::Texts(texts) => Ok(texts),
            other => Err(unexpected(&other)),
        }
    }

    /// Evaluates an expression.
    pub(crate) async fn value(&self, text: &str, variables: &[u8]) -> Result<Value, Failure> {
        if let Some(value) = parse(variables).and_then(|parsed| plain::value(text, &parsed)) {
            return Ok(value);
        }
        match self.ask(&EvalRequest::Value(text.to_owned()), variables).await? {
            EvalResponse::Value(value) => Ok(value),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns the first condition that is true.
    pub(crate) async fn choose(
        &self,
        conditions: &[String],
        variables: &[u8],
    ) -> Result<Option<u16>, Failure> {
        if let Some(chosen) = parse(variables).and_then(|parsed| choose_plain(conditions, &parsed)) {
            return Ok(chosen);
        }
        match self.ask(&EvalRequest::Choose(conditions.to_vec()), variables).await? {
            EvalResponse::Chosen(case) => Ok(case),
            other => Err(unexpected(&other)),
        }
    }

    /// Evaluates an expression to the items of a list.
    pub(crate) async fn list(&self, text: &str, variables: &[u8]) -> Result<Vec<Value>, Failure> {
        if let Some(Value::Array(items)) = parse(variables).and_then(|parsed| plain::value(text, &parsed)) {
            return Ok(items);
        }
        match self.ask(&EvalRequest::List(text.to_owned()), variables).await? {
            EvalResponse::Items(items) => Ok(items),
            other => Err(unexpected(&other)),
        }
    }

    /// Validates a model's answer against its schema. A mismatch is a transient failure, so the call is
    /// retried.
    pub(crate) async fn schema(&self, schema: &Value, value: &Value) -> Result<(), Failure> {
        if plain_schema::accepts(schema, value) {
            return Ok(());
        }
        let request = EvalRequest::Schema(schema.clone());
        match self.evaluate(&request, value.to_string().as_bytes()).await {
            Ok(_) => Ok(()),
            Err(Error::Text(evaluate::Error::Mismatch(at))) => {
                Err(Failure::new(FailureClass::Transient, "malformed_output", at))
            }
            Err(Error::Text(error @ evaluate::Error::Schema(_))) => {
                Err(Failure::new(FailureClass::Permanent, "invalid_schema", error.to_string()))
            }
            Err(error) => Err(failed(&error)),
        }
    }

    /// Validates JSON that may be too large to parse here.
    pub(crate) async fn validate(&self, schema: Value, json: &[u8]) -> Result<(), Error> {
        if parse(json).is_some_and(|value| plain_schema::accepts(&schema, &value)) {
            return Ok(());
        }
        self.evaluate(&EvalRequest::Schema(schema), json).await.map(drop)
    }

    /// Responds to a request whose variables may be narrowed.
    pub(crate) async fn respond(
        &self,
        request: &EvalRequest,
        variables: &[u8],
    ) -> Result<EvalResponse, Error> {
        if let EvalRequest::Choose(conditions) = request
            && let Some(chosen) = parse(variables).and_then(|parsed| choose_plain(conditions, &parsed))
        {
            return Ok(EvalResponse::Chosen(chosen));
        }
        self.evaluate(request, variables).await
    }

    async fn ask(&self, request: &EvalRequest, variables: &[u8]) -> Result<EvalResponse, Failure> {
        // On the heap, as most texts are plain and never need the space.
        Box::pin(self.evaluate(request, variables)).await.map_err(|error| failed(&error))
    }

    async fn evaluate(&self, request: &EvalRequest, payload: &[u8]) -> Result<EvalResponse, Error> {
        let (session, step) = (self.session, self.step);
        let is_inherited = self.inherited.lock().contains(&(session, step));
        let tenant = self.owner.tenant();
        let caller = Caller { tenant: &tenant, session: Some(session.unique()) };
        loop {
            // Only once it has a process, or an inherited step would hold up all tenants until the queue is empty.
            let hold = async {
                let turn = self.guard.turn(is_inherited).await;
                (crate::faults::poison(payload), self.guard.hold(session, step), turn)
            };
            match self.evaluator.evaluate_holding(caller, request, payload, hold).await {
                Err(error @ (Error::Unavailable(_) | Error::Overloaded)) => {
                    tracing::warn!(%session, %step, %error, "evaluator not available; retrying");
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                answer => return answer,
            }
        }
    }
}

pub(crate) fn failed(error: &Error) -> Failure {
    let code = if let Error::Text(error) = error { code(error) } else { "evaluation_failed" };
    Failure::new(FailureClass::Permanent, code, error.to_string())
}

/// The code of a step's failure. Among steps, only those of memory have templates of names.
pub(crate) fn code(error: &evaluate::Error) -> &'static str {
    match error {
        evaluate::Error::Unfit { purpose: Purpose::Request, .. } => "invalid_request",
        evaluate::Error::Unfit { purpose: Purpose::Name, .. } => "invalid_memory",
        _ => "evaluation_failed",
    }
}

pub(crate) fn unexpected(answer: &EvalResponse) -> Failure {
    let message = format!("unexpected response from the evaluator: {answer:?}");
    Failure::new(FailureClass::Permanent, "evaluation_failed", message)
}

fn parse(variables: &[u8]) -> Option<Value> {
    (variables.len() <= PLAIN_BYTES_MAX).then(|| serde_json::from_slice(variables).ok()).flatten()
}

/// Returns the first condition that is true, or `None` if one evaluated before it is not plain.
fn choose_plain(conditions: &[String], variables: &Value) -> Option<Option<u16>> {
    for (case, condition) in (0u16..).zip(conditions) {
        match plain::value(condition, variables)? {
            Value::Bool(true) => return Some(Some(case)),
            Value::Bool(false) => {}
            _ => return None,
        }
    }
    Some(None)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures_util::FutureExt as _;

    use crate::{fixture::Fixture, job::Job};

    #[tokio::test(flavor = "multi_thread")]
    async fn an_inherited_step_waits_until_it_runs_alone() {
        let fixture = Fixture::start().await;
        let (work, context) = (fixture.start_task(1).await, &fixture.context);
        context.inherited.lock().insert((work.session, work.step));
        let (job, guard) = (Job::new(Arc::clone(context), work), &context.services.guard);
        let (other, evaluation) = (guard.turn(false).await, job.evaluation());
        assert!(guard.turn(false).now_or_never().is_some(), "other steps run together");

        let mut inherited = Box::pin(evaluation.value("1 + 1", b"{}"));
        assert!(inherited.as_mut().now_or_never().is_none());
        assert!(guard.turn(false).now_or_never().is_none(), "no further step begins before it");
        drop((inherited, other));
        fixture.stop().await;
    }
}
