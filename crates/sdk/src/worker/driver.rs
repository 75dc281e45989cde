//! Polls a handler and the functions of its parts, and saves their results.

use std::{
    future::{Future, pending, poll_fn},
    pin::{Pin, pin},
    ptr,
    sync::{Arc, atomic::Ordering},
    task::{Context, Poll, Wake as _, Waker},
    time::Duration,
};

use parking_lot::Mutex;
use proto::api::{
    Awaited, ModelUsage, Part, Save, SavedResult, outcome::Result as Outcome, saved_result::Result as Saved,
};
use tokio::{
    sync::{mpsc, oneshot},
    task::{coop, yield_now},
    time::{Instant, sleep_until},
};

use super::{
    Failure, HandlerMessage, late,
    replay::{Cause, HANDLER, Kind, Replay, Step},
};

/// A turn ends after this many polls even if the handler keeps waking itself.
const TURN_POLLS_MAX: usize = 64;

tokio::task_local! {
    /// The address of the [`Parts`] whose handler is being polled, and the scope within it.
    static SCOPE: (usize, usize);
}

/// One run of a handler.
#[derive(Debug)]
pub(super) struct Parts {
    /// Id of the task.
    pub(super) task: String,
    pub(super) sender: mpsc::Sender<HandlerMessage>,
    /// Number of the results that came with the task.
    count: usize,
    replay: Mutex<Replay>,
    pub(super) output: Mutex<super::output::Unsent>,
    /// What its parts have reported, and no save has had yet.
    pub(super) unsent_usage: Mutex<Vec<ModelUsage>>,
}

/// Calls a function when it is dropped.
struct OnDrop<F: FnMut()>(F);

impl<F: FnMut()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        self.0();
    }
}

/// A handler, and its output once it has returned.
struct Handler<'a, F: Future> {
    parts: &'a Parts,
    future: Pin<&'a mut F>,
    output: Option<F::Output>,
}

impl<F: Future> Handler<'_, F> {
    /// Polls the handler until it can go no further by itself, if it has been woken. Returns whether it had been.
    fn turn(&mut self, context: &Context<'_>, cause: Option<Cause>) -> bool {
        let wakes = || {
            let replay = self.parts.replay.lock();
            replay.scopes[HANDLER].waker.parent.register(context.waker());
            replay.scopes[HANDLER].waker.wakes.load(Ordering::Acquire)
        };
        if self.output.is_some() {
            return false;
        }
        let cause = match (cause, wakes()) {
            (Some(cause), _) => cause,
            (None, 0) => return false,
            (None, 1) => Cause::Event,
            (None, _) => Cause::Events,
        };
        self.parts.replay.lock().begin_turn(cause);
        for _ in 0..TURN_POLLS_MAX {
            if let Poll::Ready(output) = self.parts.poll_scope(HANDLER, self.future.as_mut(), context) {
                self.output = Some(output);
                return true;
            }
            if wakes() == 0 {
                return true;
            }
        }
        context.waker().wake_by_ref();
        true
    }
}

impl Parts {
    pub(super) fn new(
        task: String,
        saved: Vec<SavedResult>,
        timeout: Option<Duration>,
        sender: mpsc::Sender<HandlerMessage>,
    ) -> Self {
        Self {
            task,
            sender,
            count: saved.len(),
            replay: Mutex::new(Replay::new(saved, timeout)),
            output: Mutex::default(),
            unsent_usage: Mutex::default(),
        }
    }

    /// Runs a handler until it returns, or until the outcome no longer depends on it.
    pub(super) async fn run<F: Future>(&self, handler: F) -> Result<F::Output, Outcome> {
        let mut count = self.count;
        let output = self.drive(handler, &mut count).await?;
        loop {
            let Some(results) = self.replay.lock().take_last_outputs() else { break };
            self.save(results, &mut count).await;
        }
        let refusal = self.replay.lock().refusal.take();
        refusal.map_or(Ok(output), |refusal| Err(refusal.into_outcome()))
    }

