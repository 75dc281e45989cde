//! The service levels of all regions. Totals come from their merged histograms: percentiles cannot be averaged.

use api::{
    error::{self, ApiError},
    sla::{
        CellDetail, HistoryQuery, MEASUREMENTS, Measurements, MeasurementsQuery, ObjectiveHistory,
        OutageSummary, Outcome, RegionLevels, ReportFormat, ReportQuery, SeriesQuery, ServiceLevels,
        TakeoverSummary, Trend, Verdict,
    },
    spreadsheet,
};
use axum::{
    http::{Method, header},
    response::{IntoResponse as _, Response},
};
use edge::Json;
use futures_util::future::join_all;
use ids::{RegionId, Timestamp};
use serde::de::DeserializeOwned;
use sla::{
    Measured, Objective, Period, Window,
    export::Export,
    health::{Condition, Reason},
    report,
};
use tokio::task::block_in_place;

use crate::{
    callers::Caller,
    forward::{ELECTION_TIMEOUT, Outgoing, unavailable},
    state::{Shared, read_json},
};

/// What one region has measured.
pub(crate) struct Answer {
    pub(crate) name: String,
    pub(crate) number: RegionId,
    pub(crate) export: Export,
    pub(crate) report: Option<ServiceLevels>,
    pub(crate) nodes_missing: Vec<u64>,
}

/// The measurements of the regions that have answered, in the order of their numbers, and the names of the others.
#[derive(Default)]
pub(crate) struct Collected {
    pub(crate) regions: Vec<Answer>,
    pub(crate) missing: Vec<String>,
}

impl Collected {
    /// The sum of all regions.
    pub(crate) fn total(&self) -> Measured {
        let mut total = Measured::default();
        self.regions.iter().for_each(|region| total.merge(&region.export.measured));
        total
    }

    /// The objectives of all regions. Of several with the same name and region, the first counts.
    fn objectives(&self) -> Vec<Objective> {
        let mut all: Vec<Objective> = Vec::new();
        for objective in self.regions.iter().flat_map(|region| &region.export.objectives) {
            if all.iter().all(|known| (&known.name, known.region) != (&objective.name, objective.region)) {
                all.push(objective.clone());
            }
        }
        all
    }

    /// What an objective is judged by: its own region, or else the total.
    fn measured<'a>(&'a self, objective: &Objective, total: &'a Measured) -> &'a Measured {
        let own = self.regions.iter().find(|region| objective.region == Some(region.number.0));
        own.map_or(total, |region| &region.export.measured)
    }

    /// The result of every objective, over its own window or another period.
    pub(crate) fn outcomes(&self, total: &Measured, period: Option<Period>, now: Timestamp) -> Vec<Outcome> {
        let evaluate =
            |objective: &Objective| report::evaluate(objective, period, self.measured(objective, total), now);
        self.objectives().iter().map(evaluate).collect()
    }

    /// The outages of all regions, oldest first.
    pub(crate) fn outages(&self, period: Period) -> Vec<OutageSummary> {
        let outages = self.regions.iter().flat_map(|Answer { name, export, .. }| {
            let outages = OutageSummary::list(&export.measured, period).into_iter();
            outages.map(|outage| OutageSummary { region: Some(name.clone()), ..outage })
        });
        let mut outages: Vec<_> = outages.collect();
        outages.sort_by_key(|outage| outage.from);
        outages
    }

    fn takeovers(&self, period: Period) -> Vec<TakeoverSummary> {
        let takeovers = self.regions.iter().flat_map(|Answer { name, export, .. }| {
            let takeovers = TakeoverSummary::list(&export.measured, period).into_iter();
            takeovers.map(|takeover| TakeoverSummary { region: Some(name.clone()), ..takeover })
        });
        takeovers.collect()
    }

    fn nodes_missing(&self) -> Vec<u64> {
        self.regions.iter().flat_map(|region| region.nodes_missing.iter().copied()).collect()
    }

    /// The report on all regions, made by the router of region `here`.
    pub(crate) fn into_report(
        self,
        here: RegionId,
        period: Option<Period>,
        now: Timestamp,
    ) -> Result<ServiceLevels, ApiError> {
        let (total, summary) = (self.total(), ServiceLevels::summary_period(period, now));
        // A region that does not answer may have older records.
        if let Some(period) = period.filter(|_| self.missing.is_empty()) {
            total.check(period)?;
        }
        let first = self.regions.iter().find_map(|region| region.report.as_ref());
        let first = first
            .ok_or_else(|| ApiError::new(error::INTERNAL, "the regions have answered with no report"))?;
        let mut merged = ServiceLevels {
            at: first.at,
            region: here.0.to_string(),
            health: Verdict::default(),
            objectives: self.outcomes(&total, period, now),
            period: Some(summary.bounds()),
            cost: Some(total.cost(summary)),
            outages: self.outages(summary),
            downtime_minutes: total.downtime_minutes(summary),
            takeovers: self.takeovers(summary),
            records_since: total.records_since.map(Into::into),
            series_window: first.series_window.clone(),
            series: Vec::new(),
            maintenance: first.maintenance.clone(),
            nodes_missing: self.nodes_missing(),
            regions: Vec::new(),
            missing_regions: self.missing,
        };
        for region in &merged.missing_regions {
            let (message, region) = ("the region does not answer".to_owned(), Some(region.clone()));
            merged.health.add(Reason { state: Condition::Failing, message, region, ..Reason::default() });
        }
        for Answer { name, number, report, nodes_missing, .. } in self.regions {
            let Some(report) = report else { continue };
            merged.health.merge(&name, report.health);
            merged.series.extend(report.series);
            let objectives = report.objectives;
            merged.regions.push(RegionLevels { region: name, number: number.0, objectives, nodes_missing });
        }
        Ok(merged)
    }
}

