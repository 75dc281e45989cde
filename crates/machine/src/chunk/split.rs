//! Cuts texts into chunks. Proposers do this; applying a command does not.
//!
//! The content decides where a chunk ends (FastCDC), so a document has the same chunks in whatever value it is, apart
//! from its ends. Other sizes or another algorithm would give a repeated request another manifest.

use alloc::{vec, vec::Vec};
use core::ops::Range;

use bytes::Bytes;
use fastcdc::v2020::FastCDC;
use ids::Digest;

use super::manifest::{self, Extent, MANIFEST_BYTES_MIN};
use crate::{Value, chunk_digest, limits::CHUNK_BYTES_MAX};

const CHUNK_BYTES_MIN: usize = 32 << 10;
const CHUNK_BYTES_MEAN: usize = 128 << 10;

/// Texts that are cut into chunks together: a single one as it is, several as a JSON list.
///
/// The list is never assembled, because that would double the memory that its items take.
#[derive(Debug)]
pub struct Split {
    /// The texts and the punctuation between them, each with its offset.
    parts: Vec<(usize, Bytes)>,
    /// Where the texts are.
    texts: Vec<Range<usize>>,
    /// Where the chunks are.
    chunks: Vec<Range<usize>>,
}

impl Split {
    /// Finds the ends of the chunks, which reads all the texts.
    #[must_use]
    pub fn new(texts: &[Bytes]) -> Self {
        let mut split = Self { parts: Vec::new(), texts: Vec::new(), chunks: Vec::new() };
        let is_list = texts.len() > 1;
        for (index, text) in texts.iter().enumerate() {
            if is_list {
                split.push(Bytes::from_static(if index == 0 { b"[" } else { b"," }));
            }
            let range = split.push(text.clone());
            split.texts.push(range);
        }
        if is_list {
            split.push(Bytes::from_static(b"]"));
        }
        let (mut start, end) = (0, split.end());
        while start < end {
            let window = split.slice(start..end.min(start + CHUNK_BYTES_MAX));
            let first = FastCDC::new(&window, CHUNK_BYTES_MIN, CHUNK_BYTES_MEAN, CHUNK_BYTES_MAX).next();
            let len = first.map_or(window.len(), |chunk| chunk.length);
            split.chunks.push(start..start + len);
            start += len;
        }
        split
    }

    fn end(&self) -> usize {
        self.parts.last().map_or(0, |(start, part)| start + part.len())
    }

    fn push(&mut self, part: Bytes) -> Range<usize> {
        let start = self.end();
        self.parts.push((start, part));
        start..self.end()
    }

    /// Copies only if the range has several parts.
    fn slice(&self, range: Range<usize>) -> Bytes {
        let first = self.parts.partition_point(|(start, part)| start + part.len() <= range.start);
        let parts = self.parts[first..].iter().take_while(|(start, _)| *start < range.end);
        let pieces: Vec<Bytes> = parts
            .map(|(start, part)| {
                part.slice(range.start.saturating_sub(*start)..part.len().min(range.end - start))
            })
            .collect();
        if let [only] = &pieces[..] {
            return only.clone();
        }
        let mut joined = Vec::with_capacity(range.len());
        pieces.iter().for_each(|piece| joined.extend_from_slice(piece));
        joined.into()
    }

    /// Number of chunks.
    #[must_use]
    pub fn chunk_count(&self) -> usize {
        self.chunks.len()
    }

    /// The text of a chunk.
    ///
    /// # Panics
    ///
    /// There is no chunk with this index.
    #[must_use]
    pub fn chunk(&self, index: usize) -> Bytes {
        self.slice(self.chunks[index].clone())
    }

    /// The stored form of each text, given the digest of each chunk. The shortest texts stay as they are.
    #[must_use]
    pub fn values(&self, digests: &[Digest]) -> Vec<Value> {
        let narrow = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
        let value = |text: &Range<usize>| {
            if text.len() <= MANIFEST_BYTES_MIN {
                return self.slice(text.clone());
            }
            let first = self.chunks.partition_point(|chunk| chunk.end <= text.start);
            let chunks = self.chunks.iter().zip(digests).skip(first);
            manifest::encode(chunks.take_while(|(chunk, _)| chunk.start < text.end).map(|(chunk, digest)| {
                let (start, end) = (text.start.max(chunk.start), text.end.min(chunk.end));
                Extent { chunk: *digest, offset: narrow(start - chunk.start), len: narrow(end - start) }
            }))
        };
        self.texts.iter().map(value).collect()
    }
}

/// The manifest of a text and the texts of its chunks, however short it is. A text that is shorter than any manifest is
/// returned as it is.
#[must_use]
pub fn split_value(text: &Bytes) -> (Value, Vec<Bytes>) {
    if text.len() <= MANIFEST_BYTES_MIN {
        return (text.clone(), vec![]);
    }
    let split = Split::new(core::slice::from_ref(text));
    let chunks: Vec<Bytes> = (0..split.chunk_count()).map(|index| split.chunk(index)).collect();
    let digests: Vec<Digest> = chunks.iter().map(|chunk| chunk_digest(chunk)).collect();
    (split.values(&digests).pop().unwrap_or_default(), chunks)
}
