//! Why a session is not moving: what each of its pending steps waits for.

use api::{
    Result, Text,
    sessions::{Circuit, Description, PendingStep},
};
use engine::values::Values;
use ids::{SessionId, StepId};
use machine::{Key, QueuedRow, Read, Row, SessionRow, StepStatus};
use tokio::task::block_in_place;

use super::Reads;
use crate::{
    approvals::{SHOWN_BYTES_MAX, approvers, questions, shown::read_shown},
    errors,
    session_store::{STEPS_MAX, checked, owned, pending, report_durability},
    show::{self, failure_of, needs, unusable_answer, waits_for},
};

/// Maximum number of sessions counted ahead of one that waits for a lock.
const AHEAD_MAX: usize = 1_000;

impl Reads {
    /// Why a session is not moving, with a page of its pending steps that begins at `from`.
    pub async fn describe(&self, tenant: &str, id: SessionId, from: StepId) -> Result<Description> {
        let mut description = self.read_description(tenant, id, from).await?;
        report_durability(&mut description.summary, self.store.until_durable(id).await?);
        Ok(description)
    }

    async fn read_description(&self, tenant: &str, id: SessionId, from: StepId) -> Result<Description> {
        let group = self.shards.group_of(id)?;
        self.shards.read(group).await?;
        let running = self.running(id).await;
        let view = group.session_view(id);
        let (row, definition) = checked(&view, |view| owned(view, tenant, id))?;
        let values = Values::new(&view, id, &definition);
        let (mut pending_steps, mut room) = (Vec::new(), SHOWN_BYTES_MAX);
        let mut steps = pending(&view, id, from, STEPS_MAX + 1);
        let next_cursor = steps.get(STEPS_MAX).map(StepId::to_string);
        steps.truncate(STEPS_MAX);
        let queued = queued_for(&view, id, &row);
        for step in steps {
            let Some(step_row) = view.step(id, step) else { continue };
            let in_flight = running.iter().find(|running| running.step == step);
            let (signal, approval) = needs(&view, &definition, (id, step), &step_row);
            let waits_for = match step_row.status {
                StepStatus::Ready if in_flight.is_none() && row.paused().is_some() => {
                    "the session to be resumed".to_owned()
                }
                StepStatus::Ready if in_flight.is_none() && queued.is_some() => "its conversation".to_owned(),
                StepStatus::Ready => match in_flight.map(|work| (work.started_at, work.detail.as_str())) {
                    Some((None, detail)) if !detail.is_empty() => detail.to_owned(),
                    Some((Some(at), detail)) if !detail.is_empty() => format!("{detail}, since {at}"),
                    Some((Some(at), _)) => format!("its work, running since {at}"),
                    Some((None, _)) => "a free slot: the leader is at its work limit".to_owned(),
                    None => "the leader to dispatch it".to_owned(),
                },
                StepStatus::Backoff => {
                    format!(
                        "its next attempt, at {}",
                        step_row.timer.map(|at| at.to_string()).unwrap_or_default()
                    )
                }
                _ => match step_row.detail.child() {
                    Some(child) => format!("its child, session {child}"),
                    None if !step_row.waits.is_empty() => show::waits_for_any(&step_row),
                    None => waits_for((signal.as_deref(), approval), step_row.timer),
                },
            };
            let by = approvers::show(&view, (id, &definition), (step, None)).filter(|_| approval);
            let waits_for = match &by {
                Some(by) => format!("{waits_for} ({by})"),
                None => waits_for,
            };
            let read = |view: &_| read_shown(view, (id, &definition), step, &mut room);
            let shown = approval.then(|| block_in_place(|| checked(&view, read))).transpose()?;
            let pending_step = PendingStep {
                shown,
                signal: signal.filter(|name| !machine::is_reserved_signal(name)),
                approval,
                by,
                path: values.path(step),
                number: Text(step),
                status: Text(step_row.status),
                attempt: step_row.attempt.0,
                waits_for,
                last_error: step_row.failed.and_then(|seq| failure_of(&view, id, seq)),
            };
            let all =
                |view: &_| questions::describe(view, (id, &definition), pending_step, &step_row, &mut room);
            pending_steps.extend(checked(&view, all)?);
        }
        let answer = unusable_answer(&view, id, &row);
        view.check().map_err(errors::storage)?;
        let mut summary = show::summary(id, row);
        if let Some(error) = &mut summary.error {
            error.answer = answer;
        }
        Ok(Description {
            queued,
            summary,
            pending: pending_steps,
            next_cursor,
            providers: self.circuits(),
            writes_stopped: self.shards.node().status().writes_stopped,
        })
    }

    fn circuits(&self) -> Vec<Circuit> {
        let circuits = self.providers.status().into_iter().map(|provider| Circuit {
            provider: provider.name,
            circuit: provider.breaker.name().into(),
            in_flight: provider.in_flight,
        });
        circuits.collect()
    }
}

/// What a session waits for that has not begun, or that needs its conversation again; `None` for any other.
fn queued_for(view: &impl Read, id: SessionId, session: &SessionRow) -> Option<String> {
    let Some(Row::Queued(QueuedRow { timer, place: turn })) = view.get(&Key::Queued(id)) else { return None };
    let turn = turn.filter(|turn| *turn != QueuedRow::ASIDE);
    let (Some(turn), Some(lock)) = (turn, &session.admission.lock) else {
        return timer.map(|at| format!("its start time, {at}"));
    };
    let key = |turn, id| Key::LockPlace(session.tenant.clone(), lock.key.clone(), turn, id);
    let Some(Row::Lock(row)) = view.get(&Key::Lock(session.tenant.clone(), lock.key.clone())) else {
        return None;
    };
    let ahead = view.scan(&key(row.first, SessionId::default()), &key(turn, id), AHEAD_MAX).len();
    let or_later = if ahead == AHEAD_MAX { " or later" } else { "" };
    // Of several that hold the lock, the last one may have ended. And the lock may be newer than the session's rows.
    let is_live =
        row.holder != id && view.session(row.holder).is_some_and(|holder| !holder.status.is_ended());
    let holder = if is_live { format!(", held by session {}", row.holder) } else { String::new() };
    Some(format!("lock {:?}{holder}: number {}{or_later} in line", lock.key, ahead + 1))
}
