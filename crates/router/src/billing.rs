//! Cost, calls and statements of all regions.
//!
//! **Invariant:** a table or a statement has every region of its tenant, or is refused. Only a report of cost in JSON
//! may leave one out, and it names it.

use std::sync::Arc;

use api::{
    cost::{self, BilledCallPage, BilledCallsQuery, CostQuery, CostReport, LedgerStatus},
    error::{self, ApiError},
    sla::{CellDetail, MeasurementsQuery, ReportFormat},
    statement::{Statement, StatementQuery},
};
use axum::{http::Method, response::Response};
use edge::billing;
use ids::Timestamp;
use serde::de::DeserializeOwned;
use sla::{Measured, Period};
use tokio::task::block_in_place;

use crate::{
    callers::Caller,
    forward::Outgoing,
    sla::{Collected, collect, query},
    state::{Gathered, Shared, read_json},
};

/// Cost and sessions, in total and in groups.
pub(crate) async fn cost(router: &Shared, caller: &Caller, request: &Outgoing) -> Result<Response, ApiError> {
    let query: CostQuery = query(request)?;
    let request = query.request((router.clock)())?;
    let ledgers = ask::<LedgerStatus>(router, caller, cost::LEDGER.route().path).await?;
    if ledgers.missing.is_empty() {
        check_tenant(router, caller, &ledgers.regions, query.tenant.as_deref()).await?;
    }
    let CostQuery { window, since, until, tenant, .. } = query.clone();
    let (detail, by_slot) = (Some(CellDetail::Full), Some(request.has_days));
    let wanted = MeasurementsQuery { window, since, until, tenant, detail, by_slot, ..Default::default() };
    let mut collected = collect(router, caller, &wanted).await?;
    // A region without a quorum tells what one of its replicas has, which may be short.
    let mut missing = [ledgers.missing, std::mem::take(&mut collected.missing)].concat();
    missing.sort_unstable();
    missing.dedup();
    collected.regions.retain(|region| !missing.contains(&region.name));
    if query.format == Some(ReportFormat::Csv) || collected.regions.is_empty() {
        require_all(&missing)?;
    }
    block_in_place(|| {
        let report = CostReport { missing_regions: missing, ..request.report(&measured(&collected))? };
        Ok(billing::cost(&report, query.format))
    })
}

/// The calls of all regions, by tenant and then by time.
pub(crate) async fn calls(
    router: &Arc<Shared>,
    caller: &Arc<Caller>,
    request: &Outgoing,
) -> Result<Response, ApiError> {
    let (router, caller) = (Arc::clone(router), Arc::clone(caller));
    billing::calls(query(request)?, move |query| read_page(Arc::clone(&router), Arc::clone(&caller), query))
        .await
}

async fn read_page(
    router: Arc<Shared>,
    caller: Arc<Caller>,
    query: BilledCallsQuery,
) -> Result<BilledCallPage, ApiError> {
    let records_since = match query.cursor {
        Some(_) => None,
        None => {
            let ledgers = ledgers(&router, &caller).await?;
            check_tenant(&router, &caller, &ledgers, query.tenant.as_deref()).await?;
            records_since(&ledgers)
        }
    };
    let (position, limit) = (query.position(records_since, (router.clock)())?, query.page_size());
    // The cursor gives all regions the same period, also one whose records begin after it.
    let (cursor, tenant) = (Some(position.to_string()), query.tenant);
    let wanted = BilledCallsQuery { cursor, tenant, limit: Some(limit), ..BilledCallsQuery::default() };
    let target =
        format!("{}?{}", cost::CALLS.route().path, serde_urlencoded::to_string(wanted).unwrap_or_default());
    let pages = ask(&router, &caller, &target).await?;
    require_all(&pages.missing)?;
    BilledCallPage::merge(pages.regions, &position, limit)
}

