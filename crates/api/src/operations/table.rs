//! One row for each operation.
//!
//! A row names the [`Surface`] and the [`Right`] that it needs, or `Public`. Then follow the route and the gRPC method,
//! each with its [`Placement`], [`Retry`] and [`ServiceLevel`].

use http::Method;

use super::{
    policy::{Placement, Policy, Retry, Route, Rpc, ServiceLevel, Surface},
    right::Right,
};

macro_rules! right {
    (Public) => {
        None
    };
    ($right:ident) => {
        Some(Right::$right)
    };
}

macro_rules! policy {
    ($region:ident, $retry:ident, $level:ident) => {
        Policy { region: Placement::$region, retry: Retry::$retry, service_level: ServiceLevel::$level }
    };
}

macro_rules! rpc_path {
    ($service:ident, $rpc:ident) => {
        concat!("/orchestra.v1.", stringify!($service), "/", stringify!($rpc))
    };
}

macro_rules! operations {
    ($(
        $name:ident: $surface:ident, $right:ident,
        $(http($method:ident $path:literal, $($http:ident),+))?
        $(grpc($service:ident.$rpc:ident, $($grpc:ident),+))?;
    )*) => {
        /// Something that a client can ask of a node or a router.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Operation {
            $(
                $(#[doc = concat!("`", stringify!($method), " ", $path, "`")])?
                $(#[doc = concat!("`", stringify!($service), ".", stringify!($rpc), "`")])?
                $name,
            )*
        }

        impl Operation {
            /// Every operation, in the order of the table.
            pub const ALL: &[Self] = &[$(Self::$name),*];

            /// The name of its row.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$name => stringify!($name),)* }
            }

            /// The kind of client that it is meant for.
            #[must_use]
            pub const fn surface(self) -> Surface {
                match self { $(Self::$name => Surface::$surface,)* }
            }

            /// The right that it needs, unless anybody may call it without a token.
            #[must_use]
            pub const fn right(self) -> Option<Right> {
                match self { $(Self::$name => right!($right),)* }
            }

            /// Its route, if it is served over HTTP.
            #[must_use]
            pub const fn http(self) -> Option<Route> {
                match self {
                    $($(Self::$name => {
                        Some(Route { method: Method::$method, path: $path, policy: policy!($($http),+) })
                    })?)*
                    _ => None,
                }
            }

            /// Its method, if it is served over gRPC.
            #[must_use]
            pub const fn grpc(self) -> Option<Rpc> {
                match self {
                    $($(Self::$name => Some(Rpc {
                        path: rpc_path!($service, $rpc),
                        service: concat!("orchestra.v1.", stringify!($service)),
                        method: stringify!($rpc),
                        policy: policy!($($grpc),+),
                    }),)?)*
                    _ => None,
                }
            }

            /// The operation of a gRPC call with this path.
            #[must_use]
            pub fn from_grpc(path: &str) -> Option<Self> {
                match path {
                    $($(rpc_path!($service, $rpc) => Some(Self::$name),)?)*
                    _ => None,
                }
            }
        }
    };
}

