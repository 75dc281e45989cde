//! Keeps what all regions have in common the same in all of them: workflows, and the limits of queues.
//!
//! A change goes to every region that takes requests. A region that was away, or is new, gets the workflows that it
//! lacks before a tenant's next start. Routers have no credential of their own, so they use that of the start.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use api::{
    Done, Operation,
    error::{self, ApiError},
    headers,
    queues::{self, QueueList, SetQueueRequest},
    workflows::{self, Workflow, WorkflowList, WorkflowSummary},
};
use axum::{
    http::{HeaderValue, Method},
    response::{IntoResponse as _, Response},
};
use edge::Json;
use futures_util::future::join_all;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use crate::{
    callers::{Caller, Compared},
    forward::{ELECTION_TIMEOUT, Outgoing, named},
    grpc,
    plan::{Transport, segment},
    regions::Region,
    state::{Gathered, Shared, read_json},
};

/// Interval between comparisons for a tenant that starts sessions. Another router may have seen an outage that this one
/// has not.
const COMPARE_INTERVAL: Duration = Duration::from_secs(30);
/// Pause after a comparison that has failed, and between the checks for a missing region.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Makes a change in all regions.
pub(crate) async fn change(
    router: &Arc<Shared>,
    caller: &Arc<Caller>,
    request: &Outgoing,
) -> Result<Response, ApiError> {
    // This also tells which regions may see the change.
    bring_up_to_date(router, caller).await;
    let request = request.with_header(headers::REVISION, (router.clock)().0);
    let Gathered { mut responses, missing, refusal } = router.gather(caller, &request).await;
    if let Some(refusal) = refusal {
        return Ok(refusal);
    }
    let (reached, missed) = (
        responses.iter().map(|(region, _)| &*region.name).collect::<Vec<_>>().join(", "),
        missing.join(", "),
    );
    let can_catch_up = request.plan().operation == Operation::ApplyWorkflow;
    if responses.is_empty() || !missing.is_empty() && !can_catch_up {
        let done =
            if reached.is_empty() { String::new() } else { format!("; only {reached} has the change") };
        let detail = format!("no node takes requests for region {missed}{done}. Repeat the request later");
        return Err(ApiError {
            retry_after_ms: Some(1_000),
            ..ApiError::new(error::REGION_UNAVAILABLE, detail)
        });
    }
    let own = responses.iter().position(|(region, _)| region.number == router.topology.here.number);
    let (region, response) = responses.swap_remove(own.unwrap_or(0));
    if missing.is_empty() {
        return Ok(response);
    }
    catch_up_later(router, caller);
    let warning =
        format!("applied in {reached}; region {missed} takes no requests, and gets it when it is back");
    let mut response = named(with_warning(response, request.plan().transport, warning).await?, region);
    if let Ok(names) = HeaderValue::from_str(&missing.join(",")) {
        response.headers_mut().insert(headers::MISSING_REGIONS, names);
    }
    Ok(response)
}

async fn with_warning(
    applied: Response,
    transport: Transport,
    warning: String,
) -> Result<Response, ApiError> {
    if transport != Transport::Http {
        return Ok(match grpc::decode::<proto::api::ApplyWorkflowResponse>(applied).await {
            Ok(mut applied) => {
                applied.warnings.push(warning);
                grpc::reply(&applied)
            }
            Err(status) => status.into_http(),
        });
    }
    let mut applied: serde_json::Map<String, Value> = read_json(applied).await?;
    if let Value::Array(warnings) = applied.entry("warnings").or_insert_with(|| Value::Array(Vec::new())) {
        warnings.push(warning.into());
    }
    Ok(Json(applied).into_response())
}

/// Compares the regions until all of them have taken part, so that schedules get a workflow without any start.
fn catch_up_later(router: &Arc<Shared>, caller: &Arc<Caller>) {
    if caller.is_catching_up.swap(true, Ordering::Relaxed) {
        return;
    }
    let (router, caller) = (Arc::clone(router), Arc::clone(caller));
    tokio::spawn(async move {
        loop {
            sleep(RETRY_PAUSE).await;
            if !router.scope(&caller).home_first().iter().all(|region| region.acts()) {
                continue;
            }
            match compare(&router, &caller).await {
                Err(error) if ![error::UNAUTHENTICATED, error::FORBIDDEN].contains(&error.code) => {
                    sleep(COMPARE_INTERVAL).await;
                }
                _ => return caller.is_catching_up.store(false, Ordering::Relaxed),
            }
        }
    });
}

