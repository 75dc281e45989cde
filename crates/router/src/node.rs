//! What a router knows about a node.

use std::{sync::Arc, time::Duration};

use api::{health::Activity, standby::ClusterRole};
use tokio::time::Instant;

/// By how much one check can raise the round trip.
const RISE_MAX: Duration = Duration::from_millis(2);

/// The state of a node, as of its last check.
#[derive(Debug, Clone, Default)]
pub(crate) struct Node {
    /// Whether its cluster owns the sessions, and it is ready.
    pub(crate) acts: bool,
    pub(crate) is_standby: bool,
    /// Name of the region in which it runs, if it says so.
    pub(crate) location: Option<String>,
    /// The epoch in which its cluster owns the sessions, if it claims to or did when it last knew.
    pub(crate) epoch: Option<u64>,
    /// How much of the sessions a standby has, unless its history differs from theirs.
    pub(crate) position: Option<u64>,
    /// Since when it does not answer.
    pub(crate) silent_since: Option<Instant>,
    /// Whether it runs, and belongs to no cluster yet. It then counts as silent.
    pub(crate) is_new: bool,
    /// How often it has fallen silent, for a waiter that looks only once it answers again.
    pub(crate) outages: u64,
    /// The number of the router through which it answers, if it does not answer directly.
    pub(crate) detour: Option<usize>,
    /// How many detours to it have ended.
    pub(crate) ended_detours: u64,
    pub(crate) round_trip: Duration,
    pub(crate) grpc_port: u16,
    /// Why it is not asked for anything.
    pub(crate) problem: Option<String>,
    /// Its last answer, however long ago.
    pub(crate) activity: Option<Arc<Activity>>,
}

impl Node {
    pub(crate) fn answering(activity: Activity, acts: bool, round_trip: Duration) -> Self {
        let is_standby = activity.role == ClusterRole::STANDBY;
        let has_problem = !acts && !is_standby && !activity.errors.is_empty();
        Self {
            acts,
            is_standby,
            location: activity.location.clone(),
            epoch: (activity.role == ClusterRole::OWNER).then_some(activity.epoch),
            position: activity.position,
            silent_since: None,
            is_new: false,
            outages: 0,
            detour: None,
            ended_detours: 0,
            round_trip,
            grpc_port: activity.grpc_port,
            problem: has_problem.then(|| activity.errors.join("; ")),
            activity: Some(Arc::new(activity)),
        }
    }

    pub(crate) fn silent(problem: String) -> Self {
        Self { problem: Some(problem), silent_since: Some(Instant::now()), ..Self::default() }
    }

    pub(crate) fn is_silent(&self) -> bool {
        self.silent_since.is_some()
    }

    /// A test of later states: whether a request that is sent now would have lost its way by then.
    pub(crate) fn cuts_off(&self) -> impl Fn(&Self) -> bool + use<> {
        let (outages, ended_detours) = (self.outages, self.detour.map(|_| self.ended_detours));
        move |later| {
            later.is_silent()
                || later.outages > outages
                || ended_detours.is_some_and(|ended| later.ended_detours > ended)
        }
    }

    /// Its last answer, unless it has fallen silent since.
    pub(crate) fn current(&self) -> Option<&Activity> {
        self.activity.as_deref().filter(|_| !self.is_silent())
    }

    /// Where it ran when it last answered.
    pub(crate) fn last_location(&self) -> Option<&str> {
        self.activity.as_ref()?.location.as_deref()
    }

    /// Keeps what the previous check knew and this one does not.
    pub(crate) fn inherit(&mut self, before: &Self) {
        // The predecessor of an owner stays replaced while that restarts.
        self.epoch = self.epoch.or_else(|| before.epoch.filter(|_| !self.is_standby));
        self.silent_since = self.silent_since.map(|now| before.silent_since.unwrap_or(now));
        self.outages = before.outages + u64::from(self.is_silent() && !before.is_silent());
        self.ended_detours = before.ended_detours;
        if self.activity.is_none() {
            self.activity.clone_from(&before.activity);
        }
        // A busy node answers late but never early, so a longer round trip counts only by degrees.
        if !before.round_trip.is_zero() && self.round_trip > before.round_trip {
            self.round_trip =
                before.round_trip + (self.round_trip.saturating_sub(before.round_trip) / 16).min(RISE_MAX);
        }
    }
}

/// The latest epoch in which a cluster claims to own the sessions.
pub(crate) fn latest_epoch(nodes: &[Node]) -> Option<u64> {
    nodes.iter().filter_map(|node| node.epoch).max()
}

/// The numbers of the nodes that take requests. Leaves out a replaced owner that has not heard of its successor yet.
pub(crate) fn acting(nodes: &[Node]) -> impl Iterator<Item = usize> {
    let latest = latest_epoch(nodes);
    (0..nodes.len()).filter(move |number| nodes[*number].acts && nodes[*number].epoch == latest)
}

/// The locations that an operator has drained, according to the owner or else to the standby that has most.
pub(crate) fn drained(nodes: &[Node]) -> Vec<String> {
    let answering = nodes.iter().filter(|node| node.current().is_some());
    let informed = answering.max_by_key(|node| (node.acts, node.epoch, node.position));
    informed.and_then(Node::current).map(|activity| activity.drained.clone()).unwrap_or_default()
}

/// How old a region is. Times are in microseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Age {
    /// None of its nodes has told.
    Unknown,
    /// It was founded before release 0.4, when keys selected among all regions and names had no home.
    Old,
    Recorded {
        founded: u64,
        first_start: Option<u64>,
    },
}

pub(crate) fn age(nodes: &[Node]) -> Age {
    let answers = || nodes.iter().filter_map(|node| node.activity.as_deref());
    match answers().filter_map(|activity| activity.founded_us).min() {
        Some(founded) => Age::Recorded {
            founded,
            first_start: answers().filter_map(|activity| activity.first_start_us).min(),
        },
        // A new node is at the first level until it has recorded or received the time of its founding.
        None if answers().any(|activity| activity.feature_level > machine::MACHINE_VERSION_FIRST) => Age::Old,
        None => Age::Unknown,
    }
}