    async fn drive<F: Future>(&self, handler: F, count: &mut usize) -> Result<F::Output, Outcome> {
        let mut handler = Handler { parts: self, future: pin!(handler), output: None };
        let mut cause = Some(Cause::Delivery);
        loop {
            let due = cause.take();
            for _ in 0..TURN_POLLS_MAX {
                poll_fn(|context| Poll::Ready(handler.turn(context, due))).await;
                if due.is_none() || handler.output.is_some() || coop::has_budget_remaining() {
                    break;
                }
                // Without its budget, `select!` waits although it could go on. That must not pass for a timer or I/O.
                yield_now().await;
            }
            if handler.output.is_none() {
                // Neither a long replay nor a handler that keeps waking itself may keep the thread.
                tokio::task::consume_budget().await;
                poll_fn(|context| Poll::Ready(handler.turn(context, None))).await;
            }
            if let Some(output) = handler.output {
                return Ok(output);
            }
            let step = self.replay.lock().step(Instant::now());
            match step {
                Step::Turn => cause = Some(Cause::Delivery),
                Step::End(outcome) => return Err(outcome),
                Step::Save(results) => {
                    let mut saving = pin!(self.save(results, count));
                    // Other parts go on meanwhile.
                    poll_fn(|context| {
                        handler.turn(context, None);
                        saving.as_mut().poll(context)
                    })
                    .await;
                }
                Step::Pause(until) => {
                    let mut timer = pin!(async {
                        if let Some(until) = until { sleep_until(until).await } else { pending().await }
                    });
                    poll_fn(|context| {
                        if handler.turn(context, None) {
                            Poll::Ready(())
                        } else {
                            timer.as_mut().poll(context)
                        }
                    })
                    .await;
                }
            }
        }
    }

    async fn save(&self, results: Vec<SavedResult>, count: &mut usize) {
        let after = u32::try_from(*count).unwrap_or(u32::MAX);
        *count += results.len();
        let (reply, saved) = oneshot::channel();
        // If this fails, so does the reply.
        let _ = self
            .sender
            .send(HandlerMessage::Save(
                Save { task: self.task.clone(), after, results, ..Save::default() },
                reply,
            ))
            .await;
        match saved.await {
            Ok(None) => {}
            Ok(Some(refusal)) => self.replay.lock().refuse(refusal.into()),
            // The task is no longer needed, and this future is about to be dropped.
            Err(_) => pending().await,
        }
    }

    fn poll_scope<F: Future>(
        &self,
        scope: usize,
        future: Pin<&mut F>,
        context: &Context<'_>,
    ) -> Poll<F::Output> {
        let waker = Arc::clone(&self.replay.lock().scopes[scope].waker);
        waker.parent.register(context.waker());
        waker.wakes.store(0, Ordering::Release);
        let waker = Waker::from(waker);
        let poll = || future.poll(&mut Context::from_waker(&waker));
        let polled = SCOPE.sync_scope((ptr::from_ref(self).addr(), scope), poll);
        drop(waker);
        self.replay.lock().end_poll(scope);
        polled
    }

    /// The scope that is being polled. `None` in a task that the handler has spawned.
    fn scope(&self) -> Option<usize> {
        let (parts, scope) = SCOPE.try_with(|scope| *scope).ok()?;
        (parts == ptr::from_ref(self).addr()).then_some(scope)
    }

    /// Changes the state, and sees to it that the driver looks at it.
    fn change<T>(&self, change: impl FnOnce(&mut Replay) -> T) -> T {
        let mut replay = self.replay.lock();
        if self.scope().is_none() {
            replay.scopes[HANDLER].waker.wake_by_ref();
        }
        change(&mut replay)
    }

    /// Names a call when it is made, because `select!` polls its futures in a random order.
    pub(super) fn call(&self, name: &str, kind: Kind) -> usize {
        self.change(|replay| replay.call(self.scope(), name, kind))
    }

    pub(super) fn stored_name(&self, call: usize) -> String {
        self.replay.lock().calls[call].stored.clone()
    }

    pub(super) fn is_saved(&self, call: usize) -> bool {
        self.replay.lock().calls[call].position.is_some()
    }

    /// Waits for the turn of a call. Returns its saved result, or `None` if it is to begin.
    pub(super) async fn admit(&self, call: usize) -> Option<Saved> {
        self.change(|replay| replay.admit(call, ptr::from_ref(&call).addr()));
        self.resumed(call).await;
        self.replay.lock().calls[call].saved.take()
    }

