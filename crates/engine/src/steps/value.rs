//! Value and template: evaluates an expression, or renders texts.

use bytes::Bytes;
use machine::{Failure, Resolution};

use crate::work::{Job, completed};

impl Job {
    /// The value of an expression as JSON text. If the expression just names a stored value, that is not parsed.
    pub(super) async fn value(&self, text: &str, stored: Option<Bytes>) -> Result<Option<Bytes>, Failure> {
        match stored {
            Some(stored) => self.content(stored).await,
            None => Ok(self.json(text).await?.map(|(json, _slot)| json)),
        }
    }

    /// Completes the step with the value of an expression. A stored value that it just names is not even read.
    pub(super) async fn complete_with(
        &self,
        text: &str,
        stored: Option<Bytes>,
    ) -> Result<Option<Resolution>, Failure> {
        if let Some(stored) = stored {
            return completed(stored).map(Some);
        }
        let Some((json, slot)) = self.json(text).await? else { return Ok(None) };
        self.keep_slot(slot);
        completed(json).map(Some)
    }

    /// Completes the step with a value whose texts are templates.
    pub(super) async fn fill(&self, mut value: serde_json::Value) -> Result<Option<Resolution>, Failure> {
        let purposes = self.read(|rows| Ok(self.context.services.specs.purposes(rows.definition)))?;
        let Some(purposes) = purposes else { return Ok(None) };
        let templates = purposes.templates(self.work.step.node, &value);
        let Some(rendered) = self.render_templates(templates).await? else { return Ok(None) };
        workflow::texts_of(&mut value)
            .into_iter()
            .zip(rendered)
            .for_each(|(text, rendered)| *text = rendered);
        completed(value.to_string().into()).map(Some)
    }
}