/// How the objectives are met, in total and by region.
pub(crate) async fn report(
    router: &Shared,
    caller: &Caller,
    request: &Outgoing,
) -> Result<Response, ApiError> {
    let (query, now) = (query::<ReportQuery>(request)?, (router.clock)());
    let period = query.period(now)?;
    let ReportQuery { window, since, until, tenant, format } = query;
    let wanted = MeasurementsQuery { window, since, until, tenant, ..MeasurementsQuery::default() };
    let mut collected = collect(router, caller, &wanted).await?;
    let is_csv = format == Some(ReportFormat::Csv);
    // A table has one column for the regions of objectives and of series.
    for Answer { name, report, .. } in collected.regions.iter_mut().filter(|_| is_csv) {
        report
            .iter_mut()
            .flat_map(|report| &mut report.series)
            .for_each(|series| series.region.clone_from(name));
    }
    let report = block_in_place(|| collected.into_report(router.topology.here.number, period, now))?;
    Ok(if is_csv {
        ([(header::CONTENT_TYPE, spreadsheet::MEDIA_TYPE)], report.to_csv()).into_response()
    } else {
        Json(report).into_response()
    })
}

/// An indicator over time, in all regions together.
pub(crate) async fn series(
    router: &Shared,
    caller: &Caller,
    request: &Outgoing,
) -> Result<Response, ApiError> {
    let (query, now) = (query::<SeriesQuery>(request)?, (router.clock)());
    let SeriesQuery { window, since, until, objective, indicator, tenant, points, .. } = query.clone();
    let mut wanted = MeasurementsQuery {
        window,
        since,
        until,
        objective,
        indicator,
        tenant,
        ..MeasurementsQuery::default()
    };
    // A mistake is refused before all regions are asked.
    query.period(now)?;
    if query.objective.is_none() {
        query.request(&[], now)?;
    }
    if needs_release_0_5(&wanted) {
        (wanted.detail, wanted.by_slot) = (Some(query.detail().into()), points);
    }
    let collected = collect(router, caller, &wanted).await?;
    let objectives = collected.objectives();
    let request = query.request(&objectives, now)?;
    let applies =
        |region: &&Answer| request.objective.is_none_or(|objective| objective.applies_in(region.number.0));
    let regions = collected.regions.iter().filter(applies);
    let regions: Vec<_> = regions.map(|region| (region.name.as_str(), &region.export.measured)).collect();
    let trend = block_in_place(|| Trend::new(&request, &regions))?;
    let (nodes_missing, missing_regions) = (collected.nodes_missing(), collected.missing);
    Ok(Json(Trend { nodes_missing, missing_regions, ..trend }).into_response())
}

/// How one objective was met over time, in all regions together.
pub(crate) async fn history(
    router: &Shared,
    caller: &Caller,
    request: &Outgoing,
) -> Result<Response, ApiError> {
    let (query, now) = (query::<HistoryQuery>(request)?, (router.clock)());
    query.period(now)?;
    let HistoryQuery { objective, window, since, until, tenant } = query.clone();
    let objective = Some(objective);
    let mut wanted =
        MeasurementsQuery { window, since, until, objective, tenant, ..MeasurementsQuery::default() };
    wanted.detail = needs_release_0_5(&wanted).then_some(CellDetail::Totals);
    let collected = collect(router, caller, &wanted).await?;
    let objectives = collected.objectives();
    let (objective, period) = query.select(&objectives, now)?;
    let history = block_in_place(|| {
        ObjectiveHistory::new(objective, period, collected.measured(objective, &collected.total()))
    })?;
    let (nodes_missing, missing_regions) = (collected.nodes_missing(), collected.missing);
    Ok(Json(ObjectiveHistory { nodes_missing, missing_regions, ..history }).into_response())
}

/// Whether a region of release 0.4 refuses a query for its period, so that further parameters do no harm.
fn needs_release_0_5(query: &MeasurementsQuery) -> bool {
    query.since.is_some() || query.window.as_deref().is_some_and(|name| Window::named(name).is_none())
}

/// Parses the query of a request.
pub(crate) fn query<T: DeserializeOwned>(request: &Outgoing) -> Result<T, ApiError> {
    let (_, query) = request.target().split_once('?').unwrap_or_default();
    serde_urlencoded::from_str(query).map_err(|error| ApiError::invalid(format!("query: {error}")))
}

