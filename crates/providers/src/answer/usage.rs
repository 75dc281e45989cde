//! The tokens of a call, from whatever its vendor reports.

use offload::offload;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use crate::{Request, Usage};

/// The smallest context of a model, in tokens.
const SMALLEST_CONTEXT: u64 = 512;
/// Least size of a prompt whose count is held against any server, in tokens. Shorter ones fit the usual contexts, and
/// the mock servers of users' tests answer them with fixed counts.
const JUDGED_TOKENS_MIN: u64 = 1_000;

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

    /// Whether the vendor has counted the prompt.
    pub(crate) fn has_sent(self) -> bool {
        self.sent.or(self.uncached).is_some_and(|tokens| tokens > 0)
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
    /// It is told not to cut the prompt, but its older releases do so regardless.
    Forbidden,
    /// It cuts the prompt, and cannot be told not to in this wire format.
    Known,
}

/// Whether the number of tokens that a server has read shows that it cut the prompt to its context.
///
/// Servers do so without a word, and only they can count tokens. But a whole prompt has at least [`tokens_min`]. One
/// that has lost messages has any number, and one that is cut within a message has as many as the context, which is a
/// power of two, or a few more than half of that.
pub(super) fn is_cut(request: &Request, usage: &Usage, cutting: Cutting) -> bool {
    let (tokens_read, bytes) = (usage.tokens_in, request.text_bytes());
    if cutting == Cutting::Never || bytes as u64 <= tokens_read {
        return false;
    }
    let least = offload(bytes, || counted_unless_within(request, tokens_read)).unwrap_or(0);
    let fills = |context_min: u64| {
        tokens_read >= context_min - 1 && (tokens_read - 3..=tokens_read + 1).any(u64::is_power_of_two)
    };
    let is_below = least > tokens_read && least >= SMALLEST_CONTEXT;
    match cutting {
        Cutting::Never => false,
        Cutting::Unknown => {
            // Some vendors leave the cache out of their count.
            let most = tokens_read.saturating_add(usage.cached).saturating_add(usage.cache_written);
            is_below && fills(2_048) || least >= JUDGED_TOKENS_MIN && least / 3 * 2 > most
        }
        Cutting::Forbidden => is_below || fills(2_048) && bytes as u64 > 5 * tokens_read,
        Cutting::Known => is_below || fills(SMALLEST_CONTEXT) && estimate(bytes) > tokens_read,
    }
}

/// The sum of [`tokens_min`] over a request's texts; `None` if a quick look shows that it is at most `tokens`.
///
/// Every turn has the whole conversation, so the exact count would decode all its characters again each time.
fn counted_unless_within(request: &Request, tokens: u64) -> Option<u64> {
    let turns = request.turns.iter().map(|turn| {
        *turn.derived().tokens_min_bound.get_or_init(|| turn.texts().map(tokens_min_bound).sum())
    });
    let bound: usize = request.texts_around_turns().map(tokens_min_bound).chain(turns).sum();
    (bound as u64 > tokens).then(|| request.texts().map(tokens_min).sum::<usize>() as u64)
}

/// At least [`tokens_min`], and close to it for most texts: one for each place where a word may begin, and one for each
/// block of eight bytes without a space. It has no branch for a byte, so that many are compared at once.
fn tokens_min_bound(text: &str) -> usize {
    /// So few bytes that a count of them fits into one.
    const RUN_BYTES: usize = 128;
    const ONES: u64 = u64::from_ne_bytes([1; 8]);
    let bytes = text.as_bytes();
    let Some((_, following)) = bytes.split_first() else { return 0 };
    let is_space = |byte: u8| (byte == b' ') | (byte.wrapping_sub(b'\t') < 5);
    // All whitespace beyond ASCII begins with 0xC2, or with 0xE1 to 0xE3.
    let may_be_space = |byte: u8| (byte == 0xC2) | (byte.wrapping_sub(0xE1) < 3);
    let gaps = bytes.chunks(RUN_BYTES).zip(following.chunks(RUN_BYTES)).map(|(run, following)| {
        let pairs = run.iter().zip(following);
        let gaps = pairs.map(|(&byte, &next)| (is_space(byte) & !is_space(next)) | may_be_space(byte));
        usize::from(gaps.map(u8::from).fold(0_u8, u8::wrapping_add))
    });
    let blocks = bytes.as_chunks::<8>().0.iter().filter(|block| {
        // Spaces become zeros, and subtracting one sets a new top bit only if a byte is zero.
        let block = u64::from_ne_bytes(**block) ^ u64::from_ne_bytes([b' '; 8]);
        (block.wrapping_sub(ONES) & !block & (ONES << 7)) == 0
    });
    1 + gaps.sum::<usize>() + blocks.count()
}

