//! Results of finished parts of tasks, which workers save on the way.

use consensus::{Group, Groups};
use machine::{
    Command, Failure, FailureClass, Feature, Outcome, Part, Read as _, Refusal, Report, Resolution,
    ResolveStep, SavedResult, StepDetail, limits,
};
use offload::offload;
use proto::{
    api::{self, TaskFailure, saved_result::Result as Saved},
    peer::{self, Empty, answer},
};

use super::{
    Matching, items,
    outcome::{belongs_to, code},
    refused::BilledPart,
};
use crate::{
    TaskId,
    journal::{self, Bounds},
    until_durable,
};

impl Matching {
    pub(crate) fn groups(&self) -> &Groups {
        &self.groups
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
        let api::Save { task, after, mut results, conversation, recorded } = save;
        let refused = |code: &str, message: String| {
            let refused = TaskFailure { code: code.to_owned(), message, permanent: true };
            Some(api::Saved { task: task.clone(), refused: Some(refused), ..api::Saved::default() })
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
        if let Some(call) = conversation {
            let conversation_json = Box::pin(crate::conversation::answer(group, id, call)).await?;
            return Some(api::Saved { task: task.clone(), conversation_json, ..api::Saved::default() });
        }
        if let Some(call) = recorded {
            let answer = Box::pin(crate::trials::answer(group, id, &call)).await?;
            return Some(api::Saved { task: task.clone(), ..answer });
        }
        // A router of release 0.4 drops the `ConversationCall`. With no answer, a turn would overwrite the state.
        if results.is_empty()
            && group.latest().session(id.session).is_some_and(|row| row.conversation().is_some())
        {
            let message = "the save is empty: if the worker connects through a router, upgrade that";
            return refused("not_supported", message.to_owned());
        }
        let has_items =
            |result: &api::SavedResult| result.part.as_ref().is_some_and(|part| !part.items.is_empty());
        if results.iter().any(has_items) && !group.latest().shard().has(Feature::PartItems) {
            results.iter_mut().filter_map(|result| result.part.as_mut()).for_each(|part| part.items.clear());
        }
        let has_subject = |result: &api::SavedResult| {
            result.part.as_ref().is_some_and(|part| Part::WITH_SUBJECT.contains(&part.kind.as_str()))
        };
        if results.iter().any(has_subject) && !group.latest().shard().has(Feature::Updates) {
            let message = "replies, published values, scores and withdrawals need a higher feature level: run \
                           `orchestra cluster finalize`";
            return refused("not_supported", message.to_owned());
        }
        self.end_answers(id, &results);
        let counted = self.resolve_responses(group, tenant, &mut results).await;
        let (count, unpriced) = (after as usize + results.len(), self.unpriced(&results));
        let billed = BilledPart::list(after, &results);
        let checked = results.into_iter().zip(counted).map(|(of, keys)| self.result(of, keys));
        let results: Vec<SavedResult> = match checked.collect() {
            Ok(results) => results,
            Err(problem) => {
                Box::pin(self.count_refused(group, id, billed)).await?;
                return refused("malformed_result", problem);
            }
        };
        let calls: Vec<_> = results.iter().filter_map(|saved| Some(saved.report()?.usage)).collect();
        // The SDKs save their notes under such names, and may do so anew in every run.
        let has_advanced = results.iter().any(|saved| !saved.name.starts_with('#'));
        let resolve = ResolveStep {
            session: id.session,
            step: id.step,
            dispatch: id.dispatch,
            started_at: since.unwrap_or_else(|| self.clock.wall()),
            resolution: Resolution::Saved { after, results },
            report: None,
        };
        let proposed = group.propose_here(Command::ResolveStep(resolve)).await;
        if matches!(proposed, Ok((Outcome::Refused(_), _))) {
            Box::pin(self.count_refused(group, id, billed)).await?;
        }
        match proposed {
            Ok((Outcome::Refused(Refusal::TooLarge { what, limit }), _)) => {
                refused("result_too_large", format!("{what} exceeds the limit of {limit}"))
            }
            Ok((Outcome::Refused(_), _)) => {
                refused("revoked", "the task was given to another worker, or has ended".to_owned())
            }
            Ok(_) => {
                if has_advanced {
                    self.state.lock().losses.remove(&key);
                }
                // Before the answer, upon which the worker would call the next model.
                if !calls.is_empty()
                    && Box::pin(self.enforce_budgets(group, id, tenant, unpriced, &calls)).await?
                {
                    return refused("revoked", "the result is saved, and a budget is used up".to_owned());
                }
                let saved = api::Saved {
                    task: task.clone(),
                    journal: mark(group, id, count),
                    ..api::Saved::default()
                };
                until_durable(group, id.session).await.then_some(saved)
            }
            Err(_) => None,
        }
    }

    /// Checks a result. Its JSON is serialized again without insignificant whitespace, as all stored values are.
    fn result(&self, of: api::SavedResult, counted_keys: Vec<String>) -> Result<SavedResult, String> {
        let api::SavedResult { name, result, failure_json, part } = of;
        let json = |what: &str, json: String| {
            let value = offload(json.len(), || workflow::payload::normalize(json.into()));
            value.map_err(|error| format!("{what} of {name:?} is not JSON: {error}"))
        };
        let result = match result {
            Some(Saved::OutputJson(_)) if !failure_json.is_empty() => {
                return Err(format!("{name:?} has an output, and the data of a failure"));
            }
            Some(Saved::OutputJson(output)) => Ok(json("the result", output)?),
            Some(Saved::Failure(TaskFailure { code, message, permanent })) => {
                let class = if permanent { FailureClass::Permanent } else { FailureClass::Transient };
                let failure_code = self::code(&code);
                Err(Failure::new(class, failure_code, message))
            }
            Some(Saved::Elapsed(_)) | None => {
                return Err(format!("{name:?} has neither an output nor a failure"));
            }
        };
        let api::Part { kind, input_json, duration_ms, usage, items } = part.unwrap_or_default();
        let subject = subject(&kind, &input_json).map_err(|problem| format!("{name:?} {problem}"))?;
        if subject.is_empty()
            && !["", Part::MODEL, Part::TOOL, Part::STATE, Part::TURN].contains(&kind.as_str())
        {
            return Err(format!("the kind of {name:?} must be `model`, `tool`, `state`, `turn` or empty"));
        }
        if kind == Part::STATE && result.as_ref().is_ok_and(|state| !state.starts_with(b"{")) {
            return Err(format!("the state in {name:?} must be a JSON object"));
        }
        let is_number = |value: &machine::Value| serde_json::from_slice::<f64>(value).is_ok();
        if kind == Part::SCORE && !result.as_ref().is_ok_and(is_number) {
            return Err(format!("the score in {name:?} must be a number"));
        }
        let has_input = (1..=limits::PART_DETAIL_BYTES_MAX).contains(&input_json.len());
        let input = has_input.then(|| json("the input", input_json)).transpose()?;
        let failure_data = (!failure_json.is_empty()).then(|| json("the data", failure_json)).transpose()?;
        let report = usage.map(|usage| Report { counted_keys, ..self.report(&usage, duration_ms) });
        let part = Part {
            kind,
            // Written anew, its numbers may be longer.
            input: input.filter(|input| input.len() <= limits::PART_DETAIL_BYTES_MAX),
            duration_ms,
            failure_data,
            report,
            subject,
            items: items::checked(items).map_err(|problem| format!("an item of {name:?} {problem}"))?,
        };
        Ok(SavedResult { name, result, part: (part != Part::default()).then(|| part.into()) })
    }
}

/// What a part is about; empty if its kind has no subject.
fn subject(kind: &str, input_json: &str) -> Result<String, String> {
    if !Part::WITH_SUBJECT.contains(&kind) {
        return Ok(String::new());
    }
    let is_named = [Part::PUBLISHED, Part::SCORE].contains(&kind);
    let most = if is_named { limits::UPDATE_NAME_BYTES_MAX } else { limits::NAME_BYTES_MAX };
    let subject =
        serde_json::from_str::<String>(input_json).ok().filter(|text| (1..=most).contains(&text.len()));
    subject
        .ok_or_else(|| format!("is of the kind `{kind}`, whose input is a JSON string of 1 to {most} bytes"))
}

/// The mark of a task's results, if they are the `count` that its worker knows of.
fn mark(group: &Group, id: TaskId, count: usize) -> Option<api::Journal> {
    let view = group.latest();
    let row = view.step(id.session, id.step).filter(|row| row.dispatch == id.dispatch)?;
    let StepDetail::Saved { results, last, .. } = row.detail else { return None };
    if results as usize != count {
        return None;
    }
    let bounds = Bounds { last, count: results, known: results, bytes_max: 0, needs_one: false };
    let mark = journal::read(&view, id.session, bounds).ok()?.journal.mark;
    Some(api::Journal { key: id.journal_key(), mark, ..api::Journal::default() })
}
