//! The texts that stand for signals and decisions in the fingerprints of their requests.
//!
//! Fingerprints are stored, and compared with those that later releases compute. So the bytes below never change,
//! although some of them look like Rust's debug output.

use std::fmt::Write as _;

use ids::Digest;
use machine::{Decision, limits::VALUE_BYTES_MAX};
use sha2::Digest as _;

/// The text that stands for a value in the fingerprint of its request: the value itself, unless it is large.
pub(crate) fn value(json: &[u8]) -> String {
    if json.len() > VALUE_BYTES_MAX {
        return format!("sha256:{}", Digest(sha2::Sha256::digest(json).into()));
    }
    String::from_utf8_lossy(json).into_owned()
}

/// The text that stands for a decision in the fingerprint of its request.
pub(crate) fn decision(decision: &Decision) -> String {
    match decision {
        Decision::Approve => "Approve".to_owned(),
        Decision::Edit(edited) if edited.len() > VALUE_BYTES_MAX => format!("Edit({})", value(edited)),
        Decision::Edit(value) => {
            let mut text = "Edit(b\"".to_owned();
            for &byte in value {
                match byte {
                    b'\n' => text.push_str("\\n"),
                    b'\r' => text.push_str("\\r"),
                    b'\t' => text.push_str("\\t"),
                    b'\\' | b'"' => text.extend(['\\', char::from(byte)]),
                    0 => text.push_str("\\0"),
                    0x20..0x7f => text.push(char::from(byte)),
                    // Writing to a string cannot fail.
                    _ => write!(text, "\\x{byte:02x}").unwrap_or_default(),
                }
            }
            text + "\")"
        }
        Decision::Reject { reason } => {
            let mut text = "Reject { reason: \"".to_owned();
            for char in reason.chars() {
                if char == '\'' { text.push(char) } else { text.extend(char.escape_debug()) }
            }
            text + "\" }"
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decisions_keep_their_bytes() {
        assert_eq!(decision(&Decision::Approve), "Approve");
        let edit = Decision::Edit("{\"ö\":\"it's\\n\"}\t\0\x7f".into());
        assert_eq!(decision(&edit), r#"Edit(b"{\"\xc3\xb6\":\"it's\\n\"}\t\0\x7f")"#);
        let reject = Decision::Reject { reason: "it's \"zu groß\"\n\u{1b}e\u{301}😀".into() };
        assert_eq!(decision(&reject), r#"Reject { reason: "it's \"zu groß\"\n\u{1b}e\u{301}😀" }"#);
    }
}
