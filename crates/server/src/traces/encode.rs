//! Encodes spans as OTLP protobuf.
//!
//! Field numbers are those of `opentelemetry/proto/trace/v1/trace.proto` and `common/v1/common.proto`
//! (<https://github.com/open-telemetry/opentelemetry-proto>). The generated types would need a dozen allocations per
//! span, and four passes over them.

use opentelemetry::{InstrumentationScope, Key, Value};
use opentelemetry_proto::tonic::trace::v1::{SpanFlags, span::SpanKind, status::StatusCode};
use opentelemetry_sdk::Resource;
use prost::encoding::{WireType, encode_key, encode_varint, fixed32, fixed64, int32, int64};

use super::Span;

/// Sampled, with a parent that may be in another process.
const FLAGS: u32 = 1 | SpanFlags::ContextHasIsRemoteMask as u32 | SpanFlags::ContextIsRemoteMask as u32;

/// Appends a span as an element of `ScopeSpans.spans`.
pub(super) fn span(out: &mut Vec<u8>, span: &Span) {
    message(out, 2, |out| {
        bytes(out, 1, &span.context.trace.to_be_bytes());
        bytes(out, 2, &span.context.span.to_be_bytes());
        if span.parent != 0 {
            bytes(out, 4, &span.parent.to_be_bytes());
        }
        bytes(out, 5, span.name.as_bytes());
        int32::encode(6, &SpanKind::from(span.kind.clone()).into(), out);
        fixed64::encode(7, &span.from.0.saturating_mul(1_000), out);
        fixed64::encode(8, &span.to.max(span.from).0.saturating_mul(1_000), out);
        for pair in &span.attributes {
            attribute(out, 9, &pair.key, &pair.value);
        }
        if let Some(reason) = &span.failed {
            message(out, 15, |out| {
                bytes(out, 2, reason.as_bytes());
                int32::encode(3, &StatusCode::Error.into(), out);
            });
        }
        fixed32::encode(16, &FLAGS, out);
    });
}

/// An `ExportTraceServiceRequest` with the output of [`span`].
pub(super) fn request(resource: &Resource, scope: &InstrumentationScope, spans: &[u8]) -> Vec<u8> {
    let mut request = Vec::with_capacity(spans.len() + 1_024);
    message(&mut request, 1, |out| {
        message(out, 1, |out| resource.iter().for_each(|(key, value)| attribute(out, 1, key, value)));
        message(out, 2, |out| {
            message(out, 1, |out| {
                bytes(out, 1, scope.name().as_bytes());
                bytes(out, 2, scope.version().unwrap_or_default().as_bytes());
            });
            out.extend_from_slice(spans);
        });
    });
    request
}

/// Appends a `KeyValue`. Values other than integers are sent as text.
fn attribute(out: &mut Vec<u8>, field: u32, key: &Key, value: &Value) {
    message(out, field, |out| {
        bytes(out, 1, key.as_str().as_bytes());
        message(out, 2, |out| match value {
            Value::I64(number) => int64::encode(3, number, out),
            other => bytes(out, 1, other.as_str().as_bytes()),
        });
    });
}

fn bytes(out: &mut Vec<u8>, field: u32, bytes: &[u8]) {
    encode_key(field, WireType::LengthDelimited, out);
    encode_varint(bytes.len() as u64, out);
    out.extend_from_slice(bytes);
}

/// Appends a nested message. Its length precedes it and usually takes one byte; a longer one shifts the contents.
fn message(out: &mut Vec<u8>, field: u32, write: impl FnOnce(&mut Vec<u8>)) {
    encode_key(field, WireType::LengthDelimited, out);
    let at = out.len();
    out.push(0);
    write(out);
    let len = out.len() - at - 1;
    if let Ok(short @ ..0x80) = u8::try_from(len) {
        out[at] = short;
        return;
    }
    let mut varint = [0; 10];
    encode_varint(len as u64, &mut &mut varint[..]);
    out.splice(at..=at, varint.into_iter().take(prost::length_delimiter_len(len)));
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use ids::{Timestamp, TraceContext};
    use opentelemetry::{
        KeyValue,
        trace::{SpanContext, SpanKind, Status, TraceFlags, TraceState},
    };
    use opentelemetry_proto::{
        tonic::collector::trace::v1::ExportTraceServiceRequest,
        transform::trace::tonic::group_spans_by_resource_and_scope,
    };
    use opentelemetry_sdk::trace::{SpanData, SpanEvents, SpanLinks};
    use proptest::{collection::vec, prelude::*};
    use prost::Message as _;

    use super::*;

    fn any_span() -> impl Strategy<Value = Span> {
        // Lengths of one, two and three bytes.
        let text = || prop_oneof![8 => ".{0,80}", 1 => (16_300..16_400usize).prop_map(|len| "x".repeat(len))];
        let value = prop_oneof![text().prop_map(Value::from), any::<i64>().prop_map(Value::from)];
        let attributes = vec((".{0,40}", value).prop_map(|(key, value)| KeyValue::new(key, value)), 0..4);
        let kind = prop::sample::select(vec![SpanKind::Internal, SpanKind::Server, SpanKind::Client]);
        let ids = (any::<u128>(), any::<u64>(), prop_oneof![Just(0), any::<u64>()]);
        let time = || (0..1u64 << 53).prop_map(Timestamp);
        (text(), kind, ids, (time(), time()), attributes, prop::option::of(text())).prop_map(
            |(name, kind, (trace, span, parent), (from, to), attributes, failed)| {
                let context = TraceContext { trace, span, sampled: true };
                Span { name: name.into(), kind, context, parent, from, to, attributes, failed }
            },
        )
    }

    fn for_the_sdk(span: Span, scope: &InstrumentationScope) -> SpanData {
        let time = |at: Timestamp| SystemTime::UNIX_EPOCH + Duration::from_micros(at.0);
        let (trace, id) = (span.context.trace.into(), span.context.span.into());
        SpanData {
            span_context: SpanContext::new(trace, id, TraceFlags::SAMPLED, false, TraceState::default()),
            parent_span_id: span.parent.into(),
            parent_span_is_remote: true,
            span_kind: span.kind,
            name: span.name,
            start_time: time(span.from),
            end_time: time(span.to.max(span.from)),
            attributes: span.attributes,
            dropped_attributes_count: 0,
            events: SpanEvents::default(),
            links: SpanLinks::default(),
            status: span.failed.map_or(Status::Unset, Status::error),
            instrumentation_scope: scope.clone(),
        }
    }

    proptest! {
    #[test]
    fn requests_equal_those_of_the_sdk(spans in vec(any_span(), 1..5)) {
        let resource = Resource::builder().with_service_name("service").build();
        let scope = InstrumentationScope::builder("scope").with_version("1.2").build();
        let mut encoded = Vec::new();
        spans.iter().for_each(|one| span(&mut encoded, one));
        let mut ours = ExportTraceServiceRequest::decode(&*request(&resource, &scope, &encoded)).unwrap();
        // A missing status means the same as an empty one.
        for span in &mut ours.resource_spans[0].scope_spans[0].spans {
            span.status.get_or_insert_default();
        }
        let spans = spans.into_iter().map(|span| for_the_sdk(span, &scope)).collect();
        prop_assert_eq!(ours.resource_spans, group_spans_by_resource_and_scope(spans, &(&resource).into()));
    }
    }
}
