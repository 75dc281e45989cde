//! Large values. Their text is stored in chunks under the digests of their content, and rows have a manifest instead.
//!
//! A chunk is stored before anything refers to it. It stays while a session holds it or its grace period lasts.
//!
//! Chunks are rows and `PutChunk` is a command, so snapshots, backups, digests and standbys carry them like any other.
//!
//! - **Invariant:** a session holds every chunk that its events and items refer to.
//! - **Invariant:** a chunk without holders has a timer.

pub(crate) mod check;
pub(crate) mod holding;
pub(crate) mod lifetime;
pub(crate) mod manifest;
pub(crate) mod split;
mod values;

use alloc::vec::Vec;

use aws_lc_rs::digest::{SHA256, digest};
use base64::{Engine as _, engine::general_purpose::STANDARD_NO_PAD};
use bytes::Bytes;
use ids::{Digest, Timestamp};

/// A piece of a large value, as it is replicated and stored.
///
/// If its text is all base64, each group of four characters is packed into three bytes, and any others follow as they
/// are. That works wherever the text was cut.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chunk {
    text_len: u32,
    stored: Bytes,
}

impl Chunk {
    /// The chunk with this text.
    #[must_use]
    pub fn new(text: Bytes) -> Self {
        let text_len = u32::try_from(text.len()).unwrap_or(u32::MAX);
        let (groups, rest) = text.split_at(text.len() / 4 * 4);
        let packed = STANDARD_NO_PAD.decode(groups).ok().map(|mut packed| {
            packed.reserve_exact(rest.len());
            packed.extend_from_slice(rest);
            packed
        });
        Self { text_len, stored: packed.map_or(text, Bytes::from) }
    }

    /// The chunk with this [`Chunk::text_len`] and [`Chunk::stored`]; `None` if they do not fit together.
    #[must_use]
    pub fn from_stored(text_len: u32, stored: Bytes) -> Option<Self> {
        let len = text_len as usize;
        [len, len - len / 4].contains(&stored.len()).then_some(Self { text_len, stored })
    }

    /// Length of its text in bytes.
    #[must_use]
    pub fn text_len(&self) -> u32 {
        self.text_len
    }

    /// Its bytes, which may be packed.
    #[must_use]
    pub fn stored(&self) -> &Bytes {
        &self.stored
    }

    /// Its text.
    #[must_use]
    pub fn text(&self) -> Bytes {
        let len = self.text_len as usize;
        if self.stored.len() == len {
            return self.stored.clone();
        }
        let (packed, rest) = self.stored.split_at(len / 4 * 3);
        let mut text: Vec<u8> = STANDARD_NO_PAD.encode(packed).into_bytes();
        text.reserve_exact(rest.len());
        text.extend_from_slice(rest);
        text.into()
    }
}

/// The digest under which the chunk with this text is stored: its SHA-256.
#[must_use]
pub fn chunk_digest(text: &[u8]) -> Digest {
    let mut hashed = Digest::default();
    hashed.0.copy_from_slice(digest(&SHA256, text).as_ref());
    hashed
}

/// What keeps a chunk. It is apart from the bytes, which are written only once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChunkHoldersRow {
    /// Number of sessions and exchanges that hold the chunk.
    pub holders: u64,
    /// Length of its text in bytes.
    pub text_len: u32,
    /// Its size as it is stored, in bytes.
    pub stored_len: u32,
    /// Time of its timer. Until then it stays even without holders.
    pub kept_until: Option<Timestamp>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base64_is_packed_wherever_it_was_cut() {
        let text = Bytes::from_static(b"JVBERi0xLjQKJcfs+/8Ajw");
        for (from, to) in (0..4).flat_map(|from| (18..=22).map(move |to| (from, to))) {
            let (piece, len) = (text.slice(from..to), to - from);
            let chunk = Chunk::new(piece.clone());
            assert_eq!((chunk.stored().len(), chunk.text()), (len - len / 4, piece));
            assert_eq!(Chunk::from_stored(chunk.text_len(), chunk.stored().clone()), Some(chunk));
        }
    }

    #[test]
    fn other_text_stays_as_it_is() {
        for text in ["", "abc", "QUI=", "QQ==QUJD", "two words", "\"QUJDQUJD\"", "QUJD-_JD"] {
            let chunk = Chunk::new(text.into());
            assert_eq!((chunk.stored().clone(), chunk.text()), (Bytes::from(text), Bytes::from(text)));
        }
        assert_eq!(Chunk::from_stored(8, Bytes::from_static(b"12345")), None);
    }
}
