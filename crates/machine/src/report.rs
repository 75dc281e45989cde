//! What an agent step reports of its calls to models.

use alloc::{format, string::String, vec::Vec};

use crate::{Failure, Feature, ShardRow, Value};

/// Model calls and usage of an agent step.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Report {
    /// Provider that answered; empty if none did.
    pub provider: String,
    /// Model that answered.
    pub model: String,
    /// Total usage of all calls.
    pub usage: Usage,
    /// Every call, in order. The last one determined the result, unless the answer came from the cache.
    pub calls: Vec<Call>,
    /// Whether the answer came from the simulated vendor.
    pub simulated: bool,
    /// Breakdown of the token counts.
    pub token_details: TokenDetails,
    /// Set if the answer came from the cache. Calls of providers earlier in the chain have failed then. Since
    /// feature level 3.
    pub cached: Option<CachedAnswer>,
    /// What the model was asked and how it reasoned, as a JSON object that only the leader and clients read. It may be
    /// large.
    pub transcript: Option<Value>,
    /// If it [is from the endpoint](Self::is_from_endpoint): the budget keys for which that has counted the call.
    pub counted_keys: Vec<String>,
}

impl Report {
    /// The last answer that could not be used.
    #[must_use]
    pub fn unusable_answer(&self) -> Option<&str> {
        self.calls.iter().rev().find_map(|call| call.answer.as_deref())
    }

    /// Whether a worker has made the call through the OpenAI-compatible endpoint, whose session has counted it for the
    /// tenant.
    #[must_use]
    pub fn is_from_endpoint(&self) -> bool {
        matches!(&self.calls[..], [only] if only.charge.is_some_and(|charge| charge.pricing == Pricing::Endpoint))
    }

    /// Drops the charges of its calls below feature level 5, as the replicas of release 0.4 do.
    pub(crate) fn fit_to(&mut self, shard: &ShardRow) {
        if !shard.has(Feature::Ledger) {
            self.calls.iter_mut().for_each(|call| call.charge = None);
        }
    }

    /// Size of its transcript in its stored form, and of the answers and adjustments of its calls, in bytes.
    #[must_use]
    pub fn details_len(&self) -> usize {
        let texts = self.calls.iter().flat_map(|call| call.answer.iter().chain(&call.adjustments));
        texts.map(String::len).sum::<usize>() + self.transcript.as_ref().map_or(0, Value::len)
    }
}

/// An earlier answer that was used again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CachedAnswer {
    /// Time since the provider gave it, in milliseconds.
    pub age_ms: u64,
    /// What the call would have cost, in millionths of a US dollar.
    pub saved_microusd: u64,
}

/// Breakdown of token counts. Releases before feature level 3 cannot read it, so reports in shards below that
/// level must leave it at its default.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TokenDetails {
    /// Tokens sent that were read from a provider's cache.
    pub cached: u64,
    /// Tokens sent that were written to a provider's cache.
    pub cache_written: u64,
    /// Tokens received that were reasoning.
    pub reasoning: u64,
    /// Whether some counts are estimates because a provider did not report them.
    pub estimated: bool,
}

/// Usage of model calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Usage {
    /// Tokens sent.
    pub tokens_in: u64,
    /// Tokens received.
    pub tokens_out: u64,
    /// Cost in millionths of a US dollar.
    pub cost_microusd: u64,
}

impl core::ops::AddAssign for Usage {
    fn add_assign(&mut self, more: Self) {
        self.tokens_in = self.tokens_in.saturating_add(more.tokens_in);
        self.tokens_out = self.tokens_out.saturating_add(more.tokens_out);
        self.cost_microusd = self.cost_microusd.saturating_add(more.cost_microusd);
    }
}

impl core::ops::AddAssign for TokenDetails {
    fn add_assign(&mut self, more: Self) {
        self.cached = self.cached.saturating_add(more.cached);
        self.cache_written = self.cache_written.saturating_add(more.cache_written);
        self.reasoning = self.reasoning.saturating_add(more.reasoning);
        self.estimated = self.estimated || more.estimated;
    }
}

