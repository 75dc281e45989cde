//! Pictures and PDFs.
//!
//! The content of a file is checked and hashed once, and then never copied: the JSON of a request has a placeholder
//! for it, which [`splice`] replaces on the way to the socket.

use std::{
    collections::HashMap,
    fmt,
    hash::{BuildHasher as _, RandomState},
    sync::LazyLock,
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use ids::Digest;
use sha2::{Digest as _, Sha256};

use super::Content;

const PDF: &str = "application/pdf";
/// The pictures that at least one wire format takes.
const PICTURES: [&str; 6] =
    ["image/png", "image/jpeg", "image/webp", "image/gif", "image/heic", "image/heif"];
/// Media types outside of `text/` whose files are text.
const TEXTS: [&str; 7] = [
    "application/json",
    "application/x-ndjson",
    "application/xml",
    "application/yaml",
    "application/x-yaml",
    "application/toml",
    "application/javascript",
];
/// Size of a text with about as many tokens as vendors bill for a picture or a page, in bytes.
const PAGE_TEXT_BYTES: usize = 6_000;
/// Size of the base64 of a typical page of a PDF, in bytes: that of 75 KiB.
const PAGE_BASE64_BYTES: usize = 100 << 10;
/// Maximum length of the name of a file, in characters. The rest is left out.
const NAME_CHARS_MAX: usize = 200;
/// Size of the pieces in which content is sent, in bytes. The HTTP client may copy a piece into its buffer.
const PIECE_BYTES: usize = 64 << 10;

/// Comes before and after the digest in a placeholder. It never leaves this process, so no text contains it.
static DELIMITER: LazyLock<String> = LazyLock::new(|| {
    let state = RandomState::new();
    format!("<{:016x}{:016x}>", state.hash_one(0_u8), state.hash_one(1_u8))
});

/// A picture or a PDF. Clones share its content.
#[derive(Clone, PartialEq, Eq)]
pub struct File {
    media_type: &'static str,
    name: String,
    /// In the standard alphabet and with padding, so JSON needs no escapes for it.
    base64: Bytes,
    digest: Digest,
}

impl Content {
    /// The content for a file. A text file becomes a text, which every model can read.
    pub(super) fn from_base64(media_type: &str, name: &str, base64: Bytes) -> Result<Self, String> {
        let media_type = media_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
        let media_type = if media_type == "image/jpg" { "image/jpeg" } else { media_type.as_str() };
        let is_text = media_type.starts_with("text/")
            || TEXTS.contains(&media_type)
            || ["+json", "+xml"].iter().any(|suffix| media_type.ends_with(suffix));
        if is_text {
            let bytes =
                STANDARD.decode(normalized(base64)?).map_err(|error| format!("invalid base64: {error}"))?;
            let text = String::from_utf8(bytes).map_err(|_| "expected a text file in UTF-8".to_owned())?;
            return Ok(Self::from_text_file(name, &text));
        }
        let Some(media_type) = PICTURES.into_iter().chain([PDF]).find(|known| *known == media_type) else {
            let found: String = media_type.chars().take(100).collect();
            return Err(format!(
                "expected the media type {}, {PDF} or text/*; found {found:?}",
                PICTURES.join(", ")
            ));
        };
        let base64 = normalized(base64)?;
        if base64.is_empty() {
            return Err("the file is empty".to_owned());
        }
        let digest = Digest(Sha256::digest(&base64).into());
        Ok(Self::File(File { media_type, name: shortened(name), base64, digest }))
    }

    /// The text of a file, in tags that set it apart from the prompt.
    pub(super) fn from_text_file(name: &str, text: &str) -> Self {
        let name = if name.is_empty() { String::new() } else { format!(" name={:?}", shortened(name)) };
        Self::Text(format!("<file{name}>\n{text}\n</file>"))
    }
}

fn shortened(name: &str) -> String {
    name.chars().take(NAME_CHARS_MAX).collect()
}

/// Base64 as vendors want it. Line breaks, the alphabet for URLs and missing padding are accepted, and cost a copy.
fn normalized(base64: Bytes) -> Result<Bytes, String> {
    let is_digit = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'/');
    let padding = base64.iter().rev().take(2).take_while(|byte| **byte == b'=').count();
    if base64.len().is_multiple_of(4) && base64[..base64.len() - padding].iter().all(is_digit) {
        return Ok(base64);
    }
    let (mut digits, mut has_ended) = (Vec::with_capacity(base64.len() + 2), false);
    for (offset, &byte) in base64.iter().enumerate() {
        match byte {
            b'=' => has_ended = true,
            _ if byte.is_ascii_whitespace() => {}
            b'-' if !has_ended => digits.push(b'+'),
            b'_' if !has_ended => digits.push(b'/'),
            _ if !has_ended && is_digit(&byte) => digits.push(byte),
            _ => return Err(format!("invalid base64: unexpected character at offset {offset}")),
        }
    }
    if digits.len() % 4 == 1 {
        return Err("invalid base64: its end is missing".to_owned());
    }
    digits.resize(digits.len().next_multiple_of(4), b'=');
    Ok(digits.into())
}

