//! Values that come from files or go to files.

use std::{
    fs::File,
    io::Read,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, bail, ensure};
use base64::{
    Engine as _,
    engine::general_purpose::{STANDARD, STANDARD_NO_PAD},
};
use machine::limits::LARGE_VALUE_BYTES_MAX;
use serde_json::{Value, json};

use crate::json_text;

/// Media types by the bytes that their files begin with.
const SIGNATURES: [(&[u8], &str); 7] = [
    (b"%PDF-", "application/pdf"),
    (b"\x89PNG\r\n\x1a\n", "image/png"),
    (b"\xff\xd8\xff", "image/jpeg"),
    (b"GIF87a", "image/gif"),
    (b"GIF89a", "image/gif"),
    (b"\x1f\x8b", "application/gzip"),
    (b"OggS\0", "audio/ogg"),
];
/// Media types by extension, for files that their first bytes do not tell apart.
const EXTENSIONS: [(&str, &str); 18] = [
    ("pdf", "application/pdf"),
    ("json", "application/json"),
    ("xml", "application/xml"),
    ("zip", "application/zip"),
    ("docx", "application/vnd.openxmlformats-officedocument.wordprocessingml.document"),
    ("xlsx", "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet"),
    ("pptx", "application/vnd.openxmlformats-officedocument.presentationml.presentation"),
    ("txt", "text/plain"),
    ("csv", "text/csv"),
    ("html", "text/html"),
    ("md", "text/markdown"),
    ("svg", "image/svg+xml"),
    ("webp", "image/webp"),
    ("heic", "image/heic"),
    ("heif", "image/heif"),
    ("mp3", "audio/mpeg"),
    ("wav", "audio/wav"),
    ("mp4", "video/mp4"),
];

/// A file that becomes a field of a value: `NAME=PATH`.
#[derive(Debug, Clone)]
pub(crate) struct Attachment {
    name: String,
    path: PathBuf,
}

impl Attachment {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let parts = text.split_once('=').filter(|(name, path)| !name.is_empty() && !path.is_empty());
        let (name, path) = parts.ok_or_else(|| format!("expected NAME=PATH; found {text:?}"))?;
        Ok(Self { name: name.to_owned(), path: path.into() })
    }
}

/// Reads the value of an argument: JSON, `@PATH` for the JSON in a file, or `-` or `@-` for that on standard input.
pub(crate) fn read(what: &str, argument: &str) -> anyhow::Result<Value> {
    let text = match argument.strip_prefix('@') {
        _ if argument == "-" || argument == "@-" => read_limited(std::io::stdin(), LARGE_VALUE_BYTES_MAX),
        Some(path) => read_file(Path::new(path), LARGE_VALUE_BYTES_MAX),
        None => Ok(argument.as_bytes().to_vec()),
    };
    let text =
        text.and_then(|bytes| json_text::decode(&bytes)).with_context(|| format!("{what} {argument}"))?;
    ensure!(!text.trim().is_empty(), "{what}: expected JSON, but it is empty");
    workflow::json::parse(text.as_bytes()).with_context(|| {
        if Path::new(argument).is_file() {
            format!("{what}: expected JSON; to read that file, write @{argument}")
        } else {
            format!("{what}: expected JSON")
        }
    })
}

fn read_file(path: &Path, limit: usize) -> anyhow::Result<Vec<u8>> {
    read_limited(File::open(path)?, limit)
}

fn read_limited(source: impl Read, limit: usize) -> anyhow::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take(limit as u64 + 1).read_to_end(&mut bytes)?;
    ensure!(bytes.len() <= limit, "it exceeds the limit of {limit} bytes");
    Ok(bytes)
}

/// Adds a file object to a value for each attachment.
pub(crate) fn attach(mut value: Value, attachments: &[Attachment]) -> anyhow::Result<Value> {
    for Attachment { name, path } in attachments {
        let argument = format!("--file {name}={}", path.display());
        if value.is_null() {
            value = json!({});
        }
        let Some(fields) = value.as_object_mut() else { bail!("{argument}: the value must be an object") };
        ensure!(!fields.contains_key(name), "{argument}: the value has a field `{name}` already");
        // Base64 takes four bytes for three.
        let content = read_file(path, LARGE_VALUE_BYTES_MAX / 4 * 3).context(argument)?;
        let mut file = json!({"media_type": media_type(path, &content)});
        file["base64"] = STANDARD.encode(content).into();
        if let Some(name) = path.file_name() {
            file["name"] = name.to_string_lossy().into();
        }
        fields.insert(name.clone(), file);
    }
    Ok(value)
}

