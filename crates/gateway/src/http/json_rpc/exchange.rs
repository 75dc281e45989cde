//! One message and its sender.

use std::{net::IpAddr, sync::Arc};

use api::{ApiError, Operation, Result};
use auth::Principal;
use axum::{
    http::{Request, request::Parts},
    response::IntoResponse as _,
};
use ids::SessionId;
use machine::Decision;
use serde_json::{Value, json};
use service::approvals::ApprovalRef;
use service::attended::Attended;
use workflow::Exposure;

use crate::{
    audit::{self, Protocol, Trail},
    rights,
    state::Gateway,
};

pub(in crate::http) struct Exchange<Client> {
    pub(in crate::http) gateway: Arc<Gateway>,
    pub(in crate::http) caller: Arc<Principal>,
    pub(in crate::http) address: IpAddr,
    pub(in crate::http) request: Parts,
    /// What the protocol knows of the client.
    pub(in crate::http) client: Client,
    /// The id of the message.
    pub(in crate::http) id: Value,
}

impl<Client> Exchange<Client> {
    /// The message with the result of the request.
    pub(in crate::http) fn success(&self, result: Value) -> Value {
        let mut response = json!({"jsonrpc": "2.0", "id": self.id});
        response["result"] = result;
        response
    }

    /// Does `work` under the rules of another row of the table: its right, the tenant's status, and the audit log.
    pub(in crate::http) async fn act<T>(
        &self,
        operation: Operation,
        session: Option<SessionId>,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        self.act_with_summary(operation, session, None, work).await
    }

    /// Decides an approval of a session, under the rules of that operation.
    pub(in crate::http) async fn approve(
        &self,
        session: SessionId,
        target: ApprovalRef<'_>,
        decision: Decision,
        key: Option<&str>,
    ) -> Result<()> {
        let summary = audit::decided(&decision, target.step);
        let decision = (rights::decider(&self.gateway, &self.caller), decision);
        let deciding =
            self.gateway.sessions.approvals.approve(&self.caller.tenant, session, target, decision, key);
        self.act_with_summary(Operation::ApproveStep, Some(session), Some(&summary), deciding).await
    }

    async fn act_with_summary<T>(
        &self,
        operation: Operation,
        session: Option<SessionId>,
        summary: Option<&str>,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let mut request = Request::from_parts(self.request.clone(), ());
        let sender = (Some(&self.caller), Some(self.address));
        let mut trail = Trail::new(&self.gateway, &request, (Protocol::Http, Some(operation)), sender);
        let acting = async {
            operation.right().map_or(Ok(()), |right| self.caller.require(right))?;
            self.gateway.quotas.check_status(&self.caller.tenant, operation)?;
            if let Some(trail) = &mut trail {
                trail.begin(request.extensions_mut(), None).await?;
                session.inspect(|id| audit::name(request.extensions(), &id.to_string()));
                summary.inspect(|summary| audit::summarize(request.extensions(), summary));
            }
            work.await
        };
        let result = Box::pin(acting).await;
        if let Some(trail) = &mut trail {
            let (head, _) = result.as_ref().map(drop).map_err(ApiError::clone).into_response().into_parts();
            trail.end(head.status.as_u16(), &head.headers).await;
        }
        result
    }

    /// Finds a session that was started through an endpoint, for a caller that may read it.
    pub(in crate::http) async fn attend(&self, endpoint: Exposure, id: SessionId) -> Result<Attended> {
        let finding = self.gateway.sessions.attended.attend(endpoint, &self.caller.tenant, id);
        self.act(Operation::GetSession, Some(id), finding).await
    }

    /// Cancels a session. Returns false if it had ended.
    pub(in crate::http) async fn try_cancel(&self, id: SessionId, reason: &str) -> Result<bool> {
        let canceling =
            self.gateway.sessions.steering.cancel(&self.caller.tenant, id, reason.to_owned(), None);
        match self.act(Operation::CancelSession, Some(id), canceling).await {
            Err(error) if error.code == api::error::ALREADY_ENDED => Ok(false),
            canceled => canceled.map(|()| true),
        }
    }
}