/// One call to a provider.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Call {
    /// The provider.
    pub provider: String,
    /// The model.
    pub model: String,
    /// Latency in milliseconds.
    pub latency_ms: u64,
    /// Why its result was not used; `None` for the call that was.
    pub failure: Option<Failure>,
    /// What the model wrote, if the call or the step failed with it.
    pub answer: Option<String>,
    /// What was left out or moved into the prompt, each in a sentence.
    pub adjustments: Vec<String>,
    /// What it used and cost. The charges of a report add up to its `usage`, so there is none if the call was
    /// not made, or if `CountStopped` has recorded it. Since feature level 5.
    pub charge: Option<Charge>,
}

/// What one call used, at the price of its moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Charge {
    /// Tokens and cost.
    pub usage: Usage,
    /// Breakdown of the token counts.
    pub token_details: TokenDetails,
    /// Where its price came from.
    pub pricing: Pricing,
    /// Whether it was stopped before its end, so that the vendor may have billed more.
    pub is_interrupted: bool,
}

/// Where the price of a call came from. Its number is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Pricing {
    /// No price is known, so the call appears free.
    #[default]
    Unpriced = 0,
    /// The configuration.
    Configured = 1,
    /// The built-in table of prices.
    Table = 2,
    /// A worker, which reported the cost itself.
    Reported = 3,
    /// The session with which the OpenAI-compatible endpoint has answered a worker.
    Endpoint = 4,
}

impl Pricing {
    /// All sources of prices.
    pub const ALL: [Self; 5] =
        [Self::Unpriced, Self::Configured, Self::Table, Self::Reported, Self::Endpoint];

    /// The name in the API.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Unpriced => "unpriced",
            Self::Configured => "configured",
            Self::Table => "table",
            Self::Reported => "reported",
            Self::Endpoint => "endpoint",
        }
    }
}

impl Call {
    /// Whether it has an answer or adjustments.
    #[must_use]
    pub fn has_details(&self) -> bool {
        self.answer.is_some() || !self.adjustments.is_empty()
    }
}

/// A text of up to `bytes_max` bytes as it is; of a longer one, that much of its beginning and its end.
#[must_use]
pub fn excerpt(text: &str, bytes_max: usize) -> String {
    if text.len() <= bytes_max {
        return text.into();
    }
    let (head, tail) =
        (text.floor_char_boundary(bytes_max / 2), text.ceil_char_boundary(text.len() - bytes_max / 2));
    format!("{}\n[{} bytes left out]\n{}", &text[..head], tail - head, &text[tail..])
}

#[cfg(test)]
mod tests {
    use ids::{Attempt, Digest, Dispatch, Seq, Timestamp};

    use super::*;
    use crate::{Event, EventData, event_digest};

    fn report(answer: Option<&str>, adjustments: &[&str]) -> Report {
        let adjustments = adjustments.iter().map(|text| (*text).into()).collect();
        let call = Call { answer: answer.map(String::from), adjustments, ..Call::default() };
        Report { calls: vec![call], ..Report::default() }
    }

    #[test]
    fn the_digest_of_an_event_covers_the_details_of_calls() {
        let digest = |report| {
            let (attempt, dispatch, started_at) = (Attempt(1), Dispatch(1), Timestamp(1));
            let report = Some(Box::new(report));
            let data = EventData::StepCompleted { attempt, dispatch, started_at, output: None, report };
            event_digest(Digest::default(), &Event { seq: Seq(1), at: started_at, step: None, data })
        };
        let reports = [
            report(None, &[]),
            report(Some(""), &[]),
            report(Some("ab"), &[]),
            report(None, &["ab"]),
            report(None, &["a", "b"]),
            Report { transcript: Some("{}".into()), ..report(None, &[]) },
            Report { transcript: Some("[]".into()), ..report(None, &[]) },
            Report { counted_keys: vec!["c1".into()], ..report(None, &[]) },
        ];
        assert_eq!(std::collections::BTreeSet::from(reports.map(digest)).len(), 8);
    }

    #[test]
    fn an_excerpt_has_both_ends_and_says_what_is_missing() {
        assert_eq!(excerpt("aébcdéf", 9), "aébcdéf");
        assert_eq!(excerpt("aébcdéf", 4), "a\n[7 bytes left out]\nf");
    }
}
