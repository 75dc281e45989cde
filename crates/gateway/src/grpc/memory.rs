//! Agent memory over gRPC.

use ::api::{
    ApiError,
    memory::{
        ChangesQuery, NamespaceInfo, NewRecord, Record, RecordMatch, SearchBody, Settings, Usage,
        VerifiedMemory,
    },
};
use proto::api::{self, memory_service_server::MemoryService};
use serde::de::{
    DeserializeOwned, IntoDeserializer as _,
    value::{Error as Unknown, StrDeserializer},
};
use serde_json::{Map, Value};
use tonic::{Request, Response};

use super::{
    Reply, Service,
    convert::{optional, page_size, parse_json},
};
use crate::audit;

/// Maximum length of an unknown name that an error quotes, in characters.
const QUOTED_CHARS_MAX: usize = 60;

/// Parses one of several names; an empty one stands for none.
fn name<T: DeserializeOwned>(field: &str, name: &str) -> Result<Option<T>, ApiError> {
    if name.is_empty() {
        return Ok(None);
    }
    let name: String = name.chars().take(QUOTED_CHARS_MAX).collect();
    let text: StrDeserializer<'_, Unknown> = name.as_str().into_deserializer();
    T::deserialize(text).map(Some).map_err(|error| ApiError::invalid(format!("{field}: {error}")))
}

fn parse_object(field: &str, text: &str) -> Result<Map<String, Value>, ApiError> {
    match parse_json(field, text)? {
        Value::Null => Ok(Map::new()),
        Value::Object(object) => Ok(object),
        _ => Err(ApiError::invalid(format!("{field}: expected a JSON object"))),
    }
}

fn to_namespace(of: NamespaceInfo) -> api::Namespace {
    let settings = api::MemorySettings {
        preset: String::new(),
        short_term_ms: Some(of.short_term_ms),
        long_term_ms: Some(of.long_term_ms),
        retention_ms: Some(of.retention_ms),
        half_life_ms: Some(of.half_life_ms),
        limit: Some(of.limit.into()),
        min_score: Some(of.min_score),
    };
    api::Namespace {
        name: of.name,
        region: of.region.unwrap_or_default(),
        records: of.records,
        bytes: of.bytes,
        created_at: of.created_at.to_string(),
        settings: Some(settings),
    }
}

fn to_record(of: Record) -> api::Record {
    api::Record {
        key: of.key,
        version: of.version,
        content: of.content,
        metadata_json: of.metadata.to_string(),
        importance: of.importance,
        written_at: of.written_at,
        expires_at: of.expires_at.unwrap_or_default(),
        score: None,
    }
}

fn to_match(found: RecordMatch) -> api::Record {
    api::Record { score: Some(found.score), ..to_record(found.record) }
}

fn to_period(of: Usage) -> api::get_usage_response::Period {
    let Usage { from, written, deleted, expired, records, bytes } = of;
    api::get_usage_response::Period { from: from.to_string(), written, deleted, expired, records, bytes }
}

fn new_record(of: api::NewRecord) -> Result<NewRecord, ApiError> {
    Ok(NewRecord {
        key: optional(of.key),
        content: of.content,
        metadata: optional(of.metadata_json).map(|text| parse_json("metadata_json", &text)).transpose()?,
        importance: of.importance,
        reason: name("reason", &of.reason)?,
        long_term: of.long_term,
        ttl_ms: of.ttl_ms,
        expires_at: optional(of.expires_at),
        if_version: of.if_version,
    })
}

#[tonic::async_trait]
impl MemoryService for Service {
    async fn list_namespaces(
        &self,
        request: Request<api::ListNamespacesRequest>,
    ) -> Reply<api::ListNamespacesResponse> {
        let tenant = self.tenant(&request)?;
        let request = request.into_inner();
        let cursor = optional(request.cursor);
        let page =
            self.gateway.memory.namespaces(&tenant, cursor.as_deref(), page_size(request.limit)).await?;
        Ok(Response::new(api::ListNamespacesResponse {
            namespaces: page.namespaces.into_iter().map(to_namespace).collect(),
            next_cursor: page.next_cursor.unwrap_or_default(),
            missing_regions: page.missing_regions,
        }))
    }

    async fn get_namespace(&self, request: Request<api::GetNamespaceRequest>) -> Reply<api::Namespace> {
        let tenant = self.tenant(&request)?;
        let namespace = self.gateway.memory.namespace(&tenant, &request.into_inner().name).await?;
        Ok(Response::new(to_namespace(namespace)))
    }

    async fn configure_namespace(
        &self,
        request: Request<api::ConfigureNamespaceRequest>,
    ) -> Reply<api::Namespace> {
        let tenant = self.tenant(&request)?;
        audit::name(request.extensions(), &request.get_ref().name);
        let api::ConfigureNamespaceRequest { name: namespace, settings } = request.into_inner();
        let of = settings.unwrap_or_default();
        let settings = Settings {
            preset: name("preset", &of.preset)?,
            short_term_ms: of.short_term_ms,
            long_term_ms: of.long_term_ms,
            retention_ms: of.retention_ms,
            half_life_ms: of.half_life_ms,
            limit: of.limit.map(|limit| limit as usize),
            min_score: of.min_score,
        };
        let configured = self.gateway.memory.configure_memory(&tenant, &namespace, &settings).await?;
        Ok(Response::new(to_namespace(configured)))
    }

    async fn copy_namespace(
        &self,
        request: Request<api::CopyNamespaceRequest>,
    ) -> Reply<api::CopyNamespaceResponse> {
        let tenant = self.tenant(&request)?;
        audit::name(request.extensions(), &request.get_ref().name);
        let api::CopyNamespaceRequest { name, to } = request.into_inner();
        let copied = self.gateway.memory.copy_memory(&tenant, &name, &to).await?;
        Ok(Response::new(api::CopyNamespaceResponse { records: copied.records, change: copied.change }))
    }

