//! One message of an MCP client.

use api::{Result, sessions::parse_id};
use ids::SessionId;
use serde_json::Value;
use service::attended::Attended;
use workflow::Exposure;

use super::protocol::Client;
use crate::http::json_rpc;

pub(super) type Exchange = json_rpc::Exchange<Client>;

impl Exchange {
    pub(super) fn response(&self, result: Value) -> Value {
        self.success(self.client.complete(result))
    }

    /// Finds a session that was started through this server, for a caller that may read it.
    pub(super) async fn session(&self, id: Option<&str>) -> Result<Attended> {
        self.attend(Exposure::Mcp, parse_id(id.unwrap_or_default())?).await
    }

    /// Cancels a session, unless it has ended.
    pub(super) async fn cancel(&self, id: SessionId) -> Result<()> {
        self.try_cancel(id, "an MCP client has canceled it").await.map(drop)
    }
}
