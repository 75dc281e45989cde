//! Reads the bodies of responses within their memory.

use headroom::Intake;
use offload::offload;
use reqwest::{Response, header::CONTENT_TYPE};
use workflow::footprint;

use crate::error::Error;

/// How much of an error's body is read, in bytes. It is more than is quoted, so that no secret is quoted in part.
pub(crate) const ERROR_BYTES_MAX: usize = 32 << 10;
/// Memory up to which JSON is parsed without a lease, in bytes. That takes only a moment.
const PARSED_FREE_BYTES: usize = 1 << 20;

/// Without its parameters, and in lower case.
pub(crate) fn media_type(response: &Response) -> String {
    let value = response.headers().get(CONTENT_TYPE).map(|value| String::from_utf8_lossy(value.as_bytes()));
    value.unwrap_or_default().split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
}

/// Reads a body as fast as there is memory for it; `None` if it exceeds `bytes_max`.
pub(crate) async fn read(
    response: &mut Response,
    intake: &Intake,
    bytes_max: usize,
) -> reqwest::Result<Option<Vec<u8>>> {
    let announced = usize::try_from(response.content_length().unwrap_or(0)).unwrap_or(usize::MAX);
    if announced > bytes_max {
        return Ok(None);
    }
    intake.expect(announced, 0).await;
    let mut body = Vec::with_capacity(announced);
    while let Some(piece) = response.chunk().await? {
        if body.len() + piece.len() > bytes_max {
            return Ok(None);
        }
        intake.arriving(body.len() + piece.len()).await;
        body.extend_from_slice(&piece);
    }
    Ok(Some(body))
}

/// As much of a body as arrives, until it exceeds `bytes`.
pub(crate) async fn beginning(response: &mut Response, bytes: usize) -> Vec<u8> {
    let mut body = Vec::new();
    while body.len() <= bytes
        && let Ok(Some(piece)) = response.chunk().await
    {
        body.extend_from_slice(&piece);
    }
    body
}

/// Waits for the memory to parse a text, unless that would be more than any text may take.
pub(crate) async fn expect_json(intake: &Intake, json: &[u8]) -> Result<(), Error> {
    let bytes = offload(json.len(), || footprint::check(json))
        .map_err(|error| Error::permanent("output_too_large", format!("the response: {error}")))?;
    let structure = bytes.saturating_sub(json.len());
    intake.expect(json.len(), if structure > PARSED_FREE_BYTES { structure } else { 0 }).await;
    Ok(())
}
