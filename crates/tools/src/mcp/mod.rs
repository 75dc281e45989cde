//! A client of MCP servers, over streamable HTTP or over the pipes of a process that the caller has started.

mod blocks;
mod errors;
mod list;
pub(crate) mod oauth;
pub(crate) mod output;
pub(crate) mod pool;
mod reader;
mod route;
mod tickets;
mod transport;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use rmcp::{
    ClientCacheConfig, ClientHandler, ClientLifecycleMode, RoleClient,
    model::{
        CallToolRequestParams, ClientCapabilities, ClientConfig, Implementation, ProtocolVersion,
        RequestMetaObject,
    },
    service::{ClientInitializeError, NotificationContext, RunningService},
    transport::{Transport, async_rw::AsyncRwTransport},
};
use serde_json::{Map, Value};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::Mutex,
    time::Instant,
};

use self::{
    blocks::Mending,
    errors::{REFUSED, UNAVAILABLE},
    output::Output,
};
pub use self::{
    list::describe,
    output::{Audience, Unchecked},
};
use crate::error::Error;

/// Time limit of `server/discover` for a server that has just answered.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(10);
/// The field of a call's `_meta` that stays the same if the call is repeated.
const IDEMPOTENCY_KEY: &str = "orchestra/idempotency-key";

/// A connection to a server. It ends when it is dropped.
pub struct Connection {
    service: RunningService<RoleClient, Handler>,
    list: Mutex<Option<List>>,
    /// Whether further requests had better use a new connection. The server may have been replaced by one that does
    /// not know the session, or that speaks another version.
    is_lost: AtomicBool,
}

/// The last list of a server's tools.
struct List {
    tools: Arc<Value>,
    requested_at: Instant,
    stale_at: Instant,
}

/// Receives what a server sends unasked.
#[derive(Default)]
struct Handler {
    has_list_changed: AtomicBool,
}

impl ClientHandler for Handler {
    fn get_info(&self) -> ClientConfig {
        let client = Implementation::new("orchestra", env!("CARGO_PKG_VERSION"));
        ClientConfig::new(ClientCapabilities::default(), client)
    }

    async fn on_tool_list_changed(&self, _: NotificationContext<RoleClient>) {
        self.has_list_changed.store(true, Ordering::Relaxed);
    }
}

/// Gives a connection up if it is dropped while it has one. Only that ends a request for a list that hangs.
struct Unanswered<'a>(Option<&'a Connection>);

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        if let Some(connection) = self.0 {
            connection.give_up();
        }
    }
}

impl Connection {
    /// Connects to a process through its standard output and input. No message may exceed `bytes_max`.
    ///
    /// # Errors
    ///
    /// The process does not speak MCP.
    pub async fn over_pipes(
        output: impl AsyncRead + Send + Unpin + 'static,
        input: impl AsyncWrite + Send + Unpin + 'static,
        bytes_max: usize,
    ) -> Result<Self, Error> {
        Self::open(AsyncRwTransport::new_client(output, input).with_max_line_length(bytes_max)).await
    }

    /// Offers the newest protocol, and falls back to the handshake of older ones.
    async fn open(transport: impl Transport<RoleClient> + 'static) -> Result<Self, Error> {
        let (transport, preferred_versions) =
            (Arc::new(Mutex::new(transport)), vec![ProtocolVersion::LATEST]);
        let any = ClientLifecycleMode::Auto {
            preferred_versions: preferred_versions.clone(),
            legacy_version: Some(ProtocolVersion::LATEST_WITH_INITIALIZE),
        };
        let mut service = serve(Arc::clone(&transport), any).await;
        // The library takes a server that is slow to start for an older one, and then its handshake is refused.
        if service.as_ref().is_err_and(|error| matches!(**error, ClientInitializeError::JsonRpcError(_))) {
            let newest = serve(transport, ClientLifecycleMode::Discover { preferred_versions });
            if let Ok(Ok(started)) = tokio::time::timeout(DISCOVERY_TIMEOUT, newest).await {
                service = Ok(started);
            }
        }
        let service = service.map_err(|error| errors::from_handshake(&error))?;
        // Its cache would keep a list for as long as the server says.
        service.set_response_cache_config(ClientCacheConfig::disabled()).await;
        Ok(Self { service, list: Mutex::default(), is_lost: AtomicBool::new(false) })
    }

