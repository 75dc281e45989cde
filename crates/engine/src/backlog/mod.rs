//! Measures the work that waits for this node, and says whether it has time for another session.
//!
//! Only runnable sessions count: those with a job that computes, proposes or queues for either. One that waits for a
//! timer, a person, a worker, a lock or a vendor has none. A *turn* is the time for which one job is runnable, and a
//! *run* is a session's turns without a noticeable break.
//!
//! Runnable sessions share the node step by step, so the delay of a single step says little. What a new session would
//! suffer is that delay in every turn of its run, which is the time in which the node works off the present ones.
//! `tenant.rs` turns that time into a number of sessions.
//!
//! There is no task: whoever comes by takes the next sample.

mod tenant;

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use hashbrown::HashMap;
use ids::SessionId;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use self::tenant::{Load, ROOM_MIN, Tenant};

/// Time between samples.
const INTERVAL: Duration = Duration::from_millis(50);
/// A sample visits every run, so this many of them lengthen the interval by itself.
const RUNS_PER_INTERVAL: usize = 10_000;
/// A longer interval counts as this long, because the process was probably paused.
const INTERVAL_MAX: Duration = Duration::from_secs(1);
/// The break that ends a run.
const BREAK: Duration = Duration::from_millis(100);
/// A node that ends no turn for this long lacks a quorum or a disk, which has errors of its own.
const STALL: Duration = Duration::from_secs(2);
/// Runnable sessions below which a node's rate shows how long a commit takes, and not how much it can do.
const LOADED_MIN: u32 = ROOM_MIN / 2;
/// How long a node still counts as loaded with fewer.
const LULL: Duration = Duration::from_secs(1);
/// How long the length of an idle tenant's runs is remembered.
const TENANT_TTL: Duration = Duration::from_mins(10);
/// Factor by which the time of a commit may rise in one sample.
const COMMIT_RISE: f64 = 1.1;

/// The runnable work in all shards that a node leads.
#[derive(Debug)]
pub struct Backlog {
    state: Mutex<State>,
    /// The fastest commit since the last sample.
    commit_micros: AtomicU64,
}

/// The time limit of a new session.
#[derive(Debug, Clone, Copy)]
pub struct TimeLimit {
    /// The time within which it must end.
    pub duration: Duration,
    /// The steps that it certainly computes before it first waits. No run of its kind may have been measured yet.
    pub steps_min: u32,
}

/// Why a start has to wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Overloaded {
    /// When the node may have room again.
    pub retry_after: Duration,
}

/// Counts an admitted start until this is dropped, by when its session counts itself.
#[derive(Debug)]
pub struct Admitted {
    backlog: Arc<Backlog>,
    tenant: Arc<str>,
}

/// Counts a job as runnable, unless it waits, until this is dropped.
#[derive(Debug)]
pub(crate) struct Runnable<'a> {
    backlog: &'a Backlog,
    session: SessionId,
    tenant: Arc<str>,
    is_waiting: bool,
}

#[derive(Debug)]
struct State {
    runs: HashMap<SessionId, Run>,
    tenants: HashMap<Arc<str>, Tenant>,
    load: Load,
    /// The runnable sessions at the last sample.
    sessions_before: u32,
    sampled_at: Instant,
    loaded_at: Instant,
    turn_ended_at: Option<Instant>,
}

#[derive(Debug)]
struct Run {
    tenant: Arc<str>,
    /// Its runnable jobs.
    jobs: u32,
    /// The turns that it has begun.
    turns: u32,
    turn_ended_at: Instant,
}

impl Default for Backlog {
    fn default() -> Self {
        let now = Instant::now();
        let state = State {
            runs: HashMap::new(),
            tenants: HashMap::new(),
            load: Load::default(),
            sessions_before: 0,
            sampled_at: now,
            loaded_at: now,
            turn_ended_at: None,
        };
        Self { state: Mutex::new(state), commit_micros: AtomicU64::new(u64::MAX) }
    }
}

impl Backlog {
    /// Admits a new session of a tenant.
    ///
    /// # Errors
    ///
    /// The node is the bottleneck, and the tenant has its share of it.
    pub fn admit(self: &Arc<Self>, tenant: &str, limit: Option<TimeLimit>) -> Result<Admitted, Overloaded> {
        let (mut state, now) = self.lock();
        let State { tenants, load, .. } = &mut *state;
        let name = tenants.get_key_value(tenant).map_or_else(|| tenant.into(), |(name, _)| Arc::clone(name));
        let tenant = tenants.entry(Arc::clone(&name)).or_insert_with(|| Tenant::new(now));
        if let Some(retry_after) = tenant.refusal(load, limit) {
            return Err(Overloaded { retry_after });
        }
        tenant.starting += 1;
        load.starting += 1;
        Ok(Admitted { backlog: Arc::clone(self), tenant: name })
    }

