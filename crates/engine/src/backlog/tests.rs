//! Floods a model of a node, whose runnable sessions take turns at a fixed rate.

use std::{collections::VecDeque, future::ready, pin::pin};

use ids::{RegionId, ShardId};

use super::*;
use crate::permits::Permits;

const TICK: Duration = Duration::from_millis(10);
const TICKS_PER_SECOND: u32 = 100;
/// The node ends 3,000 turns a second, and so 100 sessions.
const TURNS_PER_TICK: usize = 30;
const STEPS: u32 = 30;
const LIMIT: Option<TimeLimit> = Some(TimeLimit { duration: Duration::from_secs(3), steps_min: STEPS });

struct Session<'a> {
    job: Runnable<'a>,
    tenant: &'static str,
    left: u32,
    limit: Option<TimeLimit>,
    started_at: Instant,
    turn_at: Instant,
}

/// The fates of a tenant's starts.
#[derive(Debug, Default, Clone, Copy)]
struct Counts {
    refused: u32,
    completed: u32,
    late: u32,
    slowest: Duration,
}

struct Model<'a> {
    backlog: &'a Arc<Backlog>,
    queue: VecDeque<Session<'a>>,
    counts: HashMap<&'static str, Counts>,
    started: u32,
    turns_per_tick: usize,
    commit: Duration,
}

impl<'a> Model<'a> {
    fn new(backlog: &'a Arc<Backlog>) -> Self {
        let (queue, counts) = (VecDeque::new(), HashMap::new());
        Self { backlog, queue, counts, started: 0, turns_per_tick: TURNS_PER_TICK, commit: TICK / 10 }
    }

    fn start(&mut self, tenant: &'static str, count: u32, limit: Option<TimeLimit>) {
        let backlog: &'a Arc<Backlog> = self.backlog;
        for _ in 0..count {
            if backlog.admit(tenant, limit).is_err() {
                self.counts.entry(tenant).or_default().refused += 1;
                continue;
            }
            self.started += 1;
            let id = SessionId::new(RegionId(0), ShardId(0), self.started.into());
            let (job, now) = (backlog.runnable(id, || tenant.into()), Instant::now());
            self.queue.push_back(Session { job, tenant, left: STEPS, limit, started_at: now, turn_at: now });
        }
    }

    async fn tick(&mut self) {
        tokio::time::advance(TICK).await;
        let now = Instant::now();
        for _ in 0..self.turns_per_tick {
            let Some(mut session) = self.queue.pop_front_if(|next| now - next.turn_at >= self.commit) else {
                return;
            };
            self.backlog.committed(self.commit);
            (session.left, session.turn_at) = (session.left - 1, now);
            let (counts, took) = (self.counts.entry(session.tenant).or_default(), now - session.started_at);
            if session.limit.is_some_and(|limit| took > limit.duration) {
                counts.late += 1;
            } else if session.left == 0 {
                (counts.completed, counts.slowest) = (counts.completed + 1, counts.slowest.max(took));
            } else {
                session.job.set_waiting(true);
                session.job.set_waiting(false);
                self.queue.push_back(session);
            }
        }
    }

