//! Records the calls of models that no outcome of a step has recorded, however long that takes.
//!
//! A call is in the node's journal from just before its request is sent until a shard has it. So it counts even if the
//! shard has no quorum for an hour, if it moves to another cluster, or if the node crashes and comes back.

use std::{
    mem::{replace, take},
    path::Path,
    sync::Arc,
    time::Duration,
};

use consensus::{Clock, Group, Groups, Leadership, ProposeError};
use futures_util::{StreamExt as _, future::BoxFuture, stream};
use ids::{Dispatch, Seq, SessionId, ShardId, StepId, Timestamp};
use machine::{
    Call, Command, EventData, Failure, Feature, Key, Outcome, Read, Row, StepStatus, ledger::LedgerUpdate,
};
use parking_lot::Mutex;
use providers::Supervisor;
use storage::{CallJournal, CallSlot, UnrecordedCall};
use tokio::{
    runtime::Handle,
    sync::watch,
    time::{Instant, sleep, timeout},
};

/// How long a call that cannot be recorded holds up others with a budget, and a hand-over.
const PROMPT_TIMEOUT: Duration = Duration::from_secs(30);
const REPROPOSE_PAUSE: Duration = Duration::from_millis(50);
/// Pause before the calls that are overdue are tried again.
const OVERDUE_PAUSE: Duration = Duration::from_millis(250);
/// Number of overdue calls that are proposed at a time.
const OVERDUE_AT_ONCE: usize = 64;
/// Number of events that are read at once.
const EVENTS_PER_PAGE: usize = 256;

/// Has each call of a node counted exactly once.
pub struct CallRecorder {
    pub(crate) journal: CallJournal,
    pub(crate) groups: Groups,
    clock: Arc<dyn Clock>,
    /// The calls of earlier runs, and those that could not be recorded promptly.
    overdue: Mutex<Vec<(CallSlot, UnrecordedCall)>>,
    /// Whether the calls of earlier runs are recorded, or no longer waited for.
    has_caught_up: watch::Sender<bool>,
}

impl std::fmt::Debug for CallRecorder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CallRecorder").finish_non_exhaustive()
    }
}

/// Why a call is not recorded yet.
enum Obstacle<'a> {
    /// The shard has no leader, no quorum or no room.
    Passing,
    Stopped,
    /// Another cluster owns this shard.
    NotOwner(&'a Group),
}

impl CallRecorder {
    /// Opens the journal in the data directory of a node that has these shards.
    ///
    /// # Errors
    ///
    /// The journal cannot be read.
    pub fn open(directory: &Path, groups: Groups, clock: Arc<dyn Clock>) -> Result<Self, storage::Error> {
        let (journal, overdue) = CallJournal::open(directory)?;
        let has_caught_up = watch::Sender::new(overdue.is_empty());
        Ok(Self { journal, groups, clock, overdue: Mutex::new(overdue), has_caught_up })
    }

    /// Waits until budgets know what the calls of earlier runs have used.
    pub(crate) async fn until_caught_up(&self) {
        // Cannot fail: `self` owns the sender.
        let _ = self.has_caught_up.subscribe().wait_for(|has_caught_up| *has_caught_up).await;
    }

    /// Records the calls that are overdue. Runs until aborted.
    ///
    /// `forward` has the cluster that owns a shard apply a command, and returns whether it has.
    pub async fn run(self: Arc<Self>, forward: impl Fn(Group, Command) -> BoxFuture<'static, bool>) {
        let began = Instant::now();
        loop {
            let overdue = take(&mut *self.overdue.lock());
            stream::iter(overdue)
                .for_each_concurrent(OVERDUE_AT_ONCE, |entry| self.retry(entry, &forward))
                .await;
            if began.elapsed() > PROMPT_TIMEOUT || self.overdue.lock().is_empty() {
                self.has_caught_up.send_if_modified(|has_caught_up| !replace(has_caught_up, true));
            }
            sleep(OVERDUE_PAUSE).await;
        }
    }

