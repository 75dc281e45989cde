//! The connections to servers over HTTP. Tenants do not share one, because a server may keep state for it.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
    time::Duration,
};

use reqwest::header::{HeaderName, HeaderValue};
use rmcp::transport::{
    StreamableHttpClientTransport, streamable_http_client::StreamableHttpClientTransportConfig,
};
use tokio::{sync::Mutex, time::Instant};

use super::{Connection, oauth::Tokens, route::Route, tickets::Tickets, transport::Transport};
use crate::{access::Access, error::Error, policy::McpServer};

/// For how long a connection is kept without a call.
const IDLE_MAX: Duration = Duration::from_secs(300);
/// Maximum number of requests of one connection at a time. More wait.
const CONCURRENCY: usize = 256;

type Slot = Mutex<Option<Open>>;

struct Open {
    connection: Arc<Connection>,
    /// A rotated secret needs a new connection.
    secret: Option<(HeaderName, HeaderValue)>,
    used_at: Instant,
}

/// The connections, by tenant and name of the server.
#[derive(Default)]
pub(crate) struct Pool {
    slots: parking_lot::Mutex<HashMap<(String, String), Arc<Slot>>>,
    /// The access tokens of each server, which outlast its connections.
    tokens: parking_lot::Mutex<HashMap<String, Arc<Tokens>>>,
    pub(crate) tickets: Arc<Tickets>,
}

impl Pool {
    /// The connection to a server, if the tenant may use this tool of it.
    pub(crate) async fn connect(
        &self,
        access: &Arc<Access>,
        tenant: &str,
        name: &str,
        tool: &str,
    ) -> Result<Arc<Connection>, Error> {
        let server = access.policy.server(tenant, name, tool).map_err(Error::policy_violation)?;
        let secret = server.secret.as_ref().and_then(|name| access.policy.secrets.get_key_value(name));
        let secret = secret.map(|(name, credential)| access.secrets.header(name, credential)).transpose()?;
        let slot = Arc::clone(self.slots.lock().entry((tenant.to_owned(), name.to_owned())).or_default());
        let mut open = slot.lock().await;
        let is_usable = |open: &Open| open.secret == secret && !open.connection.is_closed();
        let connection = match open.take().filter(is_usable) {
            Some(open) => open.connection,
            None => {
                let route = Route {
                    access: Arc::clone(access),
                    tenant: tenant.to_owned(),
                    url: server.url.clone(),
                    secret: secret.clone(),
                    tokens: self.tokens_for(access, name, server),
                };
                let client = Transport::new(route, Arc::clone(&self.tickets));
                let config =
                    StreamableHttpClientTransportConfig::default().max_concurrent_requests(CONCURRENCY);
                let transport = StreamableHttpClientTransport::with_client(client, config);
                let connection = Arc::new(Connection::open(transport).await?);
                tokio::spawn(close_when_idle(Arc::downgrade(&slot), Arc::downgrade(&connection)));
                connection
            }
        };
        *open = Some(Open { connection: Arc::clone(&connection), secret, used_at: Instant::now() });
        Ok(connection)
    }

    fn tokens_for(&self, access: &Arc<Access>, name: &str, server: &McpServer) -> Option<Arc<Tokens>> {
        let client = server.oauth.as_ref()?;
        let create = || Arc::new(Tokens::new(Arc::clone(access), name, server.url.clone(), client.clone()));
        Some(Arc::clone(self.tokens.lock().entry(name.to_owned()).or_insert_with(create)))
    }
}

async fn close_when_idle(slot: Weak<Slot>, connection: Weak<Connection>) {
    while connection.strong_count() > 0 {
        tokio::time::sleep(IDLE_MAX).await;
        let Some(slot) = slot.upgrade() else { return };
        slot.lock().await.take_if(|open| open.used_at.elapsed() >= IDLE_MAX);
    }
}