    /// For some seconds, each tenant starts its number of sessions a second. Returns what has happened meanwhile.
    async fn run(
        &mut self,
        seconds: u32,
        loads: &[(&'static str, u32)],
        limit: Option<TimeLimit>,
    ) -> Vec<Counts> {
        self.counts.clear();
        for tick in 0..seconds * TICKS_PER_SECOND {
            for &(tenant, rate) in loads {
                self.start(
                    tenant,
                    (tick + 1) * rate / TICKS_PER_SECOND - tick * rate / TICKS_PER_SECOND,
                    limit,
                );
            }
            self.tick().await;
        }
        loads.iter().map(|(tenant, _)| self.counts.get(tenant).copied().unwrap_or_default()).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn a_flooded_node_completes_what_it_does_at_its_capacity() {
    for rate in [300, 1_000] {
        let backlog = Arc::default();
        let mut model = Model::new(&backlog);
        let counts = model.run(20, &[("a", rate)], LIMIT).await[0];
        assert!(counts.completed >= 1_800 && counts.late == 0, "{rate} a second: {counts:?}");
        model.run(3, &[], LIMIT).await;
        assert_eq!(model.run(3, &[("a", 90)], LIMIT).await[0].refused, 0, "it has recovered");
    }
}

#[tokio::test(start_paused = true)]
async fn the_length_of_a_loop_is_learned() {
    let backlog = Arc::default();
    let (mut model, limit) = (Model::new(&backlog), LIMIT.map(|limit| TimeLimit { steps_min: 0, ..limit }));
    model.run(15, &[("a", 1_000)], limit).await;
    let counts = model.run(20, &[("a", 1_000)], limit).await[0];
    assert!(counts.completed >= 1_800 && counts.late == 0, "{counts:?}");
}

#[tokio::test(start_paused = true)]
async fn the_delay_of_sessions_without_a_time_limit_is_bounded() {
    let backlog = Arc::default();
    let mut model = Model::new(&backlog);
    model.run(30, &[("a", 1_000)], None).await;
    let counts = model.run(30, &[("a", 1_000)], None).await[0];
    assert!(counts.completed >= 2_700 && counts.slowest < Duration::from_secs(4), "{counts:?}");
}

#[tokio::test(start_paused = true)]
async fn tenants_share_a_flooded_node_evenly() {
    let backlog = Arc::default();
    let mut model = Model::new(&backlog);
    let loads = [("flood", 2_000), ("heavy", 200), ("light", 10)];
    model.run(10, &loads, LIMIT).await;
    let counts = model.run(20, &loads, LIMIT).await;
    assert!(counts[2].refused == 0 && counts[2].late == 0, "{counts:?}");
    assert!(counts[1].refused > 0 && counts[1].completed >= 500, "{counts:?}");
}

#[tokio::test(start_paused = true)]
async fn a_burst_passes() {
    let backlog = Arc::default();
    let mut model = Model::new(&backlog);
    model.run(2, &[("a", 50)], None).await;
    model.run(1, &[], None).await;
    assert_eq!(model.run(1, &[("a", 1_000)], None).await[0].refused, 0);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_only_slow_refuses_nothing() {
    let backlog = Arc::default();
    // Every session takes six seconds, however many there are.
    let mut model = Model { commit: 20 * TICK, turns_per_tick: usize::MAX, ..Model::new(&backlog) };
    assert_eq!(model.run(15, &[("far", 100)], None).await[0].refused, 0);
    drop(model);

    let backlog = Arc::default();
    let mut model = Model { turns_per_tick: 1, ..Model::new(&backlog) };
    assert_eq!(model.run(15, &[("starved", 4)], None).await[0].refused, 0);
    model.turns_per_tick = 0;
    assert_eq!(model.run(10, &[("starved", 4)], None).await[0].refused, 0, "nor does one that cannot write");
}

#[tokio::test(start_paused = true)]
async fn sessions_that_wait_are_no_load() {
    let backlog = Arc::default();
    let mut model = Model::new(&backlog);
    let mut waiting = Vec::new();
    for _ in 0..10 {
        model.start("a", 2_000, LIMIT);
        for mut session in model.queue.drain(..) {
            session.job.set_waiting(true);
            waiting.push(session);
        }
        model.tick().await;
    }
    assert_eq!(waiting.len(), 20_000);
    assert_eq!(model.run(5, &[("a", 90)], LIMIT).await[0].refused, 0);
    model.run(2, &[], LIMIT).await;
    drop(waiting);
    let (state, _) = backlog.lock();
    assert_eq!((state.runs.len(), state.load.sessions, state.load.starting), (0, 0, 0));
}

#[tokio::test]
async fn a_job_is_not_runnable_while_it_has_released_its_permit() {
    let (backlog, permits) = (Backlog::default(), Permits::new());
    let sessions = || backlog.lock().0.load.sessions;
    let mut permit =
        permits.acquire(&"a").await.counting(backlog.runnable(SessionId::default(), Arc::default));
    assert_eq!(sessions(), 1);
    assert_eq!(permit.released(pin!(async { sessions() })).await, 0);
    permit.released(pin!(ready(()))).await;
    assert_eq!(sessions(), 1);
    drop(permit);
    assert_eq!(sessions(), 0);
}