/// Gives every region the caller's latest workflows. Waits for that only if a region has come back since the last time.
pub(crate) async fn bring_up_to_date(router: &Arc<Shared>, caller: &Arc<Caller>) {
    let (returns, last) = (router.topology.returns(), *caller.compared.lock());
    let is_current =
        move |compared: Compared| compared.returns >= returns && Instant::now() < compared.next_at;
    if router.topology.regions.len() == 1 || last.is_some_and(is_current) {
        return;
    }
    let is_urgent = last.is_none_or(|last| last.returns < returns);
    if !is_urgent && caller.comparing.try_lock().is_err() {
        return;
    }
    let (router, caller) = (Arc::clone(router), Arc::clone(caller));
    // A task, so that it goes on if the start stops waiting.
    let comparison = tokio::spawn(async move {
        let _comparing = caller.comparing.lock().await;
        if caller.compared.lock().is_some_and(is_current) {
            return;
        }
        let result = compare(&router, &caller).await;
        if let Err(error) = &result {
            tracing::debug!(%error, "cannot compare the workflows of the regions");
        }
        // A caller that may not read or apply workflows will not be allowed a second later either.
        let is_over = result.as_ref().err().is_none_or(|error| error.code == error::FORBIDDEN);
        let next_at = Instant::now() + if is_over { COMPARE_INTERVAL } else { RETRY_PAUSE };
        *caller.compared.lock() = Some(Compared { returns, next_at });
    });
    if is_urgent {
        let _ = timeout(ELECTION_TIMEOUT, comparison).await;
    }
}

/// Copies to each region that takes requests what it lacks.
async fn compare(router: &Shared, caller: &Caller) -> Result<(), ApiError> {
    let list = async |region: &Region| {
        router.get::<WorkflowList>(caller, region, workflows::LIST.route().path, Duration::ZERO).await
    };
    // One region first: a stranger gets no further, and the answer tells which regions the tenant may use.
    let nearest = router.scope(caller).nearest();
    if let Err(error) = list(nearest).await
        && error.code != error::WRONG_REGION
    {
        return Err(error);
    }
    let mut regions = router.scope(caller).home_first();
    let home = regions[0].number;
    regions.retain(|region| region.acts());
    let lists = join_all(regions.iter().map(|region| list(region))).await;
    let (mut catalogs, mut result) = (Vec::new(), Ok(()));
    for (region, list) in regions.into_iter().zip(lists) {
        match list {
            Ok(list) => catalogs.push(Catalog::new(region, list, region.number == home)),
            Err(error) => result = Err(error),
        }
    }
    for target in &catalogs {
        let is_added = router.topology.is_added(target.region);
        for (source, workflow) in lacking(target, &catalogs, is_added) {
            result = result.and(copy_workflow(router, caller, (source, target.region), workflow).await);
        }
        if let Some(home) = catalogs.iter().find(|catalog| catalog.is_home && is_added && !target.is_home) {
            result = result.and(copy_limits(router, caller, (home.region, target.region)).await);
        }
    }
    result
}

/// The workflows of a tenant in one region.
struct Catalog<'a> {
    region: &'a Region,
    is_home: bool,
    /// A deleted one has no definition.
    workflows: BTreeMap<String, WorkflowSummary>,
}

impl<'a> Catalog<'a> {
    fn new(region: &'a Region, list: WorkflowList, is_home: bool) -> Self {
        let applied = list.workflows.into_iter().filter(|workflow| !workflow.built_in);
        let deleted = list.deleted.into_iter().map(|(name, revision)| WorkflowSummary {
            name,
            definition: None,
            version: None,
            applied_at: None,
            built_in: false,
            revision,
        });
        Self {
            region,
            is_home,
            workflows: applied.chain(deleted).map(|workflow| (workflow.name.clone(), workflow)).collect(),
        }
    }
}

