//! The engine of a shard: turns effects into tasks.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use consensus::{CallHold, Group, Leadership};
use hashbrown::HashSet;
use ids::{Dispatch, SessionId, StepId, Timestamp};
use machine::{Effect, Work, pending_effects};
use parking_lot::Mutex;
use tokio::{
    sync::mpsc,
    task::{AbortHandle, JoinHandle},
};
use tokio_util::task::AbortOnDropHandle;
use workers::{Placement, Running, Start, TaskId, redispatch};

use crate::{
    definitions,
    guard::Hold,
    job::{Context, Job},
    services::Services,
    spend,
    timers::Timers,
    work,
};

#[derive(Debug)]
struct Task {
    /// Distinguishes it from other tasks for the same step.
    serial: u64,
    dispatch: Dispatch,
    started_at: Option<Timestamp>,
    external: bool,
    /// Why it is held back. Such a task does not count as running, so nothing waits for it to end.
    hold: Option<Hold>,
    /// A copy of [`Context::running`], if it counts as running.
    #[allow(dead_code, reason = "it counts by being kept")]
    counted: Option<Arc<()>>,
    abort: AbortHandle,
}

type Tasks = Arc<Mutex<BTreeMap<(SessionId, StepId), Task>>>;

/// The engine of a shard. It stops when dropped.
#[derive(Debug)]
pub(crate) struct Engine {
    tasks: Tasks,
    context: Arc<Context>,
    runner: JoinHandle<()>,
    _sweeper: AbortOnDropHandle<()>,
    _resumer: AbortOnDropHandle<()>,
    hold: OnceLock<CallHold>,
    draining: Arc<AtomicBool>,
}

impl Engine {
    /// Starts watching a shard.
    pub(crate) fn start(group: Group, services: &Services) -> Self {
        let tasks = Tasks::default();
        let draining = Arc::new(AtomicBool::new(false));
        let sweeper =
            tokio::spawn(definitions::sweep(group.clone(), services.sweep, services.groups.clone()));
        let resumer = spend::resume_paused(group.clone(), Arc::clone(services.workers.shares()));
        let of_keys = crate::key_budgets::resume_paused(group.clone(), Arc::clone(services.workers.shares()));
        let _resumer = AbortOnDropHandle::new(tokio::spawn(async {
            tokio::join!(Box::pin(resumer), Box::pin(of_keys));
        }));
        let context = Arc::new(Context::new(group, services.clone()));
        let runner = Runner {
            context: Arc::clone(&context),
            tasks: Arc::clone(&tasks),
            serial: AtomicU64::new(0),
            draining: Arc::clone(&draining),
        };
        let runner = tokio::spawn(runner.run());
        Self {
            tasks,
            context,
            runner,
            _sweeper: AbortOnDropHandle::new(sweeper),
            _resumer,
            hold: OnceLock::new(),
            draining,
        }
    }

    /// The work of a session that is in progress on this node.
    pub(crate) fn running(&self, session: SessionId) -> Vec<Running> {
        let mut running = self.context.services.workers.running(session);
        let tasks = self.tasks.lock();
        let of_session =
            tasks.range((session, StepId::default())..).take_while(|((owner, _), _)| *owner == session);
        let own = of_session.filter(|(_, task)| !task.external || task.hold.is_some());
        running.extend(own.map(|((_, step), task)| {
            let is_waiting = self.context.permits.is_waiting(session, *step);
            let turn = is_waiting.then_some("its turn at a model provider, whose slots are all taken");
            Running {
                step: *step,
                dispatch: task.dispatch,
                started_at: task.started_at.filter(|_| !is_waiting),
                detail: task.hold.map(|hold| hold.reason()).or(turn).unwrap_or_default().to_owned(),
                progress: String::new(),
            }
        }));
        running
    }

    /// Number of tasks running on this node, without those of workers, which outlive it.
    pub(crate) fn running_count(&self) -> usize {
        self.context.running_count()
    }

    /// Stops starting work and calls. Calls in flight continue; what the node leaves unfinished is re-sent later.
    pub(crate) fn drain(&self) {
        self.draining.store(true, Ordering::SeqCst);
        self.hold.get_or_init(|| self.context.group.hold_calls());
    }

    /// Breaks off the tasks that run on this node, after [`Engine::drain`]. Workers keep theirs.
    pub(crate) fn abort(&self) {
        self.tasks.lock().values().filter(|task| !task.external).for_each(|task| task.abort.abort());
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        self.runner.abort();
        stop_all(&self.tasks);
    }
}

