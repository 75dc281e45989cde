//! Encodes spans as OTLP protobuf.
//!
//! Field numbers are those of `opentelemetry/proto/trace/v1/trace.proto` and `common/v1/common.proto`
//! (<https://github.com/open-telemetry/opentelemetry-proto>). The generated types would need a dozen allocations per
//! span, and four passes over them.

use std::io::Write as _;

use bytes::BufMut as _;
use opentelemetry::InstrumentationScope;
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;
use opentelemetry_sdk::Resource;
use prost::encoding::{WireType, double, encode_key, encode_varint, encoded_len_varint, int32, int64};

use super::Span;
use crate::attribute::{Attribute, Value};

/// Sampled. Whether the parent is remote stays unknown, or receivers would take every span for the entry to a service.
const FLAGS: u32 = 1;
/// Size of the fields that have the same size in every span.
const FIXED_BYTES: usize = 54;

/// Appends a span as an element of `ScopeSpans.spans`.
pub(super) fn span(out: &mut Vec<u8>, span: &Span<'_>) {
    message(out, 2, |out| {
        out.extend_from_slice(&fixed_fields(span));
        if span.parent != 0 {
            bytes(out, 4, &span.parent.to_be_bytes());
        }
        message(out, 5, |out| span.name.iter().for_each(|part| out.extend_from_slice(part.as_bytes())));
        for pair in span.attributes {
            attribute(out, 9, *pair);
        }
        if let Some(reason) = span.failed {
            message(out, 15, |out| {
                bytes(out, 2, reason.as_bytes());
                int32::encode(3, &StatusCode::Error.into(), out);
            });
        }
    });
}

/// Ids, kind, times and flags. In an array they take a few stores, while a vector checks its capacity for each part.
fn fixed_fields(span: &Span<'_>) -> [u8; FIXED_BYTES] {
    let mut fields = [0; FIXED_BYTES];
    let mut out = &mut fields[..];
    out.put_slice(&[tag(1, WireType::LengthDelimited), 16]);
    out.put_u128(span.context.trace);
    out.put_slice(&[tag(2, WireType::LengthDelimited), 8]);
    out.put_u64(span.context.span);
    out.put_slice(&[tag(6, WireType::Varint), span.kind as u8]);
    out.put_u8(tag(7, WireType::SixtyFourBit));
    out.put_u64_le(span.from.0.saturating_mul(1_000));
    out.put_u8(tag(8, WireType::SixtyFourBit));
    out.put_u64_le(span.to.max(span.from).0.saturating_mul(1_000));
    encode_key(16, WireType::ThirtyTwoBit, &mut out);
    out.put_u32_le(FLAGS);
    fields
}

/// The start of an `ExportTraceServiceRequest`. It ends with `spans_len` bytes from [`span`], which need not be copied.
pub(super) fn request_head(resource: &Resource, scope: &InstrumentationScope, spans_len: usize) -> Vec<u8> {
    let enclose = |mut out: Vec<u8>, field, head: &[u8]| {
        header(&mut out, field, head.len() + spans_len);
        out.extend_from_slice(head);
        out
    };
    let (mut resource_spans, mut scope_spans) = (Vec::new(), Vec::new());
    message(&mut resource_spans, 1, |out| {
        for (key, value) in resource {
            attribute(out, 1, (key.as_str(), Value::Text(&value.as_str())));
        }
    });
    message(&mut scope_spans, 1, |out| {
        bytes(out, 1, scope.name().as_bytes());
        bytes(out, 2, scope.version().unwrap_or_default().as_bytes());
    });
    enclose(Vec::new(), 1, &enclose(resource_spans, 2, &scope_spans))
}

/// Appends a `KeyValue`.
fn attribute(out: &mut Vec<u8>, field: u8, (key, value): Attribute<'_>) {
    message(out, field, |out| {
        bytes(out, 1, key.as_bytes());
        message(out, 2, |out| match value {
            Value::Text(value) => bytes(out, 1, value.as_bytes()),
            // Writing to a vector cannot fail.
            Value::Id(id) => message(out, 1, |out| drop(write!(out, "{id}"))),
            Value::Number(number) => int64::encode(3, &number, out),
            Value::Double(number) => double::encode(4, &number, out),
            Value::Flag(flag) => out.extend_from_slice(&[tag(2, WireType::Varint), flag.into()]),
            Value::ListOfOne(text) => {
                message(out, 5, |out| message(out, 1, |out| bytes(out, 1, text.as_bytes())));
            }
        });
    });
}

#[inline]
fn bytes(out: &mut Vec<u8>, field: u8, bytes: &[u8]) {
    header(out, field, bytes.len());
    out.extend_from_slice(bytes);
}

/// Appends a field whose length is not known yet. That usually takes one byte; a longer one shifts the contents.
fn message(out: &mut Vec<u8>, field: u8, write: impl FnOnce(&mut Vec<u8>)) {
    header(out, field, 0);
    let start = out.len();
    write(out);
    let (end, len) = (out.len(), (out.len() - start) as u64);
    if let Ok(short @ ..0x80) = u8::try_from(len) {
        out[start - 1] = short;
        return;
    }
    let shift = encoded_len_varint(len) - 1;
    out.resize(end + shift, 0);
    out.copy_within(start..end, start + shift);
    encode_varint(len, &mut &mut out[start - 1..]);
}

