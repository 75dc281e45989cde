//! Trace contexts of a session's spans, derived deterministically, so that every node computes the same ones.
//!
//! The trace id is the client's, or else the unique part of the session id. Span ids are hashes of what the
//! spans cover. Format: W3C Trace Context, `traceparent` version 00 (<https://www.w3.org/TR/trace-context/>).

use core::{fmt, str};

use crate::{Dispatch, ParseError, SessionId, StepId};

/// Session label that stores the trace context supplied by the client.
pub const TRACE_LABEL: &str = "traceparent";

/// Kind of a step's span.
const STEP: u64 = 0;

/// A reference to a span.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct TraceContext {
    /// Trace id; not zero.
    pub trace: u128,
    /// Span id; not zero.
    pub span: u64,
    /// Whether the trace is sampled.
    pub sampled: bool,
}

impl TraceContext {
    /// A session's own span. `given` is the context supplied by its client.
    #[must_use]
    pub fn of_session(session: SessionId, given: Option<Self>) -> Self {
        let trace = given.map_or_else(|| session.unique().max(1), |given| given.trace);
        let [high, low] = halves(session.unique());
        let sampled = given.is_none_or(|given| given.sampled);
        Self { trace, span: mix(&[high, low]), sampled }
    }

    /// The span of one dispatch of a step, as a child of its session's span.
    #[must_use]
    pub fn of_step(self, step: StepId, dispatch: Dispatch) -> Self {
        let place = u64::from(step.scope.0) << 16 | u64::from(step.node);
        self.child(STEP, &[place, u64::from(dispatch.0)])
    }

    /// A child span of the given kind, distinguished by `numbers`. Kind 0 is that of steps.
    #[must_use]
    pub fn child(self, kind: u64, numbers: &[u64]) -> Self {
        let span = numbers.iter().fold(mix(&[self.span, kind]), |span, number| mix(&[span, *number]));
        Self { span, ..self }
    }
}

fn halves(number: u128) -> [u64; 2] {
    #[allow(clippy::cast_possible_truncation, reason = "truncation selects the lower half")]
    [(number >> 64) as u64, number as u64]
}

/// SplitMix64's finalizer over each number in turn (Steele, Lea and Flood, "Fast Splittable Pseudorandom Number
/// Generators", 2014). Never zero.
fn mix(numbers: &[u64]) -> u64 {
    let mut state = 0u64;
    for number in numbers {
        let mut z = (state ^ number).wrapping_add(0x9e37_79b9_7f4a_7c15);
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        state = z ^ (z >> 31);
    }
    state.max(1)
}

impl fmt::Display for TraceContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Every task has one, and `{:032x}` is several times slower.
        let mut text = *b"00-00000000000000000000000000000000-0000000000000000-00";
        write_hex(self.trace, &mut text[3..35]);
        write_hex(self.span.into(), &mut text[36..52]);
        write_hex(self.sampled.into(), &mut text[53..]);
        f.write_str(str::from_utf8(&text).map_err(|_| fmt::Error)?)
    }
}

fn write_hex(mut number: u128, out: &mut [u8]) {
    for digit in out.iter_mut().rev() {
        *digit = b"0123456789abcdef"[(number & 15) as usize];
        number >>= 4;
    }
}

impl str::FromStr for TraceContext {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let parse = || {
            let mut parts = text.split('-');
            let (version, trace, span, flags) = (parts.next()?, parts.next()?, parts.next()?, parts.next()?);
            let is_hex = |part: &str, len: usize| {
                part.len() == len
                    && part.bytes().all(|byte| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte))
            };
            // Later versions may append parts, but must keep these.
            let known = version != "00" || parts.next().is_none();
            if !(is_hex(version, 2)
                && version != "ff"
                && known
                && is_hex(trace, 32)
                && is_hex(span, 16)
                && is_hex(flags, 2))
            {
                return None;
            }
            let context = Self {
                trace: u128::from_str_radix(trace, 16).ok()?,
                span: u64::from_str_radix(span, 16).ok()?,
                sampled: u8::from_str_radix(flags, 16).ok()? & 1 == 1,
            };
            (context.trace != 0 && context.span != 0).then_some(context)
        };
        parse().ok_or_else(|| ParseError::new("a traceparent", "in the format of W3C Trace Context", text))
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString as _;

    use super::*;
    use crate::{RegionId, ScopeId, ShardId};

    #[test]
    fn trace_contexts_follow_the_w3c_format() {
        let text = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
        let context: TraceContext = text.parse().unwrap();
        assert_eq!((context.span, context.sampled), (0x00f0_67aa_0ba9_02b7, true));
        assert_eq!(context.to_string(), text);
        assert!(
            "01-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-00-more".parse::<TraceContext>().is_ok()
        );
        for other in [
            "",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7",
            "00-4BF92F3577B34DA6A3CE929D0E0E4736-00f067aa0ba902b7-01",
            "00-00000000000000000000000000000000-00f067aa0ba902b7-01",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-0000000000000000-01",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01-more",
            "ff-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
        ] {
            assert!(other.parse::<TraceContext>().is_err(), "{other}");
        }
    }

    #[test]
    fn span_ids_are_unique_within_a_session() {
        let session = SessionId::new(RegionId(0), ShardId(3), 77);
        let root = TraceContext::of_session(session, None);
        assert_eq!((root.trace, root.sampled), (77, true));
        let mut spans = alloc::collections::BTreeSet::from([root.span]);
        for node in 0..100 {
            for scope in 0..10 {
                for dispatch in 0..3 {
                    let step = StepId { scope: ScopeId(scope), node };
                    let context = root.of_step(step, Dispatch(dispatch));
                    assert!(spans.insert(context.span) && spans.insert(context.child(1, &[0]).span));
                }
            }
        }
        let given: TraceContext = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-00".parse().unwrap();
        let of_client = TraceContext::of_session(session, Some(given));
        assert_eq!((of_client.trace, of_client.span, of_client.sampled), (given.trace, root.span, false));
    }
}
