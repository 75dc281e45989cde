//! One message and its sender.

use std::{net::IpAddr, sync::Arc};

use api::{ApiError, Operation, Result, sessions::parse_id};
use auth::Principal;
use axum::{
    http::{Request, request::Parts},
    response::IntoResponse as _,
};
use ids::SessionId;
use serde_json::{Value, json};
use service::attended::Attended;
use workflow::Exposure;

use super::protocol::Client;
use crate::{
    audit::{self, Protocol, Trail},
    state::Gateway,
};

pub(super) struct Exchange {
    pub(super) gateway: Arc<Gateway>,
    pub(super) caller: Arc<Principal>,
    pub(super) address: IpAddr,
    pub(super) request: Parts,
    pub(super) client: Client,
    /// The id of the message.
    pub(super) id: Value,
}

impl Exchange {
    pub(super) fn response(&self, result: Value) -> Value {
        let mut response = json!({"jsonrpc": "2.0", "id": self.id});
        response["result"] = self.client.complete(result);
        response
    }

    /// Does `work` under the rules of another row of the table: its right, the tenant's status, and the audit log.
    pub(super) async fn act<T>(
        &self,
        operation: Operation,
        session: Option<SessionId>,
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

    /// Finds a session that was started through this server, for a caller that may read it.
    pub(super) async fn session(&self, id: Option<&str>) -> Result<Attended> {
        let id = parse_id(id.unwrap_or_default())?;
        let finding = self.gateway.sessions.attended.attend(Exposure::Mcp, &self.caller.tenant, id);
        self.act(Operation::GetSession, Some(id), finding).await
    }

    /// Cancels a session, unless it has ended.
    pub(super) async fn cancel(&self, id: SessionId) -> Result<()> {
        let reason = "an MCP client has canceled it".to_owned();
        let canceling = self.gateway.sessions.steering.cancel(&self.caller.tenant, id, reason, None);
        let canceled = self.act(Operation::CancelSession, Some(id), canceling).await;
        canceled.or_else(|error| if error.code == api::error::ALREADY_ENDED { Ok(()) } else { Err(error) })
    }
}