fn stop_all(tasks: &Tasks) {
    let stopped = std::mem::take(&mut *tasks.lock());
    for task in stopped.into_values() {
        task.abort.abort();
    }
}

struct Runner {
    context: Arc<Context>,
    tasks: Tasks,
    serial: AtomicU64,
    draining: Arc<AtomicBool>,
}

impl Runner {
    async fn run(self) {
        let mut leadership = self.context.group.leadership();
        loop {
            let acquired =
                leadership.wait_for(|role| matches!(role, Leadership::Here { .. })).await.map(|role| *role);
            let Ok(Leadership::Here { term }) = acquired else { return };
            let (engine, starts) = mpsc::unbounded_channel();
            let mut term_work = Term { number: term, engine, starts, adoption: None };
            // Loop again after an effects overflow: running tasks continue, and the tables hold the rest.
            while matches!(*leadership.borrow(), Leadership::Here { term: now } if now == term) {
                let lost = async {
                    let changed =
                        |role: &Leadership| !matches!(role, Leadership::Here { term: now } if *now == term);
                    leadership.wait_for(changed).await.is_ok()
                };
                tokio::select! {
                    () = self.run_term(&mut term_work) => {}
                    _ = lost => break,
                }
            }
            self.context.services.workers.matching.stop_leading(self.context.group.shard());
            stop_all(&self.tasks);
            self.context.inherited.lock().clear();
            if leadership.has_changed().is_err() {
                return;
            }
        }
    }

    /// Runs the shard's work until the effects channel overflows or closes.
    async fn run_term(&self, term: &mut Term) {
        let (pending, mut effects) = match self.take_work(term.number) {
            Ok(taken) => taken,
            Err(error) => {
                tracing::error!(shard = %self.context.group.shard(), %error, "cannot read pending work; retrying");
                return tokio::time::sleep(Duration::from_secs(1)).await;
            }
        };
        let mut timers = Timers::new(self.context.group.clone());
        if term.adoption.is_some() {
            self.catch_up(pending, &mut term.starts);
        } else {
            *self.context.inherited.lock() = pending.iter().map(|work| (work.session, work.step)).collect();
            let (external, own): (Vec<Work>, Vec<Work>) = pending.into_iter().partition(|work| work.external);
            self.context.services.workers.matching.register_unclaimed(&self.context.group, &external);
            // Only after `register_unclaimed`, so that a reconnecting worker finds its tasks registered.
            self.context
                .services
                .workers
                .matching
                .start_leading(self.context.group.shard(), term.engine.clone());
            if !redispatch(&self.context.group, &own).await {
                return;
            }
            let (workers, group) = (Arc::clone(&self.context.services.workers), self.context.group.clone());
            let adoption = tokio::spawn(async move { workers.matching.adopt(&group).await });
            term.adoption = Some(AbortOnDropHandle::new(adoption));
        }
        let source = self.context.group.effects().clone();
        loop {
            tokio::select! {
                effect = effects.recv() => match effect {
                    Some(effect) => self.handle(effect, &mut timers, &mut effects),
                    None => return,
                },
                Some(start) = term.starts.recv() => self.start_work(start.work, Some(start.placement)),
                () = timers.tick() => {}
                () = source.overflowed() => return,
            }
        }
    }

    /// The work that is pending now, and the effects of all later entries.
    fn take_work(&self, term: u64) -> Result<(Vec<Work>, mpsc::Receiver<Effect>), storage::Error> {
        let (view, effects) = self.context.group.take_effects(term);
        let (mut all, mut after) = (Vec::new(), None);
        loop {
            let (page, next) = pending_effects(&view, after, 4096);
            all.extend(page);
            after = next;
            if after.is_none() {
                view.check()?;
                return Ok((all, effects));
            }
        }
    }

