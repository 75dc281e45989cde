//! Results of finished parts of tasks, which workers save on the way.

use consensus::Group;
use machine::{
    Command, Failure, FailureClass, Feature, Outcome, Read as _, Refusal, Resolution, ResolveStep,
    SavedResult, StepDetail, limits,
};
use offload::offload;
use proto::{
    api::{self, TaskFailure, saved_result::Result as Saved},
    peer::{self, Empty, answer},
};

use super::{
    Matching,
    outcome::{belongs_to, code},
};
use crate::{
    TaskId,
    journal::{self, Bounds},
    until_durable,
};

impl Matching {
    /// Why the cluster can neither save results nor let tasks wait, if so.
    pub(crate) fn refusal(&self) -> Option<TaskFailure> {
        let is_finalized = self.groups.values().all(|group| group.latest().shard().has(Feature::SavedParts));
        (!is_finalized).then(|| TaskFailure {
            code: "not_finalized".to_owned(),
            message:
                "saving results and waiting need release 0.3 on every node, and `orchestra cluster finalize`"
                    .to_owned(),
            permanent: true,
        })
    }

    /// This node's replica of a task's shard.
    pub(crate) fn group(&self, id: TaskId) -> Option<&Group> {
        self.groups.get(&id.session.shard())
    }

    /// Why a value of a task is too large, if it is.
    pub(crate) fn oversize(&self, id: TaskId, what: &str, len: usize) -> Option<String> {
        if len <= limits::VALUE_BYTES_MAX {
            return None;
        }
        let limit = self.group(id)?.latest().shard().value_bytes_max();
        let is_raised = limit == limits::LARGE_VALUE_BYTES_MAX;
        let advice = if is_raised { "" } else { "; `orchestra cluster finalize` raises it" };
        (len > limit).then(|| format!("{what} has {len} bytes, the limit is {limit}{advice}"))
    }

    /// Saves results for a worker of another node.
    pub(crate) async fn save_for(&self, save: peer::Save) -> answer::Body {
        let id = save.id.as_ref().and_then(TaskId::from_message);
        let saved = match (id, save.save) {
            (Some(id), Some(results)) => self.save(id, &save.tenant, results).await,
            _ => Some(api::Saved::default()),
        };
        saved.map_or(answer::Body::NotLeader(Empty {}), answer::Body::Saved)
    }

    /// Saves results. Returns `None` if the sender must try again.
    pub(crate) async fn save(&self, id: TaskId, tenant: &str, save: api::Save) -> Option<api::Saved> {
        let api::Save { task, after, results } = save;
        let refused = |code: &str, message: String| {
            let refused = TaskFailure { code: code.to_owned(), message, permanent: true };
            Some(api::Saved { task: task.clone(), refused: Some(refused), journal: None })
        };
        let key = (id.session, id.step);
        let since = {
            let state = self.state.lock();
            if !state.engines.contains_key(&id.session.shard()) {
                return None;
            }
            state.leased.get(&key).filter(|leased| leased.dispatch == id.dispatch).map(|leased| leased.since)
        };
        let group = self.groups.get(&id.session.shard())?;
        if !belongs_to(group, id, tenant)? {
            return refused("revoked", "there is no such task".to_owned());
        }
        let count = after as usize + results.len();
        let results = match results.into_iter().map(result).collect() {
            Ok(results) => results,
            Err(problem) => return refused("malformed_result", problem),
        };
        let resolve = ResolveStep {
            session: id.session,
            step: id.step,
            dispatch: id.dispatch,
            started_at: since.unwrap_or_else(|| self.clock.wall()),
            resolution: Resolution::Saved { after, results },
            report: None,
        };
        match group.propose_here(Command::ResolveStep(resolve)).await {
            Ok((Outcome::Refused(Refusal::TooLarge { what, limit }), _)) => {
                refused("result_too_large", format!("{what} exceeds the limit of {limit}"))
            }
            Ok((Outcome::Refused(_), _)) => {
                refused("revoked", "the task was given to another worker, or has ended".to_owned())
            }
            Ok(_) => {
                let saved = api::Saved { task: task.clone(), refused: None, journal: mark(group, id, count) };
                until_durable(group, id.session).await.then_some(saved)
            }
            Err(_) => None,
        }
    }
}

/// The mark of a task's results, if they are the `count` that its worker knows of.
fn mark(group: &Group, id: TaskId, count: usize) -> Option<api::Journal> {
    let view = group.latest();
    let row = view.step(id.session, id.step).filter(|row| row.dispatch == id.dispatch)?;
    let StepDetail::Saved { results, last, .. } = row.detail else { return None };
    if results as usize != count || !view.shard().has(Feature::LargeValues) {
        return None;
    }
    let bounds = Bounds { last, count: results, known: results, bytes_max: 0, needs_one: false };
    let mark = journal::read(&view, id.session, bounds).ok()?.journal.mark;
    Some(api::Journal { key: id.journal_key(), mark, ..api::Journal::default() })
}

/// Checks a result. Its JSON is serialized again without insignificant whitespace, as all stored values are.
fn result(of: api::SavedResult) -> Result<SavedResult, String> {
    let name = of.name;
    let result = match of.result {
        Some(Saved::OutputJson(json)) => {
            let value = offload(json.len(), || workflow::payload::normalize(json.into()));
            Ok(value.map_err(|error| format!("the result of {name:?} is not JSON: {error}"))?)
        }
        Some(Saved::Failure(TaskFailure { code, message, permanent })) => {
            let class = if permanent { FailureClass::Permanent } else { FailureClass::Transient };
            let failure_code = self::code(&code);
            Err(Failure::new(class, failure_code, message))
        }
        Some(Saved::Elapsed(_)) | None => {
            return Err(format!("{name:?} has neither an output nor a failure"));
        }
    };
    Ok(SavedResult { name, result })
}