/// Asks all regions of a caller for their measurements. Fails if none answers.
pub(crate) async fn collect(
    router: &Shared,
    caller: &Caller,
    query: &MeasurementsQuery,
) -> Result<Collected, ApiError> {
    let parameters = serde_urlencoded::to_string(query).unwrap_or_default();
    let target = format!("{}?{parameters}", MEASUREMENTS.route().path);
    let request = Outgoing::own(Method::GET, &target, caller.authorization.as_ref(), None)?;
    let mut regions = router.scope(caller).home_first();
    regions.sort_by_key(|region| region.number);
    let answers = join_all(regions.iter().map(|region| async {
        read_json::<Measurements>(router.send(caller, region, &request, ELECTION_TIMEOUT).await?).await
    }));
    let (answers, mut collected) = (answers.await, Collected::default());
    for (region, answer) in regions.iter().zip(answers) {
        let (name, number) = (region.name.clone(), region.number);
        match answer.map(|measurements| (block_in_place(|| measurements.export()), measurements)) {
            Ok((Some(export), Measurements { report, nodes_missing, .. })) => {
                collected.regions.push(Answer { name, number, export, report, nodes_missing });
            }
            Ok((None, _)) => collected.missing.push(name),
            Err(error) if error.code.status >= 500 => collected.missing.push(name),
            // The router has accepted the query, so this region knows less than it does.
            Err(error) if error.code.status == 400 => {
                let detail = format!("region {name}, which may run an older release: {}", error.detail);
                return Err(ApiError { detail, ..error });
            }
            Err(error) => return Err(error),
        }
    }
    if collected.regions.is_empty() {
        return Err(unavailable(router.scope(caller).nearest()));
    }
    Ok(collected)
}

#[cfg(test)]
mod tests {
    use api::sla::Scope;
    use machine::ledger::Outage;
    use sla::{Collector, Indicator, Sample, SeriesRef, Statistic, Ticks};

    use super::*;

    /// 2027-03-10T12:30:30Z.
    const NOW: Timestamp = Timestamp(1_804_681_830_000_000);

    /// A region that began some seconds ago, was down for its first minute, and has one answer that took its age.
    fn region(number: u16, seconds: u64, period: Option<&str>) -> Answer {
        let mean = Objective::new(Indicator::AgentResponse, Statistic::Mean, 1e6, Window::Month);
        let mut objectives = sla::built_in(3);
        objectives.extend((number == 2).then(|| Objective { name: "own".into(), region: Some(2), ..mean }));
        let scope =
            Scope { region: &number.to_string(), objectives: &objectives, maintenance: &[], now: NOW };
        let query = MeasurementsQuery { window: period.map(str::to_owned), ..MeasurementsQuery::default() };
        let (collector, mut sample, mut measured) =
            (Collector::default(), Sample::duration(seconds * 1_000), Measured::default());
        sample.spending.usage.cost_microusd = 7;
        collector.record(SeriesRef::new(Indicator::AgentResponse), NOW, &sample);
        collector.take().iter().for_each(|cell| measured.add_cell(cell));
        let since = Timestamp(NOW.0 - seconds * 1_000_000);
        let outages = vec![Outage { from: since, until: since.plus_millis(60_000), counts: true }];
        let ticks = Ticks { since, ticked_at: NOW, tick_ms: 2_000, outages };
        measured.add_uptime(&query.plan(&scope).unwrap(), &[ticks], &[], NOW);
        measured.records_since = Some(since);
        let sent = Measurements::new(&query, &scope, &measured).unwrap();
        let (name, export) = (format!("r{number}"), sent.export().unwrap());
        Answer { name, number: RegionId(number), export, report: sent.report, nodes_missing: Vec::new() }
    }

    fn report(window: Option<&str>) -> Result<ServiceLevels, ApiError> {
        let collected = Collected {
            regions: vec![region(1, 200, window), region(2, 1_000, window)],
            missing: Vec::new(),
        };
        collected.into_report(RegionId(1), Period::parse(window, None, None, NOW).unwrap(), NOW)
    }

    #[test]
    fn regions_add_up_in_cost_outages_and_time() {
        for window in [None, Some("2027-03"), Some("1h")] {
            let report = report(window).unwrap();
            let outcome = |name: &str| report.objectives.iter().find(|outcome| outcome.name == name).unwrap();
            assert_eq!((outcome("uptime").n, outcome("uptime").value), (1_200, Some(0.9)));
            assert_eq!((outcome("agent response, P50").n, outcome("own").value), (2, Some(1_000.0)));
            assert_eq!((report.cost.unwrap().cost_microusd, report.downtime_minutes), (14, Some(2.0)));
            let outages = report.outages.iter().map(|outage| (outage.region.as_deref(), outage.minutes));
            assert!(outages.eq([(Some("r2"), 1.0), (Some("r1"), 1.0)]));
        }
    }

    #[test]
    fn a_month_before_the_oldest_region_is_refused() {
        assert!(
            report(Some("2027-02"))
                .unwrap_err()
                .detail
                .ends_with("the records begin at 2027-03-10T12:13:50Z")
        );
    }
}
