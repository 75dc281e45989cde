//! The results of a step's templates and expressions.
//!
//! Small variables are evaluated whole. Of others, a step gets only what its texts name, and if that is still much, it
//! waits for one of the node's few slots. Every function returns `None` if the step's work is no longer needed, or if
//! the job has to wait for memory before it plans again.

use bytes::Bytes;
use evaluator::{EvalRequest, EvalResponse};
use ids::ScopeId;
use machine::{Failure, FailureClass, StepDetail};
use offload::offload;
use serde_json::Value;
use workflow::evaluate::Template;

use crate::{
    evaluation::{failed, unexpected},
    job::{Job, StepRows},
    rota::{Rota, Turn},
    values::{
        self, READ_BYTES_MAX,
        narrow::{self, Prepared},
    },
};

/// Size up to which variables are not narrowed, in bytes.
const WHOLE_BYTES_MAX: usize = 4 << 10;
/// Size up to which a step reads without a slot, in bytes.
const UNSLOTTED_BYTES_MAX: usize = 1 << 20;

/// Bounds the memory of the steps that read large values, for all shards together.
static SLOTS: Rota = Rota::new(4);

/// The slot of a step that has needed one. It stands for the memory of what comes with it.
pub(crate) type Slot = Option<Turn<'static>>;

/// The number of the first condition that is true; `None` if none is.
type Chosen = Option<u16>;

/// The variables of a step, if they are small.
enum Variables {
    Small(Vec<u8>),
    Large,
    Gone,
}

/// Parses the result of an expression, unless that would take too much of the node's memory.
pub(crate) fn parse(json: &[u8]) -> Result<Value, String> {
    offload(json.len(), || {
        workflow::footprint::check(json).map_err(|error| error.to_string())?;
        serde_json::from_slice(json).map_err(|error| error.to_string())
    })
}

/// Renders the templates of free texts.
pub(crate) fn render(
    job: &Job,
    sources: &[&str],
) -> impl Future<Output = Result<Option<Vec<String>>, Failure>> {
    render_templates(job, sources.iter().copied().map(Template::text).collect())
}

/// Renders templates, each for its purpose.
pub(crate) async fn render_templates(
    job: &Job,
    templates: Vec<Template>,
) -> Result<Option<Vec<String>>, Failure> {
    let sources: Vec<&str> = templates.iter().map(|template| template.source.as_str()).collect();
    match small_variables(job, &sources)? {
        Variables::Small(variables) => Ok(held(job, job.evaluation().render(templates, &variables).await?)),
        Variables::Large => {
            let request = EvalRequest::Render(templates);
            // On the heap, as only few steps need the space.
            Ok(Box::pin(texts_from_large(job, request)).await?.map(|(texts, _slot)| texts))
        }
        Variables::Gone => Ok(None),
    }
}

/// The value of an expression, as JSON text.
pub(crate) async fn json(job: &Job, text: &str) -> Result<Option<(Bytes, Slot)>, Failure> {
    let variables = small_variables(job, &[text])?;
    match variables {
        Variables::Small(variables) => {
            let json = job.evaluation().value(text, &variables).await?.to_string();
            Ok(job.hold(json.len()).then(|| (json.into(), None)))
        }
        Variables::Large => {
            let found = Box::pin(texts_from_large(job, EvalRequest::ValueJson(text.to_owned()))).await?;
            Ok(found.map(|(mut texts, slot)| (Bytes::from(texts.pop().unwrap_or_default()), slot)))
        }
        Variables::Gone => Ok(None),
    }
}

/// The value of an expression as JSON text. If the expression just names a stored value, that is not parsed.
pub(crate) async fn value(job: &Job, text: &str, stored: Option<Bytes>) -> Result<Option<Bytes>, Failure> {
    match stored {
        Some(stored) => content(job, stored).await,
        None => Ok(json(job, text).await?.map(|(json, _slot)| json)),
    }
}

/// The value of an expression. If it cannot be parsed, the failure has this code.
pub(crate) async fn parsed(job: &Job, text: &str, code: &str) -> Result<Option<Value>, Failure> {
    // The slot ends here: steps that each hold one while they wait for another would wait forever.
    let Some((json, _slot)) = json(job, text).await? else { return Ok(None) };
    if !hold_structure(job, &json) {
        return Ok(None);
    }
    parse(&json).map(Some).map_err(|reason| {
        let message = format!("the value of `{text}` cannot be read: {reason}");
        Failure::new(FailureClass::Permanent, code, message)
    })
}

/// The items of an expression whose value is a list, each as JSON text.
pub(crate) async fn items(job: &Job, text: &str) -> Result<Option<(Vec<String>, Slot)>, Failure> {
    let variables = small_variables(job, &[text])?;
    match variables {
        Variables::Small(variables) => {
            let items = job.evaluation().list(text, &variables).await?;
            Ok(held(job, items.iter().map(ToString::to_string).collect()).map(|items| (items, None)))
        }
        Variables::Large => Box::pin(texts_from_large(job, EvalRequest::ListJson(text.to_owned()))).await,
        Variables::Gone => Ok(None),
    }
}

/// The first condition that is true.
pub(crate) async fn first_true(job: &Job, conditions: &[String]) -> Result<Option<Chosen>, Failure> {
    let texts: Vec<&str> = conditions.iter().map(String::as_str).collect();
    match small_variables(job, &texts)? {
        Variables::Small(variables) => Ok(Some(job.evaluation().choose(conditions, &variables).await?)),
        Variables::Large => {
            let found = Box::pin(ask_with_large(job, EvalRequest::Choose(conditions.to_vec()))).await?;
            match found {
                Some((EvalResponse::Chosen(case), _)) => Ok(Some(case)),
                Some((other, _)) => Err(unexpected(&other)),
                None => Ok(None),
            }
        }
        Variables::Gone => Ok(None),
    }
}