/// The least number of tokens of a text: one for each word, or for every eight characters of a long one, because some
/// scripts and formats have no spaces. A character that repeats its predecessor may cost nothing.
///
/// Pictures and PDFs have no such number, because some models need very few tokens for them.
fn tokens_min(text: &str) -> usize {
    let changes =
        |word: &str| word.chars().zip(word.chars().skip(1)).filter(|(one, next)| one != next).count();
    text.split_whitespace().map(|word| if word.len() < 16 { 1 } else { (changes(word) / 8).max(1) }).sum()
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
    use proptest::{collection::vec, prelude::*};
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
            (9_000, 7, Cutting::Known, true),
            (9_000, 7, Cutting::Unknown, true),
            (9_000, 5_000, Cutting::Unknown, true),
            (9_000, 8_000, Cutting::Unknown, false),
            (9_000, 8_000, Cutting::Forbidden, true),
            (3_900, 4_096, Cutting::Forbidden, true),
            (2_500, 4_096, Cutting::Forbidden, false),
            (9_000, 7, Cutting::Never, false),
            (800, 7, Cutting::Unknown, false),
            (400, 7, Cutting::Known, false),
        ] {
            let usage = Usage { tokens_in: tokens_read, ..Usage::default() };
            assert_eq!(is_cut(&words(count), &usage, cutting), expected, "{count} {tokens_read}");
        }
        let beside_the_cache = Usage { tokens_in: 5_000, cached: 4_500, ..Usage::default() };
        assert!(!is_cut(&words(9_000), &beside_the_cache, Cutting::Unknown));
    }

    #[test]
    fn the_words_of_a_prompt_with_a_usual_count_are_not_counted() {
        for line in [
            "The tenant pays for the repairs that the inspection has found. ",
            "        let total = prices.iter().sum();\n",
            "Арендатор оплачивает ремонт. ",
            "租户支付修理费用",
        ] {
            let request = Request { prompt: line.repeat(1_000), ..Request::default() };
            let least = tokens_min(&request.prompt) as u64;
            assert_eq!(counted_unless_within(&request, estimate(request.prompt.len())), None, "{line}");
            assert_eq!(counted_unless_within(&request, least - 1), Some(least), "{line}");
        }
    }

    #[test]
    fn the_bound_knows_all_whitespace() {
        for space in ('\0'..=char::MAX).filter(|character| character.is_whitespace()) {
            assert!(tokens_min_bound(&format!("a{space}").repeat(300)) >= 300, "{space:?}");
        }
    }

    proptest! {
        #[test]
        fn the_bound_is_never_below_the_count(
            words in vec(r"[a-zé租の]{0,40}[ \t\n\x0B\x{A0}\x{2003}\x{3000}]{0,2}", 0..20),
        ) {
            let text = words.concat();
            prop_assert!(tokens_min_bound(&text) >= tokens_min(&text));
        }
    }

    #[test]
    fn texts_without_spaces_have_tokens_too() {
        assert_eq!(tokens_min("an internationalization"), 3);
        assert_eq!(tokens_min(&"租户支付修理费用".repeat(1_000)), 999);
        assert_eq!(tokens_min(&"-".repeat(9_000)), 1);
    }
}
