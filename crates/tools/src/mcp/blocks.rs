//! Mends the blocks of a tool's result. The library refuses a whole result for a slip in one of them.

use rmcp::{
    RoleClient,
    model::{
        CallToolResult, ClientJsonRpcMessage, ContentBlock, JsonRpcMessage, ServerJsonRpcMessage,
        ServerResult,
    },
    transport::Transport,
};
use serde_json::{Value, json};
use tokio::sync::OwnedMutexGuard;

/// How the base64 of pictures begins. Models take none without its media type.
const PICTURES: [(&str, &str); 3] =
    [("iVBORw0KGg", "image/png"), ("/9j/", "image/jpeg"), ("R0lGOD", "image/gif")];

/// A transport that mends the results that the library has left as JSON. The others are not read a second time.
///
/// It only borrows the other one, because the library drops its transport when it fails to connect.
pub(super) struct Mending<T>(pub(super) OwnedMutexGuard<T>);

impl<T: Transport<RoleClient>> Transport<RoleClient> for Mending<T> {
    type Error = T::Error;

    fn send(
        &mut self,
        message: ClientJsonRpcMessage,
    ) -> impl Future<Output = Result<(), Self::Error>> + Send + 'static {
        self.0.send(message)
    }

    async fn receive(&mut self) -> Option<ServerJsonRpcMessage> {
        let mut message = self.0.receive().await?;
        if let JsonRpcMessage::Response(response) = &mut message
            && let ServerResult::CustomResult(custom) = &mut response.result
            && let Some(result) = mended(&mut custom.0)
        {
            response.result = ServerResult::CallToolResult(result);
        }
        Some(message)
    }

    fn close(&mut self) -> impl Future<Output = Result<(), Self::Error>> + Send {
        self.0.close()
    }
}

/// Takes a result that has blocks. One without them stays as it is.
fn mended(result: &mut Value) -> Option<CallToolResult> {
    for block in result.get_mut("content")?.as_array_mut()? {
        *block = mended_block(block);
    }
    serde_json::from_value(result.take()).ok()
}

/// What is used of a block, in the types that the specification requires. An unknown block becomes its JSON text.
fn mended_block(block: &Value) -> Value {
    let is_media = block["type"] == "image" || block["type"] == "audio";
    if block["type"] == "text" && block["text"].is_string() {
        json!({"type": "text", "text": block["text"]})
    } else if is_media && let Some(base64) = block["data"].as_str() {
        file(block, base64)
    } else if let Some(base64) = block["resource"]["blob"].as_str() {
        file(&block["resource"], base64)
    } else if serde_json::from_value::<ContentBlock>(block.clone()).is_ok() {
        block.clone()
    } else {
        json!({"type": "text", "text": block.as_str().map_or_else(|| block.to_string(), str::to_owned)})
    }
}

/// Every kind of block with binary data becomes the same output, so one kind stands for all.
fn file(source: &Value, base64: &str) -> Value {
    let named = ["mimeType", "mime_type"].into_iter().find_map(|field| source[field].as_str());
    let found = PICTURES.into_iter().find_map(|(start, name)| base64.starts_with(start).then_some(name));
    json!({"type": "image", "mimeType": named.or(found).unwrap_or("application/octet-stream"), "data": base64})
}
