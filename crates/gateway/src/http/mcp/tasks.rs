//! The tasks extension: a task is a session.

use api::{ApiError, Result, mcp::SEPARATOR};
use machine::{SessionRow, SessionStatus};
use serde_json::{Value, json};
use service::attended::Attended;

use super::{approvals::Approval, exchange::Exchange, results};
use crate::http::json_rpc::Error;

const POLL_INTERVAL_MS: u64 = 1_000;

impl Exchange {
    pub(super) async fn serve_task(&self, method: &str, params: &Value) -> std::result::Result<Value, Error> {
        self.client.require_tasks()?;
        let mut session = self.session(params["taskId"].as_str()).await?;
        match method {
            "tasks/get" => return Ok(self.detailed_task(&mut session).await?),
            "tasks/cancel" => self.cancel(session.id).await?,
            _ => {
                let answers = params["inputResponses"].as_object();
                let answers =
                    answers.ok_or_else(|| ApiError::invalid("inputResponses: expected an object"))?;
                self.decide(&mut session, |approval| answers.get(&key(approval))).await?;
            }
        }
        Ok(json!({}))
    }

    /// The fields that every task has. One that has not ended is `working`.
    pub(super) fn task(&self, session: &Attended, row: &SessionRow) -> Result<Value> {
        let status = match row.status {
            SessionStatus::Canceled => "cancelled",
            // A failed session is a tool's error. `failed` is for errors of the protocol.
            status if status.is_ended() => "completed",
            _ => "working",
        };
        // The retention begins with the end, and a task's time to live with its start.
        let until = row.ended_at.unwrap_or_else(|| self.gateway.node.clock().wall());
        let ttl_ms = until.0.saturating_sub(row.created_at.0).saturating_add(session.read()?.1.retention_ms);
        Ok(
            json!({"taskId": session.id.to_string(), "status": status, "createdAt": row.created_at.to_string(),
            "lastUpdatedAt": row.updated_at.to_string(), "ttlMs": ttl_ms, "pollIntervalMs": POLL_INTERVAL_MS}),
        )
    }

    async fn detailed_task(&self, session: &mut Attended) -> Result<Value> {
        let row = session.row().await?;
        let mut task = self.task(session, &row)?;
        if task["status"] == "completed" {
            let result = results::ended(session, &row).await?;
            task["result"] = self.client.complete(result);
        } else if task["status"] == "working" {
            let waits = self.waits(session.id, &row).await?;
            if !waits.words.is_empty() {
                task["statusMessage"] = waits.words.join("; ").into();
            }
            if self.client.has_forms && !waits.own.is_empty() {
                task["status"] = "input_required".into();
                task["inputRequests"] =
                    waits.own.iter().map(|approval| (key(approval), approval.request())).collect();
            }
        }
        Ok(task)
    }
}

fn key(approval: &Approval) -> String {
    format!("{}{SEPARATOR}{}", approval.path, approval.seal)
}
