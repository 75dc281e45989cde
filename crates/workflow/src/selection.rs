//! Which parts of its variables a text reads, and variables that have only those parts.
//!
//! In narrowed variables, a list or object that is not read as a whole is a JSON object with only the members that are
//! read; those of a list are named by their positions. The variable [`SHAPE`] says where that is so. A text yields the
//! same result as with whole variables, and fails if it fails with those, although its message may say less.

mod term;

use std::{cell::Cell, collections::BTreeMap};

use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use self::term::{Binary, KEY_BYTES_MAX, Scalar, Source, Term, Unary};
use crate::references::VARIABLES;

/// The variable that holds the [`Shape`] of narrowed variables. No text can name it.
pub const SHAPE: &str = "$shape";
/// Maximum number of keys in a path. What lies deeper is read as a whole.
const KEYS_MAX: usize = 32;
/// Maximum size of the term for which a name stands, in bytes.
const BOUND_BYTES_MAX: usize = 1 << 10;
/// How often the keys of a text can use such names. Each use is a copy of the term.
const BOUND_USES_MAX: usize = 64;

/// One step from a value to a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Key {
    /// A field, as in `a.name` or `a["name"]`.
    Name(String),
    /// An element, as in `a[3]`.
    Position(usize),
    /// A member that depends on the variables, as in `a[index + 1]`.
    Computed(Term),
    /// Any element, which a macro or a loop has given a name.
    Each,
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

    /// Whether [`Self::find`] can follow a path.
    pub(crate) fn can_find(keys: &[Key]) -> bool {
        keys.iter().all(|key| match key {
            Key::Name(_) | Key::Position(_) => true,
            Key::Computed(Term::Value(keys)) => Self::can_find(keys),
            Key::Computed(_) | Key::Each => false,
        })
    }

    /// The value at a path of variables with this shape, and its own shape if it is narrowed.
    pub(crate) fn find<'v>(&self, variables: &'v Value, keys: &[Key]) -> Option<(&'v Value, Option<&Self>)> {
        let (mut value, mut shape) = (variables, Some(self));
        for key in keys {
            let name = match key {
                Key::Name(name) => name.clone(),
                Key::Position(position) => position.to_string(),
                Key::Computed(Term::Value(keys)) => match self.find(variables, keys)?.0 {
                    Value::String(name) => name.clone(),
                    other => other.as_u64()?.to_string(),
                },
                Key::Computed(_) | Key::Each => return None,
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
    /// All that the text has bound to each other name so far, in whichever scope; `None` if that is unknown.
    bound: BTreeMap<String, Option<Term>>,
    bound_uses: Cell<usize>,
}

impl Selection {
    /// Adds a path, but not those from which its keys are computed.
    pub(crate) fn add(&mut self, keys: Vec<Key>, is_whole: bool) {
        self.paths.push(Path { keys, is_whole });
    }

    /// Notes that the text binds a name to a term, or to something else.
    pub(crate) fn bind(&mut self, name: &str, term: Option<Term>) {
        let variable = VARIABLES.into_iter().find(|variable| *variable == name);
        self.shadowed.extend(variable.filter(|variable| !self.shadowed.contains(variable)));
        let term = match (self.bound.remove(name), term) {
            (None, term) => term,
            (Some(Some(known)), Some(term)) if known == term => Some(term),
            (Some(Some(known)), Some(term)) => Some(Term::Either(vec![known, term])),
            _ => None,
        };
        self.bound.insert(name.to_owned(), term.filter(|term| term.bytes() <= BOUND_BYTES_MAX));
    }

    /// Notes that from here on, a name may also stand for what the text binds further down.
    pub(crate) fn distrust_names(&mut self) {
        self.bound_uses.set(BOUND_USES_MAX);
    }

    /// Where the search for a term begins.
    pub(crate) fn context(&self) -> Context<'_> {
        Context { selection: self, depth: 0, is_key: false }
    }

    /// The number of keys at the beginning of a path that certainly mean what the variables have.
    pub(crate) fn certain_len(&self, keys: &[Key]) -> usize {
        if matches!(keys.first(), Some(Key::Name(name)) if self.shadowed.contains(&name.as_str())) {
            return 0;
        }
        let is_certain = |key: &&Key| match key {
            Key::Computed(term) => term.all_paths(&|keys| self.certain_len(keys) == keys.len()),
            Key::Name(_) | Key::Position(_) | Key::Each => true,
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

/// Where a part of a text is within a term.
#[derive(Clone, Copy)]
pub(crate) struct Context<'a> {
    selection: &'a Selection,
    depth: usize,
    /// Whether it yields a key. Elsewhere, a bound name adds nothing: its value has been read as a whole.
    is_key: bool,
}

impl Context<'_> {
    /// That of an operand; `None` if it is too deep.
    pub(crate) fn deeper(self) -> Option<Self> {
        (self.depth < KEYS_MAX).then_some(Self { depth: self.depth + 1, ..self })
    }

    pub(crate) fn of_key(self) -> Self {
        Self { is_key: true, ..self }
    }

    /// What a name stands for.
    pub(crate) fn variable(self, name: &str) -> Option<Term> {
        let Selection { bound, bound_uses, .. } = self.selection;
        root(name).map(Term::Value).or_else(|| {
            let term =
                bound.get(name)?.as_ref().filter(|_| self.is_key && bound_uses.get() < BOUND_USES_MAX)?;
            bound_uses.set(bound_uses.get() + 1);
            Some(term.clone())
        })
    }
}

/// The path of a variable; `None` if there is none of this name.
pub(crate) fn root(name: &str) -> Option<Vec<Key>> {
    VARIABLES.contains(&name).then(|| vec![Key::Name(name.to_owned())])
}