    /// The data of the saved failure that a call has received, as JSON.
    pub(super) fn failure_data(&self, call: usize) -> Option<String> {
        self.replay.lock().failure_data(call)
    }

    /// Sets the usage of the part whose function is being polled. Returns whether there is one that had none.
    pub(super) fn set_usage(&self, usage: ModelUsage) -> bool {
        let Some(scope) = self.scope().filter(|scope| *scope != HANDLER) else { return false };
        let reported = &mut self.replay.lock().scopes[scope].usage;
        let is_first = reported.is_none();
        if is_first {
            self.unsent_usage.lock().push(usage.clone());
            *reported = Some(usage);
        }
        is_first
    }

    /// Leaves it to a save to have the calls of its parts counted.
    pub(super) fn note_sent(&self, save: &Save) {
        for usage in late::usages(save) {
            let mut unsent = self.unsent_usage.lock();
            if let Some(index) = unsent.iter().position(|unsent| unsent == usage) {
                unsent.remove(index);
            }
        }
    }

    /// Sets what is saved beside the result of a part.
    pub(super) fn describe(&self, call: usize, part: Option<Part>, failure_json: String) {
        if part.is_some() || !failure_json.is_empty() {
            self.replay.lock().calls[call].details = Some(Box::new((part, failure_json)));
        }
    }

    /// Runs the function of a part. Also returns the usage that it has reported.
    pub(super) async fn work<F: Future>(
        &self,
        call: usize,
        work: impl FnOnce() -> F,
    ) -> (F::Output, Option<ModelUsage>) {
        let scope = self.change(|replay| replay.enter(Some(call)));
        let _running = OnDrop(|| self.change(|replay| replay.leave(scope)));
        let mut work = pin!(async { work().await });
        let output = poll_fn(|context| self.poll_scope(scope, work.as_mut(), context)).await;
        (output, self.replay.lock().scopes[scope].usage.take())
    }

    /// Waits until the result that a part has just got is delivered.
    pub(super) async fn finish(&self, call: usize, result: Saved) {
        self.change(|replay| replay.finish(call, result));
        self.resumed(call).await;
    }

    async fn resumed(&self, call: usize) {
        let _awaited = OnDrop(|| self.change(|replay| replay.forget(call)));
        let is_resumed = |waker: &Waker| self.replay.lock().is_resumed(call, waker);
        poll_fn(|context| if is_resumed(context.waker()) { Poll::Ready(()) } else { Poll::Pending }).await;
    }

    /// Ends the task with a failure.
    pub(super) async fn refuse<T>(&self, refusal: Failure) -> T {
        self.change(|replay| replay.refuse(refusal));
        pending().await
    }

    /// Refuses a wait inside a part, which would wait for that part to finish.
    pub(super) fn check_wait(&self, name: &str) -> Result<(), Failure> {
        let replay = self.replay.lock();
        let part = match self.scope() {
            Some(scope) => replay.scopes[scope].part.as_ref().map(|part| format!("the part {part:?}")),
            None => (replay.running > 0).then(|| "a task that may have been spawned by a part".to_owned()),
        };
        part.map_or(Ok(()), |part| {
            let message = format!("{part} cannot wait for {name:?}: wait in the handler, between two parts");
            Err(Failure::permanent("wait_in_part", message))
        })
    }

    /// Adds a wait to those for which the worker gives the task back, for as long as this future exists.
    pub(super) async fn add_wait<T>(&self, call: usize, wait: Awaited) -> T {
        self.change(|replay| replay.waits.insert(call, wait));
        let _waiting = OnDrop(|| drop(self.change(|replay| replay.waits.remove(&call))));
        pending().await
    }

    /// Has the worker give the task back with a new input. Returns only if another branch has asked for that already.
    pub(super) async fn renew(&self, input_json: String) -> Failure {
        let is_first = self.change(|replay| {
            let is_first = replay.renewal.is_none();
            replay.renewal.get_or_insert(input_json);
            is_first
        });
        if !is_first {
            let message = "another branch of the handler renews the task already";
            return Failure::permanent("concurrent_waits", message.into());
        }
        // The future is dropped if the handler needs the renewal no longer.
        let _waiting = OnDrop(|| self.change(|replay| replay.renewal = None));
        pending().await
    }
}
