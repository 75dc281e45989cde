//! Manifests: the stored form of large values.
//!
//! A manifest is a byte 0, with which no JSON text begins, and one or more extents. Each is `digest ‖ offset u32 ‖
//! length u32`, with big-endian numbers that refer to the chunk's text.

use alloc::{collections::BTreeSet, vec, vec::Vec};

use ids::Digest;

use crate::{Read, Value};

const EXTENT_BYTES: usize = 40;

/// Size of the shortest manifest. A shorter text is never worth replacing.
pub(super) const MANIFEST_BYTES_MIN: usize = 1 + EXTENT_BYTES;

/// A range of a chunk's text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Extent {
    pub(super) chunk: Digest,
    pub(super) offset: u32,
    pub(super) len: u32,
}

impl Extent {
    pub(super) fn end(&self) -> u32 {
        self.offset.saturating_add(self.len)
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (chunk, rest) = bytes.split_first_chunk::<32>()?;
        let (offset, len) = (*rest.first_chunk::<4>()?, *rest.last_chunk::<4>()?);
        Some(Self { chunk: Digest(*chunk), offset: u32::from_be_bytes(offset), len: u32::from_be_bytes(len) })
    }
}

/// Whether a stored value is a manifest, and not JSON text.
#[must_use]
pub fn is_chunked(value: &Value) -> bool {
    value.first() == Some(&0) && value.len() % EXTENT_BYTES == 1 && value.len() >= MANIFEST_BYTES_MIN
}

/// Length of the JSON text of a stored value, in bytes.
#[must_use]
pub fn value_len(value: &Value) -> usize {
    if is_chunked(value) { extents(value).map(|extent| extent.len as usize).sum() } else { value.len() }
}

/// The chunks that a stored value refers to, each once, in the order of their first use.
#[must_use]
pub fn chunk_digests(value: &Value) -> Vec<Digest> {
    let mut seen = BTreeSet::new();
    extents(value).map(|extent| extent.chunk).filter(|chunk| seen.insert(*chunk)).collect()
}

/// A manifest for each extent of a manifest, so that its text can be read one chunk at a time.
#[must_use]
pub fn split_manifest(value: &Value) -> Vec<Value> {
    extents(value).map(|extent| encode(core::iter::once(extent))).collect()
}

/// The extents of a manifest; none for JSON text.
pub(super) fn extents(value: &Value) -> impl Iterator<Item = Extent> {
    let encoded: &[u8] = if is_chunked(value) { &value[1..] } else { &[] };
    encoded.chunks(EXTENT_BYTES).filter_map(Extent::decode)
}

pub(super) fn encode(extents: impl Iterator<Item = Extent>) -> Value {
    let mut bytes = vec![0];
    for Extent { chunk, offset, len } in extents {
        bytes.extend_from_slice(&chunk.0);
        bytes.extend_from_slice(&offset.to_be_bytes());
        bytes.extend_from_slice(&len.to_be_bytes());
    }
    bytes.into()
}

/// See [`Read::write_content`].
pub(crate) fn write_content<R: Read + ?Sized>(
    tables: &R,
    value: &Value,
    sink: &mut dyn FnMut(&[u8]) -> bool,
) -> Option<bool> {
    if !is_chunked(value) {
        return Some(sink(value));
    }
    for extent in extents(value) {
        let text = tables.chunk(extent.chunk)?;
        if !sink(text.get(extent.offset as usize..extent.end() as usize)?) {
            return Some(false);
        }
    }
    Some(true)
}

/// See [`Read::content`].
pub(crate) fn content<R: Read + ?Sized>(tables: &R, value: &Value) -> Option<Value> {
    if !is_chunked(value) {
        return Some(value.clone());
    }
    let mut text = Vec::with_capacity(value_len(value).min(crate::limits::LARGE_VALUE_BYTES_MAX));
    write_content(tables, value, &mut |piece| {
        text.extend_from_slice(piece);
        true
    })?;
    Some(text.into())
}
