//! Tells the worker of a trial what becomes of a part: it gets a recorded result, it fails, or it runs.

use consensus::Group;
use machine::{Finding, Part, Read, StepStatus, Trial};
use proto::api::{self, RecordedCall, TaskFailure, saved_result};

use super::{
    NOT_RECORDED, Place, Recording, Source, json_hash, not_recorded, note,
    recording::{input_hash, names_tool, stem},
};
use crate::{TaskId, conversation::results};

/// Maximum size of a recorded result, in bytes. It has to fit into one message between nodes.
const RESULT_BYTES_MAX: usize = 3 << 20;

/// What becomes of a part.
enum Verdict<'a> {
    Runs,
    /// With the kind of a finding, unless the original's is known to have been given the same.
    Recorded(&'a Source, Option<&'static str>),
    Missing,
}

/// Answers a worker. `None` if it must ask again.
pub(crate) async fn answer(group: &Group, id: TaskId, call: &RecordedCall) -> Option<api::Saved> {
    let found = {
        let view = group.latest();
        let found = find(&view, id, call);
        view.check().ok()?;
        found
    };
    let Some((recorded, finding)) = found else {
        let message = "the task is in no trial, was given to another worker, or has ended".to_owned();
        let refused = TaskFailure { code: "revoked".to_owned(), message, permanent: true };
        return Some(api::Saved { refused: Some(refused), ..api::Saved::default() });
    };
    if let Some(finding) = finding {
        note(group, id.session, finding).await?;
    }
    Some(api::Saved { runs: recorded.is_none(), recorded: recorded.map(Box::new), ..api::Saved::default() })
}

fn find(
    view: &storage::Latest<'_>,
    id: TaskId,
    call: &RecordedCall,
) -> Option<(Option<api::SavedResult>, Option<Finding>)> {
    let session = view.session(id.session)?;
    let row = view.step(id.session, id.step);
    let row = row.filter(|row| row.status == StepStatus::Ready && row.dispatch == id.dispatch)?;
    let (trial, place) = (session.trial()?, Place::in_trial(view, id.session, id.step)?);
    let (recording, task) = (Recording::of(view, &session), (&place, row.renewals));
    let name = if call.tool.is_empty() { &call.given_name } else { &call.tool };
    let verdict = if trial.is_live(name) {
        Verdict::Runs
    } else if call.tool.is_empty() {
        of_part(view, (&recording, task), call)
    } else {
        of_tool(view, (id, trial), (&recording, task), call)
    };
    let finding = |kind| Finding::new(kind, name, &call.input_json);
    let message = match verdict {
        Verdict::Runs => return Some((None, None)),
        Verdict::Recorded(source, doubt) => match source.result(view, RESULT_BYTES_MAX) {
            Some(result) => return Some((Some(result), doubt.map(finding))),
            None => format!(
                "`{name}` was not run: a trial gets no recorded result above {RESULT_BYTES_MAX} bytes"
            ),
        },
        Verdict::Missing => not_recorded(name),
    };
    let failure = TaskFailure { code: NOT_RECORDED.to_owned(), message, permanent: true };
    let result = Some(saved_result::Result::Failure(failure));
    Some((Some(api::SavedResult { result, ..api::SavedResult::default() }), Some(finding(Finding::MISSING))))
}

/// A part that is no tool is found by its name. That includes one which has only reported the usage of a model: it may
/// have run a whole agent.
fn of_part<'a>(
    view: &impl Read,
    (recording, task): (&'a Recording, (&Place, u32)),
    call: &RecordedCall,
) -> Verdict<'a> {
    match recording.result(task, &call.name) {
        Some(source) if call.input_json.is_empty() => {
            Verdict::Recorded(source, (!call.is_optional).then_some(Finding::UNCHECKED))
        }
        Some(source) => {
            let given = source.saved(view).map(|saved| input_hash(&saved));
            let differs = given != Some(json_hash(call.input_json.as_bytes()));
            Verdict::Recorded(source, differs.then_some(Finding::DIFFERS))
        }
        None if call.is_optional => Verdict::Runs,
        None => Verdict::Missing,
    }
}

/// The second call of a tool with the same arguments gets the second result.
fn of_tool<'a>(
    view: &impl Read,
    (id, trial): (TaskId, &Trial),
    (recording, task): (&'a Recording, (&Place, u32)),
    call: &RecordedCall,
) -> Verdict<'a> {
    let mut earlier = results(view, id.session, id.step, &[Part::TOOL]);
    earlier.retain(|saved| names_tool(&stem(&saved.name), &call.tool));
    let arguments = json_hash(call.input_json.as_bytes());
    let equal = earlier.iter().filter(|saved| input_hash(saved) == arguments).count();
    if let Some(source) = recording.tool_calls(task, &call.tool, Some(arguments)).get(equal).copied() {
        return Verdict::Recorded(source, call.input_json.is_empty().then_some(Finding::UNCHECKED));
    }
    let similar = recording.tool_calls(task, &call.tool, None).get(earlier.len()).copied();
    similar
        .filter(|_| trial.matches_by_name)
        .map_or(Verdict::Missing, |source| Verdict::Recorded(source, Some(Finding::DIFFERS)))
}
