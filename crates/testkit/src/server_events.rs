//! Reads server-sent events whose data is JSON.

use serde_json::Value;

/// The events in the body of a response.
#[derive(Debug)]
pub struct ServerEvents {
    response: reqwest::Response,
    /// Bytes, because a piece of the body may end within a character.
    buffer: Vec<u8>,
}

impl ServerEvents {
    /// Sends a request for events.
    ///
    /// # Errors
    ///
    /// The server refuses it, or does not respond.
    pub async fn open(request: reqwest::RequestBuilder) -> anyhow::Result<Self> {
        let response = request.header("accept", "text/event-stream").send().await?.error_for_status()?;
        Ok(Self { response, buffer: Vec::new() })
    }

    /// Returns the id and the data of the next event; `None` at the end of the body.
    ///
    /// # Errors
    ///
    /// The connection breaks, or the data is not JSON.
    pub async fn read(&mut self) -> anyhow::Result<Option<(String, Value)>> {
        loop {
            while let Some(end) = self.buffer.windows(2).position(|pair| pair == b"\n\n") {
                let message = String::from_utf8(self.buffer.drain(..end + 2).collect())?;
                let field =
                    |name: &str| message.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
                if let Some(data) = field("data:") {
                    let id = field("id:").unwrap_or_default().to_owned();
                    return Ok(Some((id, serde_json::from_str(data)?)));
                }
            }
            let Some(piece) = self.response.chunk().await? else { return Ok(None) };
            self.buffer.extend_from_slice(&piece);
        }
    }
}
