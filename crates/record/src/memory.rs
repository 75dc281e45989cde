//! Agent memory: its updates and rows.

use ids::{NamespaceId, Timestamp};
use machine::{
    Embedding, MemoryPolicy, MemoryRequest, MemoryRow, MemoryUpdate, MemoryUsageRow, NamespaceRow, NewMemory,
    NewVector,
};

use super::{
    common::{to_u16, to_u128},
    missing,
};
use proto::{
    envelope::Error,
    storage::{self, Empty, update_memory},
};

pub(super) fn encode_update(update: &MemoryUpdate) -> update_memory::Update {
    let request = |of: &MemoryRequest| {
        let id = of.id.to_be_bytes().to_vec().into();
        Some(update_memory::Request { id, repeatable_ms: of.repeatable_ms })
    };
    match update {
        MemoryUpdate::Configure(policy) => update_memory::Update::Configure(encode_policy(*policy)),
        MemoryUpdate::Write { request: of, records } => update_memory::Update::Write(update_memory::Write {
            request: request(of),
            records: records.iter().map(encode_record).collect(),
        }),
        MemoryUpdate::Remove { request: of, keys, if_version } => {
            update_memory::Update::Remove(update_memory::Remove {
                request: request(of),
                keys: keys.clone(),
                if_version: *if_version,
            })
        }
        MemoryUpdate::Copy { records } => {
            let entry = |(key, row): &(String, MemoryRow)| update_memory::copy::Entry {
                key: key.clone(),
                row: Some(encode_row(row)),
            };
            update_memory::Update::Copy(update_memory::Copy { records: records.iter().map(entry).collect() })
        }
        MemoryUpdate::Embed { id, model, vectors } => {
            let vectors = vectors.iter().map(|of| update_memory::Vector {
                key: of.key.clone(),
                change: of.change,
                vector: of.vector.clone(),
            });
            update_memory::Update::Embed(update_memory::Embed {
                id: id.0,
                model: model.clone(),
                vectors: vectors.collect(),
            })
        }
        MemoryUpdate::Delete => update_memory::Update::Delete(Empty {}),
    }
}

pub(super) fn decode_update(update: update_memory::Update) -> Result<MemoryUpdate, Error> {
    Ok(match update {
        update_memory::Update::Configure(policy) => MemoryUpdate::Configure(decode_policy(policy)?),
        update_memory::Update::Write(write) => MemoryUpdate::Write {
            request: decode_request(write.request)?,
            records: write.records.into_iter().map(decode_record).collect::<Result<_, _>>()?,
        },
        update_memory::Update::Remove(remove) => MemoryUpdate::Remove {
            request: decode_request(remove.request)?,
            keys: remove.keys,
            if_version: remove.if_version,
        },
        update_memory::Update::Copy(copy) => {
            let record = |of: update_memory::copy::Entry| {
                Ok::<_, Error>((of.key, decode_row(of.row.ok_or_else(|| missing("a record"))?)?))
            };
            MemoryUpdate::Copy { records: copy.records.into_iter().map(record).collect::<Result<_, _>>()? }
        }
        update_memory::Update::Embed(embed) => MemoryUpdate::Embed {
            id: NamespaceId(embed.id),
            model: embed.model,
            vectors: embed
                .vectors
                .into_iter()
                .map(|of| NewVector { key: of.key, change: of.change, vector: of.vector })
                .collect(),
        },
        update_memory::Update::Delete(_) => MemoryUpdate::Delete,
    })
}

fn decode_request(request: Option<update_memory::Request>) -> Result<MemoryRequest, Error> {
    let request = request.ok_or_else(|| missing("a request"))?;
    Ok(MemoryRequest { id: to_u128(&request.id)?, repeatable_ms: request.repeatable_ms })
}

