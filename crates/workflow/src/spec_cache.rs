//! Cache of what is parsed from definitions: the specifications of steps, and the declarations of workflows.

use std::{hash::Hash, sync::Arc};

use ids::Digest;
use machine::Definition;
use parking_lot::Mutex;
use quick_cache::{Weighter, unsync};

use crate::{Declared, Spec, declared};

/// Approximate memory of each of the two caches, in bytes.
const BYTES_MAX: u64 = 64 << 20;
/// Approximate memory of an entry without its texts and values, in bytes.
const ENTRY_BYTES: usize = 1 << 10;

/// Parsed specifications and declarations, by definition.
#[derive(Debug, Default)]
pub struct SpecCache {
    specs: Parsed<(Digest, u16), Spec>,
    declared: Parsed<Digest, Declared>,
}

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
        if let Some(spec) = self.specs.get(&key) {
            return Ok(spec);
        }
        let json = definition.nodes.get(usize::from(node)).map_or("", |node| &node.spec);
        Ok(self.specs.insert(key, Spec::parse(json)?, parsed_bytes(json)))
    }

    /// Returns what a definition declares about its sessions.
    pub fn declared(&self, definition: &Definition) -> Arc<Declared> {
        self.declared.get(&definition.hash).unwrap_or_else(|| {
            let declared = declared(&definition.source);
            // Not by the source, in which aliases can stand for large values.
            let defaults = declared.inputs.defaults().map(|default| parsed_bytes(&default.to_string()));
            let bytes = definition.source.len() + defaults.sum::<usize>();
            self.declared.insert(definition.hash, declared, bytes)
        })
    }
}

/// Approximate memory of a JSON text once it is parsed, in bytes.
fn parsed_bytes(json: &str) -> usize {
    let values = json.bytes().filter(|byte| b",:[".contains(byte)).count();
    json.len() + values * size_of::<serde_json::Value>()
}

/// Values with their sizes in bytes.
#[derive(Debug)]
struct Parsed<K, V>(Mutex<unsync::Cache<K, (Arc<V>, usize), Size>>);

struct Size;

impl<K, V> Weighter<K, (V, usize)> for Size {
    fn weight(&self, _: &K, (_, bytes): &(V, usize)) -> u64 {
        (ENTRY_BYTES + bytes) as u64
    }
}

impl<K: Eq + Hash, V> Default for Parsed<K, V> {
    fn default() -> Self {
        const TYPICAL_ENTRIES: usize = 16_384;
        Self(Mutex::new(unsync::Cache::with_weighter(TYPICAL_ENTRIES, BYTES_MAX, Size)))
    }
}

impl<K: Eq + Hash, V> Parsed<K, V> {
    fn get(&self, key: &K) -> Option<Arc<V>> {
        self.0.lock().get(key).map(|(value, _)| Arc::clone(value))
    }

    fn insert(&self, key: K, value: V, bytes: usize) -> Arc<V> {
        let value = Arc::new(value);
        self.0.lock().insert(key, (Arc::clone(&value), bytes));
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_entries_evict_each_other() {
        // Parsed, each list takes more than 700 KB.
        let list = format!("[{}0]", "0,".repeat(9_999));
        let source = format!(
            "name: w\ninputs: {{x: {{type: list, default: {list}}}}}\nsteps: [{{id: a, value: '1'}}]"
        );
        let (cache, mut definition) = (SpecCache::default(), crate::compile("w", &source).unwrap());
        let mut returned = Vec::new();
        for number in 0..120 {
            definition.hash = Digest([number; 32]);
            returned.push(Arc::downgrade(&cache.declared(&definition)));
        }
        let kept = returned.iter().filter(|declared| declared.strong_count() > 0).count();
        assert!((80..=93).contains(&kept), "{kept}");
    }
}
