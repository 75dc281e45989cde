//! Checks a person against the rule of an approval, and records who starts a session.
//!
//! The starter is a label, which forks, exports and archives keep like any other. Only a node sets it.

use std::collections::BTreeMap;

use api::{ApiError, Result, error, sessions::Approvers};
use ids::{Seq, SessionId, StepId};
use machine::{ApprovalRule, Approver, Decision, Definition, EventData, NodeKind, Read, SessionRow, limits};

/// The label that names who started a session.
const STARTER_LABEL: &str = "orchestra.starter";
/// The label that names who made a fork, and so has started it too.
const FORKER_LABEL: &str = "orchestra.forker";

/// An authenticated person who decides an approval.
#[derive(Debug, Clone)]
pub struct Decider<'a> {
    /// Who it is, with the role that lets them approve at all.
    pub approver: Approver,
    /// All their roles.
    pub roles: &'a [String],
}

/// Refuses the label of a client that would pass for that of a node.
pub(crate) fn check_labels<'a>(mut keys: impl Iterator<Item = &'a String>) -> Result<()> {
    if let Some(key) =
        keys.find(|key| [STARTER_LABEL, FORKER_LABEL, machine::TRIAL_LABEL].contains(&key.as_str()))
    {
        return Err(ApiError::invalid(format!("labels: only nodes set the label {key:?}")));
    }
    Ok(())
}

/// The label with the starter, if an approval of the session or of a child may ask for it.
pub(crate) fn starter_label(
    definition: &Definition,
    labels: &BTreeMap<String, String>,
    starter: Option<&str>,
) -> Result<Option<(String, String)>> {
    check_labels(labels.keys())?;
    let Some(starter) = starter else { return Ok(None) };
    let is_needed = definition.approval_rules().any(|rule| rule.excludes_starter);
    let has_room = labels.len() < limits::LABELS_MAX;
    if is_needed && !has_room {
        let most = limits::LABELS_MAX - 1;
        return Err(ApiError::invalid(format!("labels: expected at most {most}, as one names the starter")));
    }
    let is_wanted = is_needed || definition.nodes.iter().any(|node| starts_children(&node.kind));
    Ok((is_wanted && has_room).then(|| (STARTER_LABEL.to_owned(), as_label(starter).to_owned())))
}

/// Whether the starter of a session is recorded for the children of such steps.
fn starts_children(kind: &NodeKind) -> bool {
    match kind {
        NodeKind::Child => true,
        NodeKind::Work
        | NodeKind::Task { .. }
        | NodeKind::Agent { .. }
        | NodeKind::Memory
        | NodeKind::Call
        | NodeKind::Branch { .. }
        | NodeKind::Fork { .. }
        | NodeKind::Map { .. }
        | NodeKind::Loop { .. }
        | NodeKind::Wait(_) => false,
    }
}

/// Records who forks a session whose starter is recorded.
pub(crate) fn add_forker(labels: &mut Vec<(String, String)>, forker: Option<&str>) -> Result<()> {
    let Some(forker) = forker.filter(|_| label(labels, STARTER_LABEL).is_some()) else { return Ok(()) };
    labels.retain(|(key, _)| key != FORKER_LABEL);
    if label(labels, STARTER_LABEL) == Some(as_label(forker)) {
        return Ok(());
    }
    if labels.len() >= limits::LABELS_MAX {
        return Err(ApiError::invalid(
            "the session has no room for a label that names you: let its starter fork it",
        ));
    }
    labels.push((FORKER_LABEL.to_owned(), as_label(forker).to_owned()));
    Ok(())
}

fn label<'a>(labels: &'a [(String, String)], key: &str) -> Option<&'a str> {
    labels.iter().find(|(other, _)| other == key).map(|(_, value)| value.as_str())
}

/// A subject that is cut to fit a label may exclude further people, but never fewer.
fn as_label(subject: &str) -> &str {
    &subject[..subject.floor_char_boundary(limits::NAME_BYTES_MAX)]
}

/// Whether somebody has started or forked a session, or the root of its tree. `None` if its starter is unknown.
fn is_starter(view: &impl Read, row: &SessionRow, subject: &str) -> Option<bool> {
    let ancestors = row.ancestors(view);
    let root = ancestors.last().map_or(row, |(_, root)| &**root);
    let starter = label(&root.labels, STARTER_LABEL)?;
    Some([Some(starter), label(&root.labels, FORKER_LABEL)].contains(&Some(as_label(subject))))
}

/// The rule of a step, or of the question that its task has opened with an event.
fn rule(
    view: &impl Read,
    (id, definition): (SessionId, &Definition),
    (step, question): (StepId, Option<Seq>),
) -> Option<ApprovalRule> {
    let Some(question) = question else { return definition.approval_rule(step).cloned() };
    let EventData::WaitOpened(wait) = view.event(id, question)?.data else { return None };
    Some(ApprovalRule { role: Some(wait.role?), excludes_starter: false, count: 1 })
}

/// Checks that the rule of a step or a question allows a decision. Returns the role that the rule asks for.
pub(super) fn check_rule(
    view: &impl Read,
    (id, row, definition): (SessionId, &SessionRow, &Definition),
    (step, question): (StepId, Option<Seq>),
    (decider, decision): (Option<&Decider<'_>>, &Decision),
) -> Result<Option<String>> {
    let Some(rule) = rule(view, (id, definition), (step, question)) else { return Ok(None) };
    let forbidden = |detail: &str| Err(ApiError::new(error::FORBIDDEN, format!("this approval {detail}")));
    let Some(Decider { approver: Approver { subject, .. }, roles }) = decider else {
        return forbidden("asks who decides, and this node authenticates nobody: configure [[tokens]]");
    };
    if let Some(role) = rule.role.as_ref().filter(|role| !roles.contains(role)) {
        return forbidden(&format!("needs the role {role}, which {subject} lacks"));
    }
    if matches!(decision, Decision::Reject { .. }) {
        return Ok(rule.role.clone());
    }
    if rule.excludes_starter {
        match is_starter(view, row, subject) {
            Some(false) => {}
            Some(true) => {
                return forbidden(&format!("needs somebody other than {subject}, who started the session"));
            }
            None => {
                return forbidden("excludes the starter, who was not recorded: reject it, and start anew");
            }
        }
    }
    if rule.count > 1 && matches!(decision, Decision::Edit(_)) {
        let detail =
            format!("decision: {} people must approve the same value, so it cannot be edited", rule.count);
        return Err(ApiError::invalid(detail));
    }
    if approved_by(view, id, step).contains(subject) {
        let detail = format!("{subject} has already approved this step, which needs {} people", rule.count);
        return Err(ApiError::new(error::ALREADY_DECIDED, detail));
    }
    Ok(rule.role.clone())
}

fn approved_by(view: &impl Read, id: SessionId, step: StepId) -> Vec<String> {
    let approvers = view.step(id, step).map(|row| machine::approvers(view, id, &row)).unwrap_or_default();
    approvers.into_iter().map(|approver| approver.subject).collect()
}

/// The rule of a step or a question as clients see it, with those who have approved so far.
pub(crate) fn show(
    view: &impl Read,
    (id, definition): (SessionId, &Definition),
    (step, question): (StepId, Option<Seq>),
) -> Option<Approvers> {
    let rule = rule(view, (id, definition), (step, question))?;
    Some(Approvers {
        role: rule.role,
        not_starter: rule.excludes_starter,
        count: rule.count,
        approved: approved_by(view, id, step),
    })
}
