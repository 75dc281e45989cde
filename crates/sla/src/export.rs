//! Takes the objectives of a region and their cells to a router, which adds up all regions.

use ids::Timestamp;
use prost::Message as _;

use crate::{
    Cell, Detail, Indicator, Measured, Objective, Outage, Plan, Series, Span, Statistic, Takeover, Window,
    indicator::{at_root, selects},
    message, release_0_4, wire,
};

/// What a region has sent.
#[derive(Debug, Default)]
pub struct Export {
    /// Its objectives.
    pub objectives: Vec<Objective>,
    /// Its measurements, with uptime in seconds.
    pub measured: Measured,
}

/// Whether a router needs a series for an objective: it is covered, or is that of a descendant of its workflow.
#[must_use]
pub fn is_needed(objective: &Objective, series: &Series) -> bool {
    objective.covers(series)
        || at_root(series.as_ref()).is_some_and(|root| selects(&objective.filter(), &root))
}

/// Encodes objectives with the selected series in the slots of a plan.
///
/// The plan must not have a month together with one of its days. Release 0.4 reads no months.
pub fn encode(
    objectives: &[Objective],
    measured: &Measured,
    plan: &Plan,
    is_selected: impl Fn(&Series) -> bool,
) -> Vec<u8> {
    let slots = plan.slots().filter_map(|(span, number, detail)| {
        let cells = Indicator::ALL.into_iter().flat_map(|indicator| {
            // The nodes that were probed tell how much time the probes stand for.
            let detail = if indicator == Indicator::Uptime { Detail::Full } else { detail };
            measured.slot(indicator, detail, span, number)
        });
        let selected = cells.filter(|(series, _)| is_selected(series));
        let series: Vec<_> = selected.map(|(series, counts)| wire::encode(series.as_ref(), counts)).collect();
        (!series.is_empty()).then(|| message::Slot {
            seconds: wire::seconds(span).unwrap_or(0),
            number,
            series,
        })
    });
    let (regional_objectives, objectives) =
        objectives.iter().map(encode_objective).partition(|objective| objective.region.is_some());
    let outage = |outage: &Outage| message::export::Outage {
        from: outage.from.0,
        until: outage.until.0,
        is_open: outage.is_open,
    };
    let takeover = |&Takeover { at, epoch, lost_sessions }: &Takeover| message::export::Takeover {
        at: at.0,
        epoch,
        lost_sessions,
    };
    let export = message::Export {
        objectives,
        slots: slots.collect(),
        regional_objectives,
        is_uptime_in_seconds: measured.is_uptime_in_seconds,
        outages: measured.outages.iter().map(outage).collect(),
        takeovers: measured.takeovers.iter().map(takeover).collect(),
        records_since: measured.records_since.map(|since| since.0),
        labels: measured.labels.clone(),
    };
    export.encode_to_vec()
}

impl Export {
    /// Decodes what a region of this release or the previous one has sent. `None` if that cannot be read.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let sent = message::Export::decode(bytes).ok()?;
        let (mut measured, mut probes) = (Measured::default(), Vec::new());
        let mut insert = |Cell { span, slot, series, counts }: Cell| {
            measured.insert(span, slot, series.as_ref(), &counts);
            if span == Span::Day {
                measured.insert(Span::Month, Span::Month.slot(span.begin(slot)), series.as_ref(), &counts);
            }
        };
        for slot in &sent.slots {
            let span = if slot.seconds == 0 { Some(Span::Month) } else { wire::span(slot.seconds) };
            let Some(span) = span else { continue };
            for (series, counts) in slot.series.iter().filter_map(wire::decode) {
                let cell = Cell { span, slot: slot.number, series, counts };
                if cell.series.indicator == Indicator::Uptime && !sent.is_uptime_in_seconds {
                    probes.push(cell);
                } else {
                    insert(cell);
                }
            }
        }
        release_0_4::uptime_in_seconds(&probes, Timestamp(u64::MAX)).into_iter().for_each(insert);
        let outage = |message::export::Outage { from, until, is_open }| Outage {
            from: Timestamp(from),
            until: Timestamp(until),
            is_open,
        };
        let takeover = |message::export::Takeover { at, epoch, lost_sessions }| Takeover {
            at: Timestamp(at),
            epoch,
            lost_sessions,
        };
        measured.is_uptime_in_seconds = true;
        measured.outages = sent.outages.into_iter().map(outage).collect();
        measured.takeovers = sent.takeovers.into_iter().map(takeover).collect();
        (measured.records_since, measured.labels) = (sent.records_since.map(Timestamp), sent.labels);
        let objectives = sent.objectives.into_iter().chain(sent.regional_objectives);
        Some(Self { objectives: objectives.filter_map(decode_objective).collect(), measured })
    }
}

