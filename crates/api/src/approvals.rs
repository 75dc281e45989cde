//! Approvals: the inbox, the value of one, and decisions.

use ids::{Digest, SessionId, StepId, Timestamp};
use machine::Decision;
use schemars::{JsonSchema, Schema, json_schema};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use workflow::payload::Payload;

use crate::{
    endpoint::{Describe, Done, Endpoint},
    error::{ApiError, Result},
    operations::Operation,
    sessions::{Approvers, Pause, SessionUsage, Shown, default_limit},
    text::{Text, TextForm as _},
};

pub(crate) const ENDPOINTS: &[&dyn Describe] = &[&INBOX, &VALUE, &APPROVE];

/// Lists the steps that wait for approval.
pub const INBOX: Endpoint<InboxQuery, (), InboxPage> = Endpoint::new(Operation::ListInbox, |doc| {
    doc.summary("List the steps that wait for approval and the paused sessions, oldest first");
});

/// Reads the whole value of an approval.
pub const VALUE: Endpoint<(), (), Value> = Endpoint::new(Operation::GetApprovalValue, |doc| {
    let mut step = StepId::schema();
    step.insert("description".into(), "The `ref` of the step.".into());
    doc.summary("Get the value of an approval, whatever its size")
        .path("ref", step)
        .response::<Value>(200, "The value");
});

/// Decides a step that waits for approval.
pub const APPROVE: Endpoint<(), ApproveRequest, Done> = Endpoint::new(Operation::ApproveStep, |doc| {
    let conflict = "The step has already been decided or the decision could be meant for an earlier one \
                    (already_decided), or its value has another digest (approval_changed)";
    doc.summary("Approve, edit or reject a step that is waiting for approval")
        .idempotency_key()
        .response::<Done>(200, "Success")
        .problem(403, "The `by` of the step excludes the caller")
        .problem(409, conflict);
});

/// Selects a page of the inbox.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct InboxQuery {
    /// The page size; values outside 1 to 500 are clamped. A page also ends once its values exceed 1 MiB.
    #[serde(default = "default_limit")]
    pub limit: usize,
    /// The `next_cursor` of the previous page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[0-9]{1,19}\.ses_[0-9a-z]{5}_[0-9a-z]{20}\.[0-9]{1,9}\.[0-9]{1,4}$"))]
    pub cursor: Option<String>,
}

/// A page of the inbox.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct InboxPage {
    /// The steps that wait for approval, oldest first.
    pub approvals: Vec<WaitingApproval>,
    /// The sessions that wait for a decision about their budget, oldest first. They count towards the page size.
    /// Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub paused: Vec<PausedSession>,
    /// The `cursor` for the next page; null on the last page.
    pub next_cursor: Option<String>,
    /// Ids of `geo` sessions that are left out because no other region has confirmed their state within a second.
    /// Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub geo_pending: Vec<String>,
    /// The regions that a router has left out because they did not answer. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_regions: Vec<String>,
}

/// A step that waits for approval.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct WaitingApproval {
    /// The id of its session.
    pub session: Text<SessionId>,
    /// The name of the session's workflow.
    pub workflow: String,
    /// The path of the step.
    pub step: String,
    /// The id of the step within the session.
    #[serde(rename = "ref")]
    pub number: Text<StepId>,
    /// When the wait began.
    pub since: Text<Timestamp>,
    /// When the wait times out.
    pub until: Option<Text<Timestamp>>,
    /// Who may decide. Absent if anybody with the right `sessions.approve` may.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<Approvers>,
    /// What is to be approved.
    #[serde(flatten)]
    pub shown: Shown,
}

/// A session that waits for a decision about its budget.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct PausedSession {
    /// The id of the session.
    pub session: Text<SessionId>,
    /// The name of its workflow.
    pub workflow: String,
    /// Which limit it has reached.
    #[serde(flatten)]
    pub pause: Pause,
    /// What it and its descendants have used by now.
    pub usage: SessionUsage,
}

/// A decision on a step that waits for approval.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(transform = split_by_decision)]
pub struct ApproveRequest {
    /// `approve`, `edit` or `reject`.
    #[serde(default = "default_decision")]
    pub decision: String,
    /// The path or the `ref` of the step. Without it or `digest`, the session must have had only one approval.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1))]
    pub step: Option<String>,
    /// The digest that was shown with the value. If the approval has another one, nothing is decided. Without `step`,
    /// it also selects the step. Required if the decision could be meant for an earlier approval of the session.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Text<Digest>>")]
    pub digest: Option<String>,
    /// With `edit`: the value to continue with. It is refused if a later step would ignore it, or if it does not fit
    /// the schema of its tool.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Value", extend("not" = {"type": "null"}))]
    pub value: Option<Value>,
    /// With `reject`: why the step is rejected.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
}

fn default_decision() -> String {
    "approve".into()
}

/// Turns the schema of a decision into two alternatives, because `edit` needs a value and the others refuse one.
fn split_by_decision(schema: &mut Schema) {
    let (mut verdict, mut edit) = (schema.as_value().clone(), schema.as_value().clone());
    verdict["properties"]["decision"]["enum"] = json!(["approve", "reject"]);
    if let Some(fields) = verdict["properties"].as_object_mut() {
        fields.shift_remove("value");
    }
    edit["properties"]["decision"] = json!({"const": "edit"});
    edit["required"] = json!(["decision", "value"]);
    *schema = json_schema!({"oneOf": [verdict, edit]});
}

/// Parses a decision.
pub fn decision(decision: &str, value: Option<Payload>, reason: String) -> Result<Decision> {
    match (decision, value) {
        ("approve", None) => Ok(Decision::Approve),
        ("edit", Some(value)) => Ok(Decision::Edit(value.into_text())),
        ("edit", None) => Err(ApiError::invalid("value: `edit` needs the value to continue with")),
        ("reject", None) => Ok(Decision::Reject { reason }),
        ("approve" | "reject", Some(_)) => Err(ApiError::invalid("value: only allowed with `edit`")),
        _ => {
            Err(ApiError::invalid(format!("decision: expected approve, edit or reject; found {decision:?}")))
        }
    }
}
