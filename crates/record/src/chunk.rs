//! Chunks of large values.

use ids::Timestamp;
use machine::{Chunk, ChunkHoldersRow};

use proto::{envelope::Error, storage};

pub(super) fn encode(chunk: &Chunk) -> storage::Chunk {
    storage::Chunk { text_len: chunk.text_len(), stored: chunk.stored().clone() }
}

pub(super) fn decode(chunk: storage::Chunk) -> Result<Chunk, Error> {
    Chunk::from_stored(chunk.text_len, chunk.stored)
        .ok_or_else(|| Error::Body("the bytes of a chunk do not fit its length".into()))
}

pub(super) fn encode_holders(row: &ChunkHoldersRow) -> storage::ChunkHoldersRow {
    let ChunkHoldersRow { holders, text_len, stored_len, kept_until } = *row;
    storage::ChunkHoldersRow { holders, text_len, stored_len, kept_until: kept_until.map(|at| at.0) }
}

pub(super) fn decode_holders(row: storage::ChunkHoldersRow) -> ChunkHoldersRow {
    let storage::ChunkHoldersRow { holders, text_len, stored_len, kept_until } = row;
    ChunkHoldersRow { holders, text_len, stored_len, kept_until: kept_until.map(Timestamp) }
}
