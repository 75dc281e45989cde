//! How fast a node works off the runs of one tenant, and how many runnable sessions it therefore has room for.
//!
//! Each tenant has figures of its own, because its steps may cost a thousand times as much as another's.

use std::{collections::VecDeque, mem::take, time::Duration};

use tokio::time::Instant;

use super::{INTERVAL_MAX, TimeLimit};

/// Runnable sessions for which a node has room, however slow it is.
pub(super) const ROOM_MIN: u32 = 16;
/// Seconds of work that a node lets wait.
const PATIENCE: f64 = 2.0;
/// Few sessions may wait longer: until the seconds of work times their number reach this.
const SESSION_SECONDS: f64 = 512.0;
/// How long more work may wait before a start is refused, so that a burst passes.
const GRACE: Duration = Duration::from_secs(2);
/// The excess is counted beyond the grace, so that a short dip does not let in another burst.
const EXCESS_MAX: Duration = Duration::from_secs(3);
/// Sessions that a burst may add: a full batch.
const BURST: f64 = 1_000.0;
/// How long a node must have been loaded before its rate may cut a burst short.
const BURST_EVIDENCE: Duration = Duration::from_millis(250);
/// The share of its time limit that a session may be expected to spend on its turns.
const LIMIT_SHARE: f64 = 0.5;
/// Seconds of work that a node lets wait, however short a time limit is.
const PATIENCE_MIN: f64 = 0.25;
/// A node must have been loaded for this part of a time limit before its rate says that the limit will be missed.
const LIMIT_EVIDENCE: u32 = 30;
/// The commits that a turn may take without having queued. Fewer sessions would not get through a slow log sooner.
const COMMITS_PER_TURN: f64 = 3.0;
/// Seconds after which a sample has lost most of its weight.
const MEMORY: f64 = 0.5;
/// Number of ended runs whose lengths are kept.
const ENDED_LEN: usize = 32;
/// Open runs are expected to become this much longer, which matters until some of their kind have ended.
const GROWTH: f64 = 1.5;
/// Bounds of the seconds after which a refused start should be repeated.
const RETRY_SECONDS: (f64, f64) = (1.0, 10.0);

/// The load of the whole node.
#[derive(Debug, Default)]
pub(super) struct Load {
    /// Runnable sessions.
    pub(super) sessions: u32,
    /// Admitted starts that are on their way through the log.
    pub(super) starting: u32,
    /// Tenants that had either at the last sample.
    pub(super) tenants: u32,
    /// For how long there have been enough sessions to measure what the node can do.
    pub(super) lasted: Duration,
    /// The time of a commit that does not queue.
    pub(super) commit: Duration,
}

/// The work of one tenant.
#[derive(Debug)]
pub(super) struct Tenant {
    /// Runnable sessions.
    pub(super) sessions: u32,
    /// Their runnable jobs.
    pub(super) jobs: u32,
    /// Admitted starts that are on their way through the log.
    pub(super) starting: u32,
    /// Turns that have ended since the last sample.
    pub(super) turns: u32,
    pub(super) active_at: Instant,
    sessions_before: u32,
    /// Fading sums, whose ratio is the turns a second of a node that has only sessions like the tenant's. They weigh a
    /// sample by its sessions, so idle time does not lower that rate.
    weighted_turns: f64,
    session_seconds: f64,
    /// The turns of the latest runs that have ended, and of those that are open at this sample.
    ended: VecDeque<u32>,
    open: Vec<u32>,
    /// Turns of a typical run. A median, as one endless loop says nothing about the next start.
    length: f64,
    /// For how long it has had more than its room, less the time for which it had much less.
    excess: Duration,
}

