//! Lists what all regions have, and names those that do not answer.

mod calls;
mod limits;
mod named;
mod paged;
mod pages;
mod totals;

use api::{
    Operation,
    budgets::TenantBalance,
    error::{self, ApiError},
    queues::{Queue, Worker},
    tenants::TenantState,
    tokens::TokenSummary,
};
use axum::{
    http::Method,
    response::{IntoResponse as _, Response},
};
use edge::Json;
use serde_json::{Value, json};

use crate::{
    callers::Caller,
    forward::Outgoing,
    grpc,
    plan::Transport,
    state::{Gathered, Shared, read_json},
};

/// Answers a request for a list, in either protocol.
pub(crate) async fn answer(
    router: &Shared,
    caller: &Caller,
    request: &Outgoing,
) -> Result<Response, ApiError> {
    if request.plan().transport == Transport::Http {
        let gathered = router.gather(caller, request).await;
        return match gathered.refusal {
            // The request is wrong, for all of them.
            Some(refusal) => Ok(refusal),
            None => Ok(Json(merge(gathered, request).await?).into_response()),
        };
    }
    let (operation, message) = (request.plan().operation, grpc::message(request.body()));
    let Some(target) = calls::http_target(operation, &message)? else {
        let merged = calls::merge_named(operation, &message, router.gather(caller, request).await).await;
        return Ok(merged.unwrap_or_else(tonic::Status::into_http));
    };
    let request =
        Outgoing::own(Method::GET, &target, caller.authorization.as_ref(), None)?.replacing(request);
    let gathered = router.gather(caller, &request).await;
    let page = match gathered.refusal {
        Some(refusal) => read_json(refusal).await?,
        None => merge(gathered, &request).await?,
    };
    Ok(calls::reply(operation, &page))
}

async fn merge(gathered: Gathered<'_>, request: &Outgoing) -> Result<Value, ApiError> {
    let mut lists = Vec::new();
    for (region, response) in gathered.responses {
        lists.push((region.name.as_str(), read_json(response).await?));
    }
    let unreadable = || ApiError::new(error::INTERNAL, "a region has answered with no list");
    let mut merged = merge_lists(request.plan().operation, lists, request.target()).ok_or_else(unreadable)?;
    if !gathered.missing.is_empty() {
        merged["missing_regions"] = json!(gathered.missing);
    }
    Ok(merged)
}

/// Merges the lists of regions, given with their names. `None` if one of them is no such list.
fn merge_lists(operation: Operation, lists: Vec<(&str, Value)>, target: &str) -> Option<Value> {
    match operation {
        Operation::ListSchedules => named::merge_json(lists, "schedules", pages::limit(target)),
        Operation::ListMemory => named::merge_json(lists, "namespaces", pages::limit(target)),
        Operation::ListConversations => named::merge_json(lists, "conversations", pages::limit(target)),
        Operation::ListWorkers => paged::merge::<Worker>(lists, ("workers", target), |lists| {
            totals::with_missing_nodes(lists, |lists| totals::concatenate(lists, "workers"))
        }),
        Operation::ListAlerts => totals::with_missing_nodes(lists, totals::alerts),
        Operation::ListBudgets => paged::merge::<TenantBalance>(lists, ("budgets", target), limits::budgets),
        // It takes no query.
        Operation::GetTenant => paged::merge::<TenantState>(lists, ("tenants", ""), limits::tenants),
        Operation::ListTenants => paged::merge::<TenantState>(lists, ("tenants", target), limits::tenants),
        Operation::ListTokens => paged::merge::<TokenSummary>(lists, ("tokens", target), totals::tokens),
        Operation::ListQueues => paged::merge::<Queue>(lists, ("queues", target), |lists| {
            totals::with_missing_nodes(lists, totals::queues)
        }),
        Operation::ListBudgetKeys => limits::budget_keys(lists, pages::limit(target)),
        Operation::ListVersions => totals::with_missing_nodes(lists, totals::versions),
        _ => pages::merge_pages(lists.into_iter().map(|(_, page)| page).collect(), target),
    }
}

#[cfg(test)]
mod tests {
    use api::operations::Placement;

    use super::*;

    #[test]
    fn silent_nodes_stay_named() {
        for operation in [Operation::ListWorkers, Operation::ListQueues] {
            let whole = json!({"workers": [], "queues": []});
            let partial = json!({"workers": [], "queues": [], "nodes_missing": [3]});
            let merged = merge_lists(operation, vec![("a", whole), ("b", partial)], "").unwrap();
            assert_eq!(merged["nodes_missing"], json!([3]));
        }
    }

    #[test]
    fn deliveries_of_alerts_name_their_region() {
        let new = json!({"alerts": [], "deliveries": [{"node": 1}], "nodes_missing": [3]});
        let lists = vec![("a", json!({"alerts": [{"alert": "x"}]})), ("b", new)];
        let expected = json!({
            "alerts": [{"alert": "x", "region": "a"}],
            "deliveries": [{"node": 1, "region": "b"}],
            "nodes_missing": [3],
        });
        assert_eq!(merge_lists(Operation::ListAlerts, lists, ""), Some(expected));
    }

    #[test]
    fn every_list_of_all_regions_can_be_merged() {
        let levels = [
            Operation::GetServiceLevels,
            Operation::GetServiceLevelSeries,
            Operation::GetServiceLevelHistory,
            Operation::GetCost,
            Operation::ListBilledCalls,
            Operation::GetStatement,
        ];
        for (operation, route) in
            Operation::routes().filter(|(_, route)| route.policy.region == Placement::Merged)
        {
            let merged = merge_lists(operation, Vec::new(), route.path);
            assert!(merged.is_some() || levels.contains(&operation), "{}", route.path);
        }
    }
}
