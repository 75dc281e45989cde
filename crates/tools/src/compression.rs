//! Unpacks bodies. The HTTP library would end a gzip stream after its first member, and lose the rest in silence.

use std::io::Read;

use flate2::bufread::{MultiGzDecoder, ZlibDecoder};
use headroom::Intake;
use reqwest::header::{CONTENT_ENCODING, HeaderMap};

use crate::error::Error;

/// Servers also put words into `Content-Encoding` that change nothing, such as `utf-8` or `aws-chunked`.
const COMPRESSIONS: [&str; 9] =
    ["br", "compress", "dcb", "dcz", "deflate", "gzip", "x-compress", "x-gzip", "zstd"];
/// How much is unpacked before it is counted, in bytes.
const PIECE_BYTES: u64 = 64 << 10;

/// The compressions that a response names, in lower case; empty if it has none.
fn compressions(headers: &HeaderMap) -> String {
    let values = headers.get_all(CONTENT_ENCODING).iter().filter_map(|value| value.to_str().ok());
    let names = values.flat_map(|value| value.split(',')).map(|name| name.trim().to_ascii_lowercase());
    names.filter(|name| COMPRESSIONS.contains(&name.as_str())).collect::<Vec<_>>().join(", ")
}

fn decoder<'a>(compressions: &str, packed: &'a [u8]) -> Option<Box<dyn Read + Send + 'a>> {
    match compressions {
        "gzip" | "x-gzip" => Some(Box::new(MultiGzDecoder::new(packed))),
        "deflate" => Some(Box::new(ZlibDecoder::new(packed))),
        _ => None,
    }
}

/// Unpacks a whole body as fast as `intake` has memory for it.
pub(crate) async fn unpack(
    headers: &HeaderMap,
    packed: Vec<u8>,
    intake: Option<&Intake>,
    bytes_max: usize,
) -> Result<Vec<u8>, Error> {
    let named = compressions(headers);
    if named.is_empty() || packed.is_empty() {
        return Ok(packed);
    }
    let malformed = |reason: String| {
        Error::permanent("malformed_output", format!("the response is compressed as `{named}`, but {reason}"))
    };
    let mut decoder = decoder(&named, &packed)
        .ok_or_else(|| malformed("only a single `gzip` or `deflate` is unpacked".to_owned()))?;
    let mut body = Vec::new();
    loop {
        let read = decoder.by_ref().take(PIECE_BYTES).read_to_end(&mut body);
        if read.map_err(|error| malformed(format!("cannot be unpacked: {error}")))? == 0 {
            return Ok(body);
        }
        if body.len() > bytes_max {
            return Err(Error::too_large(bytes_max));
        }
        if let Some(intake) = intake {
            intake.arriving(body.len()).await;
        }
        tokio::task::yield_now().await;
    }
}

/// As much as can be unpacked of the beginning of a body, up to a size.
pub(crate) fn beginning(headers: &HeaderMap, packed: Vec<u8>, bytes_max: usize) -> Vec<u8> {
    let unpacked = decoder(&compressions(headers), &packed).map(|decoder| {
        let mut body = Vec::new();
        // The stream may have been cut off.
        let _ = decoder.take(bytes_max as u64).read_to_end(&mut body);
        body
    });
    unpacked.unwrap_or(packed)
}
