//! The service levels of all regions. Totals come from their merged histograms: percentiles cannot be averaged.

use api::{
    error::{self, ApiError},
    sla::{
        HistoryQuery, MEASUREMENTS, Measurements, MeasurementsQuery, ObjectiveHistory, RegionLevels,
        ReportFormat, ReportQuery, SeriesQuery, Trend, Verdict, parse_window,
    },
    spreadsheet,
};
use axum::{
    http::{Method, header},
    response::{IntoResponse as _, Response},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use edge::Json;
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use sla::{
    export::Total,
    health::{Condition, Reason},
    report,
};

use crate::{
    callers::Caller,
    forward::{ELECTION_TIMEOUT, Outgoing, unavailable},
    state::{Shared, read_json},
};

/// The measurements of the regions that have answered.
#[derive(Default)]
struct Collected {
    total: Total,
    regions: Vec<(String, Measurements)>,
    missing: Vec<String>,
}

impl Collected {
    fn nodes_missing(&self) -> Vec<u64> {
        self.regions.iter().flat_map(|(_, region)| region.nodes_missing.iter().copied()).collect()
    }
}

/// How the objectives are met, in total and by region.
pub(crate) async fn report(
    router: &Shared,
    caller: &Caller,
    request: &Outgoing,
) -> Result<Response, ApiError> {
    let ReportQuery { window: name, format } = query(request)?;
    let window = parse_window(name.as_deref())?;
    let collected =
        collect(router, caller, &MeasurementsQuery { window: name, ..MeasurementsQuery::default() }).await?;
    let nodes_missing = collected.nodes_missing();
    let Collected { total, regions, missing } = collected;
    let reports: Vec<_> =
        regions.into_iter().filter_map(|(name, region)| Some((name, region.report?))).collect();
    let (_, first) = reports
        .first()
        .ok_or_else(|| ApiError::new(error::INTERNAL, "the regions have answered with no report"))?;
    let (mut merged, now) = (first.clone(), (router.clock)());
    merged.objectives = tokio::task::block_in_place(|| {
        total
            .objectives
            .iter()
            .map(|objective| report::evaluate(objective, window, &total.measured, now))
            .collect()
    });
    merged.region = router.topology.here.number.0.to_string();
    (merged.series, merged.nodes_missing, merged.missing_regions) = (Vec::new(), nodes_missing, missing);
    let mut health = Verdict::default();
    for region in &merged.missing_regions {
        let (message, region) = ("the region does not answer".to_owned(), Some(region.clone()));
        health.add(Reason { state: Condition::Failing, message, region, ..Reason::default() });
    }
    for (region, mut report) in reports {
        // A table has one column for the regions of objectives and of series.
        if format == Some(ReportFormat::Csv) {
            report.series.iter_mut().for_each(|series| series.region.clone_from(&region));
        }
        health.add_region(&region, report.health);
        merged.series.extend(report.series);
        merged.regions.push(RegionLevels {
            region,
            objectives: report.objectives,
            nodes_missing: report.nodes_missing,
        });
    }
    merged.health = health;
    Ok(match format {
        Some(ReportFormat::Csv) => {
            ([(header::CONTENT_TYPE, spreadsheet::MEDIA_TYPE)], merged.to_csv()).into_response()
        }
        Some(ReportFormat::Json) | None => Json(merged).into_response(),
    })
}

/// An indicator over time, in all regions together.
pub(crate) async fn series(
    router: &Shared,
    caller: &Caller,
    request: &Outgoing,
) -> Result<Response, ApiError> {
    let query: SeriesQuery = query(request)?;
    let SeriesQuery { window, objective, indicator, tenant, .. } = query.clone();
    if objective.is_none() {
        // A mistake is refused before all regions are asked.
        query.select(&[])?;
    }
    let collected =
        collect(router, caller, &MeasurementsQuery { window, objective, indicator, tenant }).await?;
    let (selection, window) = query.select(&collected.total.objectives)?;
    let trend = tokio::task::block_in_place(|| {
        let decode = |(name, region): &(String, Measurements)| {
            let mut total = Total::default();
            add(&mut total, region).map(|()| (name.clone(), total.measured))
        };
        let regions: Vec<_> = collected.regions.iter().filter_map(decode).collect();
        let regions: Vec<_> = regions.iter().map(|(name, measured)| (name.as_str(), measured)).collect();
        Trend::new(&selection, query.by, &regions, window, (router.clock)())
    });
    let (nodes_missing, missing_regions) = (collected.nodes_missing(), collected.missing);
    Ok(Json(Trend { nodes_missing, missing_regions, ..trend }).into_response())
}

/// How one objective was met over time, in all regions together.
pub(crate) async fn history(
    router: &Shared,
    caller: &Caller,
    request: &Outgoing,
) -> Result<Response, ApiError> {
    let HistoryQuery { objective: name, window } = query(request)?;
    let wanted = parse_window(window.as_deref())?;
    let collected = collect(
        router,
        caller,
        &MeasurementsQuery { window, objective: Some(name.clone()), ..MeasurementsQuery::default() },
    )
    .await?;
    let Total { objectives, measured } = &collected.total;
    let objective = objectives.first().ok_or_else(|| ApiError::not_found(format!("objective {name:?}")))?;
    let mut history =
        ObjectiveHistory::new(objective, wanted.unwrap_or(objective.window), measured, (router.clock)());
    (history.nodes_missing, history.missing_regions) = (collected.nodes_missing(), collected.missing);
    Ok(Json(history).into_response())
}

/// Adds the measurements of a region. `None` if they cannot be read.
fn add(total: &mut Total, region: &Measurements) -> Option<()> {
    total.add(&STANDARD.decode(&region.histograms).ok()?)
}

fn query<T: DeserializeOwned>(request: &Outgoing) -> Result<T, ApiError> {
    let (_, query) = request.target().split_once('?').unwrap_or_default();
    serde_urlencoded::from_str(query).map_err(|error| ApiError::invalid(format!("query: {error}")))
}

/// Asks all regions of a caller for their measurements. Fails if none answers.
async fn collect(router: &Shared, caller: &Caller, query: &MeasurementsQuery) -> Result<Collected, ApiError> {
    let query = serde_urlencoded::to_string(query).unwrap_or_default();
    let target = format!("{}?{query}", MEASUREMENTS.route().path);
    let request = Outgoing::own(Method::GET, &target, caller.authorization.as_ref(), None)?;
    let mut regions = router.scope(caller).home_first();
    regions.sort_by_key(|region| region.number);
    let answers = join_all(regions.iter().map(|region| async {
        read_json::<Measurements>(router.send(caller, region, &request, ELECTION_TIMEOUT).await?).await
    }));
    let (answers, mut collected) = (answers.await, Collected::default());
    for (region, answer) in regions.iter().zip(answers) {
        match answer {
            Ok(measurements) => match add(&mut collected.total, &measurements) {
                Some(()) => collected.regions.push((region.name.clone(), measurements)),
                None => collected.missing.push(region.name.clone()),
            },
            Err(error) if error.code.status >= 500 => collected.missing.push(region.name.clone()),
            Err(error) => return Err(error),
        }
    }
    if collected.regions.is_empty() {
        return Err(unavailable(router.scope(caller).nearest()));
    }
    Ok(collected)
}
