//! Steps that run blocks: evaluates which block, for which items, or whether once more.

use bytes::Bytes;
use machine::{Failure, FailureClass, Resolution, StepDetail, limits};

use crate::{
    files::FILES,
    work::{Job, check_len},
};

impl Job {
    /// Finds the first case of a branch that holds.
    pub(super) async fn choose(&self, conditions: &[String]) -> Result<Option<Resolution>, Failure> {
        Ok(self.first_true(conditions).await?.map(Resolution::Chosen))
    }

    /// Evaluates the items of a map.
    pub(super) async fn expand(
        &self,
        name: &str,
        text: &str,
        batch: Option<u16>,
    ) -> Result<Option<Resolution>, Failure> {
        let Some((items, slot)) = self.items(text).await? else { return Ok(None) };
        self.keep_slot(slot);
        if name == FILES {
            let failure =
                |message: String| Failure::new(FailureClass::Permanent, "capacity_exceeded", message);
            self.context.services.files.check(items.len()).map_err(failure)?;
        }
        let items = if let Some(size) = batch { workflow::batches(&items, size) } else { items };
        check_len("the list of items", items.len(), limits::MAP_ITEMS_MAX)?;
        let items: Vec<Bytes> = items.into_iter().map(Bytes::from).collect();
        self.check_value_len("the list of items", items.iter().map(Bytes::len).sum())?;
        Ok(Some(Resolution::Items(items)))
    }

    /// Starts a loop, or decides after an iteration whether there is another.
    pub(super) async fn repeat(
        &self,
        until: &str,
        detail: StepDetail,
    ) -> Result<Option<Resolution>, Failure> {
        if !matches!(detail, StepDetail::Iteration { .. }) {
            return Ok(Some(Resolution::Entered));
        }
        Ok(self.is_true(until).await?.map(|is_done| Resolution::Again(!is_done)))
    }
}