fn encode_record(record: &NewMemory) -> update_memory::Record {
    update_memory::Record {
        key: record.key.clone(),
        content: record.content.clone(),
        metadata: record.metadata.clone(),
        importance: record.importance.into(),
        weight: record.weight.into(),
        long_term: record.long_term,
        ttl_ms: record.ttl_ms,
        expires_at: record.expires_at.map(|at| at.0),
        if_version: record.if_version,
    }
}

fn decode_record(record: update_memory::Record) -> Result<NewMemory, Error> {
    Ok(NewMemory {
        key: record.key,
        content: record.content,
        metadata: record.metadata,
        importance: to_u16(record.importance)?,
        weight: to_u16(record.weight)?,
        long_term: record.long_term,
        ttl_ms: record.ttl_ms,
        expires_at: record.expires_at.map(Timestamp),
        if_version: record.if_version,
    })
}

fn encode_policy(policy: MemoryPolicy) -> storage::MemoryPolicy {
    let MemoryPolicy { short_term_ms, long_term_ms, retention_ms, half_life_ms, limit, min_score } = policy;
    let (limit, min_score) = (limit.into(), min_score.into());
    storage::MemoryPolicy { short_term_ms, long_term_ms, retention_ms, half_life_ms, limit, min_score }
}

fn decode_policy(policy: storage::MemoryPolicy) -> Result<MemoryPolicy, Error> {
    let storage::MemoryPolicy { short_term_ms, long_term_ms, retention_ms, half_life_ms, limit, min_score } =
        policy;
    let (limit, min_score) = (to_u16(limit)?, to_u16(min_score)?);
    Ok(MemoryPolicy { short_term_ms, long_term_ms, retention_ms, half_life_ms, limit, min_score })
}

pub(super) fn encode_namespace(row: &NamespaceRow) -> storage::NamespaceRow {
    storage::NamespaceRow {
        tenant: row.tenant.clone(),
        name: row.name.clone(),
        created_at: row.created_at.0,
        policy: Some(encode_policy(row.policy)),
        change: row.change,
        forgotten: row.forgotten,
        records: row.records,
        bytes: row.bytes,
    }
}

pub(super) fn decode_namespace(row: storage::NamespaceRow) -> Result<NamespaceRow, Error> {
    Ok(NamespaceRow {
        tenant: row.tenant,
        name: row.name,
        created_at: Timestamp(row.created_at),
        policy: row.policy.map(decode_policy).transpose()?.unwrap_or_default(),
        change: row.change,
        forgotten: row.forgotten,
        records: row.records,
        bytes: row.bytes,
    })
}

pub(super) fn encode_row(row: &MemoryRow) -> storage::MemoryRow {
    storage::MemoryRow {
        change: row.change,
        version: row.version,
        written_at: row.written_at.0,
        expires_at: row.expires_at.map(|at| at.0),
        importance: row.importance.into(),
        content: row.content.clone(),
        metadata: row.metadata.clone(),
        embeddings: row
            .embeddings
            .iter()
            .map(|of| storage::Embedding { model: of.model.clone(), vector: of.vector.clone() })
            .collect(),
    }
}

pub(super) fn decode_row(row: storage::MemoryRow) -> Result<MemoryRow, Error> {
    Ok(MemoryRow {
        change: row.change,
        version: row.version,
        written_at: Timestamp(row.written_at),
        expires_at: row.expires_at.map(Timestamp),
        importance: to_u16(row.importance)?,
        content: row.content,
        metadata: row.metadata,
        embeddings: row
            .embeddings
            .into_iter()
            .map(|of| Embedding { model: of.model, vector: of.vector })
            .collect(),
    })
}

pub(super) fn encode_usage(row: &MemoryUsageRow) -> storage::MemoryUsageRow {
    let MemoryUsageRow { written, deleted, expired, records, bytes } = *row;
    storage::MemoryUsageRow { written, deleted, expired, records, bytes }
}

pub(super) fn decode_usage(row: storage::MemoryUsageRow) -> MemoryUsageRow {
    let storage::MemoryUsageRow { written, deleted, expired, records, bytes } = row;
    MemoryUsageRow { written, deleted, expired, records, bytes }
}
