//! The measurements that a region sends to a router.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use ids::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sla::{
    Detail, Indicator, Measured, Objective, Period, Plan, Series, Window,
    export::{self, Export},
    report::BURN_WINDOWS,
};

use super::{
    report::{Scope, ServiceLevels},
    series::parse_indicator,
};
use crate::error::{ApiError, Result};

/// Selects the measurements that a router needs.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MeasurementsQuery {
    /// The window for all objectives, instead of their own:
    /// `1m`, `5m`, `30m`, `1h`, `6h`, `24h`, `3d`, `30d`, `month` (the current calendar month in UTC), or a month such
    /// as `2027-01`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub window: Option<String>,
    /// Instead of `window`: the start of a range, as a date in UTC or an RFC 3339 time. It may be a full hour within
    /// the last 48 hours, and a full minute within the last two.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
    /// The end of that range, exclusive; by default, now.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until: Option<String>,
    /// Only the objective with this name, if there is one, and no report.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub objective: Option<String>,
    /// Instead of objectives: all series of this indicator, and no report.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("enum" = Indicator::ALL.map(Indicator::name)))]
    pub indicator: Option<String>,
    /// Only the measurements of this tenant. Another one than the caller's needs the right `tenants.read`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// `totals` has only the labels tenant, role and provider. Without `objective` or `indicator`, this parameter
    /// selects all series, by default those of the current month, and no report.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub detail: Option<CellDetail>,
    /// Whether a month is sent as its days. That is the default with `objective` or `indicator`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by_slot: Option<bool>,
}

/// The labels that exported series have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
#[expect(missing_docs, reason = "with comments, the schema would not be a plain list of names")]
pub enum CellDetail {
    Totals,
    Full,
}

impl From<Detail> for CellDetail {
    fn from(detail: Detail) -> Self {
        if detail == Detail::Totals { Self::Totals } else { Self::Full }
    }
}

/// The series that a query asks for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Subject {
    Report,
    Objective,
    Indicator(Indicator),
    All,
}

/// What a region exports for a query.
struct Selection {
    subject: Subject,
    period: Option<Period>,
    objectives: Vec<Objective>,
    plan: Plan,
}

impl MeasurementsQuery {
    /// The period that it names, if any.
    ///
    /// # Errors
    ///
    /// The period is malformed, or is not kept.
    pub fn period(&self, now: Timestamp) -> Result<Option<Period>> {
        Ok(Period::parse(self.window.as_deref(), self.since.as_deref(), self.until.as_deref(), now)?)
    }

    /// The cells that the answer needs.
    ///
    /// # Errors
    ///
    /// The query is invalid.
    pub fn plan(&self, scope: &Scope<'_>) -> Result<Plan> {
        let Selection { subject, period, mut plan, .. } = self.select(scope)?;
        if subject == Subject::Report {
            plan.add_plan(&ServiceLevels::plan(scope, period));
        }
        Ok(plan)
    }

    fn select(&self, scope: &Scope<'_>) -> Result<Selection> {
        let (now, period) = (scope.now, self.period(scope.now)?);
        let mut objectives = scope.objectives.to_vec();
        let (subject, window) = match (&self.objective, &self.indicator, self.detail) {
            (Some(_), Some(_), _) => {
                return Err(ApiError::invalid("query: expected at most one of `objective` and `indicator`"));
            }
            (Some(name), None, _) => {
                objectives.retain(|objective| objective.name == *name);
                (Subject::Objective, objectives.first().map_or(Window::Minute, |objective| objective.window))
            }
            (None, Some(name), _) => {
                objectives.clear();
                (Subject::Indicator(parse_indicator(name)?), Window::Day)
            }
            (None, None, Some(_)) => (Subject::All, Window::CalendarMonth),
            (None, None, None) => (Subject::Report, Window::CalendarMonth),
        };
        // A router of release 0.4 reads no months, and does not say whether it selects or groups by workflow.
        let is_by_slot = subject == Subject::Report || self.by_slot.unwrap_or(subject != Subject::All);
        let is_totals = subject == Subject::Report || self.detail == Some(CellDetail::Totals);
        let main = period.unwrap_or_else(|| window.period(now));
        let main = if is_by_slot { main.by_slot() } else { main };
        let mut plan = Plan::new(&[main], if is_totals { Detail::Totals } else { Detail::Full });
        for objective in &objectives {
            if subject == Subject::Report {
                let own = period.unwrap_or_else(|| objective.window.period(now));
                let periods = BURN_WINDOWS.into_iter().map(|window| window.period(now)).chain([own]);
                periods.for_each(|period| plan.add_objective(objective, period.by_slot()));
            } else {
                plan.add_objective(objective, main);
            }
        }
        Ok(Selection { subject, period, objectives, plan })
    }
}