    /// Whether the server has ended the connection, or no longer serves it.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.is_lost.load(Ordering::Relaxed) || self.service.is_closed() || self.service.is_transport_closed()
    }

    fn give_up(&self) {
        self.is_lost.store(true, Ordering::Relaxed);
    }

    /// Passes a failure on, and gives the connection up if the server was unavailable without asking for a pause.
    fn failed(&self, error: Error) -> Error {
        if error.code == UNAVAILABLE && error.retry_after.is_zero() {
            self.give_up();
        }
        error
    }

    /// The server's tools: an object with the `description` and the schema of the `arguments` for each name.
    ///
    /// # Errors
    ///
    /// The server does not answer, or refuses.
    pub async fn list(&self) -> Result<Arc<Value>, Error> {
        let tools = self.list_since(None).await?;
        Ok(Arc::new(list::without_output_schemas(&tools)))
    }

    /// A list that has a tool. One that was kept does not prove that the server lacks it.
    pub(crate) async fn list_with(&self, tool: &str) -> Result<Arc<Value>, Error> {
        let began = Instant::now();
        let mut tools = self.list_since(None).await?;
        if tools.get(tool).is_none() {
            tools = self.list_since(Some(began)).await?;
        }
        list::find(&tools, tool)?;
        Ok(tools)
    }

    /// A list that was not requested before `since`.
    async fn list_since(&self, since: Option<Instant>) -> Result<Arc<Value>, Error> {
        let mut kept = self.list.lock().await;
        let has_changed = &self.service.service().has_list_changed;
        if let Some(List { tools, requested_at, stale_at }) = kept.as_ref()
            && Instant::now() < *stale_at
            && since.is_none_or(|since| *requested_at >= since)
            && !has_changed.load(Ordering::Relaxed)
        {
            return Ok(Arc::clone(tools));
        }
        let had_changed = has_changed.swap(false, Ordering::Relaxed);
        let (began, mut unanswered) = (Instant::now(), Unanswered(Some(self)));
        let fetched = Box::pin(list::fetch(self.service.peer())).await;
        unanswered.0.take();
        has_changed.fetch_or(had_changed && fetched.is_err(), Ordering::Relaxed);
        match fetched {
            Ok((tools, life)) => {
                let list =
                    List { tools: Arc::new(tools), requested_at: began, stale_at: Instant::now() + life };
                Ok(Arc::clone(&kept.insert(list).tools))
            }
            Err(error) if error.code == REFUSED => {
                self.give_up();
                // What the server granted before, it may grant to a new session.
                Err(if kept.is_some() { Error::transient(UNAVAILABLE, error.message) } else { error })
            }
            Err(error) => Err(self.failed(error)),
        }
    }

    /// Calls a tool.
    ///
    /// # Errors
    ///
    /// The server does not answer, has no such tool, or reports that the tool has failed.
    pub async fn call(
        &self,
        tool: &str,
        arguments: Value,
        idempotency_key: &str,
    ) -> Result<Unchecked, Error> {
        let (result, schema) = self.call_with_ticket(tool, arguments, idempotency_key, None).await?;
        Ok(Unchecked { output: Output::read(result)?, schema })
    }

    /// Returns the `CallToolResult`, and the tool's `outputSchema` if it has one. The ticket tells the transport over
    /// HTTP which memory the result takes.
    pub(crate) async fn call_with_ticket(
        &self,
        tool: &str,
        arguments: Value,
        idempotency_key: &str,
        ticket: Option<u64>,
    ) -> Result<(Value, Option<Value>), Error> {
        let Value::Object(arguments) = arguments else {
            return Err(Error::permanent(
                "invalid_request",
                "the arguments of an MCP tool must be an object",
            ));
        };
        // The transport also learns from the list which arguments it has to repeat in headers.
        let tools = self.list_with(tool).await?;
        let mut params = CallToolRequestParams::new(tool.to_owned()).with_arguments(arguments);
        let mut meta: Map<String, Value> =
            [(IDEMPOTENCY_KEY.to_owned(), Value::from(idempotency_key))].into_iter().collect();
        meta.extend(ticket.map(|ticket| (tickets::TICKET.to_owned(), Value::from(ticket))));
        params.meta = Some(RequestMetaObject::from(meta));
        let result =
            Box::pin(self.service.call_tool(params)).await.map_err(|error| errors::from_request(&error));
        match result {
            Ok(result) => {
                Ok((serde_json::to_value(result).unwrap_or_default(), list::output_schema(&tools, tool)))
            }
            Err(error) if error.code == REFUSED => Err(self.cause_of_refusal(tool, error).await),
            Err(error) => Err(self.failed(error)),
        }
    }

    /// Servers have no common way to say that a tool or a session has gone, but a new list shows both.
    async fn cause_of_refusal(&self, tool: &str, refusal: Error) -> Error {
        match self.list_since(Some(Instant::now())).await {
            Ok(tools) => list::find(&tools, tool).err().unwrap_or(refusal),
            Err(_) if self.is_closed() => Error::transient(UNAVAILABLE, refusal.message),
            Err(_) => refusal,
        }
    }
}

async fn serve<T: Transport<RoleClient> + 'static>(
    transport: Arc<Mutex<T>>,
    lifecycle: ClientLifecycleMode,
) -> Result<RunningService<RoleClient, Handler>, Box<ClientInitializeError>> {
    let transport = Mending(transport.lock_owned().await);
    Box::pin(rmcp::serve_client_with_lifecycle(Handler::default(), transport, lifecycle))
        .await
        .map_err(Box::new)
}

#[cfg(test)]
mod tests;
