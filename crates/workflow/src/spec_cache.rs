//! Cache of what is parsed: the definitions of sources, the specifications of steps, and the declarations of workflows.

use std::{hash::Hash, sync::Arc};

use ids::Digest;
use machine::{Definition, Node, NodeKind, Wait};
use parking_lot::Mutex;
use quick_cache::{Weighter, unsync};

use crate::{Declared, Errors, Spec, Uses, compile, declared, digest, edits::Purposes};

/// Approximate memory of each of the caches, in bytes.
const BYTES_MAX: u64 = 64 << 20;
/// Approximate memory of an entry without its texts and values, in bytes.
const ENTRY_BYTES: usize = 1 << 10;

/// Definitions, and their parsed specifications and declarations.
#[derive(Debug, Default)]
pub struct SpecCache {
    definitions: Parsed<Digest, Definition>,
    specs: Parsed<(Digest, u16), Spec>,
    declared: Parsed<Digest, Declared>,
    uses: Parsed<Digest, Uses>,
    purposes: Parsed<Digest, Purposes>,
}

impl SpecCache {
    /// Returns the definition of a source, if it is cached.
    pub fn compiled(&self, source: &str) -> Option<Arc<Definition>> {
        self.definitions.get(&digest(source))
    }

    /// Compiles a source, unless its definition is cached.
    ///
    /// # Errors
    ///
    /// Those of [`compile`]. They are not cached.
    pub fn compile(&self, file: &str, source: &str) -> Result<Arc<Definition>, Errors> {
        if let Some(definition) = self.compiled(source) {
            return Ok(definition);
        }
        let definition = compile(file, source)?;
        let bytes = source.len() + definition.nodes.iter().map(node_bytes).sum::<usize>();
        Ok(self.definitions.insert(digest(source), definition, bytes))
    }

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

    /// Returns what a definition declares about its sessions, if that is cached.
    pub fn cached_declared(&self, definition: &Definition) -> Option<Arc<Declared>> {
        self.declared.get(&definition.hash)
    }

    /// Returns what a definition declares about its sessions. Parses its source, unless the result is cached.
    pub fn declared(&self, definition: &Definition) -> Arc<Declared> {
        self.cached_declared(definition).unwrap_or_else(|| {
            let declared = declared(&definition.source);
            // Not by the source, in which aliases can stand for large values.
            let defaults = declared.inputs.defaults().map(|default| parsed_bytes(&default.to_string()));
            let bytes = definition.source.len() + defaults.sum::<usize>();
            self.declared.insert(definition.hash, declared, bytes)
        })
    }

    /// Returns what the texts of a definition's `template` steps are for.
    pub fn purposes(&self, definition: &Definition) -> Arc<Purposes> {
        self.purposes.get(&definition.hash).unwrap_or_else(|| {
            self.purposes.insert(definition.hash, Purposes::new(definition), definition.source.len())
        })
    }

    /// Returns what a definition needs permission for, if that is cached.
    pub fn cached_uses(&self, definition: &Definition) -> Option<Arc<Uses>> {
        self.uses.get(&definition.hash)
    }

    /// Returns what a definition needs permission for. Compiles its source, unless the result is cached.
    pub fn uses(&self, definition: &Definition) -> Arc<Uses> {
        self.cached_uses(definition).unwrap_or_else(|| {
            let bytes = definition.nodes.iter().map(node_bytes).sum();
            self.uses.insert(definition.hash, Uses::find(&definition.source), bytes)
        })
    }
}

/// Approximate memory of a node, in bytes. The source does not bound it, because aliases can repeat long texts.
fn node_bytes(node: &Node) -> usize {
    let kind = match &node.kind {
        NodeKind::Task { queue: name } | NodeKind::Wait(Wait::Signal { name, .. }) => name.len(),
        NodeKind::Fork { branches: blocks } | NodeKind::Agent { tools: blocks, .. } => {
            blocks.iter().map(|block| size_of_val(block) + block.0.len()).sum()
        }
        NodeKind::Branch { cases, .. } => size_of_val(&cases[..]),
        NodeKind::Work
        | NodeKind::Map { .. }
        | NodeKind::Loop { .. }
        | NodeKind::Wait(_)
        | NodeKind::Child
        | NodeKind::Call
        | NodeKind::Memory => 0,
    };
    let edges = size_of_val(&node.after[..]) + size_of_val(&node.next[..]);
    size_of::<Node>()
        + node.name.len()
        + node.spec.len()
        + node.role.as_deref().map_or(0, str::len)
        + kind
        + edges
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
        Self(Mutex::new(unsync::Cache::with_weighter(BYTES_MAX, Size)))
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
    fn a_source_is_compiled_once() {
        let (cache, emails) = (SpecCache::default(), crate::task("emails"));
        assert_eq!(cache.compiled(&emails), None);
        let first = cache.compile("first.yaml", &emails).unwrap();
        assert_eq!(*first, compile("second.yaml", &emails).unwrap());
        assert!(Arc::ptr_eq(&first, &cache.compile("second.yaml", &emails).unwrap()));
        assert_eq!(cache.compile("first.yaml", &crate::task("reports")).unwrap().name, "reports");
        assert!(cache.compile("first.yaml", "steps: 1").is_err());
        assert_eq!(cache.compiled("steps: 1"), None);
    }

    #[test]
    fn names_of_branches_count_towards_the_size_of_a_node() {
        let mut node = compile("w", &crate::task("q")).unwrap().nodes.remove(0);
        node.kind = NodeKind::Fork { branches: vec![("b".repeat(10_000), 0); 3] };
        assert!((30_000..31_000).contains(&node_bytes(&node)));
    }

    #[test]
    fn large_entries_evict_each_other() {
        // Parsed, each list takes more than 700 KB.
        let list = format!("[{}0]", "0,".repeat(9_999));
        let source = format!(
            "name: w\ninputs: {{x: {{type: list, default: {list}}}}}\nsteps: [{{id: a, value: '1'}}]"
        );
        let (cache, mut definition) = (SpecCache::default(), compile("w", &source).unwrap());
        let mut returned = Vec::new();
        for number in 0..120 {
            definition.hash = Digest([number; 32]);
            returned.push(Arc::downgrade(&cache.declared(&definition)));
        }
        let kept = returned.iter().filter(|declared| declared.strong_count() > 0).count();
        assert!((80..=93).contains(&kept), "{kept}");
    }
}
