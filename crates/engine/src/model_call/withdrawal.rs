//! The tool with which an agent's model withdraws an approval that an earlier turn of its conversation waits for.
//!
//! The attempt carries its calls out by itself, and asks the model again. A repetition finds the approval decided.

use providers::{Content, Request, Tool, ToolResult, Turn};
use serde_json::{Value, json};
use workers::conversation::{ApprovalId, WITHDRAWN, withdraw};

use crate::{
    job::Job,
    waiting_turns::{WITHDRAW_TOOL, WaitingTurns},
};

/// How often one attempt goes back to the model. After that, the tool counts as unknown.
const ROUNDS_MAX: usize = 4;

/// The approvals that a request lets its model withdraw.
#[derive(Default)]
pub(super) struct Withdrawals {
    /// In the order of their numbers.
    approvals: Vec<ApprovalId>,
    rounds: usize,
}

impl Withdrawals {
    /// Tells the model of the turns that wait, and offers it the tool unless the agent has one of that name.
    pub(super) fn offer(waiting: &WaitingTurns, request: &mut Request) -> Self {
        if let Some(note) = waiting.note() {
            request.files.insert(0, Content::Text(note));
        }
        if waiting.approvals.is_empty() || request.tools.iter().any(|tool| tool.name == WITHDRAW_TOOL) {
            return Self::default();
        }
        request.tools.push(Tool {
            name: WITHDRAW_TOOL.to_owned(),
            description: "Withdraws an earlier request that waits for approval, by its number.".to_owned(),
            arguments: json!({"type": "object", "properties": {"number": {"type": "integer"}}, "required": ["number"],
                "additionalProperties": false}),
        });
        Self { approvals: waiting.approvals.iter().map(|approval| approval.id).collect(), rounds: 0 }
    }

    /// Whether the model has called the tool.
    pub(super) fn are_in(&self, turn: &Turn) -> bool {
        !self.approvals.is_empty()
            && self.rounds < ROUNDS_MAX
            && turn.calls.iter().any(|call| call.tool == WITHDRAW_TOOL)
    }

    /// Makes those calls, and adds the turn to the request.
    pub(super) async fn carry_out(&mut self, job: &Job, turn: &Turn, request: &mut Request) {
        let mut results = Vec::with_capacity(turn.calls.len());
        for call in &turn.calls {
            let result = match call.tool.as_str() {
                WITHDRAW_TOOL => self.withdraw(job, &call.arguments).await,
                _ => Err("This call was not made. Repeat it if it is still needed."),
            };
            let (Ok(text) | Err(text)) = result;
            results.push(ToolResult { text: text.to_owned(), rest: Vec::new(), failed: result.is_err() });
        }
        request.turns.push(Turn { results, ..turn.clone() }.into());
        request.idempotency_key.push_str("/w");
        self.rounds += 1;
    }

    async fn withdraw(&self, job: &Job, arguments: &str) -> Result<&'static str, &'static str> {
        let number =
            serde_json::from_str::<Value>(arguments).ok().and_then(|arguments| arguments["number"].as_u64());
        let id = number.and_then(|number| self.approvals.get(usize::try_from(number.checked_sub(1)?).ok()?));
        let id = *id.ok_or("No approval has this number.")?;
        match withdraw(&job.context.group, job.work.session, id, WITHDRAWN).await {
            Some(true) => Ok("The request is withdrawn."),
            Some(false) => Err("It is too late: the request has been decided already."),
            None => Err("It is not known whether that has worked. Call the tool again."),
        }
    }
}
