//! The handler of each row in the table of operations.

use std::sync::Arc;

use api::{BODY_BYTES_MAX, Operation, operations::Route, sizes};
use axum::{
    Router,
    extract::DefaultBodyLimit,
    middleware::{from_fn_with_state, map_response},
    routing::{MethodFilter, MethodRouter, on},
};

use super::{
    a2a, approvals, audit, backups, billing, budgets, cache, calls, changes, clock, cluster, conversations,
    doctor, events, health, history, large, mcp, memory, middleware, openai, schedules, session_tokens,
    sessions, slos, standby, status, stream, system, tenants, timeline, tokens, trials, updates, workers,
    workflows,
};
use crate::state::Gateway;

/// All routes of a node.
pub fn routes(gateway: Arc<Gateway>) -> Router {
    let routes = from_table(|operation, route, method| {
        let handler = handler(operation, method)?;
        middleware::create_error_series(&gateway, route);
        let limit = DefaultBodyLimit::max(sizes::LARGE_BODY_BYTES_MAX);
        Some(if sizes::carries_value(operation) { handler.layer(limit) } else { handler })
    });
    let routes = routes
        .fallback(system::not_found)
        .method_not_allowed_fallback(system::method_not_allowed)
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .layer(map_response(edge::problem::from_framework))
        .layer(from_fn_with_state(Arc::clone(&gateway), middleware::admit_and_measure));
    gateway.edge.with_cors(routes).with_state(gateway)
}

/// Serves `/metrics` without a token and nothing else, for a separate listener.
pub fn metrics_only(gateway: Arc<Gateway>) -> Router {
    from_table(|operation, _, method| {
        handler(operation, method).filter(|_| operation == Operation::GetMetrics)
    })
    .fallback(system::not_found)
    .with_state(gateway)
}

/// Routes the rows for which there is a handler. This is the only way in which a node gets a route.
pub(super) fn from_table<S: Clone + Send + Sync + 'static>(
    handler: impl Fn(Operation, &Route, MethodFilter) -> Option<MethodRouter<S>>,
) -> Router<S> {
    Operation::routes().fold(Router::new(), |router, (operation, route)| {
        let method = route.method.clone().try_into().expect("the table has only standard methods");
        match handler(operation, &route, method) {
            Some(handler) => router.route(route.path, handler),
            None => router,
        }
    })
}

