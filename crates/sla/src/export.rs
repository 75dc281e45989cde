//! Takes the objectives of a region and their histograms to a router, which adds up all regions.

use std::collections::BTreeMap;

use prost::Message as _;

use crate::{Indicator, Level, Objective, Series, Statistic, Window, message, report::Measured};

/// Encodes objectives with the measurements that they cover, and no others.
#[must_use]
pub fn encode(objectives: &[Objective], measured: &Measured) -> Vec<u8> {
    encode_series(objectives, measured, |series| objectives.iter().any(|objective| objective.covers(series)))
}

/// Encodes objectives with the measurements of the selected series.
pub fn encode_series(
    objectives: &[Objective],
    measured: &Measured,
    is_covered: impl Fn(&Series) -> bool,
) -> Vec<u8> {
    let mut slots = Vec::new();
    for level in Level::ALL {
        let mut numbered: BTreeMap<u64, Vec<message::Series>> = BTreeMap::new();
        for (number, packed) in measured.level(level).packed(&is_covered) {
            numbered.entry(number).or_default().push(packed.clone());
        }
        slots.extend(numbered.into_iter().map(|(number, series)| message::Slot {
            seconds: level.seconds(),
            number,
            series,
        }));
    }
    message::Export { objectives: objectives.iter().cloned().map(encode_objective).collect(), slots }
        .encode_to_vec()
}

fn encode_objective(objective: Objective) -> message::export::Objective {
    let Objective { name, indicator, tenant, workflow, role, provider, statistic, target, window } =
        objective;
    let (indicator, statistic, window) =
        (indicator.name().to_owned(), statistic.to_string(), window.name().to_owned());
    message::export::Objective {
        name,
        indicator,
        tenant,
        workflow,
        role,
        provider,
        statistic,
        target,
        window,
    }
}

/// `None` if only a later release knows what the objective is about.
fn decode_objective(objective: message::export::Objective) -> Option<Objective> {
    let message::export::Objective {
        name,
        indicator,
        tenant,
        workflow,
        role,
        provider,
        statistic,
        target,
        window,
    } = objective;
    let (indicator, statistic, window) =
        (Indicator::named(&indicator)?, Statistic::parse(&statistic)?, Window::named(&window)?);
    Some(Objective { name, indicator, tenant, workflow, role, provider, statistic, target, window })
}

/// The sum of several regions.
#[derive(Debug, Default)]
pub struct Total {
    /// The objectives of all of them. Of several with the same name, the first counts.
    pub objectives: Vec<Objective>,
    /// Their measurements.
    pub measured: Measured,
}

impl Total {
    /// Adds what [`encode`] has returned in a region. `None` if that cannot be read.
    pub fn add(&mut self, export: &[u8]) -> Option<()> {
        let message::Export { objectives, slots } = message::Export::decode(export).ok()?;
        for objective in objectives.into_iter().filter_map(decode_objective) {
            if self.objectives.iter().all(|known| known.name != objective.name) {
                self.objectives.push(objective);
            }
        }
        slots.into_iter().for_each(|slot| self.measured.add(slot));
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use ids::Timestamp;

    use super::*;
    use crate::{Labels, Recorder, merge, parse, report::evaluate};

    #[test]
    fn percentiles_of_all_regions_come_from_their_histograms() {
        let text = "[[objectives]]\nname = 'o'\nindicator = 'agent_response'\ntenant = 'a'\nstatistic = 'p95'\ntarget = '1s'";
        let (objectives, now) = (parse(text).unwrap(), Timestamp(600_000_000));
        let region = |count: usize, micros: u64| {
            let recorder = Recorder::default();
            for tenant in ["a", "secret"] {
                let labels = Labels { tenant, ..Labels::default() };
                (0..count)
                    .for_each(|_| recorder.record_duration(Indicator::AgentResponse, labels, now, micros));
            }
            // Two replicas have counted the same sessions.
            let [minutes, hours, days] = Level::ALL.map(|level| merge(vec![recorder.read(level, 0); 2]));
            encode(&objectives, &Measured::new(minutes, hours, days))
        };
        let mut total = Total::default();
        for export in [region(90, 1_000), region(10, 2_000)] {
            assert!(!String::from_utf8_lossy(&export).contains("secret"));
            total.add(&export).unwrap();
        }
        assert_eq!(total.objectives, objectives);
        let outcome = evaluate(&objectives[0], Some(Window::Hour), &total.measured, now);
        assert_eq!((outcome.n, outcome.p50, outcome.p95), (100, Some(1.0), Some(2.0)));
    }
}