impl Tenant {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            sessions: 0,
            jobs: 0,
            starting: 0,
            turns: 0,
            active_at: now,
            sessions_before: 0,
            weighted_turns: 0.0,
            session_seconds: 0.0,
            ended: VecDeque::new(),
            open: Vec::new(),
            length: 1.0,
            excess: Duration::ZERO,
        }
    }

    pub(super) fn is_active(&self) -> bool {
        self.sessions + self.starting > 0
    }

    pub(super) fn record_open_run(&mut self, turns: u32) {
        self.open.push(turns);
    }

    pub(super) fn record_ended_run(&mut self, turns: u32) {
        if self.ended.len() == ENDED_LEN {
            self.ended.pop_front();
        }
        self.ended.push_back(turns);
    }

    /// Ends an interval, throughout which the node has had `sessions`. The runs have been recorded.
    pub(super) fn sample(&mut self, load: &Load, sessions: u32, elapsed: Duration, now: Instant) {
        let own = self.sessions.min(std::mem::replace(&mut self.sessions_before, self.sessions));
        let (turns, counted) = (take(&mut self.turns), elapsed.min(INTERVAL_MAX));
        let fading = (-elapsed.as_secs_f64() / MEMORY).exp();
        self.weighted_turns = fading * self.weighted_turns + f64::from(sessions) * f64::from(turns);
        self.session_seconds = fading * self.session_seconds + f64::from(own) * counted.as_secs_f64();
        if self.is_active() || turns > 0 {
            self.active_at = now;
            let ended = median(self.ended.iter().copied().collect());
            self.length = ended.max(GROWTH * median(take(&mut self.open))).max(1.0);
        }
        let room = self.rate(load).map_or(f64::INFINITY, |rate| self.lasting_room(load, rate));
        if self.fills(load, room) {
            self.excess = (self.excess + counted).min(EXCESS_MAX);
        } else if !self.fills(load, room / 2.0) {
            self.excess = self.excess.saturating_sub(elapsed);
        }
    }

    /// When to repeat the start of a session with this time limit, if it is refused.
    pub(super) fn refusal(&self, load: &Load, limit: Option<TimeLimit>) -> Option<Duration> {
        let rate = self.rate(load)?;
        let pause = |room: f64| {
            let seconds = (f64::from(load.sessions) - room) * self.length / rate.max(f64::EPSILON);
            Duration::from_secs_f64(seconds.clamp(RETRY_SECONDS.0, RETRY_SECONDS.1))
        };
        // No burst is spared here: the session would fail, and so would those that it delays.
        if let Some(limit) = limit.filter(|limit| load.lasted >= limit.duration / LIMIT_EVIDENCE) {
            let patience = (LIMIT_SHARE * limit.duration.as_secs_f64()).max(PATIENCE_MIN);
            let room = self.room(load, rate, self.length.max(limit.steps_min.into()), patience);
            if is_full(load, (load.sessions + load.starting, self.sessions + self.starting), room) {
                return Some(pause(room));
            }
        }
        let room = self.lasting_room(load, rate);
        let is_flood = load.lasted >= BURST_EVIDENCE && f64::from(load.sessions) >= room + BURST;
        ((self.excess >= GRACE || is_flood) && self.fills(load, room)).then(|| pause(room))
    }

    /// The turns like the tenant's that the node ends in a second, if that is known.
    fn rate(&self, load: &Load) -> Option<f64> {
        let is_known = !load.lasted.is_zero() && self.session_seconds > f64::EPSILON;
        is_known.then(|| self.weighted_turns / self.session_seconds)
    }

    /// The runnable sessions among which `length` turns take `patience` seconds, or as long as they would anyway.
    fn room(&self, load: &Load, rate: f64, length: f64, patience: f64) -> f64 {
        let width = f64::from(self.jobs.max(1)) / f64::from(self.sessions.max(1));
        let anyway = length / width * COMMITS_PER_TURN * load.commit.as_secs_f64();
        (rate / length * patience.max(anyway)).max(ROOM_MIN.into())
    }

    /// The room for sessions whatever their time limit.
    fn lasting_room(&self, load: &Load, rate: f64) -> f64 {
        self.room(load, rate, self.length, PATIENCE).max((SESSION_SECONDS * rate / self.length).sqrt())
    }

    fn fills(&self, load: &Load, room: f64) -> bool {
        is_full(load, (load.sessions, self.sessions), room)
    }
}

/// Whether all sessions fill the room, and a tenant's own ones fill an even share of it.
fn is_full(load: &Load, (all, own): (u32, u32), room: f64) -> bool {
    f64::from(all) >= room && f64::from(own) * f64::from(load.tenants.max(1)) >= room
}

/// Zero if there are no numbers.
fn median(mut numbers: Vec<u32>) -> f64 {
    let middle = numbers.len() / 2;
    if numbers.is_empty() { 0.0 } else { f64::from(*numbers.select_nth_unstable(middle).1) }
}