impl File {
    /// Its media type, such as `image/png`.
    #[must_use]
    pub fn media_type(&self) -> &'static str {
        self.media_type
    }

    /// Its name; empty if it has none.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn is_pdf(&self) -> bool {
        self.media_type == PDF
    }

    /// The name of a PDF, for wire formats that need one with that extension.
    pub(crate) fn pdf_name(&self) -> String {
        let stem = self.name.rsplit_once('.').filter(|(_, extension)| extension.eq_ignore_ascii_case("pdf"));
        let stem = stem.map_or(self.name.as_str(), |(stem, _)| stem);
        format!("{}.pdf", if stem.is_empty() { "document" } else { stem })
    }

    /// SHA-256 of its base64.
    pub(crate) fn digest(&self) -> Digest {
        self.digest
    }

    /// What stands for its base64 in the JSON of a request.
    pub(crate) fn placeholder(&self) -> String {
        let delimiter = DELIMITER.as_str();
        format!("{delimiter}{}{delimiter}", self.digest)
    }

    /// A data URL with the placeholder.
    pub(crate) fn data_url(&self) -> String {
        format!("data:{};base64,{}", self.media_type, self.placeholder())
    }

    /// The size of a text with about as many tokens. Vendors bill pictures and pages, not bytes.
    pub(crate) fn billed_bytes(&self) -> usize {
        PAGE_TEXT_BYTES * if self.is_pdf() { self.base64.len().div_ceil(PAGE_BASE64_BYTES) } else { 1 }
    }
}

impl fmt::Debug for File {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "File({} {:?}, {} bytes of base64)", self.media_type, self.name, self.base64.len())
    }
}

/// The pieces of a request: its JSON, with the content of the files where their placeholders were.
pub(crate) fn splice<'a>(json: &str, files: impl Iterator<Item = &'a File>) -> Vec<Bytes> {
    let contents: HashMap<String, &Bytes> =
        files.map(|file| (file.digest.to_string(), &file.base64)).collect();
    let mut pieces = Vec::new();
    for (index, text) in json.split(DELIMITER.as_str()).enumerate() {
        let is_digest = index % 2 == 1;
        match is_digest.then(|| contents.get(text)).flatten() {
            Some(content) => pieces.extend(content.chunks(PIECE_BYTES).map(|piece| content.slice_ref(piece))),
            None => pieces.push(Bytes::copy_from_slice(text.as_bytes())),
        }
    }
    pieces
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base64_is_accepted_in_its_usual_spellings() {
        let normal = |text: &'static str| normalized(Bytes::from_static(text.as_bytes()));
        for text in ["+/+/YQ==", "-_-_YQ", "+/+/\r\nYQ==\n"] {
            assert_eq!(normal(text).unwrap(), "+/+/YQ==");
        }
        for text in ["YQ==YQ==", "YW\"j", "YWJjZ", "é==", "YW\\n"] {
            assert!(normal(text).unwrap_err().starts_with("invalid base64"), "{text}");
        }
    }

    #[test]
    fn the_content_of_a_file_is_sent_without_a_copy() {
        let base64 = Bytes::from("QUJD".repeat(PIECE_BYTES / 2));
        let Ok(Content::File(file)) = Content::from_base64(PDF, "", base64.clone()) else {
            panic!("no file")
        };
        let pieces = splice(&format!("[\"{}\"]", file.placeholder()), [&file].into_iter());
        assert_eq!((pieces.len(), pieces[1].as_ptr()), (4, base64.as_ptr()));
        assert!(pieces.concat() == [&b"[\""[..], &base64[..], &b"\"]"[..]].concat());
    }
}
