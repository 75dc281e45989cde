//! What every request needs: the permission, the client and the secrets.

use crate::{client::Client, policy::Policy, secrets::Secrets};

/// It is shared with the connections to MCP servers, which send requests from tasks of their own.
#[derive(Default)]
pub(crate) struct Access {
    pub(crate) policy: Policy,
    pub(crate) client: Client,
    pub(crate) secrets: Secrets,
}
