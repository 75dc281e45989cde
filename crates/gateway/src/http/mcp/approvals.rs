//! Approvals as requests for input. They are forms for a person, so no tool lets a model decide one.
//!
//! **Invariant:** an answer decides only the value that its form has shown.

use api::{ApiError, Result, Right, error, mcp::SEPARATOR, sessions::PendingStep};
use ids::{SessionId, StepId};
use machine::{Decision, SessionRow, hash};
use serde_json::{Value, json};
use service::{approvals::ApprovalRef, attended::Attended};

use super::exchange::Exchange;
use crate::http::json_rpc::Error;

/// Maximum size of a value that a form shows. Larger ones are decided in the inbox.
const SHOWN_BYTES_MAX: usize = 64 << 10;
/// Number of hexadecimal digits of a seal.
pub(super) const SEAL_LEN: usize = 32;
/// The errors of a decision on an approval that was waiting a moment ago: somebody else was faster, its time is over,
/// it was withdrawn, or an earlier answer has ended the session. The other answers still count.
const TOO_LATE: [&api::Code; 5] = [
    error::ALREADY_DECIDED,
    error::ALREADY_ENDED,
    error::APPROVAL_CHANGED,
    error::NOT_AWAITING_APPROVAL,
    error::NOT_FOUND,
];

/// A step that waits for an approval, and whose value a form can show.
pub(super) struct Approval {
    pub(super) path: String,
    /// Stands for the step and its value. A path may come again, with another value.
    pub(super) seal: String,
    digest: String,
    message: String,
}

/// What a session waits for.
#[derive(Default)]
pub(super) struct Waits {
    /// The approvals for which the caller can be asked.
    pub(super) own: Vec<Approval>,
    /// Those for which it is not asked. If it answers one, it is told why it may not.
    others: Vec<Approval>,
    /// Whether it waits for any approval.
    pub(super) needs_person: bool,
    /// All that it waits for, in words.
    pub(super) words: Vec<String>,
}

impl Approval {
    fn new(workflow: &str, step: &PendingStep) -> Option<Self> {
        let shown = step.shown.as_ref()?;
        let value = shown
            .value
            .as_ref()
            .map(|value| format!("{value:#}"))
            .filter(|text| text.len() <= SHOWN_BYTES_MAX)?;
        let (number, digest) = (step.number.to_string(), shown.digest.to_string());
        let prompt = shown.prompt.clone().filter(|prompt| !prompt.is_empty());
        let prompt = prompt.unwrap_or_else(|| format!("Approve step {} of {workflow}?", step.path));
        Some(Self {
            path: step.path.clone(),
            seal: format!("{:0SEAL_LEN$x}", hash(&[&number, &digest])),
            digest,
            message: format!("{prompt}\n\n{value}"),
        })
    }

    /// The form, as `method` and `params`.
    pub(super) fn request(&self) -> Value {
        let properties = json!({
            "confirm": {"type": "boolean", "title": "Approve", "default": true},
            "reason": {"type": "string", "title": "If not, why"},
        });
        let schema = json!({"type": "object", "properties": properties});
        let params = json!({"mode": "form", "message": self.message, "requestedSchema": schema});
        json!({"method": "elicitation/create", "params": params})
    }
}

impl Exchange {
    pub(super) async fn waits(&self, id: SessionId, row: &SessionRow) -> Result<Waits> {
        let mut waits = if row.waiting == 0 { Waits::default() } else { self.pending(id, row).await? };
        if row.paused().is_some() {
            waits.words.insert(0, "it has paused at a limit of its budget".to_owned());
        }
        Ok(waits)
    }

    /// What the pending steps wait for. The questions of a task stay open while it works on the answer to another.
    async fn pending(&self, id: SessionId, row: &SessionRow) -> Result<Waits> {
        let mut waits = Waits::default();
        let described = self.gateway.sessions.reads.describe(&self.caller.tenant, id, StepId::default());
        for step in described.await?.pending {
            waits.needs_person |= step.approval;
            let approvals = if self.may_approve(&step) { &mut waits.own } else { &mut waits.others };
            approvals.extend(Approval::new(&row.workflow, &step));
            waits.words.push(format!("step {} waits for {}", step.path, step.waits_for));
        }
        Ok(waits)
    }

    fn may_approve(&self, step: &PendingStep) -> bool {
        // The client that is asked is the one that has started the session.
        let is_excluded = step.by.as_ref().is_some_and(|by| {
            by.not_starter
                || by.role.as_ref().is_some_and(|role| !self.caller.roles.contains(role))
                || by.approved.iter().any(|subject| **subject == *self.caller.subject)
        });
        !is_excluded && self.caller.has(Right::SessionsApprove)
    }

    /// Decides the approvals of a session for which `answer` has the result of a form.
    pub(super) async fn decide<'a>(
        &self,
        session: &mut Attended,
        answer: impl Fn(&Approval) -> Option<&'a Value>,
    ) -> Result<()> {
        let (id, row) = (session.id, session.row().await?);
        let Waits { own, others, .. } = self.pending(id, &row).await?;
        for approval in own.into_iter().chain(others) {
            let Some(decision) = answer(&approval).map(decision).transpose()? else { continue };
            let target = ApprovalRef { step: Some(&approval.path), digest: Some(&approval.digest) };
            match self.approve(id, target, decision, None).await {
                Err(late) if TOO_LATE.contains(&late.code) => {}
                decided => decided?,
            }
        }
        Ok(())
    }

    /// Takes the response to a form that was sent on the stream of a call, perhaps by another node.
    pub(super) async fn take_response(&self, result: &Value) -> std::result::Result<(), Error> {
        let Some((session, seal)) = self.id.as_str().and_then(|id| id.split_once(SEPARATOR)) else {
            return Err(ApiError::invalid("id: the server has sent no such request").into());
        };
        let mut session = self.session(Some(session)).await?;
        // A client that fails to show the form has decided nothing, and the step stays in the inbox.
        Ok(self
            .decide(&mut session, |approval| (approval.seal == seal && !result.is_null()).then_some(result))
            .await?)
    }
}

fn decision(result: &Value) -> Result<Decision> {
    let reason = |otherwise: &str| result["content"]["reason"].as_str().unwrap_or(otherwise).to_owned();
    match (result["action"].as_str(), &result["content"]["confirm"]) {
        (Some("accept"), Value::Null | Value::Bool(true)) => Ok(Decision::Approve),
        (Some("accept"), Value::Bool(false)) | (Some("decline"), _) => {
            Ok(Decision::Reject { reason: reason("declined") })
        }
        (Some("cancel"), _) => Ok(Decision::Reject { reason: reason("the form was dismissed") }),
        _ => Err(ApiError::invalid(
            "expected the action accept, decline or cancel, and true or false as `confirm`",
        )),
    }
}