/// The workflows that another region has in a later revision. One without a revision may be meant for its region alone,
/// so it goes only from the home to a region that was added.
fn lacking<'a>(
    target: &Catalog<'_>,
    all: &'a [Catalog<'a>],
    is_added: bool,
) -> Vec<(&'a Region, &'a WorkflowSummary)> {
    let mut newest: BTreeMap<&str, (&Region, &WorkflowSummary)> = BTreeMap::new();
    for source in all {
        for (name, workflow) in &source.workflows {
            let known =
                newest.get(name.as_str()).map(|(_, known)| *known).or_else(|| target.workflows.get(name));
            let is_shared = workflow.revision > 0 || source.is_home && is_added;
            if is_shared && known.is_none_or(|known| known.revision < workflow.revision) {
                newest.insert(name, (source.region, workflow));
            }
        }
    }
    newest.into_values().collect()
}

async fn copy_workflow(
    router: &Shared,
    caller: &Caller,
    (source, target): (&Region, &Region),
    listed: &WorkflowSummary,
) -> Result<(), ApiError> {
    let path = workflows::GET.route().path.replace("{name}", &segment(&listed.name));
    let request = if listed.definition.is_none() {
        Outgoing::own(Method::DELETE, &path, caller.authorization.as_ref(), None)?
    } else {
        let workflow: Workflow = router.get(caller, source, &path, Duration::ZERO).await?;
        if listed.definition.as_deref() != Some(&*workflow.definition) {
            return Err(ApiError::new(error::CONFLICT, "the workflow was applied meanwhile"));
        }
        let body = Some(("application/yaml", workflow.source.into()));
        Outgoing::own(Method::POST, workflows::APPLY.route().path, caller.authorization.as_ref(), body)?
    };
    let request = request.with_header(headers::COPIED_REVISION, listed.revision);
    read_json::<Value>(router.send(caller, target, &request, Duration::ZERO).await?).await?;
    tracing::info!(workflow = listed.name, from = source.name, to = target.name, "copied a workflow");
    Ok(())
}

/// Gives a region that was added the limits of those queues that have none there.
async fn copy_limits(
    router: &Shared,
    caller: &Caller,
    (home, target): (&Region, &Region),
) -> Result<(), ApiError> {
    let limited = async |region: &Region| {
        let list: QueueList = router.get(caller, region, queues::LIST.route().path, Duration::ZERO).await?;
        Ok::<Vec<_>, ApiError>(list.queues.into_iter().filter(|queue| queue.limit.is_some()).collect())
    };
    // The target first: a limit that is removed everywhere meanwhile must not come back from an older list.
    let present = limited(target).await?;
    for queue in
        limited(home).await?.iter().filter(|queue| present.iter().all(|other| other.queue != queue.queue))
    {
        let whole = |number: Option<u32>| number.map(|number| u64::from(number).into());
        let limit = SetQueueRequest { limit: whole(queue.limit), per_ms: Some(whole(queue.per_ms)) };
        let body = Some(("application/json", serde_json::to_vec(&limit).unwrap_or_default().into()));
        let path = queues::SET.route().path.replace("{name}", &segment(&queue.queue));
        let request = Outgoing::own(Method::PUT, &path, caller.authorization.as_ref(), body)?;
        read_json::<Done>(router.send(caller, target, &request, Duration::ZERO).await?).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::fixture::topology;

    #[test]
    fn only_later_revisions_spread() {
        let topology = topology(vec![Vec::new(); 3]);
        let catalog = |index: usize, workflows: &[(&str, u64)]| {
            let workflows: Vec<_> = workflows
                .iter()
                .map(|(name, revision)| json!({"name": name, "revision": revision}))
                .collect();
            Catalog::new(
                &topology.regions[index],
                serde_json::from_value(json!({"workflows": workflows})).unwrap(),
                index == 0,
            )
        };
        let all = [
            catalog(0, &[("old", 0), ("same", 5), ("price", 7)]),
            catalog(1, &[("regional", 0), ("same", 5), ("price", 9), ("new", 8)]),
            catalog(2, &[("same", 5), ("price", 3)]),
        ];
        let copies = |target: usize, is_added| -> Vec<String> {
            let found = lacking(&all[target], &all, is_added).into_iter();
            found.map(|(region, workflow)| format!("{} from {}", workflow.name, region.name)).collect()
        };
        assert_eq!(copies(0, false), ["new from r2", "price from r2"]);
        assert!(copies(1, false).is_empty());
        assert_eq!(copies(2, true), ["new from r2", "old from r1", "price from r2"]);
    }
}
