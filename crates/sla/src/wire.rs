//! Cells as the messages that nodes and routers exchange.

use machine::Usage;

use crate::{Counts, Histogram, Indicator, Kind, Series, SeriesRef, Span, Spending, message, packed};

/// The length of a slot in seconds; `None` for a month.
#[must_use]
pub fn seconds(span: Span) -> Option<u32> {
    match span {
        Span::Minute => Some(60),
        Span::Hour => Some(3_600),
        Span::Day => Some(86_400),
        Span::Month => None,
    }
}

/// The span whose slots have this length in seconds.
#[must_use]
pub fn span(length: u32) -> Option<Span> {
    Span::ALL.into_iter().find(|span| seconds(*span) == Some(length))
}

pub(crate) fn encode(series: SeriesRef<'_>, counts: &Counts) -> message::Series {
    let Counts { good, bad, ref durations, spending } = *counts;
    let label = |(name, value): &(String, String)| message::series::Label {
        name: name.clone(),
        value: value.clone(),
    };
    // Release 0.4 drops the failures and the cost of a series of durations that lacks a histogram, even an empty one.
    let has_histogram = Kind::from(series.indicator) == Kind::Durations || !durations.is_empty();
    message::Series {
        indicator: series.indicator.name().to_owned(),
        tenant: series.tenant.to_owned(),
        workflow: series.workflow.to_owned(),
        version: series.version,
        root_workflow: series.root_workflow.to_owned(),
        role: series.role.to_owned(),
        provider: series.provider.to_owned(),
        model: series.model.to_owned(),
        node: series.node.to_owned(),
        labels: series.labels.iter().map(label).collect(),
        good,
        bad,
        sum: durations.sum,
        max: durations.max,
        durations: if has_histogram { packed::pack(durations.iter()) } else { bytes::Bytes::new() },
        tokens_in: spending.usage.tokens_in,
        tokens_out: spending.usage.tokens_out,
        cost_microusd: spending.usage.cost_microusd,
        tokens_cached: spending.tokens_cached,
        tokens_cache_written: spending.tokens_cache_written,
        tokens_reasoning: spending.tokens_reasoning,
        calls: spending.calls,
        unpriced_calls: spending.unpriced_calls,
        estimated_calls: spending.estimated_calls,
        interrupted_calls: spending.interrupted_calls,
        repeated_attempts: spending.repeated_attempts,
        cache_hits: spending.cache_hits,
        saved_microusd: spending.saved_microusd,
    }
}

/// Returns `None` for an indicator or an encoding of durations that this release does not know.
pub(crate) fn decode(sent: &message::Series) -> Option<(Series, Counts)> {
    let series = Series {
        indicator: Indicator::named(&sent.indicator)?,
        tenant: sent.tenant.clone(),
        workflow: sent.workflow.clone(),
        version: sent.version,
        root_workflow: sent.root_workflow.clone(),
        role: sent.role.clone(),
        provider: sent.provider.clone(),
        model: sent.model.clone(),
        node: sent.node.clone(),
        labels: sent.labels.iter().map(|label| (label.name.clone(), label.value.clone())).collect(),
    };
    let mut durations = Histogram::default();
    if !sent.durations.is_empty() {
        for (micros, count) in packed::unpack(sent.durations.clone())? {
            durations.record_n(micros, count);
        }
    }
    (durations.sum, durations.max) = (sent.sum, durations.max.max(sent.max));
    let spending = Spending {
        usage: Usage {
            tokens_in: sent.tokens_in,
            tokens_out: sent.tokens_out,
            cost_microusd: sent.cost_microusd,
        },
        tokens_cached: sent.tokens_cached,
        tokens_cache_written: sent.tokens_cache_written,
        tokens_reasoning: sent.tokens_reasoning,
        calls: sent.calls,
        unpriced_calls: sent.unpriced_calls,
        estimated_calls: sent.estimated_calls,
        interrupted_calls: sent.interrupted_calls,
        repeated_attempts: sent.repeated_attempts,
        cache_hits: sent.cache_hits,
        saved_microusd: sent.saved_microusd,
    };
    Some((series, Counts { good: sent.good, bad: sent.bad, durations, spending }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Sample, testing::spent};

    #[test]
    fn a_cell_arrives_unchanged() {
        let labels = [("team".to_owned(), "a".to_owned())];
        let agents = SeriesRef::new(Indicator::AgentResponse);
        let series = SeriesRef {
            workflow: "w",
            version: 2,
            root_workflow: "r",
            model: "m",
            labels: &labels,
            ..agents
        };
        let mut counts = Counts::default();
        counts.record(&spent(5));
        assert_eq!(
            packed::unpack(encode(series, &counts).durations),
            Some(Vec::new()),
            "release 0.4 needs it"
        );
        for micros in (0..200).map(|step| step * step * step * 997) {
            counts.record(&Sample::duration(micros));
        }
        assert_eq!(decode(&encode(series, &counts)), Some((series.to_series(), counts)));
    }
}