operations! {
    // Sessions.
    StartSession: Api, SessionsStart,
        http(POST "/v1/sessions", Start, WithKey, Timed)
        grpc(SessionService.StartSession, Start, WithClientKey, Timed);
    ListSessions: Api, SessionsRead,
        http(GET "/v1/sessions", Merged, Read, Timed)
        grpc(SessionService.ListSessions, Merged, Read, Timed);
    // A batch or a stream is not timed as a whole, but each start in it is.
    StartSessions: Api, SessionsStart,
        http(POST "/v1/sessions/batch", EachStart, WithKey, Counted)
        grpc(SessionService.StartSessions, EachStart, Streamed, Unmeasured);
    GetSession: Api, SessionsRead,
        http(GET "/v1/sessions/{id}", Session, Read, Timed)
        grpc(SessionService.GetSession, Session, Read, Timed);
    WaitSession: Api, SessionsRead,
        grpc(SessionService.WaitSession, Session, Read, Counted);
    DeleteSession: Api, SessionsDelete,
        http(DELETE "/v1/sessions/{id}", Session, Idempotent, Timed)
        grpc(SessionService.DeleteSession, Session, Never, Timed);
    GetSessionOutput: Api, SessionsRead,
        http(GET "/v1/sessions/{id}/output", Session, Read, Timed);
    ListSessionEvents: Api, SessionsRead,
        http(GET "/v1/sessions/{id}/events", Session, Read, Counted)
        grpc(SessionService.StreamEvents, Session, Read, Unmeasured);
    StreamSession: Api, SessionsRead,
        http(GET "/v1/sessions/{id}/stream", Session, Read, Counted)
        grpc(SessionService.StreamSession, Session, Read, Unmeasured);
    GetEventValue: Api, SessionsRead,
        http(GET "/v1/sessions/{id}/events/{seq}/value", Session, Read, Timed);
    ReadValue: Api, SessionsRead,
        grpc(SessionService.ReadValue, Session, Read, Timed);
    DescribeSession: Api, SessionsRead,
        http(GET "/v1/sessions/{id}/describe", Session, Read, Timed)
        grpc(SessionService.DescribeSession, Session, Read, Timed);
    AuditSession: Api, SessionsRead,
        http(GET "/v1/sessions/{id}/audit", Session, Read, Timed)
        grpc(SessionService.AuditSession, Session, Read, Timed);
    ListSessionCalls: Api, SessionsRead,
        http(GET "/v1/sessions/{id}/calls", Session, Read, Counted)
        grpc(SessionService.ListSessionCalls, Session, Read, Counted);
    ListSessionSteps: Api, SessionsRead,
        http(GET "/v1/sessions/{id}/steps", Session, Read, Counted);
    GetSessionProfile: Api, SessionsRead,
        http(GET "/v1/sessions/{id}/profile", Session, Read, Counted);
    GetResultFile: Api, SessionsRead,
        http(GET "/v1/sessions/{id}/files/{*path}", Session, Read, Timed);
    SignalSession: Api, SessionsSignal,
        http(POST "/v1/sessions/{id}/signal", Session, WithKey, Timed)
        grpc(SessionService.SignalSession, Session, Never, Timed);
    UpdateSession: Api, SessionsSignal,
        http(POST "/v1/sessions/{id}/update", Session, WithKey, Counted);
    GetPublished: Api, SessionsRead,
        http(GET "/v1/sessions/{id}/published", Session, Read, Timed);
    ApproveStep: Api, SessionsApprove,
        http(POST "/v1/sessions/{id}/approve", Session, WithKey, Timed)
        grpc(SessionService.ApproveStep, Session, Never, Timed);
    GetApprovalValue: Api, SessionsRead,
        http(GET "/v1/sessions/{id}/approvals/{ref}", Session, Read, Timed);
    ListInbox: Api, SessionsRead,
        http(GET "/v1/inbox", Merged, Read, Counted)
        grpc(SessionService.ListInbox, Merged, Read, Timed);
    CancelSession: Api, SessionsCancel,
        http(POST "/v1/sessions/{id}/cancel", Session, WithKey, Timed)
        grpc(SessionService.CancelSession, Session, Never, Timed);
    ResumeSession: Api, SessionsResume,
        http(POST "/v1/sessions/{id}/resume", Session, WithKey, Timed)
        grpc(SessionService.ResumeSession, Session, Never, Timed);
    RetrySession: Api, SessionsRetry,
        http(POST "/v1/sessions/{id}/retry", Session, WithKey, Timed)
        grpc(SessionService.RetrySession, Session, Never, Timed);
    ForkSession: Api, SessionsFork,
        http(POST "/v1/sessions/{id}/fork", Session, WithKey, Timed);
    StartTrial: Api, SessionsFork,
        http(POST "/v1/sessions/{id}/trials", Session, WithKey, Counted);
    ScoreSession: Api, SessionsScore,
        http(POST "/v1/sessions/{id}/scores", Session, Idempotent, Timed);
    ExportSession: Api, SessionsExport,
        http(GET "/v1/sessions/{id}/history", Session, Read, Timed);
    ImportSession: Api, SessionsImport,
        http(POST "/v1/sessions/import", Home, Streamed, Timed);
    ExportSessionParts: Api, SessionsExport,
        http(GET "/v1/sessions/{id}/history/parts", Session, Read, Counted);
    BeginImport: Api, SessionsImport,
        http(POST "/v1/imports", Home, Streamed, Timed);
    ContinueImport: Api, SessionsImport,
        http(POST "/v1/imports/{id}", Home, Streamed, Counted);
    FollowChanges: Api, ClusterRead,
        http(GET "/v1/changes", Local, Read, Counted);

    // Other protocols. A router adds no idempotency key, because a session with one outlives its client.
    CreateChatCompletion: Api, SessionsStart,
        http(POST "/v1/chat/completions", Start, WithClientKey, TimedStart);
    CreateResponse: Api, SessionsStart,
        http(POST "/v1/responses", Start, WithClientKey, TimedStart);
    GetResponse: Api, SessionsRead,
        http(GET "/v1/responses/{id}", Session, Read, Timed);
    CreateEmbeddings: Api, SessionsStart,
        http(POST "/v1/embeddings", Start, WithClientKey, TimedStart);
    ListModels: Api, SessionsStart,
        http(GET "/v1/models", Nearest, Read, Timed);
    GetModel: Api, SessionsStart,
        http(GET "/v1/models/{*model}", Nearest, Read, Timed);
    // A message about a session goes to its region, and also passes the row of the operation that it stands for.
    ServeMcp: Api, SessionsStart,
        http(POST "/mcp", Start, WithClientKey, Counted);
    // The same holds for A2A, where the id of a message is its key. Some clients end an agent's URL with a slash.
    ServeA2a: Api, SessionsStart,
        http(POST "/a2a/{name}", Start, Idempotent, Counted);
    ServeA2aWithSlash: Api, SessionsStart,
        http(POST "/a2a/{name}/", Start, Idempotent, Counted);
    GetAgentCard: Api, SessionsStart,
        http(GET "/a2a/{name}/.well-known/agent-card.json", Nearest, Read, Counted);

    // Workflows and schedules.
    ListWorkflows: Api, WorkflowsRead,
        http(GET "/v1/workflows", Nearest, Read, Timed)
        grpc(SessionService.ListWorkflows, Nearest, Read, Timed);
    ApplyWorkflow: Api, WorkflowsApply,
        http(POST "/v1/workflows", Everywhere, Idempotent, Timed)
        grpc(SessionService.ApplyWorkflow, Everywhere, Idempotent, Timed);
    GetWorkflow: Api, WorkflowsRead,
        http(GET "/v1/workflows/{name}", Nearest, Read, Timed)
        grpc(SessionService.GetWorkflow, Nearest, Read, Timed);
    DeleteWorkflow: Api, WorkflowsApply,
        http(DELETE "/v1/workflows/{name}", Everywhere, Idempotent, Counted);
    ListSchedules: Api, SchedulesRead,
        http(GET "/v1/schedules", Merged, Read, Counted)
        grpc(ScheduleService.ListSchedules, Merged, Read, Unmeasured);
    GetSchedule: Api, SchedulesRead,
        http(GET "/v1/schedules/{name}", Home, Read, Counted)
        grpc(ScheduleService.GetSchedule, Home, Read, Unmeasured);
    SetSchedule: Api, SchedulesWrite,
        http(PUT "/v1/schedules/{name}", Home, Idempotent, Counted)
        grpc(ScheduleService.SetSchedule, Home, Never, Unmeasured);
    DeleteSchedule: Api, SchedulesWrite,
        http(DELETE "/v1/schedules/{name}", Home, Idempotent, Counted)
        grpc(ScheduleService.DeleteSchedule, Home, Never, Unmeasured);
    PauseSchedule: Api, SchedulesWrite,
        http(POST "/v1/schedules/{name}/pause", Home, Idempotent, Counted)
        grpc(ScheduleService.PauseSchedule, Home, Never, Unmeasured);
    RunSchedule: Api, SchedulesWrite,
        http(POST "/v1/schedules/{name}/run", Home, WithKey, Counted);
    ResumeSchedule: Api, SchedulesWrite,
        http(POST "/v1/schedules/{name}/resume", Home, Idempotent, Counted)
        grpc(ScheduleService.ResumeSchedule, Home, Never, Unmeasured);

    // Conversations.
    ListConversations: Api, ConversationsRead,
        http(GET "/v1/conversations", Merged, Read, Counted);
    GetConversation: Api, ConversationsRead,
        http(GET "/v1/conversations/{name}", Home, Read, Counted);
    ListExchanges: Api, ConversationsRead,
        http(GET "/v1/conversations/{name}/exchanges", Home, Read, Counted);
    DeleteConversation: Api, ConversationsDelete,
        http(DELETE "/v1/conversations/{name}", Home, Idempotent, Counted);

    // Memory.
    ListMemory: Api, MemoryRead,
        http(GET "/v1/memory", Merged, Read, Counted)
        grpc(MemoryService.ListNamespaces, Merged, Read, Counted);
    GetNamespace: Api, MemoryRead,
        http(GET "/v1/memory/{namespace}", Home, Read, Counted)
        grpc(MemoryService.GetNamespace, Home, Read, Counted);
    ConfigureNamespace: Api, MemoryWrite,
        http(PUT "/v1/memory/{namespace}", Home, Idempotent, Counted)
        grpc(MemoryService.ConfigureNamespace, Home, Never, Counted);
    DeleteNamespace: Api, MemoryWrite,
        http(DELETE "/v1/memory/{namespace}", Home, Idempotent, Counted)
        grpc(MemoryService.DeleteNamespace, Home, Never, Counted);
    ListRecords: Api, MemoryRead,
        http(GET "/v1/memory/{namespace}/records", Home, Read, Counted)
        grpc(MemoryService.ListRecords, Home, Read, Counted);
    WriteRecords: Api, MemoryWrite,
        http(POST "/v1/memory/{namespace}/records", Home, Never, Counted)
        grpc(MemoryService.WriteRecords, Home, Never, Counted);
    ImportDocument: Api, MemoryWrite,
        http(PUT "/v1/memory/{namespace}/document", Home, Idempotent, Counted);
    GetRecord: Api, MemoryRead,
        http(GET "/v1/memory/{namespace}/record", Home, Read, Counted)
        grpc(MemoryService.GetRecord, Home, Read, Counted);
    DeleteRecord: Api, MemoryWrite,
        http(DELETE "/v1/memory/{namespace}/record", Home, Idempotent, Counted)
        grpc(MemoryService.DeleteRecord, Home, Never, Counted);
    SearchRecords: Api, MemoryRead,
        http(POST "/v1/memory/{namespace}/search", Home, Read, Counted)
        grpc(MemoryService.SearchRecords, Home, Read, Counted);
    CopyNamespace: Api, MemoryWrite,
        http(POST "/v1/memory/{namespace}/copy", Home, Never, Counted)
        grpc(MemoryService.CopyNamespace, Home, Never, Counted);
    VerifyNamespace: Api, MemoryWrite,
        http(POST "/v1/memory/{namespace}/verify", Home, Never, Counted)
        grpc(MemoryService.VerifyNamespace, Home, Never, Counted);
    ReindexNamespace: Api, MemoryWrite,
        http(POST "/v1/memory/{namespace}/reindex", Home, Never, Counted)
        grpc(MemoryService.ReindexNamespace, Home, Never, Counted);
    ListChanges: Api, MemoryRead,
        http(GET "/v1/memory/{namespace}/changes", Home, Read, Counted)
        grpc(MemoryService.ListChanges, Home, Read, Counted);
    GetMemoryUsage: Api, MemoryRead,
        http(GET "/v1/memory/{namespace}/usage", Home, Read, Counted)
        grpc(MemoryService.GetUsage, Home, Read, Counted);

    // Workers, queues and the cache.
    Work: Api, QueuesWork,
        grpc(WorkerService.Work, Local, Streamed, Unmeasured);
    ListWorkers: Api, QueuesRead,
        http(GET "/v1/workers", Merged, Read, Counted);
    ListQueues: Api, QueuesRead,
        http(GET "/v1/queues", Merged, Read, Counted);
    ListVersions: Api, QueuesRead,
        http(GET "/v1/versions", Merged, Read, Counted);
    MoveSession: Api, QueuesWrite,
        http(POST "/v1/sessions/{id}/move", Session, Idempotent, Counted);
    GetJournal: Api, SessionsRead,
        http(GET "/v1/sessions/{id}/journal", Session, Read, Counted);
    GetCache: Api, ClusterInspect,
        http(GET "/v1/cache", Local, Read, Counted);
    ClearCache: Api, CacheClear,
        http(DELETE "/v1/cache", Everywhere, Idempotent, Counted);
    SetQueue: Api, QueuesWrite,
        http(PUT "/v1/queues/{name}", Everywhere, Idempotent, Counted);

    // The budgets of tenants.
    ListBudgets: Api, QuotasRead,
        http(GET "/v1/budgets", Merged, Read, Counted);
    SetBudget: Api, TenantsWrite,
        http(PUT "/v1/budgets/{tenant}", Everywhere, Idempotent, Counted);
    RemoveBudget: Api, TenantsWrite,
        http(DELETE "/v1/budgets/{tenant}", Everywhere, Idempotent, Counted);

    // The budgets of a tenant's keys. In a world, the region that gets a reset passes it on to the others.
    ListBudgetKeys: Api, QuotasRead,
        http(GET "/v1/budget-keys", Merged, Read, Counted);
    ResetBudgetKey: Api, SessionsResume,
        http(DELETE "/v1/budget-keys", Everywhere, Idempotent, Counted);

    // The quotas and the status of tenants.
    GetTenant: Api, QuotasRead,
        http(GET "/v1/tenant", Merged, Read, Counted);
    ListTenants: Api, TenantsRead,
        http(GET "/v1/tenants", Merged, Read, Counted);
    SetQuotas: Api, TenantsWrite,
        http(POST "/v1/tenants/{tenant}/quotas", Everywhere, Idempotent, Counted);
    SuspendTenant: Api, TenantsWrite,
        http(POST "/v1/tenants/{tenant}/suspend", Everywhere, Idempotent, Counted);
    ResumeTenant: Api, TenantsWrite,
        http(POST "/v1/tenants/{tenant}/resume", Everywhere, Idempotent, Counted);
    DeleteTenant: Api, TenantsWrite,
        http(DELETE "/v1/tenants/{tenant}", Everywhere, Idempotent, Counted);

    // Tokens.
    CreateToken: Api, TokensWrite,
        http(POST "/v1/tokens", Everywhere, Never, Counted);
    ListTokens: Api, TokensRead,
        http(GET "/v1/tokens", Merged, Read, Counted);
    RevokeToken: Api, TokensWrite,
        http(DELETE "/v1/tokens/{id}", Everywhere, Idempotent, Counted);
    // These tokens are signed, so making one changes nothing.
    CreateSessionToken: Api, SessionsRead,
        http(POST "/v1/sessions/{id}/token", Session, Read, Counted);
    CreateConversationToken: Api, SessionsRead,
        http(POST "/v1/conversations/{name}/token", Home, Read, Counted);
    SendMessage: Api, SessionsStart,
        http(POST "/v1/conversations/{name}/messages", Home, WithKey, Timed);

    // Service levels.
    GetServiceLevelHistory: Api, SlaRead,
        http(GET "/v1/sla/history", Merged, Read, Counted);
    GetServiceLevelSeries: Api, SlaRead,
        http(GET "/v1/sla/series", Merged, Read, Counted);
    GetPrometheusRules: Api, ClusterInspect,
        http(GET "/v1/sla/rules", Nearest, Read, Counted);
    ListAlerts: Api, ClusterInspect,
        http(GET "/v1/alerts", Merged, Read, Counted);
    GetServiceLevels: Api, SlaRead,
        http(GET "/v1/sla", Merged, Read, Counted);
    GetMeasurements: Api, SlaRead,
        http(GET "/v1/sla/measurements", Local, Read, Counted);
    GetCost: Api, SlaRead,
        http(GET "/v1/sla/cost", Merged, Read, Counted);
    ListBilledCalls: Api, SlaRead,
        http(GET "/v1/sla/calls", Merged, Read, Counted);
    GetLedger: Api, SlaRead,
        http(GET "/v1/sla/ledger", Nearest, Read, Counted);
    GetStatement: Api, SlaRead,
        http(GET "/v1/sla/statement", Merged, Read, Counted);

    // Clusters, backups and standbys.
    GetCluster: Api, ClusterRead,
        http(GET "/v1/cluster", Local, Read, Counted);
    FoundCluster: Api, ClusterManage,
        http(POST "/v1/cluster/init", Local, Never, Counted);
    RemoveNode: Api, ClusterManage,
        http(POST "/v1/cluster/remove", Local, Never, Counted);
    DrainNode: Api, ClusterManage,
        http(POST "/v1/cluster/drain", Node, Never, Counted);
    GetStandby: Api, ClusterRead,
        http(GET "/v1/standby", Local, Read, Counted);
    ListOrphans: Api, SessionsExport,
        http(GET "/v1/standby/orphans", Node, Read, Counted);
    PromoteStandby: Api, ClusterManage,
        http(POST "/v1/standby/promote", Local, Never, Counted);
    FinalizeUpgrade: Api, ClusterManage,
        http(POST "/v1/cluster/finalize", Local, Idempotent, Counted);
    ListReplicas: Api, ClusterRead,
        http(GET "/v1/cluster/replicas", Local, Read, Counted);
    SetReplicas: Api, ClusterManage,
        http(PUT "/v1/cluster/replicas", Local, Idempotent, Counted);
    VerifyReplicas: Api, ClusterManage,
        http(POST "/v1/cluster/verify", Local, Never, Counted);
    ListKeys: Api, KeysRead,
        http(GET "/v1/cluster/keys", Local, Read, Counted);
    RotateKeys: Api, KeysRotate,
        http(POST "/v1/cluster/keys/rotate", Local, Never, Counted);
    DiagnoseCluster: Api, ClusterManage,
        http(POST "/v1/cluster/doctor", Local, Never, Counted);
    TransferLeader: Api, ClusterManage,
        http(POST "/v1/cluster/transfer-leader", Local, Never, Counted);
    GetActivity: Probe, Public,
        http(GET "/health/active", Nearest, Read, Counted);
    CreateCheckpoint: Api, BackupsCreate,
        http(POST "/v1/backups", Node, Never, Counted);
    DeleteCheckpoint: Api, BackupsCreate,
        http(DELETE "/v1/backups/{id}", Node, Idempotent, Counted);
    GetCheckpointFile: Api, BackupsCreate,
        http(GET "/v1/backups/{id}/files/{name}", Node, Read, Counted);
    DegradeDurability: Api, ClusterManage,
        http(POST "/v1/standby/degrade", Local, Idempotent, Counted);

    // The audit log.
    ListAuditLog: Api, AuditRead,
        http(GET "/v1/audit", Local, Read, Counted);
    VerifyAuditLog: Api, AuditRead,
        http(GET "/v1/audit/verify", Local, Read, Counted);

    // The node itself.
    GetStatus: Api, StatusRead,
        http(GET "/v1/status", Nearest, Read, Counted);
    GetDashboard: Site, Public,
        http(GET "/", Nearest, Read, Counted);
    GetDashboardFile: Site, Public,
        http(GET "/ui/{file}", Nearest, Read, Counted);
    GetMetrics: Site, MetricsRead,
        http(GET "/metrics", Receiver, Read, Counted);
    GetHealth: Probe, Public,
        http(GET "/health", Nearest, Read, Counted);
    GetLiveness: Probe, Public,
        http(GET "/health/live", Receiver, Read, Counted);
    GetReadiness: Probe, Public,
        http(GET "/health/ready", Receiver, Read, Counted);
    GetOpenapi: Site, Public,
        http(GET "/openapi.json", Nearest, Read, Counted);
    ExplainError: Site, Public,
        http(GET "/errors/{code}", Nearest, Read, Counted);
    GetMcpMetadata: Site, Public,
        http(GET "/.well-known/oauth-protected-resource/mcp", Nearest, Read, Counted);
    GetRunbook: Site, Public,
        http(GET "/runbooks/{file}", Nearest, Read, Counted);
    // The request within is admitted, measured and audited by its own row.
    CallHttp: Site, Public,
        grpc(SessionService.CallHttp, Receiver, Never, Unmeasured);
    SkipTime: Api, ClusterManage,
        http(POST "/v1/clock/skip", Node, Never, Counted);
    GetLogLevels: Api, ClusterInspect,
        http(GET "/v1/log", Node, Read, Counted);
    SetLogLevels: Api, ClusterManage,
        http(PUT "/v1/log", Node, Idempotent, Counted);

    // Routers. They have no tokens, so a node checks the right.
    ListRegions: Api, ClusterRead,
        http(GET "/v1/regions", Router, Read, Unmeasured);
    FailOverRegion: Api, ClusterManage,
        http(POST "/v1/regions/{name}/failover", Router, Never, Unmeasured);
    DrainRegion: Api, ClusterManage,
        http(POST "/v1/regions/{name}/drain", Router, Never, Unmeasured);
}
