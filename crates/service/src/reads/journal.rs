//! The saved results of a session's tasks, with all else that a replay of them needs.

use api::{
    ApiError, Result, error,
    journal::{JournalFailure, JournalPage, JournalQuery, JournalResult, JournalTask},
};
use engine::values::Values;
use evaluator::{Caller, EvalRequest, EvalResponse};
use ids::{Seq, SessionId, StepId};
use machine::{NodeKind, Read, StepDetail};
use proto::api::{SavedResult, TaskFailure, saved_result::Result as Saved};
use tokio::task::block_in_place;
use workers::journal::{self, Bounds};
use workflow::Task;

use super::{Reads, steps::step_rows};
use crate::session_store::{checked, owned};

/// Size of the results of a page, unless it has only one.
const PAGE_BYTES: usize = 4 << 20;
/// Number of steps among which one page looks for a task.
const STEPS_MAX: usize = 1_000;

/// Where a page begins.
#[derive(Clone, Copy, Default)]
struct Cursor {
    step: StepId,
    /// Within the results of that step: how many are left, and the event of the last of those.
    earlier: Option<(u32, Seq)>,
}

impl Cursor {
    fn parse(text: &str) -> Option<Self> {
        let (step, earlier) = match text.split(':').collect::<Vec<_>>()[..] {
            [step] => (step, None),
            [step, count, last] => (step, Some((count.parse().ok()?, Seq(last.parse().ok()?)))),
            _ => return None,
        };
        Some(Self { step: step.parse().ok()?, earlier })
    }
}

/// An expression, and its variables as JSON.
type Expression = (String, Vec<u8>);

impl Reads {
    /// A page of the saved results of a session's tasks.
    pub async fn journal(&self, tenant: &str, id: SessionId, query: JournalQuery) -> Result<JournalPage> {
        let cursor =
            query.cursor.map(|text| Cursor::parse(&text).ok_or_else(stale)).transpose()?.unwrap_or_default();
        let group = self.shards.group_of(id)?;
        self.shards.read(group).await?;
        let (mut page, input) = block_in_place(|| {
            checked(&group.session_view(id), |view| self.read_journal(view, tenant, id, cursor))
        })?;
        // No event has the input of a task, so it is computed again.
        if let (Some(task), Some((text, variables))) = (&mut page.task, input) {
            let request = EvalRequest::ValueJson(text);
            task.input_json =
                match self.evaluator.evaluate(Caller::request(tenant), &request, &variables).await {
                    Ok(EvalResponse::Texts(mut texts)) => texts.pop().unwrap_or_default(),
                    Ok(_) => return Err(no_input(&task.step, &"its value is no text")),
                    Err(failure) => return Err(no_input(&task.step, &failure)),
                };
        }
        self.store.until_durable(id).await?;
        Ok(page)
    }

    /// A page, and how to compute the input of its task unless that is stored.
    fn read_journal(
        &self,
        view: &impl Read,
        tenant: &str,
        id: SessionId,
        cursor: Cursor,
    ) -> Result<(JournalPage, Option<Expression>)> {
        let (session, definition) = owned(view, tenant, id)?;
        let (rows, beyond) = step_rows(view, id, cursor.step, STEPS_MAX);
        let mut tasks = rows.iter().filter_map(|(step, row)| match row.detail {
            StepDetail::Saved { results, last, .. } if results > 0 => Some((*step, row, (results, last))),
            _ => None,
        });
        let Some((step, row, latest)) = tasks.next() else {
            return Ok((
                JournalPage { next_cursor: beyond.map(|step| step.to_string()), ..Default::default() },
                None,
            ));
        };
        if cursor.earlier.is_some() && step != cursor.step {
            return Err(stale());
        }
        let (count, last) = cursor.earlier.unwrap_or(latest);
        let bounds = Bounds { last, count, known: 0, bytes_max: PAGE_BYTES, needs_one: true };
        let read = journal::read(view, id, bounds).map_err(|_| stale())?;
        let next_cursor = match journal::marked_event(&read.journal.earlier_mark) {
            Some(last) => Some(format!("{step}:{}:{}", read.journal.earlier, last.0)),
            None => tasks.next().map(|(step, ..)| step).or(beyond).map(|step| step.to_string()),
        };
        let mut page =
            JournalPage { task: None, saved: read.results.into_iter().map(result).collect(), next_cursor };
        if cursor.earlier.is_some() {
            return Ok((page, None));
        }
        let values = Values::new(view, id, &definition);
        let path = values.path(step);
        let spec = self.specs.get(&definition, step.node).map_err(|failure| no_input(&path, &failure))?;
        let kind = definition.nodes.get(usize::from(step.node)).map(|node| &node.kind);
        let (Some(NodeKind::Task { queue }), Task::External(text)) = (kind, &spec.task) else {
            return Err(no_input(&path, &"it is no task"));
        };
        let unreadable = |failure: engine::values::Error| no_input(&path, &failure);
        let (idempotency_key, stored) =
            values.task_start(&session, step, row.detail, text).map_err(unreadable)?;
        let variables = stored.is_none().then(|| values.variables(step.scope, [text.as_str()]));
        let input = variables.transpose().map_err(unreadable)?.map(|variables| (text.clone(), variables));
        page.task = Some(JournalTask {
            step: path,
            queue: queue.clone(),
            status: row.status.name().to_owned(),
            attempt: row.attempt.0,
            idempotency_key,
            // Stored values are JSON, and therefore UTF-8.
            input_json: String::from_utf8(stored.unwrap_or_default().into()).unwrap_or_default(),
        });
        Ok((page, input))
    }
}

fn result(saved: SavedResult) -> JournalResult {
    let SavedResult { name, result, failure_json, part } = saved;
    let (output_json, failure) = match result {
        Some(Saved::OutputJson(json)) => (Some(json), None),
        Some(Saved::Failure(TaskFailure { code, message, permanent })) => {
            (None, Some(JournalFailure { code, message, permanent }))
        }
        Some(Saved::Elapsed(_)) | None => (None, None),
    };
    JournalResult {
        name,
        kind: part.map(|part| part.kind).unwrap_or_default(),
        output_json,
        failure,
        failure_json,
    }
}

fn stale() -> ApiError {
    ApiError::invalid("cursor: expected the `next_cursor` of a previous page")
}

fn no_input(step: &str, reason: &dyn std::fmt::Display) -> ApiError {
    ApiError::new(error::UNAVAILABLE, format!("the input of the task `{step}` cannot be computed: {reason}"))
}