/// The measurements of a region, in a form that can be added to those of others.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Measurements {
    /// The objectives and their histograms: `orchestra.sla.v1.Export`, in base64.
    pub histograms: String,
    /// The region's own report.
    pub report: Option<ServiceLevels>,
    /// Nodes that did not respond, so that their own measurements are missing.
    pub nodes_missing: Vec<u64>,
}

impl Measurements {
    /// The answer of a region, with no node missing. A period before its records is no error: another region may be
    /// older.
    ///
    /// # Errors
    ///
    /// The query is invalid.
    pub fn new(query: &MeasurementsQuery, scope: &Scope<'_>, measured: &Measured) -> Result<Self> {
        let Selection { subject, period, objectives, plan } = query.select(scope)?;
        let is_needed =
            |series: &Series| objectives.iter().any(|objective| export::is_needed(objective, series));
        let bytes = export::encode(&objectives, measured, &plan, |series| match subject {
            // A report has the cost and the downtime, whatever its objectives.
            Subject::Report => {
                matches!(series.indicator, Indicator::AgentResponse | Indicator::Uptime) || is_needed(series)
            }
            Subject::Objective => is_needed(series),
            Subject::Indicator(indicator) => series.indicator == indicator,
            Subject::All => true,
        });
        let report = (subject == Subject::Report).then(|| ServiceLevels::unchecked(scope, period, measured));
        Ok(Self { histograms: STANDARD.encode(bytes), report, nodes_missing: Vec::new() })
    }

    /// Decodes the histograms; `None` if they cannot be read.
    #[must_use]
    pub fn export(&self) -> Option<Export> {
        Export::decode(&STANDARD.decode(&self.histograms).ok()?)
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use sla::{Collector, Sample, SeriesRef, message, report::evaluate};

    use super::*;

    /// 2027-03-10T12:30:30Z.
    const NOW: Timestamp = Timestamp(1_804_681_830_000_000);

    /// What a region answers after each of 1,000 workflows has made one call in each of two versions.
    fn answer(query: &MeasurementsQuery) -> Measurements {
        let (collector, mut sample) = (Collector::default(), Sample::duration(100));
        sample.spending.usage.cost_microusd = 3;
        for number in 0..2_000 {
            let (workflow, version) = (format!("w{}", number / 2), number % 2 + 1);
            let series =
                SeriesRef { workflow: &workflow, version, ..SeriesRef::new(Indicator::AgentResponse) };
            collector.record(series, NOW, &sample);
        }
        let mut measured = Measured::default();
        collector.take().iter().for_each(|cell| measured.add_cell(cell));
        let scope = Scope { region: "0", objectives: &sla::built_in(3), maintenance: &[], now: NOW };
        Measurements::new(query, &scope, &measured).unwrap()
    }

    /// The length of each slot that was sent, and its number of series.
    fn slots(measurements: &Measurements) -> Vec<(u32, usize)> {
        let sent = message::Export::decode(&STANDARD.decode(&measurements.histograms).unwrap()[..]).unwrap();
        sent.slots.iter().map(|slot| (slot.seconds, slot.series.len())).collect()
    }

    #[test]
    fn a_report_is_exported_as_totals_from_which_a_router_computes_the_same() {
        let measurements = answer(&MeasurementsQuery::default());
        assert_eq!(slots(&measurements), [(60, 1), (3_600, 1), (86_400, 1)]);
        let (Export { objectives, measured }, report) =
            (measurements.export().unwrap(), measurements.report.unwrap());
        let outcomes: Vec<_> =
            objectives.iter().map(|objective| evaluate(objective, None, &measured, NOW)).collect();
        assert_eq!(outcomes, report.objectives);
        assert_eq!((report.series.len(), report.series[0].n), (1_000, 2));
        assert_eq!(report.cost, Some(measured.cost(Window::CalendarMonth.period(NOW))));
        assert_eq!(report.cost.unwrap().cost_microusd, 6_000);
    }

    #[test]
    fn only_a_query_that_release_0_4_cannot_make_gets_months() {
        let month = MeasurementsQuery { window: Some("month".into()), ..MeasurementsQuery::default() };
        let indicator = MeasurementsQuery { indicator: Some("agent_response".into()), ..month.clone() };
        assert_eq!(slots(&answer(&indicator)), [(86_400, 2_000)]);
        assert_eq!(
            slots(&answer(&MeasurementsQuery { detail: Some(CellDetail::Full), ..month })),
            [(0, 2_000)]
        );
    }
}
