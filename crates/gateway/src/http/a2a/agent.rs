//! The agent to which a request is sent, and its tasks.

use std::sync::Arc;

use api::{ApiError, error};
use service::attended::Attended;
use workflow::{Declared, Exposure};

use super::error::{Fault, Result};
use crate::{http::json_rpc, state::Gateway};

const VERSION: &str = "a2a-version";

/// The workflow that a client talks to.
pub(super) struct Agent {
    pub(super) name: String,
}

pub(super) type Exchange = json_rpc::Exchange<Agent>;

/// What a workflow declares, if it is an agent.
pub(super) async fn declared(gateway: &Gateway, tenant: &str, name: &str) -> api::Result<Arc<Declared>> {
    gateway.workflows.exposed(tenant, name, Exposure::A2a).await?.ok_or_else(|| {
        let name = &name[..name.floor_char_boundary(machine::limits::NAME_BYTES_MAX)];
        let detail = format!("no agent is named {name:?}; a workflow is one if it has `expose: a2a`");
        ApiError::new(error::UNKNOWN_WORKFLOW, detail)
    })
}

impl Exchange {
    /// Refuses other versions of the protocol than 1.0. A request that names none is of 0.3.
    pub(super) fn check_version(&self) -> Result<()> {
        let in_header = self.request.headers.get(VERSION).and_then(|version| version.to_str().ok());
        let mut query =
            self.request.uri.query().unwrap_or_default().split('&').filter_map(|of| of.split_once('='));
        let in_query = query.find(|(name, _)| name.eq_ignore_ascii_case(VERSION)).map(|(_, version)| version);
        let version = in_header.or(in_query).unwrap_or_default();
        if version.split('.').take(2).eq(["1", "0"]) { Ok(()) } else { Err(Fault::unsupported_version()) }
    }

    /// Finds a task of the agent, for a caller that may read it.
    pub(super) async fn find(&self, task: &str) -> Result<Attended> {
        let id = task.parse().map_err(|_| Fault::task_not_found(task))?;
        match self.attend(Exposure::A2a, id).await {
            Ok(session) if session.read()?.0.workflow == self.client.name => Ok(session),
            Err(error) if error.code != error::NOT_FOUND => Err(error.into()),
            _ => Err(Fault::task_not_found(task)),
        }
    }

    /// The session, once this node's replica has the change that the request has made.
    pub(super) async fn caught_up(&self, session: Attended) -> Result<Attended> {
        let id = session.id;
        drop(session);
        Ok(self.gateway.sessions.attended.attend(Exposure::A2a, &self.caller.tenant, id).await?)
    }
}
