//! Values of agent memory.

use ids::{NamespaceId, Position, Timestamp};
use machine::{
    Embedding, Key, MemoryChangeRow, MemoryPolicy, MemoryRequest, MemoryRow, MemoryUpdate, MemoryUsageRow,
    NamespaceRow, NewMemory, NewVector, Row, ShardRow,
};

fn policy() -> MemoryPolicy {
    MemoryPolicy {
        short_term_ms: 126,
        long_term_ms: 127,
        retention_ms: 128,
        half_life_ms: 152,
        limit: 153,
        min_score: 154,
    }
}

pub(crate) fn updates() -> [MemoryUpdate; 6] {
    let record = NewMemory {
        key: "k".into(),
        content: "text".into(),
        metadata: "{}".into(),
        importance: 129,
        weight: 130,
        long_term: true,
        ttl_ms: 131,
        expires_at: None,
        if_version: Some(155),
    };
    [
        MemoryUpdate::Configure(policy()),
        MemoryUpdate::Write { request: MemoryRequest { id: 132, repeatable_ms: 146 }, records: vec![record] },
        MemoryUpdate::Remove {
            request: MemoryRequest { id: 133, repeatable_ms: 147 },
            keys: vec!["k".into()],
            if_version: Some(156),
        },
        MemoryUpdate::Copy { records: vec![("k".into(), row())] },
        MemoryUpdate::Delete,
        MemoryUpdate::Embed {
            id: NamespaceId(148),
            model: "p/m".into(),
            vectors: vec![NewVector { key: "k".into(), change: 145, vector: "1234".into() }],
        },
    ]
}

fn row() -> MemoryRow {
    MemoryRow {
        change: 140,
        version: 157,
        written_at: Timestamp(141),
        expires_at: Some(Timestamp(142)),
        importance: 143,
        content: "text".into(),
        metadata: "{}".into(),
        embeddings: Vec::new(),
    }
}

pub(crate) fn rows() -> Vec<(Key, Row)> {
    let id = NamespaceId(134);
    let namespace = NamespaceRow {
        tenant: "t".into(),
        name: "n".into(),
        created_at: Timestamp(135),
        policy: policy(),
        change: 136,
        forgotten: 137,
        records: 138,
        bytes: 139,
    };
    let record = row();
    let embeddings = vec![Embedding { model: "p/m".into(), vector: "1234".into() }];
    let embedded = MemoryRow { embeddings, ..record.clone() };
    vec![
        (Key::Memory(id, "e".into()), Row::Memory(Box::new(embedded))),
        (Key::Shard, Row::Shard(Box::new(ShardRow { namespaces: 144, ..ShardRow::default() }))),
        (
            Key::Shard,
            Row::Shard(Box::new(ShardRow {
                begin: Position(149),
                chain: 150,
                owner: 151,
                ..ShardRow::default()
            })),
        ),
        (Key::NamespaceName("t".into(), "n".into()), Row::NamespaceName(id)),
        (Key::Namespace(id), Row::Namespace(Box::new(namespace))),
        (Key::Memory(id, "k".into()), Row::Memory(Box::new(record))),
        (Key::MemoryChange(id, 140), Row::MemoryChange(MemoryChangeRow { key: "k".into(), removed: true })),
        (
            Key::MemoryUsage(id, 159),
            Row::MemoryUsage(MemoryUsageRow {
                written: 160,
                deleted: 161,
                expired: 162,
                records: 163,
                bytes: 164,
            }),
        ),
    ]
}
