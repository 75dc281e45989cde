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
        let texts: Vec<&str> = conditions.iter().map(String::as_str).collect();
        let Some(variables) = self.variables(&texts)? else { return Ok(None) };
        Ok(Some(Resolution::Chosen(self.evaluation().choose(conditions, &variables).await?)))
    }

    /// Evaluates the items of a map.
    pub(super) async fn expand(&self, name: &str, text: &str) -> Result<Option<Resolution>, Failure> {
        let Some(variables) = self.variables(&[text])? else { return Ok(None) };
        let items = self.evaluation().list(text, &variables).await?;
        if name == FILES {
            let failure =
                |message: String| Failure::new(FailureClass::Permanent, "capacity_exceeded", message);
            self.context.services.files.check(items.len()).map_err(failure)?;
        }
        check_len("the list of items", items.len(), limits::MAP_ITEMS_MAX)?;
        let items: Vec<Bytes> = items.iter().map(|item| Bytes::from(item.to_string())).collect();
        check_len("the list of items", items.iter().map(Bytes::len).sum(), limits::VALUE_BYTES_MAX)?;
        Ok(Some(Resolution::Items(items)))
    }

    /// Starts a loop, or decides after an iteration whether there is another.
    pub(super) async fn repeat(
        &self,
        until: &str,
        detail: StepDetail,
    ) -> Result<Option<Resolution>, Failure> {
        let StepDetail::Iteration { scope, .. } = detail else { return Ok(Some(Resolution::Entered)) };
        let Some(variables) = self.read(|rows| rows.values.variables(scope, [until]))? else {
            return Ok(None);
        };
        Ok(Some(Resolution::Again(!self.evaluation().condition(until, &variables).await?)))
    }
}