/// The statement of a tenant's month.
pub(crate) async fn statement(
    router: &Shared,
    caller: &Caller,
    request: &Outgoing,
) -> Result<Response, ApiError> {
    let (query, now) = (query::<StatementQuery>(request)?, (router.clock)());
    let ledgers = ledgers(router, caller).await?;
    let month = query.period(records_since(&ledgers), now)?;
    check_tenant(router, caller, &ledgers, query.tenant.as_deref()).await?;
    let own_tenant = ledgers.into_iter().next().map(|(_, ledger)| ledger.tenant);
    let tenant = query.tenant.filter(|tenant| !tenant.is_empty()).or(own_tenant).unwrap_or_default();
    let window = Some(month.name().into_owned());
    let mut wanted = MeasurementsQuery { window, tenant: Some(tenant.clone()), ..Default::default() };
    let reports = collect(router, caller, &wanted).await?;
    require_all(&reports.missing)?;
    wanted.detail = Some(CellDetail::Full);
    let cells = collect(router, caller, &wanted).await?;
    require_all(&cells.missing)?;
    block_in_place(|| {
        let announced = reports.regions.iter().flat_map(|region| &region.report);
        let maintenance = announced.flat_map(|report| report.maintenance.clone()).collect();
        let mut report = reports.into_report(router.topology.here.number, Some(month), now)?;
        report.maintenance = maintenance;
        let statement = Statement::new(&tenant, month, report, &measured(&cells))?;
        Ok(billing::statement(&statement, query.format))
    })
}

/// The answers of regions with their names, and the names of those that gave none.
struct Answers<T> {
    regions: Vec<(String, T)>,
    missing: Vec<String>,
}

/// Asks all regions of a caller. Fails if one refuses.
async fn ask<T: DeserializeOwned>(
    router: &Shared,
    caller: &Caller,
    target: &str,
) -> Result<Answers<T>, ApiError> {
    let request = Outgoing::own(Method::GET, target, caller.authorization.as_ref(), None)?;
    let Gathered { responses, missing, refusal } = router.gather(caller, &request).await;
    if let Some(refusal) = refusal {
        // A region of the previous release has none of these routes.
        let explain =
            |cause: ApiError| if cause.code == error::NOT_FOUND { cost::no_ledger() } else { cause };
        read_json::<()>(refusal).await.map_err(explain)?;
    }
    let mut regions = Vec::new();
    for (region, response) in responses {
        regions.push((region.name.clone(), read_json(response).await?));
    }
    Ok(Answers { regions, missing })
}

/// The ledgers of all regions, each of which has a quorum and the feature level for them.
async fn ledgers(router: &Shared, caller: &Caller) -> Result<Vec<(String, LedgerStatus)>, ApiError> {
    let Answers { regions, missing } = ask(router, caller, cost::LEDGER.route().path).await?;
    require_all(&missing).map(|()| regions)
}

/// Refuses another tenant than the caller's if no region has a record of it.
async fn check_tenant(
    router: &Shared,
    caller: &Caller,
    ledgers: &[(String, LedgerStatus)],
    tenant: Option<&str>,
) -> Result<(), ApiError> {
    let is_other =
        |tenant: &&str| !tenant.is_empty() && ledgers.iter().all(|(_, ledger)| ledger.tenant != *tenant);
    let Some(tenant) = tenant.filter(is_other) else { return Ok(()) };
    let now = (router.clock)();
    let (since, detail) = (Some(Period::kept(now).since.to_string()), Some(CellDetail::Totals));
    let wanted = MeasurementsQuery { since, tenant: Some(tenant.to_owned()), detail, ..Default::default() };
    let collected = collect(router, caller, &wanted).await?;
    require_all(&collected.missing)?;
    cost::check_tenant(tenant, &measured(&collected), now)
}

fn records_since(ledgers: &[(String, LedgerStatus)]) -> Option<Timestamp> {
    ledgers.iter().filter_map(|(_, ledger)| ledger.records_since).min().map(|since| since.0)
}

fn measured(collected: &Collected) -> Vec<(&str, &Measured)> {
    collected.regions.iter().map(|region| (region.name.as_str(), &region.export.measured)).collect()
}

fn require_all(missing: &[String]) -> Result<(), ApiError> {
    if missing.is_empty() {
        return Ok(());
    }
    let detail = format!(
        "the figures would lack the regions that do not answer: {}; retry, or select one region with the header \
         Orchestra-Region (--region)",
        missing.join(", ")
    );
    Err(ApiError::new(error::REGION_UNAVAILABLE, detail))
}
