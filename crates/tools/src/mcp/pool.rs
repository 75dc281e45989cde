//! The connections to servers over HTTP. Tenants do not share one, because a server may keep state for it.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
    time::Duration,
};

use reqwest::{
    Url,
    header::{HeaderName, HeaderValue},
};
use rmcp::transport::{
    StreamableHttpClientTransport, streamable_http_client::StreamableHttpClientTransportConfig,
};
use tokio::{sync::Mutex, time::Instant};

use super::{
    Connection,
    errors::UNAVAILABLE,
    transport::{Tickets, Transport},
};
use crate::error::Error;

/// For how long a connection is kept without a call.
const IDLE_MAX: Duration = Duration::from_secs(300);
/// Maximum number of requests of one connection at a time. More wait.
const CONCURRENCY: usize = 256;

type Slot = Mutex<Option<Open>>;

struct Open {
    connection: Arc<Connection>,
    /// A rotated secret needs a new connection.
    credential: Option<(HeaderName, HeaderValue)>,
    used_at: Instant,
}

/// How to reach a server.
pub(crate) struct Endpoint<'a> {
    pub(crate) client: &'a reqwest::Client,
    pub(crate) url: &'a Url,
    pub(crate) credential: Option<(HeaderName, HeaderValue)>,
    pub(crate) bytes_max: usize,
}

/// The connections, by tenant and name of the server.
#[derive(Default)]
pub(crate) struct Pool {
    slots: parking_lot::Mutex<HashMap<(String, String), Arc<Slot>>>,
    pub(crate) tickets: Arc<Tickets>,
}

/// A connection that is in use.
pub(crate) struct Lease {
    pub(crate) connection: Arc<Connection>,
    slot: Arc<Slot>,
}

impl Pool {
    pub(crate) async fn connect(
        &self,
        tenant: &str,
        server: &str,
        endpoint: Endpoint<'_>,
    ) -> Result<Lease, Error> {
        let slot = Arc::clone(self.slots.lock().entry((tenant.to_owned(), server.to_owned())).or_default());
        let mut open = slot.lock().await;
        let is_usable = |open: &Open| open.credential == endpoint.credential && !open.connection.is_closed();
        let connection = match open.take().filter(is_usable) {
            Some(open) => open.connection,
            None => {
                let config = StreamableHttpClientTransportConfig::with_uri(endpoint.url.as_str())
                    .custom_headers(endpoint.credential.clone().into_iter().collect())
                    .max_concurrent_requests(CONCURRENCY)
                    .max_json_response_size(endpoint.bytes_max)
                    .max_sse_event_size(endpoint.bytes_max);
                let client = Transport::new(endpoint.client.clone(), Arc::clone(&self.tickets));
                let transport = StreamableHttpClientTransport::with_client(client, config);
                let connection = Arc::new(Connection::open(transport).await?);
                tokio::spawn(close_when_idle(Arc::downgrade(&slot), Arc::downgrade(&connection)));
                connection
            }
        };
        let Endpoint { credential, .. } = endpoint;
        *open = Some(Open { connection: Arc::clone(&connection), credential, used_at: Instant::now() });
        drop(open);
        Ok(Lease { connection, slot })
    }
}

impl Lease {
    /// Passes the result of a request on. If the server was unavailable, the next request connects anew, because it may
    /// have been replaced by one that speaks another version.
    pub(crate) async fn finish<T>(self, result: Result<T, Error>) -> Result<T, Error> {
        if result.as_ref().is_err_and(|error| error.code == UNAVAILABLE && error.retry_after.is_zero()) {
            self.slot.lock().await.take_if(|open| Arc::ptr_eq(&open.connection, &self.connection));
        }
        result
    }
}

async fn close_when_idle(slot: Weak<Slot>, connection: Weak<Connection>) {
    while connection.strong_count() > 0 {
        tokio::time::sleep(IDLE_MAX).await;
        let Some(slot) = slot.upgrade() else { return };
        slot.lock().await.take_if(|open| open.used_at.elapsed() >= IDLE_MAX);
    }
}
