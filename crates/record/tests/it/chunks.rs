//! The records of large values.

use std::sync::Arc;

use ids::{Digest, SessionId, Timestamp};
use machine::{Chunk, ChunkHoldersRow, Key, Row, SessionRow, ShardRow, split_value};

/// A chunk that is packed, and one that is not.
pub(crate) fn chunks() -> [Chunk; 2] {
    ["QUJDREVGRw", "{\"a\": 1}"].map(|text| Chunk::new(text.into()))
}

pub(crate) fn rows(id: SessionId, session: &SessionRow) -> Vec<(Key, Row)> {
    let digest = Digest([24; 32]);
    let holders =
        ChunkHoldersRow { holders: 401, text_len: 402, stored_len: 403, kept_until: Some(Timestamp(404)) };
    let mut session = session.clone();
    (session.usage.bytes, session.usage.chunks, session.limits.bytes) = (405, 406, 407);
    let shard = ShardRow { chunks: 408, chunk_bytes: 409, ..ShardRow::default() };
    let (manifest, _) = split_value(&"1".repeat(50).into());
    let mut rows = vec![
        (Key::Holding(id, digest), Row::Holding(410)),
        (Key::ChunkHolders(digest), Row::ChunkHolders(holders)),
        (Key::Session(id), Row::Session(Arc::new(session))),
        (Key::Shard, Row::Shard(Box::new(shard))),
        (Key::Item(id, ids::StepId::default(), 411), Row::Item(manifest)),
    ];
    rows.extend(chunks().map(|chunk| (Key::Chunk(digest), Row::Chunk(chunk))));
    rows
}
