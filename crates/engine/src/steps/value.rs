//! Value and template: evaluates an expression, or renders texts.

use bytes::Bytes;
use machine::{Failure, Resolution};

use crate::{job::Job, outcome::completed, texts};

/// Completes the step with the value of an expression. A stored value that it just names is not even read.
pub(super) async fn complete_with(
    job: &Job,
    text: &str,
    stored: Option<Bytes>,
) -> Result<Option<Resolution>, Failure> {
    if let Some(stored) = stored {
        return completed(stored).map(Some);
    }
    let Some((json, slot)) = texts::json(job, text).await? else { return Ok(None) };
    job.keep_slot(slot);
    completed(json).map(Some)
}

/// Completes the step with a value whose texts are templates.
pub(super) async fn fill(job: &Job, mut value: serde_json::Value) -> Result<Option<Resolution>, Failure> {
    let purposes = job.read(|rows| Ok(job.context.services.specs.purposes(rows.definition)))?;
    let Some(purposes) = purposes else { return Ok(None) };
    let templates = purposes.templates(job.work.step.node, &value);
    let Some(rendered) = texts::render_templates(job, templates).await? else { return Ok(None) };
    workflow::texts_of(&mut value).into_iter().zip(rendered).for_each(|(text, rendered)| *text = rendered);
    completed(value.to_string().into()).map(Some)
}