#[expect(clippy::too_many_lines, reason = "an arm for every operation")]
fn handler(operation: Operation, method: MethodFilter) -> Option<MethodRouter<Arc<Gateway>>> {
    Some(match operation {
        Operation::StartSession => on(method, sessions::start),
        Operation::ListSessions => on(method, sessions::list),
        Operation::StartSessions => on(method, sessions::start_batch),
        Operation::GetSession => on(method, sessions::get),
        Operation::DeleteSession => on(method, sessions::delete),
        Operation::GetSessionOutput => on(method, sessions::output),
        Operation::ListSessionEvents => on(method, events::events),
        Operation::StreamSession => on(method, stream::follow),
        Operation::GetEventValue => on(method, large::event_value),
        Operation::DescribeSession => on(method, sessions::describe),
        Operation::ListSessionCalls => on(method, calls::list),
        Operation::ListSessionSteps => on(method, timeline::steps),
        Operation::GetSessionProfile => on(method, timeline::profile),
        Operation::AuditSession => on(method, sessions::audit),
        Operation::GetResultFile => on(method, sessions::file),
        Operation::SignalSession => on(method, sessions::signal),
        Operation::UpdateSession => on(method, updates::update),
        Operation::StartTrial => on(method, trials::start),
        Operation::ScoreSession => on(method, trials::score),
        Operation::GetPublished => on(method, updates::published),
        Operation::ApproveStep => on(method, approvals::approve),
        Operation::GetApprovalValue => on(method, approvals::value),
        Operation::ListInbox => on(method, approvals::inbox),
        Operation::CancelSession => on(method, sessions::cancel),
        Operation::ResumeSession => on(method, approvals::resume),
        Operation::RetrySession => on(method, sessions::retry),
        Operation::ForkSession => on(method, history::fork),
        Operation::ExportSession => on(method, history::export),
        Operation::ExportSessionParts => on(method, history::export_parts),
        Operation::ImportSession => on(method, history::import).layer(import_limit()),
        Operation::BeginImport => on(method, history::begin_import).layer(import_limit()),
        Operation::ContinueImport => on(method, history::continue_import).layer(import_limit()),
        Operation::FollowChanges => on(method, changes::changes),
        Operation::CreateChatCompletion => on(method, openai::chat),
        Operation::CreateResponse => on(method, openai::create_response),
        Operation::GetResponse => on(method, openai::get_response),
        Operation::CreateEmbeddings => on(method, openai::embeddings),
        Operation::ListModels => on(method, openai::models),
        Operation::GetModel => on(method, openai::model),
        Operation::ServeMcp => on(method, mcp::serve),
        Operation::GetMcpMetadata => on(method, mcp::metadata),
        Operation::ServeA2a | Operation::ServeA2aWithSlash => on(method, a2a::serve),
        Operation::GetAgentCard => on(method, a2a::card),
        Operation::ListWorkflows => on(method, workflows::list),
        Operation::ApplyWorkflow => on(method, workflows::apply),
        Operation::GetWorkflow => on(method, workflows::get),
        Operation::DeleteWorkflow => on(method, workflows::delete),
        Operation::ListConversations => on(method, conversations::list),
        Operation::GetConversation => on(method, conversations::get),
        Operation::ListExchanges => on(method, conversations::exchanges),
        Operation::DeleteConversation => on(method, conversations::delete),
        Operation::ListSchedules => on(method, schedules::list),
        Operation::GetSchedule => on(method, schedules::schedule),
        Operation::SetSchedule => on(method, schedules::set),
        Operation::DeleteSchedule => on(method, schedules::delete),
        Operation::PauseSchedule => on(method, schedules::pause),
        Operation::RunSchedule => on(method, schedules::run),
        Operation::ResumeSchedule => on(method, schedules::resume),
        Operation::ListMemory => on(method, memory::namespaces),
        Operation::GetNamespace => on(method, memory::namespace),
        Operation::ConfigureNamespace => on(method, memory::configure),
        Operation::DeleteNamespace => on(method, memory::delete_namespace),
        Operation::ListRecords => on(method, memory::records),
        Operation::WriteRecords => on(method, memory::write),
        Operation::ImportDocument => on(method, memory::import_document),
        Operation::GetRecord => on(method, memory::record),
        Operation::DeleteRecord => on(method, memory::delete_record),
        Operation::SearchRecords => on(method, memory::search),
        Operation::CopyNamespace => on(method, memory::copy),
        Operation::VerifyNamespace => on(method, memory::verify),
        Operation::ReindexNamespace => on(method, memory::reindex),
        Operation::ListChanges => on(method, memory::changes),
        Operation::GetMemoryUsage => on(method, memory::usage),
        Operation::ListWorkers => on(method, workers::workers),
        Operation::ListVersions => on(method, workers::versions),
        Operation::MoveSession => on(method, workers::move_session),
        Operation::GetJournal => on(method, workers::journal),
        Operation::ListQueues => on(method, workers::queues),
        Operation::GetCache => on(method, cache::state),
        Operation::ClearCache => on(method, cache::clear),
        Operation::ListBudgets => on(method, budgets::list),
        Operation::SetBudget => on(method, budgets::set),
        Operation::RemoveBudget => on(method, budgets::remove),
        Operation::ListBudgetKeys => on(method, budgets::list_keys),
        Operation::ResetBudgetKey => on(method, budgets::reset_key),
        Operation::GetTenant => on(method, tenants::get),
        Operation::ListTenants => on(method, tenants::list),
        Operation::SetQuotas => on(method, tenants::set),
        Operation::SuspendTenant => on(method, tenants::suspend),
        Operation::ResumeTenant => on(method, tenants::resume),
        Operation::DeleteTenant => on(method, tenants::delete),
        Operation::SetQueue => on(method, workers::set_queue),
        Operation::CreateToken => on(method, tokens::create),
        Operation::CreateSessionToken => on(method, session_tokens::for_session),
        Operation::CreateConversationToken => on(method, session_tokens::for_conversation),
        Operation::SendMessage => on(method, session_tokens::send),
        Operation::ListTokens => on(method, tokens::list),
        Operation::RevokeToken => on(method, tokens::revoke),
        Operation::GetServiceLevelSeries => on(method, slos::series),
        Operation::GetServiceLevelHistory => on(method, slos::history),
        Operation::GetPrometheusRules => on(method, slos::rules),
        Operation::ListAlerts => on(method, slos::alerts),
        Operation::GetServiceLevels => on(method, slos::report),
        Operation::GetMeasurements => on(method, slos::measurements),
        Operation::GetCost => on(method, billing::cost),
        Operation::ListBilledCalls => on(method, billing::calls),
        Operation::GetLedger => on(method, billing::ledger),
        Operation::GetStatement => on(method, billing::statement),
        Operation::ListOrphans => on(method, standby::orphans),
        Operation::GetCluster => on(method, cluster::status),
        Operation::FoundCluster => on(method, cluster::init),
        Operation::RemoveNode => on(method, cluster::remove),
        Operation::DrainNode => on(method, cluster::drain),
        Operation::GetStandby => on(method, standby::status),
        Operation::PromoteStandby => on(method, standby::promote),
        Operation::FinalizeUpgrade => on(method, cluster::finalize),
        Operation::ListReplicas => on(method, cluster::replicas),
        Operation::SetReplicas => on(method, cluster::set_replicas),
        Operation::VerifyReplicas => on(method, cluster::verify),
        Operation::ListKeys => on(method, cluster::keys),
        Operation::RotateKeys => on(method, cluster::rotate_keys),
        Operation::DiagnoseCluster => on(method, doctor::diagnose),
        Operation::TransferLeader => on(method, cluster::transfer),
        Operation::GetActivity => on(method, standby::active),
        Operation::CreateCheckpoint => on(method, backups::create),
        Operation::DeleteCheckpoint => on(method, backups::remove),
        Operation::GetCheckpointFile => on(method, backups::file),
        Operation::DegradeDurability => on(method, standby::degrade),
        Operation::ListAuditLog => on(method, audit::list),
        Operation::VerifyAuditLog => on(method, audit::verify),
        Operation::GetStatus => on(method, status::get),
        Operation::GetDashboard => on(method, system::dashboard),
        Operation::GetDashboardFile => on(method, system::dashboard_file),
        Operation::GetMetrics => on(method, system::metrics),
        Operation::GetHealth => on(method, health::health),
        Operation::GetLiveness => on(method, health::live),
        Operation::GetReadiness => on(method, health::ready),
        Operation::GetOpenapi => on(method, system::openapi),
        Operation::ExplainError => on(method, system::error_page),
        Operation::GetRunbook => on(method, doctor::runbook),
        Operation::SkipTime => on(method, clock::skip),
        Operation::GetLogLevels => on(method, system::log),
        Operation::SetLogLevels => on(method, system::set_log),
        // These exist only over gRPC.
        Operation::Work | Operation::ReadValue | Operation::WaitSession | Operation::CallHttp => return None,
        // These exist only at routers.
        Operation::ListRegions | Operation::FailOverRegion | Operation::DrainRegion => return None,
    })
}

fn import_limit() -> DefaultBodyLimit {
    DefaultBodyLimit::max(api::history::IMPORT_BODY_BYTES_MAX)
}
