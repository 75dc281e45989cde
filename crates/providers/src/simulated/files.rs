//! What the vendor makes of pictures and PDFs: a line of text for each, which replies quote and rules can match.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use ids::Digest;
use serde_json::Value;
use sha2::{Digest as _, Sha256};

/// The line for a part of a message in either format; `None` if it is no file.
pub(super) fn describe(part: &Value) -> Option<String> {
    let url = part["image_url"]["url"].as_str().or_else(|| part["file"]["file_data"].as_str());
    let (media_type, base64) = match url {
        Some(url) => url.strip_prefix("data:")?.split_once(";base64,")?,
        None => (part["source"]["media_type"].as_str()?, part["source"]["data"].as_str()?),
    };
    let Ok(content) = STANDARD.decode(base64) else { return Some(format!("[{media_type}, invalid base64]")) };
    Some(format!(
        "[{media_type}, {} bytes, sha256 {}]",
        content.len(),
        Digest(Sha256::digest(&content).into())
    ))
}
