//! Cache of step specifications, each parsed once instead of every time its step runs or is shown.

use std::{collections::HashMap, sync::Arc};

use ids::Digest;
use machine::Definition;
use parking_lot::Mutex;

use crate::Spec;

/// Size of the cache. A full cache is cleared, and specifications are parsed again when needed.
const SPECS_MAX: usize = 16_384;

/// Parsed specifications, by definition and node.
#[derive(Debug, Default)]
pub struct SpecCache(Mutex<HashMap<(Digest, u16), Arc<Spec>>>);

impl SpecCache {
    /// Returns the specification of a definition's node.
    ///
    /// ```
    /// let definition = workflow::compile("emails", &workflow::task("emails")).unwrap();
    /// let spec = workflow::SpecCache::default().get(&definition, 0).unwrap();
    /// assert_eq!(spec.task, workflow::Task::External("input".into()));
    /// ```
    ///
    /// # Errors
    ///
    /// This release cannot parse the specification, or the definition has no such node.
    pub fn get(&self, definition: &Definition, node: u16) -> Result<Arc<Spec>, serde_json::Error> {
        let key = (definition.hash, node);
        if let Some(spec) = self.0.lock().get(&key) {
            return Ok(Arc::clone(spec));
        }
        let spec = definition.nodes.get(usize::from(node)).map_or("", |node| &node.spec);
        let spec: Arc<Spec> = Arc::new(Spec::parse(spec)?);
        let mut specs = self.0.lock();
        if specs.len() >= SPECS_MAX {
            specs.clear();
        }
        specs.insert(key, Arc::clone(&spec));
        Ok(spec)
    }
}
