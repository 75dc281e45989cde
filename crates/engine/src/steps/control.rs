//! Steps that run blocks: evaluates which block, for which items, or whether once more.

use bytes::Bytes;
use machine::{Failure, FailureClass, Resolution, StepDetail, limits};

use crate::{
    files::FILES,
    job::Job,
    outcome::{check_len, check_value_len},
    texts,
};

/// Finds the first case of a branch that holds.
pub(super) async fn choose(job: &Job, conditions: &[String]) -> Result<Option<Resolution>, Failure> {
    Ok(texts::first_true(job, conditions).await?.map(Resolution::Chosen))
}

/// Evaluates the items of a map.
pub(super) async fn expand(
    job: &Job,
    name: &str,
    text: &str,
    batch: Option<u16>,
) -> Result<Option<Resolution>, Failure> {
    let Some((items, slot)) = texts::items(job, text).await? else { return Ok(None) };
    job.keep_slot(slot);
    if name == FILES {
        let failure = |message: String| Failure::new(FailureClass::Permanent, "capacity_exceeded", message);
        job.context.services.files.check(items.len()).map_err(failure)?;
    }
    let items = if let Some(size) = batch { workflow::batches(&items, size) } else { items };
    check_len("the list of items", items.len(), limits::MAP_ITEMS_MAX)?;
    let items: Vec<Bytes> = items.into_iter().map(Bytes::from).collect();
    check_value_len("the list of items", items.iter().map(Bytes::len).sum())?;
    Ok(Some(Resolution::Items(items)))
}

/// Starts a loop, or decides after an iteration whether there is another.
pub(super) async fn repeat(
    job: &Job,
    until: &str,
    detail: StepDetail,
) -> Result<Option<Resolution>, Failure> {
    if !matches!(detail, StepDetail::Iteration { .. }) {
        return Ok(Some(Resolution::Entered));
    }
    Ok(texts::is_true(job, until).await?.map(|is_done| Resolution::Again(!is_done)))
}
