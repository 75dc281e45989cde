//! Spans on their way to the encoder. They borrow their strings, so that the frequent ones allocate nothing.

use ids::{Timestamp, TraceContext};
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;

use crate::attribute::Attribute;

/// A span to export.
#[derive(Clone, Copy)]
pub(super) struct Span<'a> {
    /// The parts of the name, which the encoder concatenates.
    pub(super) name: &'a [&'a str],
    pub(super) kind: SpanKind,
    pub(super) context: TraceContext,
    /// Span id of the parent; 0 for none.
    pub(super) parent: u64,
    pub(super) from: Timestamp,
    pub(super) to: Timestamp,
    pub(super) attributes: &'a [Attribute<'a>],
    /// The reason, if the operation failed.
    pub(super) failed: Option<&'a str>,
}

impl<'a> Span<'a> {
    /// A span for something inside this node, as a child of another span.
    pub(super) fn within(
        parent: TraceContext,
        context: TraceContext,
        name: &'a [&'a str],
        (from, to): (Timestamp, Timestamp),
    ) -> Self {
        let (kind, parent) = (SpanKind::Internal, parent.span);
        Self { name, kind, context, parent, from, to, attributes: &[], failed: None }
    }
}