/// Whether a condition is true.
pub(crate) async fn is_true(job: &Job, condition: &str) -> Result<Option<bool>, Failure> {
    let conditions = [condition.to_owned()];
    Ok(first_true(job, &conditions).await?.map(|case| case.is_some()))
}

/// The JSON text of a stored value.
pub(crate) async fn content(job: &Job, stored: Bytes) -> Result<Option<Bytes>, Failure> {
    if !job.hold(machine::value_len(&stored)) {
        return Ok(None);
    }
    if !machine::is_chunked(&stored) {
        return Ok(Some(stored));
    }
    let read = read_large(job, |rows, bytes_max| rows.values.within(bytes_max).content(&stored));
    Ok(Box::pin(read).await?.map(|(content, _slot)| content))
}

/// The texts, if the job has memory for them.
fn held(job: &Job, texts: Vec<String>) -> Option<Vec<String>> {
    job.hold(texts.iter().map(String::len).sum()).then_some(texts)
}

/// Counts what a text takes beyond its size once it is parsed. Nothing, if it is too large for [`parse`].
pub(crate) fn hold_structure(job: &Job, json: &[u8]) -> bool {
    let bytes = offload(json.len(), || workflow::footprint::check(json)).unwrap_or(0);
    job.hold_parsed(bytes.saturating_sub(json.len()))
}

/// The scope of the step; for the condition of a loop, that of the iteration which has ended.
fn scope_of_texts(job: &Job, rows: &StepRows<'_>) -> ScopeId {
    if let StepDetail::Iteration { scope, .. } = rows.row.detail { scope } else { job.work.step.scope }
}

fn small_variables(job: &Job, texts: &[&str]) -> Result<Variables, Failure> {
    let read = job.read(|rows| {
        let values = rows.values.within(WHOLE_BYTES_MAX);
        match values.variables(scope_of_texts(job, rows), texts.iter().copied()) {
            Err(values::Error::TooLarge) => Ok(Variables::Large),
            variables => variables.map(Variables::Small),
        }
    });
    Ok(read?.unwrap_or(Variables::Gone))
}

/// Small steps go on meanwhile, however many large ones wait.
async fn wait_for_slot(job: &Job) -> Slot {
    Some(job.context.permits.lend(SLOTS.acquire(job)).await)
}

/// Calls `read` with a limit in bytes. If that is too low, calls it again with a slot and the highest limit.
pub(crate) async fn read_large<T: Send>(
    job: &Job,
    read: impl Fn(&StepRows<'_>, usize) -> Result<T, values::Error> + Send + Sync,
) -> Result<Option<(T, Slot)>, Failure> {
    let (mut found, mut slot) = (job.read(|rows| Ok(read(rows, UNSLOTTED_BYTES_MAX)))?, None);
    if matches!(found, Some(Err(values::Error::TooLarge))) {
        slot = wait_for_slot(job).await;
        found = job.read(|rows| Ok(read(rows, READ_BYTES_MAX)))?;
    }
    let found = found.transpose().map_err(|error| {
        let is_output = matches!(error, values::Error::TooManyItems(_));
        let code = if is_output { "output_too_large" } else { "value_unavailable" };
        Failure::new(FailureClass::Permanent, code, error.to_string())
    })?;
    Ok(found.map(|found| (found, slot)))
}

async fn texts_from_large(job: &Job, request: EvalRequest) -> Result<Option<(Vec<String>, Slot)>, Failure> {
    let found = ask_with_large(job, request).await?;
    match found {
        Some((EvalResponse::Texts(texts), slot)) => Ok(held(job, texts).map(|texts| (texts, slot))),
        Some((other, _)) => Err(unexpected(&other)),
        None => Ok(None),
    }
}

async fn ask_with_large(job: &Job, request: EvalRequest) -> Result<Option<(EvalResponse, Slot)>, Failure> {
    let read = read_large(job, |rows, bytes_max| {
        rows.values.within(bytes_max).prepare(scope_of_texts(job, rows), &request)
    });
    let Some((prepared, slot)) = read.await? else { return Ok(None) };
    let variables = match prepared {
        Prepared::Answered(response) => return Ok(Some((response, slot))),
        Prepared::Variables(variables) => variables,
    };
    if !job.hold_briefly(variables.len()) {
        return Ok(None);
    }
    let error = match job.evaluation().respond(&request, &variables).await {
        Ok(response) => return Ok(Some((response, slot))),
        Err(error @ evaluator::Error::Text(_)) => error,
        Err(error) => return Err(failed(&error)),
    };
    drop(variables);
    // A message lists the fields that do exist, so it takes the whole variables, unless they are too much.
    let slot = if slot.is_some() { slot } else { wait_for_slot(job).await };
    let whole = job.read(|rows| rows.values.variables(scope_of_texts(job, rows), narrow::texts(&request)));
    let whole = match whole {
        Ok(Some(whole)) => whole,
        Ok(None) => return Ok(None),
        Err(_) => return Err(failed(&error)),
    };
    match job.evaluation().respond(&request, &whole).await {
        // The limits of a template grow with its variables.
        Ok(response) => Ok(Some((response, slot))),
        Err(explained @ evaluator::Error::Text(_)) => Err(failed(&explained)),
        Err(_) => Err(failed(&error)),
    }
}