/// Appends the tag and the length of a field.
#[inline]
fn header(out: &mut Vec<u8>, field: u8, len: usize) {
    let tag = tag(field, WireType::LengthDelimited);
    if let Ok(short @ ..0x80) = u8::try_from(len) {
        out.extend_from_slice(&[tag, short]);
    } else {
        out.push(tag);
        encode_varint(len as u64, out);
    }
}

/// The one-byte tag of fields 1 to 15 (<https://protobuf.dev/programming-guides/encoding/#structure>).
const fn tag(field: u8, wire_type: WireType) -> u8 {
    debug_assert!(field < 16);
    field << 3 | wire_type as u8
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime, UNIX_EPOCH};

    use ids::{Timestamp, TraceContext};
    use opentelemetry::{
        Array, KeyValue, Value as SdkValue,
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

    fn any_span() -> impl Strategy<Value = SpanData> {
        // Lengths of one, two and three bytes.
        let text = || prop_oneof![8 => ".{0,80}", 1 => (16_300..16_400usize).prop_map(|len| "x".repeat(len))];
        let value = prop_oneof![
            text().prop_map(SdkValue::from),
            any::<i64>().prop_map(SdkValue::from),
            (-2.0..2.0f64).prop_map(SdkValue::from),
            any::<bool>().prop_map(SdkValue::from),
            text().prop_map(|text| SdkValue::Array(Array::String(vec![text.into()]))),
        ];
        let attributes = vec((".{0,40}", value).prop_map(|(key, value)| KeyValue::new(key, value)), 0..4);
        let kind = prop::sample::select(vec![SpanKind::Internal, SpanKind::Server, SpanKind::Client]);
        let ids = (any::<u128>(), any::<u64>(), prop_oneof![Just(0), any::<u64>()]);
        let time = || (0..1u64 << 53).prop_map(|micros| UNIX_EPOCH + Duration::from_micros(micros));
        (text(), kind, ids, (time(), time()), attributes, prop::option::of(text())).prop_map(
            |(name, span_kind, (trace, id, parent), (start_time, end_time), attributes, failed)| SpanData {
                span_context: SpanContext::new(
                    trace.into(),
                    id.into(),
                    TraceFlags::SAMPLED,
                    false,
                    TraceState::NONE,
                ),
                parent_span_id: parent.into(),
                parent_span_is_remote: true,
                span_kind,
                name: name.into(),
                start_time,
                end_time,
                attributes,
                dropped_attributes_count: 0,
                events: SpanEvents::default(),
                links: SpanLinks::default(),
                status: failed.map_or(Status::Unset, Status::error),
                instrumentation_scope: scope(),
            },
        )
    }

    fn encode(out: &mut Vec<u8>, data: &SpanData) {
        let time = |at: SystemTime| {
            Timestamp(at.duration_since(UNIX_EPOCH).unwrap().as_micros().try_into().unwrap())
        };
        let attributes = data.attributes.iter().enumerate().map(|(number, KeyValue { key, value, .. })| {
            let value = match value {
                SdkValue::I64(value) => Value::Number(*value),
                SdkValue::F64(value) => Value::Double(*value),
                SdkValue::Bool(value) => Value::Flag(*value),
                SdkValue::Array(Array::String(texts)) => Value::ListOfOne(texts[0].as_str()),
                SdkValue::String(value) if number % 2 == 0 => Value::Text(value.as_str()),
                other => Value::Id(other),
            };
            (key.as_str(), value)
        });
        let context = TraceContext {
            trace: u128::from_be_bytes(data.span_context.trace_id().to_bytes()),
            span: u64::from_be_bytes(data.span_context.span_id().to_bytes()),
            sampled: true,
        };
        let ours = Span {
            name: &data.name.split_inclusive(' ').collect::<Vec<_>>(),
            kind: data.span_kind.clone().into(),
            context,
            parent: u64::from_be_bytes(data.parent_span_id.to_bytes()),
            from: time(data.start_time),
            to: time(data.end_time),
            attributes: &attributes.collect::<Vec<_>>(),
            failed: if let Status::Error { description } = &data.status { Some(description) } else { None },
        };
        span(out, &ours);
    }

    fn scope() -> InstrumentationScope {
        InstrumentationScope::builder("scope").with_version("1.2").build()
    }

    proptest! {
    #[test]
    fn requests_equal_those_of_the_sdk(mut spans in vec(any_span(), 1..5)) {
        let resource = Resource::builder().with_service_name("service").build();
        let mut encoded = Vec::new();
        for span in &mut spans {
            encode(&mut encoded, span);
            // Unlike the SDK, the encoder never lets a span end before it begins.
            span.end_time = span.end_time.max(span.start_time);
        }
        let request = [request_head(&resource, &scope(), encoded.len()), encoded].concat();
        let mut ours = ExportTraceServiceRequest::decode(&*request).unwrap();
        // A missing status means the same as an empty one.
        for span in &mut ours.resource_spans[0].scope_spans[0].spans {
            span.status.get_or_insert_default();
        }
        let mut theirs = group_spans_by_resource_and_scope(spans, &(&resource).into());
        // The SDK always knows whether a parent is remote, and says so above the flags of the trace.
        theirs[0].scope_spans[0].spans.iter_mut().for_each(|span| span.flags &= 0xff);
        prop_assert_eq!(ours.resource_spans, theirs);
    }
    }
}
