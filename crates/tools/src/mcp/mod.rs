//! A client of MCP servers, over streamable HTTP or over the pipes of a process that the caller has started.

mod errors;
mod output;
pub(crate) mod pool;
mod transport;

use std::{sync::Arc, time::Duration};

use rmcp::{
    ClientCacheConfig, ClientLifecycleMode, RoleClient,
    model::{
        CallToolRequestParams, ClientCapabilities, ClientConfig, Implementation, ProtocolVersion,
        RequestMetaObject,
    },
    service::RunningService,
    transport::{IntoTransport, async_rw::AsyncRwTransport},
};
use serde_json::{Map, Value, json};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::Mutex,
    time::Instant,
};

use crate::error::Error;

/// For how long a list of tools is used before it is requested again.
const LIST_AGE_MAX: Duration = Duration::from_secs(30);
const LIST_PAGES_MAX: usize = 100;
/// Maximum number of names that an error lists.
const LISTED_MAX: usize = 20;
/// The field of a call's `_meta` that stays the same if the call is repeated.
const IDEMPOTENCY_KEY: &str = "orchestra/idempotency-key";

/// A connection to a server. It ends when it is dropped.
pub struct Connection {
    service: RunningService<RoleClient, ClientConfig>,
    list: Mutex<Option<(Instant, Arc<Value>)>>,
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
    async fn open<E, A>(transport: impl IntoTransport<RoleClient, E, A>) -> Result<Self, Error>
    where
        E: std::error::Error + Send + Sync + 'static,
    {
        let client = Implementation::new("orchestra", env!("CARGO_PKG_VERSION"));
        let client = ClientConfig::new(ClientCapabilities::default(), client);
        let lifecycle = ClientLifecycleMode::Auto {
            preferred_versions: vec![ProtocolVersion::LATEST],
            legacy_version: Some(ProtocolVersion::LATEST_WITH_INITIALIZE),
        };
        let service = Box::pin(rmcp::serve_client_with_lifecycle(client, transport, lifecycle)).await;
        let service = service.map_err(|error| errors::from_handshake(&error))?;
        // Its cache would keep a list for as long as the server says.
        service.set_response_cache_config(ClientCacheConfig::disabled()).await;
        Ok(Self { service, list: Mutex::default() })
    }

    /// Whether the server has ended the connection.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.service.is_closed() || self.service.is_transport_closed()
    }

    /// The server's tools: an object with the `description` and the schema of the `arguments` for each name.
    ///
    /// # Errors
    ///
    /// The server does not answer, or refuses.
    pub async fn list(&self) -> Result<Arc<Value>, Error> {
        let mut cached = self.list.lock().await;
        if let Some((_, list)) = cached.as_ref().filter(|(at, _)| at.elapsed() < LIST_AGE_MAX) {
            return Ok(Arc::clone(list));
        }
        let listed = Box::pin(self.service.list_all_tools_with_max_pages(LIST_PAGES_MAX)).await;
        let tools = listed.map_err(|error| errors::from_request(&error))?.items.into_iter().map(|tool| {
            let description = tool.description.as_deref().or(tool.title.as_deref()).unwrap_or_default();
            (tool.name.to_string(), json!({"description": description, "arguments": *tool.input_schema}))
        });
        let list = Arc::new(Value::Object(tools.collect()));
        *cached = Some((Instant::now(), Arc::clone(&list)));
        Ok(list)
    }

    /// Calls a tool, and returns its result as the output of a step.
    ///
    /// # Errors
    ///
    /// The server does not answer, has no such tool, or reports that the tool has failed.
    pub async fn call(&self, tool: &str, arguments: Value, idempotency_key: &str) -> Result<Value, Error> {
        self.call_with_ticket(tool, arguments, idempotency_key, None).await
    }

    /// The ticket tells the transport over HTTP which memory the result takes.
    pub(crate) async fn call_with_ticket(
        &self,
        tool: &str,
        arguments: Value,
        idempotency_key: &str,
        ticket: Option<u64>,
    ) -> Result<Value, Error> {
        let Value::Object(arguments) = arguments else {
            return Err(Error::permanent(
                "invalid_request",
                "the arguments of an MCP tool must be an object",
            ));
        };
        // The transport also learns from the list which arguments it has to repeat in headers.
        let list = self.list().await?;
        find(&list, tool)?;
        let mut params = CallToolRequestParams::new(tool.to_owned()).with_arguments(arguments);
        let mut meta: Map<String, Value> =
            [(IDEMPOTENCY_KEY.to_owned(), Value::from(idempotency_key))].into_iter().collect();
        meta.extend(ticket.map(|ticket| (transport::TICKET.to_owned(), Value::from(ticket))));
        params.meta = Some(RequestMetaObject::from(meta));
        let result =
            Box::pin(self.service.call_tool(params)).await.map_err(|error| errors::from_request(&error))?;
        output::from_result(serde_json::to_value(result).unwrap_or_default())
    }
}

/// The description of a tool and the schema of its arguments, from what [`Connection::list`] has returned.
///
/// # Errors
///
/// The list has no such tool.
pub fn describe(list: &Value, tool: &str) -> Result<(String, Value), Error> {
    let found = find(list, tool)?;
    let mut schema = found["arguments"].as_object().cloned().unwrap_or_default();
    schema.entry("type").or_insert_with(|| json!("object"));
    // Some vendors refuse an object schema without `properties`.
    schema.entry("properties").or_insert_with(|| json!({}));
    Ok((found["description"].as_str().unwrap_or_default().to_owned(), Value::Object(schema)))
}

fn find<'a>(list: &'a Value, tool: &str) -> Result<&'a Value, Error> {
    list.get(tool).ok_or_else(|| {
        let names = list.as_object().into_iter().flat_map(Map::keys).take(LISTED_MAX);
        let names: Vec<&str> = names.map(String::as_str).collect();
        Error::permanent(
            "tool_unknown",
            format!("the MCP server has no tool `{tool}`; it has: {}", names.join(", ")),
        )
    })
}
