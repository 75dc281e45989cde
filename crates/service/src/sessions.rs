//! The parts of the API of sessions, and how they are wired. Handlers call the part that they need.

use std::{collections::BTreeMap, sync::Arc};

use engine::{Services, StepGate};
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::watch;

use crate::{
    approvals::Approvals,
    attended::AttendedSessions,
    capacity::Capacity,
    conversations::Conversations,
    histories::Histories,
    large_values::LargeValues,
    names::Names,
    openai::OpenAi,
    quotas::Quotas,
    reads::Reads,
    session_store::SessionStore,
    shards::Shards,
    skipping::TimeSkips,
    starts::{Gate, Overload, Starts, Turns},
    steering::Steering,
    streams::Streams,
    updates::Updates,
    waits::WaitLimit,
    workflows::Workflows,
};

/// What [`Sessions`] needs of its node, apart from other services.
#[derive(Debug)]
pub struct Options {
    /// Whether three clusters and a witness hold the sessions.
    pub has_geo: bool,
    /// Limits the starts that wait, and the streams of events.
    pub wait_limit: WaitLimit,
    /// Becomes true when the node begins to stop, which ends waits and streams.
    pub stopping: watch::Receiver<bool>,
    /// Counts the sessions that are started through this node.
    pub started: Counter,
    /// Counts the starts that this node refuses because it is overloaded.
    pub refused: Counter,
    /// Admits new sessions within the quotas of their tenants.
    pub quotas: Arc<Quotas>,
    /// The numbers of the regions that a tenant is kept within, by tenant.
    pub residency: BTreeMap<String, Vec<u16>>,
}

/// The services for the tenants' sessions.
pub struct Sessions {
    /// Finds the row of a session, and degrades the durability of all.
    pub store: SessionStore,
    /// Starts sessions, and waits for their end.
    pub starts: Arc<Starts>,
    /// Reads and lists them.
    pub reads: Arc<Reads>,
    /// Puts their large values into responses.
    pub large_values: LargeValues,
    /// Signals, cancels, retries, resumes and deletes them.
    pub steering: Arc<Steering>,
    /// Updates with their replies, and published values.
    pub updates: Updates,
    /// The inbox, and decisions.
    pub approvals: Approvals,
    /// Exports, imports and forks.
    pub histories: Histories,
    /// Streams of text and of events.
    pub streams: Arc<Streams>,
    /// Sessions that are canceled if their client leaves.
    pub attended: Arc<AttendedSessions>,
    /// The OpenAI-compatible endpoint.
    pub openai: Arc<OpenAi>,
    /// Named conversations.
    pub conversations: Conversations,
    /// Skips time, on a node for tests.
    pub time_skips: TimeSkips,
}

impl Sessions {
    /// Creates all parts, and lets the engines admit children like any other session.
    #[must_use]
    pub fn new(
        shards: Shards,
        workflows: Arc<Workflows>,
        capacity: Arc<Capacity>,
        services: &Services,
        options: Options,
    ) -> Self {
        let store = SessionStore { shards: shards.clone(), has_geo: options.has_geo };
        let starts = Arc::new(starts(&store, &workflows, &capacity, services, &options));
        let Options { wait_limit, stopping, quotas, .. } = options;
        let reads = Arc::new(Reads {
            evaluator: Arc::clone(&services.evaluator),
            shards: shards.clone(),
            store: store.clone(),
            workers: Arc::clone(&services.workers),
            providers: Arc::clone(&services.router),
            specs: Arc::clone(&services.specs),
        });
        let steering = Arc::new(Steering {
            names: starts.names.clone(),
            overload: starts.overload.clone(),
            shards: shards.clone(),
            store: store.clone(),
            workflows: Arc::clone(&workflows),
            capacity: Arc::clone(&capacity),
            quotas,
        });
        let streams = Arc::new(Streams {
            shards: shards.clone(),
            store: store.clone(),
            reads: Arc::clone(&reads),
            workers: Arc::clone(&services.workers),
            specs: Arc::clone(&services.specs),
            redactor: services.router.redactor().clone(),
            wait_limit: wait_limit.clone(),
            stream_limit: wait_limit.separate(),
            stopping: stopping.clone(),
        });
        let updates = Updates::new(&store, &wait_limit, &stopping);
        let attended = Arc::new(AttendedSessions {
            shards: shards.clone(),
            store: store.clone(),
            starts: Arc::clone(&starts),
            steering: Arc::clone(&steering),
            wait_limit,
            stopping,
            cancelable: Mutex::default(),
            is_finishing: false.into(),
        });
        let openai = Arc::new(OpenAi {
            shards: shards.clone(),
            attended: Arc::clone(&attended),
            streams: Arc::clone(&streams),
            workflows: Arc::clone(&workflows),
            providers: Arc::clone(&services.router),
            specs: Arc::clone(&services.specs),
            embedding_model: services.memory.embedding_model().map(str::to_owned),
        });
        Self {
            approvals: Approvals {
                shards: shards.clone(),
                store: store.clone(),
                evaluator: Arc::clone(&services.evaluator),
                tools: Arc::clone(&services.tools),
                specs: Arc::clone(&services.specs),
            },
            histories: Histories {
                shards: shards.clone(),
                store: store.clone(),
                workflows,
                capacity,
                starts: Arc::clone(&starts),
            },
            large_values: starts.large_values.clone(),
            conversations: Conversations {
                shards: shards.clone(),
                store: store.clone(),
                names: starts.names.clone(),
            },
            time_skips: TimeSkips { shards, store: store.clone() },
            store,
            starts,
            reads,
            steering,
            updates,
            streams,
            attended,
            openai,
        }
    }
}

fn starts(
    store: &SessionStore,
    workflows: &Arc<Workflows>,
    capacity: &Arc<Capacity>,
    services: &Services,
    options: &Options,
) -> Starts {
    if capacity.counts_sessions() {
        options.quotas.want_tallies();
    }
    let names = Names::new(store.shards.clone(), options.residency.clone());
    let gate: Arc<dyn StepGate> = Arc::new(Gate {
        names: names.clone(),
        capacity: Arc::clone(capacity),
        quotas: Arc::clone(&options.quotas),
        started: options.started.clone(),
    });
    services.admission.install(&gate);
    let overload = Overload { backlog: Arc::clone(&services.backlog), refused: options.refused.clone() };
    let for_peers = overload.clone();
    store.shards.node().set_command_gate(move |group, command| {
        for_peers.admit_command(group, command).map(|admitted| Box::new(admitted) as Box<dyn Send>)
    });
    Starts {
        overload,
        names,
        shards: store.shards.clone(),
        store: store.clone(),
        workflows: Arc::clone(workflows),
        capacity: Arc::clone(capacity),
        quotas: Arc::clone(&options.quotas),
        large_values: LargeValues { shards: store.shards.clone(), store: store.clone() },
        started: options.started.clone(),
        turns: Turns::default(),
        waiters: Arc::default(),
        wait_limit: options.wait_limit.clone(),
        stopping: options.stopping.clone(),
        _gate: gate,
    }
}

impl std::fmt::Debug for Sessions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Sessions").finish_non_exhaustive()
    }
}
