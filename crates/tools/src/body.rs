//! Reads the bodies of responses within their memory. Limits also hold for a body that is unpacked.

use bytes::Bytes;
use futures_util::FutureExt as _;
use headroom::Intake;
use offload::offload;
use reqwest::{Response, header::CONTENT_TYPE};
use workflow::footprint;

use crate::{compression, error::Error, secrets::Spellings};

/// How much of an error's body is read, in bytes. It is more than is quoted, so that no secret is quoted in part.
pub(crate) const ERROR_BYTES_MAX: usize = 32 << 10;
/// How much of an error's body is quoted, in bytes.
const QUOTED_BYTES_MAX: usize = 2 << 10;
/// Memory up to which JSON is parsed without a lease, in bytes. That takes only a moment.
const PARSED_FREE_BYTES: usize = 1 << 20;

/// Without its parameters, and in lower case.
pub(crate) fn media_type(response: &Response) -> String {
    let value = response.headers().get(CONTENT_TYPE).map(|value| String::from_utf8_lossy(value.as_bytes()));
    value.unwrap_or_default().split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
}

/// Reads a body as fast as `intake` has memory for it. A failure of the connection gets the code `unavailable`.
pub(crate) async fn read(
    response: &mut Response,
    intake: Option<&Intake>,
    bytes_max: usize,
    unavailable: &'static str,
) -> Result<Vec<u8>, Error> {
    let announced = usize::try_from(response.content_length().unwrap_or(0)).unwrap_or(usize::MAX);
    if announced > bytes_max {
        return Err(Error::too_large(bytes_max));
    }
    if let Some(intake) = intake {
        intake.expect(announced, 0).await;
    }
    let mut body = Vec::with_capacity(announced);
    while let Some(piece) =
        response.chunk().await.map_err(|error| Error::from_transport(unavailable, &error))?
    {
        if body.len() + piece.len() > bytes_max {
            return Err(Error::too_large(bytes_max));
        }
        if let Some(intake) = intake {
            intake.arriving(body.len() + piece.len()).await;
        }
        body.extend_from_slice(&piece);
    }
    compression::unpack(response.headers(), body, intake, bytes_max).await
}

/// Whether a text needs no [`decode`].
///
/// Hardly any text beyond ASCII is valid UTF-8 by chance, whereas many servers name a default that they do not use.
pub(crate) fn is_utf8(response: &Response, text: &[u8]) -> bool {
    let content_type = response.headers().get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let content_type = content_type.unwrap_or_default().to_ascii_lowercase();
    let names_another = content_type.contains("charset=") && !content_type.contains("utf-8");
    offload(text.len(), || str::from_utf8(text).is_ok() && !(names_another && text.is_ascii()))
}

/// Converts a text from the response's charset to UTF-8. What is invalid there becomes U+FFFD.
pub(crate) fn decode(response: &Response, text: Bytes) -> String {
    let bytes = text.len();
    let mut buffered = http::Response::new(text);
    if let Some(content_type) = response.headers().get(CONTENT_TYPE) {
        buffered.headers_mut().insert(CONTENT_TYPE, content_type.clone());
    }
    // A body in memory neither waits nor fails.
    let decoded = offload(bytes, || Response::from(buffered).text().now_or_never());
    decoded.and_then(Result::ok).unwrap_or_default()
}

/// The beginning of an error's body, for a message.
pub(crate) fn quote(response: &Response, body: Vec<u8>, secrets: &Spellings) -> String {
    let body = compression::beginning(response.headers(), body, ERROR_BYTES_MAX);
    let mut text = if is_utf8(response, &body) {
        String::from_utf8(body).unwrap_or_default()
    } else {
        decode(response, body.into())
    };
    secrets.redact_text(&mut text);
    text[..text.floor_char_boundary(QUOTED_BYTES_MAX)].trim().to_owned()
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
pub(crate) async fn expect_json(intake: Option<&Intake>, json: &[u8]) -> Result<(), Error> {
    let bytes = offload(json.len(), || footprint::check(json))
        .map_err(|error| Error::permanent("output_too_large", format!("the response: {error}")))?;
    let structure = bytes.saturating_sub(json.len());
    if let Some(intake) = intake {
        intake.expect(json.len(), if structure > PARSED_FREE_BYTES { structure } else { 0 }).await;
    }
    Ok(())
}
