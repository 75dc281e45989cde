//! The rights that operations need.

macro_rules! rights {
    ($($variant:ident = $name:literal, $reach:ident, $text:literal;)*) => {
        /// What a caller must be allowed, named `resource.verb`. A role is a set of rights.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Right {
            $(#[doc = $text] $variant,)*
        }

        impl Right {
            /// Every right.
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// Its name in the configuration and in errors, such as `sessions.read`.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }

            /// What it allows.
            #[must_use]
            pub const fn description(self) -> &'static str {
                match self { $(Self::$variant => $text,)* }
            }

            /// Whether it reaches beyond the caller's tenant.
            #[must_use]
            pub const fn is_cluster_wide(self) -> bool {
                match self { $(Self::$variant => matches!(Reach::$reach, Reach::Cluster),)* }
            }
        }
    };
}

enum Reach {
    Tenant,
    Cluster,
}

rights! {
    StatusRead = "status.read", Tenant, "See whether the node is ready, and one's own roles and rights.";
    SessionsRead = "sessions.read", Tenant, "Read sessions, their events, values and calls, and the inbox.";
    SessionsStart = "sessions.start", Tenant, "Start sessions, and wait for their output.";
    SessionsSignal = "sessions.signal", Tenant, "Send signals and updates, and read the replies to those.";
    SessionsCancel = "sessions.cancel", Tenant, "Cancel sessions.";
    SessionsRetry = "sessions.retry", Tenant, "Retry failed sessions.";
    SessionsFork = "sessions.fork", Tenant, "Fork sessions, with the approvals that they have had, and try changes.";
    SessionsScore = "sessions.score", Tenant, "Give sessions scores.";
    SessionsApprove = "sessions.approve", Tenant, "Approve and reject steps.";
    SessionsResume = "sessions.resume", Tenant, "Raise the budget of a session or a key, and reset a key.";
    SessionsDelete = "sessions.delete", Tenant, "Delete sessions.";
    SessionsExport = "sessions.export", Tenant, "Export histories, also those that a takeover has orphaned.";
    SessionsImport = "sessions.import", Tenant, "Import histories, together with `workflows.apply`.";
    WorkflowsRead = "workflows.read", Tenant, "Read workflows.";
    WorkflowsApply = "workflows.apply", Tenant, "Apply and delete workflows, send one with a start, a retry or an import, and start a task on any queue.";
    SchedulesRead = "schedules.read", Tenant, "Read schedules.";
    SchedulesWrite = "schedules.write", Tenant, "Set, pause, resume and delete schedules.";
    ConversationsRead = "conversations.read", Tenant, "Read conversations.";
    ConversationsDelete = "conversations.delete", Tenant, "Delete conversations.";
    MemoryRead = "memory.read", Tenant, "Read and search memory.";
    MemoryWrite = "memory.write", Tenant, "Change records and namespaces of memory.";
    QueuesRead = "queues.read", Tenant, "List queues and workers.";
    QueuesWrite = "queues.write", Tenant, "Set the limits of queues.";
    QueuesWork = "queues.work", Tenant, "Serve queues as a worker.";
    CacheClear = "cache.clear", Tenant, "Clear the tenant's cached answers of models.";
    SlaRead = "sla.read", Tenant, "Read the tenant's service levels.";
    QuotasRead = "quotas.read", Tenant, "Read the tenant's quotas, budgets and use.";
    TokensRead = "tokens.read", Tenant, "List the tenant's tokens.";
    TokensWrite = "tokens.write", Tenant, "Create and revoke the tenant's tokens, with no more rights than one's own.";
    TenantsRead = "tenants.read", Cluster, "Read the quotas, budgets, service levels and tokens of all tenants.";
    TenantsWrite = "tenants.write", Cluster, "Set the quotas, budgets and tokens of any tenant; suspend and delete it.";
    AuditRead = "audit.read", Cluster, "Read and verify the audit log.";
    KeysRead = "keys.read", Cluster, "List the keys of encryption.";
    KeysRotate = "keys.rotate", Cluster, "Rotate the keys of encryption.";
    MetricsRead = "metrics.read", Cluster, "Read the metrics, which cover all tenants.";
    BackupsCreate = "backups.create", Cluster, "Create, download and delete checkpoints, which hold the data of all tenants.";
    ClusterRead = "cluster.read", Cluster, "See nodes, replicas, standbys, circuit breakers, and when anything changes.";
    ClusterInspect = "cluster.inspect", Cluster, "Read alerts, their rules, log levels and the state of the cache.";
    ClusterManage = "cluster.manage", Cluster, "Change and diagnose the cluster, and replicate it as its partner.";
}

impl Right {
    /// The right with this name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|right| right.name() == name)
    }

    /// Whether only the regions that may store the caller's data accept it. A router learns from their refusal to ask
    /// another one, which also holds for the status of a cluster. All regions know all tokens.
    #[must_use]
    pub const fn is_regional(self) -> bool {
        (!self.is_cluster_wide() && !matches!(self, Self::TokensWrite)) || matches!(self, Self::ClusterRead)
    }
}

impl std::fmt::Display for Right {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())
    }
}