    async fn retry(
        &self,
        (slot, call): (CallSlot, UnrecordedCall),
        forward: &impl Fn(Group, Command) -> BoxFuture<'static, bool>,
    ) {
        let is_done = match self.try_record(&call).await {
            Ok(()) => true,
            Err(Obstacle::NotOwner(group)) => forward(group.clone(), call.command.clone()).await,
            Err(Obstacle::Passing | Obstacle::Stopped) => false,
        };
        self.settle(slot, call, is_done);
    }

    /// Records calls that have ended, in order. Those that take too long are left to [`Self::run`].
    pub(crate) async fn record(&self, calls: Vec<(CallSlot, UnrecordedCall)>) {
        calls.iter().for_each(|(slot, call)| self.journal.write(slot, call));
        let mut recorded = 0;
        let record_all = async {
            while let Some((_, call)) = calls.get(recorded) {
                match self.try_record(call).await {
                    Ok(()) => recorded += 1,
                    Err(Obstacle::Passing) => sleep(REPROPOSE_PAUSE).await,
                    Err(Obstacle::Stopped | Obstacle::NotOwner(_)) => return,
                }
            }
        };
        let _ = timeout(PROMPT_TIMEOUT, record_all).await;
        for (number, (slot, call)) in calls.into_iter().enumerate() {
            self.settle(slot, call, number < recorded);
        }
    }

    fn settle(&self, slot: CallSlot, call: UnrecordedCall, is_done: bool) {
        if is_done {
            self.journal.clear(slot);
        } else {
            self.overdue.lock().push((slot, call));
        }
    }

    async fn try_record(&self, call: &UnrecordedCall) -> Result<(), Obstacle<'_>> {
        if let (None, Some(catalog)) = (self.groups.get(&call.shard), self.groups.get(&ShardId(0))) {
            // After a restart, the node may not know an appended shard yet.
            catalog.linearize().await.map_err(|_| Obstacle::Passing)?;
        }
        // The directory may have served another region before.
        let Some(group) = self.groups.get(&call.shard) else { return Ok(()) };
        // Without a replica, only a leader's report tells who owns the shard.
        if !group.is_hosted() && group.current_leadership() == (Leadership::Elsewhere { leader: None }) {
            return Err(Obstacle::Passing);
        }
        let is_owned = group.is_owned();
        if let Some((outcome, (session, step))) = call.outcome.zip(caller(&call.command)) {
            group.linearize().await.map_err(|_| Obstacle::Passing)?;
            let view = group.session_view(session);
            // A session may have any number of events.
            let is_counted = offload::blocking(|| has_reported(&view, (session, step), outcome));
            // A former owner applies no further outcome, and its copy may never show that the step has gone on.
            let is_counted = is_counted.or_else(|| (!is_owned).then_some(false));
            if is_counted.filter(|_| view.check().is_ok()).ok_or(Obstacle::Passing)? {
                return Ok(());
            }
        }
        if !is_owned {
            return Err(Obstacle::NotOwner(group));
        }
        match group.propose(call.command.clone()).await {
            Ok(Outcome::Refused(refusal)) => tracing::warn!(?refusal, "cannot count a call of a model"),
            Ok(_) => {}
            Err(ProposeError::Stopped) => return Err(Obstacle::Stopped),
            Err(_) => return Err(Obstacle::Passing),
        }
        Ok(())
    }
}

/// The step whose call a command counts.
fn caller(command: &Command) -> Option<(SessionId, StepId)> {
    match command {
        Command::Once { command, .. } => caller(command.as_deref()?),
        Command::CountStopped { session, step, .. } => Some((*session, *step)),
        _ => None,
    }
}

