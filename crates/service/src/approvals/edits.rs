//! Refuses an edit of an approved value that later steps would ignore, or that its tool does not accept.

use std::{cell::OnceCell, sync::Arc, time::Duration};

use api::{ApiError, Result, error};
use consensus::Group;
use engine::values::{self, Values};
use evaluator::{Caller, EvalRequest};
use ids::{Seq, SessionId, StepId};
use machine::{Definition, EventData, Node, NodeKind, Read, SessionRow, Wait};
use serde_json::Value;
use tokio::task::block_in_place;
use workflow::{
    ListSource, Listing, Task,
    edits::{Arguments, Edits},
};

use super::Approvals;
use crate::{errors, session_store::owned};

/// The arguments of a tool call after an edit, and what they have to fit.
struct EditedCall {
    tool: String,
    arguments: Value,
    schema: Schema,
}

enum Schema {
    Known(Value),
    /// An MCP server has it: the names of the server and of its tool.
    Listed(String, String),
}

impl Approvals {
    /// Checks the edit of an approval that waits. `edited` is JSON text.
    pub(super) async fn check_edit(
        &self,
        group: &Group,
        (tenant, id): (&str, SessionId),
        step: StepId,
        edited: &[u8],
    ) -> Result<()> {
        let call = block_in_place(|| {
            let view = group.session_view(id);
            let call = self.trace_edit(&view, (tenant, id), step, edited);
            view.check().map_err(errors::storage).and(call)
        })?;
        let Some(EditedCall { tool, arguments, schema }) = call else { return Ok(()) };
        let schema = match schema {
            Schema::Known(schema) => schema,
            Schema::Listed(server, name) => {
                let (tenant, idempotency_key) = (tenant.to_owned(), String::new());
                let caller = tools::Caller { tenant, idempotency_key, timeout: Duration::ZERO, bytes_max: 0 };
                let described = self.tools.describe(&caller, &server, &name).await;
                described.map_err(|failure| no_schema(&tool, &failure.message))?.1
            }
        };
        let (request, arguments) = (EvalRequest::Schema(schema), block_in_place(|| arguments.to_string()));
        match self.evaluator.evaluate(Caller::request(tenant), &request, arguments.as_bytes()).await {
            // The schema of an MCP server may be invalid. Then the server checks the arguments.
            Ok(_) | Err(evaluator::Error::Text(workflow::evaluate::Error::Schema(_))) => Ok(()),
            Err(evaluator::Error::Text(mismatch)) => Err(ApiError::invalid(format!(
                "value: it does not fit the arguments of `{tool}`: {mismatch}"
            ))),
            Err(failure) => Err(no_schema(&tool, &failure.to_string())),
        }
    }

    /// Refuses an edit that changes what a later step reads from elsewhere, also one of an ancestor. Returns the tool
    /// call that the edit changes.
    fn trace_edit(
        &self,
        view: &impl Read,
        (tenant, id): (&str, SessionId),
        approval: StepId,
        edited: &[u8],
    ) -> Result<Option<EditedCall>> {
        let (row, definition) = owned(view, tenant, id)?;
        let values = Values::new(view, id, &definition);
        let parsed = OnceCell::new();
        // Only on demand, because a value may be too large to parse.
        let both = || {
            let read =
                || Ok((values.output(values.to_approve(approval)).map_err(unreadable)?, parse(edited)?));
            parsed.get_or_init(read).as_ref().map_err(ApiError::clone)
        };
        let ignored = |reason: &str| {
            ApiError::invalid(format!(
                "value: the edit would be ignored, as {reason}: approve or reject the value as it is, and let the \
                 workflow read `steps.{}.output`, or the output of the step around it",
                definition.nodes[usize::from(approval.node)].name
            ))
        };
        let mut reach = Edits::new(&definition).reach(approval.node).unwrap_or_default();
        let (mut session, mut step, mut workflow) = (id, approval, Arc::clone(&definition));
        let (mut parent, mut superiors) = (row.parent(), row.superiors(view).into_iter());
        let (mut is_used, mut call) = (false, None);
        loop {
            for read in &reach.unedited {
                let (shown, edited) = both()?;
                if part(shown, &read.part) != part(edited, &read.part) {
                    let reader = &workflow.nodes[usize::from(read.node)].name;
                    return Err(ignored(&format!("step `{reader}` reads `{}`", read.path)));
                }
            }
            is_used |= reach.is_used;
            if let (None, Some(arguments)) = (&call, &reach.arguments) {
                let values = Values::new(view, session, &workflow);
                call = self.edited_call(&values, (&workflow, step), arguments, both()?)?;
            }
            let Some((above, (_, row))) = parent.zip(superiors.next()) else { break };
            let Some(found) = view.definition(row.definition) else { break };
            reach = Edits::new(&found).reach_from_child(above.step.node, &reach);
            (session, step, workflow, parent) = (above.session, above.step, found, row.parent());
        }
        if is_used || reach.is_output || both().map(|(shown, edited)| shown == edited)? {
            return Ok(call);
        }
        Err(ignored("no later step reads it"))
    }

