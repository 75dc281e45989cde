//! The tokens of a call, from whatever its vendor reports.

use offload::offload;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use crate::{Request, Usage};

/// Tokens as the vendor counts them. It may report them in parts; the latest value counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) sent: Option<u64>,
    /// Tokens sent that were neither read from the cache nor written to it, for vendors that do not add them up.
    pub(crate) uncached: Option<u64>,
    pub(crate) received: Option<u64>,
    pub(crate) cached: Option<u64>,
    pub(crate) cache_written: Option<u64>,
    pub(crate) reasoning: Option<u64>,
    pub(crate) total: Option<u64>,
}

impl Counts {
    /// Merges newly reported counts. Some vendors write 0 for those that a chunk does not report.
    pub(crate) fn update(&mut self, reported: Self) {
        for (known, reported) in [
            (&mut self.sent, reported.sent),
            (&mut self.uncached, reported.uncached),
            (&mut self.received, reported.received),
            (&mut self.cached, reported.cached),
            (&mut self.cache_written, reported.cache_written),
            (&mut self.reasoning, reported.reasoning),
            (&mut self.total, reported.total),
        ] {
            *known = reported.filter(|count| *count > 0).or(*known).or(reported);
        }
    }

    /// All tokens that are billed. Missing counts are estimated from the sizes of the request and of the answer.
    pub(crate) fn usage(self, request_bytes: usize, answer_bytes: usize) -> Usage {
        let (cached, cache_written) = (self.cached.unwrap_or(0), self.cache_written.unwrap_or(0));
        let of_cache = cached.saturating_add(cache_written);
        let mut reasoning = self.reasoning.unwrap_or(0);
        // A count that is less than one of its parts does not include that part.
        let mut sent = match self.sent {
            Some(sent) if sent >= cached.max(cache_written) => Some(sent),
            sent => sent.or(self.uncached).map(|uncached| uncached.saturating_add(of_cache)),
        };
        let mut received = match self.received.unwrap_or(0) {
            received if received < reasoning => Some(received.saturating_add(reasoning)),
            _ => self.received,
        };
        if let (Some(known), Some(total)) = (sent, self.total) {
            // Some vendors bill reasoning, or the cache, in the total alone.
            let rest = total.saturating_sub(known).saturating_sub(received.unwrap_or(0));
            if received.is_some() && rest == of_cache && rest != reasoning {
                sent = Some(known + rest);
            } else {
                if received.is_some() && reasoning == 0 {
                    reasoning = rest;
                }
                received = Some(received.unwrap_or(0) + rest);
            }
        }
        // No text has 0 tokens: the vendor has not counted.
        let sent = sent.filter(|tokens| *tokens > 0 || request_bytes == 0);
        let received = received.filter(|tokens| *tokens > 0 || answer_bytes == 0);
        Usage {
            tokens_in: sent.unwrap_or_else(|| estimate(request_bytes)),
            tokens_out: received.unwrap_or_else(|| estimate(answer_bytes)),
            cached,
            cache_written,
            reasoning,
            estimated: sent.is_none() || received.is_none(),
        }
    }
}

/// About four bytes make a token.
fn estimate(bytes: usize) -> u64 {
    (bytes as u64).div_ceil(4)
}

/// What a server does with a prompt that exceeds its context.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Cutting {
    /// It has no context, and makes up its counts.
    Never,
    #[default]
    Unknown,
    /// It cuts the prompt, and cannot be told not to in this wire format.
    Known,
}

/// Whether the number of tokens that a server has read shows that it cut the prompt to its context.
///
/// Servers do so without a word, and only they can count tokens. But a cut prompt has as many as the context, which
/// is a power of two, or a few more than half of that; and a whole one has at least a token for each word.
/// Pictures and PDFs do not count towards that least number, because some models need very few tokens for them.
pub(super) fn is_cut(request: &Request, tokens_read: u64, cutting: Cutting) -> bool {
    if tokens_read < 511 {
        return false;
    }
    let fills_a_context = (tokens_read - 3..=tokens_read.saturating_add(1)).any(u64::is_power_of_two);
    let has_more_words = || {
        let words = || request.texts().flat_map(str::split_whitespace).count();
        offload(request.text_bytes(), words) as u64 > tokens_read
    };
    let seems_longer = || estimate(request.text_bytes()) > tokens_read;
    match cutting {
        Cutting::Never => false,
        Cutting::Unknown => tokens_read >= 2_047 && fills_a_context && has_more_words(),
        Cutting::Known => fills_a_context && seems_longer() || has_more_words(),
    }
}

/// Parses a token count. Vendors write 12, 12.0, "12" or null; anything else is ignored.
pub(crate) fn tokens<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    Ok(count(&Value::deserialize(deserializer)?))
}

/// The first token count that is found at one of these JSON pointers, unless a later one is not 0 as it is.
pub(crate) fn count_at(usage: &Value, pointers: &[&str]) -> Option<u64> {
    let counts = pointers.iter().filter_map(|pointer| count(usage.pointer(pointer)?));
    counts.reduce(|first, next| if first == 0 { next } else { first })
}

fn count(value: &Value) -> Option<u64> {
    const MAX: f64 = 9_007_199_254_740_992.0;
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "checked to be in 0..2^53")]
    let round = |number: f64| (0.0..MAX).contains(&number).then(|| number.round() as u64);
    match value {
        Value::Number(number) => number.as_u64().or_else(|| number.as_f64().and_then(round)),
        Value::String(text) => text.trim().parse().ok(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn missing_token_counts_are_estimated_and_marked() {
        let mut counts = Counts::default();
        let usage = counts.usage(400, 41);
        assert_eq!((usage.tokens_in, usage.tokens_out, usage.estimated), (100, 11, true));
        counts.update(Counts { sent: Some(0), received: Some(0), ..Counts::default() });
        assert_eq!(counts.usage(400, 41), usage);
        counts.update(Counts { sent: Some(7), received: Some(1), ..Counts::default() });
        counts.update(Counts { sent: Some(0), received: Some(9), reasoning: Some(4), ..Counts::default() });
        let usage = counts.usage(400, 41);
        assert_eq!((usage.tokens_in, usage.tokens_out, usage.reasoning, usage.estimated), (7, 9, 4, false));
    }

    #[test]
    fn token_counts_are_parsed_from_numbers_and_strings() {
        for (value, expected) in [
            (json!(12), Some(12)),
            (json!(12.0), Some(12)),
            (json!("12"), Some(12)),
            (json!(null), None),
            (json!(-1), None),
            (json!({}), None),
        ] {
            assert_eq!(count(&value), expected, "{value}");
        }
    }

    #[test]
    fn a_prompt_counts_as_cut_only_with_evidence() {
        let words = |count| Request { prompt: "parcel ".repeat(count), ..Request::default() };
        for (count, tokens_read, cutting, expected) in [
            (9_000, 4_096, Cutting::Unknown, true),
            (9_000, 2_050, Cutting::Unknown, true),
            (3_900, 4_096, Cutting::Known, true),
            (9_000, 6_000, Cutting::Known, true),
            (3_900, 4_096, Cutting::Unknown, false),
            (3_900, 4_500, Cutting::Known, false),
            (9_000, 7, Cutting::Known, false),
        ] {
            assert_eq!(is_cut(&words(count), tokens_read, cutting), expected, "{count} {tokens_read}");
        }
    }
}