    /// Counts a job. `tenant` is called only for the first one of a run.
    pub(crate) fn runnable(&self, session: SessionId, tenant: impl FnOnce() -> Arc<str>) -> Runnable<'_> {
        let (mut state, now) = self.lock();
        let known = state.runs.get(&session).map(|run| Arc::clone(&run.tenant));
        // It may read from the disk.
        let tenant = known.unwrap_or_else(|| MutexGuard::unlocked(&mut state, tenant));
        state.begin_turn(session, &tenant, now);
        Runnable { backlog: self, session, tenant, is_waiting: false }
    }

    /// Records how long a job has waited for its commit.
    pub(crate) fn committed(&self, took: Duration) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        // Nearly always only a read, which the cores share.
        if micros < self.commit_micros.load(Ordering::Relaxed) {
            self.commit_micros.fetch_min(micros, Ordering::Relaxed);
        }
    }

    /// The state, after a sample if one is due.
    fn lock(&self) -> (MutexGuard<'_, State>, Instant) {
        let now = Instant::now();
        let mut state = self.state.lock();
        let intervals = u32::try_from(1 + state.runs.len() / RUNS_PER_INTERVAL).unwrap_or(u32::MAX);
        if now - state.sampled_at >= INTERVAL * intervals {
            let micros = self.commit_micros.swap(u64::MAX, Ordering::Relaxed);
            state.sample(now, (micros < u64::MAX).then(|| Duration::from_micros(micros)));
        }
        (state, now)
    }
}

impl State {
    fn begin_turn(&mut self, session: SessionId, name: &Arc<str>, now: Instant) {
        let new = || Run { tenant: Arc::clone(name), jobs: 0, turns: 0, turn_ended_at: now };
        let run = self.runs.entry(session).or_insert_with(new);
        let tenant = self.tenants.entry(Arc::clone(&run.tenant)).or_insert_with(|| Tenant::new(now));
        if run.jobs == 0 {
            tenant.sessions += 1;
            self.load.sessions += 1;
        }
        (run.jobs, run.turns) = (run.jobs + 1, run.turns.saturating_add(1));
        tenant.jobs += 1;
    }

    fn end_turn(&mut self, session: SessionId, now: Instant) {
        // Neither is removed during a turn.
        let Some(run) = self.runs.get_mut(&session) else { return };
        let Some(tenant) = self.tenants.get_mut(&run.tenant) else { return };
        (run.jobs, run.turn_ended_at) = (run.jobs - 1, now);
        (tenant.jobs, tenant.turns) = (tenant.jobs - 1, tenant.turns + 1);
        if run.jobs == 0 {
            tenant.sessions -= 1;
            self.load.sessions -= 1;
        }
        self.turn_ended_at = Some(now);
    }

    fn sample(&mut self, now: Instant, fastest_commit: Option<Duration>) {
        let elapsed = now - std::mem::replace(&mut self.sampled_at, now);
        // The smaller number, as a burst may have come at the very end of the interval.
        let sessions =
            self.load.sessions.min(std::mem::replace(&mut self.sessions_before, self.load.sessions));
        let is_stalled = self.turn_ended_at.is_none_or(|at| now - at >= STALL);
        if sessions >= LOADED_MIN && !is_stalled {
            self.load.lasted += elapsed.min(INTERVAL_MAX);
            self.loaded_at = now;
        } else if is_stalled || now - self.loaded_at >= LULL {
            self.load.lasted = Duration::ZERO;
        }
        if let Some(fastest) = fastest_commit {
            // Under load, even the fastest commit has queued. Rising with it would admit ever more.
            let rise = if sessions <= ROOM_MIN { COMMIT_RISE } else { 1.0 };
            let before = Some(self.load.commit).filter(|before| !before.is_zero());
            self.load.commit = before.map_or(fastest, |before| fastest.min(before.mul_f64(rise)));
        }
        self.runs.retain(|_, run| {
            let has_ended = run.jobs == 0 && now - run.turn_ended_at >= BREAK;
            match self.tenants.get_mut(&run.tenant) {
                Some(tenant) if has_ended => tenant.record_ended_run(run.turns),
                Some(tenant) if run.jobs > 0 => tenant.record_open_run(run.turns),
                _ => {}
            }
            !has_ended
        });
        // A visit takes time in proportion to the capacity, which a burst has left large.
        self.runs.shrink_to(RUNS_PER_INTERVAL.max(4 * self.runs.len()));
        let active = self.tenants.values().filter(|tenant| tenant.is_active()).count();
        self.load.tenants = u32::try_from(active).unwrap_or(u32::MAX);
        self.tenants.retain(|_, tenant| {
            tenant.sample(&self.load, sessions, elapsed, now);
            now - tenant.active_at < TENANT_TTL
        });
    }
}

impl Runnable<'_> {
    /// Ends the job's turn while it waits for something other than the node, and begins another one afterwards.
    pub(crate) fn set_waiting(&mut self, is_waiting: bool) {
        if std::mem::replace(&mut self.is_waiting, is_waiting) == is_waiting {
            return;
        }
        let (mut state, now) = self.backlog.lock();
        if is_waiting {
            state.end_turn(self.session, now);
        } else {
            state.begin_turn(self.session, &self.tenant, now);
        }
    }
}

impl Drop for Runnable<'_> {
    fn drop(&mut self) {
        self.set_waiting(true);
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        let mut state = self.backlog.state.lock();
        state.load.starting -= 1;
        if let Some(tenant) = state.tenants.get_mut(&self.tenant) {
            tenant.starting -= 1;
        }
    }
}

#[cfg(test)]
mod tests;
