//! Child: finds the workflow, checks the input and starts the child, and joins an output that consists of many values.
//!
//! The machine does the rest: it ends the step when the child ends, and cancels the child when the step is canceled.

use std::{pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use ids::{ScopeId, SessionId, StepId, TRACE_LABEL, Timestamp, TraceContext};
use machine::{
    ChildStart, Command, Definition, Durability, Failure, Feature, Outcome, OutputRef, Read as _, Resolution,
    SessionStatus, Work, child_of, limits,
};
use offload::offload;
use workflow::{Declared, Inputs, Use, payload::Payload};

use crate::{
    catalog::{self, Callee},
    job::{Job, StepRows},
    key_budgets, outbound,
    outcome::{Plan, completed, permanent},
    permits::Permit,
    texts,
    values::{self, Values},
};

/// Pause before a shard is asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The session that is about to start a child.
pub(super) struct Origin {
    pub(super) tenant: String,
    durability: Durability,
    depth: usize,
    /// Number of children in its whole tree.
    descendants: usize,
    /// The key of the step, from which those of its children follow; `None` before feature level 5.
    key: Option<String>,
    /// Its budget keys, the outermost first.
    budget_keys: Vec<String>,
    /// Whether it is a turn of a conversation, or descends from one.
    is_in_turn: bool,
    /// Whether it is a trial, and so its children are.
    pub(super) is_trial: bool,
}

impl Origin {
    pub(super) fn read(rows: &StepRows<'_>, step: StepId) -> Result<Self, values::Error> {
        let ancestors = rows.session.ancestors(rows.view);
        let root = ancestors.last().map_or(rows.session, |(_, row)| &**row);
        let key = || {
            let journal = rows.values.journal(rows.row.detail)?;
            rows.values.task_key(rows.session, step, journal.renewal.as_ref())
        };
        Ok(Self {
            key: rows.view.shard().has(Feature::LastingEffects).then(key).transpose()?,
            tenant: rows.session.tenant.clone(),
            budget_keys: rows.session.admission.budgets.iter().map(|budget| budget.key.clone()).collect(),
            is_in_turn: root.conversation().is_some(),
            durability: rows.session.durability,
            is_trial: rows.session.trial().is_some(),
            depth: ancestors.len(),
            descendants: root.tree.as_ref().map_or(0, |tree| tree.descendants as usize),
        })
    }

    /// The branch of a child's keys. `wait` tells the children of one task apart.
    pub(super) fn branch(&self, wait: &str, workflow: &str) -> u128 {
        self.key.as_ref().map_or(0, |key| machine::hash(&[key, wait, workflow]))
    }

    /// Gives a child the budget that its workflow declares.
    pub(super) async fn add_budget(
        &self,
        job: &Job,
        (declared, definition): (&Declared, &Definition),
        child: &mut ChildStart,
    ) -> Result<(), Failure> {
        // No customer pays for a trial.
        if let Some(declared) = declared.budget.as_ref().filter(|_| !self.is_trial) {
            let given = (&child.input, self.budget_keys.as_slice());
            let budget = Box::pin(key_budgets::of_child(job, (declared, definition), given, self.is_in_turn));
            child.budget = Some(budget.await?);
        }
        Ok(())
    }

    pub(super) fn check(&self, workflow: &str, declared: &Declared) -> Result<(), Failure> {
        let (depth, count) = (limits::CHILD_DEPTH_MAX, limits::DESCENDANTS_MAX);
        if self.depth >= depth {
            return Err(permanent(
                "children_too_deep",
                format!("children can be nested at most {depth} deep"),
            ));
        }
        if self.descendants >= count {
            let message = format!("a session and its descendants can start at most {count} children");
            return Err(permanent("too_many_children", message));
        }
        if declared.admission.lock.is_some() {
            // The lock lives in the shard of its key, and a child in that of its parent.
            let what = if declared.admission.is_conversation { "conversation" } else { "lock" };
            let message =
                format!("workflow {workflow} has a {what}, which a child cannot take: give it to the parent");
            return Err(permanent("child_lock", message));
        }
        if declared.durability > Some(self.durability) {
            let message =
                format!("workflow {workflow} needs the durability `geo`: start its parent with that");
            return Err(permanent("child_durability", message));
        }
        Ok(())
    }
}

/// Starts the child of a step, or goes on with the one that it has.
pub(super) async fn run_child(
    job: &Job,
    (workflow, text): (&str, &str),
    stored: Option<Bytes>,
    trace: TraceContext,
    permit: &mut Permit<'_>,
) -> Result<Plan, Failure> {
    let (session, step) = (job.work.session, job.work.step);
    let found = job.read(|rows| Ok((child_of(rows.view, session, step), Origin::read(rows, step)?)))?;
    let origin = match found {
        None => return Ok(Plan::Gone),
        Some((Some((child, row)), _)) if row.status == SessionStatus::Completed => {
            return child_output(job, child).await?.map(completed).transpose().map(Plan::from);
        }
        Some((Some(_), _)) => return Ok(Plan::Resolved(Resolution::Entered)),
        Some((None, origin)) => origin,
    };
    outbound::check_policy(job, &origin.tenant, &Use::Workflow(workflow.to_owned()))?;
    let Callee { definition, declared, version } =
        permit.released(pin!(catalog::find_workflow(job, &origin.tenant, workflow))).await?;
    origin.check(workflow, &declared)?;
    let input = match stored.filter(|_| declared.inputs == Inputs::default()) {
        // Nothing is checked, so a large value is passed on without being read.
        Some(stored) => stored,
        None => {
            let Some((input, slot)) = texts::json(job, text).await? else { return Ok(Plan::Gone) };
            job.keep_slot(slot);
            complete_input(workflow, &declared.inputs, input)?
        }
    };
    let (started_at, mut child) =
        child_start(job, (workflow, version, &definition), (input, origin.branch("", workflow)), trace);
    origin.add_budget(job, (&declared, &definition), &mut child).await?;
    let resolution = Resolution::Child(Box::new(child.clone()));
    propose_child(job, &origin, (child.session, &definition), started_at, resolution).await?;
    Ok(Plan::Gone)
}

/// The start of a new child, and the time at which it got its id.
pub(super) fn child_start(
    job: &Job,
    (workflow, version, definition): (&str, u32, &Definition),
    (input, branch): (Bytes, u128),
    trace: TraceContext,
) -> (Timestamp, ChildStart) {
    let (Work { session, step, dispatch, .. }, now) = (job.work, job.context.services.clock.wall());
    let child = ChildStart {
        session: SessionId::mint(session.region(), session.shard(), now, rand::random()),
        workflow: workflow.to_owned(),
        version,
        definition: definition.hash,
        input,
        labels: vec![(TRACE_LABEL.to_owned(), trace.of_step(step, dispatch).to_string())],
        branch,
        budget: None,
    };
    (now, child)
}

/// Proposes a resolution that starts a child, if the tenant has room for it.
pub(super) async fn propose_child(
    job: &Job,
    origin: &Origin,
    (child, definition): (SessionId, &Arc<Definition>),
    started_at: Timestamp,
    resolution: Resolution,
) -> Result<(), Failure> {
    let gate = job.context.services.admission.gate();
    // It does not wait for room, because parents that wait for their children could take all of it.
    let _room = match &gate {
        Some(gate) => Some(gate.admit_child(&origin.tenant).await?),
        None => None,
    };
    let exists = || job.context.group.latest().session(child).is_some();
    loop {
        store_definition(job, definition).await?;
        let accepted = job.propose(started_at, resolution.clone(), None).await;
        // Otherwise the definition was removed meanwhile, as nothing referred to it yet.
        if accepted != Some(false) || job.is_gone() || exists() {
            break;
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    if let Some(gate) = gate.filter(|_| exists()) {
        gate.count_child();
    }
    Ok(())
}

async fn store_definition(job: &Job, definition: &Arc<Definition>) -> Result<(), Failure> {
    let group = &job.context.group;
    // The catalog takes a workflow only once every node supports its feature level, so this shard needs no check.
    while group.latest().definition(definition.hash).is_none() {
        match group.propose_here(Command::PutDefinition(Arc::clone(definition))).await {
            Ok((Outcome::Refused(refusal), _)) => {
                return Err(permanent("invalid_workflow", format!("refused: {refusal:?}")));
            }
            Ok(_) => break,
            Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
        }
    }
    Ok(())
}

/// Joins the output of a completed child; `None` if it is no longer needed.
pub(super) async fn child_output(job: &Job, child: SessionId) -> Result<Option<Bytes>, Failure> {
    let read = texts::read_large(job, |rows, bytes_max| {
        let definition = rows.view.session(child).and_then(|row| rows.view.definition(row.definition));
        let Some(definition) = definition else { return Ok(None) };
        let values = Values::new(rows.view, child, &definition).within(bytes_max);
        values.text(OutputRef::Scope(ScopeId(0))).map(Some)
    });
    let Some((text, slot)) = read.await? else { return Ok(None) };
    job.keep_slot(slot);
    let removed = || permanent("value_unavailable", format!("child {child} has been removed"));
    Ok(Some(text.ok_or_else(removed)?.into()))
}

/// Checks an input against what the workflow declares, and adds the defaults. A large one is not parsed.
pub(super) fn complete_input(name: &str, inputs: &Inputs, input: Bytes) -> Result<Bytes, Failure> {
    if *inputs == Inputs::default() {
        return Ok(input);
    }
    let completed = offload(input.len(), || {
        let given = Payload::read(input).map_err(|error| error.to_string())?;
        inputs.complete_payload(given).map(Payload::into_text).map_err(|mismatch| mismatch.to_string())
    });
    completed.map_err(|why| permanent("child_input", format!("workflow {name}: {why}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_input_is_completed_without_being_parsed() {
        let source = "name: w\ninputs: {rows: {type: list}, by: {type: integer, default: 2}}";
        let inputs = workflow::declared(source).inputs;
        // Parsed, it would take more memory than is allowed.
        let rows = format!("[{}0]", "[[[[0]]]],".repeat(30_000));
        let complete = |name: &str| complete_input("w", &inputs, format!(r#"{{"{name}":{rows}}}"#).into());
        assert!(complete("rows").unwrap().ends_with(br#"0],"by":2}"#));
        assert_eq!(complete("by").unwrap_err().code, "child_input");
    }
}