fn encode_objective(objective: &Objective) -> message::export::Objective {
    message::export::Objective {
        name: objective.name.clone(),
        indicator: objective.indicator.name().to_owned(),
        tenant: objective.tenant.clone(),
        workflow: objective.workflow.clone(),
        role: objective.role.clone(),
        provider: objective.provider.clone(),
        region: objective.region.map(u32::from),
        statistic: objective.statistic.to_string(),
        target: objective.target,
        window: objective.window.name().to_owned(),
    }
}

/// `None` if only a later release knows what the objective is about.
fn decode_objective(sent: message::export::Objective) -> Option<Objective> {
    Some(Objective {
        name: sent.name,
        indicator: Indicator::named(&sent.indicator)?,
        tenant: sent.tenant,
        workflow: sent.workflow,
        role: sent.role,
        provider: sent.provider,
        region: sent.region.map(u16::try_from).transpose().ok()?,
        statistic: Statistic::parse(&sent.statistic)?,
        target: sent.target,
        window: Window::named(&sent.window)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Sample, SeriesRef, Ticks, parse,
        report::evaluate,
        testing::{NOW, ago, cell, measured},
    };

    fn total(exports: &[Vec<u8>]) -> Measured {
        let mut total = Measured::default();
        exports.iter().for_each(|export| total.merge(&Export::decode(export).unwrap().measured));
        total
    }

    #[test]
    fn percentiles_of_all_regions_come_from_their_histograms() {
        let text = "[[objectives]]\nname = 'o'\nindicator = 'agent_response'\ntenant = 'a'\nstatistic = 'p95'\ntarget = '1s'";
        let (objectives, month) = (parse(text).unwrap(), Window::CalendarMonth.period(NOW));
        let region = |count, micros, period| {
            let agents = SeriesRef::new(Indicator::AgentResponse);
            let cells = ["a", "secret"]
                .map(|tenant| cell(SeriesRef { tenant, ..agents }, NOW, count, Sample::duration(micros)));
            let plan = Plan::new(&[period], Detail::Totals);
            encode(&objectives, &measured(&cells), &plan, |series| is_needed(&objectives[0], series))
        };
        // One sends its month, and the other its days.
        let exports = [region(90, 100, month), region(10, 200, month.by_slot())];
        assert!(!String::from_utf8_lossy(&exports.concat()).contains("secret"));
        assert_eq!(Export::decode(&exports[0]).unwrap().objectives, objectives);
        let outcome = evaluate(&objectives[0], Some(month), &total(&exports), NOW);
        assert_eq!((outcome.n, outcome.p50, outcome.p95), (100, Some(0.1), Some(0.2)));
    }

    #[test]
    fn uptime_is_weighted_by_time_whether_a_region_counts_seconds_or_probes() {
        let hour = Window::Hour.period(NOW);
        let (plan, mut ticking) = (Plan::new(&[hour], Detail::Totals), Measured::default());
        let ticks = Ticks { since: ago(100), ticked_at: ago(10), tick_ms: 2_000, outages: Vec::new() };
        ticking.add_uptime(&plan, &[ticks], &[], NOW);
        let uptime = SeriesRef::new(Indicator::Uptime);
        let probing = measured(
            &["1", "2", "3"].map(|node| cell(SeriesRef { node, ..uptime }, NOW, 80, Sample::outcome(true))),
        );
        let exports = [&ticking, &probing].map(|region| encode(&[], region, &plan, |_| true));
        let counts = total(&exports).total(Indicator::Uptime, hour);
        assert_eq!((counts.good, counts.bad), (90 + 20, 10));
        assert_eq!(Export::decode(&exports[0]).unwrap().measured.outages, ticking.outages);
    }

    #[test]
    fn an_objective_of_one_region_is_hidden_from_the_previous_release() {
        let objective = Objective { region: Some(0), ..crate::testing::objective("audit") };
        let bytes =
            encode(std::slice::from_ref(&objective), &Measured::default(), &Plan::default(), |_| true);
        assert!(message::Export::decode(&bytes[..]).unwrap().objectives.is_empty());
        assert_eq!(Export::decode(&bytes).unwrap().objectives, [objective]);
    }
}
