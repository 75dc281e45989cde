//! What the calls of models have cost: in groups, and call by call.

mod calls;
mod report;

use ids::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sla::{Detail, Indicator, Measured, Period};

pub use self::{
    calls::{BilledCall, BilledCallPage, BilledCallsQuery, CallPosition},
    report::{CostFigures, CostGroup, CostQuery, CostReport, CostRequest, SessionCounts},
};
use crate::{
    endpoint::{Describe, Endpoint},
    error::ApiError,
    operations::Operation,
    text::Text,
};

pub(crate) const ENDPOINTS: &[&dyn Describe] = &[&REPORT, &CALLS, &LEDGER];

pub(crate) const OTHER_TENANT: &str =
    "`tenant` is another tenant, and the caller lacks the right `tenants.read`";

/// Reports cost and sessions, in total and in groups.
pub const REPORT: Endpoint<CostQuery, (), CostReport> = Endpoint::new(Operation::GetCost, |doc| {
    doc.summary("Get cost, tokens and sessions, in total and in groups")
        .description("Each call counts once, so the groups add up to the total. Needs feature level 5.")
        .response::<CostReport>(200, "Success")
        .media::<String>(200, "text/csv")
        .problem(403, OTHER_TENANT);
});

/// Lists the calls behind a report of cost.
pub const CALLS: Endpoint<BilledCallsQuery, (), BilledCallPage> =
    Endpoint::new(Operation::ListBilledCalls, |doc| {
        doc.summary("List every call of a model with its tokens and its cost")
            .description("Calls are kept for the current month and the two before. Needs feature level 5.")
            .response::<BilledCallPage>(200, "Success")
            .media::<String>(200, "text/csv")
            .problem(403, OTHER_TENANT);
    });

/// Tells whether a region can bill, and for which time.
pub const LEDGER: Endpoint<(), (), LedgerStatus> = Endpoint::new(Operation::GetLedger, |doc| {
    doc.summary("Get the time for which a region has records of cost")
        .description("Routers ask every region before they add up a bill. Needs feature level 5.");
});

/// The time for which a region has records of cost.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct LedgerStatus {
    /// The caller's own tenant.
    pub tenant: String,
    /// The earliest `since` that a report accepts.
    pub kept_since: Text<Timestamp>,
    /// When the records begin, including those from before feature level 5.
    pub records_since: Option<Text<Timestamp>>,
}

/// The refusal of a cluster that keeps no ledger yet.
#[must_use]
pub fn no_ledger() -> ApiError {
    ApiError::needs_level("reports of cost, lists of calls and statements need")
}

/// Refuses a name of which no region has any record, so that a typing error gives no bill of zero. The measurements
/// are the tenant's totals of all months that are kept.
///
/// # Errors
///
/// The tenant has no session, call or request there.
pub fn check_tenant(tenant: &str, regions: &[(&str, &Measured)], now: Timestamp) -> Result<(), ApiError> {
    let is_known = |measured: &Measured, indicator| {
        measured
            .cells(indicator, Period::kept(now), Detail::Totals)
            .any(|(_, series, _)| series.tenant == tenant)
    };
    if regions
        .iter()
        .any(|(_, measured)| Indicator::ALL.into_iter().any(|indicator| is_known(measured, indicator)))
    {
        return Ok(());
    }
    Err(ApiError::invalid(format!(
        "tenant: {tenant:?} has no session, call or request on record; `orchestra sla cost --by tenant` lists the names"
    )))
}

#[cfg(test)]
pub(crate) mod tests;