fn media_type(path: &Path, content: &[u8]) -> &'static str {
    if content.starts_with(b"RIFF") && content.get(8..).is_some_and(|rest| rest.starts_with(b"WEBP")) {
        return "image/webp";
    }
    let extension = path.extension().unwrap_or_default();
    let by_content = SIGNATURES.iter().find(|(begin, _)| content.starts_with(begin)).map(|(_, name)| *name);
    let by_name = EXTENSIONS.iter().find(|(known, _)| extension.eq_ignore_ascii_case(known));
    match by_content.or_else(|| by_name.map(|(_, name)| *name)) {
        Some(name) => name,
        None if std::str::from_utf8(content).is_ok_and(|text| !text.contains('\0')) => "text/plain",
        None => "application/octet-stream",
    }
}

/// What to write for a value: the bytes of a file object, a string as it is, and anything else as JSON.
pub(crate) fn content(value: &Value) -> anyhow::Result<Vec<u8>> {
    match (value, value["media_type"].is_string(), value["base64"].as_str()) {
        (_, true, Some(encoded)) => decode(encoded).context("the field `base64` of the file"),
        (Value::String(text), ..) => Ok(text.clone().into_bytes()),
        _ => Ok(serde_json::to_vec(value)?),
    }
}

/// Like agents, accepts line breaks, the alphabet for URLs and missing padding.
fn decode(encoded: &str) -> Result<Vec<u8>, base64::DecodeError> {
    STANDARD.decode(encoded).or_else(|error| {
        let digits = encoded.split_ascii_whitespace().collect::<String>().replace('-', "+").replace('_', "/");
        // Only the first error has an offset in the field.
        STANDARD_NO_PAD.decode(digits.trim_end_matches('=')).map_err(|_| error)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_content_of_a_file_counts_before_its_extension() {
        for (name, content, expected) in [
            ("scan.md", &b"%PDF-1.7"[..], "application/pdf"),
            ("table.CSV", &b"a,b"[..], "text/csv"),
            ("notes", &b"a"[..], "text/plain"),
            ("notes.txt", &b"caf\xe9"[..], "text/plain"),
            ("IMG_0001.HEIC", &b"\0\0\0\x18ftypheic"[..], "image/heic"),
            ("core", &b"\xff\0"[..], "application/octet-stream"),
        ] {
            assert_eq!(media_type(Path::new(name), content), expected);
        }
    }

    #[test]
    fn json_is_read_as_windows_writes_it() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("input.json");
        let read_back = |bytes: &[u8]| {
            std::fs::write(&path, bytes).unwrap();
            read("--input", &format!("@{}", path.display())).map_err(|error| format!("{error:#}"))
        };
        let text = "\u{feff}{\r\n  \"name\": \"Zoë 😀\"\r\n}\r\n";
        let utf16 = |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect();
        for bytes in [text.as_bytes().to_vec(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            assert_eq!(read_back(&bytes), Ok(json!({"name": "Zoë 😀"})));
        }
        assert!(read_back(b"\"caf\xe9\"").unwrap_err().contains("byte 5 is not UTF-8"));
        assert!(read_back(b"\n").unwrap_err().contains("it is empty"));
        let without_at = read("--input", path.to_str().unwrap()).unwrap_err();
        assert!(without_at.to_string().contains("write @"), "{without_at}");
    }

    #[test]
    fn a_file_is_saved_from_any_base64_that_agents_read() {
        let saved = |base64: &str| content(&json!({"media_type": "image/png", "base64": base64}));
        for base64 in ["+/+/YQ==", "-_-_YQ", "+/+/\r\nYQ==\n"] {
            assert_eq!(saved(base64).unwrap(), b"\xfb\xff\xbfa");
        }
        for base64 in ["YQ==YQ==", "YW!j", "YWJjZ"] {
            assert!(saved(base64).is_err(), "{base64}");
        }
    }
}
