//! Which parts of its variables a text reads, and variables that have only those parts.
//!
//! In narrowed variables, a list or object that is not read as a whole is a JSON object with only the members that are
//! read; those of a list are named by their positions. The variable [`SHAPE`] says where that is so. A text yields the
//! same result as with whole variables, and fails if it fails with those, although its message may say less.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::references::VARIABLES;

/// The variable that holds the [`Shape`] of narrowed variables. No text can name it.
pub const SHAPE: &str = "$shape";
/// Maximum number of keys in a path. What lies deeper is read as a whole.
pub(crate) const KEYS_MAX: usize = 32;

/// One step from a value to a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Key {
    /// A field, as in `a.name` or `a["name"]`.
    Name(String),
    /// An element, as in `a[3]`.
    Position(usize),
    /// The member that the value at another path names, as in `a[index]`.
    Computed(Vec<Key>),
}

/// A part of the variables that a text reads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Path {
    /// The name of a variable, and the way from there.
    pub keys: Vec<Key>,
    /// Whether the members of the value matter, and not only their number or that it exists.
    pub is_whole: bool,
}

/// A list or object of which only some members are present.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shape {
    /// Whether it is a list.
    pub is_list: bool,
    /// The number of its members, with those that are left out.
    pub len: usize,
    /// Those of its members that are narrowed as well.
    pub narrowed: BTreeMap<String, Shape>,
}

impl Shape {
    /// The shape of variables; `None` if they are whole.
    pub(crate) fn read(variables: &Value) -> Option<Self> {
        Self::deserialize(variables.get(SHAPE)?).ok()
    }

    /// The value at a path of variables with this shape, and its own shape if it is narrowed.
    pub(crate) fn find<'v>(&self, variables: &'v Value, keys: &[Key]) -> Option<(&'v Value, Option<&Self>)> {
        let (mut value, mut shape) = (variables, Some(self));
        for key in keys {
            let name = match key {
                Key::Name(name) => name.clone(),
                Key::Position(position) => position.to_string(),
                Key::Computed(keys) => match self.find(variables, keys)?.0 {
                    Value::String(name) => name.clone(),
                    other => other.as_u64()?.to_string(),
                },
            };
            value = match value {
                Value::Array(items) => items.get(name.parse::<usize>().ok()?)?,
                other => other.get(&name)?,
            };
            shape = shape.and_then(|shape| shape.narrowed.get(&name));
        }
        Some((value, shape))
    }
}

/// Collects the paths of a text during a walk over its syntax tree.
#[derive(Debug, Default)]
pub(crate) struct Selection {
    paths: Vec<Path>,
    /// The variables whose names the text gives to values of its own, wherever it does so.
    shadowed: Vec<&'static str>,
}

impl Selection {
    pub(crate) fn add(&mut self, keys: Vec<Key>, is_whole: bool) {
        for key in &keys {
            if let Key::Computed(keys) = key {
                self.add(keys.clone(), true);
            }
        }
        self.paths.push(Path { keys, is_whole });
    }

    /// Notes that the text binds a name.
    pub(crate) fn bind(&mut self, name: &str) {
        self.shadowed.extend(VARIABLES.into_iter().find(|variable| *variable == name));
    }

    /// The number of keys at the beginning of a path that certainly mean what the variables have.
    pub(crate) fn certain_len(&self, keys: &[Key]) -> usize {
        if matches!(keys.first(), Some(Key::Name(name)) if self.shadowed.contains(&name.as_str())) {
            return 0;
        }
        let is_certain = |key: &&Key| match key {
            Key::Computed(keys) => self.certain_len(keys) == keys.len(),
            Key::Name(_) | Key::Position(_) => true,
        };
        keys.iter().take_while(is_certain).count()
    }

    /// The paths. Where one is uncertain, the value around that place is read as a whole.
    pub(crate) fn paths(&self) -> Vec<Path> {
        let certain = |path: &Path| {
            let len = self.certain_len(&path.keys).min(KEYS_MAX);
            Path { keys: path.keys[..len.max(1)].to_vec(), is_whole: path.is_whole || len < path.keys.len() }
        };
        self.paths.iter().map(certain).collect()
    }
}

/// The path of a variable; `None` if there is none of this name.
pub(crate) fn root(name: &str) -> Option<Vec<Key>> {
    VARIABLES.contains(&name).then(|| vec![Key::Name(name.to_owned())])
}
