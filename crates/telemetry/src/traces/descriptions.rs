//! The descriptions of workflows. Only the source has them, and a shard must not wait while that is parsed.

use std::sync::Arc;

use machine::Definition;
use tokio::{runtime::Handle, sync::Semaphore};
use workflow::SpecCache;

/// Size to which a description is shortened, in bytes.
const BYTES_MAX: usize = 1 << 10;

/// Parses one source at a time, on the blocking pool.
pub(super) struct Descriptions {
    parsed: Arc<SpecCache>,
    turn: Arc<Semaphore>,
    runtime: Handle,
}

impl Descriptions {
    pub(super) fn new(runtime: Handle) -> Self {
        Self { parsed: Arc::default(), turn: Arc::new(Semaphore::new(1)), runtime }
    }

    /// Begins to parse the source of a definition, unless that is needless or another one is being parsed.
    pub(super) fn prefetch(&self, definition: &Definition) {
        if self.parsed.cached_declared(definition).is_some() || !definition.source.contains("description") {
            return;
        }
        let Ok(turn) = Arc::clone(&self.turn).try_acquire_owned() else { return };
        let (parsed, definition) = (Arc::clone(&self.parsed), definition.clone());
        self.runtime.spawn_blocking(move || {
            parsed.declared(&definition);
            drop(turn);
        });
    }

    /// The description of a definition, if it has one and its source has been parsed.
    pub(super) fn get(&self, definition: &Definition) -> Option<String> {
        let declared = self.parsed.cached_declared(definition)?;
        (!declared.description.is_empty()).then(|| machine::excerpt(&declared.description, BYTES_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_description_is_known_once_its_source_is_parsed() {
        let descriptions = Descriptions::new(Handle::current());
        for (field, expected) in [
            ("description: Counts.", Some("Counts.")),
            ("inputs: {n: {type: integer, description: A number.}}", None),
        ] {
            let source = format!("name: w\n{field}\nsteps: [{{id: a, value: '1'}}]");
            let definition = workflow::compile("w", &source).unwrap();
            assert_eq!(descriptions.get(&definition), None);
            descriptions.prefetch(&definition);
            drop(descriptions.turn.acquire().await.unwrap());
            assert_eq!(descriptions.get(&definition).as_deref(), expected);
        }
    }
}
