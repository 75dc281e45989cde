//! Finds the members of stored JSON without parsing it, and keeps the values that the steps of this node look into.

use std::{
    borrow::Cow,
    sync::{Arc, LazyLock},
};

use bytes::Bytes;
use hashbrown::HashMap;
use offload::{INLINE_BYTES_MAX, offload};
use parking_lot::Mutex;
use quick_cache::{Weighter, sync::Cache};

/// Size of all cached texts, in bytes: enough for two of the largest, or for one on a small node. An index adds four
/// bytes for each member of the long lists and objects that were looked into.
const CACHE_BYTES: u64 = 144 << 20;
/// So few that the cache does not divide its memory into parts, of which none would have room for a large value.
const VALUES_EXPECTED: usize = 32;
/// Size up to which a list or object is scanned anew each time, in bytes.
const SHORT_BYTES_MAX: usize = 1 << 10;

/// By stored form, which is the text itself or names its chunks by their hashes. So no entry is ever out of date.
static CACHE: LazyLock<Cache<Bytes, Arc<Indexed>, Size>> = LazyLock::new(|| {
    Cache::with_weighter(VALUES_EXPECTED, headroom::scaled(CACHE_BYTES).max(CACHE_BYTES / 2), Size)
});

#[derive(Clone)]
struct Size;

impl Weighter<Bytes, Arc<Indexed>> for Size {
    fn weight(&self, _: &Bytes, indexed: &Arc<Indexed>) -> u64 {
        indexed.text.len() as u64
    }
}

/// JSON text. A value in it is named by the offset at which it begins.
#[derive(Debug)]
pub(super) struct Indexed {
    pub(super) text: Bytes,
    /// The long lists and objects that were looked into.
    members: Mutex<HashMap<usize, Arc<Members>>>,
}

/// The members of a list or object.
#[derive(Debug)]
pub(super) struct Members {
    pub(super) is_list: bool,
    /// Where the elements begin; or the names of the fields, sorted by name.
    pub(super) starts: Vec<u32>,
}

impl Indexed {
    pub(super) fn new(text: Bytes) -> Arc<Self> {
        Arc::new(Self { text, members: Mutex::default() })
    }

    pub(super) fn cached(stored: &Bytes) -> Option<Arc<Self>> {
        CACHE.get(stored)
    }

    /// Caches a value whose text `content` reads. Of several threads that ask at once, only one does so.
    pub(super) fn load(stored: &Bytes, content: impl FnOnce(&Bytes) -> Option<Bytes>) -> Option<Arc<Self>> {
        // The stored form may be a slice of a whole log entry, which must not stay in memory with it.
        let stored = Bytes::copy_from_slice(stored);
        CACHE.get_or_insert_with(&stored, || content(&stored).map(Self::new).ok_or(())).ok()
    }

    /// Where the outermost value begins.
    pub(super) fn start(&self) -> usize {
        skip_space(&self.text, 0)
    }

    /// The text of a value.
    pub(super) fn slice(&self, at: usize) -> Option<&[u8]> {
        let near = self.until(at + INLINE_BYTES_MAX);
        let end = value_end(near, at).filter(|end| *end < near.len());
        let end = end.or_else(|| offload(self.text.len() - at, || value_end(&self.text, at)))?;
        self.text.get(at..end)
    }

    /// The members of a value; `None` unless it is a list or an object.
    pub(super) fn members(&self, at: usize) -> Option<Arc<Members>> {
        if !matches!(self.text.get(at), Some(b'[' | b'{')) {
            return None;
        }
        // Another thread may hold the lock for a long scan.
        let known = self.members.try_lock().and_then(|members| members.get(&at).cloned());
        known.or_else(|| scan(self.until(at + SHORT_BYTES_MAX), at).map(Arc::new)).or_else(|| {
            offload(self.text.len(), || {
                let mut members = self.members.lock();
                if let Some(known) = members.get(&at) {
                    return Some(Arc::clone(known));
                }
                let scanned = Arc::new(scan(&self.text, at)?);
                members.insert(at, Arc::clone(&scanned));
                Some(scanned)
            })
        })
    }

    /// Where the value of an object's field begins.
    pub(super) fn field(&self, object: &Members, name: &str) -> Option<usize> {
        let found =
            object.starts.binary_search_by(|start| (*name_at(&self.text, *start)).cmp(name.as_bytes()));
        after_name(&self.text, object.starts[found.ok()?] as usize)
    }