    async fn verify_namespace(
        &self,
        request: Request<api::VerifyNamespaceRequest>,
    ) -> Reply<api::VerifyNamespaceResponse> {
        let tenant = self.tenant(&request)?;
        audit::name(request.extensions(), &request.get_ref().name);
        let found = self.gateway.memory.verify_memory(&tenant, &request.into_inner().name).await?;
        let VerifiedMemory { records, in_redis, wrong, wrong_keys, .. } = found;
        Ok(Response::new(api::VerifyNamespaceResponse { records, in_redis, wrong, wrong_keys }))
    }

    async fn reindex_namespace(
        &self,
        request: Request<api::ReindexNamespaceRequest>,
    ) -> Reply<api::ReindexNamespaceResponse> {
        let tenant = self.tenant(&request)?;
        audit::name(request.extensions(), &request.get_ref().name);
        self.gateway.memory.reindex_memory(&tenant, &request.into_inner().name).await?;
        Ok(Response::new(api::ReindexNamespaceResponse {}))
    }

    async fn delete_namespace(
        &self,
        request: Request<api::DeleteNamespaceRequest>,
    ) -> Reply<api::DeleteNamespaceResponse> {
        let tenant = self.tenant(&request)?;
        audit::name(request.extensions(), &request.get_ref().name);
        self.gateway.memory.delete_namespace(&tenant, &request.into_inner().name).await?;
        Ok(Response::new(api::DeleteNamespaceResponse {}))
    }

    async fn write_records(
        &self,
        request: Request<api::WriteRecordsRequest>,
    ) -> Reply<api::WriteRecordsResponse> {
        let tenant = self.tenant(&request)?;
        let api::WriteRecordsRequest { namespace, records } = request.into_inner();
        let records = records.into_iter().map(new_record).collect::<Result<Vec<_>, _>>()?;
        let keys = self.gateway.memory.write_records(&tenant, &namespace, records).await?;
        Ok(Response::new(api::WriteRecordsResponse { keys }))
    }

    async fn get_record(&self, request: Request<api::GetRecordRequest>) -> Reply<api::Record> {
        let tenant = self.tenant(&request)?;
        let api::GetRecordRequest { namespace, key } = request.into_inner();
        Ok(Response::new(to_record(self.gateway.memory.record(&tenant, &namespace, &key).await?)))
    }

    async fn list_records(
        &self,
        request: Request<api::ListRecordsRequest>,
    ) -> Reply<api::ListRecordsResponse> {
        let tenant = self.tenant(&request)?;
        let of = request.into_inner();
        let cursor = optional(of.cursor);
        let memory = &self.gateway.memory;
        let page = memory
            .records(&tenant, &of.namespace, &of.prefix, cursor.as_deref(), page_size(of.limit))
            .await?;
        Ok(Response::new(api::ListRecordsResponse {
            records: page.records.into_iter().map(to_record).collect(),
            next_cursor: page.next_cursor.unwrap_or_default(),
        }))
    }

    async fn delete_record(
        &self,
        request: Request<api::DeleteRecordRequest>,
    ) -> Reply<api::DeleteRecordResponse> {
        let tenant = self.tenant(&request)?;
        let api::DeleteRecordRequest { namespace, key, if_version } = request.into_inner();
        self.gateway.memory.delete_record(&tenant, &namespace, key, if_version).await?;
        Ok(Response::new(api::DeleteRecordResponse {}))
    }

    async fn search_records(
        &self,
        request: Request<api::SearchRecordsRequest>,
    ) -> Reply<api::SearchRecordsResponse> {
        let tenant = self.tenant(&request)?;
        let of = request.into_inner();
        let query = SearchBody {
            text: of.text,
            prefix: of.prefix,
            context: of.context,
            metadata: parse_object("metadata_json", &of.metadata_json)?,
            limit: of.limit.map(|limit| limit as usize),
            min_score: of.min_score,
            half_life_ms: of.half_life_ms,
        };
        let found = self.gateway.memory.search_memory(&tenant, &of.namespace, query).await?;
        Ok(Response::new(api::SearchRecordsResponse {
            records: found.records.into_iter().map(to_match).collect(),
            degraded: found.degraded.unwrap_or_default(),
        }))
    }

    async fn list_changes(
        &self,
        request: Request<api::ListChangesRequest>,
    ) -> Reply<api::ListChangesResponse> {
        let tenant = self.tenant(&request)?;
        let api::ListChangesRequest { namespace, after, wait_ms } = request.into_inner();
        let query = ChangesQuery { after, wait_ms };
        let found = self.gateway.memory.next_memory_changes(&tenant, &namespace, query).await?;
        let changes = found.changes.into_iter().map(|change| api::list_changes_response::Change {
            key: change.key,
            record: change.record.map(to_record),
        });
        let (next, complete) = (found.next, found.complete);
        Ok(Response::new(api::ListChangesResponse { changes: changes.collect(), next, complete }))
    }

    async fn get_usage(&self, request: Request<api::GetUsageRequest>) -> Reply<api::GetUsageResponse> {
        let tenant = self.tenant(&request)?;
        let api::GetUsageRequest { namespace, by } = request.into_inner();
        let by = name("by", &by)?.unwrap_or_default();
        let usage = self.gateway.memory.memory_usage(&tenant, &namespace, by).await?;
        Ok(Response::new(api::GetUsageResponse { periods: usage.into_iter().map(to_period).collect() }))
    }
}