/// Whether the outcome of a dispatch was applied with its report. `None` while it still may be.
fn has_reported(
    view: &impl Read,
    (id, step): (SessionId, StepId),
    (dispatch, since): (Dispatch, Seq),
) -> Option<bool> {
    let is_running = view.session(id).is_some_and(|session| !session.status.is_ended());
    let row = view.step(id, step).filter(|_| is_running);
    if row.is_some_and(|row| row.status == StepStatus::Ready && row.dispatch == dispatch) {
        return None;
    }
    let is_outcome = |(_, row): &(Key, Row)| {
        let Row::Event(event, _) = row else { return false };
        let (EventData::StepCompleted { dispatch: ended, report, .. }
        | EventData::StepFailed { dispatch: ended, report, .. }
        | EventData::ToolsCalled { dispatch: ended, report, .. }) = &event.data
        else {
            return false;
        };
        event.step == Some(step) && *ended == dispatch && report.is_some()
    };
    let mut from = since;
    loop {
        let page = view.scan(&Key::Event(id, from), &Key::Event(id, Seq(u64::MAX)), EVENTS_PER_PAGE);
        match page.last() {
            _ if page.iter().any(is_outcome) => return Some(true),
            Some((Key::Event(_, last), _)) => from = Seq(last.0 + 1),
            _ => return Some(false),
        }
    }
}

/// What the ledger keeps of a call. The journal is not encrypted, so it must get nothing that a vendor has written.
pub(crate) fn without_texts(call: &Call) -> Call {
    Call {
        provider: call.provider.clone(),
        model: call.model.clone(),
        latency_ms: call.latency_ms,
        failure: call
            .failure
            .as_ref()
            .map(|failure| Failure::new(failure.class, &failure.code, String::new())),
        charge: call.charge,
        ..Call::default()
    }
}

/// Has calls outside sessions counted for a tenant. It follows one call at a time.
pub struct TenantCalls<'a> {
    recorder: &'a Arc<CallRecorder>,
    tenant: &'a str,
    role: &'static str,
    running: Mutex<Option<TenantCall<'a>>>,
}

/// A call in flight, with what identifies it in the ledger.
struct TenantCall<'a> {
    group: &'a Group,
    id: u128,
    at: Timestamp,
    slot: CallSlot,
}

impl<'a> TenantCalls<'a> {
    /// The ledger counts the calls under `role`.
    #[must_use]
    pub fn new(recorder: &'a Arc<CallRecorder>, tenant: &'a str, role: &'static str) -> Self {
        Self { recorder, tenant, role, running: Mutex::new(None) }
    }

    /// The call in flight or a new one, and its entry in the journal. `None` if the cluster has no ledger yet.
    fn entry(&self, call: &Call) -> Option<(TenantCall<'a>, UnrecordedCall)> {
        let CallRecorder { journal, groups, clock, .. } = &**self.recorder;
        let running = self.running.lock().take().or_else(|| {
            // Any shard will do. One that this node leads needs no forwarding, and a stop of the node waits for it.
            let mut led = groups.values().filter(|group| group.is_leader()).chain(groups.values().next());
            let group = led.find(|group| group.latest().shard().has(Feature::Ledger))?;
            Some(TenantCall { group, id: rand::random(), at: clock.wall(), slot: journal.take_slot() })
        })?;
        let (tenant, role, calls) = (self.tenant.into(), self.role.into(), vec![without_texts(call)]);
        let update = LedgerUpdate::Calls { id: running.id, at: running.at, tenant, role, calls };
        let (shard, command) = (running.group.shard(), Command::Ledger(Box::new(update)));
        Some((running, UnrecordedCall { shard, command, outcome: None }))
    }
}

impl Supervisor for TenantCalls<'_> {
    fn progressed(&self, call: &Call) {
        let Some((running, entry)) = self.entry(call) else { return };
        self.recorder.journal.write(&running.slot, &entry);
        *self.running.lock() = Some(running);
    }

    fn ended(&self, call: &Call) {
        let (Some((running, entry)), Ok(runtime)) = (self.entry(call), Handle::try_current()) else { return };
        let (recorder, in_flight, slot) =
            (Arc::clone(self.recorder), running.group.begin_call(), running.slot);
        // The caller may get its answer, and the node crash, before the task has run.
        recorder.journal.write(&slot, &entry);
        runtime.spawn(async move {
            recorder.record(vec![(slot, entry)]).await;
            drop(in_flight);
        });
    }
}

impl Drop for TenantCalls<'_> {
    fn drop(&mut self) {
        // A call that has not ended by now was not made.
        if let Some(running) = self.running.get_mut().take() {
            self.recorder.journal.clear(running.slot);
        }
    }
}