    fn until(&self, end: usize) -> &[u8] {
        &self.text[..end.min(self.text.len())]
    }
}

/// Finds the members of the list or object that begins at `start`. `None` if the text ends before it does.
fn scan(text: &[u8], start: usize) -> Option<Members> {
    let is_list = *text.get(start)? == b'[';
    let (mut starts, mut at) = (Vec::new(), skip_space(text, start + 1));
    while !matches!(*text.get(at)?, b']' | b'}') {
        starts.push(u32::try_from(at).ok()?);
        let value = if is_list { at } else { after_name(text, at)? };
        at = skip_space(text, value_end(text, value)?);
        if text.get(at) == Some(&b',') {
            at = skip_space(text, at + 1);
        }
    }
    if !is_list {
        // Of fields with the same name, the last one counts, as when the text is parsed.
        starts.reverse();
        starts.sort_by(|a, b| name_at(text, *a).cmp(&name_at(text, *b)));
        starts.dedup_by(|a, b| name_at(text, *a) == name_at(text, *b));
    }
    starts.shrink_to_fit();
    Some(Members { is_list, starts })
}

fn name_at(text: &[u8], at: u32) -> Cow<'_, [u8]> {
    let at = at as usize;
    string_end(text, at).and_then(|end| unquoted(&text[at..end])).unwrap_or_default()
}

/// The content of a JSON string; `None` for any other value.
pub(super) fn unquoted(json: &[u8]) -> Option<Cow<'_, [u8]>> {
    let inside = json.strip_prefix(b"\"")?.strip_suffix(b"\"")?;
    if !inside.contains(&b'\\') {
        return Some(Cow::Borrowed(inside));
    }
    serde_json::from_slice::<String>(json).ok().map(|text| Cow::Owned(text.into_bytes()))
}

/// Where the value begins that follows the name at `at`.
fn after_name(text: &[u8], at: usize) -> Option<usize> {
    let colon = skip_space(text, string_end(text, at)?);
    Some(skip_space(text, colon + 1))
}

fn skip_space(text: &[u8], at: usize) -> usize {
    at + text.get(at..).unwrap_or_default().iter().take_while(|byte| byte.is_ascii_whitespace()).count()
}

fn string_end(text: &[u8], start: usize) -> Option<usize> {
    let mut at = start + 1;
    loop {
        at += text.get(at..)?.iter().position(|byte| matches!(*byte, b'"' | b'\\'))?;
        if text[at] == b'"' {
            return Some(at + 1);
        }
        at += 2;
    }
}

fn value_end(text: &[u8], start: usize) -> Option<usize> {
    let (mut at, mut depth) = (start, 0_usize);
    loop {
        match *text.get(at)? {
            b'"' => at = string_end(text, at)?,
            b'[' | b'{' => (at, depth) = (at + 1, depth + 1),
            b']' | b'}' => (at, depth) = (at + 1, depth.checked_sub(1)?),
            _ if depth > 0 => at += 1,
            _ => {
                let is_inside =
                    |byte: &&u8| !matches!(**byte, b',' | b']' | b'}') && !byte.is_ascii_whitespace();
                return Some(at + 1 + text[at + 1..].iter().take_while(is_inside).count());
            }
        }
        if depth == 0 {
            return Some(at);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_found_as_a_parser_finds_them() {
        let long = "x".repeat(2 * SHORT_BYTES_MAX);
        let text = format!(
            r#" {{ "b" : [ 1.5e3 , "]\\\"", {{"c":[]}},null ], "\u0061":1, "long":"{long}", "a" : true }} "#
        );
        let indexed = Indexed::new(text.into());
        let object = indexed.members(indexed.start()).unwrap();
        assert_eq!((object.is_list, object.starts.len()), (false, 3));
        assert!(Arc::ptr_eq(&object, &indexed.members(indexed.start()).unwrap()), "it is scanned once");
        let text_at = |at: usize| std::str::from_utf8(indexed.slice(at).unwrap()).unwrap();
        assert_eq!(text_at(indexed.field(&object, "a").unwrap()), "true");
        assert_eq!(indexed.field(&object, "c"), None);
        let list = indexed.members(indexed.field(&object, "b").unwrap()).unwrap();
        let elements: Vec<&str> = list.starts.iter().map(|at| text_at(*at as usize)).collect();
        assert_eq!(elements, ["1.5e3", r#""]\\\"""#, r#"{"c":[]}"#, "null"]);
        assert_eq!(Indexed::new("12".into()).slice(0), Some(&b"12"[..]));
    }
}
