//! Routes of cost, calls and statements.

use std::{ops::Range, sync::Arc};

use api::{
    ApiError,
    cost::{BilledCallPage, BilledCallsQuery, CostQuery, LedgerStatus},
    statement::{Statement, StatementQuery},
};
use auth::Principal;
use axum::{
    extract::{Query, State, rejection::QueryRejection},
    response::Response,
};
use edge::billing;
use ids::Timestamp;
use service::Shards;
use sla::{Detail, Indicator, Period, Plan};
use telemetry::Ledger;
use tokio::task::block_in_place;

use super::{Caller, Json, slos::shown_tenant};
use crate::state::Gateway;

pub(super) async fn cost(
    State(gateway): State<Arc<Gateway>>,
    Caller(caller): Caller,
    query: Result<Query<CostQuery>, QueryRejection>,
) -> Result<Response, ApiError> {
    let Query(query) = query?;
    let tenant = shown_tenant(&caller, query.tenant.as_deref())?;
    let (ledger, _) = open(&gateway).await?;
    let request = query.request(ledger.now())?;
    check_tenant(&ledger, &caller, tenant).await?;
    let measured = ledger.measure(&Plan::new(&[request.period], Detail::Full), tenant).await?;
    block_in_place(|| {
        let report = request.report(&[(gateway.slos.region(), &measured)])?;
        Ok(billing::cost(&report, query.format))
    })
}

pub(super) async fn calls(
    State(gateway): State<Arc<Gateway>>,
    Caller(caller): Caller,
    query: Result<Query<BilledCallsQuery>, QueryRejection>,
) -> Result<Response, ApiError> {
    let Query(mut query) = query?;
    query.tenant = shown_tenant(&caller, query.tenant.as_deref())?.map(str::to_owned);
    // A router always sends a cursor, and the tenant may be known in another region only.
    if query.cursor.is_none() {
        check_tenant(&open(&gateway).await?.0, &caller, query.tenant.as_deref()).await?;
    }
    billing::calls(query, move |query| Box::pin(read_page(Arc::clone(&gateway), query))).await
}

async fn read_page(gateway: Arc<Gateway>, query: BilledCallsQuery) -> Result<BilledCallPage, ApiError> {
    let (ledger, ledger_since) = open(&gateway).await?;
    let (tenant, limit) = (query.tenant.as_deref(), query.page_size());
    let position = query.position(records_since(&ledger).await?, ledger.now())?;
    let found = ledger.calls(position.period.clone(), tenant, position.after.as_ref(), limit + 1).await?;
    let lacks_rows = position.after.is_none()
        && position.period.start < ledger_since
        && has_carried_cost(&ledger, &position.period, tenant).await?;
    Ok(BilledCallPage {
        complete_since: lacks_rows.then_some(ledger_since.into()),
        ..BilledCallPage::new(gateway.slos.region(), (&position, limit), found)
    })
}

/// Whether a period has cost that was carried over into the ledger. Such cost has no calls.
async fn has_carried_cost(
    ledger: &Ledger<'_>,
    period: &Range<Timestamp>,
    tenant: Option<&str>,
) -> Result<bool, ApiError> {
    let [since, until] = [period.start, period.end].map(|at| at.to_string());
    let Some(period) = Period::parse(None, Some(&since), Some(&until), ledger.now())? else {
        return Ok(false);
    };
    let measured = ledger.measure(&Plan::new(&[period], Detail::Full), tenant).await?;
    let mut spent =
        measured.cells(Indicator::AgentResponse, period, Detail::Full).map(|(.., counts)| counts.spending);
    Ok(spent.any(|spent| spent.calls == 0 && spent.usage.cost_microusd > 0))
}

pub(super) async fn statement(
    State(gateway): State<Arc<Gateway>>,
    Caller(caller): Caller,
    query: Result<Query<StatementQuery>, QueryRejection>,
) -> Result<Response, ApiError> {
    let Query(query) = query?;
    let tenant = shown_tenant(&caller, query.tenant.as_deref())?.unwrap_or(&caller.tenant);
    let (ledger, _) = open(&gateway).await?;
    let month = query.period(records_since(&ledger).await?, ledger.now())?;
    check_tenant(&ledger, &caller, Some(tenant)).await?;
    let report = ledger.report(Some(month), Some(tenant)).await?;
    let measured = ledger.measure(&Plan::new(&[month], Detail::Full), Some(tenant)).await?;
    block_in_place(|| {
        let statement = Statement::new(tenant, month, report, &[(gateway.slos.region(), &measured)])?;
        Ok(billing::statement(&statement, query.format))
    })
}

pub(super) async fn ledger(
    State(gateway): State<Arc<Gateway>>,
    Caller(caller): Caller,
) -> Result<Json<LedgerStatus>, ApiError> {
    let (ledger, _) = open(&gateway).await?;
    let records_since = records_since(&ledger).await?.map(Into::into);
    let kept_since = Period::kept(ledger.now()).since.into();
    Ok(Json(LedgerStatus { tenant: caller.tenant.clone(), kept_since, records_since }))
}

/// The ledger with every call that was acknowledged before, and the time at which it began. Unlike a report of service
/// levels, a bill is refused rather than short.
async fn open(gateway: &Gateway) -> Result<(Ledger<'_>, Timestamp), ApiError> {
    let since = Shards::new(Arc::clone(&gateway.node)).read_ledger_start().await?;
    let ledger = gateway.slos.ledger(&gateway.node).await;
    ledger.require_complete()?;
    Ok((ledger, since))
}

/// Refuses another tenant than the caller's if it has no record at all.
async fn check_tenant(ledger: &Ledger<'_>, caller: &Principal, tenant: Option<&str>) -> Result<(), ApiError> {
    let Some(tenant) = tenant.filter(|tenant| *tenant != caller.tenant) else { return Ok(()) };
    let measured =
        ledger.measure(&Plan::new(&[Period::kept(ledger.now())], Detail::Totals), Some(tenant)).await?;
    api::cost::check_tenant(tenant, &[("", &measured)], ledger.now())
}

/// When the records begin, including those that were carried over into the ledger.
async fn records_since(ledger: &Ledger<'_>) -> Result<Option<Timestamp>, ApiError> {
    Ok(ledger.measure(&Plan::default(), None).await?.records_since)
}
