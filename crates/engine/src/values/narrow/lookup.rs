//! Follows the paths of a text through the variables of a step, to the members that its keys may name.
//!
//! A value that cannot be read leaves its key unknown. The error shows when the variables are written, because those
//! include whatever a key is computed from.

use std::cell::Cell;

use machine::Read;
use serde_json::Value;
use workflow::selection::{KEY_BYTES_MAX, Key, Path, Scalar, Source};

use super::{JsonWriter, Member, Part, Values, Wanted};

/// Maximum number of values that the keys of one step take to compute. Further keys are unknown.
const WORK_MAX: usize = 8_192;

pub(super) struct Lookup<'l, 'a, R> {
    values: &'l Values<'a, R>,
    root: &'l Part<'a>,
    work_left: Cell<usize>,
}

impl<'l, 'a, R: Read> Lookup<'l, 'a, R> {
    pub(super) fn new(values: &'l Values<'a, R>, root: &'l Part<'a>) -> Self {
        Self { values, root, work_left: Cell::new(WORK_MAX) }
    }

    /// Adds what a path reads. `wanted` is the value to which its first `depth` keys lead.
    pub(super) fn want(&self, path: &Path, depth: usize, wanted: &mut Wanted) {
        if wanted.is_whole {
            return;
        }
        let Some(key) = path.keys.get(depth) else {
            wanted.is_whole = path.is_whole;
            return;
        };
        let Some(members) = self.members(&path.keys[..depth], key) else {
            wanted.is_whole = true;
            return;
        };
        for member in members {
            self.want(path, depth + 1, wanted.members.entry(member).or_default());
        }
    }

    /// The members of `operand` that a key may name; `None` if it is for the library to say what the key means.
    fn members(&self, operand: &[Key], key: &Key) -> Option<Vec<Member>> {
        let term = match key {
            Key::Name(name) => return Some(vec![Member::Name(name.clone())]),
            Key::Position(position) => return Some(vec![Member::Position(*position)]),
            Key::Each => {
                let len = self.list_len(operand)?;
                self.spend(len)?;
                return Some((0..len).map(Member::Position).collect());
            }
            Key::Computed(term) => term,
        };
        let member = |key: Scalar| match key {
            Scalar::Text(name) => Some(Member::Name(name)),
            Scalar::Integer(position @ 0..) => usize::try_from(position).ok().map(Member::Position),
            Scalar::Integer(from_end) => {
                let position = self.list_len(operand)?.checked_add_signed(isize::try_from(from_end).ok()?)?;
                Some(Member::Position(position))
            }
        };
        term.candidates(self)?.into_iter().map(member).collect()
    }

    /// The length of the one list to which a path leads.
    fn list_len(&self, keys: &[Key]) -> Option<usize> {
        let [list] = <[Part<'a>; 1]>::try_from(self.parts(keys)?).ok()?;
        let (is_list, len) = self.values.open(list).ok()?.size()?;
        is_list.then_some(len)
    }

    /// The values to which a path may lead; `None` unless all of them exist.
    fn parts(&self, keys: &[Key]) -> Option<Vec<Part<'a>>> {
        let mut parts = vec![self.root.clone()];
        for (depth, key) in keys.iter().enumerate() {
            let members = self.members(&keys[..depth], key)?;
            self.spend(parts.len() * members.len())?;
            let mut inner = Vec::new();
            for part in parts {
                let part = self.values.open(part).ok()?;
                for member in &members {
                    inner.push(part.member(member)?);
                }
            }
            parts = inner;
        }
        Some(parts)
    }
}

impl<'a, R: Read> Source for Lookup<'_, 'a, R> {
    fn values(&self, keys: &[Key]) -> Option<Vec<Scalar>> {
        let scalar = |part: &Part<'a>| {
            let mut json = JsonWriter::bounded(KEY_BYTES_MAX);
            self.values.write_part(part, &mut json).ok()?;
            match serde_json::from_slice(&json.text).ok()? {
                Value::String(text) => Some(Scalar::Text(text)),
                other => other.as_i64().map(Scalar::Integer),
            }
        };
        self.parts(keys)?.iter().map(scalar).collect()
    }

    fn sizes(&self, keys: &[Key]) -> Option<Vec<Scalar>> {
        let size = |part: Part<'a>| {
            let (_, len) = self.values.open(part).ok()?.size()?;
            i64::try_from(len).ok().map(Scalar::Integer)
        };
        self.parts(keys)?.into_iter().map(size).collect()
    }

    fn spend(&self, values: usize) -> Option<()> {
        self.work_left.set(self.work_left.get().checked_sub(values.max(1))?);
        Some(())
    }
}