    /// Makes up for dropped effects: recalls the work that is no longer `pending`, and starts what was missed.
    fn catch_up(&self, mut pending: Vec<Work>, starts: &mut mpsc::UnboundedReceiver<Start>) {
        let matching = &self.context.services.workers.matching;
        matching.follow_moves(&self.context.group);
        let needed: HashSet<_> = pending.iter().map(|work| (work.session, work.step)).collect();
        let mut known: Vec<_> = self.tasks.lock().keys().copied().collect();
        known.extend(matching.steps_without_lease(self.context.group.shard()));
        // A worker must keep its result until the job confirms it.
        for (session, step) in
            known.into_iter().filter(|key| !needed.contains(key) && !matching.is_ending(*key))
        {
            self.recall(session, step);
        }
        let is_running = |work: &Work| {
            let tasks = self.tasks.lock();
            tasks.get(&(work.session, work.step)).is_some_and(|task| task.dispatch == work.dispatch)
        };
        // Meanwhile, a step may move from its job to a queue and on to `starts`. Looking in that order finds it.
        pending.retain(|work| !is_running(work) && !matching.is_tracked(work));
        let starts: Vec<Start> = std::iter::from_fn(|| starts.try_recv().ok()).collect();
        let placed: HashSet<TaskId> = starts.iter().map(|start| start.work.into()).collect();
        for Start { work, placement } in starts {
            self.start_work(work, Some(placement));
        }
        for work in pending.into_iter().filter(|&work| !placed.contains(&TaskId::from(work))) {
            self.start_work(work, None);
        }
    }

    fn handle(&self, effect: Effect, timers: &mut Timers, effects: &mut mpsc::Receiver<Effect>) {
        let mut next = Some(effect);
        while let Some(effect) = next {
            match effect {
                Effect::Dispatch(work) => self.start_work(work, None),
                Effect::Recall { session, step } => self.recall(session, step),
                Effect::Moved { session } => {
                    self.context.services.workers.matching.follow_move(&self.context.group, session);
                }
                Effect::Timer { at } => timers.set(at),
                Effect::Appended { .. } | Effect::Notice { .. } => {}
            }
            next = effects.try_recv().ok();
        }
    }

    fn recall(&self, session: SessionId, step: StepId) {
        self.context.services.workers.matching.recall(session, step);
        let task = self.tasks.lock().remove(&(session, step));
        if let Some(task) = task {
            task.abort.abort();
        }
    }

    fn start_work(&self, work: Work, placement: Option<Placement>) {
        if self.draining.load(Ordering::SeqCst) {
            return;
        }
        let (key, serial) = ((work.session, work.step), self.serial.fetch_add(1, Ordering::Relaxed));
        let job = Job::new(Arc::clone(&self.context), work);
        let tasks = Arc::clone(&self.tasks);
        let hold = self.context.services.guard.hold_on(work.session, work.step);
        if let Some(hold) = hold {
            tracing::warn!(session = %work.session, step = %work.step, ?hold, "holding back a step");
        }
        let mut slot = self.tasks.lock();
        if slot.get(&key).is_some_and(|task| task.dispatch > work.dispatch) {
            // A newer dispatch has already started. Unlock first: dropping `placement` may take other locks.
            drop(slot);
            return;
        }
        let run = async move {
            if hold.is_some() {
                job.context.services.guard.released(key.0, key.1).await;
                if let Some(task) = tasks.lock().get_mut(&key).filter(|task| task.serial == serial) {
                    task.hold = None;
                    task.counted = (!work.external).then(|| Arc::clone(&job.context.running));
                }
            }
            // Work that waits for another region does not occupy a permit.
            work::until_durable(&job).await;
            let runnable = job.runnable();
            let permit = job.context.permits.acquire(&job).await.counting(runnable);
            let started_at = job.context.services.clock.wall();
            // For the task of a worker, its lease has the time.
            if !work.external
                && let Some(task) = tasks.lock().get_mut(&key).filter(|task| task.serial == serial)
            {
                task.started_at = Some(started_at);
            }
            work::run(&job, started_at, placement, permit).await;
            let mut tasks = tasks.lock();
            if tasks.get(&key).is_some_and(|task| task.serial == serial) {
                tasks.remove(&key);
            }
        };
        // Boxed, because Tokio moves the state of a task whenever its stage changes.
        let task = tokio::spawn(Box::pin(run));
        let (dispatch, external, abort) = (work.dispatch, work.external, task.abort_handle());
        let counted = (!external && hold.is_none()).then(|| Arc::clone(&self.context.running));
        let task = Task { serial, dispatch, started_at: None, external, hold, counted, abort };
        if let Some(before) = slot.insert(key, task) {
            // The outcome of an older dispatch would be refused.
            before.abort.abort();
        }
    }
}

/// State of one term in which this node leads.
struct Term {
    number: u64,
    engine: mpsc::UnboundedSender<Start>,
    /// At most one entry per worker slot.
    starts: mpsc::UnboundedReceiver<Start>,
    /// Adopts tasks that workers still hold from an earlier leader. `Some` also means that all other pending work
    /// was re-sent under new dispatches.
    adoption: Option<AbortOnDropHandle<()>>,
}

#[cfg(test)]
mod tests;