    /// The tool call around a step, with the edit in its arguments.
    fn edited_call(
        &self,
        values: &Values<'_, impl Read>,
        (definition, step): (&Definition, StepId),
        relation: &Arguments,
        (shown, edited): &(Value, Value),
    ) -> Result<Option<EditedCall>> {
        let Some((agent, name, arguments)) = values.call_around(step).map_err(unreadable)? else {
            return Ok(None);
        };
        let spec = self.specs.get(definition, agent.node).map_err(|_| unreadable(values::Error::NotJson))?;
        let Task::Agent(spec) = &spec.task else { return Ok(None) };
        let Some(tool) = spec.tools.iter().find(|tool| tool.name == name) else { return Ok(None) };
        let schema = match tool.listing.clone() {
            None if tool.arguments.is_null() => return Ok(None),
            None => Schema::Known(tool.arguments.clone()),
            Some(Listing { source: ListSource::Server(server), tool }) => Schema::Listed(server, tool),
            Some(Listing { source: ListSource::Step(list), tool }) => {
                let stored = values.stored(agent.scope, &format!("steps.{list}.output")).unwrap_or_default();
                let list = parse(&values.content(&stored).map_err(unreadable)?)?;
                Schema::Known(
                    tools::mcp::describe(&list, &tool)
                        .map_err(|failure| no_schema(name, &failure.message))?
                        .1,
                )
            }
        };
        let mut arguments = parse(arguments.as_bytes())?;
        match relation {
            Arguments::Part(fields) => {
                let part = fields.iter().try_fold(&mut arguments, |value, field| value.get_mut(field));
                let Some(part) = part else { return Ok(None) };
                part.clone_from(edited);
            }
            // A field that was shown under its name and with its value is taken for that argument.
            Arguments::Computed => {
                for (name, argument) in arguments.as_object_mut().into_iter().flatten() {
                    if shown.get(name) == Some(&*argument) {
                        argument.clone_from(&edited[name]);
                    }
                }
            }
        }
        Ok(Some(EditedCall { tool: name.to_owned(), arguments, schema }))
    }
}

/// Refuses a corrected workflow whose steps would read what a person has edited from elsewhere.
pub(crate) fn check_correction(
    view: &impl Read,
    (id, row, definition): (SessionId, &SessionRow, &Definition),
    corrected: &Definition,
) -> Result<()> {
    let is_approval = |node: &Node| matches!(node.kind, NodeKind::Wait(Wait::Approval { .. }));
    let aligned = definition.nodes.iter().any(is_approval).then(|| definition.corrected_to(corrected));
    let Some(aligned) = aligned.flatten() else { return Ok(()) };
    let (values, edits) = (Values::new(view, id, definition), Edits::new(&aligned));
    for event in (0..row.next_seq.0).filter_map(|seq| view.event(id, Seq(seq))) {
        let (Some(step), EventData::ApprovalDecided { value: Some(edited), .. }) = (event.step, event.data)
        else {
            continue;
        };
        let Some(reach) = edits.reach(step.node).filter(|reach| !reach.unedited.is_empty()) else { continue };
        let shown = values.output(values.to_approve(step)).map_err(unreadable)?;
        let edited = parse(&values.content(&edited).map_err(unreadable)?)?;
        if let Some(read) =
            reach.unedited.iter().find(|read| part(&shown, &read.part) != part(&edited, &read.part))
        {
            let detail = format!(
                "step `{}` reads `{}`, and so would ignore what a person has edited at {}: let it read the output of \
                 that approval",
                aligned.nodes[usize::from(read.node)].name,
                read.path,
                values.path(step)
            );
            return Err(ApiError::new(error::CONFLICT, detail));
        }
    }
    Ok(())
}

fn part<'a>(value: &'a Value, fields: &[String]) -> Option<&'a Value> {
    fields.iter().try_fold(value, |value, field| value.get(field))
}

fn parse(json: &[u8]) -> Result<Value> {
    workflow::footprint::check(json).map_err(|large| ApiError::from_footprint("value", &large))?;
    workflow::json::parse(json).map_err(|failure| ApiError::from_json("value", &failure))
}

fn unreadable(failure: values::Error) -> ApiError {
    ApiError::new(error::INTERNAL, format!("cannot check the edit: {failure}"))
}

fn no_schema(tool: &str, reason: &str) -> ApiError {
    ApiError::new(
        error::UNAVAILABLE,
        format!("cannot check the edit against the arguments of `{tool}`: {reason}"),
    )
}
